//! The conditions under which cleaning copies entries and commands wait: at the size limit, and on a disk that is short of space.

use super::model::{Host, SEGMENT, new_disk};
use super::{file_bytes, host_of, segment_names};

/// The group whose entries keep the oldest segment.
const IDLE: u64 = 0;
/// The group whose entries become garbage.
const BUSY: u64 = 1;

/// A log far below its size limit, on a disk that has no space for another segment for commands.
struct Shortage {
    /// The number of records that the idle group retains. Each takes about 550 bytes.
    retained_records: u64,
    /// Whether several segments of compacted entries follow them.
    has_garbage: bool,
    free_bytes: u64,
}

impl Shortage {
    /// Returns a host that has started on this disk, and has done all work that it can.
    fn host(&self) -> Host {
        let disk = new_disk();
        let mut host = host_of(&disk, 1_000, 2);
        for _ in 0..self.retained_records {
            host.append(IDLE, 0, 1, 500);
        }
        if self.has_garbage {
            (0..12).for_each(|_| host.append(BUSY, 0, 1, 3_000));
            host.compact(BUSY, 0);
        }
        host.settle();
        host.wal.close().unwrap();

        let mut host = Host::start(&disk, 1_000).unwrap();
        disk.set_capacity(Some(disk.used() + self.free_bytes));
        host.settle();
        host
    }

    /// Checks that cleaning either ends the shortage or copies nothing.
    #[track_caller]
    fn check(&self, is_cleaned: bool) {
        let host = self.host();
        assert_eq!(host.wal.space().copied_bytes > 0, is_cleaned);
        assert_eq!(host.wal.is_delayed(), !is_cleaned);
    }
}

#[test]
fn a_tiny_log_is_copied_without_any_free_space() {
    let shortage = Shortage {
        retained_records: 1,
        has_garbage: true,
        free_bytes: 0,
    };
    shortage.check(true);
}

#[test]
fn a_copy_that_fits_into_the_current_segment_needs_no_space_for_another() {
    let shortage = Shortage {
        retained_records: 4,
        has_garbage: true,
        free_bytes: SEGMENT,
    };
    shortage.check(true);
}

#[test]
fn a_larger_copy_needs_space_for_its_segment_and_half_of_another() {
    let with_free = |free_bytes| Shortage {
        retained_records: 10,
        has_garbage: true,
        free_bytes,
    };
    with_free(SEGMENT * 3 / 2 - 1).check(false);
    with_free(SEGMENT * 3 / 2).check(true);
}

#[test]
fn a_log_without_garbage_is_not_copied() {
    let shortage = Shortage {
        retained_records: 20,
        has_garbage: false,
        free_bytes: 4 * SEGMENT,
    };
    shortage.check(false);
}

/// The free space is enough for the copy or for a snapshot of the same size, but not for both.
const SPACE_FOR_ONE: Shortage = Shortage {
    retained_records: 4,
    has_garbage: true,
    free_bytes: 3_000,
};

#[test]
fn a_copy_takes_the_space_of_snapshots_only_after_ten_requests_for_them() {
    let mut host = SPACE_FOR_ONE.host();
    host.append(BUSY, 0, 1, SEGMENT);
    for _ in 0..9 {
        host.round().unwrap();
    }
    assert_eq!(host.wal.space().copied_bytes, 0);

    for _ in 0..3 {
        host.settle();
    }
    assert!(host.wal.space().copied_bytes > 0);
    assert!(host.is_durable(BUSY));
}

#[test]
fn all_commands_wait_once_one_has_not_fitted_into_the_last_segment() {
    let mut host = SPACE_FOR_ONE.host();
    host.append(IDLE, 0, 1, 10);
    host.settle();
    assert!(host.is_durable(IDLE));

    host.append(BUSY, 0, 1, SEGMENT);
    host.append(IDLE, 0, 1, 10);
    host.settle();
    assert_eq!(host.full, [IDLE, BUSY].into());
}

#[test]
fn a_segment_for_commands_has_to_leave_space_for_two_more() {
    let is_delayed = |free_bytes| {
        let disk = new_disk();
        disk.set_reported_free(Some(free_bytes));
        host_of(&disk, 64, 1).wal.is_delayed()
    };
    assert!(is_delayed(3 * SEGMENT - 1));
    assert!(!is_delayed(3 * SEGMENT));
}

#[test]
fn copies_begin_only_above_the_size_limit_and_ask_for_another_round() {
    let disk = new_disk();
    let mut host = host_of(&disk, 4, 2);
    host.append(IDLE, 0, 1, 100);
    let mut copies = 0;
    for _ in 0..40 {
        host.append(BUSY, 0, 1, 2_000);
        host.compact(BUSY, 0);
        host.sync().unwrap();
        let names = segment_names(&disk);
        let log_bytes: u64 = names.iter().map(|name| file_bytes(&disk, name)).sum();
        let copied_before = host.wal.space().copied_bytes;
        let has_more = host.maintain().unwrap();
        if host.wal.space().copied_bytes > copied_before {
            assert!(log_bytes > 4 * SEGMENT, "{log_bytes}");
            assert!(has_more);
            copies += 1;
        }
        host.settle();
    }
    assert!(copies >= 2, "{copies}");
}

#[test]
fn entries_wait_for_cleaning_only_beyond_one_and_a_half_times_the_size_limit() {
    let mut host = host_of(&new_disk(), 4, 2);
    host.append(IDLE, 0, 1, 100);
    host.settle();
    for _ in 0..40 {
        host.append(BUSY, 0, 1, 2_000);
        host.compact(BUSY, 0);
    }
    host.sync().unwrap();
    assert!(!host.is_durable(BUSY) && host.full.is_empty());
    let taken = host.wal.space().file_bytes;
    assert!((6 * SEGMENT..9 * SEGMENT).contains(&taken), "{taken}");

    host.settle();
    assert!(host.is_durable(BUSY));
}
