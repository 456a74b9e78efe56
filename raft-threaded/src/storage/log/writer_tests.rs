//! Tests of the idle marker, with a disk in memory.

use std::sync::Arc;

use raft_core::wal::{RecoveryError, WalOptions};
use raft_core::{CompactLog, Configuration, Persist, SnapshotMark, SnapshotMeta, Term};
use rustix::io::Errno;

use super::*;
use crate::base::fixtures::{empty_write, entry_id, noop};
use crate::base::inbox::silent;
use crate::storage::disk::memory::MemoryDisk;

const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 64 << 10,
    tail_bytes_max: 64 << 10,
};

/// Returns the name and the content of the current segment.
fn current(disk: &mut MemoryDisk) -> (String, Vec<u8>) {
    let names = disk.list().unwrap().into_iter();
    let name = names.filter(|name| name.ends_with(".wal")).max().unwrap();
    let file = disk.open(&name).unwrap();
    let length = disk.length(&file).unwrap();
    let mut bytes = vec![0; usize::try_from(length).unwrap()];
    disk.read_at(&file, 0, &mut bytes).unwrap();
    (name, bytes)
}

/// Runs the log until it has no more work, then lets it write the idle marker.
fn become_idle(log: &mut LogWork<MemoryDisk>) {
    while !log.lane.is_prepared() {
        assert!(log.work(), "a disk in memory does not fail");
    }
    log.rest();
}

/// Regression: a compaction overwrote the idle marker, but the log thread assumed that it was still there. Damage to
/// the record of the compaction was then taken for a torn tail. Damage to an idle log must always be detected.
#[test]
fn damage_to_a_compaction_is_detected_in_an_idle_log() {
    let mut disk = MemoryDisk::of_one_voter();
    let (wal, restored) = Wal::recover(disk.clone(), OPTIONS).unwrap();
    let (events, _inbox) = silent(64);
    let (_, nobody) = channel::bounded(0);
    let mut log = LogWork::new(wal, events, nobody);

    let configuration = Arc::new(Configuration::default());
    let taken = SnapshotMeta {
        id: entry_id(1, 2),
        term: Term(1),
        configured: entry_id(1, 1),
        configuration: Arc::clone(&configuration),
    };
    let entries = [1, 2].map(|index| noop(1, index));
    log.take(LogJob::Write(LogTask::Persist(Persist {
        entries: entries.into(),
        ..empty_write(1, &restored)
    })));
    log.take(LogJob::Write(LogTask::Persist(Persist {
        snapshot: Some(Box::new(SnapshotMark::Taken(taken))),
        ..empty_write(2, &restored)
    })));
    become_idle(&mut log);
    let (name, before) = current(&mut disk);

    log.take(LogJob::Write(LogTask::Compact(CompactLog {
        base: entry_id(1, 2),
        configured: entry_id(1, 1),
        configuration,
    })));
    assert!(log.work(), "a disk in memory does not fail");
    become_idle(&mut log);
    drop(log);

    let (same, after) = current(&mut disk);
    assert_eq!(name, same, "the compaction is in the same file");
    let written = before.iter().zip(&after).position(|(old, new)| old != new);
    let offset = written.expect("the compaction is written");
    let file = disk.open(&name).unwrap();
    disk.write_at(&file, offset as u64, &[!after[offset]])
        .unwrap();
    match Wal::recover(disk, OPTIONS) {
        Err(RecoveryError::Damaged { .. }) => {}
        Err(other) => panic!("expected an error about damage, got: {other}"),
        Ok(_) => panic!("damage to an idle log was taken for a torn tail"),
    }
}

/// A server stopped after ten seconds without descriptors, if its log had to read an old segment.
#[test]
fn only_a_shortage_is_retried_without_a_time_limit() {
    for (errno, expected) in [
        (Errno::MFILE, true),
        (Errno::NFILE, true),
        (Errno::ACCESS, false),
    ] {
        let failure = DiskError::Failed {
            operation: "opening",
            name: "a segment".to_string(),
            message: std::io::Error::from(errno).to_string(),
        };
        let since = clock::now();
        assert_eq!(
            may_retry_at(since + RETRY_TIMEOUT, &mut Some(since), &failure),
            expected
        );
    }
}
