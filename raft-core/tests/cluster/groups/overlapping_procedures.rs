//! Procedures that run at the same time: a later one supersedes the others, and sees what they have done.

use raft_core::groups::{GroupsOutput, Procedure, ProcedureError};
use raft_core::{GroupId, RequestId};

use super::procedures::{LIST, drain, is_page, remove, set_hosts};
use super::world::{Fate, Work, World};

/// Begins a procedure at the last host, and repeats it at the first while slow deletions make the former pause.
fn overtake(world: &mut World, procedure: &Procedure) -> RequestId {
    world.hold(|work| matches!(work.output, GroupsOutput::DeleteStore(_)));
    let first = world.begin(world.hosts.len() as u64, procedure.clone());
    world.run(600);
    world.release();
    world.complete(1, procedure.clone());
    first
}

#[test]
fn a_removal_that_was_repeated_spares_the_next_group() {
    let mut world = World::new(4).with_groups(1, &[1, 2, 3]);
    let first = overtake(&mut world, &remove(1));
    world.create(1, 1, &[1, 2, 3]).unwrap();
    world.run(5_000);
    assert_eq!(world.hosts_with(1), [1, 2, 3]);
    assert_eq!(
        world.ending(first).unwrap().unfinished,
        [(GroupId(1), ProcedureError::Superseded)]
    );
}

#[test]
fn a_move_that_was_repeated_does_not_undo_the_next_one() {
    let mut world = World::new(5).with_groups(1, &[1, 2, 3]);
    overtake(&mut world, &set_hosts(1, &[1, 2, 4]));
    world.complete(1, set_hosts(1, &[1, 2, 3]));
    world.run(5_000);
    assert_eq!(world.voters(1, 1), [1, 2, 3]);
}

/// Regression: the claims of each call were still under way when it ended, and superseded the next one.
#[test]
fn a_superseded_call_can_be_repeated_without_a_pause() {
    let mut world = World::new(4).with_groups(1, &[1, 2, 3]);
    let procedure = set_hosts(1, &[1, 2, 4]);
    world.set_rule(|work| Fate::After(vec![if work.packet().is_some() { 30 } else { 1 }]));
    world.begin(1, procedure.clone());
    world.run(15);
    let first = world.call(2, procedure.clone()).unwrap();
    assert_eq!(first.unfinished, [(GroupId(1), ProcedureError::Superseded)]);
    world.complete(1, procedure);
}

#[test]
fn a_repeated_drain_does_not_undo_the_drain_back() {
    let mut world = World::new(5).with_groups(1, &[1, 2, 3]);
    overtake(&mut world, &drain(3, &[4]));
    world.complete(1, drain(4, &[3]));
    assert_eq!(world.hosts_with(1), [1, 2, 3]);
    world.run(5_000);
    assert_eq!(world.hosts_with(1), [1, 2, 3]);
}

#[test]
fn a_repeated_drain_does_not_undo_an_attach() {
    let mut world = World::new(6).with_groups(1, &[1, 2, 3]);
    overtake(&mut world, &drain(3, &[4, 5]));
    world.attach(1, 1, 3).unwrap();
    assert_eq!(world.hosts_with(1), [1, 2, 3, 4]);
    world.run(5_000);
    assert_eq!(world.hosts_with(1), [1, 2, 3, 4]);
}

#[test]
fn a_left_move_does_not_refill_a_drained_host() {
    let mut world = World::new(6).with_groups(1, &[1, 2, 3]);
    world.hold(|work| matches!(work.output, GroupsOutput::DeleteStore(_)));
    world.begin(6, set_hosts(1, &[1, 2, 4]));
    world.run(600);
    world.release();
    world.complete(1, drain(4, &[5]));
    assert_eq!(world.hosts_with(1), [1, 2, 5]);
    world.run(5_000);
    assert_eq!(world.hosts_with(1), [1, 2, 5]);
}

#[test]
fn a_planning_drain_is_superseded() {
    let mut world = World::new(5).with_groups(1, &[1, 2, 3]);
    world.lose(|work| is_page(work, 2, 5));
    world.begin(5, drain(3, &[4]));
    world.run(10);
    world.heal();
    world.complete(1, drain(3, &[4]));
    world.complete(1, set_hosts(1, &[1, 2, 3]));
    assert_eq!(world.hosts_with(1), [1, 2, 3]);
    world.run(5_000);
    assert_eq!(world.hosts_with(1), [1, 2, 3]);
}

fn is_sent(work: &Work, from: u64, kind: &str) -> bool {
    work.host == from && format!("{:?}", work.packet()).contains(kind)
}

fn is_inspect(work: &Work, from: u64, to: u64) -> bool {
    is_sent(work, from, "Inspect") && work.touches(to)
}

/// Regression: it planned from the answers that it had before the older move was stopped.
#[test]
fn a_drain_whose_claim_is_lost_once_empties_its_host() {
    let mut world = World::new(6).with_groups(1, &[1, 2, 3]);
    world.lose(|work| is_inspect(work, 1, 6));
    world.begin(6, set_hosts(1, &[1, 2, 4]));
    world.run(1);
    let request = world.begin(1, drain(4, &[5]));
    world.run(10);
    world.heal();
    assert!(world.ending(request).unwrap().is_complete());
    assert_eq!(world.hosts_with(1), [1, 2, 5]);
}

#[test]
fn a_list_has_a_group_that_moves_between_the_answers() {
    let mut world = World::new(4).with_groups(1, &[1]);
    world.lose(|work| is_inspect(work, 3, 1));
    let request = world.begin(3, LIST);
    world.run(2);
    world.complete(4, set_hosts(1, &[2]));
    world.heal();
    assert_eq!(world.ending(request).unwrap().groups.len(), 1);
}

#[test]
fn a_removal_finds_a_group_that_moves_between_the_answers() {
    let mut world = World::new(4).with_groups(1, &[1]);
    // The earlier move waits for one lost page, and the claim of the removal is lost twice.
    world.lose(|work| is_inspect(work, 3, 1) || is_page(work, 4, 1));
    world.begin(1, set_hosts(1, &[2]));
    world.run(100);
    let request = world.begin(3, remove(1));
    world.run(10);
    world.lose(|work| is_inspect(work, 3, 1));
    world.run(300);
    world.heal();
    assert!(world.ending(request).unwrap().is_complete());
    assert_eq!(world.hosts_with(1), [0_u64; 0]);
}

/// Regression: their repetitions began at the same time, too.
#[test]
fn two_callers_that_supersede_each_other_succeed_by_repeating() {
    let mut world = World::new(5).with_groups(3, &[1, 2, 3]);
    let calls = [(4, drain(1, &[4])), (5, drain(2, &[5]))];
    let mut open =
        Vec::from_iter(calls.map(|(at, call)| (world.begin(at, call.clone()), at, call)));
    for _ in 0..10_000 {
        world.run(1);
        open.retain_mut(|(request, at, call)| match world.ended.get(request) {
            Some(report) if report.as_ref().unwrap().is_complete() => false,
            Some(_) => {
                *request = world.begin(*at, call.clone());
                true
            }
            None => true,
        });
    }
    assert_eq!(open, []);
    assert_eq!(world.hosts_with(1), [3, 4, 5]);
}

#[test]
fn a_drain_does_not_succeed_if_its_claim_arrives_only_after_the_first_round() {
    let mut world = World::new(6).with_groups(1, &[1, 2, 3]);
    world.lose(|work| is_inspect(work, 1, 6) || is_sent(work, 6, "Prepare"));
    world.begin(6, set_hosts(1, &[1, 2, 4]));
    world.run(60);
    let request = world.begin(1, drain(4, &[5]));
    world.run(2_010);
    world.heal();
    assert!(!world.ending(request).unwrap().is_complete());
}

#[test]
fn a_removal_whose_claim_arrives_after_the_first_round_leaves_nothing_if_it_succeeds() {
    let mut world = World::new(4).with_groups(1, &[1]);
    world.lose(|work| is_inspect(work, 3, 1) || is_sent(work, 1, "Prepare"));
    world.begin(1, set_hosts(1, &[2]));
    world.run(60);
    let request = world.begin(3, remove(1));
    world.run(2_010);
    world.lose(|work| is_inspect(work, 3, 1));
    world.run(600);
    world.heal();
    let report = world.ending(request).unwrap();
    world.run(5_000);
    assert!(!report.is_complete() || world.hosts_with(1).is_empty());
}

#[test]
fn a_move_fails_and_creates_nothing_if_an_older_call_has_removed_its_group() {
    for hosts in [[1, 2, 3], [1, 2, 4]] {
        let mut world = World::new(5).with_groups(1, &[1, 2, 3]);
        world.lose(|work| is_inspect(work, 1, 5));
        let removal = world.begin(5, remove(1));
        world.run(1);
        let request = world.begin(1, set_hosts(1, &hosts));
        world.run(100);
        world.heal();
        assert!(world.ending(removal).unwrap().is_complete());
        let unfinished = world.ending(request).unwrap().unfinished;
        assert_eq!(unfinished, [(GroupId(1), ProcedureError::NoGroup)]);
        assert!(world.hosts_with(1).is_empty());
    }
}

#[test]
fn a_drain_does_not_supersede_a_move_between_other_hosts() {
    let mut world = World::new(4).with_groups(1, &[1]);
    world.hold(|work| matches!(work.output, GroupsOutput::DeleteStore(_)));
    let request = world.begin(1, set_hosts(1, &[2]));
    world.run(600);
    world.complete(2, drain(3, &[4]));
    assert!(!world.ended.contains_key(&request));
    world.release();
    assert!(world.ending(request).unwrap().is_complete());
}
