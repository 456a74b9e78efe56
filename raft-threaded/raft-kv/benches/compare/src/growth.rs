//! Throughput and size of the data folders while the log grows.
//!
//! The speed of the machine can change during such a long run. Therefore a new cluster runs the same load after each
//! slice, as a reference.

use crate::Failure;
use crate::figures::{Spread, thousandths, write_rate, write_thousandths};
use crate::machine;
use crate::recovery::index;
use crate::systems::{NODES, Scene, ours};
use crate::writes::Writes;

const GB: u64 = 1_000_000_000;
const MB: u64 = 1_000_000;
const CLIENTS: u64 = 50;
const PIPELINE: u64 = 16;
/// First writes, which show how many bytes of log an entry takes.
const FIRST_WRITES: u64 = 50_000;
/// Upper estimate of a node's folder without its state: the log since the last snapshot, spare segments and a margin.
const FOLDER_BYTES_MAX: u64 = GB;
/// Upper estimate of the space of a key without its value.
const KEY_BYTES_MAX: u64 = 100;
/// Upper estimate of the copies of a key on disk: the old, the new and the unfinished snapshot, and one as a margin.
const COPIES: u64 = 4;
/// Warm-up of a new cluster: writes per key and bytes of values, the larger of both. After it, the cluster has taken
/// snapshots and reuses files of its log.
const WARM_UP_KEYS: u64 = 3;
const WARM_UP_BYTES: u64 = 300 * MB;
/// Writes in a slice for each write to the new cluster.
const SHARE: u64 = 10;

/// Amount and kind of writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) gigabytes: u64,
    pub(crate) slices: u64,
    pub(crate) keys: u64,
    pub(crate) value_bytes: u64,
}

impl Plan {
    fn writes(self, requests: u64, seed: u64) -> Writes {
        Writes {
            requests,
            clients: CLIENTS,
            pipeline: PIPELINE,
            keys: self.keys,
            value_bytes: self.value_bytes,
            seed,
        }
    }

    /// Returns an upper estimate of the size of a data folder.
    fn folder_bytes_max(self) -> u64 {
        FOLDER_BYTES_MAX + self.keys * COPIES * (self.value_bytes + KEY_BYTES_MAX)
    }
}

/// Result of one slice of the writes.
#[derive(Clone, Copy, Debug)]
struct Slice {
    /// Bytes written to the log since the start, including compacted entries.
    log_bytes: u64,
    rate: u64,
    /// Writes per second of a new cluster right after the slice.
    new: u64,
    failed: u64,
    /// Largest size of a data folder during the slice.
    folder: u64,
}

/// Runs all slices and prints the tables.
///
/// # Errors
///
/// The disk has too little space, a process ends, or the run was interrupted.
pub(crate) fn run(scene: &Scene, plan: Plan) -> Result<(), Failure> {
    let clusters = 2;
    let room = plan.folder_bytes_max() * NODES as u64 * clusters;
    machine::require_room(scene.folder.path(), room)?;
    let mut cluster = ours::Cluster::start(scene)?;
    let leader = cluster.settle()?;
    // This node is never restarted, so its count of written bytes covers the whole run.
    let witness = (leader + 1) % NODES;
    let first = plan.writes(FIRST_WRITES, 0);
    first.run(scene, cluster.port(leader), || Ok(()))?;
    cluster.settle()?;
    let entry_bytes = (log_bytes(&cluster, witness)? / FIRST_WRITES).max(1);
    let requests = (plan.gigabytes * GB / plan.slices / entry_bytes).max(1);
    let mut slices = Vec::new();
    for number in 1..=plan.slices {
        let leader = cluster.leader()?;
        let mut folder = 0;
        let slice = plan.writes(requests, number);
        let written = slice.run(scene, cluster.port(leader), || {
            for node in 0..NODES {
                folder = folder.max(machine::taken_by(&cluster.data(node))?);
            }
            Ok(())
        })?;
        cluster.settle()?;
        let slice = Slice {
            log_bytes: log_bytes(&cluster, witness)?,
            rate: written.rate,
            new: new_cluster(scene, plan, requests / SHARE, plan.slices + number)?,
            failed: written.failed,
            folder,
        };
        eprintln!(
            "slice {number} of {}: {} writes/s, a new cluster {}; {} GB written to the log, a folder takes {} MB",
            plan.slices,
            write_rate(slice.rate),
            write_rate(slice.new),
            gigabytes(slice.log_bytes),
            slice.folder / MB
        );
        slices.push(slice);
    }
    println!(
        "- {}; {requests} writes of {} B in each slice, {entry_bytes} B each in the log, on {} keys\n",
        machine::computer(),
        plan.value_bytes,
        plan.keys
    );
    print(&slices);
    Ok(())
}

/// Returns the writes per second of a new cluster after its warm-up.
fn new_cluster(scene: &Scene, plan: Plan, requests: u64, seed: u64) -> Result<u64, Failure> {
    let mut cluster = ours::Cluster::start(scene)?;
    let leader = cluster.settle()?;
    let enough = (plan.keys * WARM_UP_KEYS).max(WARM_UP_BYTES / plan.value_bytes);
    let warm_up = plan.writes(enough, plan.slices + seed);
    warm_up.run(scene, cluster.port(leader), || Ok(()))?;
    let measured = plan.writes(requests.max(1), seed);
    let written = measured.run(scene, cluster.port(leader), || Ok(()))?;
    Ok(written.rate)
}

fn log_bytes(cluster: &ours::Cluster, node: usize) -> Result<u64, Failure> {
    let status = cluster.status(node);
    let bytes = status.and_then(|status| index(&status, "log_bytes"));
    Ok(bytes.ok_or("the status of a node has no log_bytes")?)
}

fn gigabytes(bytes: u64) -> String {
    write_thousandths(bytes / MB)
}

fn print(slices: &[Slice]) {
    println!(
        "| GB in the log | writes/s | / first slice | new cluster | / new cluster | failed | largest folder, MB |"
    );
    println!("| --: | --: | --: | --: | --: | --: | --: |");
    let first = slices.first().map_or(0, |slice| slice.rate);
    for slice in slices {
        println!(
            "| {} | {} | {} | {} | {} | {} | {} |",
            gigabytes(slice.log_bytes),
            write_rate(slice.rate),
            write_thousandths(thousandths(slice.rate, first)),
            write_rate(slice.new),
            write_thousandths(by_a_new_one(slice)),
            slice.failed,
            slice.folder / MB
        );
    }
    println!("\n| second half / first half | ratio |");
    println!("| --- | --: |");
    if let Some(kept) = kept(slices) {
        println!(
            "| writes/s / new cluster, median | {} |",
            write_thousandths(kept)
        );
    }
    println!(
        "| largest data folder | {} |",
        write_thousandths(grown(slices))
    );
}

/// Returns the rate of a slice divided by that of its new cluster, in thousandths.
fn by_a_new_one(slice: &Slice) -> u64 {
    thousandths(slice.rate, slice.new)
}

/// Returns the median of [`by_a_new_one`] in the second half, divided by that in the first, in thousandths.
fn kept(slices: &[Slice]) -> Option<u64> {
    let (first, second) = slices.split_at(slices.len() / 2);
    let median = |half: &[Slice]| Some(Spread::of(half.iter().map(by_a_new_one))?.median);
    Some(thousandths(median(second)?, median(first)?))
}

/// Returns the largest data folder in the second half, divided by that in the first, in thousandths.
fn grown(slices: &[Slice]) -> u64 {
    let (first, second) = slices.split_at(slices.len() / 2);
    let most = |half: &[Slice]| half.iter().map(|slice| slice.folder).max();
    thousandths(most(second).unwrap_or(0), most(first).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slices(found: &[(u64, u64, u64)]) -> Vec<Slice> {
        let slice = |(rate, new, folder): &(u64, u64, u64)| Slice {
            log_bytes: 0,
            rate: *rate,
            new: *new,
            failed: 0,
            folder: *folder,
        };
        found.iter().map(slice).collect()
    }

    #[test]
    fn a_slower_machine_is_distinguished_from_a_slower_cluster() {
        let machine = [(1_000, 1_000), (900, 900), (700, 700), (500, 500)];
        let cluster = [(1_000, 1_000), (900, 1_000), (700, 1_000), (500, 1_000)];
        let kept = |rates: [(u64, u64); 4]| kept(&slices(&rates.map(|(rate, new)| (rate, new, 1))));
        assert_eq!(kept(machine), Some(1_000));
        assert_eq!(kept(cluster), Some(632));
    }

    #[test]
    fn a_growing_data_folder_is_detected() {
        assert_eq!(
            grown(&slices(&[100, 300, 290, 310].map(|folder| (1, 1, folder)))),
            1_033
        );
        assert_eq!(
            grown(&slices(&[100, 200, 300, 400].map(|folder| (1, 1, folder)))),
            2_000
        );
    }
}
