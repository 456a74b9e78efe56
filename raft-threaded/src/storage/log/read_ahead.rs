//! Read-ahead for sequential reads of the log.
//!
//! Invariant: the buffer holds exactly what the log would return. It is discarded when that part of the log changes.

use raft_core::wal::{Disk, DiskError, LogTask, Wal};
use raft_core::{CompactLog, Entry, Index, LogReadOutcome, Persist, ReadLog};

/// Read-ahead for one sequential reader.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// The end of the last read, unless that returned everything that was requested.
    end: Option<Index>,
    /// The expected next read.
    next: Option<ReadLog>,
    /// The size limit and the result of a read that was done in advance.
    ready: Option<(u64, Vec<Entry>)>,
}

impl ReadAhead {
    /// Answers a read from the buffer or from the log.
    pub(super) fn read<D: Disk>(
        &mut self,
        read: &ReadLog,
        wal: &mut Wal<D>,
    ) -> Result<LogReadOutcome, DiskError> {
        let outcome = match self.take(read) {
            Some(entries) => LogReadOutcome::Entries(entries),
            None => wal.try_read(read)?,
        };
        // Read ahead only if this read continues the previous one. Alternating readers would not benefit.
        let goes_on = self.end == Some(read.from);
        self.end = after(&outcome).filter(|end| *end <= read.to);
        let next = self.end.map(|from| ReadLog { from, ..*read });
        self.next = next.filter(|_| goes_on);
        Ok(outcome)
    }

    /// Reads the entries that are expected to be requested next.
    pub(super) fn look<D: Disk>(&mut self, wal: &mut Wal<D>) {
        if let Some(next) = self.next.take()
            && let Ok(LogReadOutcome::Entries(entries)) = wal.try_read(&next)
        {
            self.ready = Some((next.bytes_max, entries));
        }
    }

    /// Discards the buffer if a task is about to change that part of the log.
    pub(super) fn follow(&mut self, task: &LogTask) {
        match task {
            LogTask::Persist(Persist {
                snapshot: None,
                entries,
                ..
            }) if self.is_before(entries) => {}
            LogTask::Persist(_) | LogTask::Compact(CompactLog { .. }) | LogTask::Wipe(_) => {
                self.forget()
            }
        }
    }

    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }

    fn take(&mut self, read: &ReadLog) -> Option<Vec<Entry>> {
        let (bytes_max, entries) = self.ready.take()?;
        let first = entries.first()?.id.index;
        let last = entries.last()?.id.index;
        let is_asked = first == read.from && last <= read.to && bytes_max == read.bytes_max;
        is_asked.then_some(entries)
    }

    /// Returns whether the buffer ends before these entries.
    fn is_before(&self, entries: &[Entry]) -> bool {
        let Some(first) = entries.first() else {
            return true;
        };
        let ready = self.ready.as_ref().and_then(|(_, entries)| entries.last());
        ready.is_none_or(|last| last.id.index < first.id.index)
    }
}

/// Returns the index after the last entry that was read.
fn after(outcome: &LogReadOutcome) -> Option<Index> {
    match outcome {
        LogReadOutcome::Entries(entries) => entries.last().map(|last| last.id.index.next()),
        LogReadOutcome::Compacted | LogReadOutcome::Damaged => None,
    }
}

#[cfg(test)]
mod tests {
    use raft_core::wal::WalOptions;

    use super::*;
    use crate::base::fixtures::{empty_write, noop};
    use crate::storage::disk::memory::MemoryDisk;

    const OPTIONS: WalOptions = WalOptions {
        segment_bytes: 64 << 10,
        tail_bytes_max: 64 << 10,
    };

    /// A log with read-ahead.
    struct Reading {
        wal: Wal<MemoryDisk>,
        ahead: ReadAhead,
        persist: Persist,
    }

    impl Reading {
        fn new() -> Self {
            let disk = MemoryDisk::of_one_voter();
            let (wal, restored) = Wal::recover(disk, OPTIONS).unwrap();
            let persist = empty_write(0, &restored);
            let ahead = ReadAhead::default();
            Self {
                wal,
                ahead,
                persist,
            }
        }

        /// Appends entries of a term, replacing existing ones from the first index on.
        fn append(&mut self, term: u64, indices: core::ops::RangeInclusive<u64>) {
            let entries = indices.map(|index| noop(term, index));
            self.persist.id = self.persist.id.next();
            self.persist.entries = entries.collect();
            self.ahead.follow(&LogTask::Persist(self.persist.clone()));
            self.wal.append(&self.persist).unwrap();
            self.wal.sync().unwrap();
        }

        /// Reads some of the entries in a range, and compares them with the log.
        fn read(&mut self, from: u64, to: u64) -> Vec<Entry> {
            let read = ReadLog {
                ticket: raft_core::ReadTicket(0),
                from: Index(from),
                to: Index(to),
                bytes_max: 1_000,
            };
            let outcome = self.ahead.read(&read, &mut self.wal);
            self.ahead.look(&mut self.wal);
            let Ok(LogReadOutcome::Entries(entries)) = outcome else {
                panic!("expected entries {from} to {to}, got {outcome:?}");
            };
            let LogReadOutcome::Entries(told) = self.wal.read(&read) else {
                panic!("the log is not damaged");
            };
            assert!(told.starts_with(&entries) && !entries.is_empty());
            entries
        }

        fn is_ahead(&self) -> bool {
            self.ahead.ready.is_some()
        }
    }

    #[test]
    fn sequential_reads_are_read_ahead_up_to_the_last_entry() {
        let mut reading = Reading::new();
        reading.append(1, 1..=200);
        let mut from = 1;
        let mut ahead = Vec::new();
        while from <= 150 {
            let found = reading.read(from, 150);
            from += found.len() as u64;
            ahead.push(reading.is_ahead());
        }
        assert_eq!(from, 151, "entries were skipped or read twice");
        let (last, others) = ahead.split_last().unwrap();
        assert!(!others[0], "read ahead after the first read");
        assert!(others.len() > 3 && !others[1..].contains(&false));
        assert!(!last, "read ahead after the last read");
    }

    #[test]
    fn alternating_readers_cause_no_read_ahead() {
        let mut reading = Reading::new();
        reading.append(1, 1..=200);
        let mut one = 1;
        let mut other = 101;
        for _ in 0..3 {
            one += reading.read(one, 100).len() as u64;
            assert!(!reading.is_ahead());
            other += reading.read(other, 200).len() as u64;
            assert!(!reading.is_ahead());
        }
    }

    /// Returns a log of 200 entries after two sequential reads, and the index of the next entry.
    fn reading_ahead() -> (Reading, u64) {
        let mut reading = Reading::new();
        reading.append(1, 1..=200);
        let mut from = 1;
        for _ in 0..2 {
            from += reading.read(from, 200).len() as u64;
        }
        assert!(reading.is_ahead());
        (reading, from)
    }

    #[test]
    fn a_reader_that_jumps_back_gets_the_right_entries() {
        let (mut reading, from) = reading_ahead();
        let found = reading.read(from - 1, 200);
        assert_eq!(found[0].id.index, Index(from - 1));
    }

    #[test]
    fn entries_replaced_after_read_ahead_are_read_again() {
        let (mut reading, from) = reading_ahead();
        reading.append(1, 201..=210);
        assert!(reading.is_ahead(), "later entries do not affect the buffer");
        reading.append(2, from + 1..=from + 20);
        let found = reading.read(from, from + 20);
        let terms: Vec<u64> = found.iter().map(|entry| entry.id.term.0).collect();
        assert_eq!(terms[..2], [1, 2]);
    }
}
