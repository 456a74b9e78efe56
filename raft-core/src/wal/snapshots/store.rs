//! The snapshots of a store, in files beside the log's segments.
//!
//! Invariant: a file with the name of a complete snapshot is complete, and was synced before its rename. Snapshots
//! that are being written or received have other names.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::collections::sort;
use crate::primitives::EntryId;
use crate::snapshot::SnapshotMeta;
use crate::state::context::{ImageContext, read_in};
use crate::state::image::{Image, ImageError, Sink};
use crate::wal::disk::{Disk, DiskError, no_retry};

use super::arrival::Arrival;
use super::error::SnapshotError;
use super::file::SnapshotFile;
use super::image::{SnapshotReader, write_snapshot};
use super::name::{Stage, file_name, parse_name, snapshot_name};

/// A part of a snapshot file, as sent to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// Length of the whole file.
    pub total: u64,
    /// The bytes from the requested offset on; empty at the end.
    pub bytes: Bytes,
}

/// The snapshots of one store, in the directory of its log.
///
/// Every operation lists the directory again. So clones, for instance on other threads, and the log, which removes all
/// snapshots when it is wiped, need no coordination. Only one clone may write or receive at a time.
///
/// ```
/// use raft_core::SnapshotMeta;
/// use raft_core::replica::{read_part, write_part};
/// use raft_core::wal::{Disk, SnapshotError, SnapshotStore};
///
/// /// Writes a snapshot of a state and reads it again.
/// fn copy<D: Disk>(disk: D, meta: &SnapshotMeta, state: &[u8]) -> Result<Vec<u8>, SnapshotError> {
///     let mut store = SnapshotStore::open(disk)?;
///     store.take(meta, &mut |sink| write_part(sink, state))?;
///
///     let mut reader = store.read(meta.id)?;
///     let copy = read_part(&mut reader)?;
///     reader.finish()?;
///     Ok(copy)
/// }
/// ```
#[derive(Clone, Debug)]
pub struct SnapshotStore<D: Disk> {
    pub(super) disk: D,
    receiving: Option<Receiving>,
    /// The space that a new snapshot has to leave free.
    left_bytes: u64,
    context: Option<ImageContext>,
}

/// A snapshot that is being received from another node.
#[derive(Clone, Debug)]
struct Receiving {
    id: EntryId,
    total: u64,
    /// Number of received bytes.
    here: u64,
    /// Verifies the part after the header, once that is received.
    arrival: Option<Arrival>,
}

impl<D: Disk> SnapshotStore<D> {
    /// Opens the snapshots in a directory and removes those whose writing was interrupted.
    ///
    /// Call it once per process, before anything is written. A partly received snapshot stays, for
    /// [`SnapshotStore::begin_receive`].
    ///
    /// # Errors
    ///
    /// The error of the disk.
    pub fn open(mut disk: D) -> Result<Self, DiskError> {
        let found = list(&mut disk)?;
        let newest = found.iter().filter(|(_, stage)| *stage == Stage::Receiving);
        let newest = newest.map(|(id, _)| *id).max();
        let mut store = Self::beside(disk);
        store.remove_where(|id, stage| match stage {
            Stage::Whole => false,
            Stage::Taking => true,
            Stage::Receiving => Some(id) != newest,
        })?;
        Ok(store)
    }

    /// Uses a directory in which another store may be writing, for example to store a verdict. It
    /// removes nothing.
    pub const fn beside(disk: D) -> Self {
        Self {
            disk,
            receiving: None,
            left_bytes: 0,
            context: None,
        }
    }

    /// Refuses new snapshots that leave less than this free, so that a [`SharedWal`](crate::wal::SharedWal) on the same disk can
    /// refill its reserve.
    pub const fn leave_free(&mut self, bytes: u64) {
        self.left_bytes = bytes;
    }

    /// Sets the context with which [`SnapshotStore::image`] reads images: the result of
    /// [`Replica::image_context`](crate::replica::Replica::image_context).
    pub fn set_image_context(&mut self, context: Option<ImageContext>) {
        self.context = context;
    }

    /// Returns whether its disk [is closed](Disk::is_closed).
    pub(crate) fn is_closed(&self) -> bool {
        self.disk.is_closed()
    }

    /// Returns whether this much more can be written.
    fn has_space_for(&mut self, bytes: u64) -> bool {
        let needed = bytes.saturating_add(self.left_bytes);
        self.disk.free_bytes().is_none_or(|free| free >= needed)
    }

    /// Writes a snapshot, calling `write` once. Returns the length of the file, which is then durable under its name.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Full`] if there is no space, otherwise the error of `write` or of the disk. The part that was
    /// written is removed, and older snapshots stay unchanged.
    pub fn take(
        &mut self,
        meta: &SnapshotMeta,
        write: &mut dyn FnMut(&mut dyn Sink) -> Result<(), ImageError>,
    ) -> Result<u64, SnapshotError> {
        let name = file_name(meta.id, Stage::Taking);
        let taken = self.write(&name, meta, write);
        taken.inspect_err(|_| self.abandon(meta.id))
    }

    /// Removes the file of a [`SnapshotStore::take`] that has panicked. If this fails, the next start removes it.
    pub fn abandon(&mut self, id: EntryId) {
        let _ = self.disk.remove(&file_name(id, Stage::Taking));
        let _ = self.disk.sync_directory();
    }

    /// Writes a snapshot into a file with this temporary name, and then gives it its final one. Returns its length.
    fn write(
        &mut self,
        name: &str,
        meta: &SnapshotMeta,
        write: &mut dyn FnMut(&mut dyn Sink) -> Result<(), ImageError>,
    ) -> Result<u64, SnapshotError> {
        let file = self.disk.create(name)?;
        let mut out = |offset, bytes: &[u8]| self.disk.write_at(&file, offset, bytes);
        let total = write_snapshot(meta, write, &mut out)?;
        self.name(&file, name, meta.id)?;
        Ok(total)
    }

    /// Syncs a complete file, then renames it.
    fn name(&mut self, file: &D::File, from: &str, id: EntryId) -> Result<(), DiskError> {
        self.disk.sync(file)?;
        if self.left_bytes > 0 && !self.has_space_for(0) {
            return Err(DiskError::Full { name: from.into() });
        }
        let named = self.disk.rename(from, &snapshot_name(id));
        named.map_err(no_retry)?;
        self.disk.sync_directory().map_err(no_retry)
    }

    /// Begins to read a snapshot.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Missing`] if it does not exist, or the damage in its header.
    pub fn read(&mut self, id: EntryId) -> Result<SnapshotReader<'_, D>, SnapshotError> {
        SnapshotReader::new(self.file(id)?, id)
    }

    /// Reads the image in a snapshot and returns it after all of the file is verified.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Missing`] if it does not exist, or the damage in any part of it. [`SnapshotError::Image`] only if
    /// the file is intact.
    pub fn image<I: Image>(&mut self, id: EntryId) -> Result<I, SnapshotError> {
        let context = self.context.clone();
        let mut reader = self.read(id)?;
        match read_in(context.as_ref(), &mut reader) {
            Ok(image) => reader.finish().map(|()| image),
            Err(error) => Err(reader.into_failure().unwrap_or(error.into())),
        }
    }

    /// Reads a part of a snapshot file for another node, and verifies the blocks that contain it.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Missing`] if it does not exist, the damage in this part, or the error of the disk.
    pub fn chunk(
        &mut self,
        id: EntryId,
        offset: u64,
        bytes_max: u64,
    ) -> Result<Chunk, SnapshotError> {
        self.file(id)?.verified_chunk(id, offset, bytes_max)
    }

    /// Returns the length of a snapshot file.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Missing`] if it does not exist, or the error of the disk.
    pub fn length(&mut self, id: EntryId) -> Result<u64, SnapshotError> {
        self.file(id)?.length()
    }

    fn file(&mut self, id: EntryId) -> Result<SnapshotFile<'_, D>, SnapshotError> {
        SnapshotFile::open(&mut self.disk, snapshot_name(id))
    }

    /// Begins or resumes receiving a snapshot whose file is `total` bytes long. Returns the offset from which to send
    /// it. Parts of other snapshots are removed.
    ///
    /// After a restart, the part that verifies is kept. It is rewritten, because it may be in the page cache only. Two
    /// nodes may have different files of the same snapshot; [`SnapshotStore::finish_receive`] detects a mixture of
    /// both.
    ///
    /// # Errors
    ///
    /// If the disk has less free space than the rest of the snapshot needs, or fails.
    pub fn begin_receive(&mut self, id: EntryId, total: u64) -> Result<u64, SnapshotError> {
        if let Some(receiving) = &self.receiving
            && (receiving.id, receiving.total) == (id, total)
        {
            return Ok(receiving.here);
        }
        let before = self.receiving.take();
        self.remove_where(|other, stage| stage == Stage::Receiving && other != id)?;
        let name = file_name(id, Stage::Receiving);
        let mut scan = None;
        // A different length means a different file.
        if before.is_none_or(|before| before.id != id) {
            scan = match SnapshotFile::open(&mut self.disk, name.clone()) {
                Ok(mut open) => open.renew(id)?,
                Err(SnapshotError::Missing { .. }) => None,
                Err(error) => return Err(error),
            };
        }
        let arrival = scan.filter(|scan| scan.offset <= total).map(Arrival::new);
        if arrival.is_none() {
            self.disk.create(&name)?;
        }
        let here = arrival.as_ref().map_or(0, Arrival::end);
        if !self.has_space_for(total - here) {
            self.give_up(&name);
            return Err(SnapshotError::Full { name });
        }
        self.receiving = Some(Receiving {
            id,
            total,
            here,
            arrival,
        });
        Ok(here)
    }

    /// Writes received bytes that begin at `offset`, and returns how many bytes of the file are received. Bytes that
    /// were received before are skipped.
    ///
    /// # Errors
    ///
    /// If the snapshot is not being received, the bytes leave a gap, or there are more than announced. If there is no
    /// space or the disk fails; the received part is removed then.
    pub fn receive(
        &mut self,
        id: EntryId,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64, SnapshotError> {
        let Receiving { total, here, .. } = *self.receiving_of(id)?;
        if offset > here {
            return Err(SnapshotError::OutOfPlace {
                expected: here,
                found: offset,
            });
        }
        let end = offset.saturating_add(bytes.len() as u64);
        if end > total {
            return Err(SnapshotError::Length {
                expected: total,
                found: end,
            });
        }
        let known = usize::try_from(here - offset).unwrap_or(usize::MAX);
        let Some(news) = bytes.get(known..).filter(|news| !news.is_empty()) else {
            return Ok(here);
        };
        let name = file_name(id, Stage::Receiving);
        let written = SnapshotFile::open(&mut self.disk, name.clone()).and_then(|mut open| {
            open.disk.write_at(&open.file, here, news)?;
            // If the first part does not contain the whole header, the whole file is verified at the end.
            let head = (here == 0).then(|| open.head_of(id).ok()).flatten();
            Ok(head.map(|head| head.scan))
        });
        // The log needs the space more than a snapshot that can be received again.
        let scan = written.inspect_err(|_| self.give_up(&name))?;
        let receiving = self.receiving_of(id)?;
        receiving.here = end;
        if let Some(scan) = scan {
            receiving.arrival = Some(Arrival::new(scan));
        }
        if let Some(arrival) = &mut receiving.arrival {
            let checked = usize::try_from(arrival.end().saturating_sub(here));
            let checked = checked.unwrap_or(usize::MAX);
            arrival.pass(&news[checked..]);
        }
        Ok(end)
    }

    /// Completes a received snapshot: verifies every byte, then makes the file durable under its final name.
    ///
    /// # Errors
    ///
    /// If the snapshot is not being received, or is incomplete. If any part of it is damaged, or the disk fails; the
    /// received part is removed then.
    pub fn finish_receive(&mut self, id: EntryId) -> Result<SnapshotMeta, SnapshotError> {
        let receiving = self.receiving_of(id)?;
        let expected = receiving.total;
        let found = receiving.here;
        if found != expected {
            return Err(SnapshotError::Length { expected, found });
        }
        let is_whole = receiving.arrival.as_ref().is_some_and(Arrival::is_whole);
        let name = file_name(id, Stage::Receiving);
        let checked = SnapshotFile::open(&mut self.disk, name.clone()).and_then(|mut open| {
            // A part from before a restart may be longer than this file.
            let meta = if is_whole && open.length()? == expected {
                open.head_of(id)?.meta
            } else {
                open.verify(id)?
            };
            Ok((meta, open.file))
        });
        let named = checked.and_then(|(meta, file)| {
            self.name(&file, &name, id)?;
            Ok(meta)
        });
        self.receiving = None;
        named.inspect_err(|_| self.give_up(&name))
    }

    /// Returns the state of the transfer of a snapshot, or an error if it is not being received.
    fn receiving_of(&mut self, id: EntryId) -> Result<&mut Receiving, SnapshotError> {
        let receiving = self.receiving.as_mut();
        let receiving = receiving.filter(|receiving| receiving.id == id);
        receiving.ok_or_else(|| SnapshotError::NotReceiving {
            name: snapshot_name(id),
        })
    }

    /// Removes the received part. If that fails, a later transfer uses the part that verifies or removes it.
    fn give_up(&mut self, name: &str) {
        self.receiving = None;
        let _ = self.disk.remove(name);
        let _ = self.disk.sync_directory();
    }

    /// Returns the metadata of all complete snapshots, oldest first.
    ///
    /// # Errors
    ///
    /// The damage in the header of one of them, or the error of the disk.
    pub fn metas(&mut self) -> Result<Vec<SnapshotMeta>, SnapshotError> {
        let ids = self.ids()?;
        let metas = ids.into_iter().map(|id| self.meta(id));
        metas.collect()
    }

    /// Returns the metadata of the newest complete snapshot.
    ///
    /// # Errors
    ///
    /// The damage in its header, or the error of the disk.
    pub fn latest(&mut self) -> Result<Option<SnapshotMeta>, SnapshotError> {
        self.ids()?.pop().map(|id| self.meta(id)).transpose()
    }

    fn meta(&mut self, id: EntryId) -> Result<SnapshotMeta, SnapshotError> {
        Ok(self.file(id)?.head_of(id)?.meta)
    }

    /// Returns the ids of all complete snapshots, oldest first.
    fn ids(&mut self) -> Result<Vec<EntryId>, DiskError> {
        let found = list(&mut self.disk)?;
        let whole = found.iter().filter(|(_, stage)| *stage == Stage::Whole);
        let mut ids: Vec<EntryId> = whole.map(|(id, _)| *id).collect();
        sort(&mut ids);
        Ok(ids)
    }

    /// Removes all snapshots except these, including one that is being received.
    ///
    /// A part that was received before the process started stays if it is newer than all of these.
    ///
    /// # Errors
    ///
    /// The error of the disk. The next call removes the rest.
    pub fn retain(&mut self, keep: &[EntryId]) -> Result<(), SnapshotError> {
        let newest = keep.iter().max().copied();
        let receiving = self.receiving.as_ref().map(|receiving| receiving.id);
        self.receiving
            .take_if(|receiving| !keep.contains(&receiving.id));
        self.remove_where(|id, stage| match stage {
            Stage::Taking => false,
            Stage::Receiving if Some(id) != receiving => Some(id) <= newest,
            Stage::Whole | Stage::Receiving => !keep.contains(&id),
        })?;
        Ok(())
    }

    /// Removes one complete snapshot, if it exists.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    pub fn remove(&mut self, id: EntryId) -> Result<(), SnapshotError> {
        Ok(self.remove_where(|found, stage| found == id && matches!(stage, Stage::Whole))?)
    }

    /// Durably removes the snapshot files that are `unwanted`, by their last entry and their stage.
    fn remove_where(&mut self, unwanted: impl Fn(EntryId, Stage) -> bool) -> Result<(), DiskError> {
        let mut found = list(&mut self.disk)?;
        found.retain(|(id, stage)| unwanted(*id, *stage));
        for (id, stage) in &found {
            self.disk.remove(&file_name(*id, *stage))?;
        }
        if !found.is_empty() {
            self.disk.sync_directory()?;
        }
        Ok(())
    }
}

/// Returns the last entry and the stage of each snapshot file.
fn list<D: Disk>(disk: &mut D) -> Result<Vec<(EntryId, Stage)>, DiskError> {
    let names = disk.list()?;
    Ok(names.iter().filter_map(|name| parse_name(name)).collect())
}
