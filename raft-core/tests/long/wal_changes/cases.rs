//! Single cases.

use raft_core::wal::{Disk, DiskError, RecoveryError, SnapshotError, SnapshotStore, Wal};
use raft_core::{
    Boot, Bytes, Entry, EntryId, HardState, Index, Payload, Persist, PersistId, SnapshotMark,
    StorageId, Term,
};

use super::{OPTIONS, Random, Store, configuration, identity};

/// A record also invalidates the entries that it replaces. Those below the base are irrelevant, but above it this is
/// the only record that says so.
#[test]
fn replaced_entries_do_not_return_after_a_compaction() {
    for last in 15..90 {
        for first in [last - 12, last - 3, last - 1, last] {
            replace_and_compact(last, first);
        }
    }
}

/// Writes a log up to `last`, two entries of a newer term from `first` on, and a snapshot of everything, and compacts
/// the log up to there. The machine stops before any record confirms that the last writes were synced.
fn replace_and_compact(last: u64, first: u64) {
    let mut store = Store::new();
    for index in 1..=last {
        store.write(None, vec![command(1, index)]);
        if index % 4 == 0 {
            store.sync().unwrap();
        }
    }
    store.write(None, vec![command(2, first), command(2, first + 1)]);
    let meta = store.model().meta_at(first + 1);
    store.write_snapshot(&meta).unwrap();
    store.write(Some(SnapshotMark::Taken(meta)), vec![]);
    while store.model().base.id.index.0 <= first {
        store.compact(&mut Random(1)).unwrap();
    }
    let mut store = store.reopened();
    assert_eq!(store.model().last().index.0, first + 1);
    store.write(None, vec![command(2, first + 2)]);
    store.sync().unwrap();
    drop(store.reopened());
}

fn command(term: u64, index: u64) -> Entry {
    Entry {
        id: EntryId {
            term: Term(term),
            index: Index(index),
        },
        payload: Payload::Command(Bytes::from(vec![7; 150])),
    }
}

impl Store {
    /// Writes entries in their own term, or in the current term if there are none.
    fn write(&mut self, snapshot: Option<SnapshotMark>, entries: Vec<Entry>) {
        let mut model = self.model().clone();
        let term = entries.last().map_or(Term(0), |entry| entry.id.term);
        let persist = Persist {
            id: PersistId(1),
            store: model.identity.member.store,
            boot: Boot(1),
            hard_state: Some(Box::new(HardState {
                term: term.max(model.hard_state.term),
                ..model.hard_state
            })),
            snapshot: snapshot.map(Box::new),
            identity: None,
            entries: entries.into(),
        };
        model.persist(&persist);
        self.wal.append(&persist).unwrap();
        self.possible.push(model);
    }

    /// Writes eighty entries and a snapshot up to one of them, whose mark is not synced yet.
    fn take_snapshot(&mut self, to: u64) {
        for index in 1..=80 {
            self.write(None, vec![command(1, index)]);
            self.sync().unwrap();
        }
        let meta = self.model().meta_at(to);
        self.write_snapshot(&meta).unwrap();
        self.write(Some(SnapshotMark::Taken(meta)), vec![]);
    }

    /// Returns a store with several segments, whose log begins after a snapshot up to entry 60.
    fn compacted() -> Self {
        Self::compacted_keeping(0)
    }

    fn compacted_keeping(files: usize) -> Self {
        let mut store = Self::new();
        store.wal.keep_files(files);
        store.take_snapshot(60);
        let before = store.segments().len();
        while store.model().base.id.index < Index(60) {
            store.compact(&mut Random(1)).unwrap();
        }
        assert!(store.segments().len() < before, "segments were dropped");
        store
    }

    /// Writes entries until the next segment begins.
    fn fill_segment(&mut self) {
        let before = self.segments().len();
        let mut index = self.model().last().index.0;
        while self.segments().len() == before {
            index += 1;
            self.write(None, vec![command(1, index)]);
            self.sync().unwrap();
        }
    }

    fn segments(&self) -> Vec<String> {
        let mut names = self.disk.names();
        names.retain(|name| name.ends_with(".wal"));
        names
    }

    fn snapshot_file(&self) -> String {
        let names = self.disk.names();
        names
            .into_iter()
            .find(|name| name.ends_with(".snap"))
            .unwrap()
    }
}

#[test]
fn a_dropped_segment_is_reused_as_the_spare() {
    let store = Store::compacted();
    assert!(store.disk.names().contains(&"spare".to_string()));
    let spare = store.disk.file("spare").unwrap();
    assert_eq!(spare.len() as u64, OPTIONS.segment_bytes);
    assert!(spare.iter().any(|byte| *byte != 0), "it was used before");
}

#[test]
fn a_dropped_segment_replaces_a_spare_that_did_not_fit() {
    let mut store = Store::new();
    store.take_snapshot(60);
    store.sync().unwrap();
    store.disk.set_capacity(Some(store.disk.used()));
    store.wal.maintain().unwrap_err();
    assert_eq!(store.disk.file("spare"), None);
    let newest = store.segments().pop();
    store.compact(&mut Random(1)).unwrap();
    assert_eq!(store.segments().pop(), newest, "the spare was not used");
    let spare = store.disk.file("spare").unwrap();
    assert_eq!(spare.len() as u64, OPTIONS.segment_bytes);
}

/// Regression: half of the bytes that a node wrote were zeros, because every segment except the first after a
/// compaction was filled again.
#[test]
fn dropped_segments_are_reused_until_the_next_start() {
    let mut store = Store::compacted_keeping(2);
    let kept = |store: &Store| {
        let mut names = store.disk.names();
        names.retain(|name| name.starts_with("spare-"));
        names
    };
    let [first, second] = &kept(&store)[..] else {
        panic!("two are kept: {:?}", store.disk.names());
    };
    let bytes = store.disk.file(second).unwrap();
    store.fill_segment();
    while store.wal.maintain().unwrap() {}
    assert_eq!(kept(&store), std::slice::from_ref(first));
    assert_eq!(store.disk.file("spare").unwrap(), bytes, "not filled again");
    let store = store.reopened();
    assert_eq!(kept(&store), [""; 0]);
}

/// Regression: the log grew in kept files until its snapshot no longer fitted, and nothing could be deleted.
#[test]
fn kept_files_give_way_to_the_next_snapshot() {
    let mut store = Store::compacted_keeping(2);
    store.disk.set_capacity(Some(store.disk.used()));
    store.fill_segment();
    let used = store.disk.used();
    let error = store.wal.maintain().unwrap_err();
    assert!(matches!(error, DiskError::Full { .. }), "{error}");
    assert!(store.disk.used() < used, "a kept file was deleted");
}

/// Regression: after an operator had deleted a kept file, the log tried to delete it again and again.
#[test]
fn a_kept_file_that_is_missing_fails_only_once() {
    let mut store = Store::compacted_keeping(1);
    let mut names = store.disk.names().into_iter();
    let kept = names.find(|name| name.starts_with("spare-")).unwrap();
    store.disk.clone().remove(&kept).unwrap();
    store.disk.set_capacity(Some(store.disk.used()));
    store.fill_segment();
    store.wal.maintain().unwrap_err();
    let error = store.wal.maintain().unwrap_err();
    assert!(matches!(error, DiskError::Full { .. }), "{error}");
}

/// The log cannot replace the missing state, so this counts as damage, like a missing segment.
#[test]
fn a_compacted_log_is_not_opened_without_its_snapshot() {
    let store = Store::compacted();
    let name = store.snapshot_file();
    let bytes = store.disk.file(&name).unwrap();

    let disk = store.disk.image();
    disk.clone().remove(&name).unwrap();
    let error = Wal::recover(disk, OPTIONS).unwrap_err();
    assert!(
        matches!(&error, RecoveryError::Damaged { file, .. } if *file == name),
        "{error}"
    );
    assert!(error.to_string().contains("found no file"), "{error}");

    // A flipped bit at the beginning, and a file that became shorter or longer.
    let mut flipped = bytes.clone();
    flipped[30] ^= 1;
    let shorter = bytes[..bytes.len() - 1].to_vec();
    let longer = [&bytes[..], &[0; 512]].concat();
    for damaged in [flipped, shorter, longer] {
        let disk = store.disk.image();
        disk.set_file(&name, damaged);
        let error = Wal::recover(disk, OPTIONS).unwrap_err();
        assert!(
            matches!(&error, RecoveryError::Damaged { file, .. } if *file == name),
            "{error}"
        );
    }

    // Damage further inside is detected when the snapshot is read.
    let disk = store.disk.image();
    let mut flipped = bytes;
    let middle = flipped.len() / 2;
    flipped[middle] ^= 1;
    disk.set_file(&name, flipped);
    let (_, restored) = Wal::recover(disk.clone(), OPTIONS).unwrap();
    let id = restored.snapshot.unwrap().id;
    let mut snapshots = SnapshotStore::open(disk).unwrap();
    let read = snapshots.read(id).unwrap().finish();
    assert!(
        matches!(read, Err(SnapshotError::Damaged { .. })),
        "{read:?}"
    );
}

/// The snapshot has the same last entry but another configuration.
#[test]
fn a_compacted_log_is_not_opened_with_another_snapshot() {
    let mut store = Store::compacted();
    let mut other = store.model().snapshot.clone().unwrap();
    other.configuration = configuration(9);
    store.write_snapshot(&other).unwrap();
    let name = store.snapshot_file();
    let error = Wal::recover(store.disk, OPTIONS).unwrap_err();
    assert!(
        matches!(&error, RecoveryError::Damaged { file, .. } if *file == name),
        "{error}"
    );
}

#[test]
fn a_complete_log_can_be_opened_without_its_snapshot() {
    let mut store = Store::new();
    store.write(None, vec![command(1, 1), command(1, 2)]);
    let meta = store.model().meta_at(2);
    store.write_snapshot(&meta).unwrap();
    store.write(Some(SnapshotMark::Taken(meta)), vec![]);
    store.sync().unwrap();
    let (_, restored) = Wal::recover(store.disk.image(), OPTIONS).unwrap();
    assert!(restored.snapshot.is_some());
    let name = store.snapshot_file();
    store.disk.remove(&name).unwrap();
    let (_, restored) = Wal::recover(store.disk.image(), OPTIONS).unwrap();
    assert_eq!(restored.snapshot, None);
    assert_eq!(restored.terms.last().index, Index(2));
}

/// The record that gives the beginning of the log is protected like any other: after segments were deleted, every
/// flipped bit in the rest is detected.
#[test]
fn every_flipped_bit_of_a_compacted_log_is_detected() {
    let Store {
        disk,
        wal,
        possible,
        ..
    } = Store::compacted();
    wal.close().unwrap();
    let (wal, _) = Wal::recover(disk.clone(), OPTIONS).unwrap();
    wal.close().unwrap();
    let expected = possible.last().unwrap();
    let name = disk
        .names()
        .into_iter()
        .rfind(|name| name.ends_with(".wal"))
        .unwrap();
    let bytes = disk.file(&name).unwrap();
    // Nothing was written since the restart, so the header is followed by the record that closed the log.
    let close_at = usize::from(u16::from_le_bytes([bytes[92], bytes[93]]));
    for bit in 0..close_at * 8 {
        let image = disk.image();
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        image.set_file(&name, flipped);
        let found = Wal::recover(image, OPTIONS);
        assert!(!matches!(found, Err(RecoveryError::Disk(_))), "bit {bit}");
        if let Ok((_, restored)) = found {
            panic!(
                "bit {bit} of {name}: {:?} of {:?}",
                restored.terms.last(),
                expected.last()
            );
        }
    }
}

#[test]
fn a_missing_segment_is_detected_as_damage() {
    let store = Store::compacted();
    let segments = store.segments();
    assert!(segments.len() > 1);
    store.disk.clone().remove(&segments[0]).unwrap();
    let error = Wal::recover(store.disk, OPTIONS).unwrap_err();
    assert!(
        matches!(&error, RecoveryError::Damaged { file, .. } if *file == segments[0]),
        "{error}"
    );
}

#[test]
fn peek_returns_the_latest_identity_of_the_store() {
    let mut store = Store::new();
    store
        .append(&mut Random(3), None, Some(identity(7, 8)))
        .unwrap();
    store.wal.sync().unwrap();
    assert_eq!(Wal::peek(&mut store.disk).unwrap(), identity(7, 8));
    store.drawn = 8;
    store.wipe().unwrap();
    assert_eq!(Wal::peek(&mut store.disk).unwrap(), identity(0, 9));
}

/// Compaction must work on a full disk, so its record needs little space.
#[test]
fn a_log_can_be_compacted_on_a_full_disk() {
    let mut store = Store::new();
    store.take_snapshot(80);
    store.sync().unwrap();
    let used = store.disk.used();
    store.disk.set_capacity(Some(used + 1_500));
    let mut index = 80;
    let full = loop {
        let next = Persist {
            id: PersistId(1),
            store: StorageId(0xa1),
            boot: Boot(1),
            hard_state: None,
            snapshot: None,
            identity: None,
            entries: vec![command(1, index + 1)].into(),
        };
        match store.wal.append(&next).and_then(|()| store.wal.sync()) {
            Ok(()) => {
                store.possible.last_mut().unwrap().persist(&next);
                index += 1;
            }
            Err(error) => break error,
        }
    };
    assert!(matches!(full, DiskError::Full { .. }), "{full}");
    store.compact(&mut Random(0)).unwrap();
    assert!(store.disk.used() < used, "there is free space again");
    store.write(None, vec![command(1, index + 1)]);
    store.sync().unwrap();
    drop(store.reopened());
}
