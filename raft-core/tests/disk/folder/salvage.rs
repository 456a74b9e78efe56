//! Salvage: reads damaged logs as far as possible and makes a new log, without changing the originals.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use raft_core::wal::{
    Contradiction, Disk, DiskError, RecoveryError, SalvageError, Salvaged, SnapshotStore, Wal,
    WalOptions, salvage,
};
use raft_core::{
    Boot, Bytes, ClusterId, CompactLog, Configuration, Entry, EntryId, GroupId, HardState,
    Identity, Index, LogReadOutcome, Member, NodeId, Payload, Persist, PersistId, ReadLog,
    ReadTicket, SnapshotMark, SnapshotMeta, StorageId, Term,
};
use raft_sim::{MemoryDisk, MemoryFile};

const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 4 << 10,
    tail_bytes_max: 0,
};

fn member(node: u64) -> Member {
    Member {
        node: NodeId(node),
        store: StorageId(node.into()),
    }
}

fn new() -> Member {
    Member {
        node: NodeId(1),
        store: StorageId(0xf1),
    }
}

fn id(index: u64) -> EntryId {
    EntryId {
        term: Term(1),
        index: Index(index),
    }
}

fn entry(index: u64) -> Entry {
    Entry {
        id: id(index),
        payload: Payload::Command(Bytes::from(vec![index.to_le_bytes()[0]; 300])),
    }
}

fn append(wal: &mut Wal<MemoryDisk>, snapshot: Option<SnapshotMark>, entries: Vec<Entry>) {
    wal.append(&Persist {
        id: PersistId(0),
        store: wal.identity().member.store,
        boot: Boot(1),
        hard_state: None,
        snapshot: snapshot.map(Box::new),
        identity: None,
        entries: entries.into(),
    })
    .unwrap();
    wal.sync().unwrap();
}

fn open(node: u64, cluster: u128) -> (MemoryDisk, Wal<MemoryDisk>) {
    open_with(node, cluster, OPTIONS)
}

fn open_with(node: u64, cluster: u128, options: WalOptions) -> (MemoryDisk, Wal<MemoryDisk>) {
    let mut disk = MemoryDisk::new();
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(cluster),
        member: member(node),
    };
    let voters = Configuration::of_voters([1, 2, 3].map(member));
    Wal::create(&mut disk, identity, &voters).unwrap();
    let (wal, _) = Wal::recover(disk.clone(), options).unwrap();
    (disk, wal)
}

/// Returns the log of one of three voters: 24 entries in several segments, each in its own sector.
fn log(node: u64) -> MemoryDisk {
    let (disk, mut wal) = open(node, 0xc1);
    for index in 1..=24 {
        append(&mut wal, None, vec![entry(index)]);
    }
    wal.close().unwrap();
    disk
}

fn segment_names(disk: &MemoryDisk) -> Vec<String> {
    let names = disk.names().into_iter();
    names.filter(|name| name.ends_with(".wal")).collect()
}

/// Flips a bit of a file.
fn flip_bit(disk: &MemoryDisk, name: &str, byte: usize) {
    let mut disk = disk.clone();
    let found = disk.file(name).unwrap()[byte];
    let file = disk.open(name).unwrap();
    disk.write_at(&file, byte as u64, &[found ^ 4]).unwrap();
}

/// Salvages these logs. Returns the report, and the first and last entry of the new log, which has no gaps.
fn made(logs: &[&MemoryDisk]) -> (Salvaged, Option<(u64, u64)>) {
    let disk = MemoryDisk::new();
    let mut logs: Vec<MemoryDisk> = logs.iter().map(|log| (*log).clone()).collect();
    let before: Vec<_> = logs.iter().map(contents).collect();
    let made = salvage(&mut logs, disk.clone(), new(), OPTIONS).unwrap();
    assert_eq!(
        before,
        logs.iter().map(contents).collect::<Vec<_>>(),
        "only read"
    );
    let (mut wal, restored) = Wal::recover(disk, OPTIONS).unwrap();
    assert_eq!(restored.identity.member, new());
    assert_eq!(restored.terms.last(), made.last);
    assert_eq!(restored.hard_state.voted_for, None);
    assert!(restored.hard_state.term >= made.last.term);
    let voters = Configuration::of_voters([1, 2, 3].map(member));
    assert_eq!(
        *restored.configuration, voters,
        "the configuration before the first entry"
    );
    let first = restored.terms.base().index.next();
    if first > made.last.index {
        return (made, None);
    }
    let found = wal.read(&ReadLog {
        ticket: ReadTicket(0),
        from: first,
        to: made.last.index,
        bytes_max: u64::MAX,
    });
    let LogReadOutcome::Entries(found) = found else {
        panic!("the salvaged log cannot be read");
    };
    let expected: Vec<Entry> = (first.0..=made.last.index.0).map(entry).collect();
    assert_eq!(found, expected);
    (made, Some((first.0, restored.terms.last().index.0)))
}

fn contents(disk: &MemoryDisk) -> Vec<(String, Option<Vec<u8>>)> {
    let names = disk.names().into_iter();
    names.map(|name| (name.clone(), disk.file(&name))).collect()
}

#[test]
fn a_damaged_log_is_salvaged_up_to_the_damage() {
    let log = log(1);
    let names = segment_names(&log);
    assert!(names.len() > 2, "{names:?}");
    flip_bit(&log, &names[1], 1_200);
    let (made, found) = made(&[&log]);
    let Some((1, last)) = found else {
        panic!("{made:?}");
    };
    assert!((4..20).contains(&last), "{last}");
    assert_eq!(made.cut_off, Some(id(24)));
    assert_eq!(made.unread, [member(2), member(3)]);
    assert!(!made.is_complete);
    let [(0, RecoveryError::Damaged { file, offset, .. })] = &made.damage[..] else {
        panic!("{made:?}");
    };
    assert!(*file == names[1] && *offset <= 1_200, "{made:?}");
}

/// The checksums of all records in a segment depend on its header.
#[test]
fn a_flipped_bit_in_a_header_loses_no_entries() {
    let log = log(1);
    for name in segment_names(&log) {
        for byte in (0..128).step_by(9) {
            let log = log.image();
            flip_bit(&log, &name, byte);
            let (made, found) = made(&[&log]);
            assert_eq!(
                (found, made.cut_off),
                (Some((1, 24)), None),
                "{name} {byte}"
            );
            assert!(!made.damage.is_empty());
        }
    }
}

#[test]
fn two_damaged_logs_can_complement_each_other() {
    let logs = [log(1), log(2)];
    let names = segment_names(&logs[0]);
    flip_bit(&logs[0], &names[0], 1_000);
    flip_bit(&logs[1], &names[1], 1_000);
    let (made, found) = made(&[&logs[0], &logs[1]]);
    assert_eq!(found, Some((1, 24)));
    assert_eq!((made.is_complete, made.unread), (true, vec![member(3)]));
}

/// Two of three voters may have acknowledged entries that both of their logs have lost.
#[test]
fn entries_possibly_lost_by_a_majority_are_reported() {
    let logs = [log(1), log(2), log(3)];
    for log in &logs[1..] {
        let name = segment_names(log).pop().unwrap();
        let bytes = log.file(&name).unwrap();
        // The last batch is in the sectors before the record that marks everything as synced.
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        flip_bit(log, &name, end / 512 * 512 - 400);
    }
    let (made, found) = made(&[&logs[0], &logs[1], &logs[2]]);
    assert_eq!(found, Some((1, 24)));
    assert_eq!(
        (made.is_complete, made.unread),
        (false, vec![member(2), member(3)])
    );
}

#[test]
fn a_salvaged_log_still_begins_after_its_snapshot() {
    let (disk, mut wal) = open(1, 0xc1);
    let configuration = Configuration::of_voters([1, 2, 3].map(member));
    let meta = SnapshotMeta {
        id: id(10),
        term: Term(1),
        configured: EntryId::ZERO,
        configuration: configuration.into(),
    };
    let mut snapshots = SnapshotStore::open(disk.clone()).unwrap();
    let image = vec![7; 200_000];
    snapshots
        .take(&meta, &mut |sink| sink.write(&image))
        .unwrap();
    for index in 1..=24 {
        let mark = (index == 12).then(|| SnapshotMark::Taken(meta.clone()));
        append(&mut wal, mark, vec![entry(index)]);
    }
    wal.compact(&CompactLog {
        base: meta.id,
        configured: meta.configured,
        configuration: meta.configuration.clone(),
    })
    .unwrap();
    wal.close().unwrap();
    let (whole, found) = made(&[&disk]);
    assert_eq!((found, whole.damage.len()), (Some((11, 24)), 0));
    let name = disk
        .names()
        .into_iter()
        .find(|name| name.ends_with(".snap"));
    flip_bit(&disk, &name.unwrap(), 100_000);
    let (lost, found) = made(&[&disk]);
    assert_eq!(
        (found, lost.cut_off),
        (None, Some(id(24))),
        "there are no entries before the rest"
    );
    // The other log still has the entries that were compacted here.
    let (both, found) = made(&[&disk, &log(2)]);
    assert_eq!((found, both.is_complete), (Some((1, 24)), true));
}

#[test]
fn salvage_refuses_foreign_empty_and_used_stores() {
    let (other, wal) = open(2, 0xc2);
    wal.close().unwrap();
    let strange = salvage(&mut [log(1), other], MemoryDisk::new(), new(), OPTIONS);
    assert_eq!(
        strange,
        Err(SalvageError::Strange {
            place: 1,
            expected: ClusterId(0xc1),
            found: ClusterId(0xc2),
        })
    );
    let nothing = salvage(&mut [MemoryDisk::new()], MemoryDisk::new(), new(), OPTIONS);
    assert_eq!(nothing, Err(SalvageError::Log(RecoveryError::Empty)));
    let used = salvage(&mut [log(1)], log(2), new(), OPTIONS);
    assert!(
        matches!(used, Err(SalvageError::Log(RecoveryError::Exists { .. }))),
        "{used:?}"
    );
}

/// A disk with unreadable sectors.
struct Worn {
    disk: MemoryDisk,
    sectors: core::ops::Range<u64>,
}

impl Disk for Worn {
    type File = MemoryFile;

    fn open(&mut self, name: &str) -> Result<MemoryFile, DiskError> {
        self.disk.open(name)
    }
    fn create(&mut self, name: &str) -> Result<MemoryFile, DiskError> {
        self.disk.create(name)
    }
    fn length(&mut self, file: &MemoryFile) -> Result<u64, DiskError> {
        self.disk.length(file)
    }
    fn read_at(
        &mut self,
        file: &MemoryFile,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<usize, DiskError> {
        let end = offset + buffer.len() as u64;
        if offset < self.sectors.end && end > self.sectors.start {
            return Err(DiskError::Failed {
                operation: "reading",
                name: "a file".to_string(),
                message: "Input/output error".to_string(),
            });
        }
        self.disk.read_at(file, offset, buffer)
    }
    fn write_at(&mut self, _: &MemoryFile, _: u64, _: &[u8]) -> Result<(), DiskError> {
        unreachable!("damaged disks are only read")
    }
    fn sync(&mut self, _: &MemoryFile) -> Result<(), DiskError> {
        unreachable!("damaged disks are only read")
    }
    fn rename(&mut self, _: &str, _: &str) -> Result<(), DiskError> {
        unreachable!("damaged disks are only read")
    }
    fn remove(&mut self, _: &str) -> Result<(), DiskError> {
        unreachable!("damaged disks are only read")
    }
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.disk.list()
    }
    fn sync_directory(&mut self) -> Result<(), DiskError> {
        unreachable!("damaged disks are only read")
    }
}

/// Most failing disks return errors, not wrong bytes.
#[test]
fn salvage_skips_unreadable_sectors() {
    let large = WalOptions {
        segment_bytes: 64 << 10,
        ..OPTIONS
    };
    let worn = |sectors| {
        let (disk, mut wal) = open_with(1, 0xc1, large);
        (1..=40).for_each(|index| append(&mut wal, None, vec![entry(index)]));
        wal.close().unwrap();
        Worn { disk, sectors }
    };
    let salvage = |worn: &mut [Worn]| salvage(worn, MemoryDisk::new(), new(), OPTIONS).unwrap();
    let one = salvage(&mut [worn(8_192..8_193)]);
    assert!((5..16).contains(&one.last.index.0), "{one:?}");
    assert_eq!(one.cut_off, Some(id(40)));
    let both = salvage(&mut [worn(8_192..8_193), worn(13_000..13_001)]);
    assert_eq!((both.last, both.cut_off), (id(40), None));
}

/// If files are missing, the last entry of the log may be unknown.
#[test]
fn missing_and_shortened_files_make_a_salvage_incomplete() {
    let whole = log(1);
    let names = segment_names(&whole);
    let others = [log(2), log(3)];
    let is_complete = |log: &MemoryDisk, with: &[&MemoryDisk]| {
        let logs: Vec<&MemoryDisk> = [log].into_iter().chain(with.iter().copied()).collect();
        made(&logs).0.is_complete
    };
    assert!(is_complete(&whole, &[&others[0]]));
    // With a segment missing in the middle, the end is known, and the other log has the missing entries.
    let middle = whole.image();
    middle.clone().remove(&names[1]).unwrap();
    assert!(is_complete(&middle, &[&others[0]]));
    let (alone, _) = made(&[&middle]);
    let before = (3..12).contains(&alone.last.index.0);
    assert!(before && alone.cut_off == Some(id(24)), "{alone:?}");
    // Without a readable header of the newest segment, the last entry is unknown.
    let newest = whole.image();
    let name = names.last().unwrap();
    let mut bytes = newest.file(name).unwrap();
    bytes[..128].fill(0);
    newest.set_file(name, bytes);
    assert!(!is_complete(&newest, &[&others[0]]));
    assert!(is_complete(&newest, &[&others[0], &others[1]]));
    let short = whole.image();
    let mut bytes = short.file(name).unwrap();
    bytes.truncate(bytes.len() - 8);
    short.set_file(name, bytes);
    assert!(!is_complete(&short, &[&others[0]]));
}

/// All three logs have lost the same write, and each shows that later entries existed.
#[test]
fn entries_lost_by_all_logs_are_reported() {
    let logs = [log(1), log(2), log(3)];
    let name = &logs[0].names()[1];
    logs.iter().for_each(|log| flip_bit(log, name, 1_200));
    let (made, _) = made(&[&logs[0], &logs[1], &logs[2]]);
    assert_eq!((made.unread.len(), made.is_complete), (0, false));
    assert_eq!(made.cut_off, Some(id(24)));
}

/// The voters of the last configuration count, not those of the first.
#[test]
fn voters_that_joined_later_are_reported_as_unread() {
    let (disk, mut wal) = open(1, 0xc1);
    append(&mut wal, None, vec![entry(1)]);
    let more = Configuration::of_voters([1, 4, 5].map(member));
    let change = Entry {
        id: id(2),
        payload: Payload::Configuration(more.into()),
    };
    append(&mut wal, None, vec![change]);
    wal.close().unwrap();
    let new = new();
    let made = salvage(&mut [disk], MemoryDisk::new(), new, OPTIONS).unwrap();
    assert_eq!(made.unread, [member(4), member(5)]);
}

const fn later(index: u64) -> EntryId {
    EntryId {
        term: Term(2),
        index: Index(index),
    }
}

/// Appends entries one by one, each with a sync.
fn append_all(wal: &mut Wal<MemoryDisk>, ids: impl IntoIterator<Item = EntryId>) {
    for id in ids {
        let entry = entry(id.index.0);
        append(wal, None, vec![Entry { id, ..entry }]);
    }
}

/// Returns a log that was replaced by a snapshot and opened again.
fn filled(node: u64, last: u64) -> MemoryDisk {
    filled_with(node, id(last))
}

fn filled_with(node: u64, last: EntryId) -> MemoryDisk {
    let (disk, mut wal) = open(node, 0xc1);
    let meta = SnapshotMeta {
        id: last,
        term: last.term,
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([1, 2, 3].map(member)).into(),
    };
    let mut snapshots = SnapshotStore::open(disk.clone()).unwrap();
    snapshots.take(&meta, &mut |sink| sink.write(&[7])).unwrap();
    append(&mut wal, Some(SnapshotMark::Installed(meta)), Vec::new());
    wal.close().unwrap();
    drop(Wal::recover(disk.clone(), OPTIONS).unwrap());
    disk
}

/// After a gap, entries may replace others that lie before the gap.
#[test]
fn entries_after_a_gap_that_replace_earlier_ones_are_recovered() {
    for from in 3..=10 {
        let (disk, mut wal) = open(1, 0xc1);
        append_all(&mut wal, (1..=12).map(id));
        append_all(&mut wal, (from..=from + 6).map(later));
        wal.close().unwrap();
        flip_bit(&disk, &disk.names()[0], 3_000);
        let salvage =
            |logs: &mut [MemoryDisk]| salvage(logs, MemoryDisk::new(), new(), OPTIONS).unwrap();
        let (other, mut wal) = open(2, 0xc1);
        append_all(&mut wal, (1..from).map(id).chain([later(from)]));
        wal.close().unwrap();
        for other in [other, filled(2, from - 1)] {
            let both = salvage(&mut [disk.clone(), other]);
            let found = (both.last, both.cut_off);
            assert_eq!(found, (later(from + 6), None), "{from}");
        }
    }
}

/// Lost entries may have replaced earlier ones. Entries after the loss then do not continue the replaced ones.
#[test]
fn salvage_does_not_join_replaced_entries_with_later_ones() {
    const FROM: u64 = 5;
    let (disk, mut wal) = open(1, 0xc1);
    append_all(&mut wal, (1..=8).map(id).chain((FROM..=8).map(later)));
    wal.close().unwrap();
    let mut mended = 0;
    for name in disk.names() {
        for byte in (600..disk.file(&name).unwrap().len()).step_by(512) {
            flip_bit(&disk, &name, byte);
            let target = MemoryDisk::new();
            if salvage(&mut [disk.clone()], target.clone(), new(), OPTIONS).is_ok() {
                let (_, restored) = Wal::recover(target, OPTIONS).unwrap();
                let last = restored.terms.last();
                let all = (FROM..=last.index.0).map(|index| restored.terms.term(Index(index)));
                assert!(
                    all.eq((FROM..=last.index.0).map(|_| Some(last.term))),
                    "{name} {byte}"
                );
                mended += 1;
            }
            // Flip the same bit back.
            flip_bit(&disk, &name, byte);
        }
    }
    assert!(mended > 12, "{mended}");
}

/// A term may begin anywhere, including at the beginning of a file.
#[test]
fn an_undamaged_log_is_salvaged_completely() {
    for last in 1..24 {
        let (disk, mut wal) = open(1, 0xc1);
        append_all(
            &mut wal,
            (1..=last).map(id).chain((last + 1..=24).map(later)),
        );
        wal.close().unwrap();
        let made = salvage(&mut [disk], MemoryDisk::new(), new(), OPTIONS).unwrap();
        let found = (made.last, made.cut_off, made.damage.len());
        assert_eq!(found, (later(24), None, 0), "{last}");
    }
}

/// A node may have voted in later terms than that of its last entry.
#[test]
fn a_salvaged_store_begins_in_the_highest_term_of_its_logs() {
    let (disk, mut wal) = open(1, 0xc1);
    append(&mut wal, None, vec![entry(1)]);
    wal.append(&Persist {
        id: PersistId(0),
        store: member(1).store,
        boot: Boot(1),
        hard_state: Some(Box::new(HardState {
            term: Term(7),
            ..HardState::default()
        })),
        snapshot: None,
        identity: None,
        entries: Vec::new().into(),
    })
    .unwrap();
    wal.close().unwrap();
    let target = MemoryDisk::new();
    salvage(&mut [disk], target.clone(), new(), OPTIONS).unwrap();
    let (_, restored) = Wal::recover(target, OPTIONS).unwrap();
    assert_eq!(restored.hard_state.term, Term(7));
}

/// Sets the commit index of a log, which is written with the term.
fn commit(wal: &mut Wal<MemoryDisk>, term: u64, index: u64) {
    wal.append(&Persist {
        id: PersistId(0),
        store: wal.identity().member.store,
        boot: Boot(1),
        hard_state: Some(Box::new(HardState {
            term: Term(term),
            commit: Index(index),
            ..HardState::default()
        })),
        snapshot: None,
        identity: None,
        entries: Vec::new().into(),
    })
    .unwrap();
}

/// Regression: a disk was rolled back, a majority elected a leader without 207 acknowledged writes, and the salvage of all
/// three logs reported that nothing was missing.
#[test]
fn committed_entries_that_other_logs_contradict_are_reported() {
    let log = |node, shared, own: u64, end, committed| {
        let (disk, mut wal) = open(node, 0xc1);
        let ids = (1..=shared).map(id);
        append_all(
            &mut wal,
            ids.chain((shared + 1..=end).map(|index| match own {
                1 => id(index),
                _ => later(index),
            })),
        );
        commit(&mut wal, 2, committed);
        wal.close().unwrap();
        disk
    };
    let lost = |logs: &[MemoryDisk]| {
        let made = salvage(&mut logs.to_vec(), MemoryDisk::new(), new(), OPTIONS).unwrap();
        let lost = made.contradictions.iter().any(|found| found.is_committed);
        assert_eq!(made.is_complete, !lost);
        made.contradictions
    };
    let [one, two] = [1, 2].map(|node| log(node, 8, 2, 12, 8));
    for (end, committed, expected) in [
        (20, 18, Some((9, 20, true))),
        (10, 9, Some((9, 10, true))),
        // The usual end of the log of a former leader.
        (20, 8, Some((9, 20, false))),
        (8, 8, None),
    ] {
        let old = log(3, end, 1, end, committed);
        let found = lost(&[one.clone(), two.clone(), old]);
        let expected = expected.map(|(first, last, is_committed)| Contradiction {
            place: 2,
            first: id(first),
            last: id(last),
            is_committed,
        });
        assert_eq!(found, Vec::from_iter(expected), "{end}, {committed}");
    }
    // A snapshot has taken the place of the entries, and one log still has them.
    let old = log(3, 20, 1, 20, 10);
    let filled = filled_with(1, later(12));
    assert_eq!(lost(&[filled, two, old]).len(), 1);
}

/// After a restart, the newest file may contain no entries.
#[test]
fn a_reopened_log_without_new_entries_is_complete() {
    let reopened = |node| {
        let log = log(node);
        drop(Wal::recover(log.clone(), OPTIONS).unwrap());
        log
    };
    let (one, two) = (reopened(1), reopened(2));
    assert!(made(&[&one, &two]).0.is_complete);
    let names = segment_names(&one);
    one.clone().remove(&names[names.len() - 2]).unwrap();
    let (made, _) = made(&[&one, &two]);
    assert_eq!(
        (made.unread, made.is_complete),
        (vec![member(1), member(3)], false)
    );
}

#[test]
fn a_sealed_file_that_ends_early_is_damaged() {
    let log = log(1);
    let name = &log.names()[0];
    let mut bytes = log.file(name).unwrap();
    let half = bytes.len() / 2;
    bytes[half..].fill(0);
    log.set_file(name, bytes);
    let (made, _) = made(&[&log]);
    let [(0, RecoveryError::Damaged { file, expected, .. })] = &made.damage[..] else {
        panic!("{made:?}");
    };
    assert_eq!((file, expected.as_str()), (name, "a whole record"));
}

#[test]
fn an_unused_log_is_salvaged_completely() {
    let mut disk = MemoryDisk::new();
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(0xc1),
        member: member(1),
    };
    Wal::create(&mut disk, identity, &Configuration::of_voters([member(1)])).unwrap();
    let made = salvage(&mut [disk], MemoryDisk::new(), new(), OPTIONS).unwrap();
    assert_eq!((made.last, made.is_complete), (EntryId::ZERO, true));
}

/// The log consists of a snapshot received from a peer.
#[test]
fn a_log_without_entries_ends_at_its_snapshot() {
    let (made, found) = made(&[&filled(1, 10), &filled(2, 10)]);
    assert_eq!((made.last, found, made.is_complete), (id(10), None, true));
}

/// An incomplete snapshot is ignored, and so is a store that belongs to no cluster.
#[test]
fn an_incomplete_snapshot_is_ignored() {
    let log = log(1);
    let mut snapshots = SnapshotStore::open(log.clone()).unwrap();
    snapshots.begin_receive(id(20), 5_000).unwrap();
    snapshots.receive(id(20), 0, &[7; 100]).unwrap();
    // A node that waits to join a cluster has no entries and no configuration.
    let mut waiting = MemoryDisk::new();
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId::NONE,
        member: member(9),
    };
    Wal::create(&mut waiting, identity, &Configuration::default()).unwrap();
    let (made, found) = made(&[&MemoryDisk::new(), &log, &waiting]);
    assert_eq!((found, made.damage.len()), (Some((1, 24)), 1), "{made:?}");
}

/// The snapshot covers entry 5, and the only log that reaches the snapshot has lost that entry.
#[test]
fn an_unreadable_entry_contradicts_no_other_log() {
    let damaged = log(1);
    flip_bit(&damaged, &damaged.names()[0], 5 * 512 + 100);
    let (short, mut wal) = open(2, 0xc1);
    append_all(&mut wal, (1..=5).map(id));
    wal.close().unwrap();
    let (made, found) = made(&[&damaged, &short, &filled(3, 20)]);
    assert_eq!((found, made.contradictions), (Some((21, 24)), vec![]));
}
