//! Reading entries back, with one call of the disk for each record.
//!
//! A place is the position of a record with entries. An entry is in the last place of its store that begins at or before it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::action::ReadLog;
use crate::entry::Entry;
use crate::event::{Input, LogReadOutcome};
use crate::primitives::{Index, ReplicaId};
use crate::wal::disk::{Disk, DiskError};

use super::files::Files;
use super::format::Place;
use super::places::Found;
use super::store::Store;
use super::{SharedEvent, SharedWal};

/// Bytes of entries after which a sync leaves further reads to the next one. The writes of all replicas wait for the reads.
const READ_BYTES: u64 = 4 << 20;
/// The least size that a read counts for, because even a tiny one costs a call of the disk.
const READ_BYTES_MIN: u64 = 4 << 10;

/// A read that is not answered yet.
pub(super) struct QueuedRead {
    pub(super) id: ReplicaId,
    pub(super) request: ReadLog,
}

/// The result of one read.
struct Answer {
    outcome: LogReadOutcome,
    /// The size of its entries, and of the first one that was read but did not fit.
    bytes: u64,
}

impl<D: Disk> SharedWal<D> {
    /// Answers queued reads, up to about [`READ_BYTES`]. One that fails stays queued, and holds back only those of its own replica.
    /// Returns the first error. It runs at the end of each `sync`.
    pub(super) fn answer_reads(&mut self, events: &mut Vec<SharedEvent>) -> Result<(), DiskError> {
        let mut bytes = 0;
        let mut held = Vec::new();
        let mut failed_replicas = BTreeSet::new();
        let mut result = Ok(());

        while bytes < READ_BYTES
            && let Some(read) = self.reads.pop_front()
        {
            let id = read.id;
            let store = self.stores.get(id.group);
            let Some(store) = store.filter(|store| store.id(self.head.boot) == id) else {
                // The replica was deleted, and expects no answer.
                continue;
            };
            if failed_replicas.contains(&id) {
                held.push(read);
                continue;
            }

            match store.answer(&mut self.files, &read.request) {
                Ok(answer) => {
                    bytes += answer.bytes.max(READ_BYTES_MIN);
                    let input = Input::LogRead {
                        ticket: read.request.ticket,
                        outcome: answer.outcome,
                    };
                    events.push(SharedEvent::Input(id, input));
                }
                Err(error) => {
                    failed_replicas.insert(id);
                    held.push(read);
                    if result.is_ok() {
                        result = Err(error);
                    }
                }
            }
        }

        for read in held.into_iter().rev() {
            self.reads.push_front(read);
        }
        result
    }
}

impl Store {
    /// Answers a request with as many entries as fit into its `bytes_max`, or with the reason why the first one cannot be read.
    fn answer<D: Disk>(
        &self,
        files: &mut Files<D>,
        request: &ReadLog,
    ) -> Result<Answer, DiskError> {
        if request.from <= self.terms.base().index {
            return Ok(Answer {
                outcome: LogReadOutcome::Compacted,
                bytes: 0,
            });
        }
        let mut entries = self.read_records(files, request.from, request.to, request.bytes_max)?;

        // Records are read as a whole, so there may be too many entries.
        let mut bytes = 0;
        let mut fitting = 0;
        for entry in &entries {
            bytes += entry.memory_bytes();
            if bytes > request.bytes_max {
                break;
            }
            fitting += 1;
        }
        // The first entry is returned however large it is, or the reader would never get past it.
        entries.truncate(fitting.max(1));

        let snapshot = self.state.snapshot.as_ref();
        let outcome = if !entries.is_empty() {
            LogReadOutcome::Entries(entries)
        } else if snapshot.is_some_and(|meta| request.from <= meta.id.index) {
            // The snapshot replaces damaged entries.
            LogReadOutcome::Compacted
        } else {
            LogReadOutcome::Damaged
        };
        Ok(Answer { outcome, bytes })
    }

    /// Reads consecutive entries from `from` on. It stops after `to`, before the first damaged entry, or at the end of the record
    /// that reaches `bytes_max`.
    ///
    /// It serves the reads of replicas and the copies of cleaning. The result is empty if the entry at `from` is damaged.
    pub(super) fn read_records<D: Disk>(
        &self,
        files: &mut Files<D>,
        from: Index,
        to: Index,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, DiskError> {
        let to = to.min(self.terms.last().index);
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut wanted = from;

        while wanted <= to
            && let Some(Found { place, next_first }) = self.places.find(wanted)
        {
            // From the next place on, later records replace the entries of this one.
            let last_here = match next_first {
                Some(next_first) => to.min(next_first.previous()),
                None => to,
            };
            for entry in self.entries_at(files, place)? {
                // The record may begin before the wanted entry. An entry of another term is not the one in the log.
                let is_next = entry.id.index == wanted && wanted <= last_here;
                if is_next && self.terms.term(wanted) == Some(entry.id.term) {
                    bytes += entry.memory_bytes();
                    entries.push(entry);
                    wanted = wanted.next();
                }
            }

            let is_damaged = wanted <= last_here;
            if is_damaged || bytes >= bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    /// Returns all entries in the record at a place. There are none if the record is damaged or of another store.
    fn entries_at<D: Disk>(
        &self,
        files: &mut Files<D>,
        place: Place,
    ) -> Result<Vec<Entry>, DiskError> {
        Ok(match files.read(self.identity.group, place)? {
            Some(decoded) if decoded.write.slot == self.slot => decoded.entries,
            Some(_) | None => Vec::new(),
        })
    }
}
