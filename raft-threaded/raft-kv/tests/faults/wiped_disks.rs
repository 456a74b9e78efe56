//! An operator wipes one disk after the other, gated only by `/ready`, while leaders fail.
//!
//! `RAFT_WIPED_DISKS` sets the number of disks, and `RAFT_WIPE_SEED` selects the faults.

use std::time::{Duration, Instant};
use std::{env, fs, thread};

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use crate::processes::{wait_for_progress, write_while};
use crate::support::{Cluster, Node, PATIENCE, Promise, free_port, get};

/// Short, so that a node that is ready too early does not go unnoticed.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Four election timeouts: some leaders return before they are missed, and most afterwards.
const OUTAGE_MS_MAX: u64 = 1_000;
/// The most leaders that fail during one replacement.
const FAULTS_MAX: u64 = 2;

/// The step of a replacement at which the leader fails.
#[derive(Clone, Copy, Debug)]
enum Step {
    Any,
    Learner,
    Joint,
}

impl Step {
    fn is_reached_by(self, leader: &Node) -> bool {
        let lists_nodes = |field| leader.status(field).is_some_and(|nodes| nodes != "[]");
        match self {
            Self::Any => true,
            Self::Learner => lists_nodes("learners"),
            Self::Joint => lists_nodes("outgoing"),
        }
    }
}

/// The ports on which the nodes answer `/ready`.
struct Probes(Vec<u16>);

impl Probes {
    fn all_are_ready(&self) -> bool {
        let is_ready =
            |port: &u16| get(*port, "/ready").is_some_and(|(line, _)| line.contains("200"));
        self.0.iter().all(is_ready)
    }

    /// Asks until `holds` does, without the growing pauses of `eventually`.
    fn wait_until(&self, mut holds: impl FnMut() -> bool) {
        #[expect(
            clippy::disallowed_methods,
            reason = "the time only limits how long a failing test runs"
        )]
        let start = Instant::now();
        while !holds() {
            if start.elapsed() > PATIENCE {
                let answers: Vec<_> = self.0.iter().map(|port| get(*port, "/ready")).collect();
                panic!("the nodes do not become ready by themselves: {answers:#?}");
            }
            thread::park_timeout(POLL_INTERVAL);
        }
    }
}

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

/// Starts three empty nodes that form a cluster, and replace lost stores.
fn form_cluster() -> (Cluster, Probes) {
    let mut cluster = Cluster::new(3).with_short_timeout();
    let places: Vec<String> = cluster.nodes.iter().map(Node::place).collect();
    let mut ports = Vec::new();
    for node in &mut cluster.nodes {
        let port = free_port();
        ports.push(port);
        // With the default, each new store first writes 64 MiB of zeros.
        node.segment_bytes = Some(2 << 20);
        node.flags = vec![
            "--form-cluster".to_string(),
            "--replace-lost".to_string(),
            format!("--peers={}", places.join(",")),
            format!("--metrics-addr=127.0.0.1:{port}"),
        ];
        wipe(node);
    }
    (cluster, Probes(ports))
}

fn wipe(node: &mut Node) {
    node.kill();
    fs::remove_dir_all(&node.data).unwrap();
    node.start();
}

/// Kills or pauses the leader at some step of a replacement, and brings it back. Returns `false`
/// if all nodes are ready before that step is seen.
fn fail_leader(cluster: &mut Cluster, probes: &Probes, random: &mut ChaCha8Rng) -> bool {
    let step = match random.next_u64() % 4 {
        0 => Step::Any,
        1 => Step::Joint,
        _ => Step::Learner,
    };
    let kills = random.next_u64().is_multiple_of(2);
    let outage = Duration::from_millis(random.next_u64() % OUTAGE_MS_MAX);

    let mut victim = None;
    probes.wait_until(|| {
        let leader = cluster.leader();
        victim = leader.filter(|leader| step.is_reached_by(&cluster.nodes[*leader]));
        victim.is_some() || probes.all_are_ready()
    });
    let Some(victim) = victim else {
        return false;
    };

    // The operator need not ask meanwhile: a node that does not run is not ready.
    let leader = &mut cluster.nodes[victim];
    let fault = if kills { "killed" } else { "paused" };
    println!(
        "  leader {} is {fault} for {outage:?} at {step:?}",
        leader.id
    );
    if kills {
        leader.kill();
        thread::park_timeout(outage);
        leader.start();
    } else {
        leader.pause();
        thread::park_timeout(outage);
        leader.resume();
    }
    true
}

/// Regression: `/ready` said `ok` while a replacement was still a learner. An operator who then
/// wiped the next disk cost the cluster its quorum for good.
#[test]
fn the_next_disk_may_be_wiped_as_soon_as_all_nodes_are_ready() {
    let _processor = crate::processor::share();
    let seed = setting("RAFT_WIPE_SEED", 0);
    let _promise = Promise(format!(
        "when all nodes are ready, one may go (seed {seed})"
    ));
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let (mut cluster, probes) = form_cluster();
    probes.wait_until(|| probes.all_are_ready());

    write_while(&mut cluster, |cluster, acknowledged| {
        wait_for_progress(acknowledged);
        for (_, place) in (0..setting("RAFT_WIPED_DISKS", 4)).zip((0..3).cycle()) {
            let node = &mut cluster.nodes[place];
            println!("node {} is wiped after {acknowledged:?} writes", node.id);
            wipe(node);
            let faults = 1 + random.next_u64() % FAULTS_MAX;
            if (0..faults).all(|_| fail_leader(cluster, &probes, &mut random)) {
                probes.wait_until(|| probes.all_are_ready());
            }
        }
        wait_for_progress(acknowledged);
    });

    let leader = &cluster.nodes[cluster.wait_for_leader()];
    assert_eq!(leader.status("voters").unwrap(), "[1,2,3]");
    assert_eq!(leader.status("learners").unwrap(), "[]");
}
