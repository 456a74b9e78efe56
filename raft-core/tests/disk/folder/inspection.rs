//! Inspection of closed logs: it shows all contents and detects any damage to synced data.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use raft_core::wal::{
    Disk, InspectedFile, InspectedSegment, RecoveryError, SharedWal, SnapshotStore, Wal,
    WalOptions, inspect,
};
use raft_core::{
    Boot, Bytes, ClusterId, CompactLog, Configuration, Entry, EntryId, GroupId, HardState,
    Identity, Index, LogReadOutcome, Member, NodeId, Payload, Persist, PersistId, ReadLog,
    ReadTicket, SnapshotMark, SnapshotMeta, StorageId, Term,
};
use raft_sim::MemoryDisk;

const MEMBER: Member = Member {
    node: NodeId(1),
    store: StorageId(0xa1),
};
const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 4 << 10,
    tail_bytes_max: 1 << 20,
};

fn id(index: u64) -> EntryId {
    EntryId {
        term: Term(1),
        index: Index(index),
    }
}

/// Returns a cleanly closed log of several segments, with a snapshot of its first ten entries.
fn log() -> MemoryDisk {
    log_of(0xee)
}

/// Returns the same log, with commands that consist of this byte.
fn log_of(byte: u8) -> MemoryDisk {
    written(byte, 24, 10, OPTIONS)
}

/// Returns a closed log with this many entries, and a snapshot of the first ones up to `covered`.
fn written(byte: u8, entries: u64, covered: u64, options: WalOptions) -> MemoryDisk {
    let mut disk = MemoryDisk::new();
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(0xc1),
        member: MEMBER,
    };
    Wal::create(&mut disk, identity, &Configuration::of_voters([MEMBER])).unwrap();
    let (mut wal, _) = Wal::recover(disk.clone(), options).unwrap();
    let snapshot = take_snapshot(&disk, covered);
    for index in 1..=entries {
        let marked = (index == covered + 2).then(|| snapshot.clone());
        append(&mut wal, index, byte, marked);
    }
    wal.close().unwrap();
    disk
}

fn take_snapshot(disk: &MemoryDisk, last: u64) -> SnapshotMeta {
    let snapshot = SnapshotMeta {
        id: id(last),
        term: Term(1),
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([MEMBER]).into(),
    };
    let mut snapshots = SnapshotStore::open(disk.clone()).unwrap();
    snapshots
        .take(&snapshot, &mut |sink| sink.write(&[7; 2_000]))
        .unwrap();
    snapshot
}

/// Writes an entry, and the mark of a snapshot that was taken.
fn append(wal: &mut Wal<MemoryDisk>, index: u64, byte: u8, taken: Option<SnapshotMeta>) {
    let entry = Entry {
        id: id(index),
        payload: Payload::Command(Bytes::from(vec![byte; 300])),
    };
    wal.append(&Persist {
        id: PersistId(index),
        store: MEMBER.store,
        boot: Boot(1),
        hard_state: Some(Box::new(HardState {
            term: Term(1),
            voted_for: Some(MEMBER),
            ..HardState::default()
        })),
        snapshot: taken.map(|snapshot| Box::new(SnapshotMark::Taken(snapshot))),
        identity: None,
        entries: vec![entry].into(),
    })
    .unwrap();
    wal.sync().unwrap();
}

fn inspected(disk: &MemoryDisk) -> Result<Vec<InspectedFile>, RecoveryError> {
    let mut files = Vec::new();
    inspect(&mut disk.clone(), |file| files.push(file)).map(|()| files)
}

fn segments(files: &[InspectedFile]) -> Vec<&InspectedSegment> {
    let segments = files.iter().filter_map(|file| match file {
        InspectedFile::Segment(segment) => Some(segment),
        InspectedFile::Snapshot(_) => None,
    });
    segments.collect()
}

fn is_damaged(file: &InspectedFile) -> bool {
    match file {
        InspectedFile::Segment(segment) => segment.damage.is_some(),
        InspectedFile::Snapshot(snapshot) => snapshot.damage.is_some(),
    }
}

#[test]
fn an_inspection_shows_the_whole_log_and_changes_nothing() {
    let disk = log();
    let contents = || disk.names().into_iter().map(|name| disk.file(&name));
    let before: Vec<_> = contents().collect();
    let files = inspected(&disk).unwrap();
    assert!(!files.iter().any(is_damaged), "{files:?}");
    let segments = segments(&files);
    assert!(segments.len() > 2, "{} segments", segments.len());
    let records = segments.iter().flat_map(|segment| &segment.records);
    let entries = records.clone().flat_map(|record| &record.entries);
    let indexes: Vec<u64> = entries.map(|entry| entry.id.index.0).collect();
    assert_eq!(indexes, (1..=24).collect::<Vec<_>>());
    assert!(
        records
            .clone()
            .any(|record| record.snapshot == Some(id(10)))
    );
    assert_eq!(records.last().unwrap().kind, "close");
    let relied_on = files.iter().any(
        |file| matches!(file, InspectedFile::Snapshot(found) if found.is_needed && found.id == id(10)),
    );
    assert!(relied_on);
    assert_eq!(contents().collect::<Vec<_>>(), before);
}

/// Returns the files, each with the length of the part that later records confirm as synced.
fn synced(disk: &MemoryDisk) -> Vec<(String, usize)> {
    let files = inspected(disk).unwrap();
    let segments = segments(&files);
    let mut ends: Vec<(String, u64)> = segments
        .iter()
        .map(|segment| (segment.file.clone(), segment.end))
        .collect();
    // The last record only confirms that everything before it was synced. Without it, those entries are still valid.
    ends.last_mut().unwrap().1 = segments.last().unwrap().records.last().unwrap().offset;
    let snapshots = disk
        .names()
        .into_iter()
        .filter(|name| name.ends_with(".snap"));
    ends.extend(snapshots.map(|name| {
        let length = disk.file(&name).unwrap().len() as u64;
        (name, length)
    }));
    let ends = ends.into_iter();
    ends.map(|(name, end)| (name, usize::try_from(end).unwrap()))
        .collect()
}

/// Replaces a file and returns whether inspection detects the damage.
fn is_detected(disk: &MemoryDisk, name: &str, bytes: Vec<u8>) -> bool {
    let image = disk.image();
    image.set_file(name, bytes);
    inspected(&image).map_or(true, |files| files.iter().any(is_damaged))
}

/// Damage is also detected where recovery does not look: in sealed segments and in the blocks of snapshots.
#[test]
fn an_inspection_reports_every_changed_byte() {
    let disk = log();
    for (name, end) in synced(&disk) {
        let whole = disk.file(&name).unwrap();
        // Testing every byte would take too long. This stride does not align with the records.
        for place in (0..end).step_by(13) {
            let mut bytes = whole.clone();
            bytes[place] ^= 1 << (place % 8);
            assert!(
                is_detected(&disk, &name, bytes),
                "byte {place} of {name} was changed"
            );
        }
    }
}

#[test]
fn an_inspection_reports_lost_and_moved_sectors_and_cut_files() {
    const SECTOR: usize = 512;
    let disk = log();
    let files = synced(&disk);
    for (name, end) in &files {
        let whole = disk.file(name).unwrap();
        for place in (0..*end).step_by(SECTOR) {
            let sector = place..(place + SECTOR).min(*end);
            let mut lost = whole.clone();
            lost[sector.clone()].fill(0);
            assert!(
                lost == whole || is_detected(&disk, name, lost),
                "the sector at {place} of {name} is empty"
            );
            assert!(
                is_detected(&disk, name, whole[..place].to_vec()),
                "{name} ends at {place}"
            );
            for (other, other_end) in &files {
                let from = (place + SECTOR) % (other_end / SECTOR).max(1) / SECTOR * SECTOR;
                let mut moved = whole.clone();
                let source = disk.file(other).unwrap();
                let count = sector.len().min(source.len() - from);
                moved[place..place + count].copy_from_slice(&source[from..from + count]);
                assert!(
                    moved == whole || is_detected(&disk, name, moved),
                    "{name} has at {place} the data from {from} of {other}"
                );
            }
        }
    }
}

fn damage(files: &[InspectedFile], name: &str) -> Option<RecoveryError> {
    let segments = segments(files);
    let segment = segments.iter().find(|segment| segment.file == name);
    segment.unwrap().damage.clone()
}

#[test]
fn damage_to_a_sealed_segment_is_reported_with_its_offset() {
    let disk = log();
    let files = inspected(&disk).unwrap();
    let segment = segments(&files)[0];
    let offset = segment.records.last().unwrap().offset;
    disk.flip(&segment.file, 8 * (offset + 20));
    let error = damage(&inspected(&disk).unwrap(), &segment.file).unwrap();
    let error = error.to_string();
    let expected = format!("at offset {offset}: expected record crc 0x");
    assert!(error.contains(&expected), "{error}");
}

/// Regression: inspection called for a new store although the node started, and served everything from its snapshot.
#[test]
fn damage_to_entries_covered_by_the_snapshot_is_harmless() {
    let disk = log();
    let files = inspected(&disk).unwrap();
    let segments_before = segments(&files);
    let (_, sealed) = segments_before.split_last().unwrap();
    let mut found = Vec::new();
    for segment in sealed {
        let last = segment.records.iter().rfind(|r| !r.entries.is_empty());
        let last = last.unwrap();
        let index = last.entries[0].id.index;
        let damaged = disk.image();
        damaged.flip(&segment.file, 8 * (last.offset + 20));
        let files = inspected(&damaged).unwrap();
        let seen = segments(&files)
            .into_iter()
            .find(|s| s.file == segment.file);
        let seen = seen.unwrap();
        assert!(seen.damage.is_some());
        let (mut wal, _) = Wal::recover(damaged, OPTIONS).unwrap();
        let read = wal.read(&ReadLog {
            ticket: ReadTicket(1),
            from: index,
            to: index,
            bytes_max: 1 << 20,
        });
        match read {
            LogReadOutcome::Compacted => assert!(!seen.is_needed && index <= Index(10)),
            LogReadOutcome::Damaged => assert!(seen.is_needed && index > Index(10)),
            LogReadOutcome::Entries(entries) => panic!("damaged entries were read: {entries:?}"),
        }
        found.push(seen.is_needed);
    }
    assert!(found.contains(&true) && found.contains(&false), "{found:?}");
}

/// Regression: inspection called for a new store because the end of the damaged segment was needed.
#[test]
fn damage_before_the_needed_part_of_a_segment_is_harmless() {
    let options = WalOptions {
        segment_bytes: 512 << 10,
        ..OPTIONS
    };
    let disk = written(0xee, 1_000, 700, options);
    // The next start begins another segment.
    drop(Wal::recover(disk.clone(), options).unwrap());
    let files = inspected(&disk).unwrap();
    let sealed = segments(&files)[0];
    for (index, is_needed) in [(5, false), (500, false), (701, true), (990, true)] {
        let holds = |entries: &[Entry]| entries.iter().any(|entry| entry.id.index.0 == index);
        let record = sealed.records.iter().find(|r| holds(&r.entries)).unwrap();
        let damaged = disk.image();
        damaged.flip(&sealed.file, 8 * (record.offset + 20));
        let files = inspected(&damaged).unwrap();
        let found = segments(&files)[0];
        assert!(found.damage.is_some());
        assert_eq!(found.is_needed, is_needed, "entry {index} is damaged");
    }
}

/// Both copies of a copied disk were written to, and a segment of one was moved to the other. Its header is equal, and
/// it ends at the same place.
#[test]
fn a_segment_from_a_diverged_copy_is_detected() {
    let (disk, copy) = (log(), log_of(0xdd));
    let name = disk.names().remove(0);
    let (ours, other) = (disk.file(&name).unwrap(), copy.file(&name).unwrap());
    assert_eq!(ours[..512], other[..512]);
    disk.set_file(&name, other);
    assert!(damage(&inspected(&disk).unwrap(), &name).is_some());
    let error = Wal::recover(disk, OPTIONS).unwrap_err();
    assert!(
        matches!(&error, RecoveryError::Damaged { file, .. } if *file == name),
        "{error}"
    );
    assert!(error.to_string().contains("before it, found 0x"), "{error}");
}

/// No record confirms the first synced data of a new segment; its header does.
#[test]
fn damage_to_the_first_synced_data_of_a_segment_is_detected() {
    let disk = log();
    drop(Wal::recover(disk.clone(), OPTIONS).unwrap());
    let files = inspected(&disk).unwrap();
    assert!(!files.iter().any(is_damaged), "{files:?}");
    let newest = *segments(&files).last().unwrap();
    disk.flip(&newest.file, 8 * (newest.end - 1));
    assert!(damage(&inspected(&disk).unwrap(), &newest.file).is_some());
}

/// The machine stopped after it sealed a segment and before it named the next one.
#[test]
fn a_log_may_end_with_a_sealed_segment() {
    let disk = log();
    let before = inspected(&disk).unwrap();
    let segments_before = segments(&before);
    let (newest, sealed) = segments_before.split_last().unwrap();
    disk.clone().remove(&newest.file).unwrap();
    let witness = format!("newest-{}", newest.file.strip_suffix(".wal").unwrap());
    disk.clone().remove(&witness).unwrap();
    assert_eq!(segments(&inspected(&disk).unwrap()), sealed);
}

#[test]
fn a_segment_is_not_needed_once_the_log_begins_after_it() {
    let disk = log();
    let (mut wal, _) = Wal::recover(disk.clone(), OPTIONS).unwrap();
    let before = disk.image();
    wal.compact(&CompactLog {
        base: id(10),
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([MEMBER]).into(),
    })
    .unwrap();
    let (kept, mut names) = (disk.names(), before.names());
    names.retain(|name| name.ends_with(".wal"));
    // Restore the deleted segments, as if the power had failed before their removal.
    for name in names.iter().filter(|name| !kept.contains(name)) {
        disk.set_file(name, before.file(name).unwrap());
    }
    wal.close().unwrap();
    let files = inspected(&disk).unwrap();
    let needed = segments(&files)
        .into_iter()
        .filter(|segment| segment.is_needed);
    let needed: Vec<&String> = needed.map(|segment| &segment.file).collect();
    names.retain(|name| kept.contains(name));
    assert!(needed.len() < segments(&files).len());
    assert_eq!(needed, names.iter().collect::<Vec<_>>());
}

/// Regression: inspection accepted a log that recovery refused, and reported damage in one that recovery accepted.
#[test]
fn a_snapshot_is_needed_once_the_log_begins_after_it() {
    let disk = log();
    let names = disk.names();
    let name = names.iter().find(|name| name.ends_with(".snap")).unwrap();
    let is_detected = |disk: &MemoryDisk| {
        let files = inspected(disk).unwrap();
        let needed = |file: &&InspectedFile| match file {
            InspectedFile::Segment(segment) => segment.is_needed,
            InspectedFile::Snapshot(snapshot) => snapshot.is_needed,
        };
        files.iter().filter(needed).any(is_damaged)
    };
    let compacted = disk.image();
    let (mut wal, _) = Wal::recover(compacted.clone(), OPTIONS).unwrap();
    wal.compact(&CompactLog {
        base: id(10),
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([MEMBER]).into(),
    })
    .unwrap();
    wal.close().unwrap();
    for (disk, is_needed) in [(disk, false), (compacted, true)] {
        assert!(!is_detected(&disk));
        let damaged = disk.image();
        damaged.flip(name, 0);
        let missing = disk.image();
        missing.clone().remove(name).unwrap();
        for disk in [damaged, missing] {
            assert_eq!(is_detected(&disk), is_needed);
            assert_eq!(
                Wal::recover(disk, OPTIONS).is_err(),
                is_needed,
                "a start agrees"
            );
        }
    }
}

/// The record of the snapshot is in the part that cannot be read, and a salvage needs the snapshot.
#[test]
fn a_snapshot_is_needed_if_its_record_is_unreadable() {
    let disk = log();
    let (mut wal, _) = Wal::recover(disk.clone(), OPTIONS).unwrap();
    append(&mut wal, 25, 0xee, None);
    let taken = take_snapshot(&disk, 20);
    append(&mut wal, 26, 0xee, Some(taken));
    append(&mut wal, 27, 0xee, None);
    wal.close().unwrap();
    let files = inspected(&disk).unwrap();
    let newest = *segments(&files).last().unwrap();
    let first = newest
        .records
        .iter()
        .find(|record| !record.entries.is_empty());
    disk.flip(&newest.file, 8 * (first.unwrap().offset + 100));
    let files = inspected(&disk).unwrap();
    assert!(damage(&files, &newest.file).is_some());
    let snapshots = files.iter().filter_map(|file| match file {
        InspectedFile::Snapshot(snapshot) => Some((snapshot.id, snapshot.is_needed)),
        InspectedFile::Segment(_) => None,
    });
    assert!(snapshots.collect::<Vec<_>>().contains(&(id(20), true)));
}

/// The node stopped after it took a snapshot and before it recorded that.
#[test]
fn a_snapshot_that_an_intact_log_has_not_recorded_is_not_needed() {
    let disk = log();
    take_snapshot(&disk, 20);
    let files = inspected(&disk).unwrap();
    let snapshots = files.iter().filter_map(|file| match file {
        InspectedFile::Snapshot(snapshot) => Some((snapshot.id, snapshot.is_needed)),
        InspectedFile::Segment(_) => None,
    });
    let snapshots: Vec<_> = snapshots.collect();
    assert_eq!(snapshots, [(id(10), true), (id(20), false)]);
}

/// It has the state of all stores.
#[test]
fn the_newest_segment_of_a_shared_log_is_needed_even_without_entries() {
    let mut disk = MemoryDisk::new();
    SharedWal::create(&mut disk, MEMBER.node, ClusterId(0xc1)).unwrap();
    let mut files = Vec::new();
    SharedWal::inspect(&mut disk, |_| None, |found| files.push(found.file)).unwrap();
    assert!(matches!(segments(&files)[..], [only] if only.is_needed));
}
