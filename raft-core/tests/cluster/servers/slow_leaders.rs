//! A leader with a slow disk hands over, but only if that helps. Slow links are reported.

use raft_core::replica::HealthIssue;
use raft_core::{Body, Input, LeaderChangeReason, NodeId, Span, TransferCause};

use super::world::World;
use crate::sizes::sized;

/// Writes at the leader once in each `pause`, for so many seconds.
fn write_for(world: &mut World, seconds: u64, pause_millis: u64) {
    for _ in 0..seconds * 1_000 / pause_millis {
        world.write(world.leader(), 10);
        world.run(pause_millis);
    }
}

/// Returns the seconds for which leadership has to stay.
fn long_time() -> u64 {
    sized(120, 3_600)
}

/// Regression: its clients waited for over a second for entries that were committed in 2 ms.
#[test]
fn a_leader_with_slow_syncs_hands_over_within_40_election_timeouts() {
    for sync in [300, 900] {
        let mut world = World::new(3);
        world.servers[0].sync = Span::from_millis(sync);
        write_for(&mut world, 10, 100);
        let last = world.write(world.leader(), 10);
        world.run(10);
        assert!(world.reply(last).is_some(), "syncs of {sync} ms");
        let change = world.replica(0).status().leader_change.unwrap();
        let reason = LeaderChangeReason::Transferred(TransferCause::SlowDisk);
        assert_eq!(change.reason, reason);
    }
}

#[test]
fn a_leader_hands_over_to_a_fast_disk_and_not_to_another_slow_one() {
    for pause in [20, 1_000] {
        let mut world = World::new(5);
        for server in &mut world.servers[..2] {
            server.sync = Span::from_millis(300);
        }
        write_for(&mut world, 40, pause);
        assert_eq!(Vec::from_iter(world.leaders.values()), [&0, &2]);
    }
}

#[test]
fn a_high_priority_returns_the_leadership_only_after_the_disk_has_recovered() {
    let mut world = World::new(3);
    world.servers[0].options.priority = 9;
    world.start(0);
    world.run(5_000);
    assert_eq!(world.leader(), 0);
    let terms = world.leaders.len();

    world.servers[0].sync = Span::from_millis(300);
    write_for(&mut world, long_time(), 2_000);
    assert_eq!(world.leaders.len(), terms + 1);
    world.servers[0].sync = Span::from_millis(1);
    write_for(&mut world, 15, 1_000);
    assert_eq!(world.leader(), 0);
}

/// Regression: it took the leadership back, and then could not hand over for minutes.
#[test]
fn a_time_without_writes_does_not_bring_a_slow_leader_back_for_long() {
    let mut world = World::new(3);
    world.servers[0].options.priority = 9;
    world.start(0);
    world.run(5_000);
    world.servers[0].sync = Span::from_millis(300);
    for quiet_seconds in [0, 15, 70, 15] {
        world.run(quiet_seconds * 1_000);
        write_for(&mut world, 10, 100);
        assert_ne!(world.leader(), 0, "after {quiet_seconds} s without writes");
    }
}

/// Regression: it ended the pause after the leader's last transfer because of its disk.
#[test]
fn a_failed_transfer_of_an_operator_does_not_let_a_slow_leader_hand_over_sooner() {
    let transfer = |world: &mut World, node| {
        let to = Some(NodeId(node));
        world.tell(world.leader(), |request| Input::TransferLeadership {
            request,
            to,
        });
        world.run(1_000);
    };
    let mut world = World::new(3);
    world.servers[0].sync = Span::from_millis(300);
    write_for(&mut world, 6, 100);
    assert_ne!(world.leader(), 0);
    world.servers[0].sync = Span::from_millis(1);
    world.run(1_000);
    transfer(&mut world, 1);

    world.lose(|envelope| matches!(envelope.body, Body::TimeoutNow { .. }));
    transfer(&mut world, 3);
    world.lose(|_| false);
    world.servers[0].sync = Span::from_millis(300);
    write_for(&mut world, 15, 100);
    assert_eq!(world.leader(), 0);
}

#[test]
fn leadership_stays_among_equally_slow_disks() {
    for sync in [300, 900] {
        let mut world = World::new(3);
        for (server, drift) in world.servers.iter_mut().zip([9, 0, 2]) {
            // The syncs pass through all phases, and those of the leader are the longest.
            server.sync = Span::from_millis(sync + drift);
        }
        write_for(&mut world, long_time(), 170);
        assert_eq!(world.leaders.len(), 1, "syncs of {sync} ms");
    }
}

#[test]
fn leadership_stays_through_bursts_of_one_second() {
    for sync in [300, 1_000] {
        let mut world = World::new(3);
        for _ in 0..long_time() / 4 {
            world.servers[0].sync = Span::from_millis(sync);
            write_for(&mut world, 1, 200);
            world.servers[0].sync = Span::from_millis(1);
            write_for(&mut world, 3, 200);
        }
        assert_eq!(world.leaders.len(), 1, "syncs of {sync} ms");
    }
}

/// Regression: there was a transfer every 80 s.
#[test]
fn transfers_die_down_if_leading_makes_a_disk_slow() {
    let mut world = World::new(3);
    let seconds = sized(600, 3_600);
    for _ in 0..seconds {
        let leader = world.leader();
        for (number, server) in world.servers.iter_mut().enumerate() {
            server.sync = Span::from_millis(if number == leader { 300 } else { 1 });
        }
        write_for(&mut world, 1, 500);
    }
    // Each node's pauses double from one minute to sixteen.
    let transfers = world.leaders.len() as u64 - 1;
    assert!(
        transfers <= 3 * (4 + seconds / 960),
        "{transfers} transfers"
    );
}

#[test]
fn a_leader_whose_disk_is_needed_stays() {
    let mut world = World::new(3);
    world.kill(2);
    world.servers[0].sync = Span::from_millis(900);
    write_for(&mut world, 30, 100);
    assert_eq!(world.leaders.len(), 1);
}

#[test]
fn a_leader_warns_while_it_needs_slow_links() {
    let warns = |world: &World| {
        let troubles = world.replica(0).troubles(world.now, Span(0));
        troubles.contains(&HealthIssue::SlowLinks)
    };
    let mut world = World::new(3);
    world.servers[1].delay = Span::from_millis(70);
    world.run(5_000);
    assert!(!warns(&world), "the other follower is enough");
    world.servers[2].delay = Span::from_millis(70);
    world.run(1_000);
    assert!(!warns(&world), "it has not lasted");
    world.run(2_000);
    assert!(warns(&world));
    world.servers[2].delay = Span(0);
    world.run(500);
    assert!(!warns(&world));
}
