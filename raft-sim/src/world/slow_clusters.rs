//! Tests of the default timeouts on slow disks and long links.
//!
//! Regression: with syncs of 600 ms, every election expired before its votes were durable. Three
//! healthy nodes went through 75 terms in a minute, and took no write.

use raft_core::groups::GroupsOptions;
use raft_core::wal::SharedWalOptions;
use raft_core::{NodeId, Options, RoleKind, Span, Term};

use super::{Cluster, Hosting, Network, Setup};
use crate::{AdminCommand, Registers};

const SEEDS: u64 = 4;

/// The speed of a cluster. All messages take equally long, so they stay in order.
#[derive(Clone, Copy, Debug)]
struct Delays {
    /// The shortest sync of each voter. Up to a quarter of the lowest value is added at random.
    syncs_ms: &'static [u64],
    round_trip_ms: u64,
}

const fn disks(syncs_ms: &'static [u64]) -> Delays {
    Delays {
        syncs_ms,
        round_trip_ms: 1,
    }
}

const fn links(round_trip_ms: u64) -> Delays {
    Delays {
        syncs_ms: &[0; 3],
        round_trip_ms,
    }
}

const SLOW: [Delays; 11] = [
    disks(&[200; 3]),
    disks(&[600; 3]),
    disks(&[1_200; 3]),
    disks(&[2_000; 3]),
    disks(&[1_000; 5]),
    disks(&[0, 1_000, 1_000]),
    disks(&[0, 0, 600, 1_000, 1_500]),
    links(500),
    links(2_000),
    Delays {
        syncs_ms: &[0; 5],
        round_trip_ms: 1_000,
    },
    Delays {
        syncs_ms: &[600; 3],
        round_trip_ms: 1_000,
    },
];

impl Delays {
    fn apply(self, cluster: &mut Cluster<Registers>) {
        let delay = Span::from_millis(self.round_trip_ms).0 / 2;
        let quickest = self.syncs_ms.iter().copied().min().unwrap_or(0);
        cluster.network.delay_min = delay;
        cluster.network.delay_max = delay;
        cluster.network.sync_max = Network::default().sync_max + Span::from_millis(quickest).0 / 4;
        for (node, sync_ms) in cluster
            .nodes()
            .into_iter()
            .zip(self.syncs_ms.iter().cycle())
        {
            cluster.set_disk_lag(node, Span::from_millis(*sync_ms));
        }
    }

    fn cluster(self, spares: u64, seed: u64) -> Cluster<Registers> {
        let voters = self.syncs_ms.len() as u64;
        let mut cluster =
            Cluster::with_spares(voters, spares, seed, Network::default(), Options::default());
        self.apply(&mut cluster);
        cluster
    }
}

/// Runs until a leader has committed an entry of its term, and returns it.
fn await_commit(cluster: &mut Cluster<Registers>) -> NodeId {
    let committed = cluster.commit_index();
    cluster.run_until(|cluster| {
        let leader = cluster.leader().map(|leader| cluster.status(leader));
        leader.is_some_and(|leader| leader.commit_index > committed)
    });
    cluster.elect()
}

fn latest_term(cluster: &Cluster<Registers>) -> Term {
    let running = cluster
        .nodes()
        .into_iter()
        .filter(|node| cluster.is_running(*node));
    running
        .map(|node| cluster.status(node).term)
        .max()
        .unwrap_or_default()
}

/// Proposes a command at a node five times a second.
fn write_for(cluster: &mut Cluster<Registers>, node: NodeId, seconds: u64) {
    for _ in 0..5 * seconds {
        cluster.propose(node, "a+=1".parse().expect("a command"));
        cluster.run_for(Span::from_millis(200));
    }
}

#[test]
fn a_slow_cluster_elects_a_leader_keeps_it_under_load_and_replaces_it() {
    for delays in SLOW {
        for seed in 0..SEEDS {
            let mut cluster = delays.cluster(0, seed);
            let leader = await_commit(&mut cluster);
            let term = latest_term(&cluster);
            assert!(term <= Term(5), "{term} with {delays:?}, seed {seed}");

            let committed = cluster.commit_index();
            write_for(&mut cluster, leader, 10);
            assert!(
                cluster.commit_index().0 > committed.0 + 20,
                "{delays:?}, seed {seed}"
            );
            // Only a faster disk is a reason to hand over.
            if delays
                .syncs_ms
                .iter()
                .all(|sync_ms| *sync_ms == delays.syncs_ms[0])
            {
                assert_eq!(latest_term(&cluster), term, "{delays:?}, seed {seed}");
            }

            cluster.run_for(Span::from_secs(6));
            let leader = cluster.elect();
            cluster.lose_power(leader);
            await_commit(&mut cluster);
        }
    }
}

/// The candidate's own disk tells it nothing, and its next attempt used to discard the vote.
#[test]
fn a_quick_candidate_waits_for_the_only_other_voter() {
    for seed in 0..SEEDS {
        let mut cluster = disks(&[0; 3]).cluster(0, seed);
        let leader = await_commit(&mut cluster);
        let slow = NodeId(leader.0 % 3 + 1);
        // The slow voter misses entries, so it cannot win.
        cluster.partition(&[leader], &[slow]);
        write_for(&mut cluster, leader, 1);
        cluster.set_disk_lag(slow, Span::from_millis(1_500));
        cluster.lose_power(leader);
        await_commit(&mut cluster);
        assert!(latest_term(&cluster) <= Term(5), "seed {seed}");
    }
}

/// Cuts the leader off, and checks that it steps down and that the others campaign as soon as
/// configured. Their votes may be split once.
fn check_quick_failover(cluster: &mut Cluster<Registers>) {
    let timeout = Options::default().election_timeout;
    let leader = cluster.elect();
    let mut others = cluster.nodes();
    others.retain(|node| *node != leader);
    cluster.partition(&[leader], &others);
    let cut = cluster.now();
    cluster.run_for(Span(timeout.0 * 3 / 2));
    assert_ne!(cluster.status(leader).role, RoleKind::Leader);
    cluster.elect();
    assert!(cluster.now() - cut <= timeout.times(4));
}

#[test]
fn failover_is_quick_again_after_a_slow_period() {
    for delays in [disks(&[1_200; 3]), links(2_000)] {
        for seed in 0..SEEDS {
            let mut cluster = delays.cluster(0, seed);
            await_commit(&mut cluster);
            links(1).apply(&mut cluster);
            cluster.run_for(Span::from_secs(3));
            check_quick_failover(&mut cluster);
        }
    }
}

#[test]
fn a_long_partition_does_not_delay_the_election_after_it() {
    for delays in [links(1), links(2_000)] {
        for seed in 0..SEEDS {
            let mut cluster = delays.cluster(0, seed);
            cluster.run_for(Span::from_secs(3));
            cluster.partition(&[NodeId(1)], &[NodeId(2), NodeId(3)]);
            cluster.partition(&[NodeId(2)], &[NodeId(3)]);
            cluster.run_for(Span::from_secs(30));
            links(1).apply(&mut cluster);
            cluster.heal();
            let healed = cluster.now();
            cluster.elect();
            assert!(
                cluster.now() - healed <= Span::from_secs(1),
                "{delays:?}, seed {seed}"
            );
        }
    }
}

#[test]
fn a_slow_cluster_under_load_adds_a_voter_and_removes_one() {
    for delays in [disks(&[600; 3]), links(500), links(2_000)] {
        for seed in 0..SEEDS {
            let mut cluster = delays.cluster(1, seed);
            let leader = await_commit(&mut cluster);
            let add = AdminCommand::Add { node: NodeId(4) };
            let remove = AdminCommand::Remove {
                node: NodeId(leader.0 % 3 + 1),
            };
            for (order, voters) in [(add, 4), (remove, 3)] {
                let request = cluster.order(leader, order);
                write_for(&mut cluster, leader, 30);
                let configuration = cluster.status(leader).configuration;
                let outcome = cluster.ordered(request);
                let context = format!("{order}: {outcome:?} with {delays:?}, seed {seed}");
                assert_eq!(configuration.voters.len(), voters, "{context}");
                assert!(!configuration.is_joint(), "{context}");
            }
        }
    }
}

/// Both begin to wait longer at about the same time, so their pre-votes cross.
#[test]
fn two_distant_voters_do_not_split_their_votes() {
    for seed in 0..SEEDS {
        let mut cluster = links(2_000).cluster(0, seed);
        let leader = await_commit(&mut cluster);
        let term = latest_term(&cluster);
        cluster.lose_power(leader);
        await_commit(&mut cluster);
        assert_eq!(latest_term(&cluster).0, term.0 + 1, "seed {seed}");
    }
}

#[test]
fn a_transfer_on_long_links_reaches_its_target() {
    for seed in 0..SEEDS {
        let mut cluster = links(1_000).cluster(0, seed);
        let leader = await_commit(&mut cluster);
        cluster.run_for(Span::from_secs(2));
        let target = NodeId(leader.0 % 3 + 1);
        cluster.order(leader, AdminCommand::Transfer { to: Some(target) });
        assert_eq!(await_commit(&mut cluster), target, "seed {seed}");
    }
}

fn started_hosts() -> Cluster<Registers> {
    let mut setup = Setup::<Registers>::plain(3, 0, Options::default());
    setup.hosting = Some(Hosting {
        groups: 24,
        options: GroupsOptions::default(),
        log: Some(SharedWalOptions::default()),
    });
    let mut cluster = Cluster::stopped(setup, Network::default());
    for node in cluster.nodes() {
        cluster.start_host(node).expect("a new log opens");
    }
    cluster
}

fn create_all_groups(cluster: &mut Cluster<Registers>) {
    for group in cluster.groups() {
        cluster.in_group(group, |cluster| {
            cluster.create_group(NodeId(1), cluster.nodes());
        });
    }
}

/// Runs until each group has had a leader.
fn elect_in_all_groups(cluster: &mut Cluster<Registers>) {
    let start = cluster.now();
    for group in cluster.groups() {
        loop {
            cluster.select(group);
            if cluster.leader().is_some() {
                break;
            }
            assert!(
                cluster.now() - start < Span::from_secs(300),
                "{group:?} has no leader"
            );
            cluster.run_for(Span::from_millis(250));
        }
    }
}

#[test]
fn slow_hosts_elect_and_replace_the_leaders_of_all_groups() {
    for delays in [
        disks(&[600; 3]),
        disks(&[1_500; 3]),
        links(500),
        links(2_000),
    ] {
        let mut cluster = started_hosts();
        cluster.run_for(Span::from_secs(1));
        create_all_groups(&mut cluster);
        // The groups exist by then, and no election timer has expired.
        cluster.run_for(Span::from_millis(100));
        delays.apply(&mut cluster);
        elect_in_all_groups(&mut cluster);
        cluster.run_for(Span::from_secs(10));
        cluster.lose_power(NodeId(1));
        elect_in_all_groups(&mut cluster);
    }
}

/// Regression: with a round trip of a second or more, each ticket for a store expired before its
/// confirmation arrived, so no group could be created.
#[test]
fn distant_hosts_create_groups() {
    for delays in [links(1_000), links(2_000)] {
        let mut cluster = started_hosts();
        delays.apply(&mut cluster);
        create_all_groups(&mut cluster);
        elect_in_all_groups(&mut cluster);
    }
}
