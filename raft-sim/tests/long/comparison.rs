//! Comparison of the replicas' states: damage to one of them is found, and equal states cause no alert.

use std::cell::Cell;

use raft_core::replica::{Applied, Serde, SnapshotRefusal, StateMachine};
use raft_core::{Alert, Bytes, Index, NodeId, Options, Rejection, Span};
use raft_sim::{AdminCommand, Cluster, Network, Profile, RegisterWorkload, Simulation};

const SECOND: Span = Span(1_000_000_000);

/// Adds numbers, and keeps a second sum that no reply depends on.
#[derive(Default)]
struct Sums {
    shown: u64,
    hidden: Cell<u64>,
}

impl StateMachine for Sums {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.shown += entry.command.0;
        *self.hidden.get_mut() += entry.command.0;
        self.shown
    }

    fn query(&self, (): &()) -> u64 {
        self.shown
    }

    type Image = Serde<(u64, u64)>;

    fn image(&self) -> Self::Image {
        Serde((self.shown, self.hidden.get()))
    }

    fn canonical_image(&self) -> Option<u32> {
        Some(1)
    }

    fn restore(&mut self, image: Self::Image) {
        let (shown, hidden) = image.0;
        self.shown = shown;
        self.hidden.set(hidden);
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

fn cluster(nodes: u64, seed: u64) -> Cluster<Sums> {
    let options = Options::default();
    let mut cluster = Cluster::with_options(nodes, seed, Network::default(), options);
    cluster.compare_states(SECOND);
    cluster
}

/// Lets clients write for a time.
fn write_for(cluster: &mut Cluster<Sums>, seconds: u64) {
    for number in 0..seconds * 20 {
        if let Some(leader) = cluster.leader() {
            cluster.propose(leader, Serde(number));
        }
        cluster.run_for(Span(SECOND.0 / 20));
    }
}

/// Returns the differences that nodes have reported: the reporting node, the nodes that differ, and the entries between
/// which the cause lies.
fn differences(cluster: &Cluster<Sums>) -> Vec<(NodeId, Vec<NodeId>, Index, Index)> {
    let alerts = cluster.alerts().iter();
    let differences = alerts.filter_map(|(node, alert)| {
        let Alert::StatesDiffer {
            nodes,
            index,
            equal,
        } = alert
        else {
            return None;
        };
        Some((*node, nodes.first().to_vec(), *equal, *index))
    });
    differences.collect()
}

/// A bit flips in the memory of one node. No reply shows it, and the node could pass the damage on: as the leader, or with
/// a snapshot.
#[test]
fn a_flipped_bit_is_reported_by_all_nodes() {
    for seed in 0..20 {
        let mut cluster = cluster(3, seed);
        write_for(&mut cluster, 5);
        assert_eq!(differences(&cluster), []);
        let (damaged, since) = (NodeId(seed % 3 + 1), cluster.commit_index());
        let hidden = &cluster.machine(damaged).hidden;
        hidden.set(hidden.get() ^ 1 << (seed % 40));
        write_for(&mut cluster, 2);
        let found = differences(&cluster);
        let mut by: Vec<NodeId> = found.iter().map(|found| found.0).collect();
        by.sort_unstable();
        assert_eq!(by, [1, 2, 3].map(NodeId), "seed {seed}: {found:?}");
        for (_, nodes, equal, index) in found {
            assert_eq!(nodes, [damaged]);
            assert!(equal <= since && since <= index, "{equal} {since} {index}");
            // About twenty entries lie between two comparisons.
            assert!(
                Index(0) < equal && index.0 - equal.0 < 45,
                "{equal} {index}"
            );
        }
        // The alert is not repeated with every comparison.
        write_for(&mut cluster, 5);
        assert_eq!(differences(&cluster).len(), 3);
    }
}

/// With two nodes, nothing shows which state is right.
#[test]
fn two_different_states_are_both_reported() {
    let mut cluster = cluster(2, 1);
    write_for(&mut cluster, 3);
    cluster.machine(NodeId(2)).hidden.set(7);
    write_for(&mut cluster, 2);
    let found = differences(&cluster);
    assert_eq!(found.len(), 2);
    for (_, nodes, ..) in found {
        assert_eq!(nodes, [NodeId(1), NodeId(2)]);
    }
}

/// Memory can be damaged while nothing is written.
#[test]
fn an_idle_cluster_also_compares_states() {
    let mut cluster = cluster(3, 2);
    write_for(&mut cluster, 3);
    cluster.run_for(Span(3 * SECOND.0));
    let last = cluster.commit_index();
    cluster.machine(NodeId(1)).hidden.set(7);
    cluster.run_for(Span(3 * SECOND.0));
    let found = differences(&cluster);
    assert_eq!(found.len(), 3, "{found:?}");
    for (_, nodes, equal, index) in found {
        assert_eq!((nodes, equal, index), (vec![NodeId(1)], last, last));
    }
}

#[test]
fn a_restarted_node_is_compared_again() {
    let mut cluster = cluster(3, 3);
    write_for(&mut cluster, 2);
    let leader = cluster.elect();
    let other = NodeId(leader.0 % 3 + 1);
    cluster.kill(other);
    write_for(&mut cluster, 8);
    assert_eq!(differences(&cluster), []);
    cluster.start(other).unwrap();
    write_for(&mut cluster, 2);
    assert_eq!(differences(&cluster), []);
    cluster.machine(other).hidden.set(7);
    write_for(&mut cluster, 2);
    assert_eq!(differences(&cluster).len(), 3);
}

/// Crashes, lost messages, snapshots, slow state machines and changes of membership: an alert would be false.
#[test]
fn equal_states_are_never_reported() {
    for profile in [Profile::Tolerated, Profile::Detected] {
        let simulation = Simulation::new(RegisterWorkload)
            .time(Span(5 * SECOND.0))
            .profile(profile)
            .comparing(Span(SECOND.0 / 4));
        let mut hashed = 0;
        for seed in 0..10 {
            let report = simulation.run(seed);
            report.assert_clean();
            hashed += report.hits.get("hashed-state").copied().unwrap_or(0);
        }
        assert!(hashed > 100, "{profile}: only {hashed} states were hashed");
    }
}

/// Regression: a leader that knew its state to be wrong sent it to a new node, and the wrong state had the majority.
#[test]
fn a_wrong_leader_hands_over_and_keeps_its_state_to_itself() {
    let mut cluster = Cluster::<Sums>::with_spares(3, 1, 0, Network::default(), Options::default());
    cluster.compare_states(SECOND);
    write_for(&mut cluster, 2);
    let wrong = cluster.elect();
    cluster.machine(wrong).hidden.set(7);
    cluster.run_for(Span(2 * SECOND.0));
    let leader = cluster.elect();
    assert_ne!(leader, wrong);
    let requests = [cluster.propose(wrong, Serde(1)), cluster.query(wrong, ())];
    let snapshot = cluster.snapshot(wrong);
    cluster.order(leader, AdminCommand::Add { node: NodeId(4) });
    write_for(&mut cluster, 3);
    for request in requests {
        assert_eq!(
            cluster.reply(request),
            Some(&Err(Rejection::WrongState.into()))
        );
    }
    assert_eq!(
        cluster.snapshotted(snapshot),
        Some(Err(SnapshotRefusal::WrongState))
    );
    cluster.run_for(SECOND);
    assert_eq!(
        cluster.machine(NodeId(4)).hidden,
        cluster.machine(leader).hidden
    );
    // A restart builds the state again from the log.
    cluster.kill(wrong);
    cluster.start(wrong).unwrap();
    cluster.run_for(SECOND);
    let query = cluster.query(wrong, ());
    cluster.run_for(SECOND);
    assert!(matches!(cluster.reply(query), Some(Ok(_))));
}

/// Two of five voters may be the damaged ones.
#[test]
fn a_verdict_needs_a_majority_of_the_voters() {
    let mut cluster = cluster(5, 1);
    write_for(&mut cluster, 2);
    let leader = cluster.elect();
    let mut others = cluster.nodes();
    others.retain(|node| *node != leader);
    cluster.kill(others[0]);
    cluster.kill(others[1]);
    cluster.machine(others[2]).hidden.set(7);
    cluster.machine(others[3]).hidden.set(7);
    cluster.run_for(Span(3 * SECOND.0));
    assert!(!differences(&cluster).is_empty());
    let query = cluster.query(leader, ());
    cluster.run_for(SECOND);
    assert!(matches!(cluster.reply(query), Some(Ok(_))));
}
