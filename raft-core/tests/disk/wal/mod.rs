//! The log on a disk that loses unsynced data, tears writes, fills up and loses power.

#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    clippy::cast_possible_truncation,
    reason = "a test may panic, and handles only the cases that it checks"
)]

mod allocation;
mod costs;
mod crash_images;
mod damage;
mod lane;
mod machine_errors;
mod missing_newest;
mod model;
mod room;
mod scenarios;
mod watched_disk;
mod worker;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use raft_core::wal::{Disk, RecoveryError, Wal, WalOptions};
use raft_core::{
    Boot, Bytes, ClusterId, Configuration, Entry, GroupId, Identity, Index, LogReadOutcome, Member,
    NodeId, Payload, ReadLog, ReadTicket, StorageId, Term,
};
use raft_sim::MemoryDisk;

use self::model::{
    MEMBER, Model, entries, entry, model, new_store, open, options, persist, read_all, script,
    store_of,
};
use self::watched_disk::WatchedDisk;

#[test]
fn synced_entries_can_be_read_after_a_restart_from_any_index() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    for persist in script() {
        wal.append(&persist).unwrap();
        wal.sync().unwrap();
    }
    let expected = model(&script());
    assert_eq!(read_all(&mut wal, 1, 20), expected.log);
    drop(wal);
    for life in 2..6 {
        let (mut wal, restored) = open(&disk);
        assert_eq!(restored.boot, Boot(life));
        assert_eq!(Model::shown_by(&mut wal, &restored), expected);
        for from in 1..=20 {
            assert_eq!(
                read_all(&mut wal, from, 20),
                expected.log[from as usize - 1..]
            );
        }
    }
}

#[test]
fn many_writes_share_one_sync() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    let before = disk.syncs();
    for index in 1..=100 {
        wal.append(&persist(1, entries(1, index..=index, 16)))
            .unwrap();
    }
    wal.sync().unwrap();
    // One sync for the batch, in addition to those for the filled segments: spare, records, footer and header.
    let rotations = wal.stats().segments * 4;
    assert_eq!((wal.stats().persists, wal.stats().syncs), (100, 1));
    assert!(disk.syncs() - before <= 1 + rotations);
    // A record has less than 100 bytes of overhead.
    assert!((1_600..11_600).contains(&wal.stats().bytes));
}

/// Regression: an entry that is neither in memory nor written yet must not appear as damage.
#[test]
fn a_read_ends_at_the_last_written_entry() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    wal.append(&persist(1, entries(1, 1..=1, 100))).unwrap();
    wal.sync().unwrap();
    wal.append(&persist(1, entries(1, 2..=2, 100))).unwrap();
    let request = ReadLog {
        ticket: ReadTicket(1),
        from: Index(1),
        to: Index(2),
        bytes_max: 1 << 20,
    };
    assert!(matches!(wal.read(&request), LogReadOutcome::Entries(found) if found.len() == 1));
}

/// The error for a damaged entry names this file.
#[test]
fn file_of_names_the_file_that_contains_an_entry() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    wal.append(&persist(1, entries(1, 1..=15, 400))).unwrap();
    wal.append(&persist(1, entries(1, 16..=30, 400))).unwrap();
    wal.sync().unwrap();
    for index in 1..=30_u64 {
        let mark = [1_u64.to_le_bytes(), index.to_le_bytes()].concat();
        let name = wal.file_of(Index(index)).unwrap();
        let bytes = disk.file(&name).unwrap();
        assert!(bytes.windows(16).any(|found| found == mark), "{name}");
    }
    assert_eq!(wal.file_of(Index(31)), None);
}

/// If the creation of a cluster is interrupted, the next attempt continues with the stores that were never opened.
#[test]
fn an_unused_store_is_distinguished_from_an_opened_one() {
    let mut disk = new_store();
    let identity = Wal::peek(&mut disk).unwrap();
    let unused = (identity, Configuration::of_voters([MEMBER]));
    assert_eq!(Wal::peek_unused(&mut disk), Ok(Some(unused)));
    drop(open(&disk));
    assert_eq!(Wal::peek_unused(&mut disk), Ok(None));
}

/// Regression: a store was detached while it waited for its first snapshot, and attached to another cluster with a lower
/// term. The log panicked.
#[test]
fn only_a_store_without_a_cluster_may_return_to_a_lower_term() {
    let disk = store_of(ClusterId::NONE);
    let (mut wal, _) = open(&disk);
    for term in [24, 8] {
        wal.append(&persist(term, Vec::new())).unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    assert_eq!(open(&disk).1.hard_state.term, Term(8));

    let (mut wal, _) = open(&new_store());
    wal.append(&persist(24, Vec::new())).unwrap();
    let lower = AssertUnwindSafe(|| wal.append(&persist(8, Vec::new())));
    assert!(catch_unwind(lower).is_err());
}

/// A power failure may destroy a whole page of the page cache.
#[test]
fn the_default_block_size_of_a_disk_is_4096_bytes() {
    let disk = WatchedDisk::new(MemoryDisk::new());
    assert_eq!(disk.block_bytes(), 4_096);
}

fn read(wal: &mut Wal<MemoryDisk>, from: u64, bytes_max: u64) -> LogReadOutcome {
    wal.read(&ReadLog {
        ticket: ReadTicket(1),
        from: Index(from),
        to: Index(100),
        bytes_max,
    })
}

#[test]
fn a_read_returns_at_least_one_entry_and_all_that_fit() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    let nothing = read(&mut wal, 1, 1 << 20);
    assert!(matches!(nothing, LogReadOutcome::Damaged), "{nothing:?}");
    for index in 1..=4 {
        wal.append(&persist(1, entries(1, index..=index, 100)))
            .unwrap();
    }
    wal.sync().unwrap();
    let size = entry(1, 1, 100).memory_bytes();
    for (bytes_max, count) in [(0, 1), (2 * size - 1, 1), (2 * size, 2), (3 * size, 3)] {
        match read(&mut wal, 1, bytes_max) {
            LogReadOutcome::Entries(found) => assert_eq!(found, entries(1, 1..=count, 100)),
            other => panic!("{other:?}"),
        }
    }
    let beyond = read(&mut wal, 5, 1 << 20);
    assert!(matches!(beyond, LogReadOutcome::Damaged), "{beyond:?}");
}

/// The segment's file then ends with this entry.
#[test]
fn an_entry_larger_than_a_segment_can_be_read() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    let large = entries(1, 1..=1, 20_000);
    wal.append(&persist(1, large.clone())).unwrap();
    wal.write().unwrap();
    assert_eq!(read_all(&mut wal, 1, 1), large);
}

/// Returns the disk, and the name and contents of the newest segment after a short run without a restart.
fn short_log() -> (MemoryDisk, String, Vec<u8>, u64) {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    for index in 1..=4 {
        wal.append(&persist(1, entries(1, index..=index, 40)))
            .unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    let name = disk
        .names()
        .into_iter()
        .rfind(|n| n.ends_with(".wal"))
        .unwrap();
    let bytes = disk.file(&name).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1;
    (disk, name, bytes, end)
}

#[test]
fn a_torn_log_recovers_all_complete_records() {
    let (disk, name, bytes, end) = short_log();
    let mut found = Vec::new();
    for cut in (end - 1_700)..=end {
        let image = disk.image();
        let mut torn = bytes.clone();
        torn[usize::try_from(cut).unwrap()..].fill(0);
        image.set_file(&name, torn);
        let (mut wal, restored) = Wal::recover(image, options()).unwrap();
        let shown = Model::shown_by(&mut wal, &restored);
        assert_eq!(shown.log, entries(1, 1..=shown.log.len() as u64, 40));
        found.push(shown.log.len());
    }
    assert!(found.is_sorted(), "a later cut leaves more: {found:?}");
    found.dedup();
    assert_eq!(
        found,
        [0, 1, 2, 3, 4],
        "each write survives completely or not at all"
    );
}

#[test]
fn a_shortened_file_is_reported_as_damage() {
    let (disk, name, mut bytes, _) = short_log();
    bytes.truncate(bytes.len() - 1);
    disk.set_file(&name, bytes);
    let error = Wal::recover(disk, options()).unwrap_err();
    assert!(matches!(error, RecoveryError::Damaged { .. }), "{error}");
}

/// The last batch was synced and acknowledged, then damaged. This looks like a torn tail, unless a later record proves
/// that the batch was synced.
#[test]
fn damage_to_the_last_write_is_detected_after_a_rest() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    for index in 1..=3 {
        wal.append(&persist(1, entries(1, index..=index, 64)))
            .unwrap();
        wal.sync().unwrap();
        let before = disk.image();
        wal.rest().unwrap();
        // If only the process dies, the page cache survives.
        let whole = disk.image();
        assert_eq!(open(&whole).1.terms.last().index, Index(index));
        for (disk, seen) in [(before, false), (disk.image(), true)] {
            let mut names = disk.names().into_iter();
            let name = names.rfind(|name| name.ends_with(".wal")).unwrap();
            let mut bytes = disk.file(&name).unwrap();
            let mark = index.to_le_bytes();
            let last = bytes
                .windows(16)
                .rposition(|w| w[..8] == [1, 0, 0, 0, 0, 0, 0, 0] && w[8..] == mark);
            bytes[last.unwrap() + 20] ^= 1;
            disk.set_file(&name, bytes);
            let found = Wal::recover(disk, options());
            match found {
                Ok((_, restored)) => {
                    assert!(!seen, "damage to entry {index} is mistaken for a torn tail");
                    assert_eq!(restored.terms.last().index, Index(index - 1));
                }
                Err(error) => assert!(matches!(error, RecoveryError::Damaged { .. }) && seen),
            }
        }
    }
}

/// The record that proves it follows the entry, at the end of the file.
#[test]
fn damage_to_an_oversized_entry_is_detected_after_a_rest() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    wal.append(&persist(1, entries(1, 1..=1, 20_000))).unwrap();
    wal.sync().unwrap();
    wal.rest().unwrap();
    disk.flip(&disk.names()[0], 8 * 10_000);
    let error = Wal::recover(disk, options()).unwrap_err();
    assert!(matches!(error, RecoveryError::Damaged { .. }), "{error}");
}

/// The disk wrote a batch to the wrong place. Its checksum is valid, but it does not continue the records before it.
#[test]
fn a_batch_in_the_wrong_place_is_detected_as_damage() {
    const SECTOR: usize = 512;
    let (disk, name, _, _) = short_log();
    let (wal, _) = open(&disk);
    wal.close().unwrap();
    let (mut wal, _) = open(&disk);
    for index in 5..=7 {
        wal.append(&persist(1, entries(1, index..=index, 40)))
            .unwrap();
        wal.sync().unwrap();
    }
    wal.rest().unwrap();
    assert!(!disk.names().contains(&name), "a short segment is copied");
    let name = disk.names().remove(0);
    let mut bytes = disk.file(&name).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    let rest = end - end % SECTOR;
    bytes.copy_within(rest - 2 * SECTOR..rest - SECTOR, rest - SECTOR);
    disk.set_file(&name, bytes);
    let error = Wal::recover(disk, options()).unwrap_err();
    assert!(matches!(error, RecoveryError::Damaged { .. }), "{error}");
}

/// This also holds if the damaged length makes no sense.
#[test]
fn a_damage_report_contains_the_stored_checksum() {
    let (disk, name, bytes, _) = short_log();
    let damage = |place: usize| {
        let image = disk.image();
        image.flip(&name, 8 * place as u64);
        match Wal::recover(image, options()) {
            Err(RecoveryError::Damaged { offset, found, .. }) => (offset as usize, found),
            other => panic!("{other:?}"),
        }
    };
    let (offset, _) = damage(600);
    let crc = u32::from_le_bytes(bytes[offset..offset + 4].try_into().unwrap());
    for place in [7, 12, 20] {
        assert_eq!(damage(offset + place), (offset, format!("{crc:#010x}")));
    }
}

#[test]
fn a_damage_report_names_file_offset_and_checksums() {
    let (disk, name, mut bytes, _) = short_log();
    bytes[600] ^= 1;
    disk.set_file(&name, bytes);
    let error = Wal::recover(disk, options()).unwrap_err().to_string();
    assert!(error.contains(&name), "{error}");
    assert!(error.contains("at offset"), "{error}");
    assert!(error.contains("expected record crc 0x"), "{error}");
    assert!(error.contains("must not vote again"), "{error}");
}

#[test]
fn foreign_and_newer_files_are_refused_and_left_alone() {
    let empty = Wal::recover(MemoryDisk::new(), options()).unwrap_err();
    assert_eq!(empty, RecoveryError::Empty);

    // Garbage in the first block is damage. The error must not suggest that the file is unnecessary.
    let disk = new_store();
    disk.set_file("00000000000000000001.wal", vec![b'x'; 4_096]);
    let error = Wal::recover(disk, options()).unwrap_err();
    assert!(matches!(error, RecoveryError::Damaged { .. }), "{error}");

    for (place, expected) in [(0, "is not a segment"), (8, "format 9"), (10, "codec 9")] {
        let disk = new_store();
        let mut bytes = disk.file("00000000000000000001.wal").unwrap();
        bytes[place] = 9;
        let crc = crc32fast::hash(&bytes[..124]).to_le_bytes();
        bytes[124..128].copy_from_slice(&crc);
        disk.set_file("00000000000000000001.wal", bytes);
        let error = Wal::recover(disk, options()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }

    // A segment of another store does not replace this one, even with a higher number.
    let disk = new_store();
    let other = store_of(ClusterId(0xc2));
    drop(Wal::recover(other.clone(), options()).unwrap());
    let stray = other
        .names()
        .into_iter()
        .find(|name| name.ends_with(".wal"))
        .unwrap();
    disk.set_file(&stray, other.file(&stray).unwrap());
    let error = Wal::recover(disk.clone(), options()).unwrap_err();
    assert!(matches!(error, RecoveryError::Foreign { .. }), "{error}");
    assert!(
        disk.names()
            .contains(&"00000000000000000001.wal".to_string())
    );
}

/// Each part of the identity counts, because machines are cloned and folders confused.
#[test]
fn a_segment_of_another_identity_is_refused() {
    let identity = |group, cluster, node, store| Identity {
        group: GroupId(group),
        cluster: ClusterId(cluster),
        member: Member {
            node: NodeId(node),
            store: StorageId(store),
        },
    };
    for (other, is_foreign) in [
        (identity(0, 0xc1, 1, 0xa1), false),
        (identity(1, 0xc1, 1, 0xa1), true),
        (identity(0, 0xc2, 1, 0xa1), true),
        (identity(0, 0xc1, 2, 0xa1), true),
        (identity(0, 0xc1, 1, 0xa2), true),
    ] {
        let (disk, mut stray) = (new_store(), MemoryDisk::new());
        Wal::create(&mut stray, other, &Configuration::of_voters([MEMBER])).unwrap();
        drop(open(&stray));
        let name = stray.names().remove(0);
        disk.set_file(&name, stray.file(&name).unwrap());
        let found = Wal::recover(disk, options()).map(|_| ());
        assert_eq!(
            matches!(found, Err(RecoveryError::Foreign { .. })),
            is_foreign,
            "{other:?}: {found:?}"
        );
    }
}

#[test]
fn an_empty_or_renamed_segment_is_detected_as_damage() {
    let (disk, name, _, _) = short_log();
    let empty = disk.image();
    empty.set_file(&name, vec![]);
    let renamed = disk.image();
    let other = "00000000000000000009.wal";
    renamed.clone().rename(&name, other).unwrap();
    for (disk, name, expected) in [
        (empty, name.as_str(), "0 bytes"),
        (renamed, other, "2 after 0"),
    ] {
        match Wal::recover(disk, options()) {
            Err(RecoveryError::Damaged { file, found, .. }) => {
                assert_eq!((file.as_str(), found.as_str()), (name, expected));
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Otherwise restarts would accumulate short segments.
#[test]
fn a_start_copies_a_segment_that_is_at_most_a_quarter_full() {
    for (batches, segments) in [(1, 1), (3, 1), (4, 2), (9, 2)] {
        let disk = new_store();
        let (mut wal, _) = open(&disk);
        for index in 1..=batches {
            wal.append(&persist(1, entries(1, index..=index, 40)))
                .unwrap();
            wal.sync().unwrap();
        }
        wal.close().unwrap();
        drop(open(&disk));
        let names = disk.names();
        let found = names.iter().filter(|name| name.ends_with(".wal")).count();
        assert_eq!(found, segments, "after {batches} sectors behind the first");
    }
}

#[test]
fn a_segment_size_is_a_multiple_of_4096_within_its_range() {
    let high = 4 << 30;
    for (segment_bytes, is_legal) in [
        (0, false),
        (4_096, true),
        (6_000, false),
        (8_192, true),
        (high, true),
        (high + 4_096, false),
    ] {
        let options = WalOptions {
            segment_bytes,
            ..options()
        };
        assert_eq!(options.validate().is_ok(), is_legal, "{segment_bytes}");
    }
}

#[test]
fn an_invalid_segment_size_is_refused_with_the_valid_range() {
    let options = WalOptions {
        segment_bytes: 5_000,
        ..options()
    };
    let error = Wal::recover(new_store(), options).unwrap_err().to_string();
    assert!(
        error.contains("is 5000, expected 4096 to 4294967296"),
        "{error}"
    );
}

#[test]
fn creating_a_store_over_an_existing_one_is_refused() {
    let mut disk = new_store();
    let (wal, _) = open(&disk);
    let identity = wal.identity();
    drop(wal);
    let error = Wal::create(&mut disk, identity, &Configuration::default()).unwrap_err();
    assert!(matches!(error, RecoveryError::Exists { .. }), "{error}");
}

/// The folder contains the remains of an earlier store that was only partly created or removed.
#[test]
fn a_new_store_removes_only_the_remains_of_an_earlier_one() {
    let mut disk = MemoryDisk::new();
    for name in [
        "fresh",
        "lock",
        "notes.txt",
        "snapshot-00000000000000000009-00000000000000000002.part",
        "snapshot-00000000000000000009-00000000000000000002.taking",
        "spare",
        "spare-00000000000000000003",
    ] {
        disk.set_file(name, vec![7; 100]);
    }
    let identity = open(&new_store()).0.identity();
    Wal::create(&mut disk, identity, &Configuration::default()).unwrap();
    assert_eq!(
        disk.names(),
        ["00000000000000000001.wal", "lock", "notes.txt"]
    );
}

/// The power fails while segments are deleted, and a directory may lose names in any order. Only the segments of the
/// new store know the ID of the old one; without them, the old segments look foreign.
#[test]
fn segments_of_former_stores_may_be_deleted_in_any_order() {
    let disk = WatchedDisk::new(new_store());
    let (mut wal, _) = Wal::recover(disk.clone(), options()).unwrap();
    for index in 1..=20 {
        let mut next = persist(1, entries(1, index..=index, 400));
        if index == 10 {
            let mut identity = wal.identity();
            identity.member.store = StorageId(0xa2);
            next.identity = Some(Box::new(identity));
        }
        wal.append(&next).unwrap();
    }
    wal.sync().unwrap();
    let before = disk.disk.image();
    wal.wipe(StorageId(0xa3)).unwrap();
    // The power failed before any segment was deleted, so the next start deletes them.
    let cut_short = disk.disk.image();
    for name in before.names().iter().filter(|name| name.ends_with(".wal")) {
        cut_short.set_file(name, before.file(name).unwrap());
    }
    let restarted = WatchedDisk::new(cut_short);
    drop(Wal::recover(restarted.clone(), options()).unwrap());
    for disk in [disk, restarted] {
        let images = disk.take_seen().images;
        assert!(images.len() > 4, "{} images", images.len());
        for image in images {
            let (wal, _) = open(&image);
            assert_eq!(wal.identity().member.store, StorageId(0xa3));
        }
    }
}

/// Regression: payloads that look like records made recovery extremely slow.
#[test]
fn payloads_that_look_like_records_do_not_confuse_recovery() {
    let disk = new_store();
    let large = WalOptions {
        segment_bytes: 4 << 20,
        ..options()
    };
    let (mut wal, _) = Wal::recover(disk.clone(), large).unwrap();
    let mut forged = vec![0; 32];
    forged[4..8].copy_from_slice(&(1_u32 << 20).to_le_bytes());
    forged[12] = 2;
    forged[16] = 4;
    forged[20..24].copy_from_slice(&[251, 0, 16, 0]);
    let payload = Bytes::from(forged.repeat(64 << 10));
    let mut entries = entries(1, 1..=2, 16);
    entries[1].payload = Payload::Command(payload);
    wal.append(&persist(1, vec![entries[0].clone()])).unwrap();
    wal.sync().unwrap();
    wal.append(&persist(1, vec![entries[1].clone()])).unwrap();
    wal.write().unwrap();
    // The record is torn: its beginning is lost, its payload survived.
    let name = disk
        .names()
        .into_iter()
        .rfind(|n| n.ends_with(".wal"))
        .unwrap();
    let mut bytes = disk.file(&name).unwrap();
    let at = bytes
        .windows(32)
        .position(|window| window == forged)
        .unwrap();
    bytes[at - 40..at].fill(0);
    drop(wal);
    disk.set_file(&name, bytes);
    let (_, restored) = Wal::recover(disk, large).unwrap();
    assert_eq!(restored.terms.last().index, Index(1));
}

#[test]
fn no_write_succeeds_after_a_failed_sync() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    disk.fail_next_sync();
    wal.append(&persist(1, entries(1, 1..=1, 100))).unwrap();
    let cause = wal.sync().unwrap_err();
    assert!(wal.has_failed());
    assert_eq!(wal.sync().unwrap_err(), cause);
    let refused = wal.append(&persist(1, entries(1, 2..=2, 100)));
    assert_eq!(refused.unwrap_err(), cause);
}

#[test]
fn configurations_survive_rotation_and_truncation() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    let configuration = |n: u128| {
        Arc::new(Configuration::of_voters([Member {
            node: NodeId(1),
            store: StorageId(n),
        }]))
    };
    let change = |term: u64, index: u64, n| Entry {
        payload: Payload::Configuration(configuration(n)),
        ..entry(term, index, 16)
    };
    wal.append(&persist(
        1,
        vec![change(1, 1, 1), change(1, 2, 2), change(1, 3, 3)],
    ))
    .unwrap();
    for index in 4..40 {
        wal.append(&persist(1, entries(1, index..=index, 400)))
            .unwrap();
    }
    wal.append(&persist(2, vec![change(2, 3, 9)])).unwrap();
    wal.sync().unwrap();
    assert!(
        wal.stats().segments > 0,
        "the log was long enough to rotate"
    );
    drop(wal);
    let (_, restored) = open(&disk);
    let expected = vec![
        (Index(1), configuration(1)),
        (Index(2), configuration(2)),
        (Index(3), configuration(9)),
    ];
    assert_eq!(restored.configurations, expected);
}

#[test]
fn a_truncation_within_a_segment_keeps_only_the_configurations_before_it() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    let configuration = Arc::new(Configuration::of_voters([MEMBER]));
    let changes = [1, 2, 3].map(|index| Entry {
        payload: Payload::Configuration(configuration.clone()),
        ..entry(1, index, 16)
    });
    wal.append(&persist(1, changes.into())).unwrap();
    wal.append(&persist(2, entries(2, 2..=3, 16))).unwrap();
    wal.close().unwrap();
    let (_, restored) = open(&disk);
    assert_eq!(restored.configurations, [(Index(1), configuration)]);
}
