//! Inserting and deleting replicas. Nothing that was meant for one reaches its successor.

use raft_core::groups::{GroupsError, GroupsInput, GroupsOutput, Packet, ReplicaId};
use raft_core::replica::{Replica, RequestError};
use raft_core::{ClusterId, GroupId, Identity, Index, Input, Member, NodeId, StorageId, Term};
use raft_core::{Configuration, Options, Restored, Span};

use super::host::{Journal, Program, Store};
use super::world::World;

const ALL: &[u64] = &[1, 2, 3];

fn blank(node: u64, group: u64) -> Identity {
    let (node, store) = (NodeId(node), StorageId(5));
    Identity {
        group: GroupId(group),
        cluster: ClusterId::NONE,
        member: Member { node, store },
    }
}

fn insert(world: &mut World, identity: Identity) -> Result<ReplicaId, GroupsError> {
    let now = world.now;
    let replica = Store::blank(identity).open(now, &Program::default());
    world.groups_mut(1).insert(now, replica)
}

#[test]
fn a_host_takes_one_replica_of_each_group_up_to_its_limit() {
    let mut world = World::with(1, |_, program| program.host.replicas_max = 2);
    let (expected, found) = (NodeId(1), NodeId(2));
    let other = GroupsError::OtherNode { expected, found };
    assert_eq!(insert(&mut world, blank(2, 1)), Err(other));
    let [second, first] = [2, 1].map(|group| insert(&mut world, blank(1, group)).unwrap());
    let occupied = GroupsError::Occupied(GroupId(1));
    assert_eq!(insert(&mut world, blank(1, 1)), Err(occupied));
    let full = GroupsError::Full(NodeId(1));
    assert_eq!(insert(&mut world, blank(1, 3)), Err(full));
    assert_eq!(Vec::from_iter(world.groups(1).ids()), [first, second]);
}

#[test]
fn a_group_has_no_second_store_while_one_is_created_or_deleted() {
    let mut world = World::new(1);
    let occupied = Err(GroupsError::Occupied(GroupId(1)));
    world.hold(|work| matches!(work.output, GroupsOutput::CreateStore(_)));
    let created = world.begin_create(1, 1, &[1]);
    world.run(600);
    world.handle(1, GroupsInput::StoreRefused(blank(1, 1)));
    assert_eq!(insert(&mut world, blank(1, 1)), occupied);
    world.release();
    assert_eq!(world.result(created), Ok(()));

    world.hold(|work| matches!(work.output, GroupsOutput::DeleteStore(_)));
    let (id, force) = (world.id(1, 1), true);
    let deleted = world.ask(1, |request| GroupsInput::Delete { request, id, force });
    let created = world.begin_create(1, 1, &[1]);
    let store = StorageId(5);
    world.handle(1, GroupsInput::StoreDeleted(ReplicaId { store, ..id }));
    world.run(600);
    assert_eq!(insert(&mut world, blank(1, 1)), occupied);
    assert!(!world.done.contains_key(&deleted));
    world.release();
    assert_eq!(
        [deleted, created].map(|request| world.result(request)),
        [Ok(()); 2]
    );
    assert_ne!(world.id(1, 1).store, id.store);
}

#[test]
fn a_halted_replica_stops_no_other_and_is_replaced_by_its_next_boot() {
    let mut world = World::new(3).with_groups(2, ALL);
    let old = world.id(1, 1);
    world.tell(1, 1, Input::StorageFailed);
    world.run(1_000);
    assert_eq!((world.write(2, 1, 7), world.write(1, 2, 8)), (Ok(1), Ok(1)));
    let (now, store) = (world.now, world.host(1).stores.get_mut(&GroupId(1)));
    let replica = store.unwrap().open(now, &Program::default());
    let new = world.groups_mut(1).insert(now, replica).unwrap();
    assert_eq!((new.store, new.boot), (old.store, old.boot.next()));
    world.handle(1, GroupsInput::Replica(old, Input::StorageFailed));
    assert!(world.groups_mut(1).replica_mut(old).is_none());
    world.settle();
    assert_eq!(world.values(1, 1), [7]);
    assert_eq!(world.groups(1).status().dropped, 1);
}

#[test]
fn a_member_is_deleted_only_by_force_and_the_others_then_elect_a_leader() {
    let mut world = World::new(3).with_groups(1, ALL);
    let member = GroupsError::StillAMember(GroupId(1));
    assert_eq!(world.delete(1, 1, false), Err(member));
    assert!(world.is_silent());
    assert_eq!(world.delete(1, 1, true), Ok(()));
    assert!(world.run_until(1_000, |world| world.leaders(1).len() == 1));
    world.run(1_000);
    assert!(world.hosts[&1].stores.is_empty());
    assert!(world.groups(1).status().dropped > 0);
}

#[test]
fn a_deletion_ends_all_requests_and_frees_their_budgets() {
    let mut world = World::new(3).with_groups(1, ALL);
    world.hold(|work| work.packet().is_some() || work.writes().is_some());
    let mut requests = vec![
        world.propose(1, 1, 7),
        world.request(1, 1, |replica, at, id| replica.query(at, id, ())),
    ];
    world.run(10);
    requests.extend([
        world.propose(1, 1, 8),
        world.request(1, 1, Replica::snapshot),
    ]);
    assert_eq!(world.delete(1, 1, true), Ok(()));
    assert_eq!(world.replies[&requests[0]], Err(RequestError::Unknown));
    assert!(
        requests
            .iter()
            .all(|request| world.replies[request].is_err())
    );
    let status = world.groups(1).status();
    let usage = (status.requests, status.undurable_bytes, status.tail_bytes);
    assert_eq!((status.replicas, usage), (0, (0, 0, 0)));
}

#[test]
fn requests_that_a_task_has_end_when_it_returns_after_the_deletion() {
    let mut world = World::with(1, |_, program| program.defers_calls = true).with_groups(1, &[1]);
    world.hold(|work| matches!(work.output, GroupsOutput::Task(..)));
    let requests = [7, 8].map(|value| {
        let request = world.propose(1, 1, value);
        world.run(10);
        request
    });
    assert_eq!(world.delete(1, 1, true), Ok(()));
    world.heal();
    world = world.with_groups(1, &[1]);
    world.release();
    assert!(
        requests
            .into_iter()
            .all(|request| world.reply(request).is_err())
    );
    assert_eq!(world.read(1, 1), Ok(0));
}

#[test]
fn late_completions_do_not_reach_a_successor() {
    let mut world = World::new(1).with_groups(1, &[1]);
    world.hold(|work| work.writes().is_some() || matches!(work.output, GroupsOutput::Snapshot(..)));
    world.request(1, 1, Replica::snapshot);
    world.propose(1, 1, 7);
    world.run(10);
    assert_eq!(world.delete(1, 1, true), Ok(()));
    let late = std::mem::take(&mut world.held);
    world.heal();
    world = world.with_groups(1, &[1]);
    world.hold(|work| work.writes().is_some());
    let request = world.propose(1, 1, 8);
    world.run(10);
    late.into_iter().for_each(|work| world.perform(work));
    world.run(10);
    assert_eq!(world.groups(1).status().dropped, 2);
    assert!(world.status(1, 1).snapshot.is_none() && !world.replies.contains_key(&request));
}

#[test]
fn late_packets_neither_revive_a_replica_nor_reach_its_successor() {
    let mut world = World::new(3).with_groups(1, ALL);
    world.write(1, 1, 7).unwrap();
    let old = world.id(3, 1);
    world.detach(1, 1, 3).unwrap();
    world.settle();
    world.delete(3, 1, false).unwrap();
    let late = Vec::from_iter(
        world
            .sent
            .iter()
            .filter(|packet| packet.to().0 == 3)
            .cloned(),
    );
    for packet in late
        .iter()
        .filter(|packet| matches!(packet, Packet::Group(_)))
    {
        world.handle(3, GroupsInput::Receive(packet.clone()));
    }
    assert!(world.is_silent() && world.hosts[&3].stores.is_empty());
    // An attachment that is given up leaves a blank successor.
    world.hold(|work| matches!(work.output, GroupsOutput::CreateStore(_)));
    world.begin_attach(1, 1, 3);
    assert!(world.run_until(1_000, |world| !world.held.is_empty()));
    world.restart(1);
    world.release();
    world.settle();
    for packet in late {
        world.handle(3, GroupsInput::Receive(packet));
    }
    world.settle();
    let status = world.status(3, 1);
    assert_ne!(status.identity.member.store, old.store);
    assert_eq!((status.term, status.last.index), (Term(0), Index(0)));
    assert_eq!(status.refused.unexpected(), 0);
}

/// Regression: a copy of a packet of the finished creation made a blank store, which stayed for ever.
#[test]
fn repeated_packets_create_no_store_of_a_deleted_group() {
    for (pause, restarts) in [(0, false), (0, true), (60_000, false)] {
        let mut world = World::new(3);
        world.create(1, 1, &[1, 2]).unwrap();
        assert!(world.run_until(2_000, |world| !world.leaders(1).is_empty()));
        world.attach(1, 1, 3).unwrap();
        let late = world.sent.clone();
        for &host in ALL {
            world.delete(host, 1, true).unwrap();
            if restarts {
                world.restart(host);
            }
        }
        for _ in 0..2 {
            world.run(pause);
            for packet in &late {
                world.handle(packet.to().0, GroupsInput::Receive(packet.clone()));
            }
            world.settle();
        }
        assert!(world.hosts.values().all(|host| host.stores.is_empty()));
    }
}

#[test]
fn a_packet_that_arrives_after_its_request_has_failed_creates_no_store() {
    // The request for the store is late, or the confirmation.
    for kind in ["Prepare {", "Confirmed {"] {
        let mut world = World::new(2);
        world.hold(move |work| {
            work.packet()
                .is_some_and(|packet| format!("{packet:?}").contains(kind))
        });
        assert_eq!(
            world.create(1, 1, &[2]),
            Err(GroupsError::NoAnswer(NodeId(2)))
        );
        world.run(1_000);
        world.release();
        world.settle();
        assert!(world.hosts[&2].stores.is_empty(), "{kind}");
    }
}

#[test]
fn a_packet_for_another_host_is_dropped() {
    let mut world = World::new(3).with_groups(1, &[1, 2]);
    let strays = Vec::from_iter(
        world
            .sent
            .iter()
            .filter(|packet| packet.to().0 == 2)
            .cloned(),
    );
    let count = strays.len() as u64;
    for packet in strays {
        world.handle(3, GroupsInput::Receive(packet));
    }
    assert!(world.is_silent());
    assert_eq!(world.groups(3).status().dropped, count);
}

/// Such a store would elect itself, beside the leader of the group.
#[test]
fn a_new_store_with_voters_is_refused() {
    let (mut world, identity) = (World::new(1), blank(1, 1));
    let restored = Restored::new(identity, Configuration::of_voters([identity.member]));
    let (now, options) = (world.now, Options::default());
    let replica = Replica::new(now, options, restored, Journal::default(), 0).unwrap();
    let error = world.groups_mut(1).insert(now, replica).unwrap_err();
    assert_eq!(error, GroupsError::NotBlank(GroupId(1)));
}

#[test]
fn a_replica_that_counts_in_another_unit_is_refused() {
    let mut world = World::with(1, |_, program| {
        (program.host.pulse_interval, program.host.link_timeout) = (Span(50), Span(250));
    });
    let error = insert(&mut world, blank(1, 1)).unwrap_err().to_string();
    assert!(error.contains("`election_timeout`: "), "{error}");
    assert!(error.contains("link_timeout"), "{error}");
}

#[test]
fn an_input_with_an_unreadable_proposal_halts_no_replica() {
    let mut world = World::new(3).with_groups(1, ALL);
    for &host in ALL {
        let request = raft_core::RequestId(1_000 + host);
        let command = "x = 1".into();
        world.tell(host, 1, Input::Propose { request, command });
        assert_eq!(world.reply(request), Err(RequestError::Unreadable));
        world.write(host, 1, host).unwrap();
    }
}
