//! Writing the salvaged entries into a new log.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::action::Persist;
use crate::entry::Entry;
use crate::primitives::{Boot, EntryId, HardState, Identity, PersistId, Term};
use crate::snapshot::{SnapshotMark, SnapshotMeta};
use crate::state::image::{ImageError, Sink};
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::error::RecoveryError;
use crate::wal::single::Wal;
use crate::wal::single::options::WalOptions;
use crate::wal::snapshots::error::SnapshotError;
use crate::wal::snapshots::file::SnapshotFile;
use crate::wal::snapshots::name::snapshot_name;
use crate::wal::snapshots::store::SnapshotStore;

use super::SalvageError;

/// A new store that is being filled.
pub(in crate::wal) struct Store<D: Disk> {
    wal: Wal<D>,
    disk: D,
    boot: Boot,
    last: EntryId,
    /// Highest known term; the new store must not begin in a lower one.
    term: Term,
    /// Entries that are not appended to the log yet.
    entries: Vec<Entry>,
    bytes: u64,
}

/// Bytes per write, and per part of a copied snapshot.
const STEP_BYTES: u64 = 1 << 20;

impl<D: Disk + Clone> Store<D> {
    /// Creates the log of an empty store that begins after `base`, in the highest term of the logs.
    pub(in crate::wal) fn begin(
        mut disk: D,
        identity: Identity,
        term: Term,
        base: &SnapshotMeta,
        options: WalOptions,
    ) -> Result<Self, RecoveryError> {
        Wal::create(&mut disk, identity, &base.configuration)?;
        let (wal, restored) = Wal::recover(disk.clone(), options)?;
        Ok(Self {
            wal,
            disk,
            boot: restored.boot,
            last: EntryId::ZERO,
            term: term.max(base.term),
            entries: Vec::new(),
            bytes: 0,
        })
    }

    /// Copies a snapshot; the log begins after it.
    pub(super) fn install<E: Disk>(
        &mut self,
        from: &mut E,
        meta: &SnapshotMeta,
    ) -> Result<(), SalvageError> {
        let mut to = SnapshotStore::open(self.disk.clone())?;
        let mut file = SnapshotFile::open(from, snapshot_name(meta.id))?;
        let total = file.length()?;
        let mut here = to.begin_receive(meta.id, total)?;
        while here < total {
            let chunk = file.chunk(here, STEP_BYTES)?;
            if chunk.bytes.is_empty() {
                let expected = total;
                let found = here;
                return Err(SnapshotError::Length { expected, found }.into());
            }
            here = to.receive(meta.id, here, &chunk.bytes)?;
        }
        to.finish_receive(meta.id)?;
        Ok(self.begin_after(meta)?)
    }

    /// Writes a snapshot; the log begins after it.
    pub(in crate::wal) fn take(
        &mut self,
        meta: &SnapshotMeta,
        write: &mut dyn FnMut(&mut dyn Sink) -> Result<(), ImageError>,
    ) -> Result<(), SalvageError> {
        SnapshotStore::open(self.disk.clone())?.take(meta, write)?;
        Ok(self.begin_after(meta)?)
    }

    fn begin_after(&mut self, meta: &SnapshotMeta) -> Result<(), DiskError> {
        self.last = meta.id;
        self.write(Some(SnapshotMark::Installed(meta.clone())))
    }

    /// Adds the next entry.
    pub(super) fn push(&mut self, entry: Entry) -> Result<(), DiskError> {
        self.last = entry.id;
        self.term = self.term.max(entry.id.term);
        self.bytes += entry.memory_bytes();
        self.entries.push(entry);
        if self.bytes >= STEP_BYTES {
            self.write(None)?;
        }
        Ok(())
    }

    /// Makes everything durable and returns the last entry.
    pub(in crate::wal) fn finish(mut self) -> Result<EntryId, DiskError> {
        self.write(None)?;
        self.wal.close()?;
        Ok(self.last)
    }

    fn write(&mut self, snapshot: Option<SnapshotMark>) -> Result<(), DiskError> {
        self.bytes = 0;
        self.wal.append(&Persist {
            id: PersistId(0),
            store: self.wal.identity().member.store,
            boot: self.boot,
            // It has voted for no candidate.
            hard_state: Some(Box::new(HardState {
                term: self.term,
                ..HardState::default()
            })),
            snapshot: snapshot.map(Box::new),
            identity: None,
            entries: Arc::from(core::mem::take(&mut self.entries)),
        })?;
        self.wal.write()
    }
}
