//! Large batches, and many writes on a disk without a free block.

use raft_core::Payload;
use raft_core::wal::SharedWalOptions;

use super::host_of;
use super::model::{Host, new_disk};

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
