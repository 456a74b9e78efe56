//! The permits for snapshots: the replica that gets one, and the source from which it then fetches.

use raft_core::groups::{GroupsOutput, Packet};
use raft_core::replica::Replica;
use raft_core::{Body, Envelope};

use super::budgets::{takes, waiting};
use super::world::{Fate, Work, World};

#[test]
fn slow_state_machines_leave_one_permit_to_the_others() {
    let world = World::with(1, |_, program| program.defers_calls = true);
    let mut world = world.with_groups(3, &[1]);
    world.hold(|work| matches!(work.output, GroupsOutput::Task(..)));
    for group in [1, 2] {
        world.propose(1, group, 7);
    }
    world.run(600);
    world.release();
    world.run(10);

    world.hold(takes);
    for group in [1, 2, 3] {
        world.request(1, group, Replica::snapshot);
    }
    world.run(100);
    assert_eq!(waiting(&world), [1, 3]);
}

/// Returns the hosts that the offers of snapshots in group 2 have named as their sources.
fn offered_sources(world: &World) -> Vec<u64> {
    let source = |envelope: &Envelope| match envelope.body {
        Body::InstallSnapshot { source, .. } if envelope.from.group.0 == 2 => Some(source.node.0),
        _ => None,
    };
    world.envelopes().filter_map(source).collect()
}

#[test]
fn a_replica_that_has_waited_fetches_from_the_leader_although_the_last_offer_names_a_follower() {
    let world = World::with(3, |_, program| program.host.snapshots_received_max = 1);
    let mut world = world.with_groups(2, &[1, 2]);
    world.hold(|work| work.host == 3 && matches!(work.output, GroupsOutput::Snapshot(..)));
    world.begin_attach(1, 1, 3);
    assert!(world.run_until(1_000, |world| !world.held.is_empty()));
    let request = world.begin_attach(1, 2, 3);
    assert!(world.run_until(5_000, |world| offered_sources(world).ends_with(&[1, 2])));
    world.run(2);

    world.sent.clear();
    world.release();
    assert_eq!(world.result(request), Ok(()));
    let asks_follower = |envelope: &Envelope| {
        let is_fetch = matches!(envelope.body, Body::FetchSnapshot { .. });
        is_fetch && envelope.from.group.0 == 2 && envelope.to.node.0 == 2
    };
    assert!(!world.envelopes().any(asks_follower));
}

/// On a slow link, the parts of snapshots delayed the pulses. Each fetch was given up for the next
/// one, whose parts delayed them further, so none ever ended.
#[test]
fn a_fetch_keeps_its_source_while_late_pulses_arrive() {
    let world = World::with(2, |_, program| program.host.snapshots_received_max = 1);
    let mut world = world.with_groups(3, &[1]);
    let is_part = |work: &Work| matches!(work.body(), Some(Body::SnapshotChunk { total: 1.., .. }));
    world.hold(is_part);
    (1..=3).for_each(|group| _ = world.begin_attach(1, group, 2));
    world.run(100);
    // No echo arrives in time, so the link goes down.
    world.set_rule(move |work| {
        if is_part(work) {
            Fate::Held
        } else if work.host == 2 && work.packet().is_some_and(Packet::is_pulse) {
            Fate::After(Vec::new())
        } else {
            Fate::After(vec![1])
        }
    });
    world.run(600);
    assert!(world.linked(2).is_empty());
    let fetching = (1..=3).filter(|group| {
        let is_request = |envelope: &&Envelope| matches!(envelope.body, Body::FetchSnapshot { .. });
        world
            .envelopes()
            .filter(is_request)
            .any(|request| request.from.group.0 == *group)
    });
    assert_eq!(fetching.count(), 1);
}
