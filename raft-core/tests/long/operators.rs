//! Operator commands on whole clusters: replicas with real logs on a virtual network. Tests of faults that users of
//! other implementations reported name the project and the issue.

use raft_core::replica::Serde;
use raft_core::{NodeId, Options, RoleKind, Span};
use raft_sim::{AdminCommand, Cluster, Network};

use super::journals::{Journal, SECOND, others, small, write};

type Journals = Cluster<Journal>;
const MILLI: u64 = 1_000_000;

/// Proposes many entries without waiting for replies.
fn fill(cluster: &mut Journals, leader: NodeId, entries: u64) {
    for value in 0..entries {
        cluster.propose(leader, Serde((1 << 60) + value));
        if value % 50 == 0 {
            cluster.run_for(Span(5 * MILLI));
        }
    }
    cluster.run_for(SECOND);
}

fn carry_out(cluster: &mut Journals, node: NodeId, order: AdminCommand) {
    let request = cluster.order(node, order);
    cluster.run_until(|c| c.ordered(request).is_some());
    let outcome = cluster.ordered(request);
    assert!(outcome.is_some_and(Result::is_ok), "{order}: {outcome:?}");
}

fn agree(cluster: &mut Journals) {
    write(cluster, 9_000_000..9_000_001);
    cluster.run_for(Span(2 * SECOND.0));
    let leader = cluster.elect();
    let journal = cluster.machine(leader).0.clone();
    for node in cluster.nodes() {
        assert_eq!(cluster.machine(node).0, journal, "node {node}");
    }
}

/// A transfer takes three one-way delays: the leader's request, the vote request and the vote. The number of voters and
/// pending heartbeats do not matter.
#[test]
fn a_leadership_transfer_takes_three_one_way_delays() {
    for way in [1, 20, 50] {
        for (voters, down) in [(2, 0), (3, 1), (3, 0), (5, 2)] {
            for seed in 0..10 {
                let network = Network {
                    delay_min: way * MILLI,
                    delay_max: way * MILLI,
                    ..Network::default()
                };
                let mut cluster = Journals::new(voters, seed, network);
                cluster.elect();
                cluster.run_for(Span(2 * SECOND.0));
                let leader = cluster.elect();
                let mut rest = others(&cluster, leader);
                for node in rest.split_off(rest.len() - down) {
                    cluster.kill(node);
                }
                let pause = cluster.draw(50 * MILLI);
                cluster.run_for(Span(SECOND.0 + pause));
                let begin = cluster.now();
                cluster.order(leader, AdminCommand::Transfer { to: Some(rest[0]) });
                cluster.run_until(|c| c.status(rest[0]).role == RoleKind::Leader);
                let took = cluster.now().0 - begin.0;
                let allowed = (3 * way + 2) * MILLI;
                assert!(
                    took <= allowed,
                    "{voters} voters, {down} down, {way} ms each way: {took} ns"
                );
            }
        }
    }
}

/// A transfer under load reaches its intended target (redpanda #2606, hashicorp/raft #487).
#[test]
fn a_transfer_under_load_reaches_its_intended_target() {
    for seed in 0..10 {
        let mut cluster = Journals::new(3, seed, Network::default());
        let leader = cluster.elect();
        cluster.run_for(SECOND);
        let to = others(&cluster, leader)[0];
        for step in 0..200_u64 {
            for node in cluster.nodes() {
                cluster.propose(node, Serde(step));
            }
            if step == 100 {
                cluster.order(leader, AdminCommand::Transfer { to: Some(to) });
            }
            cluster.run_for(Span(MILLI / 2));
        }
        cluster.run_for(SECOND);
        assert_eq!(cluster.leader(), Some(to), "seed {seed}");
    }
}

/// Every chunk counts as progress, no matter which node received the request.
#[test]
fn a_new_voter_is_added_despite_a_slow_snapshot_transfer() {
    for asks_a_follower in [false, true] {
        let options = Options {
            snapshot_log_bytes: 1 << 30,
            snapshot_chunk_bytes: 1_024,
            // The snapshot takes 200 seconds.
            snapshot_bytes_per_timeout: 50,
            ..small()
        };
        let mut cluster = Journals::with_spares(3, 1, 1, Network::default(), options);
        let leader = cluster.elect();
        fill(&mut cluster, leader, 4_000);
        let taken = cluster.snapshot(leader);
        cluster.run_until(|c| c.snapshotted(taken).is_some());
        let begin = cluster.now();
        let asked = if asks_a_follower {
            others(&cluster, leader)[0]
        } else {
            leader
        };
        let order = cluster.order(asked, AdminCommand::Add { node: NodeId(4) });
        while cluster.ordered(order).is_none() {
            cluster.run_for(SECOND);
        }
        let outcome = cluster.ordered(order);
        assert!(outcome.is_some_and(Result::is_ok), "{outcome:?}");
        assert!(cluster.now() > begin + Span(150 * SECOND.0));
    }
}

/// An idle leader replicates to the new voter immediately (rabbitmq/ra #584).
#[test]
fn a_new_voter_is_added_at_once_in_an_idle_cluster() {
    let mut cluster = Journals::with_spares(3, 1, 0, Network::default(), Options::default());
    write(&mut cluster, 0..50);
    let leader = cluster.elect();
    let taken = cluster.snapshot(leader);
    cluster.run_until(|c| c.snapshotted(taken).is_some());
    let begin = cluster.now();
    carry_out(&mut cluster, leader, AdminCommand::Add { node: NodeId(4) });
    assert!(cluster.now() < begin + Span(SECOND.0 / 10));
    assert_eq!(cluster.status(leader).configuration.voters.len(), 4);
}

/// The learner is removed during a snapshot transfer, possibly just before a new election (scylladb #9547, #29092).
#[test]
fn a_learner_can_be_removed_during_a_snapshot_and_added_again() {
    for seed in 0..10 {
        let mut cluster = Journals::with_spares(3, 1, seed, Network::default(), small());
        write(&mut cluster, 0..200);
        let leader = cluster.elect();
        let node = NodeId(4);
        carry_out(&mut cluster, leader, AdminCommand::Learner { node });
        let pause = cluster.draw(10 * MILLI);
        cluster.run_for(Span(pause));
        carry_out(&mut cluster, leader, AdminCommand::Remove { node });
        if seed % 2 == 0 {
            cluster.order(leader, AdminCommand::StepDown);
            let pause = cluster.draw(400 * MILLI);
            cluster.run_for(Span(pause));
        }
        let leader = cluster.elect();
        cluster.run_for(Span(SECOND.0 / 10));
        carry_out(&mut cluster, leader, AdminCommand::Learner { node });
        cluster.run_for(Span(5 * SECOND.0));
        agree(&mut cluster);
    }
}

/// Replication resumes once the disk has space again (hashicorp/raft #612).
#[test]
fn replication_resumes_after_a_followers_disk_was_full() {
    for seed in 0..3 {
        let mut cluster = Journals::with_options(3, seed, Network::default(), small());
        let leader = cluster.elect();
        write(&mut cluster, 0..20);
        let follower = others(&cluster, leader)[0];
        let disk = cluster.disk(follower);
        disk.set_capacity(Some(disk.used()));
        write(&mut cluster, 20..400);
        assert!(cluster.status(follower).durable < cluster.commit_index());
        disk.set_capacity(None);
        cluster.run_for(Span(10 * SECOND.0));
        agree(&mut cluster);
    }
}

/// A dead follower does not block compaction (typesense #2821).
#[test]
fn a_dead_follower_does_not_block_snapshots_or_compaction() {
    let mut cluster = Journals::with_options(3, 3, Network::default(), small());
    let leader = cluster.elect();
    let dead = others(&cluster, leader)[0];
    cluster.kill(dead);
    write(&mut cluster, 0..1_000);
    let status = cluster.status(leader);
    assert!(status.last.index.0 - status.first.0 < 200, "{status:?}");
}

/// 100 commands are written per second while the snapshot arrives at 20 kB/s (cockroachdb #8629, #11667).
#[test]
fn a_follower_catches_up_by_snapshot_during_steady_writes() {
    let options = Options {
        snapshot_chunk_bytes: 512,
        snapshot_bytes_per_timeout: 5_000,
        ..small()
    };
    let mut cluster = Journals::with_options(3, 1, Network::default(), options);
    let leader = cluster.elect();
    let away = others(&cluster, leader)[0];
    cluster.kill(away);
    fill(&mut cluster, leader, 4_000);
    cluster.start(away).expect("its disk is whole");
    let mut is_behind = true;
    for value in 0..500_u64 {
        cluster.propose(leader, Serde((1 << 61) + value));
        cluster.run_for(Span(10 * MILLI));
        let has = cluster.status(away).commit_index.0;
        is_behind = cluster.commit_index().0 > has + 20;
    }
    assert!(!is_behind, "after five seconds");
}

/// All nodes lose power, including the removed one (hashicorp/raft #476).
#[test]
fn a_removed_node_does_not_lead_after_a_restart() {
    for seed in 0..20 {
        let mut cluster = Journals::new(4, seed, Network::default());
        write(&mut cluster, 0..5);
        let leader = cluster.elect();
        let out = others(&cluster, leader)[0];
        carry_out(&mut cluster, leader, AdminCommand::Remove { node: out });
        cluster.run_for(SECOND);
        for node in cluster.nodes() {
            cluster.lose_power(node);
        }
        for node in cluster.nodes() {
            cluster.start(node).expect("its disk is whole");
        }
        assert_ne!(cluster.elect(), out, "seed {seed}");
    }
}
