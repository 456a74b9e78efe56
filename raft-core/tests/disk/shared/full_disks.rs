//! Large batches, and many writes on a disk without a free block.

use raft_core::Payload;
use raft_core::wal::{Disk, SharedWalOptions};
use raft_sim::MemoryDisk;

use super::model::{Host, SEGMENT, new_disk};
use super::{host_of, newest_segment_bytes, segment_names};

fn with_segments(segment_bytes: u64) -> SharedWalOptions {
    let mut options = SharedWalOptions::default();
    options.segment_bytes = segment_bytes;
    options
}

/// Regression: the log kept a copy of up to a whole segment in memory.
#[test]
fn a_large_batch_is_synced_in_bounded_parts() {
    let mut host = Host::start_with(&new_disk(), with_segments(16 << 20)).unwrap();
    host.open(0);
    host.append(0, 0, 1, 1 << 20);
    host.settle();
    let before = host.wal.stats().syncs;
    (0..12).for_each(|_| host.append(0, 0, 1, 1 << 20));
    host.settle();
    assert_eq!(host.wal.stats().syncs - before, 2);
}

/// Regression: merging the writes lost the installation. The entries left a gap, and the log panicked.
#[test]
fn a_waiting_installation_outlasts_a_later_snapshot_and_a_truncation() {
    let disk = new_disk();
    let mut host = host_of(&disk, 64, 1);
    disk.set_capacity(Some(0));
    while host.full.is_empty() {
        host.vote(0);
        host.settle();
    }
    host.install(0, 20, 3);
    host.take_snapshot(0, 2);
    host.append(0, 1, 1, 10);
    host.settle();
    disk.set_capacity(None);
    host.settle();
    assert!(host.is_durable(0));
    host.check(&Host::start(&disk, 64).unwrap());
}

/// Returns after how many starts all groups have a leader, with a sync for each vote and first entry, if no space ever returns.
fn starts_with_leaders(segment_bytes: u64, groups: u64) -> usize {
    let disk = new_disk();
    disk.set_block_bytes(4 << 10);
    let start = || Host::start_with(&disk, with_segments(segment_bytes));
    let mut host = start().unwrap();
    (0..groups).for_each(|group| host.open(group));
    host.settle();
    disk.set_capacity(Some(0));
    let elects = |host: &mut Host, group| {
        host.vote(group);
        host.settle();
        host.append_payloads(group, vec![Payload::Noop]);
        host.settle();
        host.is_durable(group)
    };
    let has_leaders =
        |_: &u32| start().is_ok_and(|mut host| (0..groups).all(|group| elects(&mut host, group)));
    (0..20).take_while(has_leaders).count()
}

/// With segments of 8 MiB, the files of the reserve have their default size.
#[test]
fn each_file_of_the_reserve_covers_a_start_and_the_stated_elections() {
    let cases = [(8 << 20, 90), (8 << 20, 150), (1 << 20, 15), (1 << 20, 30)];
    let starts = cases.map(|(segment_bytes, groups)| starts_with_leaders(segment_bytes, groups));
    assert_eq!(starts, [8, 3, 8, 3]);
}

/// Returns a host with one group, whose own files have filled the disk, and which writes to a file of the reserve.
fn host_in_reserve(disk: &MemoryDisk) -> Host {
    let mut host = host_of(disk, 1_000, 1);
    // These entries keep the oldest segment, so no space becomes free.
    host.append(0, 0, 1, 3_000);
    host.settle();
    disk.set_capacity(Some(disk.used()));
    let reserve_bytes = host.wal.space().reserve_bytes;
    let takes_reserve = |_| {
        host.vote(0);
        host.settle();
        host.wal.space().reserve_bytes < reserve_bytes
    };
    assert!((0..100).any(takes_reserve));
    host
}

/// Each sync takes a block, and the whole reserve has 256 of them.
#[test]
fn votes_do_not_use_up_the_reserve_if_no_other_program_takes_space() {
    let disk = new_disk();
    let mut host = host_in_reserve(&disk);
    for vote in 0..300 {
        host.vote(0);
        host.settle();
        assert!(host.is_durable(0), "vote {vote}");
    }
    host.check(&Host::start(&disk, 1_000).unwrap());
}

#[test]
fn votes_return_to_whole_segments_when_the_disk_has_space_again() {
    let disk = new_disk();
    drop(host_in_reserve(&disk));
    let mut host = Host::start(&disk, 1_000).unwrap();
    assert_ne!(newest_segment_bytes(&disk), SEGMENT);
    disk.set_capacity(None);
    for _ in 0..40 {
        host.vote(0);
        host.settle();
    }
    assert_eq!(newest_segment_bytes(&disk), SEGMENT);
}

#[test]
fn a_segment_from_the_reserve_that_is_full_of_retained_entries_is_not_rewritten() {
    let disk = new_disk();
    let mut host = host_in_reserve(&disk);
    let files_before = segment_names(&disk).len();
    let begun_before = host.wal.stats().segments;
    for _ in 0..200 {
        host.append_payloads(0, vec![Payload::Noop]);
    }
    host.settle();
    assert!(host.is_durable(0));
    assert_eq!(host.wal.stats().segments, begun_before + 1);
    assert_eq!(segment_names(&disk).len(), files_before + 1);
}

#[test]
fn a_start_on_a_full_disk_replaces_the_newest_segment() {
    let disk = new_disk();
    let host = host_in_reserve(&disk);
    let names = segment_names(&disk);
    disk.set_capacity(Some(0));

    let next = Host::start(&disk, 1_000).unwrap();
    host.check(&next);
    assert_eq!(segment_names(&disk), names);
    let space = next.wal.space();
    assert_eq!(space.file_bytes + space.reserve_bytes, disk.used());
}

/// Without a reserve, a start on a full disk makes a segment that is just large enough for the records that it copies.
#[test]
fn a_record_that_ends_with_its_segment_is_readable() {
    // Records are aligned to eight bytes, so one of these ends with a block.
    for bytes in (0..512).step_by(8) {
        let disk = new_disk();
        let mut host = Host::start(&disk, 64).unwrap();
        host.open(0);
        host.append(0, 0, 1, bytes);
        host.sync().unwrap();
        disk.set_capacity(Some(disk.used() + SEGMENT / 4));
        host.check(&Host::start(&disk, 64).unwrap());
    }
}

/// A file system that copies on write needs space even for a write into a segment that was filled with zeros.
#[test]
fn replicas_are_told_when_the_disk_refuses_a_write_within_a_segment() {
    let mut disk = new_disk();
    let mut host = host_of(&disk, 64, 2);
    let name = segment_names(&disk).pop().unwrap();
    let bytes = disk.file(&name).unwrap();
    let file = disk.open(&name).unwrap();

    // Without its unused blocks, the file has to grow for the next write.
    let last_used = bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64;
    let used_bytes = (last_used + 1).next_multiple_of(disk.block_bytes());
    disk.set_length(&file, used_bytes).unwrap();
    disk.set_capacity(Some(0));
    host.vote(0);
    host.settle();
    assert_eq!(host.full, [0].into());
    assert!(!host.is_durable(0));

    disk.set_capacity(None);
    disk.set_length(&file, bytes.len() as u64).unwrap();
    host.settle();
    assert!(host.is_durable(0) && host.full.is_empty());
    host.check(&Host::start(&disk, 64).unwrap());
}

#[test]
fn a_segment_from_the_reserve_with_few_retained_entries_is_replaced() {
    let disk = new_disk();
    let mut host = host_in_reserve(&disk);
    let names = segment_names(&disk);
    let begun_before = host.wal.stats().segments;
    host.append_payloads(0, vec![Payload::Noop]);
    for _ in 0..100 {
        host.vote(0);
        host.settle();
    }
    assert!(host.is_durable(0));
    assert!(host.wal.stats().segments > begun_before);
    assert_eq!(segment_names(&disk), names);
    host.check(&Host::start(&disk, 1_000).unwrap());
}

#[test]
fn an_urgent_record_that_exceeds_a_file_of_the_reserve_gets_the_space_of_others() {
    let disk = new_disk();
    let mut host = host_in_reserve(&disk);
    let reserve_file_bytes = newest_segment_bytes(&disk);
    disk.set_capacity(Some(disk.used()));
    host.append_payloads(0, vec![Payload::Noop; 2_000]);
    host.settle();
    assert!(host.is_durable(0));
    assert!(newest_segment_bytes(&disk) > reserve_file_bytes);
    host.check(&Host::start(&disk, 1_000).unwrap());
}
