//! The longest time without a write when the leader is killed or transfers leadership.

use crate::Failure;
use crate::figures::{Spread, write_millis};
use crate::stage::Stage;
use crate::systems::{Scene, etcd, eventually, ours};
use crate::writer::{Target, Writer};

/// Writes before the leader is killed or transfers leadership.
const WRITES_BEFORE: u64 = 200;
/// Writes after that, which include the longest gap.
const WRITES_AFTER: u64 = 200;
/// The flags that give etcd the default timers of raft-kv, in milliseconds.
const OUR_TIMEOUTS: &[&str] = &["--heartbeat-interval=50", "--election-timeout=250"];

/// Event that a trial causes at the leader.
#[derive(Clone, Copy, Debug)]
enum Way {
    Killed,
    HandsOver,
    /// No event: the gaps that the machine itself causes.
    Stays,
}

const WAYS_OF_OURS: [(Way, &str); 3] = [
    (Way::Killed, "raft-kv, leader killed"),
    (Way::HandsOver, "raft-kv, `raft-kv transfer`"),
    (Way::Stays, "raft-kv, undisturbed"),
];
const WAYS_OF_ETCD: [(Way, &str); 2] = [
    (Way::Killed, "etcd, leader killed"),
    (Way::Stays, "etcd, undisturbed"),
];

/// A cluster whose leader can be killed and started again.
trait Cluster {
    fn target(&self) -> Target;
    /// Waits until all nodes run and have the same log, and returns the leader.
    fn settle(&mut self) -> Result<usize, Failure>;
    fn kill(&mut self, node: usize);
    fn start_node(&mut self, node: usize) -> Result<(), Failure>;
    fn hand_over(&mut self, leader: usize) -> Result<(), Failure>;
}

impl Cluster for ours::Cluster {
    fn target(&self) -> Target {
        Target::resp(self.ports())
    }

    fn settle(&mut self) -> Result<usize, Failure> {
        self.settle()
    }

    fn kill(&mut self, node: usize) {
        self.kill(node);
    }

    fn start_node(&mut self, node: usize) -> Result<(), Failure> {
        self.start_node(node)
    }

    fn hand_over(&mut self, leader: usize) -> Result<(), Failure> {
        self.transfer(leader)
    }
}

impl Cluster for etcd::Cluster {
    fn target(&self) -> Target {
        Target::etcd(self.ports())
    }

    fn settle(&mut self) -> Result<usize, Failure> {
        self.settle()
    }

    fn kill(&mut self, node: usize) {
        self.kill(node);
    }

    fn start_node(&mut self, node: usize) -> Result<(), Failure> {
        self.start_node(node)
    }

    fn hand_over(&mut self, _: usize) -> Result<(), Failure> {
        Err("leadership transfer is not measured for etcd".into())
    }
}

/// Runs all trials and prints the table.
///
/// # Errors
///
/// A cluster does not recover, or the run was interrupted.
pub(crate) fn run(scene: &Scene, trials: u64, with_etcd: bool) -> Result<(), Failure> {
    let mut rows = Vec::new();
    let mut cluster = ours::Cluster::start(scene)?;
    for (way, name) in WAYS_OF_OURS {
        rows.push((name, gaps(scene, &mut cluster, name, way, trials)?));
    }
    drop(cluster);
    if with_etcd {
        let mut cluster = etcd::Cluster::start_with(scene, OUR_TIMEOUTS)?;
        for (way, name) in WAYS_OF_ETCD {
            rows.push((name, gaps(scene, &mut cluster, name, way, trials)?));
        }
    }
    println!("| longest time without a write, ms | trials | median | minimum–maximum |");
    println!("| --- | --: | --: | --: |");
    for (name, gaps) in rows {
        row(name, &gaps);
    }
    Ok(())
}

fn row(name: &str, gaps: &[u64]) {
    let Some(spread) = Spread::of(gaps.iter().copied()) else {
        return;
    };
    let [median, least, most] = [spread.median, spread.least, spread.most].map(write_millis);
    let trials = gaps.len();
    println!("| {name} | {trials} | {median} | {least}–{most} |");
}

/// Returns the longest gap of each trial, in microseconds.
fn gaps(
    scene: &Scene,
    cluster: &mut impl Cluster,
    name: &str,
    way: Way,
    trials: u64,
) -> Result<Vec<u64>, Failure> {
    let mut gaps = Vec::new();
    for trial in 1..=trials {
        let gap = gap(&scene.stage, cluster, way)?;
        eprintln!(
            "trial {trial} of {trials}: {name}: {} ms",
            write_millis(gap)
        );
        gaps.push(gap);
    }
    Ok(gaps)
}

fn gap(stage: &Stage, cluster: &mut impl Cluster, way: Way) -> Result<u64, Failure> {
    let leader = cluster.settle()?;
    let writer = Writer::default();
    std::thread::scope(|scope| {
        let handle = writer.start(scope, stage, cluster.target())?;
        let gap = lose_leader(stage, &writer, cluster, way, leader);
        writer.stop();
        handle.join().map_err(|_| "the writer panicked")?;
        gap
    })
}

fn lose_leader(
    stage: &Stage,
    writer: &Writer,
    cluster: &mut impl Cluster,
    way: Way,
    leader: usize,
) -> Result<u64, Failure> {
    wait_for(stage, writer, WRITES_BEFORE)?;
    writer.forget_gaps();
    match way {
        Way::Killed => cluster.kill(leader),
        Way::HandsOver => cluster.hand_over(leader)?,
        Way::Stays => {}
    }
    wait_for(stage, writer, WRITES_AFTER)?;
    let gap = writer.longest_gap();
    match way {
        Way::Killed => cluster.start_node(leader)?,
        Way::HandsOver | Way::Stays => {}
    }
    Ok(gap)
}

/// Waits until this many more writes are acknowledged.
fn wait_for(stage: &Stage, writer: &Writer, writes: u64) -> Result<(), Failure> {
    let enough = writer.acknowledged() + writes;
    eventually(stage, "writes to be acknowledged", || {
        Ok((writer.acknowledged() >= enough).then_some(()))
    })
}
