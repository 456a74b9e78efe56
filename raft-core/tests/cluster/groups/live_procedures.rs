//! Procedures while groups come and go, and while a host is closed, cut off or stalled.

use raft_core::groups::{GroupsError, GroupsOutput, Procedure, ProcedureError, Report};
use raft_core::{GroupId, Input, NodeId, RequestId, Span};

use super::procedures::{LIST, drain, remove, replace, set_hosts, with_learners};
use super::world::{Work, World, nodes};

const ALL: &[u64] = &[1, 2, 3];

fn errors(report: &Report) -> Vec<ProcedureError> {
    Vec::from_iter(report.unfinished.iter().map(|(_, error)| *error))
}

const fn creates_store_on(host: u64, work: &Work) -> bool {
    work.host == host && matches!(work.output, GroupsOutput::CreateStore(_))
}

const fn has_snapshot_job_on(host: u64, work: &Work) -> bool {
    work.host == host && matches!(work.output, GroupsOutput::Snapshot(..))
}

impl World {
    /// Returns the learners of group 1, as host 1 knows them.
    fn learners(&self) -> Vec<u64> {
        let learners = self.status(1, 1).configuration.learners.iter();
        Vec::from_iter(learners.map(|member| member.node.0))
    }

    fn run_until_planned(&mut self, host: u64, request: RequestId) {
        assert!(self.run_until(1_000, |world| {
            let progress = world.groups(host).progress(request);
            progress.is_some_and(|report| report.total > 0)
        }));
    }

    fn stores_on(&mut self, host: u64) -> usize {
        self.host(host).stores.len()
    }
}

/// A drain succeeded although its host had got the only copy of a new group, and the operator
/// wiped that host.
#[test]
fn a_drain_also_moves_the_groups_that_arrive_meanwhile() {
    let mut world = World::new(4).with_groups(2, ALL);
    world.hold(|work| creates_store_on(4, work));
    let request = world.begin(2, drain(1, &[4]));
    world.run(100);
    world.create(3, 9, &[1]).unwrap();
    world.release();
    let report = world.ending(request).unwrap();
    assert!(report.is_complete() && report.total == 3, "{report}");
    assert_eq!((world.stores_on(1), world.hosts_with(9)), (0, vec![4]));
}

#[test]
fn a_drain_of_a_host_that_keeps_getting_groups_ends_with_the_advice_to_close_it() {
    let mut world = World::new(2).with_groups(1, &[1]);
    world.hold(|work| creates_store_on(2, work));
    let request = world.begin(2, drain(1, &[2]));
    for group in 2..20 {
        world.run_until(10_000, |world| {
            !world.held.is_empty() || world.ended.contains_key(&request)
        });
        world.create(1, group, &[1]).unwrap();
        for work in std::mem::take(&mut world.held) {
            world.perform(work);
        }
    }
    let report = world.ending(request).unwrap();
    assert_eq!(errors(&report), [ProcedureError::Refilled(NodeId(1))]);
}

#[test]
fn a_group_that_is_removed_during_a_drain_counts_as_done() {
    let mut world = World::new(4).with_groups(2, ALL);
    world.hold(|work| creates_store_on(4, work));
    let request = world.begin(2, drain(1, &[4]));
    world.run(100);
    let removal = world.begin(3, remove(2));
    world.run(100);
    world.release();
    assert!(world.ending(removal).unwrap().is_complete());
    assert!(world.ending(request).unwrap().is_complete());
}

#[test]
fn a_later_round_of_a_drain_does_not_undo_a_later_move() {
    let mut world = World::new(4).with_groups(1, ALL);
    world.create(2, 9, &[2]).unwrap();
    world.hold(|work| creates_store_on(4, work));
    let request = world.begin(2, drain(1, &[4]));
    world.run(100);
    world.complete(3, set_hosts(9, &[1]));
    world.release();
    let report = world.ending(request).unwrap();
    assert_eq!(
        report.unfinished,
        [(GroupId(9), ProcedureError::Superseded)]
    );
    assert_eq!(world.hosts_with(9), [1]);
}

/// Each repetition chose the stalled host again, so the drain could never be finished.
#[test]
fn a_drain_passes_over_a_target_that_stalls_at_any_step() {
    let stalls: [fn(&Work) -> bool; 3] = [
        |work| creates_store_on(4, work),
        |work| work.host == 4 && work.writes().is_some(),
        |work| has_snapshot_job_on(4, work),
    ];
    for stall in stalls {
        let mut world = World::new(5).with_groups(4, ALL);
        world.hold(stall);
        world.complete(2, drain(1, &[4, 5]));
        world.run(1_000);
        for group in 1..=4 {
            let configuration = world.status(5, group).configuration;
            assert!(configuration.learners.is_empty(), "{configuration}");
            assert_eq!(world.voters(5, group), [2, 3, 5]);
        }
    }
}

/// A change does not wait for learners, so the old one is no member when its successor fails.
#[test]
fn a_learner_whose_successor_stalls_goes_to_the_next_target_or_is_reported() {
    for (to, learner, expected) in [
        (&[4, 5][..], 5, &[][..]),
        (&[4], 4, &[ProcedureError::Slow(NodeId(4))]),
    ] {
        let mut world = World::new(5).with_groups(1, &[1, 2]);
        world.complete(1, with_learners(&[1, 2], &[3]));
        world.hold(|work| has_snapshot_job_on(4, work));
        assert_eq!(errors(&world.call(1, drain(3, to)).unwrap()), expected);
        assert_eq!(world.learners(), [learner]);
    }
}

#[test]
fn a_drain_passes_over_a_target_that_dies_while_it_catches_up() {
    let mut world = World::new(5).with_groups(1, ALL);
    world.hold(|work| has_snapshot_job_on(4, work));
    let request = world.begin(2, drain(1, &[4, 5]));
    world.run(500);
    world.crash(4);
    assert_eq!(errors(&world.ending(request).unwrap()), []);
    assert_eq!(world.voters(2, 1), [2, 3, 5]);
}

/// No host waits for one that no list names, so its groups look as if they were removed.
#[test]
fn a_drain_fails_if_its_unlisted_host_stops_with_the_only_copies() {
    let mut world = World::new(3).with_groups(20, &[3]);
    for host in [1, 2] {
        world.groups_mut(host).set_hosts(&nodes(&[1, 2]));
    }
    world.run(1_000);
    let request = world.begin(1, drain(3, &[1, 2]));
    world.run_until_planned(1, request);
    world.crash(3);
    let report = world.ending(request).unwrap();
    assert_eq!((report.finished, report.silent), (0, [NodeId(3)].into()));
}

#[test]
fn a_replacement_under_the_same_id_only_reports_that_the_host_is_silent() {
    let mut world = World::new(3).with_groups(2, ALL);
    world.crash(3);
    world.run(3_000);
    let report = world.call(1, replace(3, 3)).unwrap();
    assert_eq!((report.total, errors(&report)), (2, vec![]));
    assert_eq!(report.silent, [NodeId(3)].into());
}

#[test]
fn a_blank_store_on_a_closed_host_becomes_no_member() {
    let mut world = World::new(5).with_groups(1, ALL);
    world.hold(|work| creates_store_on(4, work));
    world.begin(2, drain(1, &[4]));
    world.run(100);
    world.restart(2);
    world.release();
    world.run(3_000);
    assert_eq!(world.stores_on(4), 1);

    world.groups_mut(4).set_closed(true);
    assert_eq!(world.attach(1, 1, 4), Err(GroupsError::Closed(NodeId(4))));
    world.complete(2, drain(1, &[4, 5]));
    assert_eq!(world.hosts_with(1), [2, 3, 5]);
}

#[test]
fn a_drain_fails_if_its_host_returns_without_the_only_copies() {
    let mut world = World::new(3).with_groups(20, &[3]);
    let request = world.begin(1, drain(3, &[1, 2]));
    world.run_until_planned(1, request);
    world.crash(3);
    world.host(3).stores.clear();
    world.restart(3);
    assert_eq!(
        errors(&world.ending(request).unwrap()),
        [ProcedureError::NoGroup; 20]
    );
}

#[test]
fn a_slow_target_gets_a_further_attempt_beside_a_closed_one() {
    let mut world = World::new(5).with_groups(2, ALL);
    world.groups_mut(5).set_closed(true);
    world.hold(|work| has_snapshot_job_on(4, work));
    let request = world.begin(2, drain(1, &[4, 5]));
    // Longer than `catch_up_timeout`.
    world.run(13_000);
    world.release();
    assert_eq!(errors(&world.ending(request).unwrap()), []);
}

#[test]
fn a_learner_whose_successor_dies_goes_to_the_next_target() {
    let mut world = World::new(5).with_groups(1, &[1, 2]);
    world.complete(1, with_learners(&[1, 2], &[3]));
    world.hold(|work| has_snapshot_job_on(4, work));
    let request = world.begin(1, drain(3, &[4, 5]));
    world.run(500);
    world.crash(4);
    assert_eq!(errors(&world.ending(request).unwrap()), []);
    assert_eq!(world.learners(), [5]);
}

#[test]
fn a_drain_keeps_a_learner_that_was_still_a_voter_at_its_start() {
    let mut world = World::new(6).with_groups(1, ALL);
    world.hold(|work| has_snapshot_job_on(6, work));
    world.begin(1, with_learners(&[1, 2, 6], &[3]));
    world.run(500);
    let request = world.begin(1, drain(3, &[4, 5]));
    world.run(500);
    world.release();
    world.hold(|work| has_snapshot_job_on(4, work));
    assert!(world.ending(request).unwrap().is_complete());
    assert_eq!(world.learners(), [5]);
}

#[test]
fn a_detached_store_on_a_closed_host_becomes_no_member() {
    let mut world = World::new(3).with_groups(1, ALL);
    world.detach(1, 1, 3).unwrap();
    world.settle();
    world.groups_mut(3).set_closed(true);
    assert_eq!(world.attach(1, 1, 3), Err(GroupsError::Closed(NodeId(3))));
}

#[test]
fn a_closed_host_gets_no_replica_until_it_is_opened() {
    let mut world = World::new(4).with_groups(1, ALL);
    world.groups_mut(4).set_closed(true);
    assert_eq!(
        world.create(1, 2, &[4]),
        Err(GroupsError::Closed(NodeId(4)))
    );
    assert_eq!(world.attach(1, 1, 4), Err(GroupsError::Closed(NodeId(4))));
    for procedure in [set_hosts(1, &[2, 3, 4]), drain(1, &[4])] {
        let report = world.call(2, procedure).unwrap();
        assert_eq!(errors(&report), [ProcedureError::Closed(NodeId(4))]);
    }
    assert_eq!(world.stores_on(4), 0);

    world.groups_mut(4).set_closed(false);
    world.complete(2, drain(1, &[4]));
}

#[test]
fn a_drain_spreads_the_groups_evenly_beside_a_closed_host() {
    let mut world = World::new(4).with_groups(40, &[1]);
    world.groups_mut(2).set_closed(true);
    world.complete(1, drain(1, &[2, 3, 4]));
    assert_eq!([2, 3, 4].map(|host| world.stores_on(host)), [0, 20, 20]);
}

/// The call advised `solo` for groups that served, which would have split them.
#[test]
fn a_host_that_is_cut_off_says_so_and_advises_no_force() {
    let mut world = World::new(5).with_groups(1, &[2, 1, 3]);
    world.lose(|work| work.touches(1));
    world.run(5_000);
    assert!(world.groups(1).connectivity().is_cut_off());
    assert!(!world.groups(2).connectivity().is_cut_off());

    let cut_off = ProcedureError::CutOff(NodeId(1));
    let report = world.call(1, set_hosts(1, &[2, 3, 4])).unwrap();
    assert_eq!(errors(&report), [cut_off]);
    for procedure in [LIST, replace(3, 4), Procedure::Balance] {
        let text = world.call(1, procedure).unwrap().to_string();
        assert!(text.contains(&cut_off.to_string()), "{text}");
        assert!(
            !text.contains("solo") && !text.contains("start it"),
            "{text}"
        );
    }
    assert_eq!(world.call(1, Procedure::CheckStop(NodeId(2))), Err(cut_off));
}

#[test]
fn voters_that_other_hosts_reach_are_not_reported_as_lost() {
    let mut world = World::new(5).with_groups(1, &[2, 1, 3]);
    world.lose(|work| work.touches(1) && (work.touches(2) || work.touches(3)));
    world.run(5_000);
    let report = world.call(1, set_hosts(1, &[1, 4, 5])).unwrap();
    assert_eq!(errors(&report), [ProcedureError::NoAnswer(NodeId(2))]);
}

/// The check passed, and the stop left the groups with one voter that could write.
#[test]
fn a_check_asks_the_disks_of_idle_hosts() {
    let mut world = World::new(3).with_groups(3, ALL);
    world.hold(|work| work.host == 3 && work.writes().is_some());
    let report = world.call(1, Procedure::CheckStop(NodeId(2))).unwrap();
    assert_eq!(errors(&report), [ProcedureError::Unfit(NodeId(3)); 3]);
    assert_eq!(world.held.len(), 1, "all passes wait for one write");
    world.complete(1, Procedure::CheckStop(NodeId(3)));

    world.release();
    world.complete(1, Procedure::CheckStop(NodeId(2)));
    assert!(world.is_silent());
}

#[test]
fn a_balancing_gives_no_leadership_to_an_idle_host_whose_disk_stalls() {
    let mut world = World::new(3).with_groups(6, ALL);
    world.hold(|work| work.host == 3 && work.writes().is_some());
    assert!(!world.call(1, Procedure::Balance).unwrap().is_complete());
    assert_eq!(world.leaders_by_host(6), [3, 3, 0]);
}

#[test]
fn a_host_names_the_ports_that_it_has_not_learned_yet() {
    let mut world = World::new(4);
    world.crash(4);
    for host in [1, 2] {
        world.groups_mut(host).advertise(format!("db{host}"));
    }
    let started = world.groups(1).connectivity();
    assert_eq!(
        (started.unnamed, started.unreached),
        (nodes(&[2, 3, 4]), vec![])
    );

    // Host 3 runs without a client port.
    world.run(2_000);
    let later = world.groups(1).connectivity();
    assert_eq!(
        (later.reached, later.unnamed, later.unreached),
        (2, nodes(&[4]), nodes(&[4]))
    );
}

/// Regression: the learner was deleted as soon as its successor was a member. That one had no data
/// yet, so the group had a copy less than before and after.
#[test]
fn a_learner_is_kept_until_its_successor_has_the_data() {
    let stalls: [fn(&Work) -> bool; 2] = [
        |work| has_snapshot_job_on(4, work),
        |work| work.host == 4 && work.writes().is_some(),
    ];
    for procedure in [drain(3, &[4]), with_learners(&[1, 2], &[4])] {
        for stall in stalls {
            let mut world = World::new(4).with_groups(1, &[1, 2]);
            world.write(1, 1, 7).unwrap();
            world.complete(1, with_learners(&[1, 2], &[3]));
            world.hold(stall);
            // The repetition does not know which learner is the successor.
            for _ in 0..2 {
                let report = world.call(1, procedure.clone()).unwrap();
                assert_eq!(errors(&report), [ProcedureError::Slow(NodeId(4))]);
                assert_eq!(world.hosts_with(1), [1, 2, 3, 4]);
            }
            world.release();
            world.complete(1, procedure.clone());
            assert_eq!(world.hosts_with(1), [1, 2, 4]);
            assert_eq!(world.values(4, 1), [7]);
        }
    }
}

#[test]
fn a_silent_learner_that_stays_delays_no_deletion() {
    let mut world = World::new(5).with_groups(1, ALL);
    world.complete(1, with_learners(ALL, &[5]));
    world.crash(5);
    assert_eq!(errors(&world.call(1, drain(3, &[4])).unwrap()), []);
    assert_eq!(world.hosts_with(1), [1, 2, 4, 5]);
}

/// Regression: the drained host restarted, and kept the stores of the groups that had moved
/// meanwhile. The next round deleted them, and the drain reported 40 of 40 groups, out of 24.
#[test]
fn a_group_counts_once_although_several_rounds_work_on_it() {
    for procedure in [drain(1, &[4]), replace(1, 4)] {
        let mut world = World::new(4).with_groups(24, ALL);
        let request = world.begin(2, procedure);
        world.run_until_planned(2, request);
        world.crash(1);
        assert!(world.run_until(200_000, |world| {
            let progress = world.groups(2).progress(request);
            progress.is_some_and(|report| report.finished > 0)
        }));
        world.restart(1);
        let report = world.ending(request).unwrap();
        assert_eq!((report.finished, report.total), (24, 24), "{report}");
        assert_eq!(world.stores_on(1), 0);
    }
}

/// Regression: a group that was done in one pass, and not in the next, was counted again.
#[test]
fn a_group_counts_once_although_its_leadership_returns() {
    let mut world = World::new(3).with_groups(1, &[1, 2]);
    // The disk of its other voter will stall, so the hand-over goes on with further passes.
    world.create(1, 2, &[1, 3]).unwrap();
    let lead = |world: &mut World, group| {
        if world.leaders(group) == [1] {
            return;
        }
        let to = Some(NodeId(1));
        world.order(1, group, |request| Input::TransferLeadership {
            request,
            to,
        });
        assert!(world.run_until(1_000, |world| world.leaders(group) == [1]));
    };
    world.run(1_000);
    lead(&mut world, 1);
    lead(&mut world, 2);
    world.hold(|work| work.host == 3 && work.writes().is_some());
    let request = world.begin(1, Procedure::HandOver(Span::from_secs(60)));
    assert!(world.run_until(60_000, |world| {
        let progress = world.groups(1).progress(request);
        progress.is_some_and(|report| report.finished > 0)
    }));
    world.run(50);
    assert_eq!(world.leaders(1), [2]);
    lead(&mut world, 1);
    assert_eq!(world.ending(request).unwrap().total, 2);
}
