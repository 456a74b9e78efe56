//! The admission of campaigns: the window of a host, its breaks, and the pauses of replicas that keep failing.

use std::collections::BTreeSet;

use raft_core::{Body, Envelope, Span};

use super::world::{Fate, Work, World};

/// Returns the group of each request for a pre-vote that host 1 has sent to host 2.
fn campaigns(world: &World) -> Vec<u64> {
    let is_campaign = |envelope: &&Envelope| {
        let is_on_link = envelope.from.member.node.0 == 1 && envelope.to.node.0 == 2;
        is_on_link && matches!(envelope.body, Body::RequestPreVote { .. })
    };
    let requests = world.envelopes().filter(is_campaign);
    requests.map(|envelope| envelope.from.group.0).collect()
}

/// Runs until host 1 begins a campaign, for at most so long. Returns whether it does.
fn campaigns_within(world: &mut World, millis: u64) -> bool {
    world.sent.clear();
    world.run_until(millis, |world| !campaigns(world).is_empty())
}

fn is_between_replicas(work: &Work) -> bool {
    work.body().is_some()
}

#[test]
fn a_host_whose_ballots_stay_slow_campaigns_in_pairs_with_breaks_between_them() {
    let mut world = World::with(2, |host, program| {
        program.replica.check_invariants = false;
        // Only host 1 campaigns during the test.
        if host == 2 {
            program.replica.set_election_timeout(Span::from_secs(5));
        }
    });
    world.set_rule(|work| {
        let is_slow = matches!(work.body(), Some(Body::PreVoteReply { .. }));
        Fate::After(vec![if is_slow { 170 } else { 1 }])
    });
    world.create_all(50, &[1, 2]);
    // By then the shortest round trip has expired once. The delay still counts as a queue, and not as distance.
    world.run(3_000);
    for _ in 0..2 {
        assert!(campaigns_within(&mut world, 1_000));
        world.run(400);
        assert_eq!(campaigns(&world).len(), 2);
    }
}

#[test]
fn a_host_pings_no_silent_voter_while_no_replica_waits_for_a_permit() {
    let mut world = World::new(2);
    world.lose(is_between_replicas);
    world.create_all(1, &[1, 2]);
    world.run(200);
    world.sent.clear();
    world.run(2_000);
    assert!(campaigns(&world).len() >= 3);
    assert_eq!(world.count_sent(1, 2, "AskClusters"), 0);
}

#[test]
fn a_replica_that_waits_for_a_permit_leaves_the_election_to_a_rival_for_one_timeout() {
    let mut world = World::with(2, |host, program| {
        if host == 1 {
            program.host.campaigns_max = 1;
        }
    });
    world.hold(is_between_replicas);
    world.create_all(12, &[1, 2]);
    world.run(510);
    let mut waiting = BTreeSet::from_iter(1..=12);
    for group in campaigns(&world) {
        waiting.remove(&group);
    }
    assert!(!waiting.is_empty());

    // The requests of host 2 arrive, but no reply does.
    for work in std::mem::take(&mut world.held) {
        if work.host == 2 {
            world.perform(work);
        }
    }
    let has_campaigned =
        |world: &World| campaigns(world).iter().any(|group| waiting.contains(group));
    assert!(!world.run_until(240, has_campaigned));
    assert!(world.run_until(1_000, has_campaigned));
}

#[test]
fn a_replica_that_keeps_failing_ends_its_pause_when_the_link_to_a_voter_comes_up() {
    let mut world = World::new(3);
    world.lose(is_between_replicas);
    world.create_all(1, &[1, 2, 3]);
    world.crash(3);
    world.run(6_000);
    assert!(campaigns_within(&mut world, 2_000));
    // That campaign expires, and a pause of six election timeouts begins.
    assert!(!campaigns_within(&mut world, 600));

    world.restart(3);
    assert!(world.run_until(200, |world| world.linked(1).contains(&3)));
    assert!(campaigns_within(&mut world, 250));
}
