//! The log leaves space for the next snapshot, whatever starts, votes and compactions happen before it.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use raft_core::wal::{LogLane, LogTask, SnapshotError, SnapshotStore, Wal, WalOptions};
use raft_core::{
    Boot, Bytes, ClusterId, CompactLog, Configuration, Entry, EntryId, GroupId, HardState,
    Identity, Index, Member, NodeId, Payload, Persist, PersistId, SnapshotMark, SnapshotMeta,
    StorageId, Term,
};
use raft_sim::MemoryDisk;

const SEGMENT: u64 = 16 << 10;
const RESERVE: u64 = 8 * SEGMENT;
const STATE_MAX: u64 = 48 << 10;
/// The size of a snapshot of an empty state, rounded up.
const SNAPSHOT_OVERHEAD: u64 = 200;

const IDENTITY: Identity = Identity {
    group: GroupId(0),
    cluster: ClusterId(1),
    member: Member {
        node: NodeId(1),
        store: StorageId(1),
    },
};

/// A log and snapshots on one disk. The state grows by each command, up to a limit.
struct Store {
    disk: MemoryDisk,
    lane: LogLane<MemoryDisk>,
    boot: Boot,
    writes: u64,
    /// The size of the state after each entry.
    states: Vec<u64>,
    state_max: u64,
    /// The last entry in the latest snapshot.
    in_snapshot: u64,
}

fn id_of(index: u64) -> EntryId {
    EntryId {
        term: Term(1),
        index: Index(index),
    }
}

fn open(disk: &MemoryDisk) -> (LogLane<MemoryDisk>, Boot) {
    let options = WalOptions {
        segment_bytes: SEGMENT,
        ..WalOptions::default()
    };
    let (wal, restored) = Wal::recover(disk.clone(), options).unwrap();
    (LogLane::new(wal), restored.boot)
}

impl Store {
    fn new(capacity: Option<u64>) -> Self {
        let mut disk = MemoryDisk::new();
        disk.set_capacity(capacity);
        Wal::create(&mut disk, IDENTITY, &Configuration::default()).unwrap();
        let (lane, boot) = open(&disk);
        let mut store = Self {
            disk,
            lane,
            boot,
            writes: 0,
            states: vec![0],
            state_max: STATE_MAX,
            in_snapshot: 0,
        };
        store.write(None, Vec::new());
        store
    }

    /// Starts again, and votes. A command that waits is lost.
    fn restart(&mut self) {
        (self.lane, self.boot) = open(&self.disk);
        self.write(None, Vec::new());
    }

    fn last(&self) -> u64 {
        self.states.len() as u64 - 1
    }

    fn free(&self) -> u64 {
        raft_core::wal::Disk::free_bytes(&mut self.disk.clone()).unwrap()
    }

    fn perform(&mut self, task: LogTask) {
        let mut events = Vec::new();
        self.lane.push(task);
        self.lane.sync(&mut events).unwrap();
        self.lane.maintain(&mut events).unwrap();
        while !self.lane.is_prepared() && !self.lane.is_delayed() {
            self.lane.maintain(&mut events).unwrap();
        }
        self.lane.sync(&mut events).unwrap();
    }

    fn write(&mut self, mark: Option<SnapshotMark>, entries: Vec<Entry>) {
        self.writes += 1;
        let hard_state = HardState {
            term: Term(1),
            commit: Index(self.last()),
            ..HardState::default()
        };
        self.perform(LogTask::Persist(Persist {
            id: PersistId(self.writes),
            store: IDENTITY.member.store,
            boot: self.boot,
            hard_state: entries.is_empty().then(|| Box::new(hard_state)),
            snapshot: mark.map(Box::new),
            identity: None,
            entries: entries.into(),
        }));
    }

    /// Returns whether a command of this size is stored. If not, it waits.
    fn append(&mut self, bytes: u64) -> bool {
        let entry = Entry {
            id: id_of(self.last() + 1),
            payload: Payload::Command(Bytes::from(vec![7; usize::try_from(bytes).unwrap()])),
        };
        self.write(None, vec![entry]);
        let is_stored = self.lane.is_idle();
        if is_stored {
            self.apply(bytes);
        }
        is_stored
    }

    fn apply(&mut self, bytes: u64) {
        let before = self.states.last().unwrap();
        self.states.push(self.state_max.min(before + bytes));
    }

    /// Takes and marks a snapshot up to an entry, and removes the previous one.
    fn take_snapshot(&mut self, index: u64) -> Result<(), SnapshotError> {
        if index <= self.in_snapshot {
            return Ok(());
        }
        let meta = SnapshotMeta {
            term: Term(1),
            id: id_of(index),
            configured: EntryId::ZERO,
            configuration: Configuration::default().into(),
        };
        let size = self.states[usize::try_from(index).unwrap()];
        let image = vec![7; usize::try_from(size).unwrap()];
        let mut snapshots = SnapshotStore::open(self.disk.clone()).unwrap();
        snapshots.take(&meta, &mut |sink| sink.write(&image))?;
        self.write(Some(SnapshotMark::Taken(meta)), Vec::new());
        self.in_snapshot = index;
        snapshots.retain(&[id_of(index)])
    }

    fn compact(&mut self, base: u64) {
        self.perform(LogTask::Compact(CompactLog {
            base: id_of(base),
            configured: EntryId::ZERO,
            configuration: Configuration::default().into(),
        }));
    }

    /// Does what a replica does for a full log.
    fn make_room(&mut self) -> Result<(), SnapshotError> {
        self.compact(self.in_snapshot);
        self.take_snapshot(self.last())?;
        self.compact(self.in_snapshot);
        Ok(())
    }

    /// Returns a store with several segments, whose state is as large as its log, and whose disk has this much space besides that
    /// for a snapshot.
    fn with_long_log(spare_space: u64) -> Self {
        let mut store = Self::new(None);
        (0..48).for_each(|_| assert!(store.append(1 << 10)));
        let snapshot = STATE_MAX + SNAPSHOT_OVERHEAD;
        let capacity = store.disk.used() + snapshot + spare_space;
        store.disk.set_capacity(Some(capacity));
        store
    }
}

/// Runs commands, starts and early snapshots. Otherwise a snapshot is taken as late as possible: once a command waits.
fn check_recovers(seed: u64) {
    let mut random = seed;
    let mut below = |limit: u64| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (random >> 33) % limit
    };
    let capacity = 2 * (STATE_MAX + SNAPSHOT_OVERHEAD) + 4 * SEGMENT + RESERVE;
    let mut store = Store::new(Some(capacity));
    // Small commands fill the log with padding, which needs no space in a snapshot. Large ones follow.
    let small_ones = below(250);
    for step in 0..small_ones + 80 {
        if below(20) == 0 {
            store.restart();
        } else if below(150) == 0 {
            // Without space for an early one, the log goes on.
            let _ = store.take_snapshot(store.last().saturating_sub(below(15)));
        }
        let bytes = if step < small_ones { 16 } else { 1_900 };
        if store.append(bytes) {
            continue;
        }
        let restarts = below(4);
        (0..restarts).for_each(|_| store.restart());
        let made = store.make_room();
        assert!(made.is_ok(), "seed {seed}, step {step}: {made:?}");
        if restarts == 0 {
            assert!(store.lane.is_idle(), "seed {seed}, step {step}");
            store.apply(bytes);
        } else {
            assert!(store.append(bytes), "seed {seed}, step {step}");
        }
    }
}

/// Regression: starts, the refill of the reserve and the last commands took the space of the next snapshot. The node could not
/// compact its log, and stored no command until its disk was enlarged.
#[test]
fn a_disk_for_two_states_four_segments_and_the_reserve_recovers_despite_restarts() {
    (0..16).for_each(check_recovers);
}

/// Regression: commands that overwrote data had raised the estimate above the free space, although the snapshot fitted. A start
/// took 256 KiB for deletions, far more than a segment. No snapshot fitted again.
#[test]
fn a_start_leaves_space_for_a_state_that_is_far_larger_than_its_segments() {
    let state = 400 << 10;
    let mut store = Store::new(None);
    store.states = vec![state];
    store.state_max = state;
    assert!(store.append(16));
    store.make_room().unwrap();

    let capacity = 2 * (state + SNAPSHOT_OVERHEAD) + 4 * SEGMENT + RESERVE;
    store.disk.set_capacity(Some(capacity));
    while store.append(1_900) {}
    store.restart();
    store.make_room().unwrap();
    assert!(store.append(1_900));
}

/// Regression: each file that votes took from the reserve was refilled with the space of the next snapshot.
#[test]
fn the_refill_of_the_reserve_leaves_space_for_the_next_snapshot() {
    let mut store = Store::with_long_log(SEGMENT / 2);
    (0..150).for_each(|_| store.write(None, Vec::new()));
    assert!(store.lane.is_idle(), "the votes are stored");
    store.make_room().unwrap();
}

/// Regression: the entries between the end of a snapshot and its mark were forgotten, and segments took their space in the next one.
#[test]
fn entries_before_the_mark_of_a_snapshot_count_for_the_next_one() {
    let mut store = Store::with_long_log(SEGMENT / 2);
    store.take_snapshot(1).unwrap();
    while store.append(16) {}
    store.make_room().unwrap();
}

/// Regression: the file of a removed segment became the spare, although the next snapshot needed its space.
#[test]
fn the_spare_of_a_compaction_leaves_space_for_the_next_snapshot() {
    let mut store = Store::with_long_log(0);
    while store.append(16) {}
    store.restart();
    store.take_snapshot(16).unwrap();
    assert!(store.free() < STATE_MAX);
    store.compact(16);
    assert_eq!(store.disk.file("spare"), None);
}

/// Regression: the refill of the reserve removed the spare of a log that had nothing left to compact, although there was free
/// space for that file. The node never stored a command again, not even a deletion.
#[test]
fn the_refill_of_the_reserve_leaves_a_short_log_its_spare() {
    let mut store = Store::new(Some(RESERVE + SEGMENT + SEGMENT / 4));
    while store.append(1 << 10) {}
    // The start takes a file of the reserve.
    store.restart();

    // After one snapshot, there is space for that file, but not for another snapshot besides.
    let state = *store.states.last().unwrap();
    let capacity = store.disk.used() + state + SEGMENT + state / 2;
    store.disk.set_capacity(Some(capacity));
    store.take_snapshot(store.last()).unwrap();
    store.compact(store.last());
    assert!(store.append(16));
}

/// Regression: a compaction that left a short log kept files for reuse until the next segment began. A follower that waits for a
/// snapshot begins none, so that snapshot never fitted.
#[test]
fn the_kept_files_of_a_compaction_leave_space_for_the_next_snapshot() {
    let mut store = Store::with_long_log(SEGMENT / 2);
    store.lane.wal_mut().keep_files(2);
    store.make_room().unwrap();
    assert!(store.free() >= STATE_MAX);
    assert!(store.disk.file("spare").is_some());
}
