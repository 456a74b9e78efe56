//! Salvage of damaged logs: `salvage` restores all acknowledged entries from what is left on the replicas, or
//! reports that entries may be missing.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeMap;

use raft_core::wal::{Disk, Salvaged, Wal, WalOptions, salvage};
use raft_core::{
    Entry, EntryId, Index, LogReadOutcome, Member, NodeId, ReadLog, ReadTicket, Span, StorageId,
};
use raft_sim::{Cluster, MemoryDisk, Network, Registers};

/// The unit that a device writes atomically.
const SECTOR_BYTES: u64 = 512;

const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 4 << 10,
    tail_bytes_max: 0,
};
const SALVAGED: Member = Member {
    node: NodeId(4),
    store: StorageId(99),
};

/// A log as recovery reads it: the entry before its first one, and its entries.
struct Log {
    base: EntryId,
    entries: BTreeMap<Index, Entry>,
}

impl Log {
    fn read(disk: &MemoryDisk) -> Self {
        let (mut wal, restored) = Wal::recover(disk.image(), OPTIONS).unwrap();
        let (base, last) = (restored.terms.base(), restored.terms.last());
        let mut entries = BTreeMap::new();
        if last.index > base.index {
            let LogReadOutcome::Entries(read) = wal.read(&ReadLog {
                ticket: ReadTicket(0),
                from: base.index.next(),
                to: last.index,
                bytes_max: u64::MAX,
            }) else {
                panic!("the log cannot be read");
            };
            entries.extend(read.into_iter().map(|entry| (entry.id.index, entry)));
        }
        Self { base, entries }
    }

    fn last(&self) -> EntryId {
        let last = self.entries.values().next_back();
        last.map_or(self.base, |entry| entry.id)
    }
}

/// Returns a cluster after several changes of leader, with logs that differ at their ends.
fn cluster(seed: u64) -> Cluster<Registers> {
    let mut cluster = Cluster::<Registers>::new(3, seed, Network::default());
    for step in 0..30 {
        let leader = cluster.elect();
        let command = format!("a={step}").parse().unwrap();
        let request = cluster.propose(leader, command);
        match cluster.draw(10) {
            0 | 1 => {
                let others: Vec<NodeId> = cluster.nodes();
                let others: Vec<NodeId> = others.into_iter().filter(|n| *n != leader).collect();
                cluster.partition(&[leader], &others);
                cluster.propose(leader, "b=1".parse().unwrap());
                cluster.run_until(|cluster| cluster.leader().is_some_and(|node| node != leader));
                cluster.heal();
            }
            2 => {
                cluster.kill(leader);
                cluster.start(leader).unwrap();
            }
            3 => {
                cluster.snapshot(leader);
            }
            _ => cluster.run_until(|cluster| cluster.reply(request).is_some()),
        }
    }
    let leader = cluster.elect();
    let request = cluster.propose(leader, "a+=1".parse().unwrap());
    cluster.run_until(|cluster| cluster.reply(request).is_some());
    // An idle log records that all of its entries are synced.
    cluster.run_for(Span(1_000_000_000));
    cluster
}

/// Damages one place of a file: flips a bit, or zeroes a sector.
fn harm(draw: &mut impl FnMut(u64) -> u64, disk: &mut MemoryDisk, name: &str) {
    let bytes = disk.file(name).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    let place = draw(used as u64 + 1);
    let file = disk.open(name).unwrap();
    if draw(2) == 0 {
        let byte = bytes[usize::try_from(place).unwrap()] ^ (1 << draw(8));
        disk.write_at(&file, place, &[byte]).unwrap();
    } else {
        let sector = place / SECTOR_BYTES * SECTOR_BYTES;
        disk.write_at(&file, sector, &[0; 512]).unwrap();
    }
}

/// Damages each file of all nodes in fewer than `harms` places, and salvages the rest. Returns `None` if nothing is
/// left.
fn check(seed: u64, harms: u64) -> Option<Salvaged> {
    let mut cluster = cluster(seed);
    for node in cluster.nodes() {
        cluster.kill(node);
    }
    let nodes = cluster.nodes();
    let disks = nodes.iter().map(|node| cluster.disk(*node).image());
    let mut disks: Vec<MemoryDisk> = disks.collect();
    // The most up-to-date log contains all committed entries (§5.4.3).
    let truth = disks.iter().map(Log::read).max_by_key(Log::last).unwrap();
    let mut draw = |bound| cluster.draw(bound);
    for disk in &mut disks {
        // The file that names the newest segment has no bytes to damage.
        for name in disk
            .names()
            .into_iter()
            .filter(|name| !name.starts_with("newest-"))
        {
            for _ in 0..draw(harms) {
                harm(&mut draw, disk, &name);
            }
        }
    }
    let new = MemoryDisk::new();
    let made = salvage(&mut disks, new.clone(), SALVAGED, OPTIONS).ok()?;
    let found = Log::read(&new);
    assert_eq!(made.last, found.last(), "seed {seed}");
    if made.is_complete {
        let committed = cluster.commit_index();
        assert!(
            made.last.index >= committed,
            "seed {seed}: {committed} entries were committed, and it is said that nothing is missing: {made:?}"
        );
        for (index, entry) in found.entries.range(..=committed) {
            let known = truth.entries.get(index);
            assert!(
                known.is_none_or(|known| known == entry),
                "seed {seed}: entry {index} is {entry:?}"
            );
        }
    }
    Some(made)
}

/// From "Protocol-Aware Recovery for Consensus-Based Storage" (FAST '18): a majority of the logs is damaged, and
/// each entry is intact on some replica.
#[test]
fn logs_damaged_in_different_places_repair_each_other() {
    let is_incomplete = |seed: &u64| !check(*seed, 2).unwrap().is_complete;
    let incomplete: Vec<u64> = (0..=40).filter(is_incomplete).collect();
    assert_eq!(incomplete, [0; 0]);
}

#[test]
fn a_salvage_that_lost_entries_is_never_called_complete() {
    let (mut complete, mut incomplete, mut nothing) = (0, 0, 0);
    for seed in 100..180 {
        match check(seed, 4 + seed % 16) {
            Some(made) if made.is_complete => complete += 1,
            Some(_) => incomplete += 1,
            None => nothing += 1,
        }
    }
    assert!(
        complete > 20 && incomplete > 5,
        "{complete} complete, {incomplete} incomplete, {nothing} without anything"
    );
}
