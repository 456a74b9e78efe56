//! Snapshot files on a disk that loses unsynced data, tears writes, fills up and loses power.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::sync::Arc;

use raft_core::replica::{ImageError, Serde, Sink, Source};
use raft_core::wal::{Disk, DiskError, RecoveryError, SnapshotError, SnapshotStore, Wal};
use raft_core::{
    ClusterId, Configuration, EntryId, GroupId, Identity, Index, Member, NodeId, SnapshotMeta,
    StorageId, Term,
};
use raft_sim::MemoryDisk;

const MEMBER: Member = Member {
    node: NodeId(1),
    store: StorageId(0xa1),
};

/// More than two blocks.
const LARGE: usize = 150_000;

fn id(term: u64, index: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: Index(index),
    }
}

fn meta(term: u64, index: u64) -> SnapshotMeta {
    SnapshotMeta {
        term: Term(9),
        id: id(term, index),
        configured: id(1, 1),
        configuration: Arc::new(Configuration::of_voters([MEMBER])),
    }
}

fn image(bytes: usize) -> Vec<u8> {
    (1..=251).cycle().take(bytes).collect()
}

/// Takes a snapshot of this size, in pieces that do not match the blocks.
fn take(
    store: &mut SnapshotStore<MemoryDisk>,
    meta: &SnapshotMeta,
    bytes: usize,
) -> Result<u64, SnapshotError> {
    store.take(meta, &mut |sink: &mut dyn Sink| {
        let image = image(bytes);
        image.chunks(1_000).try_for_each(|piece| sink.write(piece))
    })
}

fn read(store: &mut SnapshotStore<MemoryDisk>, id: EntryId) -> Result<Vec<u8>, SnapshotError> {
    let mut reader = store.read(id)?;
    let mut found = Vec::new();
    let mut buffer = [0; 777];
    loop {
        let count = reader.read(&mut buffer)?;
        if count == 0 {
            break;
        }
        found.extend_from_slice(&buffer[..count]);
    }
    reader.finish()?;
    Ok(found)
}

fn open(disk: &MemoryDisk) -> SnapshotStore<MemoryDisk> {
    SnapshotStore::open(disk.clone()).unwrap()
}

fn coin(random: &mut u64) -> bool {
    *random = random
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    (*random >> 33).is_multiple_of(2)
}

/// Returns a disk with one large snapshot, and the bytes of its file.
fn taken() -> (MemoryDisk, Vec<u8>) {
    let disk = MemoryDisk::new();
    take(&mut open(&disk), &meta(2, 9), LARGE).unwrap();
    let name = disk.names().pop().unwrap();
    let bytes = disk.file(&name).unwrap();
    (disk, bytes)
}

/// Receives the missing part of a snapshot, in pieces of this size.
fn receive(
    store: &mut SnapshotStore<MemoryDisk>,
    bytes: &[u8],
    piece: usize,
) -> Result<SnapshotMeta, SnapshotError> {
    let mut at = store.begin_receive(id(2, 9), bytes.len() as u64)?;
    while at < bytes.len() as u64 {
        let from = usize::try_from(at).unwrap();
        let to = bytes.len().min(from + piece);
        at = store.receive(id(2, 9), at, &bytes[from..to])?;
    }
    store.finish_receive(id(2, 9))
}

#[test]
fn a_snapshot_of_any_size_can_be_read_back() {
    for bytes in [0, 1, 999, 65_535, 65_536, 65_537, 131_072, 200_000] {
        let disk = MemoryDisk::new();
        let total = take(&mut open(&disk), &meta(2, 9), bytes).unwrap();
        disk.lose_power(0);
        let mut store = open(&disk);
        assert_eq!(store.length(id(2, 9)), Ok(total));
        assert_eq!(store.latest(), Ok(Some(meta(2, 9))));
        assert_eq!(read(&mut store, id(2, 9)), Ok(image(bytes)));
        assert_eq!(store.read(id(2, 9)).unwrap().meta(), &meta(2, 9));
    }
}

#[test]
fn snapshots_are_ordered_by_index_and_removed_unless_retained() {
    let disk = MemoryDisk::new();
    let mut store = open(&disk);
    for (term, index) in [(2, 9), (3, 100), (2, 10)] {
        take(&mut store, &meta(term, index), 10).unwrap();
    }
    let metas = vec![meta(2, 9), meta(2, 10), meta(3, 100)];
    assert_eq!(store.metas(), Ok(metas));
    assert_eq!(store.latest(), Ok(Some(meta(3, 100))));
    store.retain(&[id(2, 10)]).unwrap();
    disk.lose_power(0);
    assert_eq!(open(&disk).metas(), Ok(vec![meta(2, 10)]));
    let gone = open(&disk).read(id(3, 100)).map(|_| ());
    assert!(
        matches!(gone, Err(SnapshotError::Missing { .. })),
        "{gone:?}"
    );
}

/// A snapshot file gets its name only when it is complete and durable (S62).
#[test]
fn a_power_loss_at_any_operation_leaves_no_partial_snapshot() {
    for seed in 0..4_u64 {
        for cut in 0.. {
            let disk = MemoryDisk::new();
            let mut store = open(&disk);
            take(&mut store, &meta(1, 5), 1_000).unwrap();
            disk.turn_off_after(disk.operations() + cut);
            let done = take(&mut store, &meta(2, 9), LARGE).is_ok();
            let mut random = seed * 1_009 + cut;
            disk.lose_power_where(|| coin(&mut random));
            let mut store = open(&disk);
            assert_eq!(read(&mut store, id(1, 5)), Ok(image(1_000)));
            if done || store.metas().unwrap().len() == 2 {
                assert_eq!(read(&mut store, id(2, 9)), Ok(image(LARGE)));
            }
            assert!(disk.names().iter().all(|name| name.ends_with(".snap")));
            if done {
                break;
            }
        }
    }
}

#[test]
fn a_snapshot_that_fails_leaves_no_files() {
    let disk = MemoryDisk::new();
    let mut store = open(&disk);
    take(&mut store, &meta(1, 5), 1_000).unwrap();
    let used = disk.used();
    disk.set_capacity(Some(used + 100_000));
    let full = take(&mut store, &meta(2, 9), LARGE);
    assert!(matches!(full, Err(SnapshotError::Full { .. })), "{full:?}");
    assert_eq!(disk.used(), used);
    // An error of the state machine, then an error of the sink that the state machine ignores.
    let given_up = store.take(&meta(2, 9), &mut |_| {
        Err(ImageError::Malformed("of no use".to_string()))
    });
    assert!(
        matches!(given_up, Err(SnapshotError::Image(_))),
        "{given_up:?}"
    );
    let ignored = store.take(&meta(2, 9), &mut |sink| {
        let _ = sink.write(&image(LARGE));
        Ok(())
    });
    assert!(
        matches!(ignored, Err(SnapshotError::Full { .. })),
        "{ignored:?}"
    );
    assert_eq!(store.metas(), Ok(vec![meta(1, 5)]));
    assert_eq!(disk.used(), used);
}

#[test]
fn no_snapshot_exists_after_a_failed_sync() {
    let disk = MemoryDisk::new();
    let mut store = open(&disk);
    disk.fail_next_sync();
    let failed = take(&mut store, &meta(2, 9), 1_000);
    assert!(matches!(
        failed,
        Err(SnapshotError::Disk(DiskError::Failed { .. }))
    ));
    assert_eq!(store.metas(), Ok(vec![]));
}

#[test]
fn every_flipped_bit_and_changed_length_is_detected() {
    let disk = MemoryDisk::new();
    take(&mut open(&disk), &meta(2, 9), 200).unwrap();
    let name = disk.names().pop().unwrap();
    let bytes = disk.file(&name).unwrap();
    let mut images = Vec::new();
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        images.push(flipped);
    }
    images.extend((0..bytes.len()).map(|cut| bytes[..cut].to_vec()));
    images.push([&bytes[..], &[0]].concat());
    for damaged in images {
        disk.set_file(&name, damaged.clone());
        let mut store = open(&disk);
        let found = read(&mut store, id(2, 9));
        assert!(found.is_err(), "{found:?}");
        // The receiver detects the damage too.
        let received = receive(&mut open(&MemoryDisk::new()), &damaged, 100);
        assert!(
            matches!(
                received,
                Err(SnapshotError::Damaged { .. } | SnapshotError::Version { .. })
            ),
            "{received:?}"
        );
    }
}

/// A state machine sees only the text of the error.
#[test]
fn damage_found_while_reading_an_image_names_the_file() {
    let (disk, _) = taken();
    let name = disk.names().remove(0);
    disk.flip(&name, 8 * 1_000);
    let found = open(&disk).image::<Serde<Vec<u8>>>(id(2, 9));
    let found = found.map(|_| ());
    assert!(
        matches!(&found, Err(SnapshotError::Damaged { file, .. }) if *file == name),
        "{found:?}"
    );
}

#[test]
fn a_file_of_another_version_is_distinguished_from_damage() {
    let (disk, _) = taken();
    let name = disk.names().remove(0);
    for (place, version, codec) in [(8, 3, 1), (10, 1, 3)] {
        let disk = disk.image();
        disk.flip(&name, 8 * place + 1);
        let damaged = open(&disk).latest();
        assert!(
            matches!(damaged, Err(SnapshotError::Damaged { .. })),
            "{damaged:?}"
        );
        // Update the checksum, as another version would have written it.
        let mut bytes = disk.file(&name).unwrap();
        let meta = u32::from_le_bytes(bytes[12..16].try_into().unwrap()) as usize;
        let covered = [&bytes[..20], &bytes[24..24 + meta]].concat();
        bytes[20..24].copy_from_slice(&crc32fast::hash(&covered).to_le_bytes());
        disk.set_file(&name, bytes);
        let file = name.clone();
        assert_eq!(
            open(&disk).latest(),
            Err(SnapshotError::Version {
                file,
                version,
                codec
            })
        );
    }
}

#[test]
fn the_debug_output_of_a_reader_shows_file_and_position() {
    let (disk, _) = taken();
    let mut store = open(&disk);
    let mut reader = store.read(id(2, 9)).unwrap();
    reader.read(&mut [0; 70_000]).unwrap();
    let shown = format!("{reader:?}");
    assert!(shown.contains(&disk.names()[0]), "{shown:.500}");
    assert!(shown.contains("number: 2"), "{shown:.500}");
}

#[test]
fn a_snapshot_sent_in_chunks_arrives_complete() {
    let (disk, bytes) = taken();
    let mut from = open(&disk);
    let disk = MemoryDisk::new();
    let mut to = open(&disk);
    let total = from.chunk(id(2, 9), 0, 0).unwrap().total;
    let mut at = to.begin_receive(id(2, 9), total).unwrap();
    while at < total {
        let chunk = from.chunk(id(2, 9), at, 7_001).unwrap();
        assert_eq!(chunk.total, total);
        // Sent twice, as a network may do.
        to.receive(id(2, 9), at, &chunk.bytes).unwrap();
        at = to.receive(id(2, 9), at, &chunk.bytes).unwrap();
    }
    assert_eq!(from.chunk(id(2, 9), total, 7_001).unwrap().bytes.len(), 0);
    assert_eq!(to.finish_receive(id(2, 9)), Ok(meta(2, 9)));
    disk.lose_power(0);
    assert_eq!(read(&mut open(&disk), id(2, 9)), Ok(image(LARGE)));
    assert_eq!(disk.file(&disk.names()[0]), Some(bytes));
}

/// Regression: a node sent its damaged snapshot again and again, and new nodes never got the data.
#[test]
fn a_chunk_of_a_damaged_file_is_not_sent() {
    // With the last size, the trailer begins before the end of a full block and ends after it.
    for size in [0, 10, 65_536, LARGE, 2 * 65_536 - 5] {
        let disk = MemoryDisk::new();
        let total = take(&mut open(&disk), &meta(2, 9), size).unwrap();
        let name = disk.names().pop().unwrap();
        let chunks = |length: u64| {
            let mut store = open(&disk);
            let chunks = (0..total).step_by(usize::try_from(length).unwrap());
            let refused = chunks.filter(|at| {
                let chunk = store.chunk(id(2, 9), *at, length);
                assert!(matches!(chunk, Ok(_) | Err(SnapshotError::Damaged { .. })));
                chunk.is_err()
            });
            refused.collect::<Vec<u64>>()
        };
        for length in [5_000, 70_000, total] {
            assert!(chunks(length).is_empty(), "{size}");
            for byte in (0..total).step_by(9_973).chain(total - 20..total) {
                disk.flip(&name, byte * 8);
                let within = byte / length * length;
                assert!(chunks(length).contains(&within), "{size}: byte {byte}");
                disk.flip(&name, byte * 8);
            }
        }
    }
}

#[test]
fn chunks_out_of_place_are_refused() {
    let mut store = open(&MemoryDisk::new());
    let none = store.receive(id(2, 9), 0, &[1]);
    assert!(matches!(none, Err(SnapshotError::NotReceiving { .. })));
    store.begin_receive(id(2, 9), 10).unwrap();
    store.receive(id(2, 9), 0, &[1, 2, 3]).unwrap();
    let gap = store.receive(id(2, 9), 4, &[1]);
    let (expected, found) = (3, 4);
    assert_eq!(gap, Err(SnapshotError::OutOfPlace { expected, found }));
    let long = store.receive(id(2, 9), 3, &[0; 8]);
    let (expected, found) = (10, 11);
    assert_eq!(long, Err(SnapshotError::Length { expected, found }));
    let early = store.finish_receive(id(2, 9));
    let (expected, found) = (10, 3);
    assert_eq!(early, Err(SnapshotError::Length { expected, found }));
    let other = store.receive(id(3, 9), 3, &[1]);
    assert!(matches!(other, Err(SnapshotError::NotReceiving { .. })));
}

/// The power fails at every operation of the transfer, and any part of the data survives. The transfer must resume
/// without wrong bytes, and not from the beginning if the first block survived.
#[test]
fn a_transfer_resumes_after_a_power_loss_at_any_operation() {
    let (_, bytes) = taken();
    let mut resumed = 0;
    for seed in 0..4_u64 {
        for cut in 0.. {
            let disk = MemoryDisk::new();
            disk.turn_off_after(cut);
            let done = receive(&mut open(&disk), &bytes, 10_000).is_ok();
            let mut random = seed * 1_009 + cut;
            disk.lose_power_where(|| coin(&mut random) || seed == 1);
            let mut store = open(&disk);
            if done {
                assert_eq!(read(&mut store, id(2, 9)), Ok(image(LARGE)));
                break;
            }
            let at = store.begin_receive(id(2, 9), bytes.len() as u64).unwrap();
            resumed += u64::from(at > 0);
            assert_eq!(receive(&mut store, &bytes, 10_000), Ok(meta(2, 9)));
            disk.lose_power(0);
            assert_eq!(read(&mut open(&disk), id(2, 9)), Ok(image(LARGE)));
        }
    }
    assert!(resumed > 10, "{resumed} transfers were resumed");
}

#[test]
fn a_transfer_resumes_after_the_last_complete_block() {
    let (_, bytes) = taken();
    let header = 24 + usize::from(bytes[12]);
    let block = 8 + 65_536;
    for whole in [0, header, header + block, header + 2 * block] {
        for here in [whole, whole + 1] {
            let disk = MemoryDisk::new();
            let mut store = open(&disk);
            let total = bytes.len() as u64;
            store.begin_receive(id(2, 9), total).unwrap();
            store.receive(id(2, 9), 0, &bytes[..here]).unwrap();
            let wanted = open(&disk).begin_receive(id(2, 9), total);
            assert_eq!(wanted, Ok(whole as u64), "{here} bytes were there");
        }
    }
}

/// A sync failed before the process died, so the page cache shows data that may not be on the device. The store writes
/// the data it reuses again.
#[test]
fn reused_data_of_a_transfer_is_written_again() {
    let (_, bytes) = taken();
    let disk = MemoryDisk::new();
    let mut store = open(&disk);
    let total = bytes.len() as u64;
    store.begin_receive(id(2, 9), total).unwrap();
    store.receive(id(2, 9), 0, &bytes[..140_000]).unwrap();
    drop(store);
    disk.clone().sync_directory().unwrap();
    let mut other = disk.clone();
    let name = disk.names().pop().unwrap();
    let file = other.open(&name).unwrap();
    disk.fail_next_sync();
    other.sync(&file).unwrap_err();
    let mut store = open(&disk);
    assert!(store.begin_receive(id(2, 9), total).unwrap() > 130_000);
    assert_eq!(receive(&mut store, &bytes, 10_000), Ok(meta(2, 9)));
    disk.lose_power(0);
    assert_eq!(read(&mut open(&disk), id(2, 9)), Ok(image(LARGE)));
}

#[test]
fn a_transfer_of_another_snapshot_or_file_starts_again() {
    let (_, bytes) = taken();
    let total = bytes.len() as u64;
    let disk = MemoryDisk::new();
    let mut store = open(&disk);
    store.begin_receive(id(2, 9), total).unwrap();
    store.receive(id(2, 9), 0, &bytes[..100_000]).unwrap();
    assert_eq!(store.begin_receive(id(2, 9), total), Ok(100_000));
    assert_eq!(store.begin_receive(id(2, 9), total + 1), Ok(0));
    store.receive(id(2, 9), 0, &bytes[..100_000]).unwrap();
    assert_eq!(store.begin_receive(id(3, 10), 500), Ok(0));
    assert_eq!(disk.names().len(), 1, "{:?}", disk.names());
    // A newer installed snapshot makes the partial file useless.
    drop(store);
    let mut store = open(&disk);
    take(&mut store, &meta(4, 11), 10).unwrap();
    store.retain(&[id(4, 11)]).unwrap();
    assert_eq!(disk.names().len(), 1, "{:?}", disk.names());
}

#[test]
fn a_partial_snapshot_is_kept_while_it_may_be_needed() {
    let (_, bytes) = taken();
    let total = bytes.len() as u64;
    let disk = MemoryDisk::new();
    let mut store = open(&disk);
    take(&mut store, &meta(1, 5), 10).unwrap();
    take(&mut store, &meta(4, 11), 10).unwrap();
    store.begin_receive(id(2, 9), total).unwrap();
    store.receive(id(2, 9), 0, &bytes[..100_000]).unwrap();
    store.retain(&[id(1, 5), id(2, 9), id(4, 11)]).unwrap();
    let mut store = open(&disk);
    store.retain(&[id(1, 5)]).unwrap();
    assert!(store.begin_receive(id(2, 9), total).unwrap() > 0);
    assert_eq!(receive(&mut store, &bytes, 10_000), Ok(meta(2, 9)));
}

/// Regression: the partial file stayed until the next transfer, which may never happen.
#[test]
fn an_obsolete_transfer_leaves_no_file() {
    let (_, bytes) = taken();
    let disk = MemoryDisk::new();
    let mut store = open(&disk);
    take(&mut store, &meta(1, 5), 10).unwrap();
    store.begin_receive(id(2, 9), bytes.len() as u64).unwrap();
    store.receive(id(2, 9), 0, &bytes[..100_000]).unwrap();
    store.retain(&[id(1, 5)]).unwrap();
    assert_eq!(disk.names().len(), 1, "{:?}", disk.names());
    let late = store.receive(id(2, 9), 100_000, &bytes[100_000..]);
    assert!(matches!(late, Err(SnapshotError::NotReceiving { .. })));
    assert_eq!(receive(&mut store, &bytes, 10_000), Ok(meta(2, 9)));
}

/// Parts of two files of the same snapshot do not combine into a valid one.
#[test]
fn a_file_mixed_from_two_sources_is_refused_and_removed() {
    let (_, bytes) = taken();
    let disk = MemoryDisk::new();
    let mut other = open(&disk);
    let total = other.take(&meta(2, 9), &mut |sink| sink.write(&vec![9; LARGE]));
    assert_eq!(total, Ok(bytes.len() as u64));
    let foreign = other.chunk(id(2, 9), 0, 70_000).unwrap().bytes;
    let disk = MemoryDisk::new();
    let mut store = open(&disk);
    store.begin_receive(id(2, 9), bytes.len() as u64).unwrap();
    store.receive(id(2, 9), 0, &foreign).unwrap();
    store.receive(id(2, 9), 70_000, &bytes[70_000..]).unwrap();
    let error = store.finish_receive(id(2, 9)).unwrap_err().to_string();
    assert!(error.contains("expected block crc 0x"), "{error}");
    assert_eq!(disk.names().len(), 0);
    assert_eq!(receive(&mut store, &bytes, 50_000), Ok(meta(2, 9)));
}

/// Parts are checked as they arrive. If the first part is shorter than the header, the check happens at the end.
#[test]
fn every_byte_changed_in_transfer_is_detected() {
    let (_, bytes) = taken();
    let middle = (0..bytes.len()).step_by(2_999);
    for place in (0..200).chain(middle).chain(bytes.len() - 30..bytes.len()) {
        let mut damaged = bytes.clone();
        damaged[place] ^= 1;
        for part in [16, 50_000, bytes.len()] {
            if part == 16 && place % 50 != 0 {
                continue;
            }
            let mut store = open(&MemoryDisk::new());
            let done = receive(&mut store, &damaged, part);
            assert!(done.is_err(), "byte {place}, in parts of {part}: {done:?}");
        }
    }
}

/// Two nodes have files of the same snapshot with equal beginnings. The power failed while the longer one was received.
#[test]
fn remains_of_a_longer_file_are_detected_in_a_shorter_one() {
    let (_, longer) = taken();
    let from = MemoryDisk::new();
    let shorter = LARGE - 5_000;
    let taken = open(&from).take(&meta(2, 9), &mut |sink| {
        sink.write(&image(LARGE)[..shorter])
    });
    let shorter = from.file(&from.names()[0]).unwrap();
    assert_eq!(taken, Ok(shorter.len() as u64));
    let disk = MemoryDisk::new();
    let mut store = open(&disk);
    store.begin_receive(id(2, 9), longer.len() as u64).unwrap();
    let left = longer.len() - 100;
    store.receive(id(2, 9), 0, &longer[..left]).unwrap();
    disk.clone().sync_directory().unwrap();
    let mut store = open(&disk);
    let at = store.begin_receive(id(2, 9), shorter.len() as u64).unwrap();
    assert!(at > 0 && shorter.len() < left, "{at} of {left}");
    let error = receive(&mut store, &shorter, 10_000)
        .unwrap_err()
        .to_string();
    assert!(error.contains("the end of the file"), "{error}");
    assert_eq!(receive(&mut store, &shorter, 10_000), Ok(meta(2, 9)));
}

#[test]
fn a_transfer_that_fills_the_disk_frees_its_space() {
    let (_, bytes) = taken();
    let disk = MemoryDisk::new();
    let mut store = open(&disk);
    store.begin_receive(id(2, 9), bytes.len() as u64).unwrap();
    disk.set_capacity(Some(100_000));
    let full = receive(&mut store, &bytes, 10_000);
    assert!(matches!(full, Err(SnapshotError::Full { .. })), "{full:?}");
    assert_eq!(disk.used(), 0);
}

/// Regression: a node whose disk was too small received most of the snapshot again and again.
#[test]
fn a_snapshot_that_does_not_fit_is_refused_before_the_transfer() {
    let disk = MemoryDisk::new();
    disk.set_capacity(Some(100_000));
    let mut store = open(&disk);
    let full = store.begin_receive(id(2, 9), 100_001);
    assert!(matches!(full, Err(SnapshotError::Full { .. })), "{full:?}");
    assert_eq!(disk.used(), 0);
    assert_eq!(store.begin_receive(id(2, 9), 90_000), Ok(0));
}

#[test]
fn a_store_is_not_created_in_a_folder_with_snapshots() {
    let (mut disk, _) = taken();
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(1),
        member: MEMBER,
    };
    let error = Wal::create(&mut disk, identity, &Configuration::default()).unwrap_err();
    assert!(matches!(error, RecoveryError::Exists { .. }), "{error}");
}
