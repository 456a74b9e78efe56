//! The snapshots that backups are copying, which outlive their replacement by a later one.
//!
//! The limit of a disk allows for two snapshots. A third one therefore stays only while a backup reads it and the disk has
//! space for it. A backup that loses its snapshot goes on with an [export](super::export).

use raft_core::collections::VecMap;
use raft_core::replica::SnapshotJob;
use raft_core::wal::{Chunk, Disk, SnapshotError, SnapshotStore};
use raft_core::{EntryId, RequestId, Span, Time};
use tracing::warn;

use super::export::{ExportReader, KEPT, PART_BYTES, is_export};

/// Work of a backup on the snapshots of a replica.
#[derive(Debug)]
pub(crate) enum BackupWork {
    /// Read the part at an offset, and keep the snapshot until the next request.
    Copy(RequestId, EntryId, u64),
    /// Read the part at an offset of the export with this id.
    Export(RequestId, EntryId, ExportReader, u64),
    /// Remove a snapshot that was kept only for a backup.
    Remove(EntryId),
}

impl BackupWork {
    /// Does the work, which blocks. Returns the part that was asked for, if any.
    pub(crate) fn run<D: Disk>(self, store: &mut SnapshotStore<D>) -> Option<CopiedPart> {
        let (request, id, offset, part) = match self {
            Self::Copy(request, id, offset) => {
                (request, id, offset, store.chunk(id, offset, PART_BYTES))
            }
            Self::Export(request, id, reader, offset) => (request, id, offset, reader.read(offset)),
            Self::Remove(id) => {
                if let Err(failure) = store.remove(id) {
                    warn!(%failure, "cannot remove old snapshots; trying again after the next snapshot");
                }
                return None;
            }
        };
        Some(CopiedPart {
            request,
            id,
            offset,
            part,
        })
    }
}

/// The answer to a request for a part of a backup.
#[derive(Debug)]
pub(crate) struct CopiedPart {
    pub(crate) request: RequestId,
    pub(crate) id: EntryId,
    offset: u64,
    pub(crate) part: Result<Chunk, SnapshotError>,
}

impl CopiedPart {
    /// Returns whether the backup asks for no further part.
    pub(crate) fn is_last(&self) -> bool {
        match &self.part {
            Ok(part) => self.offset.saturating_add(part.bytes.len() as u64) >= part.total,
            Err(_) => true,
        }
    }
}

/// The snapshots and exports that backups of one replica read.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    by_snapshot: VecMap<EntryId, Copying>,
}

/// The backups that read one snapshot or export.
#[derive(Debug, Default)]
struct Copying {
    /// The time of the latest request for a part.
    asked_at: Time,
    /// The backups that have begun and not ended. One that was interrupted counts until no part was asked for during [`KEPT`].
    readers: u32,
    /// Whether the replica no longer needs the snapshot, and assumes that it was removed.
    is_replaced: bool,
}

impl Copying {
    /// Returns whether a backup is still reading. Backups that are interrupted never say so, and therefore expire.
    fn is_read(&self, now: Time) -> bool {
        self.readers > 0 && now < self.asked_at + Span::from(KEPT)
    }
}

impl Copies {
    /// Notes work before it is queued.
    pub(crate) fn note_work(&mut self, now: Time, work: &BackupWork) {
        if let BackupWork::Copy(_, id, offset) | BackupWork::Export(_, id, _, offset) = work {
            self.note_request(now, *id, *offset);
        }
    }

    /// Lets a job that removes old snapshots spare those that backups read.
    pub(crate) fn spare_in<I>(&mut self, job: &mut SnapshotJob<I>) {
        if let SnapshotJob::Retain(keep) = job {
            self.exempt(keep);
        }
    }

    /// Notes a request for the part at an offset.
    fn note_request(&mut self, now: Time, id: EntryId, offset: u64) {
        let copy = self.by_snapshot.get_or_default(id);
        copy.asked_at = now;

        // Requests do not name their backup. Each backup asks for offset 0 once, so that counts them. A later offset without any
        // reader is from a backup that was taken for ended.
        let is_new_backup = offset == 0;
        if is_new_backup || copy.readers == 0 {
            copy.readers += 1;
        }
    }

    /// Notes that a backup has got its last part, or an error.
    pub(crate) fn note_end(&mut self, id: EntryId) {
        if let Some(copy) = self.by_snapshot.get_mut(&id) {
            copy.readers = copy.readers.saturating_sub(1);
        }
    }

    /// Adds the snapshots that backups read to `keep`, the snapshots that a replica keeps while it removes all others. The added
    /// ones count as replaced, so [`Copies::take_unused`] returns them for removal later.
    fn exempt(&mut self, keep: &mut Vec<EntryId>) {
        for (id, copy) in &mut self.by_snapshot {
            // An export is not among the snapshots that a replica removes.
            if !is_export(*id) && !keep.contains(id) {
                copy.is_replaced = true;
                keep.push(*id);
            }
        }
    }

    /// Ends the backups of replaced snapshots, because the disk needs their space. [`Copies::take_unused`] then returns them.
    pub(crate) fn abort_backups_of_replaced(&mut self) {
        for copy in self
            .by_snapshot
            .values_mut()
            .filter(|copy| copy.is_replaced)
        {
            copy.readers = 0;
        }
    }

    /// Forgets the backups that have ended. Returns the snapshots that were kept only for them, which the caller has to remove.
    pub(crate) fn take_unused(&mut self, now: Time) -> Vec<EntryId> {
        let mut unused = Vec::new();
        self.by_snapshot.retain(|id, copy| {
            let is_read = copy.is_read(now);
            if !is_read && copy.is_replaced {
                unused.push(*id);
            }
            is_read
        });
        unused
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_snapshot.is_empty()
    }

    /// Returns whether a backup is in progress, or has left a snapshot to be removed.
    pub(crate) fn is_needed(&self, now: Time) -> bool {
        self.by_snapshot
            .values()
            .any(|copy| copy.is_read(now) || copy.is_replaced)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::entry_id;

    /// Returns the copies after backups of an old snapshot have begun, and that snapshot.
    fn replaced_during(backups: usize) -> (Copies, EntryId) {
        let mut copies = Copies::default();
        let old = entry_id(1, 5);
        for _ in 0..backups {
            copies.note_request(Time(0), old, 0);
            copies.note_request(Time(0), old, 1 << 20);
        }
        let mut keep = vec![entry_id(1, 9)];
        copies.exempt(&mut keep);
        assert!(keep.contains(&old) && copies.take_unused(Time(0)).is_empty());
        (copies, old)
    }

    /// Regression: a finished backup kept its snapshot for a minute. The disk filled up, and even deletions failed.
    #[test]
    fn a_replaced_snapshot_goes_with_its_last_backup() {
        let (mut copies, old) = replaced_during(2);
        copies.note_end(old);
        assert_eq!(copies.take_unused(Time(0)), []);
        copies.note_end(old);
        assert_eq!(copies.take_unused(Time(0)), [old]);
        assert!(copies.is_empty());
    }

    #[test]
    fn a_replaced_snapshot_goes_if_its_backup_stalls_or_the_disk_needs_the_space() {
        let (mut copies, old) = replaced_during(1);
        assert_eq!(copies.take_unused(Time(0) + Span::from(KEPT)), [old]);

        let (mut copies, old) = replaced_during(1);
        let latest = entry_id(1, 9);
        copies.note_request(Time(0), latest, 0);
        copies.abort_backups_of_replaced();
        assert_eq!(copies.take_unused(Time(0)), [old]);
        assert!(copies.is_needed(Time(0)));
        // The replica still needs this one.
        copies.note_end(latest);
        assert_eq!(copies.take_unused(Time(0)), []);
    }
}
