//! Restarts with a long log: the time until nodes can vote, and the rate at which they apply the log.

use std::time::Duration;

use serde_json::Value;

use crate::Failure;
use crate::clock::{micros, now};
use crate::figures::{Spread, thousandths, write_rate, write_thousandths};
use crate::systems::{NODES, Scene, ours, within};
use crate::writes::Writes;
use crate::{install, machine};

/// Default number of entries in the log.
pub(crate) const ENTRIES: u64 = 10_000_000;
const VALUE_BYTES: u64 = 128;
const KEYS: u64 = 100_000;
const CLIENTS: u64 = 50;
const PIPELINE: u64 = 64;
/// Parts in which the log is written, to show progress.
const PARTS: u64 = 20;
/// Upper estimate of the disk space of an entry on one node.
const ENTRY_BYTES_MAX: u64 = 300;
/// Prevents snapshots: one would be taken only after a TiB of log.
const WITHOUT_SNAPSHOTS: &[&str] = &["--snapshot-log-mib=1048576"];
/// Time limit of a restart, until the log is applied.
const PATIENCE: Duration = Duration::from_secs(1_800);

/// Size of the log and of the snapshot, and the number of trials.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) entries: u64,
    pub(crate) snapshot_mib: u64,
    pub(crate) trials: u64,
}

/// Nodes that are killed, and the place of their log at the restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Cached,
    OnDisk,
    Everybody,
}

impl Way {
    const ALL: [Self; 3] = [Self::Cached, Self::OnDisk, Self::Everybody];

    const fn name(self) -> &'static str {
        match self {
            Self::Cached => "one follower, log in the page cache",
            Self::OnDisk => "one follower, log only on disk",
            Self::Everybody => "all three nodes, until one leads",
        }
    }
}

/// Result of one restart.
#[derive(Clone, Copy, Debug)]
struct Start {
    /// Milliseconds from the start of the process until the node can vote.
    voting: u64,
    /// Entries applied per second after that; `None` if all were applied before.
    replay: Option<u64>,
}

/// Measures restarts and snapshots, and prints the tables.
///
/// # Errors
///
/// The disk has too little space, a process ends, or the run was interrupted.
pub(crate) fn run(scene: &Scene, plan: Plan) -> Result<(), Failure> {
    let room =
        (plan.entries * ENTRY_BYTES_MAX * NODES as u64).max(install::room(plan.snapshot_mib));
    machine::require_room(scene.folder.path(), room)?;
    let mut cluster = ours::Cluster::start_with(scene, WITHOUT_SNAPSHOTS)?;
    write(scene, &mut cluster, plan.entries)?;
    let leader = cluster.settle_within(PATIENCE)?;
    let taken = machine::taken_by(&cluster.data(leader))?;
    let mut rows = Way::ALL.map(|way| (way, Vec::new()));
    for trial in 1..=plan.trials {
        // The kinds alternate, because only figures of the same time are comparable.
        for (way, starts) in &mut rows {
            let start = start(scene, &mut cluster, *way)?;
            let voting = write_thousandths(start.voting);
            let replay = start.replay.map_or("–".to_string(), write_rate);
            eprintln!(
                "start {trial} of {}: {}: voting after {voting} s, replay {replay} entries/s",
                plan.trials,
                way.name()
            );
            starts.push(start);
        }
    }
    drop(cluster);
    let installs = install::measure(scene, plan.snapshot_mib, plan.trials)?;

    println!(
        "- {}; trials of each kind: {}",
        machine::computer(),
        plan.trials
    );
    println!(
        "- log: {} entries with values of {VALUE_BYTES} B, {} MB on each node\n",
        plan.entries,
        taken / 1_000_000
    );
    println!("| start | time until voting, s | replay, entries/s |");
    println!("| --- | --: | --: |");
    for (way, starts) in rows {
        row(way, &starts);
    }
    println!();
    install::print(&installs);
    Ok(())
}

fn row(way: Way, starts: &[Start]) {
    let voting = Spread::of(starts.iter().map(|start| start.voting));
    let Some(voting) = voting else {
        return;
    };
    let replay = Spread::of(starts.iter().filter_map(|start| start.replay));
    let replay = replay.map_or("–".to_string(), |replay| replay.show(write_rate));
    println!(
        "| {} | {} | {replay} |",
        way.name(),
        voting.show(write_thousandths)
    );
}

/// Writes until the log has this many entries.
fn write(scene: &Scene, cluster: &mut ours::Cluster, entries: u64) -> Result<(), Failure> {
    for part in 1.. {
        let leader = cluster.leader()?;
        let status = cluster.status(leader);
        let last = status.and_then(|status| index(&status, "last_index"));
        let last = last.ok_or("the status of the leader has no last_index")?;
        eprintln!("the log has {last} of {entries} entries");
        let Some(missing) = entries.checked_sub(last).filter(|missing| *missing > 0) else {
            break;
        };
        let writes = Writes {
            requests: missing.min(entries.div_ceil(PARTS)),
            clients: CLIENTS,
            pipeline: PIPELINE,
            keys: KEYS,
            value_bytes: VALUE_BYTES,
            seed: part,
        };
        writes.run(scene, cluster.port(leader), || Ok(()))?;
    }
    Ok(())
}

pub(crate) fn index(status: &Value, name: &str) -> Option<u64> {
    status[name].as_u64()
}

/// Kills and restarts nodes, and waits until they have applied the same entries as before.
fn start(scene: &Scene, cluster: &mut ours::Cluster, way: Way) -> Result<Start, Failure> {
    let leader = cluster.settle_within(PATIENCE)?;
    let follower = (leader + 1) % NODES;
    let killed: Vec<usize> = match way {
        Way::Cached | Way::OnDisk => vec![follower],
        Way::Everybody => (0..NODES).collect(),
    };
    let status = cluster.status(follower);
    let all = status.and_then(|status| index(&status, "applied_index"));
    let all = all.ok_or("the status of a node has no applied_index")?;
    for node in &killed {
        cluster.kill(*node);
    }
    if way == Way::OnDisk {
        machine::forget(&cluster.data(follower))?;
    }
    let begin = now();
    for node in &killed {
        cluster.start_node(*node)?;
    }
    let applied = within(&scene.stage, PATIENCE, "a node that votes", || {
        cluster.check()?;
        // A node returns its status after it has recovered its log. With three nodes, a leader proves that they vote.
        let votes = |status: &Value| way != Way::Everybody || status["role"] == "leader";
        let found = killed.iter().filter_map(|node| cluster.status(*node));
        let first = found.into_iter().find(votes);
        Ok(first.and_then(|status| index(&status, "applied_index")))
    })?;
    let voting = begin.elapsed();
    within(&scene.stage, PATIENCE, "a log to be applied", || {
        cluster.check()?;
        let done = |node: &usize| {
            let status = cluster.status(*node)?;
            Some(index(&status, "applied_index")? >= all)
        };
        Ok(killed
            .iter()
            .all(|node| done(node) == Some(true))
            .then_some(()))
    })?;
    Ok(Start {
        voting: micros(voting) / 1_000,
        replay: rate(
            all.saturating_sub(applied),
            micros(begin.elapsed() - voting),
        ),
    })
}

/// Returns entries per second, or `None` if there was nothing to apply.
fn rate(entries: u64, micros: u64) -> Option<u64> {
    (entries > 0).then(|| thousandths(entries * 1_000, micros))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_has_a_rate_only_if_entries_were_applied() {
        assert_eq!(rate(10_000_000, 5_000_000), Some(2_000_000));
        assert_eq!(rate(0, 5_000), None);
    }
}
