//! Errors of the system that are not damage: too many open files, or a disk that reports late that it is full.

use std::sync::atomic::Ordering;

use raft_core::wal::{Disk, DiskError, RecoveryError, Wal};
use raft_core::{Index, LogReadOutcome, ReadLog, ReadTicket};
use raft_sim::MemoryDisk;

use super::model::{Model, entries, new_store, open, options, persist};
use super::watched_disk::WatchedDisk;

/// Returns a log of twelve entries in several segments.
fn log() -> (MemoryDisk, Wal<MemoryDisk>) {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    append(&mut wal, 1..=12).unwrap();
    (disk, wal)
}

fn append(
    wal: &mut Wal<impl Disk>,
    mut indices: core::ops::RangeInclusive<u64>,
) -> Result<(), DiskError> {
    indices.try_for_each(|index| {
        wal.append(&persist(1, entries(1, index..=index, 1_000)))?;
        wal.sync()
    })
}

fn check_entries(disk: &MemoryDisk, count: usize) {
    let (mut wal, restored) = open(disk);
    let shown = Model::shown_by(&mut wal, &restored);
    assert_eq!(shown.log, entries(1, 1..=count as u64, 1_000));
}

/// Regression: a leader that temporarily could not open a segment reported its log as damaged and halted.
#[test]
fn entries_are_read_again_after_a_temporary_file_error() {
    let (disk, mut wal) = log();
    let request = ReadLog {
        ticket: ReadTicket(1),
        from: Index(1),
        to: Index(12),
        bytes_max: u64::MAX,
    };
    for attempts in 0..10 {
        disk.set_refusing(Some(attempts));
        let error = wal.try_read(&request).unwrap_err();
        assert!(matches!(error, DiskError::Failed { .. }), "{error}");
        let read = wal.try_read(&request).unwrap();
        assert!(matches!(&read, LogReadOutcome::Entries(found) if found.len() == 12));
    }
}

#[test]
fn a_failed_start_reports_the_disk_error_and_loses_nothing() {
    let (disk, wal) = log();
    drop(wal);
    let mut refused = 0;
    for attempts in 0.. {
        let image = disk.image();
        image.set_refusing(Some(attempts));
        match Wal::recover(image.clone(), options()) {
            Ok(_) if refused > 0 => break,
            Ok(_) => panic!("the first attempt is not refused"),
            Err(RecoveryError::Disk(DiskError::Failed { .. })) => refused += 1,
            Err(error) => panic!("{error}"),
        }
        check_entries(&image, 12);
    }
    assert!(refused > 5, "{refused} attempts were refused");
}

#[test]
fn a_log_continues_after_a_new_file_was_refused() {
    let (disk, mut wal) = log();
    let mut refused = 0;
    for index in 13..=40 {
        disk.set_refusing(Some(0));
        while let Err(error) = append(&mut wal, index..=index) {
            assert!(matches!(error, DiskError::Failed { .. }), "{error}");
            assert!(!wal.has_failed(), "{error}");
            refused += 1;
        }
    }
    assert!(refused > 2, "{refused} attempts were refused");
    drop(wal);
    disk.set_refusing(None);
    check_entries(&disk, 40);
}

/// Listing a directory needs a file descriptor, too.
#[test]
fn a_log_continues_while_its_directory_cannot_be_listed() {
    let watched = WatchedDisk::new(new_store());
    let (mut wal, _) = Wal::recover(watched.clone(), options()).unwrap();
    watched.refuses_lists.store(true, Ordering::Relaxed);
    append(&mut wal, 1..=40).unwrap();
    drop(wal);
    check_entries(&watched.disk, 40);
}

/// Many file systems become read-only after a device error.
#[test]
fn a_read_only_disk_refuses_writes_and_keeps_the_log_intact() {
    let (disk, mut wal) = log();
    disk.set_read_only(true);
    let refused = append(&mut wal, 13..=13).unwrap_err();
    assert!(matches!(refused, DiskError::Failed { .. }), "{refused}");
    drop(wal);
    let files = || -> Vec<_> {
        let names = disk.names().into_iter();
        names.map(|name| (disk.file(&name), name)).collect()
    };
    let before = files();
    match Wal::recover(disk.clone(), options()) {
        Err(RecoveryError::Disk(error)) => {
            assert!(error.to_string().contains("read-only"), "{error}");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(files(), before);
    disk.set_read_only(false);
    check_entries(&disk, 12);
}

/// Network file systems, quotas and delayed allocation report this only at the sync. Regression: a node halted because
/// of a spare file, and could not restart.
#[test]
fn a_disk_that_reports_full_only_at_the_sync_loses_nothing() {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    disk.set_late(true);
    disk.set_capacity(Some(40 << 10));
    let mut index = 1;
    while append(&mut wal, index..=index).is_ok() {
        index += 1;
    }
    assert!(index > 5, "it is full after {index} entries");
    let again = wal.sync().and_then(|()| append(&mut wal, index..=index));
    assert!(matches!(again, Err(DiskError::Full { .. })), "{again:?}");
    let image = disk.image();
    image.lose_power(0);
    check_entries(&image, usize::try_from(index - 1).unwrap());

    disk.set_capacity(None);
    append(&mut wal, index..=60).unwrap();
    disk.lose_power(0);
    drop(wal);
    check_entries(&disk, 60);
}

/// A write larger than a segment makes its file grow.
#[test]
fn a_write_is_repeated_after_a_sync_on_a_full_disk() {
    let (disk, mut wal) = log();
    while wal.maintain().unwrap() {}
    disk.set_late(true);
    disk.set_capacity(Some(disk.used()));
    let large = persist(1, entries(1, 13..=13, 30_000));
    let refused = wal.append(&large).unwrap_err();
    assert!(matches!(refused, DiskError::Full { .. }), "{refused}");
    // The space is taken between the append and the sync.
    disk.set_capacity(None);
    wal.append(&large).unwrap();
    disk.set_capacity(Some(disk.used()));
    for _ in 0..3 {
        let full = wal.sync().unwrap_err();
        assert!(matches!(full, DiskError::Full { .. }), "{full}");
    }
    disk.set_capacity(None);
    wal.sync().unwrap();
    drop(wal);
    disk.lose_power(0);
    assert_eq!(open(&disk).1.terms.last().index, Index(13));
}

/// Regression: the newest file was moved while a node ran. The node went on, and could not start again.
#[test]
fn a_log_stops_at_the_next_segment_if_a_file_was_moved() {
    for place in 0..2 {
        let (mut disk, mut wal) = log();
        let names = disk.names().into_iter();
        let mut segments: Vec<String> = names.filter(|name| name.ends_with(".wal")).collect();
        segments.sort();
        let name = &segments[place * (segments.len() - 1)];
        disk.rename(name, "moved").unwrap();
        let mut count = 12;
        let error = loop {
            match append(&mut wal, count + 1..=count + 1) {
                Ok(()) => count += 1,
                Err(error) => break error,
            }
        };
        let expected = DiskError::NotFound { name: name.clone() };
        assert_eq!(error, expected);
        drop(wal);
        // A start cannot know that there was a newer file.
        if place == 0 {
            let damage = Wal::recover(disk.image(), options()).err().unwrap();
            assert!(damage.to_string().contains("put it back"), "{damage}");
        }
        disk.rename("moved", name).unwrap();
        check_entries(&disk, count as usize);
    }
}
