//! Procedures on the groups of all hosts. The simulator runs them under random faults.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::groups::{GroupHosts, GroupsInput, Packet, Procedure, ProcedureError, Report};
use raft_core::{Body, GroupId, Input, NodeId, RequestId, Span};

use super::world::{Fate, Work, World, nodes};
use crate::sizes::sized;

pub(super) const LIST: Procedure = Procedure::List(GroupId(0)..=GroupId(u64::MAX));

pub(super) fn set_hosts(group: u64, voters: &[u64]) -> Procedure {
    Procedure::SetHosts(BTreeMap::from([(
        GroupId(group),
        GroupHosts::of_voters(nodes(voters)),
    )]))
}

pub(super) fn drain(from: u64, to: &[u64]) -> Procedure {
    Procedure::Drain {
        from: NodeId(from),
        to: nodes(to),
    }
}

pub(super) fn replace(old: u64, new: u64) -> Procedure {
    Procedure::Replace {
        old: NodeId(old),
        new: NodeId(new),
        wanted: BTreeMap::new(),
    }
}

pub(super) fn remove(group: u64) -> Procedure {
    Procedure::Remove(BTreeSet::from([GroupId(group)]))
}

impl World {
    pub(super) fn begin(&mut self, at: u64, procedure: Procedure) -> RequestId {
        let procedure = Box::new(procedure);
        self.ask(at, |request| GroupsInput::Run { request, procedure })
    }

    #[track_caller]
    pub(super) fn ending(&mut self, request: RequestId) -> Result<Report, ProcedureError> {
        assert!(self.run_until(200_000, |world| world.ended.contains_key(&request)));
        self.ended[&request].clone()
    }

    #[track_caller]
    pub(super) fn call(&mut self, at: u64, procedure: Procedure) -> Result<Report, ProcedureError> {
        let request = self.begin(at, procedure);
        self.ending(request)
    }

    #[track_caller]
    pub(super) fn complete(&mut self, at: u64, procedure: Procedure) -> Report {
        let report = self.call(at, procedure).unwrap();
        assert!(report.is_complete(), "{report}");
        report
    }

    pub(super) fn hosts_with(&self, group: u64) -> Vec<u64> {
        let hosts = self
            .hosts
            .iter()
            .filter(|(_, host)| host.stores.contains_key(&GroupId(group)));
        hosts.map(|(number, _)| *number).collect()
    }

    fn lose_disk(&mut self, host: u64) {
        self.crash(host);
        self.host(host).stores.clear();
    }

    pub(super) fn leaders_by_host(&self, groups: u64) -> Vec<usize> {
        let led = |host| {
            (1..=groups)
                .filter(|group| self.leaders(*group) == [host])
                .count()
        };
        self.hosts.keys().map(|host| led(*host)).collect()
    }
}

#[test]
fn a_move_is_finished_after_a_crash_of_any_host_at_any_moment() {
    let mut interrupted = 0;
    for (millis, victim) in (2..60)
        .step_by(sized(10, 2))
        .flat_map(|millis| [1, 4, 5].map(|victim| (millis, victim)))
    {
        let mut world = World::new(5).with_groups(1, &[1, 2, 3]);
        world.write(1, 1, 7).unwrap();
        let first = world.begin(5, set_hosts(1, &[3, 4, 5]));
        interrupted +=
            u32::from(!world.run_until(millis, |world| world.ended.contains_key(&first)));
        world.restart(victim);
        world.complete(2, set_hosts(1, &[3, 4, 5]));
        world.settle();
        assert_eq!(
            (world.hosts_with(1), world.voters(4, 1)),
            (vec![3, 4, 5], vec![3, 4, 5]),
            "host {victim} at {millis} ms"
        );
        assert_eq!(world.values(5, 1), [7]);
    }
    assert!(interrupted > sized(6, 30), "{interrupted}");
}

#[test]
fn a_late_order_deletes_no_store_that_has_become_a_member_again() {
    let mut world = World::new(4).with_groups(1, &[1, 2, 3]);
    world.detach(1, 1, 3).unwrap();
    world.settle();
    world.hold(|work| {
        work.host == 4 && work.touches(3) && format!("{:?}", work.packet()).contains("Discard")
    });
    let request = world.begin(4, set_hosts(1, &[1, 2]));
    assert!(world.run_until(1_000, |world| !world.held.is_empty()));
    world.handle(4, GroupsInput::Cancel { request });
    assert_eq!(world.ending(request), Err(ProcedureError::Cancelled));
    let store = world.id(3, 1);
    world.complete(1, set_hosts(1, &[1, 2, 3]));
    world.release();
    world.settle();
    assert_eq!(world.id(3, 1), store);
}

#[test]
fn a_drain_spreads_the_replicas_and_names_the_groups_without_a_successor() {
    let mut world = World::new(5).with_groups(10, &[1, 2, 3]);
    world.create(1, 11, &[1, 4, 5]).unwrap();
    let report = world.call(1, drain(1, &[4, 5])).unwrap();
    assert_eq!((report.total, report.finished), (11, 10));
    assert_eq!(
        report.unfinished,
        [(GroupId(11), ProcedureError::NoSuccessor)]
    );
    let stores = Vec::from_iter(world.hosts.values().map(|host| host.stores.len()));
    assert_eq!(stores, [1, 10, 10, 6, 6]);
}

#[test]
fn a_replacement_names_the_groups_that_have_lost_their_majority() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    world.create(1, 2, &[1, 3]).unwrap();
    world.create(1, 3, &[3]).unwrap();
    world.settle();
    world.lose_disk(3);
    world.restart(3);
    world.run(5_000);
    let wanted = BTreeMap::from([(GroupId(3), GroupHosts::of_voters(nodes(&[3])))]);
    let report = world
        .call(
            2,
            Procedure::Replace {
                old: NodeId(3),
                new: NodeId(3),
                wanted,
            },
        )
        .unwrap();
    assert_eq!(
        report.unfinished,
        [
            (GroupId(2), ProcedureError::NoMajority),
            (GroupId(3), ProcedureError::NoGroup)
        ]
    );
    assert_eq!(world.voters(3, 1), [1, 2, 3]);
}

#[test]
fn a_host_that_is_down_keeps_a_call_from_succeeding_unless_it_is_the_lost_one() {
    let mut world = World::new(4).with_groups(2, &[1, 2, 3]);
    world.crash(3);
    let report = world.call(1, remove(1)).unwrap();
    assert_eq!(
        (report.is_complete(), Vec::from_iter(report.silent)),
        (false, nodes(&[3]))
    );
    world.restart(3);
    world.complete(1, remove(1));
    assert!(world.hosts_with(1).is_empty());

    world.lose_disk(3);
    world.complete(1, replace(3, 4));
    assert_eq!(world.voters(4, 2), [1, 2, 4]);
}

/// Regression: the call succeeded, and the member on the host that was missing from the list kept the group.
#[test]
fn a_removal_names_a_member_on_a_running_host_that_it_does_not_know() {
    let mut world = World::with(3, |number, program| {
        if number != 2 {
            program.listed = nodes(&[2]);
        }
    });
    // Later hosts learn of each other.
    world.is_rolled_back = true;
    let mut world = world.with_groups(1, &[2, 3]);
    assert_eq!(
        world.call(1, remove(1)).unwrap().unfinished,
        [(GroupId(1), ProcedureError::UnknownHost(NodeId(3)))]
    );
    assert_eq!(world.hosts_with(1), [2, 3]);

    // A host that is gone for good is no obstacle.
    world.crash(3);
    world.run(1_000);
    world.complete(1, remove(1));
    assert_eq!(world.hosts_with(1), [3]);
}

/// Regression: each round of an inventory waited for it again.
#[test]
fn a_host_that_sends_only_pulses_is_replaced_within_the_timeout() {
    let world = World::with(4, |_, program| {
        program.host.call_timeout = Span::from_millis(5_000)
    });
    let mut world = world.with_groups(1, &[1, 2, 3]);
    world.lose(|work| work.host == 3 && work.packet().is_some_and(|packet| !packet.is_pulse()));
    world.complete(1, replace(3, 4));
}

#[test]
fn wrong_arguments_are_refused_with_the_cause() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    let unknown = ProcedureError::UnknownHost(NodeId(9));
    let cases = [
        (set_hosts(1, &[]), ProcedureError::InvalidHosts),
        (set_hosts(1, &[1, 1]), ProcedureError::InvalidHosts),
        (drain(1, &[1]), ProcedureError::InvalidHosts),
        (set_hosts(1, &[1, 9]), unknown),
        (drain(9, &[1]), unknown),
        (replace(1, 9), unknown),
        (Procedure::CheckStop(NodeId(9)), unknown),
    ];
    for (procedure, obstacle) in cases {
        assert_eq!(world.call(1, procedure), Err(obstacle));
    }
    let report = world.call(1, set_hosts(2, &[1])).unwrap();
    assert_eq!(report.unfinished, [(GroupId(2), ProcedureError::NoGroup)]);
}

#[test]
fn a_host_that_has_no_space_is_named_and_the_group_stays_as_it_is() {
    let mut world = World::new(4).with_groups(1, &[1, 2, 3]);
    world.host(4).program.lacks_space = true;
    let report = world.call(1, drain(1, &[4])).unwrap();
    assert_eq!(
        report.unfinished,
        [(GroupId(1), ProcedureError::NoSpace(NodeId(4)))]
    );
    assert_eq!(
        (world.hosts_with(1), world.voters(1, 1)),
        (vec![1, 2, 3], vec![1, 2, 3])
    );
}

#[test]
fn a_list_has_the_groups_of_several_pages() {
    let mut world = World::new(2);
    for group in 0..300 {
        world.begin_create(1, group, &[1]);
    }
    world.settle();
    let listed = world.complete(2, LIST).groups;
    assert!(listed.iter().map(|info| info.group.0).eq(0..300));
    assert!(listed.iter().all(|info| info.leader == Some(NodeId(1))));
}

#[test]
fn a_balancing_passes_leadership_along_hosts_that_share_no_group() {
    let mut world = World::new(3).with_groups(4, &[1, 2]);
    for group in 5..=6 {
        world.create(2, group, &[2, 3]).unwrap();
        world.tell(2, group, Input::Campaign);
    }
    world.settle();
    assert_eq!(world.leaders_by_host(6), [4, 2, 0]);
    world.complete(3, Procedure::Balance);
    assert_eq!(world.leaders_by_host(6), [2, 2, 2]);
}

fn balancing_hosts(priority_of_first: u32) -> World {
    let world = World::with(3, |number, program| {
        program.host.balance_interval = Span::from_millis(2_000);
        if number == 1 {
            program.replica.priority = priority_of_first;
        }
    });
    world.with_groups(30, &[1, 2, 3])
}

/// Returns the number of packets in a minute, apart from pulses.
fn packets_in_a_minute(world: &mut World) -> usize {
    world.sent.clear();
    world.run(60_000);
    world
        .sent
        .iter()
        .filter(|packet| !Packet::is_pulse(packet))
        .count()
}

#[test]
fn the_option_balances_after_a_restart_and_then_sends_nothing() {
    let mut world = balancing_hosts(1);
    world.run(20_000);
    assert_eq!(world.leaders_by_host(30), [10, 10, 10]);
    assert_eq!(packets_in_a_minute(&mut world), 0);
    world.crash(2);
    world.run(20_000);
    world.restart(2);
    world.run(70_000);
    assert_eq!(world.leaders_by_host(30), [10, 10, 10]);
    assert_eq!(packets_in_a_minute(&mut world), 0);
}

#[test]
fn the_option_accepts_what_the_priorities_demand() {
    let mut world = balancing_hosts(2);
    world.run(20_000);
    assert_eq!(packets_in_a_minute(&mut world), 0);
    assert_eq!(world.leaders_by_host(30), [30, 0, 0]);
}

#[test]
fn a_host_may_not_stop_until_the_one_before_it_has_caught_up() {
    let mut world = World::new(3).with_groups(2, &[1, 2, 3]);
    world.complete(1, Procedure::CheckStop(NodeId(2)));
    world.crash(3);
    world.write(1, 2, 7).unwrap();
    world.run(1_000);
    world.hold(|work| work.host == 3 && work.writes() == Some(2));
    world.restart(3);
    let report = world.call(1, Procedure::CheckStop(NodeId(2))).unwrap();
    assert_eq!(
        report.unfinished,
        [(GroupId(2), ProcedureError::Unfit(NodeId(3)))]
    );
    world.release();
    world.complete(1, Procedure::CheckStop(NodeId(2)));
}

/// Regression: both groups got the same error, which named only the host to stop. The operator had to search all other hosts.
#[test]
fn a_check_names_the_unfit_voter_unless_the_voters_are_too_few() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    world.create(1, 2, &[2, 3]).unwrap();
    world.settle();
    world.crash(3);
    let report = world.call(1, Procedure::CheckStop(NodeId(2))).unwrap();
    assert_eq!(
        report.unfinished,
        [
            (GroupId(1), ProcedureError::Unfit(NodeId(3))),
            (GroupId(2), ProcedureError::Needed(NodeId(2)))
        ]
    );
    assert_eq!((report.total, report.finished), (2, 0));
}

#[test]
fn a_call_waits_for_a_host_that_has_just_started_after_a_long_silence() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    world.lose_disk(3);
    world.run(60_000);
    world.restart(3);
    world.complete(1, replace(3, 3));
}

/// Returns hosts that receive one snapshot at a time, with groups whose leaders wait a second for a new voter.
fn with_little_patience(hosts: u64, groups: u64) -> World {
    let world = World::with(hosts, |_, program| {
        program.host.snapshots_received_max = 1;
        program.replica.catch_up_timeout = Span::from_millis(1_000);
        program.replica.catch_up_rounds = 1;
    });
    world.with_groups(groups, &[1, 2, 3])
}

/// Regression: a group was tried again while the snapshots of all other failed attempts were ahead of its own.
#[test]
fn groups_that_wait_too_long_for_their_snapshots_are_moved_by_one_call() {
    let mut world = with_little_patience(4, 12);
    world.set_rule(|work| {
        let is_slow = matches!(work.body(), Some(Body::SnapshotChunk { .. }));
        Fate::After(vec![if is_slow { 800 } else { 1 }])
    });
    assert_eq!(world.complete(2, drain(1, &[4])).finished, 12);
}

#[test]
fn a_host_that_never_catches_up_does_not_end_the_attempts_for_others() {
    let mut world = with_little_patience(5, 15);
    world.set_rule(|work| match work.body() {
        Some(Body::SnapshotChunk { .. }) if work.touches(5) => Fate::After(vec![]),
        Some(Body::SnapshotChunk { .. }) => Fate::After(vec![800]),
        _ => Fate::After(vec![1]),
    });
    let hosts = |group| GroupHosts::of_voters(nodes(&[1, 2, if group <= 3 { 5 } else { 4 }]));
    let all = (1..=15).map(|group| (GroupId(group), hosts(group)));
    let report = world.call(2, Procedure::SetHosts(all.collect())).unwrap();
    assert_eq!(report.finished, 12, "{:?}", report.unfinished);
}

#[test]
fn a_group_is_not_reduced_to_a_replica_with_a_wrong_state() {
    let mut world = World::with(3, |number, program| {
        program.compare_interval = Span::from_millis(1_000);
        program.is_faulty = number == 3;
    });
    world.create(1, 1, &[1, 2, 3]).unwrap();
    world.run(3_000);
    world.write(1, 1, 7).unwrap();
    assert!(world.run_until(60_000, |world| world.replica(3, 1).is_wrong()));
    let report = world.call(1, set_hosts(1, &[3])).unwrap();
    assert_eq!(
        report.unfinished,
        [(GroupId(1), ProcedureError::Unsound(NodeId(3)))]
    );
    assert_eq!(world.voters(1, 1), [1, 2, 3]);
    world.complete(1, set_hosts(1, &[1, 2]));
}

#[test]
fn a_drain_passes_over_a_host_without_room_and_drops_no_learner() {
    let mut world = World::new(5).with_groups(4, &[1, 2, 3]);
    world.host(4).program.lacks_space = true;
    world.complete(1, drain(1, &[4, 5]));
    assert_eq!(world.host(5).stores.len(), 4);

    let mut hosts = GroupHosts::of_voters(nodes(&[2, 3, 5]));
    hosts.learners = nodes(&[1]);
    world.complete(
        1,
        Procedure::SetHosts(BTreeMap::from([(GroupId(1), hosts)])),
    );
    let report = world.call(1, drain(1, &[2, 3])).unwrap();
    assert_eq!(
        report.unfinished,
        [(GroupId(1), ProcedureError::NoSuccessor)]
    );
}

#[test]
fn a_check_does_not_rely_on_answers_from_before_a_long_wait() {
    let mut world = World::new(4).with_groups(1, &[1, 2, 3]);
    world.crash(4);
    let request = world.begin(1, Procedure::CheckStop(NodeId(2)));
    world.run(10);
    world.crash(3);
    assert_eq!(
        world.ending(request).unwrap().unfinished,
        [(GroupId(1), ProcedureError::Unfit(NodeId(3)))]
    );
}

#[test]
fn a_preferred_host_takes_its_leadership_back_only_if_it_does_not_stop() {
    let world = World::with(3, |number, program| {
        program.replica.priority = 1 + u32::from(number == 1)
    });
    let mut world = world.with_groups(3, &[1, 2, 3]);
    world.run(20_000);
    world.complete(1, Procedure::HandOver(Span(u64::MAX)));
    let leads_again = |world: &World| world.leaders_by_host(3)[0] > 0;
    assert!(!world.run_until(1_900, leads_again));
    assert!(world.run_until(10_000, leads_again));
    world.complete(2, Procedure::CheckStop(NodeId(2)));
}

#[test]
fn no_procedure_counts_on_an_idle_host_with_a_full_disk() {
    let mut world = World::new(4).with_groups(1, &[1, 2, 3]);
    for host in [3, 4] {
        world.groups_mut(host).set_disk_full(true);
    }
    let cases = [
        (
            Procedure::CheckStop(NodeId(2)),
            ProcedureError::Unfit(NodeId(3)),
        ),
        (set_hosts(1, &[1, 3]), ProcedureError::NoSpace(NodeId(3))),
        (drain(1, &[4]), ProcedureError::NoSpace(NodeId(4))),
    ];
    for (procedure, obstacle) in cases {
        assert_eq!(
            world.call(1, procedure).unwrap().unfinished,
            [(GroupId(1), obstacle)]
        );
    }
    assert_eq!(world.hosts_with(1), [1, 2, 3]);
    world.complete(1, set_hosts(1, &[1, 2]));
}

#[test]
fn a_host_that_was_just_taken_off_the_list_is_not_awaited() {
    let mut world = World::new(3).with_groups(1, &[1, 2]);
    world.crash(3);
    world.groups_mut(1).set_hosts(&nodes(&[1, 2]));
    assert_eq!(
        Vec::from_iter(world.complete(1, LIST).answered),
        nodes(&[1, 2])
    );
}

pub(super) fn with_learners(voters: &[u64], learners: &[u64]) -> Procedure {
    let mut hosts = GroupHosts::of_voters(nodes(voters));
    hosts.learners = nodes(learners);
    Procedure::SetHosts(BTreeMap::from([(GroupId(1), hosts)]))
}

pub(super) fn is_page(work: &Work, from: u64, to: u64) -> bool {
    work.host == from && work.touches(to) && format!("{:?}", work.packet()).contains("Page")
}

#[test]
fn a_group_is_not_reduced_to_its_full_replica() {
    let mut world = World::new(2).with_groups(1, &[1, 2]);
    world.groups_mut(2).set_disk_full(true);
    let report = world.call(1, set_hosts(1, &[2])).unwrap();
    assert_eq!(world.hosts_with(1), [1, 2], "{report}");
}

#[test]
fn a_dead_voter_does_not_count_beside_a_full_one() {
    let mut world = World::new(5).with_groups(1, &[1, 2, 3, 4, 5]);
    world.crash(2);
    world.run(5_000);
    world.groups_mut(3).set_disk_full(true);
    let report = world.call(1, set_hosts(1, &[1, 2, 3])).unwrap();
    assert_eq!(world.hosts_with(1), [1, 2, 3, 4, 5], "{report}");
}

#[test]
fn a_dead_voter_does_not_count_beside_a_wrong_one() {
    let mut world = World::with(5, |number, program| {
        program.compare_interval = Span::from_millis(1_000);
        program.is_faulty = number == 3;
    });
    world.create(1, 1, &[1, 2, 3, 4, 5]).unwrap();
    world.run(3_000);
    world.write(1, 1, 7).unwrap();
    assert!(world.run_until(60_000, |world| world.replica(3, 1).is_wrong()));
    world.crash(2);
    world.run(5_000);
    let report = world.call(1, set_hosts(1, &[1, 2, 3])).unwrap();
    assert_eq!(world.hosts_with(1), [1, 2, 3, 4, 5], "{report}");
}

#[test]
fn a_drain_passes_over_a_full_learner() {
    let mut world = World::new(5).with_groups(1, &[1, 2, 3]);
    world.complete(1, with_learners(&[1, 2, 3], &[4]));
    world.groups_mut(4).set_disk_full(true);
    world.complete(1, drain(1, &[4, 5]));
    assert_eq!(world.voters(2, 1), [2, 3, 5]);
}

#[test]
fn a_drain_with_a_full_learner_can_succeed() {
    let mut world = World::new(5).with_groups(1, &[1, 2, 3]);
    world.complete(1, with_learners(&[1, 2, 3], &[4]));
    world.groups_mut(3).set_disk_full(true);
    world.groups_mut(4).set_disk_full(true);
    let _ = world.call(1, drain(1, &[4, 5]));
    world.complete(1, drain(1, &[4, 5]));
}

#[test]
fn a_host_that_fills_during_the_catch_up_keeps_no_learner() {
    let mut world = World::new(5).with_groups(1, &[1, 2, 3]);
    world.hold(|work| work.host == 4 && work.writes() == Some(1));
    let request = world.begin(1, drain(3, &[4, 5]));
    world.run(100);
    world.groups_mut(4).set_disk_full(true);
    assert!(world.run_until(1_000_000, |world| world.ended.contains_key(&request)));
    let report = world.ending(request).unwrap();
    assert_eq!(
        world.hosts_with(1),
        [1, 2, 5],
        "{report} {:?}",
        world.status(1, 1).configuration
    );
}

#[test]
fn a_check_does_not_rely_on_answers_from_before_a_slow_one() {
    let mut world = World::new(4).with_groups(1, &[1, 2, 3]);
    world.lose(|work| is_page(work, 4, 1));
    let request = world.begin(1, Procedure::CheckStop(NodeId(2)));
    world.run(10);
    world.crash(3);
    world.run(1_500);
    assert!(!world.linked(1).contains(&3));
    world.heal();
    assert_eq!(
        world.ending(request).unwrap().unfinished,
        [(GroupId(1), ProcedureError::Unfit(NodeId(3)))]
    );
}
