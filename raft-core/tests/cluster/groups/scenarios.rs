//! Scenarios that the tests share with the planted bugs (`raft-sim/tests/planted_bugs.rs`).
//!
//! A scenario returns an error for the symptom of its bug, and panics for any other failure.
//!
//! Invariant: this file and the modules that it uses contain no tests, which would run while a bug is switched on.

use raft_core::groups::GroupsOutput;
use raft_core::{Body, Event, Input, NodeId, Rejection, TransferRefusal};

use super::world::World;

const ALL: &[u64] = &[1, 2, 3];

/// A follower's host fails and stays down, and the others commit an entry without it.
pub(crate) fn follower_on_a_dead_host() -> Result<(), &'static str> {
    let mut world = World::new(3).with_groups(1, ALL);
    world.crash(3);
    world.write(1, 1, 7).unwrap();
    world.run(2_000);
    // Even the rare heartbeats for a sick member come every two seconds.
    if !(0..5).all(|_| world.is_silent()) {
        return Err("the group does not become silent");
    }
    assert_eq!(world.leaders(1), [1]);
    Ok(())
}

/// The target of a transfer never gets `TimeoutNow`, and no other request wakes the group.
pub(crate) fn transfer_that_never_completes() -> Result<(), &'static str> {
    let mut world = World::new(3).with_groups(1, ALL);
    world.lose(|work| matches!(work.body(), Some(Body::TimeoutNow { .. })));
    let target = NodeId(3);
    let request = world.request(1, 1, |replica, at, request| {
        let to = Some(target);
        let input = Input::TransferLeadership { request, to };
        replica.handle(Event { at, input });
    });
    if !world.run_until(500, |world| world.replies.contains_key(&request)) {
        return Err("the transfer does not time out");
    }
    let timed_out = Rejection::Transfer(TransferRefusal::TimedOut(target));
    assert_eq!(world.reply(request), Err(timed_out.into()));
    assert_eq!(world.write(1, 1, 7), Ok(1));
    Ok(())
}

/// Host 3 fails and returns. It has a replica of only one of five groups.
pub(crate) fn changes_of_one_link() -> Result<(), &'static str> {
    let mut world = World::new(3).with_groups(4, &[1, 2]);
    world.create(1, 5, ALL).unwrap();
    world.tell(1, 5, Input::Campaign);
    world.settle();
    for change in [World::crash, World::restart, World::crash] {
        world.turns.clear();
        change(&mut world, 3);
        world.settle();
        assert!(world.turns.contains(&(1, 5)));
        if world.turns.iter().any(|(_, group)| *group != 5) {
            return Err("unaffected replicas get turns");
        }
    }
    Ok(())
}

/// A host is asked for more groups than its window of calls holds, while the creation of stores stalls.
pub(crate) fn many_creations() -> Result<(), &'static str> {
    const GROUPS: u64 = 550;
    const WINDOW: usize = 512;
    let mut world = World::new(2);
    world.hold(|work| matches!(work.output, GroupsOutput::CreateStore(_)));
    let requests = Vec::from_iter((1..=GROUPS).map(|group| world.begin_create(1, group, &[1, 2])));
    world.run(800);
    let open = world.held.iter().filter(|work| work.host == 2).count();
    if open > WINDOW {
        return Err("too many creations are open");
    }
    assert_eq!(open, WINDOW);
    world.release();
    for request in requests {
        assert_eq!(world.result(request), Ok(()));
    }
    world.settle();
    assert!((1..=GROUPS).all(|group| world.leaders(group).len() == 1));
    Ok(())
}

/// Host 1 has many groups that lose their majority, and is the only one that can lead a further group.
pub(super) fn election_behind_hopeless_groups(
    fail: impl Fn(&mut World),
    millis: u64,
) -> Result<(), &'static str> {
    const HOPELESS: u64 = 100;
    const HEALTHY: u64 = HOPELESS + 1;
    let mut world = World::new(4).with_groups(HOPELESS, &[4, 1]);
    world.create(3, HEALTHY, ALL).unwrap();
    world.tell(3, HEALTHY, Input::Campaign);
    world.settle();
    assert_eq!(world.leaders(HEALTHY), [3]);
    world.crash(2);
    world.write(3, HEALTHY, 7).unwrap();
    fail(&mut world);
    world.run(500);
    world.crash(3);
    world.restart(2);
    if !world.run_until(millis, |world| world.leaders(HEALTHY) == [1]) {
        return Err("a healthy group gets no leader in time");
    }
    Ok(())
}

/// Host 4 returns without its stores, so its link is up but it sends no ballots.
pub(crate) fn voters_without_stores() -> Result<(), &'static str> {
    let wipe = |world: &mut World| {
        world.host(4).stores.clear();
        world.restart(4);
    };
    election_behind_hopeless_groups(wipe, 1_500)
}

/// Late ballots shrink the campaign window of host 1 to two permits. Then its campaigns win promptly.
pub(crate) fn campaigns_after_a_stall() -> Result<(), &'static str> {
    const GROUPS: u64 = 80;
    let mut world = World::new(2).with_groups(GROUPS, &[1, 2]);
    // Host 1 gets the longer logs, so host 2 wins no election.
    world.crash(2);
    for group in 1..=GROUPS {
        world.propose(1, group, 7);
    }
    world.run(10);
    world.hold(|work| work.host == 2 && work.packet().is_some_and(|packet| !packet.is_pulse()));
    world.restart(1);
    world.restart(2);
    world.run(1_500);
    world.release();
    let elected = |world: &World| {
        (1..=GROUPS)
            .filter(|group| world.leaders(*group) == [1])
            .count()
    };
    assert!(world.run_until(3_000, |world| elected(world) >= 20));

    // Each permit now goes to a campaign that waits for its ballot.
    world.hold(|work| work.host == 2 && matches!(work.body(), Some(Body::PreVoteReply { .. })));
    world.run(100);
    let open = world.held.len();
    // 2 + 3 + 4 + 5 + 6 wins make seven permits. The campaigns that were under way may add one.
    if open > 8 {
        return Err("too many campaigns are open");
    }
    assert!(open >= 7, "the window has grown to only {open}");
    world.release();
    world.settle();
    assert_eq!(elected(&world) as u64, GROUPS);
    Ok(())
}
