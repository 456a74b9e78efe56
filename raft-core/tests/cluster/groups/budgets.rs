//! Scheduling, and the budgets that replicas share: one that is stuck stops no other.

use std::collections::BTreeSet;

use raft_core::groups::{GroupsOutput, Packet};
use raft_core::replica::{Replica, RequestError, SnapshotJob};
use raft_core::{Body, Input, Quota, Rejection, RequestId, Span};

use super::world::{Fate, Work, World};

fn busy(quota: Quota) -> Result<usize, RequestError> {
    Err(Rejection::Busy(quota).into())
}

/// Returns the groups whose snapshot jobs are held.
pub(super) fn waiting(world: &World) -> Vec<u64> {
    let group = |work: &Work| match work.output {
        GroupsOutput::Snapshot(id, _) => Some(id.group.0),
        _ => None,
    };
    world.held.iter().filter_map(group).collect()
}

pub(super) const fn takes(work: &Work) -> bool {
    matches!(
        work.output,
        GroupsOutput::Snapshot(_, SnapshotJob::Take(..))
    )
}

#[test]
fn a_drain_serves_a_limited_number_of_replicas_each_once_in_order_of_arrival() {
    let mut world =
        World::with(1, |_, program| program.host.drain_replicas_max = 2).with_groups(5, &[1]);
    for group in [4, 4, 2, 5, 4, 1, 3] {
        world.tell(1, group, Input::Tick);
    }
    for expected in [[4, 2], [5, 1], [3, 4]] {
        assert_eq!(world.groups(1).next_deadline(), world.now);
        world.turns.clear();
        world.drain(1);
        assert_eq!(world.turns, expected.map(|group| (1, group)));
        world.tell(1, 4, Input::Tick);
    }
    assert_eq!(world.groups(1).status().ready, 1);
}

#[test]
fn pulses_come_before_all_other_outputs() {
    let mut world = World::new(2).with_groups(1, &[1, 2]);
    world.propose(1, 1, 7);
    world.begin_create(1, 2, &[2]);
    world.now = world.now + Span::from_millis(50);
    world.sent.clear();
    world.drain(1);
    let kinds = Vec::from_iter(world.sent.iter().map(Packet::is_pulse));
    assert_eq!(kinds, [true, false, false]);
}

#[test]
fn a_limited_number_of_campaigns_starts_between_two_pulses() {
    let mut world =
        World::with(3, |_, program| program.host.campaigns_max = 2).with_groups(20, &[1, 2, 3]);
    world.crash(1);
    world.sent.clear();
    world.settle();
    assert!((1..=20).all(|group| world.leaders(group).len() == 1));
    world
        .sent
        .retain(|packet| (packet.sender().0, packet.to().0) == (2, 3));
    let asks = |packet: &&Packet| {
        matches!(packet, Packet::Group(envelope)
            if matches!(envelope.body, Body::RequestPreVote { .. }))
    };
    let intervals = world.sent.split(Packet::is_pulse);
    let most = intervals
        .map(|interval| interval.iter().filter(asks).count())
        .max();
    assert_eq!(most, Some(2));
}

#[test]
fn a_stuck_replica_takes_half_of_the_requests() {
    let mut world =
        World::with(1, |_, program| program.host.requests_max = 20).with_groups(2, &[1]);
    world.hold(|work| work.writes() == Some(1));
    let requests = Vec::from_iter((0..30).map(|value| world.propose(1, 1, value)));
    world.run(10);
    assert_eq!(world.groups(1).status().requests, 10);
    assert_eq!(world.replies[&requests[10]], busy(Quota::Requests));
    assert_eq!(world.read(1, 1), busy(Quota::Requests));
    assert_eq!(world.write(1, 2, 7), Ok(1));
    world.release();
    assert_eq!(world.reply(requests[9]), Ok(10));
    assert_eq!(world.groups(1).status().requests, 0);
}

#[test]
fn a_hanging_state_machine_stops_no_other_and_holds_no_permit() {
    let mut world = World::with(1, |_, program| {
        (
            program.defers_calls,
            program.host.requests_max,
            program.host.snapshots_taken_max,
        ) = (true, 20, 1);
    });
    world = world.with_groups(2, &[1]);
    world.hold(|work| matches!(work.output, GroupsOutput::Task(id, _) if id.group.0 == 1));
    for value in 0..30 {
        world.propose(1, 1, value);
        world.run(3);
    }
    assert_eq!(world.groups(1).status().requests, 10);
    let [first, second] = [1, 2].map(|group| world.request(1, group, Replica::snapshot));
    assert_eq!((world.reply(second), world.write(1, 2, 7)), (Ok(0), Ok(1)));
    world.release();
    assert_eq!(world.reply(first), Ok(0));
    assert_eq!(world.groups(1).status().requests, 0);
}

#[test]
fn a_stuck_log_takes_half_of_the_undurable_bytes() {
    for stuck in [1, 2] {
        let mut world = World::with(3, |_, program| program.host.undurable_bytes_max = 2_000);
        world = world.with_groups(2, &[1, 2, 3]);
        world.hold(move |work| work.host == stuck && work.writes() == Some(1));
        for value in 0..100 {
            world.propose(1, 1, value);
            world.run(3);
        }
        let bytes = world.groups(stuck).status().undurable_bytes;
        assert!((900..1_200).contains(&bytes), "{bytes}");
        let refused = busy(Quota::UndurableBytes);
        assert_eq!(
            world.replies.values().any(|reply| *reply == refused),
            stuck == 1
        );
        assert_eq!(world.write(stuck, 2, 7), Ok(1));
        world.release();
        world.settle();
        assert_eq!(world.values(2, 1), world.values(1, 1));
        assert!(world.write(1, 1, 7).is_ok());
    }
}

#[test]
fn entries_leave_memory_when_all_peers_have_them_the_budget_is_used_up_or_the_group_is_idle() {
    let peak = |budget, is_one_down| {
        let mut world = World::with(3, |_, program| program.host.tail_bytes_max = budget);
        world = world.with_groups(2, &[1, 2, 3]);
        if is_one_down {
            world.crash(3);
        }
        let mut peak = 0;
        for value in 0..60 {
            world.write(1, 1 + value % 2, value).unwrap();
            peak = peak.max(world.groups(1).status().tail_bytes);
        }
        world.settle();
        assert_eq!(world.groups(1).status().tail_bytes, 0);
        peak
    };
    assert!(peak(1 << 20, true) > 2_000 && peak(500, true) < 1_000);
    assert!(peak(1 << 20, false) < 500);
}

/// Both survivors of a failed host often time out before the request of the other arrives.
#[test]
fn pre_votes_that_cross_split_no_vote() {
    let mut world = World::new(3).with_groups(40, &[1, 2, 3]);
    let term = |world: &World, group| world.status(2, group).term.0;
    let before = Vec::from_iter((1..=40).map(|group| term(&world, group)));
    world.crash(1);
    world.set_rule(|work| Fate::After(vec![if work.packet().is_some() { 40 } else { 1 }]));
    world.settle();
    let elections = (1..)
        .zip(before)
        .map(|(group, earlier_term)| term(&world, group) - earlier_term);
    assert_eq!(elections.max(), Some(1));
    let winners = BTreeSet::from_iter((1..=40).flat_map(|group| world.leaders(group)));
    assert_eq!(winners, [2, 3].into());
}

/// A replica that outranks the others must not ignore them for ever, whatever the timeout of the links.
#[test]
fn the_only_replica_that_reaches_a_majority_wins_although_others_outrank_it() {
    for link_millis in [250, 1_000] {
        let world = World::with(5, |_, program| {
            program.host.link_timeout = Span::from_millis(link_millis)
        });
        let mut world = world.with_groups(8, &[1, 2, 3, 4, 5]);
        world.crash(1);
        world.crash(5);
        world.lose(|work| work.touches(2) && work.touches(4));
        assert!(world.run_until(60_000, |world| {
            (1..=8).all(|group| world.leaders(group) == [3])
        }));
    }
}

#[test]
fn replicas_take_snapshots_in_the_order_of_their_requests() {
    let mut world = World::new(1).with_groups(5, &[1]);
    world.hold(takes);
    let requests = [3, 3, 1, 5, 2, 4].map(|group| world.request(1, group, Replica::snapshot));
    world.run(100);
    assert_eq!(waiting(&world), [3, 1]);
    // The job of group 3 is stuck, and a deletion frees both a permit and a place in the queue.
    world.delete(1, 2, true).unwrap();
    world.delete(1, 1, true).unwrap();
    world.held.remove(1);
    for next in [5, 4] {
        world.run(100);
        assert_eq!(waiting(&world), [3, next]);
        let job = world.held.remove(1);
        world.perform(job);
    }
    world.release();
    let results = requests.map(|request: RequestId| world.reply(request).is_ok());
    assert_eq!(results, [true, true, false, true, false, true]);
}

#[test]
fn a_host_receives_a_limited_number_of_snapshots_at_a_time() {
    let mut world = World::with(2, |_, program| program.host.snapshots_received_max = 2);
    world = world.with_groups(5, &[1]);
    world.hold(|work| work.host == 2 && matches!(work.output, GroupsOutput::Snapshot(..)));
    let requests = [1, 2, 3, 4, 5].map(|group| world.begin_attach(1, group, 2));
    // Longer than `catch_up_timeout`: a replica that waits for a permit is not silent.
    world.run(12_000);
    assert_eq!(BTreeSet::from_iter(waiting(&world)), [1, 2].into());
    // Group 1 stays stuck.
    let is_stuck =
        |work: &Work| matches!(work.output, GroupsOutput::Snapshot(id, _) if id.group.0 == 1);
    world.hold(move |work| work.host == 2 && is_stuck(work));
    let jobs = Vec::from_iter(world.held.extract_if(.., |work| !is_stuck(work)));
    jobs.into_iter().for_each(|job| world.perform(job));
    assert!(
        requests[1..]
            .iter()
            .all(|request| world.result(*request).is_ok())
    );
    assert!(!world.done.contains_key(&requests[0]));
    world.release();
    assert_eq!(world.result(requests[0]), Ok(()));
    world.settle();
}

/// Regression: their entries counted as waiting for the disk for ever, so all other replicas answered `Busy`.
#[test]
fn halted_replicas_use_up_no_budget_for_writes() {
    let mut world = World::with(1, |_, program| program.host.undurable_bytes_max = 2_000);
    world = world.with_groups(9, &[1]);
    for group in 1..=8 {
        for value in 0..30 {
            world.propose(1, group, value);
        }
        world.tell(1, group, Input::StorageFailed);
    }
    world.settle();
    let requests = [1, 2, 3].map(|value| world.propose(1, 9, value));
    assert_eq!(
        requests.map(|request| world.reply(request)),
        [Ok(1), Ok(2), Ok(3)]
    );
    assert_eq!(world.groups(1).status().undurable_bytes, 0);
}

/// A replica waits for the permit, and its state machine hangs before its turn comes.
#[test]
fn a_state_machine_that_hangs_while_it_waits_for_a_permit_does_not_keep_it() {
    let mut world = World::with(1, |_, program| {
        (program.defers_calls, program.host.snapshots_taken_max) = (true, 1);
    });
    world = world.with_groups(3, &[1]);
    world.hold(takes);
    let first = world.request(1, 1, Replica::snapshot);
    world.request(1, 2, Replica::snapshot);
    world.run(100);
    world.hold(|work| matches!(work.output, GroupsOutput::Task(id, _) if id.group.0 == 2));
    world.propose(1, 2, 7);
    world.run(100);
    let job = world.held.remove(0);
    world.perform(job);
    assert_eq!(world.reply(first), Ok(0));
    let third = world.request(1, 3, Replica::snapshot);
    assert_eq!(world.reply(third), Ok(0));
}

/// The memory that counts for an event of a journal: its place, its key, and a small value.
const EVENT_BYTES: usize = 512 + "value".len() + 1;

/// Returns a host with three groups, which have room for 2 events each, and share room for 12.
fn with_shared_events() -> World {
    let world = World::with(1, |_, program| {
        program.event_bytes_max = 2 * EVENT_BYTES;
        program.host.shared_event_bytes = 12 * EVENT_BYTES;
    });
    world.with_groups(3, &[1])
}

fn emit(world: &mut World, group: u64, count: u64) {
    for value in 0..count {
        world
            .write(1, group, value)
            .expect("the group has a leader");
    }
}

fn kept_events(world: &World, group: u64) -> usize {
    let log = world.replica(1, group).event_log();
    log.expect("a journal emits events").bytes() / EVENT_BYTES
}

#[test]
fn the_largest_borrower_loses_events_even_if_it_is_idle() {
    let mut world = with_shared_events();
    let kept = |world: &World| [1, 2, 3].map(|group| kept_events(world, group));
    emit(&mut world, 1, 20);
    assert_eq!(kept(&world), [14, 0, 0]);
    emit(&mut world, 2, 5);
    assert_eq!(kept(&world), [11, 5, 0]);

    // A flood takes nothing from a group within its equal share.
    emit(&mut world, 3, 50);
    let [first, second, third] = kept(&world);
    assert_eq!((first.min(third), second, first.max(third)), (6, 5, 7));
}

#[test]
fn a_deleted_replica_returns_the_memory_of_its_events() {
    let mut world = with_shared_events();
    emit(&mut world, 1, 20);
    world.delete(1, 1, true).unwrap();
    emit(&mut world, 2, 20);
    assert_eq!(kept_events(&world, 2), 14);
}
