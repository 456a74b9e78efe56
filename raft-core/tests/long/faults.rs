//! Clusters under random faults, and what clients see.

#![expect(
    clippy::cast_possible_truncation,
    reason = "a test may panic, and handles only the cases that it checks"
)]

use std::collections::BTreeMap;

use raft_core::replica::{Applied, RequestError, Serde, StateMachine};
use raft_core::{Bytes, DiskHealth, NodeId, Options, Rejection, RequestId, RoleKind, Span};
use raft_sim::{Cluster, Network};

/// Records every command in order, which reveals lost, repeated and reordered ones.
#[derive(Debug, Default)]
struct Journal(Vec<u64>);

impl StateMachine for Journal {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = Vec<u64>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> Vec<u64> {
        self.0.push(entry.command.0);
        vec![entry.command.0]
    }

    fn query(&self, (): &()) -> Vec<u64> {
        self.0.clone()
    }

    type Image = Serde<Vec<u64>>;

    fn image(&self) -> Serde<Vec<u64>> {
        Serde(self.0.clone())
    }

    fn restore(&mut self, image: Serde<Vec<u64>>) {
        self.0 = image.0;
    }

    fn encode_reply(_: &Vec<u64>) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<Vec<u64>> {
        None
    }
}

const SECOND: Span = Span(1_000_000_000);

fn others(cluster: &Cluster<Journal>, node: NodeId) -> Vec<NodeId> {
    let mut nodes = cluster.nodes();
    nodes.retain(|other| *other != node);
    nodes
}

fn write(cluster: &mut Cluster<Journal>, node: NodeId, value: u64) {
    let request = cluster.propose(node, Serde(value));
    cluster.run_until(|cluster| cluster.reply(request).is_some());
    assert_eq!(cluster.reply(request), Some(&Ok(vec![value])));
}

#[test]
fn three_nodes_elect_a_leader_and_replicate() {
    let mut cluster = Cluster::<Journal>::new(3, 1, Network::default());
    let leader = cluster.elect();
    for value in 0..100 {
        write(&mut cluster, leader, value);
    }
    cluster.run_for(SECOND);
    for node in cluster.nodes() {
        assert_eq!(cluster.machine(node).0, (0..100).collect::<Vec<_>>());
    }
}

#[test]
fn a_follower_forwards_writes_and_reads_to_its_leader() {
    let mut cluster = Cluster::<Journal>::new(3, 2, Network::default());
    let leader = cluster.elect();
    cluster.run_for(SECOND);
    let follower = others(&cluster, leader)[0];
    write(&mut cluster, follower, 7);
    let request = cluster.query(others(&cluster, leader)[1], ());
    cluster.run_until(|cluster| cluster.reply(request).is_some());
    assert_eq!(cluster.reply(request), Some(&Ok(vec![7])));
}

#[test]
fn a_partitioned_leader_steps_down_and_commits_nothing() {
    let mut cluster = Cluster::<Journal>::new(3, 3, Network::default());
    let old = cluster.elect();
    write(&mut cluster, old, 1);
    let rest = others(&cluster, old);
    cluster.partition(&[old], &rest);
    let lost = cluster.propose(old, Serde(2));
    cluster.run_for(SECOND);
    assert_ne!(cluster.status(old).role, RoleKind::Leader);
    let new = cluster.elect();
    assert_ne!(new, old);
    write(&mut cluster, new, 3);
    assert_eq!(cluster.reply(lost), None, "the outcome is still open");
    cluster.heal();
    cluster.run_until(|cluster| cluster.reply(lost).is_some());
    assert!(matches!(
        cluster.reply(lost),
        Some(Err(RequestError::Superseded(_)))
    ));
    cluster.run_for(SECOND);
    for node in cluster.nodes() {
        assert_eq!(cluster.machine(node).0, vec![1, 3]);
    }
}

/// Pre-vote, dissertation §9.6.
#[test]
fn an_isolated_node_does_not_disturb_the_leader_when_it_returns() {
    let mut cluster = Cluster::<Journal>::new(3, 4, Network::default());
    let leader = cluster.elect();
    cluster.run_for(SECOND);
    let term = cluster.status(leader).term;
    let isolated = others(&cluster, leader)[0];
    let rest = others(&cluster, isolated);
    cluster.partition(&[isolated], &rest);
    cluster.run_for(Span(10 * SECOND.0));
    cluster.heal();
    cluster.run_for(SECOND);
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.status(leader).term, term);
    assert_eq!(cluster.status(isolated).term, term);
}

#[test]
fn acknowledged_writes_survive_a_power_loss_of_all_nodes() {
    let mut cluster = Cluster::<Journal>::new(3, 5, Network::default());
    let leader = cluster.elect();
    for value in 0..20 {
        write(&mut cluster, leader, value);
    }
    for node in cluster.nodes() {
        cluster.lose_power(node);
    }
    for node in cluster.nodes() {
        cluster.start(node).expect("the log is whole");
    }
    let leader = cluster.elect();
    write(&mut cluster, leader, 20);
    assert_eq!(cluster.machine(leader).0, (0..=20).collect::<Vec<_>>());
}

/// Fills the disk of a node until the node reports it.
fn fill(cluster: &mut Cluster<Journal>, leader: NodeId, node: NodeId) {
    let disk = cluster.disk(node);
    disk.set_capacity(Some(disk.used()));
    let mut value = 1_000;
    while cluster.status(node).disk != DiskHealth::Full {
        let request = cluster.propose(leader, Serde(value));
        cluster.run_until(|cluster| cluster.reply(request).is_some());
        value += 1;
    }
}

fn answer(cluster: &mut Cluster<Journal>, request: RequestId) -> Result<Vec<u64>, RequestError> {
    cluster.run_until(|cluster| cluster.reply(request).is_some());
    cluster.reply(request).cloned().expect("it has arrived")
}

/// Returns a cluster whose nodes keep hardly any entries in memory that are not on their disks.
fn with_little_memory(seed: u64) -> Cluster<Journal> {
    let options = Options {
        undurable_bytes_max: 2_000,
        ..Options::default()
    };
    Cluster::with_options(3, seed, Network::default(), options)
}

#[test]
fn a_follower_answers_queries_from_memory_while_its_disk_is_full() {
    let mut cluster = Cluster::<Journal>::new(3, 8, Network::default());
    let leader = cluster.elect();
    let follower = others(&cluster, leader)[0];
    fill(&mut cluster, leader, follower);
    // The follower acknowledges none of them, and they are more than the leader's window of appends.
    for _ in 0..2 * Options::default().inflight_appends_max {
        write(&mut cluster, leader, 1);
    }
    let read_there = cluster.query(follower, ());
    let all = answer(&mut cluster, read_there).expect("the entries are in memory");
    assert_eq!(all.last(), Some(&1));
    let status = cluster.status(follower);
    assert!(status.durable < status.last_applied && status.disk == DiskHealth::Full);
}

#[test]
fn a_follower_rejects_requests_while_its_disk_and_its_memory_are_full() {
    let mut cluster = with_little_memory(8);
    let leader = cluster.elect();
    let follower = others(&cluster, leader)[0];
    fill(&mut cluster, leader, follower);
    for _ in 0..100 {
        write(&mut cluster, leader, 1);
    }
    let before = cluster.now();
    let full = RequestError::Rejected(Rejection::OwnStorageFull);
    let write_there = cluster.propose(follower, Serde(2));
    assert_eq!(answer(&mut cluster, write_there), Err(full));
    // A read must include the last write, which does not fit on this disk.
    let read_there = cluster.query(follower, ());
    assert_eq!(answer(&mut cluster, read_there), Err(full));
    assert!(cluster.now() < before + SECOND);
    cluster.disk(follower).set_capacity(None);
    cluster.run_until(|cluster| cluster.status(follower).disk == DiskHealth::Healthy);
    let read_there = cluster.query(follower, ());
    let all = answer(&mut cluster, read_there).expect("there is space");
    assert_eq!(all.last(), Some(&1));
}

#[test]
fn requests_made_while_a_followers_disk_fills_up_get_outcomes() {
    let mut cluster = Cluster::<Journal>::new(3, 10, Network::default());
    let leader = cluster.elect();
    let follower = others(&cluster, leader)[0];
    let disk = cluster.disk(follower);
    disk.set_capacity(Some(disk.used()));
    let mut requests = Vec::new();
    while cluster.status(follower).disk != DiskHealth::Full {
        requests.push(cluster.propose(follower, Serde(1)));
        cluster.run_for(Span(100_000));
    }
    for request in &requests {
        cluster.run_until(|cluster| cluster.reply(*request).is_some());
    }
    let status = cluster.status(follower);
    assert!(
        status.durable < status.commit_index,
        "some were committed but did not fit on this disk"
    );
    for request in requests {
        let reply = cluster.reply(request);
        let is_known = matches!(reply, Some(Ok(_) | Err(RequestError::Rejected(_))));
        assert!(is_known, "{reply:?}");
    }
}

#[test]
fn a_leader_with_a_full_disk_is_replaced_and_writes_continue() {
    let mut cluster = Cluster::<Journal>::new(3, 9, Network::default());
    let first = cluster.elect();
    fill(&mut cluster, first, first);
    cluster.run_until(|cluster| cluster.leader().is_some_and(|leader| leader != first));
    let leader = cluster.leader().expect("it has arrived");
    cluster.run_until(|cluster| {
        cluster.status(leader).commit_index == cluster.status(leader).last.index
    });
    write(&mut cluster, leader, 1);
}

#[test]
fn a_failed_sync_halts_the_node_but_not_the_cluster() {
    let mut cluster = Cluster::<Journal>::new(3, 6, Network::default());
    let leader = cluster.elect();
    write(&mut cluster, leader, 1);
    cluster.disk(leader).fail_next_sync();
    let request = cluster.propose(leader, Serde(2));
    cluster.run_until(|cluster| cluster.halted(leader).is_some());
    let unknown = cluster.reply(request);
    assert!(
        unknown.is_none() || matches!(unknown, Some(Ok(_) | Err(RequestError::Unknown))),
        "{unknown:?}"
    );
    let next = cluster.elect();
    assert_ne!(next, leader);
    write(&mut cluster, next, 3);
}

/// Runs random faults from one seed: crashes, power losses, partitions and a bad network. Afterwards every log must
/// contain each acknowledged write exactly once, and no refused write.
fn survive(seed: u64, nodes: u64) {
    let mut cluster = Cluster::<Journal>::new(nodes, seed, Network::bad());
    let mut asked: BTreeMap<RequestId, u64> = BTreeMap::new();
    let all = cluster.nodes();
    let pick = |cluster: &mut Cluster<Journal>| all[cluster.draw(nodes) as usize];
    let mut reads: Vec<(RequestId, Vec<u64>)> = Vec::new();
    for step in 0..400 {
        let node = pick(&mut cluster);
        match cluster.draw(20) {
            0 if cluster.is_running(node) => cluster.kill(node),
            1 if cluster.is_running(node) => cluster.lose_power(node),
            2..=4 if !cluster.is_running(node) => cluster.start(node).expect("the log is whole"),
            5 => {
                let other = pick(&mut cluster);
                cluster.partition(&[node], &[other]);
            }
            6 | 7 => cluster.heal(),
            8 => {
                let other = pick(&mut cluster);
                cluster.cut(node, other);
            }
            9 if cluster.is_running(node) => {
                // A read must see all writes acknowledged before it was requested.
                let seen = asked
                    .iter()
                    .filter(|(r, _)| matches!(cluster.reply(**r), Some(Ok(_))));
                let seen = seen.map(|(_, value)| *value).collect();
                reads.push((cluster.query(node, ()), seen));
            }
            _ if cluster.is_running(node) => {
                let request = cluster.propose(node, Serde(step));
                asked.insert(request, step);
            }
            _ => {}
        }
        let pause = cluster.draw(60_000_000);
        cluster.run_for(Span(pause));
    }
    cluster.heal();
    for node in cluster.nodes() {
        if !cluster.is_running(node) {
            cluster.start(node).expect("the log is whole");
        }
    }
    cluster.run_for(Span(10 * SECOND.0));
    let leader = cluster.leader().expect("a healed cluster has a leader");
    write(&mut cluster, leader, 1_000);
    cluster.run_for(SECOND);
    let journal = cluster.machine(leader).0.clone();
    for node in cluster.nodes() {
        assert_eq!(cluster.machine(node).0, journal, "node {node} agrees");
    }
    for (request, value) in &asked {
        let times = journal.iter().filter(|v| *v == value).count();
        match cluster.reply(*request) {
            Some(Ok(_)) => assert_eq!(times, 1, "acknowledged {value} occurs once"),
            Some(Err(
                RequestError::Rejected(_)
                | RequestError::Superseded(_)
                | RequestError::SessionExpired
                | RequestError::SequencePassed { .. }
                | RequestError::Unreadable
                | RequestError::Panicked
                | RequestError::VersionNotAgreed { .. }
                | RequestError::WindowFull { .. },
            )) => {
                assert_eq!(times, 0, "refused {value} is absent");
            }
            Some(Err(RequestError::ReplyLost(_))) => assert_eq!(times, 1),
            Some(Err(RequestError::Unknown)) | None => {
                assert!(times <= 1, "{value} occurs at most once");
            }
        }
    }
    for (request, seen) in reads {
        if let Some(Ok(found)) = cluster.reply(request) {
            assert!(
                seen.iter().all(|value| found.contains(value)),
                "a read is not stale"
            );
        }
    }
}

/// Returns the seeds to run: `few`, unless `RAFT_SEEDS` sets another number, as in the nightly tests.
fn seeds(few: u64) -> std::ops::Range<u64> {
    let many = std::env::var("RAFT_SEEDS").ok();
    0..many.map_or(few, |many| many.parse().expect("RAFT_SEEDS is a number"))
}

#[test]
fn three_nodes_survive_random_faults() {
    for seed in seeds(40) {
        survive(seed, 3);
    }
}

#[test]
fn five_nodes_survive_random_faults() {
    for seed in seeds(15) {
        survive(1_000_000 + seed, 5);
    }
}
