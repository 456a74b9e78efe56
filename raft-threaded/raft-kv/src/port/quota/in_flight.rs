//! The writes that were let through and are not answered, while room is scarce.

use std::collections::BTreeMap;

use raft_core::RequestId;

use crate::store::projection::{Change, Projection};
use crate::store::size::Growth;

#[derive(Debug, Default)]
pub(super) struct InFlight {
    writes: BTreeMap<RequestId, Write>,
    /// The sums of the fields of the writes.
    written: Growth,
    added: Growth,
    projection: Projection,
}

#[derive(Debug)]
pub(super) struct Write {
    /// Its size, which takes memory and space in the log even if it only replaces data.
    written: Growth,
    /// The most that it adds to the data and the sessions.
    added: Growth,
    change: Option<Change>,
}

impl Write {
    pub(super) fn new(growth: Growth, of_session: Growth, change: Option<Change>) -> Self {
        let written = growth + of_session;
        let adds_data = change.as_ref().is_none_or(Change::adds_data);
        let added = if adds_data { written } else { of_session };
        Self {
            written,
            added,
            change,
        }
    }

    pub(super) const fn memory_bytes(&self) -> u64 {
        self.written.memory_bytes
    }
}

impl InFlight {
    pub(super) const fn written(&self) -> Growth {
        self.written
    }

    pub(super) const fn added(&self) -> Growth {
        self.added
    }

    pub(super) const fn projection(&self) -> &Projection {
        &self.projection
    }

    pub(super) fn contains(&self, request: RequestId) -> bool {
        self.writes.contains_key(&request)
    }

    pub(super) fn add(&mut self, request: RequestId, write: Write) {
        match &write.change {
            Some(change) => self.projection.add(change),
            None if write.written == Growth::default() => return,
            None => {}
        }
        self.written = self.written + write.written;
        self.added = self.added + write.added;
        self.writes.insert(request, write);
    }

    /// Forgets a request. Returns the most that it has added, if it was counted.
    #[inline]
    pub(super) fn remove(&mut self, request: RequestId) -> Option<Growth> {
        let write = self.writes.remove(&request)?;
        self.written = self.written - write.written;
        self.added = self.added - write.added;
        if let Some(change) = &write.change {
            self.projection.remove(change);
        }
        Some(write.added)
    }
}
