//! Upper bounds on the reads and syncs of a log.

use raft_core::wal::{SnapshotStore, Wal, WalOptions};
use raft_core::{
    CompactLog, Configuration, Entry, EntryId, Index, LogReadOutcome, ReadLog, ReadTicket,
    SnapshotMark, SnapshotMeta, Term,
};
use raft_sim::MemoryDisk;

use super::model::{MEMBER, entries, entry, new_store, persist};
use super::watched_disk::WatchedDisk;

/// Segments are large enough for several read positions each.
const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 256 << 10,
    tail_bytes_max: 0,
};
const LAST: u64 = 900;

/// Returns an entry of about 1,000 bytes. Consecutive entries differ in length.
fn nth_entry(index: u64) -> Entry {
    entry(1, index, 900 + index as usize * 37 % 200)
}

fn long_log() -> (WatchedDisk, Wal<WatchedDisk>) {
    let disk = WatchedDisk::new(new_store());
    let (mut wal, _) = Wal::recover(disk.clone(), OPTIONS).unwrap();
    for index in 1..=LAST {
        wal.append(&persist(1, vec![nth_entry(index)])).unwrap();
    }
    wal.sync().unwrap();
    disk.take_seen();
    (disk, wal)
}

fn check_read(wal: &mut Wal<WatchedDisk>, index: u64) {
    let request = ReadLog {
        ticket: ReadTicket(1),
        from: Index(index),
        to: Index(LAST),
        bytes_max: 1,
    };
    match wal.read(&request) {
        LogReadOutcome::Entries(found) => assert_eq!(found, [nth_entry(index)]),
        other => panic!("entry {index}: {other:?}"),
    }
}

#[test]
fn sequential_reads_open_each_segment_once() {
    let (disk, mut wal) = long_log();
    (1..=LAST).for_each(|index| check_read(&mut wal, index));
    let seen = disk.take_seen();
    assert!(seen.opened <= wal.stats().segments, "{seen:?}");
}

#[test]
fn interleaved_readers_each_continue_where_they_stopped() {
    let (disk, mut wal) = long_log();
    for index in 1..=LAST / 3 {
        for behind in [0, LAST / 3, 2 * LAST / 3] {
            check_read(&mut wal, index + behind);
        }
    }
    // Each reader also reads the entry after its own.
    let read = disk.take_seen().bytes_read;
    assert!(read < 3 * LAST * 1_100, "{read} bytes");
}

#[test]
fn an_entry_is_found_without_reading_its_whole_segment() {
    let (disk, mut wal) = long_log();
    for index in (1..=LAST).rev().step_by(7) {
        check_read(&mut wal, index);
        let read = disk.take_seen().bytes_read;
        assert!(read < 80_000, "{read} bytes for entry {index}");
    }
}

/// One segment is longer than the others because of a large entry.
#[test]
fn a_start_reads_only_the_ends_of_sealed_segments() {
    let (disk, mut wal) = long_log();
    wal.append(&persist(1, entries(1, LAST + 1..=LAST + 1, 600_000)))
        .unwrap();
    wal.append(&persist(1, entries(1, LAST + 2..=LAST + 2, 100)))
        .unwrap();
    wal.sync().unwrap();
    drop(wal);
    disk.take_seen();
    let (_, restored) = Wal::recover(disk.clone(), OPTIONS).unwrap();
    assert_eq!(restored.terms.last().index, Index(LAST + 2));
    let read = disk.take_seen().bytes_read;
    assert!(
        read < OPTIONS.segment_bytes + 10_000,
        "{read} bytes, when the newest segment is all that has to be read"
    );
}

fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta {
        id: EntryId {
            term: Term(1),
            index: Index(index),
        },
        term: Term(1),
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([MEMBER]).into(),
    }
}

#[test]
fn a_compaction_syncs_the_directory_once() {
    let (disk, mut wal) = long_log();
    let mut mark = persist(1, vec![]);
    mark.snapshot = Some(Box::new(SnapshotMark::Taken(meta(LAST))));
    wal.append(&mark).unwrap();
    wal.sync().unwrap();
    let before = disk.disk.names().len();
    disk.take_seen();
    wal.compact(&CompactLog {
        base: meta(LAST).id,
        configured: EntryId::ZERO,
        configuration: meta(LAST).configuration,
    })
    .unwrap();
    assert!(disk.disk.names().len() < before - 1);
    assert_eq!(disk.take_seen().directory_syncs, 1);
}

#[test]
fn a_received_snapshot_is_checked_without_reading_it_again() {
    let mut from = SnapshotStore::open(MemoryDisk::new()).unwrap();
    let meta = meta(9);
    let total = from.take(&meta, &mut |sink| sink.write(&[7; 150_000]));
    let total = total.unwrap();
    let disk = WatchedDisk::new(MemoryDisk::new());
    let mut to = SnapshotStore::open(disk.clone()).unwrap();
    let mut at = to.begin_receive(meta.id, total).unwrap();
    while at < total {
        let chunk = from.chunk(meta.id, at, 10_000).unwrap();
        at = to.receive(meta.id, at, &chunk.bytes).unwrap();
    }
    assert_eq!(to.finish_receive(meta.id), Ok(meta));
    let read = disk.take_seen().bytes_read;
    assert!(read < 1_000, "{read} bytes, when the header is enough");
}
