//! Read-ahead for sequential reads of the log.
//!
//! Invariant: the buffer holds exactly what the log would return. It is discarded when that part of the log changes.

use alloc::vec::Vec;

use crate::action::{CompactLog, Persist, ReadLog};
use crate::entry::Entry;
use crate::event::LogReadOutcome;
use crate::primitives::Index;
use crate::wal::disk::{Disk, DiskError};

use super::Wal;
use super::task::LogTask;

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
