//! Folders that were copied incompletely, or over an earlier copy.

use std::sync::atomic::Ordering;

use raft_core::wal::{Disk, RecoveryError, SnapshotStore, Wal, inspect, salvage};
use raft_core::{
    ClusterId, Configuration, EntryId, Identity, Index, Member, SnapshotMark, SnapshotMeta,
    StorageId, Term,
};
use raft_sim::MemoryDisk;

use super::model::{MEMBER, entries, new_store, open, options, persist, read_all};
use super::watched_disk::WatchedDisk;

/// The number of entries in a log of several segments.
const LAST: u64 = 12;

fn fill<D: Disk>(wal: &mut Wal<D>) {
    for index in 1..=LAST {
        wal.append(&persist(1, entries(1, index..=index, 3_000)))
            .unwrap();
        wal.sync().unwrap();
    }
}

fn long_log() -> MemoryDisk {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    fill(&mut wal);
    wal.close().unwrap();
    disk
}

fn segments(disk: &MemoryDisk) -> Vec<String> {
    let names = disk.names().into_iter();
    names.filter(|name| name.ends_with(".wal")).collect()
}

fn witnesses(disk: &MemoryDisk) -> Vec<String> {
    let names = disk.names().into_iter();
    names.filter(|name| name.starts_with("newest-")).collect()
}

/// Checks that a start, an inspection and a salvage all miss the newest segment once it is removed.
fn check_detected(disk: &MemoryDisk, removed: usize) {
    let mut image = disk.image();
    let names = segments(disk);
    for name in names.iter().rev().take(removed) {
        image.remove(name).unwrap();
    }
    let before = image.operations();
    let error = Wal::recover(image.clone(), options()).unwrap_err();
    let newest = names.last().unwrap();
    assert!(
        matches!(&error, RecoveryError::Damaged { file, .. } if file == newest),
        "{error}"
    );
    assert!(error.to_string().contains("put it back"), "{error}");
    assert_eq!(image.operations(), before);
    assert_eq!(inspect(&mut image, drop), Err(error));
}

/// Regression: the node started, and had forgotten acknowledged entries and its vote.
#[test]
fn a_start_without_the_newest_segments_is_refused() {
    let disk = long_log();
    (1..=segments(&disk).len()).for_each(|removed| check_detected(&disk, removed));
    // A start begins a segment, too.
    drop(open(&disk));
    check_detected(&disk, 1);
}

/// Regression: it reported that nothing acknowledged was missing.
#[test]
fn a_salvage_without_the_newest_segment_is_not_complete() {
    let mut disk = long_log();
    disk.remove(segments(&disk).last().unwrap()).unwrap();
    let member = Member {
        store: StorageId(0xa2),
        ..MEMBER
    };
    let new = MemoryDisk::new();
    let made = salvage(&mut [disk], new.clone(), member, options()).unwrap();
    assert!(!made.is_complete && made.damage.len() == 1, "{made:?}");
    assert_eq!(open(&new).1.terms.last(), made.last);
}

/// A release that ignores the witness leaves none or an old one, and a copy over an earlier one leaves two.
#[test]
fn absent_and_old_witnesses_refuse_nothing_and_are_replaced() {
    let old = "newest-00000000000000000002";
    for (keeps_present, has_old) in [(false, false), (false, true), (true, true)] {
        let mut disk = long_log();
        if !keeps_present {
            disk.remove(&witnesses(&disk)[0]).unwrap();
        }
        if has_old {
            disk.set_file(old, Vec::new());
        }
        assert_eq!(open(&disk).1.terms.last().index, Index(LAST));
        assert_eq!(witnesses(&disk).len(), 1);
        check_detected(&disk, 1);
    }
}

#[test]
fn a_log_goes_on_without_space_for_its_witness() {
    for has_witness in [false, true] {
        let disk = WatchedDisk::new(new_store());
        if has_witness {
            drop(open(&disk.disk));
        }
        disk.refuses_witnesses.store(true, Ordering::Relaxed);
        let (mut wal, _) = Wal::recover(disk.clone(), options()).unwrap();
        fill(&mut wal);
        let (mut wal, _) = open(&disk.disk);
        assert_eq!(read_all(&mut wal, 1, LAST).len() as u64, LAST);
    }
}

#[test]
fn the_witness_of_a_removed_log_does_not_refuse_a_new_one() {
    let mut disk = long_log();
    let identity = Wal::peek(&mut disk).unwrap();
    for name in segments(&disk) {
        disk.remove(&name).unwrap();
    }
    Wal::create(&mut disk, identity, &Configuration::default()).unwrap();
    disk.lose_power(0);
    assert_eq!(open(&disk).1.terms.last(), EntryId::ZERO);
}

/// Regression: a folder was copied over a copy from before its wipe. The start took the old segments for an interrupted
/// wipe, and removed the snapshot with which the store had joined a cluster since.
#[test]
fn segments_from_before_a_wipe_do_not_cost_a_later_snapshot() {
    let disk = long_log();
    let earlier = disk.image();
    let (mut wal, _) = open(&disk);
    wal.wipe(StorageId(0xa2)).unwrap();
    let meta = SnapshotMeta {
        id: EntryId {
            term: Term(2),
            index: Index(40),
        },
        term: Term(2),
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([MEMBER]).into(),
    };
    let mut snapshots = SnapshotStore::open(disk.clone()).unwrap();
    snapshots
        .take(&meta, &mut |sink| sink.write(b"state"))
        .unwrap();
    let mut joining = persist(2, Vec::new());
    joining.snapshot = Some(Box::new(SnapshotMark::Installed(meta.clone())));
    joining.identity = Some(Box::new(Identity {
        cluster: ClusterId(0xc2),
        ..wal.identity()
    }));
    wal.append(&joining).unwrap();
    wal.close().unwrap();
    for name in segments(&earlier) {
        disk.set_file(&name, earlier.file(&name).unwrap());
    }
    drop(open(&disk));
    assert_eq!(snapshots.latest(), Ok(Some(meta)));
}
