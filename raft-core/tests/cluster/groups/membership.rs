//! Attaching and detaching hosts.

use raft_core::groups::{GroupsError, GroupsInput, GroupsOutput};
use raft_core::replica::RequestError;
use raft_core::{ChangeRefusal, GroupId, Input, NodeId, Rejection};

use super::world::World;

fn refused(refusal: ChangeRefusal) -> Result<(), GroupsError> {
    Err(GroupsError::Change(Rejection::Change(refusal).into()))
}

#[test]
fn an_attached_host_gets_the_state_and_the_group_goes_idle_again() {
    for at in [1, 2] {
        let mut world = World::new(3).with_groups(1, &[1, 2]);
        world.write(1, 1, 7).unwrap();
        world.settle();
        assert_eq!(world.attach(at, 1, 3), Ok(()));
        world.settle();
        assert_eq!(world.voters(3, 1), [1, 2, 3]);
        assert_eq!(world.values(3, 1), [7]);
        assert_eq!(world.replies.len(), 1, "only the write has a reply");
    }
}

#[test]
fn the_repetition_of_an_attachment_succeeds() {
    let mut world = World::new(3).with_groups(1, &[1, 2]);
    for (at, host) in [(1, 3), (1, 3), (2, 3), (3, 1)] {
        assert_eq!(world.attach(at, 1, host), Ok(()));
        world.settle();
    }
}

#[test]
fn an_attachment_continues_with_the_next_leader() {
    let mut world = World::new(4).with_groups(1, &[1, 2, 3]);
    world.hold(|work| work.host == 4 && matches!(work.output, GroupsOutput::Snapshot(..)));
    let request = world.begin_attach(2, 1, 4);
    assert!(world.run_until(1_000, |world| !world.held.is_empty()));
    world.crash(1);
    world.release();
    assert_eq!(world.result(request), Ok(()));
    world.settle();
    assert_eq!(world.voters(4, 1), [1, 2, 3, 4]);
}

#[test]
fn only_a_host_that_knows_the_agreed_version_is_attached() {
    for at in [1, 2] {
        let mut world = World::with(3, |host, program| program.version = u32::from(host != 3));
        world = world.with_groups(1, &[1, 2]);
        let error = world.attach(at, 1, 3).unwrap_err();
        assert!(error.to_string().contains("version"), "{error}");
        world.host(3).program.version = 1;
        world.restart(3);
        assert_eq!(world.attach(at, 1, 3), Ok(()));
        world.settle();
        assert_eq!(world.replica(3, 1).agreed_versions().commands, 1);
    }
}

#[test]
fn an_attachment_fails_at_a_host_that_cannot_take_the_group() {
    let mut world = World::with(3, |host, program| {
        program.refuses_stores = host == 3;
        program.host.requires_all_answers = false;
    });
    world = world.with_groups(1, &[1]);
    world.lose(|work| work.touches(1));
    assert_eq!(world.create(2, 1, &[2]), Ok(()));
    world.heal();
    let (host, found) = (NodeId(2), world.status(2, 1).identity.cluster);
    let errors = [
        GroupsError::OtherCluster { host, found },
        GroupsError::Refused(NodeId(3)),
        GroupsError::UnknownHost(NodeId(4)),
    ];
    assert_eq!(
        [2, 3, 4].map(|host| world.attach(1, 1, host)),
        errors.map(Err)
    );
    assert_eq!(world.voters(1, 1), [1]);
}

/// Regression: the error did not say why the new member had not caught up.
#[test]
fn an_attachment_that_does_not_catch_up_names_a_full_disk() {
    let not_caught_up = refused(ChangeRefusal::NotCaughtUp(NodeId(2)));
    let no_space = Err(GroupsError::NoSpace(NodeId(2)));
    for (is_full, expected) in [(true, no_space), (false, not_caught_up)] {
        let mut world = World::new(2).with_groups(1, &[1]);
        world.lose(|work| work.host == 1 && work.body().is_some());
        let attached = world.begin_attach(1, 1, 2);
        world.run(600);
        if is_full {
            world.tell(2, 1, Input::StorageFull);
        }
        assert_eq!(world.result(attached), expected);
    }
}

#[test]
fn a_group_moves_to_other_hosts() {
    let mut world = World::new(4).with_groups(1, &[1, 2]);
    world.write(1, 1, 7).unwrap();
    for (old, new) in [(2, 3), (1, 4)] {
        assert_eq!(world.attach(old, 1, new), Ok(()));
        assert_eq!(world.detach(old, 1, old), Ok(()));
        world.settle();
        assert_eq!(world.delete(old, 1, false), Ok(()));
    }
    assert!(world.is_silent());
    assert_eq!(world.voters(3, 1), [3, 4]);
    assert_eq!(world.write(4, 1, 8), Ok(2));
}

#[test]
fn a_detachment_that_the_leader_refuses_returns_the_reason() {
    let mut world = World::new(2).with_groups(1, &[1]);
    let not_a_member = refused(ChangeRefusal::NotAMember(NodeId(2)));
    assert_eq!(world.detach(1, 1, 2), not_a_member);
    assert_eq!(world.detach(1, 1, 1), refused(ChangeRefusal::NoVoters));
}

#[test]
fn a_host_that_was_detached_while_it_was_away_learns_of_it() {
    for restarts in [false, true] {
        let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
        world.lose(|work| work.touches(3));
        assert_eq!(world.detach(1, 1, 3), Ok(()));
        world.run(15_000);
        let member = GroupsError::StillAMember(GroupId(1));
        assert_eq!(world.delete(3, 1, false), Err(member));
        world.heal();
        if restarts {
            world.restart(3);
        }
        world.run(3_000);
        assert_eq!(world.delete(3, 1, false), Ok(()));
        world.settle();
    }
}

#[test]
fn a_detached_replica_that_is_not_deleted_can_be_attached_again() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    assert_eq!(world.detach(1, 1, 3), Ok(()));
    world.write(1, 1, 7).unwrap();
    world.settle();
    assert_eq!(world.attach(1, 1, 3), Ok(()));
    world.settle();
    assert_eq!(world.values(3, 1), [7]);
}

#[test]
fn a_lost_replica_is_replaced_on_the_same_host() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    world.write(1, 1, 7).unwrap();
    assert_eq!(world.delete(3, 1, true), Ok(()));
    let member = refused(ChangeRefusal::AlreadyAMember(NodeId(3)));
    assert_eq!(world.attach(1, 1, 3), member);
    assert_eq!(world.detach(1, 1, 3), Ok(()));
    assert_eq!(world.attach(1, 1, 3), Ok(()));
    world.settle();
    assert_eq!(world.values(3, 1), [7]);
}

#[test]
fn changes_end_when_their_replica_is_deleted() {
    let mut world = World::new(4).with_groups(1, &[1, 2]);
    world.hold(|work| {
        work.touches(4) || work.host == 3 && matches!(work.output, GroupsOutput::Snapshot(..))
    });
    let [begun, unprepared] = [3, 4].map(|host| world.begin_attach(1, 1, host));
    world.run(100);
    let (id, host) = (world.id(1, 1), NodeId(2));
    assert_eq!(world.delete(1, 1, true), Ok(()));
    world.release();
    assert_eq!(world.result(begun), Err(RequestError::Unknown.into()));
    let force = true;
    let late = [
        unprepared,
        world.ask(1, |request| GroupsInput::Attach { request, id, host }),
        world.ask(1, |request| GroupsInput::Detach { request, id, host }),
        world.ask(1, |request| GroupsInput::Delete { request, id, force }),
    ];
    let gone = Err(GroupsError::NoReplica(GroupId(1)));
    assert_eq!(late.map(|request| world.result(request)), [gone; 4]);
    assert!(world.replies.is_empty());
}

/// Regression: the leader lost the entry with the removal in a crash, and needed the vote of the deleted replica for ever.
#[test]
fn a_replica_is_not_deleted_before_its_removal_is_committed() {
    let is_alone = |world: &World, host| world.status(host, 1).configuration.members().len() == 1;
    let mut world = World::new(2).with_groups(1, &[1, 2]);
    world.begin_detach(1, 1, 2);
    assert!(world.run_until(1_000, |world| is_alone(world, 1)));
    world.crash(1);
    assert!(world.run_until(1_000, |world| is_alone(world, 2)));
    let deleted = world.delete(2, 1, false);
    world.restart(1);
    world.run(5_000);
    assert_eq!(world.write(1, 1, 7), Ok(1));
    assert_eq!(deleted, Err(GroupsError::StillAMember(GroupId(1))));
    assert_eq!(world.delete(2, 1, false), Ok(()));
}

/// Regression: the error told the operator to detach the host, which was done.
#[test]
fn the_refusal_to_delete_a_halted_replica_names_the_way_out() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    world.tell(3, 1, Input::StorageFailed);
    assert_eq!(world.detach(1, 1, 3), Ok(()));
    world.settle();
    let error = world.delete(3, 1, false).unwrap_err();
    assert!(error.to_string().contains("`force`"), "{error}");
    assert_eq!(world.delete(3, 1, true), Ok(()));
    assert_eq!(world.attach(1, 1, 3), Ok(()));
}

#[test]
fn a_request_id_that_is_in_use_is_refused_and_its_change_goes_on() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    world.hold(|work| work.writes().is_some());
    let request = world.begin_detach(1, 1, 3);
    let (id, host) = (world.id(1, 1), NodeId(2));
    world.handle(1, GroupsInput::Detach { request, id, host });
    assert_eq!(world.result(request), Err(GroupsError::RequestInUse));
    world.done.remove(&request);
    world.release();
    assert_eq!(world.result(request), Ok(()));
    assert_eq!(world.voters(1, 1), [1, 2]);
}

/// Regression: a replica that had the entry of its removal, but missed the commit, was never told. Only force could delete it.
#[test]
fn a_replica_that_has_missed_only_the_commit_of_its_removal_learns_of_it() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    let request = world.begin_detach(1, 1, 3);
    let is_outside = |world: &World| world.status(3, 1).configuration.members().len() == 2;
    assert!(world.run_until(1_000, is_outside));
    world.lose(|work| work.touches(3));
    assert_eq!(world.result(request), Ok(()));
    world.run(30_000);
    let status = world.status(3, 1);
    assert!(status.commit_index < status.configured.index);
    world.heal();
    world.run(2_000);
    assert_eq!(world.delete(3, 1, false), Ok(()));
}

/// Regression: the outcome of the transfer ended the attachment with success, and the transfer had none.
#[test]
fn a_change_and_a_request_to_its_replica_with_the_same_id_each_get_their_own_outcome() {
    let mut world = World::new(4).with_groups(1, &[1, 2, 3]);
    world.hold(|work| work.host == 4 && matches!(work.output, GroupsOutput::Snapshot(..)));
    let request = world.begin_attach(2, 1, 4);
    world.run(200);
    let to = Some(NodeId(3));
    world.tell(2, 1, Input::TransferLeadership { request, to });
    world.run(1_000);
    assert!(world.replies.contains_key(&request) && !world.done.contains_key(&request));
    world.release();
    assert_eq!(world.result(request), Ok(()));
    world.settle();
    assert_eq!(world.voters(2, 1), [1, 2, 3, 4]);

    // A command has the id first.
    world.hold(|work| work.packet().is_some());
    let request = world.propose(2, 1, 7);
    let (id, host) = (world.id(2, 1), NodeId(4));
    world.handle(2, GroupsInput::Detach { request, id, host });
    world.run(5);
    world.release();
    assert_eq!(
        (world.reply(request), world.result(request)),
        (Ok(1), Ok(()))
    );
}

#[test]
fn an_attach_creates_no_store_once_its_replica_is_deleted() {
    let mut world = World::new(2).with_groups(1, &[1]);
    world.hold(|work| work.is_kind("Confirm"));
    let request = world.begin_attach(1, 1, 2);
    assert!(world.run_until(100, |world| !world.held.is_empty()));
    world.delete(1, 1, true).unwrap();
    world.release();
    assert_eq!(
        world.result(request),
        Err(GroupsError::NoReplica(GroupId(1)))
    );
    world.settle();
    assert!(world.hosts_with(1).is_empty());
}
