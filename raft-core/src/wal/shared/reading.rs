//! Reading entries back, with one call of the disk for each record.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::action::ReadLog;
use crate::entry::Entry;
use crate::event::{Input, LogReadOutcome};
use crate::types::Index;
use crate::wal::disk::{Disk, DiskError};

use super::files::Files;
use super::format::Write;
use super::store::Store;
use super::{SharedEvent, SharedWal};

/// Bytes of entries after which a sync leaves further reads to the next one.
const READ_BYTES: u64 = 4 << 20;
/// The least size that a read counts for.
const READ_BYTES_MIN: u64 = 4 << 10;

impl<D: Disk> SharedWal<D> {
    /// Answers reads. One that fails stays queued, and holds back only those of its own replica.
    pub(super) fn answer_reads(&mut self, events: &mut Vec<SharedEvent>) -> Result<(), DiskError> {
        let mut bytes = 0;
        let mut held = Vec::new();
        let mut holders = BTreeSet::new();
        let mut result = Ok(());
        while bytes < READ_BYTES
            && let Some((id, request)) = self.reads.pop_front()
        {
            let store = self.stores.get(id.group);
            let Some(store) = store.filter(|store| store.id(self.head.boot) == id) else {
                continue;
            };
            if holders.contains(&id) {
                held.push((id, request));
                continue;
            }
            match store.read(&mut self.files, &request) {
                Ok((outcome, read)) => {
                    bytes += read.max(READ_BYTES_MIN);
                    let ticket = request.ticket;
                    events.push(SharedEvent::Input(id, Input::LogRead { ticket, outcome }));
                }
                Err(error) => {
                    holders.insert(id);
                    held.push((id, request));
                    result = result.and(Err(error));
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
    /// Answers a request, and returns how many bytes of entries that took.
    fn read<D: Disk>(
        &self,
        files: &mut Files<D>,
        request: &ReadLog,
    ) -> Result<(LogReadOutcome, u64), DiskError> {
        if request.from <= self.terms.base().index {
            return Ok((LogReadOutcome::Compacted, 0));
        }
        let mut entries = self.read_records(files, request.from, request.to, request.bytes_max)?;
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.memory_bytes();
            bytes <= request.bytes_max
        };
        entries.truncate(entries.iter().take_while(fits).count().max(1));
        let snapshot = self.state.snapshot.as_ref();
        let outcome = if !entries.is_empty() {
            LogReadOutcome::Entries(entries)
        } else if snapshot.is_some_and(|meta| request.from <= meta.id.index) {
            // The snapshot replaces damaged entries.
            LogReadOutcome::Compacted
        } else {
            LogReadOutcome::Damaged
        };
        Ok((outcome, bytes))
    }

    /// Reads entries up to `to`, the first damaged one, or the end of the record that reaches `bytes_max`.
    pub(super) fn read_records<D: Disk>(
        &self,
        files: &mut Files<D>,
        from: Index,
        to: Index,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, DiskError> {
        let to = to.min(self.terms.last().index);
        let (mut entries, mut bytes, mut wanted) = (Vec::new(), 0, from);
        while let Some((place, next)) = self.places.find(wanted).filter(|_| wanted <= to) {
            // From the next place on, later records replace these entries.
            let limit = next.map_or(to, |next| to.min(next.previous()));
            let decoded = files
                .read(self.identity.group, place)?
                .and_then(|record| Write::decode(&record).ok()?);
            let own = decoded.filter(|(write, _)| write.slot == self.slot);
            for entry in own.map_or_else(Vec::new, |(_, entries)| entries) {
                let is_next = entry.id.index == wanted && wanted <= limit;
                if is_next && self.terms.term(wanted) == Some(entry.id.term) {
                    bytes += entry.memory_bytes();
                    entries.push(entry);
                    wanted = wanted.next();
                }
            }
            if wanted <= limit || bytes >= bytes_max {
                break;
            }
        }
        Ok(entries)
    }
}
