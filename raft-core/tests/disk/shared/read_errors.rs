//! Records that cannot be read, and other errors that leave the log intact.

use std::collections::BTreeSet;

use raft_core::wal::{DiskError, SharedTask};
use raft_core::{Index, LogReadOutcome, ReadLog, ReadTicket, Span, Time};
use raft_sim::MemoryDisk;

use super::host_of;
use super::model::{Host, new_disk};

const IDLE: u64 = 0;
const BUSY: u64 = 1;
const SEGMENTS: u64 = 32;

/// A host with a clock, whose idle group has entries in the oldest segments.
struct Driver {
    disk: MemoryDisk,
    host: Host,
    now: Time,
    lacks_descriptors: bool,
    warnings: u64,
    unreadable: BTreeSet<u64>,
}

impl Driver {
    fn new(records: u64) -> Self {
        let disk = new_disk();
        let mut host = host_of(&disk, SEGMENTS, 2);
        (0..records).for_each(|_| host.append(IDLE, 0, 1, 10));
        host.settle();
        assert!(host.asked.is_empty());
        Self {
            disk,
            host,
            now: Time(0),
            lacks_descriptors: false,
            warnings: 0,
            unreadable: BTreeSet::new(),
        }
    }

    fn round(&mut self) -> Result<(), DiskError> {
        let refusing = self.lacks_descriptors.then_some(0);
        self.disk.set_refusing(refusing);
        drop(self.host.sync());
        self.disk.set_refusing(refusing);
        drop(self.host.maintain());
        self.disk.set_refusing(None);
        let review = self.host.wal.review(self.now)?;
        self.now = self.now + review.retry_after.unwrap_or(Span(0));
        self.warnings += u64::from(review.new_error.is_some());
        self.unreadable
            .extend(review.unreadable.iter().map(|(group, _)| group.0));
        Ok(())
    }

    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), DiskError> {
        for _ in 0..2_000 {
            self.round()?;
            if is_done(self) {
                return Ok(());
            }
        }
        panic!("the log hangs");
    }

    fn write(&mut self, commands: u64) -> Result<(), DiskError> {
        (0..commands).try_for_each(|_| {
            self.host.append(BUSY, 0, 1, 3_000);
            self.host.compact(BUSY, 0);
            self.run_until(|driver| driver.host.is_durable(BUSY))
        })
    }

    fn write_until_a_read_fails(&mut self) {
        self.disk.make_unreadable();
        while self.disk.failed_reads() == 0 {
            self.write(1).unwrap();
        }
    }

    fn ask_for_first_entry(&mut self, group: u64) {
        let read = ReadLog {
            ticket: ReadTicket(1),
            from: Index(1),
            to: Index(1),
            bytes_max: 1,
        };
        self.host.outcomes.remove(&group);
        self.host
            .wal
            .push(self.host.id(group), SharedTask::Read(read));
    }

    fn restarted(&self) -> Host {
        Host::start(&self.disk, SEGMENTS).unwrap()
    }
}

fn second(number: u64) -> Time {
    Time(0) + Span::from_millis(number * 1_000)
}

/// Regression: cleaning tried one record for ever, and the entries of all groups waited for it.
#[test]
fn cleaning_waits_only_once_for_any_number_of_unreadable_records() {
    for records in [1, 200] {
        let mut driver = Driver::new(records);
        driver.disk.make_unreadable();
        driver.write(300).unwrap();
        assert_eq!(driver.now, second(2));
        assert_eq!(driver.unreadable, [IDLE].into());
        assert_eq!(driver.restarted().damaged, [(IDLE, Index(1))].into());
    }
}

#[test]
fn a_snapshot_replaces_unreadable_records_before_they_are_given_up() {
    let mut driver = Driver::new(3);
    driver.write_until_a_read_fails();
    driver.round().unwrap();
    assert!(driver.host.asked.contains(&IDLE));
    driver.host.compact(IDLE, 0);
    driver.write(300).unwrap();
    assert_eq!((driver.warnings, driver.unreadable.len()), (1, 0));
    driver.host.check(&driver.restarted());
}

#[test]
fn a_record_that_is_readable_again_after_a_second_is_kept() {
    let mut driver = Driver::new(3);
    driver.write_until_a_read_fails();
    driver.run_until(|driver| driver.now > second(1)).unwrap();
    for name in driver.disk.names() {
        driver
            .disk
            .set_file(&name, driver.disk.file(&name).unwrap());
    }
    driver.write(300).unwrap();
    driver.host.check(&driver.restarted());
}

#[test]
fn a_read_that_fails_holds_up_no_other_group_and_ends_as_damaged() {
    let mut driver = Driver::new(1);
    driver.disk.make_unreadable();
    driver.host.append(BUSY, 0, 1, 10);
    // An hour later, the first error is no reason for less patience.
    for begun in [0, 3_600] {
        driver.now = second(begun);
        driver.ask_for_first_entry(IDLE);
        driver.ask_for_first_entry(BUSY);
        driver.round().unwrap();
        assert!(matches!(
            driver.host.outcomes[&BUSY],
            LogReadOutcome::Entries(_)
        ));
        driver
            .run_until(|driver| driver.host.outcomes.contains_key(&IDLE))
            .unwrap();
        assert!(matches!(
            driver.host.outcomes[&IDLE],
            LogReadOutcome::Damaged
        ));
        assert_eq!(driver.now, second(begun + 2));
    }
}

#[test]
fn a_lack_of_descriptors_stops_the_host_with_the_cause_and_discards_nothing() {
    for reads in [false, true] {
        let mut driver = Driver::new(3);
        driver.lacks_descriptors = true;
        if reads {
            driver.ask_for_first_entry(IDLE);
        }
        let error = driver.write(300).unwrap_err();
        assert!(error.to_string().contains("too many open files"), "{error}");
        assert_eq!(driver.now, second(9));
        assert_eq!(driver.unreadable, [].into());
        driver.host.check(&driver.restarted());
    }
}

#[test]
fn failing_maintenance_is_reported_once_and_stops_the_host_only_if_tasks_wait() {
    let mut driver = Driver::new(3);
    driver.write_until_a_read_fails();
    driver.lacks_descriptors = true;
    driver.run_until(|driver| driver.now > second(30)).unwrap();
    assert_eq!((driver.warnings, driver.unreadable.len()), (1, 0));
    driver.write(300).unwrap_err();
    // The earlier errors, for which nothing has waited, do not shorten the patience.
    assert!((second(39)..second(40)).contains(&driver.now));
}
