//! The spare file for the next segment, and the space it reserves on a full disk.

use std::collections::VecDeque;

use raft_core::wal::{Disk, DiskError, LogLane, LogTask, SnapshotStore, Wal, WalOptions};
use raft_core::{
    CompactLog, Configuration, EntryId, Index, SnapshotMark, SnapshotMeta, StorageId, Term,
};
use raft_sim::MemoryDisk;

use super::model::{MEMBER, Model, entries, entry, new_store, open, options, persist};
use super::scenarios;

fn with_segments_of(segment_bytes: u64) -> WalOptions {
    WalOptions {
        segment_bytes,
        ..options()
    }
}

#[test]
fn the_next_segment_is_prepared_in_steps() {
    let disk = new_store();
    let size = 5 << 19;
    let (mut wal, _) = Wal::recover(disk.clone(), with_segments_of(size)).unwrap();
    let spare = || disk.file("spare").map_or(0, |bytes| bytes.len() as u64);
    let mut sizes = vec![spare()];
    while wal.maintain().unwrap() {
        sizes.push(spare());
    }
    sizes.push(spare());
    assert_eq!(sizes, [0, 1 << 20, 2 << 20, size]);
    let before = disk.operations();
    assert_eq!(wal.maintain(), Ok(false));
    assert_eq!(disk.operations(), before, "nothing is left to do");
}

/// Votes and snapshots need the space more.
#[test]
fn a_spare_that_cannot_be_filled_is_removed() {
    let disk = new_store();
    let (mut wal, _) = Wal::recover(disk.clone(), with_segments_of(5 << 19)).unwrap();
    assert_eq!(wal.maintain(), Ok(true));
    assert!(disk.file("spare").is_some());
    disk.set_capacity(Some(disk.used()));
    let full = wal.maintain();
    assert!(matches!(full, Err(DiskError::Full { .. })), "{full:?}");
    assert_eq!(disk.file("spare"), None);
}

/// Returns a log of fifty entries of this size after a start, with a snapshot of the first ones.
fn started_with_snapshot_of(entries_in_it: u64, bytes: usize) -> (MemoryDisk, Wal<MemoryDisk>) {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    for index in 1..=50 {
        wal.append(&persist(1, entries(1, index..=index, bytes)))
            .unwrap();
        wal.sync().unwrap();
    }
    if entries_in_it > 0 {
        let meta = SnapshotMeta {
            term: Term(1),
            id: entry(1, entries_in_it, bytes).id,
            configured: EntryId::ZERO,
            configuration: Configuration::of_voters([MEMBER]).into(),
        };
        let mut snapshots = SnapshotStore::open(disk.clone()).unwrap();
        snapshots
            .take(&meta, &mut |sink| sink.write(b"small"))
            .unwrap();
        let mut mark = persist(1, vec![]);
        mark.snapshot = Some(Box::new(SnapshotMark::Taken(meta)));
        wal.append(&mark).unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    let (wal, _) = open(&disk);
    assert!(!disk.names().contains(&"spare".to_string()));
    (disk, wal)
}

/// Returns whether the next segment is prepared on a disk with this much free space.
fn is_prepared(disk: &MemoryDisk, wal: &mut Wal<MemoryDisk>, free: u64) -> bool {
    disk.set_capacity(Some(disk.used() + free));
    loop {
        match wal.maintain() {
            Ok(true) => {}
            Ok(false) => return true,
            Err(DiskError::Full { .. }) => return false,
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn the_next_segment_leaves_space_for_a_snapshot_after_a_start() {
    let (disk, mut wal) = started_with_snapshot_of(0, 400);
    let (segment, entries) = (options().segment_bytes, 50 * 400);
    assert!(!is_prepared(&disk, &mut wal, segment + entries));
    assert!(is_prepared(&disk, &mut wal, segment + disk.used()));
}

/// Regression: each sync of a small write fills a block. After a start, the padding counted as data, and a node reported a
/// lack of space with 1 GiB free.
#[test]
fn padding_in_the_log_needs_no_snapshot_space_after_a_start() {
    let (disk, mut wal) = started_with_snapshot_of(0, 16);
    let (segment, records) = (options().segment_bytes, 50 * 116);
    assert!(disk.used() > 4 * records, "the log is mostly padding");
    // The commands in the current segment and in the next one need space in the snapshot, too.
    assert!(is_prepared(&disk, &mut wal, 3 * segment + records));
}

/// Regression: a start assumed that nothing was in the snapshot, and that all segments had full size. Nodes with small
/// segments from the time when their disk was full reported a lack of space while most of the disk was free.
#[test]
fn entries_in_a_snapshot_need_no_more_space_after_a_start() {
    let (disk, mut wal) = started_with_snapshot_of(48, 400);
    let segment = options().segment_bytes;
    assert!(is_prepared(&disk, &mut wal, 2 * segment + 50 * 400));
}

/// Regression: a footer had extended a file, which was then recycled. Two segments counted as a long log, so the node gave up its
/// spare after each compaction, and asked for another snapshot.
#[test]
fn two_segments_are_a_short_log_even_if_their_files_are_longer() {
    let disk = new_store();
    let segment = options().segment_bytes;
    disk.set_file("spare", vec![0; usize::try_from(segment).unwrap() + 512]);
    let (mut wal, _) = open(&disk);
    let mut index = 0;
    while wal.stats().segments == 0 {
        index += 1;
        wal.append(&persist(1, entries(1, index..=index, 400)))
            .unwrap();
        wal.sync().unwrap();
    }
    // The records take less than a segment.
    assert!(is_prepared(&disk, &mut wal, 2 * segment));
}

/// Checks that a snapshot of all entries fits after a start, on a disk that had space for it but not for another segment.
/// A segment holds ten entries.
fn check_snapshot_fits_after_a_start(last: u64, free: u64) {
    const ENTRY_BYTES: usize = 100_000;

    let disk = new_store();
    let large = with_segments_of(1 << 20);
    let (mut wal, _) = Wal::recover(disk.clone(), large).unwrap();
    for index in 1..=last {
        wal.append(&persist(1, entries(1, index..=index, ENTRY_BYTES)))
            .unwrap();
        wal.sync().unwrap();
    }
    assert!(!is_prepared(&disk, &mut wal, free));
    drop(wal);

    Wal::recover(disk.clone(), large).unwrap();
    let meta = SnapshotMeta {
        term: Term(1),
        id: entry(1, last, ENTRY_BYTES).id,
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([MEMBER]).into(),
    };
    let value = vec![7; ENTRY_BYTES];
    let mut snapshots = SnapshotStore::open(disk).unwrap();
    let taken = snapshots.take(&meta, &mut |sink| {
        (0..last).try_for_each(|_| sink.write(&value))
    });
    taken.unwrap();
}

/// Regression: a node restarted while the log asked for a snapshot. The start forgot that the state had grown, and took the
/// space for a whole segment. No snapshot fitted again, so the node could neither compact its log nor catch up.
#[test]
fn the_segment_of_a_start_leaves_space_for_the_next_snapshot() {
    check_snapshot_fits_after_a_start(15, 2_000_000);
}

/// Regression: a start copied a short segment, and kept its file as the spare. The copy took the space of the next snapshot.
#[test]
fn the_spare_of_a_start_leaves_space_for_the_next_snapshot() {
    check_snapshot_fits_after_a_start(12, 1_400_000);
}

/// Regression: a start removed the only whole file of a log that had nothing to compact. No snapshot could give that space back, so
/// the deletions that would have shrunk the state were refused.
#[test]
fn a_start_keeps_its_spare_if_no_compaction_could_replace_it() {
    let disk = new_store();
    let large = with_segments_of(1 << 20);
    let (mut wal, _) = Wal::recover(disk.clone(), large).unwrap();
    wal.append(&persist(1, entries(1, 1..=1, 100))).unwrap();
    let meta = SnapshotMeta {
        term: Term(1),
        id: entry(1, 1, 100).id,
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([MEMBER]).into(),
    };
    let state = vec![7; 2_000_000];
    let mut snapshots = SnapshotStore::open(disk.clone()).unwrap();
    snapshots
        .take(&meta, &mut |sink| sink.write(&state))
        .unwrap();
    let mut mark = persist(1, vec![]);
    mark.snapshot = Some(Box::new(SnapshotMark::Taken(meta)));
    wal.append(&mark).unwrap();
    wal.sync().unwrap();
    drop(wal);

    disk.set_capacity(Some(disk.used() + 1_500_000));
    let (mut wal, _) = Wal::recover(disk, large).unwrap();
    wal.append(&persist(1, entries(1, 2..=2, 500_000))).unwrap();
    wal.sync().unwrap();
}

/// Regression: a start counted the padding in the log as data, and began a small segment although a whole one had space.
#[test]
fn padding_in_the_log_does_not_shorten_the_segment_of_a_start() {
    let (disk, wal) = started_with_snapshot_of(0, 16);
    drop(wal);
    // The commands in the new segment need space in the snapshot, too.
    let free = 2 * options().segment_bytes + 50 * 116;
    disk.set_capacity(Some(disk.used() + free));
    let (wal, _) = open(&disk);
    assert!(!wal.is_cramped());
}

/// Returns the disk of a stopped log with a reserve, but no spare. Its next snapshot takes 1,500,000 bytes, and its newest segment is
/// too large to copy.
fn stopped_with_reserve(free: u64) -> MemoryDisk {
    let disk = new_store();
    let (wal, _) = Wal::recover(disk.clone(), with_segments_of(1 << 20)).unwrap();
    let mut lane = LogLane::new(wal);
    while !lane.is_prepared() {
        lane.maintain(&mut Vec::new()).unwrap();
    }
    let mut wal = lane.into_wal();
    for index in 1..=15 {
        wal.append(&persist(1, entries(1, index..=index, 100_000)))
            .unwrap();
        wal.sync().unwrap();
    }
    assert_eq!(disk.file("spare"), None);
    disk.set_capacity(Some(disk.used() + free));
    disk
}

/// Returns whether a log stores a small command after a start.
fn stores_command_after_a_start(disk: MemoryDisk) -> bool {
    let (mut wal, _) = Wal::recover(disk, with_segments_of(1 << 20)).unwrap();
    let appended = wal.append(&persist(1, entries(1, 16..=16, 16)));
    appended.and_then(|()| wal.sync()).is_ok()
}

/// Regression: a start took the reserve to save space for a snapshot that did not fit anyway. That segment admitted no commands, so
/// the user could no longer delete data.
#[test]
fn a_start_has_space_for_deletions_if_the_next_snapshot_cannot_fit() {
    let disk = stopped_with_reserve(1_000_000);
    assert!(stores_command_after_a_start(disk));
}

#[test]
fn a_start_takes_the_reserve_if_the_next_snapshot_just_fits() {
    let disk = stopped_with_reserve(1_600_000);
    assert!(!stores_command_after_a_start(disk));
}

#[test]
fn a_start_counts_the_space_of_an_interrupted_snapshot_for_the_next_one() {
    let disk = stopped_with_reserve(1_600_000);
    let name = format!("snapshot-{:020}-{:020}.taking", 15, 1);
    disk.set_file(&name, vec![7; 600_000]);
    assert!(!stores_command_after_a_start(disk));
}

/// Regression: a start added the length of its files to the free space, and panicked.
#[test]
fn a_log_starts_on_a_disk_that_reports_unlimited_space() {
    let disk = new_store();
    disk.set_reported_free(Some(u64::MAX));
    let (mut wal, _) = open(&disk);
    while wal.maintain().unwrap() {}
    drop(wal);
    drop(open(&disk));
}

/// Regression: a start added the length of the reserve to the free space, and panicked.
#[test]
fn a_start_extends_the_reserve_on_a_full_disk_that_reports_unlimited_space() {
    let disk = stopped_with_reserve(0);
    disk.set_capacity(None);
    let large = with_segments_of(1 << 20);
    let (mut wal, _) = Wal::recover(disk.clone(), large).unwrap();
    // The next start has to copy the last write, which is larger than a file of the reserve.
    wal.append(&persist(1, entries(1, 16..=18, 100_000)))
        .unwrap();
    wal.sync().unwrap();
    drop(wal);

    disk.set_capacity(Some(disk.used()));
    disk.set_reported_free(Some(u64::MAX));
    let (_, restored) = Wal::recover(disk, large).unwrap();
    assert_eq!(restored.terms.last().index, Index(18));
}

/// Regression: the next start took the file for a prepared segment, although the disk had not stored its zeros.
#[test]
fn a_start_leaves_no_spare_whose_sync_has_failed() {
    let disk = new_store();
    disk.fail_next_sync();
    Wal::recover(disk.clone(), options()).unwrap_err();
    assert_eq!(disk.file("spare"), None);
}

/// Fills the rest of the disk, and checks that a vote still fits.
fn check_vote_fits(disk: &MemoryDisk, wal: &mut Wal<MemoryDisk>) {
    disk.set_capacity(Some(disk.used()));
    wal.append(&persist(9, vec![])).unwrap();
    wal.sync().unwrap();
}

#[test]
fn a_start_on_a_small_disk_leaves_space_for_votes() {
    let disk = new_store();
    let large = with_segments_of(1 << 20);
    let (mut wal, _) = Wal::recover(disk.clone(), large).unwrap();
    wal.append(&persist(7, entries(7, 1..=1, 300_000))).unwrap();
    wal.sync().unwrap();
    drop(wal);
    disk.set_capacity(Some(disk.used() + 600_000));
    let (mut wal, _) = Wal::recover(disk.clone(), large).unwrap();
    check_vote_fits(&disk, &mut wal);
}

/// Regression: the entries stayed in the spare, in the files that were kept for reuse, and behind the records of the new segment.
#[test]
fn a_wipe_leaves_no_entry_in_any_file() {
    let disk = new_store();
    let (mut wal, _) = Wal::recover(disk.clone(), with_segments_of(64 << 10)).unwrap();
    wal.keep_files(4);
    let written = entries(1, 1..=40, 10_000);
    for entry in &written {
        wal.append(&persist(1, vec![entry.clone()])).unwrap();
    }
    wal.sync().unwrap();
    // These are files of earlier segments, as a compaction leaves them.
    let names = disk.names();
    let segment = names.iter().find(|name| name.ends_with(".wal")).unwrap();
    for recycled in ["spare", "spare-00000000000000000000"] {
        disk.set_file(recycled, disk.file(segment).unwrap());
    }
    wal.wipe(StorageId(0xa2)).unwrap();
    for name in disk.names() {
        let used = disk
            .file(&name)
            .unwrap()
            .iter()
            .filter(|byte| **byte != 0)
            .count();
        assert!(used < 1_000, "{name} has {used} bytes other than zero");
    }
}

#[test]
fn a_wiped_store_on_a_small_disk_leaves_space_for_votes() {
    let disk = new_store();
    let (mut wal, _) = Wal::recover(disk.clone(), with_segments_of(1 << 20)).unwrap();
    disk.set_capacity(Some(disk.used() + 300_000));
    wal.wipe(StorageId(0xa2)).unwrap();
    check_vote_fits(&disk, &mut wal);
}

/// A member that cannot vote may prevent an election, and without a snapshot mark the log cannot be compacted.
#[test]
fn the_last_disk_space_is_reserved_for_votes_and_marks() {
    let disk = new_store();
    let (mut wal, _) = Wal::recover(disk.clone(), with_segments_of(1 << 20)).unwrap();
    disk.set_capacity(Some(disk.used() + 600_000));
    let write = |index| persist(2, entries(2, index..=index, 100_000));
    let mut index = 1;
    while wal.append(&write(index)).is_ok() {
        wal.sync().unwrap();
        index += 1;
    }
    let mut waiting = VecDeque::from([LogTask::Persist(write(index))]);
    let full = wal.perform(&waiting);
    assert!(matches!(full, Err(DiskError::Full { .. })), "{full:?}");
    waiting.push_back(LogTask::Persist(persist(3, vec![])));
    while !waiting.is_empty() {
        wal.perform(&waiting).unwrap();
        waiting.pop_front();
    }
    wal.sync().unwrap();
    drop(wal);
    let (_, restored) = Wal::recover(disk, with_segments_of(1 << 20)).unwrap();
    let found = (restored.terms.last().index, restored.hard_state.term);
    assert_eq!(found, (Index(index), Term(3)));
}

#[test]
fn a_write_that_a_full_disk_cuts_short_is_repeated() {
    scenarios::write_cut_short().unwrap();
}

/// On a full disk, writes wait and continue later.
#[test]
fn a_full_disk_loses_nothing_and_writes_continue_later() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    // The next segment cannot be prepared. This is known while the current one still has space, above all for votes.
    disk.set_capacity(Some(10 << 10));
    let warning = loop {
        match wal.maintain() {
            Ok(more) => assert!(more, "there is no room for a whole spare"),
            Err(error) => break error,
        }
    };
    assert!(matches!(warning, DiskError::Full { .. }), "{warning}");
    wal.append(&persist(2, vec![])).unwrap();
    wal.sync().unwrap();
    let mut index = 0;
    let full = loop {
        let next = persist(2, entries(2, index + 1..=index + 1, 400));
        match wal.append(&next).and_then(|()| wal.sync()) {
            Ok(()) => index += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(full, DiskError::Full { .. }), "{full}");
    disk.set_capacity(None);
    for _ in 0..20 {
        index += 1;
        wal.append(&persist(2, entries(2, index..=index, 400)))
            .unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    let (mut wal, restored) = open(&disk);
    let shown = Model::shown_by(&mut wal, &restored);
    assert_eq!(shown.log.len() as u64, index);
    assert_eq!(shown.term, 2);
}

#[test]
fn a_node_starts_repeatedly_on_a_full_disk() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    wal.append(&persist(7, entries(7, 1..=2, 100))).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let mut spare = disk.clone();
    if disk.names().contains(&"spare".to_string()) {
        spare.remove("spare").unwrap();
    }
    disk.set_capacity(Some(12 << 10));
    // Regression: repeated restarts must succeed too.
    for _ in 0..5 {
        let (mut wal, restored) = Wal::recover(disk.clone(), options()).unwrap();
        let shown = Model::shown_by(&mut wal, &restored);
        assert_eq!((shown.log.len(), shown.term), (2, 7));
    }
}

/// Returns a disk with a short segment of a hundred entries and a few free sectors.
fn short_segment_on_a_full_disk() -> (MemoryDisk, WalOptions) {
    let disk = new_store();
    let large = WalOptions {
        segment_bytes: 1 << 20,
        ..options()
    };
    let (mut wal, _) = Wal::recover(disk.clone(), large).unwrap();
    for index in 1..=100 {
        wal.append(&persist(7, entries(7, index..=index, 2_000)))
            .unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    if disk.names().contains(&"spare".to_string()) {
        disk.clone().remove("spare").unwrap();
    }
    disk.set_capacity(Some(disk.used() + (8 << 10)));
    (disk, large)
}

fn check_shown(disk: &MemoryDisk, options: WalOptions, last: usize, term: u64) {
    let (mut wal, restored) = Wal::recover(disk.clone(), options).unwrap();
    let shown = Model::shown_by(&mut wal, &restored);
    assert_eq!((shown.log.len(), shown.term), (last, term));
}

/// Regression: recovery copies a short segment completely to save files. On a full disk there was no space for that,
/// and the node could not restart although the necessary part would have fitted.
#[test]
fn a_start_on_a_full_disk_copies_only_what_it_needs() {
    let (disk, large) = short_segment_on_a_full_disk();
    for _ in 0..5 {
        check_shown(&disk, large, 100, 7);
    }
    disk.set_capacity(None);
    let (mut wal, _) = Wal::recover(disk.clone(), large).unwrap();
    wal.append(&persist(8, entries(8, 101..=101, 2_000)))
        .unwrap();
    wal.sync().unwrap();
    drop(wal);
    check_shown(&disk, large, 101, 8);
}

#[test]
fn a_start_on_a_full_disk_can_be_interrupted_anywhere() {
    let (full, large) = short_segment_on_a_full_disk();
    for operations in 0.. {
        let mut finished = false;
        for pattern in [0, 1, 2, 3, u64::MAX] {
            let disk = full.image();
            disk.turn_off_after(disk.operations() + operations);
            finished = Wal::recover(disk.clone(), large).is_ok();
            disk.lose_power(pattern);
            check_shown(&disk, large, 100, 7);
        }
        if finished {
            assert!(operations > 5, "a start changes a few things");
            return;
        }
    }
}

/// Returns the number of segments after a start with this much free space, no spare, and a newest segment that is more than
/// a quarter full.
fn segments_after_a_start(disk: &MemoryDisk, mut wal: Wal<MemoryDisk>, free: u64) -> usize {
    for index in 1..=9 {
        wal.append(&persist(1, entries(1, index..=index, 40)))
            .unwrap();
        wal.sync().unwrap();
    }
    wal.close().unwrap();
    if disk.file("spare").is_some() {
        disk.clone().remove("spare").unwrap();
    }
    disk.set_capacity(Some(disk.used() + free));
    check_shown(disk, options(), 9, 1);
    let names = disk.names();
    names.iter().filter(|name| name.ends_with(".wal")).count()
}

/// Otherwise each start on a full disk would use up one file of the reserve.
#[test]
fn a_start_that_takes_the_reserve_replaces_the_newest_segment() {
    let disk = new_store();
    let mut lane = LogLane::new(open(&disk).0);
    while !lane.is_prepared() {
        lane.maintain(&mut Vec::new()).unwrap();
    }
    assert_eq!(segments_after_a_start(&disk, lane.into_wal(), 0), 1);
}

#[test]
fn a_start_under_a_quota_copies_no_long_segment_if_there_is_no_reserve() {
    let disk = new_store();
    let (wal, _) = open(&disk);
    disk.set_reported_free(Some(1 << 30));
    assert_eq!(segments_after_a_start(&disk, wal, 7_000), 2);
}

/// The command still waits, so the operator has to free as much space as before.
#[test]
fn a_vote_does_not_lower_the_space_that_a_refused_command_needs() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    disk.set_capacity(Some(disk.used()));
    let full = wal.append(&persist(1, entries(1, 1..=1, 100_000)));
    assert!(matches!(full, Err(DiskError::Full { .. })), "{full:?}");
    assert!(wal.needed_bytes().unwrap() > 100_000);
    wal.append(&persist(2, vec![])).unwrap();
    assert!(wal.needed_bytes().unwrap() > 100_000);
}

#[test]
fn a_compaction_gives_up_kept_files_for_the_next_snapshot_before_the_spare() {
    const ENTRY_BYTES: usize = 3_000;

    let disk = new_store();
    let (mut wal, _) = open(&disk);
    wal.keep_files(20);
    for index in 1..=30 {
        wal.append(&persist(1, entries(1, index..=index, ENTRY_BYTES)))
            .unwrap();
        wal.sync().unwrap();
    }
    let meta = SnapshotMeta {
        term: Term(1),
        id: entry(1, 24, ENTRY_BYTES).id,
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([MEMBER]).into(),
    };
    let compaction = CompactLog {
        base: meta.id,
        configured: meta.configured,
        configuration: meta.configuration.clone(),
    };
    let mut mark = persist(1, vec![]);
    mark.snapshot = Some(Box::new(SnapshotMark::Taken(meta)));
    wal.append(&mark).unwrap();
    wal.sync().unwrap();

    let capacity = disk.used();
    disk.set_capacity(Some(capacity));
    wal.compact(&compaction).unwrap();
    let free = capacity - disk.used();
    assert!(free >= 6 * ENTRY_BYTES as u64, "{free} bytes are free");
    assert!(disk.file("spare").is_some());
}
