//! The decisions of a `WalWorker`: reading ahead, the idle marker, and further attempts.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use raft_core::wal::{LaneEvent, LogTask, LogWarning, RecoveryError, Wal, WalOptions, WalWorker};
use raft_core::{
    CompactLog, Configuration, Entry, Index, Input, LogReadOutcome, Persist, ReadLog, ReadTicket,
    SnapshotMark, SnapshotMeta, Span, StorageId, Term, Time,
};

use super::model::{MEMBER, entries, entry, new_store, persist};
use super::watched_disk::WatchedDisk;

const LAST: u64 = 200;
const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 64 << 10,
    tail_bytes_max: 64 << 10,
};

struct Subject {
    worker: WalWorker<WatchedDisk>,
    disk: WatchedDisk,
    now: Time,
}

impl Subject {
    /// Returns an idle log with the entries up to `last`.
    fn with_entries(last: u64) -> Self {
        let disk = WatchedDisk::new(new_store());
        let (wal, _) = Wal::recover(disk.clone(), OPTIONS).unwrap();
        let (worker, now) = (WalWorker::new(wal), Time(1));
        let mut subject = Self { worker, disk, now };
        subject.push(1, 1..=last);
        subject.run_for(Span::from_secs(1));
        assert_eq!(subject.worker.next_deadline(), None);
        subject
    }

    fn push(&mut self, term: u64, indexes: std::ops::RangeInclusive<u64>) {
        let write = persist(term, entries(term, indexes, 100));
        self.worker.push(LogTask::Persist(write));
    }

    fn work(&mut self) -> Vec<LaneEvent> {
        let mut events = Vec::new();
        while self.worker.step(self.now, &mut events) {}
        events
    }

    fn run_for(&mut self, span: Span) -> Vec<LaneEvent> {
        let end = self.now + span;
        let mut events = Vec::new();
        while let Some(due) = self.worker.next_deadline().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            events.extend(self.work());
        }
        self.now = end;
        events
    }

    fn ask(&mut self, from: u64, to: u64) {
        self.worker.read(ReadLog {
            ticket: ReadTicket(0),
            from: Index(from),
            to: Index(to),
            bytes_max: 1_000,
        });
    }

    /// Steps until a read is answered. Returns its entries, and whether it has used the disk.
    fn answer(&mut self) -> (Vec<Entry>, bool) {
        self.disk.take_seen();
        let mut events = Vec::new();
        loop {
            assert!(self.worker.step(self.now, &mut events));
            if let Some(LaneEvent::Input(Input::LogRead { outcome, .. })) = events.pop() {
                let LogReadOutcome::Entries(found) = outcome else {
                    panic!("expected entries, found {outcome:?}");
                };
                return (found, self.disk.take_seen().bytes_read > 0);
            }
        }
    }

    /// Reads some entries of term 1, and ends the round. Returns the next index, and whether they
    /// were read in advance.
    fn read(&mut self, from: u64, to: u64) -> (u64, bool) {
        self.ask(from, to);
        let (found, has_used_disk) = self.answer();
        let next = from + found.len() as u64;
        assert!(from < next && next <= to + 1);
        assert_eq!(found, entries(1, from..=next - 1, 100));
        self.work();
        (next, !has_used_disk)
    }

    /// Returns a log after two sequential reads, and the index of the next entry.
    fn reading_ahead() -> (Self, u64) {
        let mut subject = Self::with_entries(LAST);
        let (next, _) = subject.read(1, LAST);
        let (next, _) = subject.read(next, LAST);
        (subject, next)
    }
}

#[test]
fn sequential_reads_are_read_ahead_from_the_third_one_on() {
    let mut subject = Subject::with_entries(LAST);
    let (mut from, mut ahead) = (1, Vec::new());
    while from <= 150 {
        let (next, was_ahead) = subject.read(from, 150);
        from = next;
        ahead.push(was_ahead);
    }
    assert_eq!(ahead[..2], [false, false]);
    assert!(ahead.len() > 3 && !ahead[2..].contains(&false), "{ahead:?}");
    assert_eq!(
        subject.disk.take_seen().bytes_read,
        0,
        "after the last read"
    );
}

#[test]
fn alternating_readers_cause_no_read_ahead() {
    let mut subject = Subject::with_entries(LAST);
    let mut readers = [(1, 100), (101, LAST)];
    for turn in 0..6 {
        let (from, to) = &mut readers[turn % 2];
        (*from, _) = subject.read(*from, *to);
        assert_eq!(subject.disk.take_seen().bytes_read, 0);
    }
}

#[test]
fn a_reader_that_jumps_back_gets_the_right_entries() {
    let (mut subject, next) = Subject::reading_ahead();
    let (_, was_ahead) = subject.read(next - 1, LAST);
    assert!(!was_ahead);
}

#[test]
fn later_entries_leave_the_read_ahead() {
    let (mut subject, next) = Subject::reading_ahead();
    subject.push(1, LAST + 1..=LAST + 2);
    subject.work();
    let (_, was_ahead) = subject.read(next, LAST);
    assert!(was_ahead);
}

/// The write arrives after the entries were read ahead, or just before.
#[test]
fn replaced_entries_are_never_returned_from_the_read_ahead() {
    for has_read_ahead in [true, false] {
        let (mut subject, from) = Subject::reading_ahead();
        subject.ask(from, LAST);
        let next = from + subject.answer().0.len() as u64;
        if has_read_ahead {
            subject.work();
        }
        subject.push(2, next + 1..=LAST);
        subject.work();
        subject.ask(next, LAST);
        let expected = [entry(1, next, 100), entry(2, next + 1, 100)];
        assert_eq!(subject.answer().0[..2], expected);
    }
}

#[test]
fn writes_without_end_do_not_hold_up_a_read() {
    let mut subject = Subject::with_entries(LAST);
    subject.ask(1, LAST);
    let mut events = Vec::new();
    for index in LAST + 1..=LAST + 3 {
        subject.push(1, index..=index);
        subject.worker.step(subject.now, &mut events);
    }
    let is_answer = |event: &LaneEvent| matches!(event, LaneEvent::Input(Input::LogRead { .. }));
    assert!(events.iter().any(is_answer), "{events:?}");
}

#[test]
fn reads_without_end_do_not_hold_up_a_write() {
    let mut subject = Subject::with_entries(LAST);
    subject.ask(1, LAST);
    subject.ask(1, LAST);
    subject.answer();
    subject.push(1, LAST + 1..=LAST + 1);
    let mut events = Vec::new();
    for _ in 0..3 {
        subject.ask(1, LAST);
        subject.worker.step(subject.now, &mut events);
    }
    let is_synced = |event: &LaneEvent| matches!(event, LaneEvent::Input(Input::Persisted { .. }));
    assert!(events.iter().any(is_synced), "{events:?}");
}

/// A wipe needs a step of its own after the sync. A driver that closes the log next would drop it.
#[test]
fn a_failed_read_does_not_end_the_steps_while_tasks_can_be_written() {
    let mut subject = Subject::with_entries(LAST);
    subject.push(1, LAST + 1..=LAST + 1);
    subject.worker.push(LogTask::Wipe(StorageId(77)));
    subject.ask(1, LAST);
    subject.disk.disk.set_refusing(Some(0));
    let events = subject.work();
    let is_wiped = |event: &LaneEvent| matches!(event, LaneEvent::Input(Input::Wiped { .. }));
    assert!(events.iter().any(is_wiped), "{events:?}");
}

/// Without the idle marker, the next start would take the entry for a torn tail, and drop it.
#[test]
fn damage_to_the_last_entry_is_detected_although_a_read_has_failed() {
    let mut subject = Subject::with_entries(LAST);
    let disk = subject.disk.disk.clone();
    subject.push(1, LAST + 1..=LAST + 1);
    subject.ask(1, LAST);
    disk.set_refusing(Some(0));
    subject.work();
    let name = subject.worker.wal().file_of(Index(LAST + 1)).unwrap();
    drop(subject);

    let start = [1_u64.to_le_bytes(), (LAST + 1).to_le_bytes()].concat();
    let bytes = disk.file(&name).unwrap();
    let is_command = |found: &[u8]| found[..16] == start && found[16] == 0xee;
    let offset = bytes.windows(17).rposition(is_command).unwrap();
    disk.flip(&name, 8 * (offset as u64 + 20));
    let error = Wal::recover(disk, OPTIONS).err();
    assert!(
        matches!(error, Some(RecoveryError::Damaged { .. })),
        "{error:?}"
    );
}

/// Regression: a compaction overwrote the idle marker, but the log thread assumed that it was still
/// there. Damage to the record of the compaction was then taken for a torn tail.
#[test]
fn damage_to_a_compaction_is_detected_in_an_idle_log() {
    let mut subject = Subject::with_entries(2);
    let (base, configured) = (entry(1, 2, 16).id, entry(1, 1, 16).id);
    let configuration = Arc::new(Configuration::of_voters([MEMBER]));
    let taken = SnapshotMeta {
        id: base,
        term: Term(1),
        configured,
        configuration: Arc::clone(&configuration),
    };
    subject.worker.push(LogTask::Persist(Persist {
        snapshot: Some(Box::new(SnapshotMark::Taken(taken))),
        ..persist(1, Vec::new())
    }));
    subject.run_for(Span::from_secs(1));
    let disk = subject.disk.disk.clone();
    let name = subject.worker.wal().file_of(base.index).unwrap();
    let before = disk.file(&name).unwrap();

    subject.worker.push(LogTask::Compact(CompactLog {
        base,
        configured,
        configuration,
    }));
    subject.run_for(Span::from_secs(1));
    drop(subject);

    let after = disk.file(&name).unwrap();
    let written = before.iter().zip(&after).position(|(old, new)| old != new);
    disk.flip(&name, 8 * written.unwrap() as u64);
    let error = Wal::recover(disk, OPTIONS).err();
    assert!(
        matches!(error, Some(RecoveryError::Damaged { .. })),
        "{error:?}"
    );
}

#[test]
fn a_read_that_fails_once_is_repeated_after_a_pause() {
    let mut subject = Subject::with_entries(LAST);
    subject.disk.disk.set_refusing(Some(0));
    subject.ask(1, LAST);
    let events = subject.run_for(Span::from_millis(199));
    let [LaneEvent::Warning(LogWarning::Retrying(_))] = events[..] else {
        panic!("expected a warning, found {events:?}");
    };
    let events = subject.run_for(Span::from_millis(1));
    assert!(
        matches!(events[..], [LaneEvent::Input(Input::LogRead { .. })]),
        "{events:?}"
    );
}

/// Regression: a server stopped after ten seconds without descriptors, if its log had to read an old
/// segment.
#[test]
fn only_a_shortage_is_retried_without_a_time_limit() {
    for is_shortage in [false, true] {
        let mut subject = Subject::with_entries(LAST);
        subject
            .disk
            .has_shortages
            .store(is_shortage, Ordering::Relaxed);
        subject.disk.disk.make_unreadable();
        subject.ask(1, LAST);
        let events = subject.run_for(Span::from_millis(9_999));
        assert!(matches!(events[..], [LaneEvent::Warning(_)]), "{events:?}");
        let events = subject.run_for(Span::from_secs(60));
        let has_failed = matches!(events[..], [LaneEvent::Failed(_)]);
        assert_eq!(has_failed, !is_shortage, "{events:?}");
    }
}

#[test]
fn a_failed_sync_is_never_repeated() {
    let mut subject = Subject::with_entries(2);
    subject.disk.disk.fail_next_sync();
    subject.push(1, 3..=3);
    let events = subject.work();
    assert!(matches!(events[..], [LaneEvent::Failed(_)]), "{events:?}");

    let operations = subject.disk.disk.operations();
    subject.push(1, 4..=4);
    assert!(subject.run_for(Span::from_secs(60)).is_empty());
    subject.worker.close().unwrap();
    assert_eq!(subject.disk.disk.operations(), operations);
}
