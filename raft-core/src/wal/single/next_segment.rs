//! Finding the file for the next segment: a kept one, a new one, or on a full disk one of the reserve.
//!
//! The spare is the prepared file of the next segment. Kept files are those of removed segments, which wait to become the spare.
//! The reserve is a set of small files for urgent records on a full disk.

use crate::wal::disk::{Disk, DiskError, no_retry, unless_full};
use crate::wal::space::room::Room;
use crate::wal::space::spare::{HEADROOM_BYTES, SPARE_NAME, Spare, begin_small, fill_step};

use super::{Origin, Wal};

/// The least size of a file of the reserve, in blocks. Each sync takes at least one.
const RESERVE_BLOCKS_MIN: u64 = 16;

impl<D: Disk> Wal<D> {
    /// Does one step of completing the reserve, and then a full-size, zero-filled spare. Returns whether there is more to do.
    ///
    /// Zeros are written, not only reserved, because turning reserved blocks into written ones costs a journal commit
    /// at every sync.
    pub(super) fn fill_spare(&mut self) -> Result<bool, DiskError> {
        match self.prepare_files() {
            // The next step tries again, with a better estimate.
            Err(DiskError::Full { .. }) if self.refine_growth() => Ok(true),
            prepared => prepared,
        }
    }

    /// As [`Wal::fill_spare`], with the present estimate of the next snapshot.
    fn prepare_files(&mut self) -> Result<bool, DiskError> {
        if self.refill_reserve()? {
            return Ok(true);
        }
        if self.spare.is_none() {
            self.spare = Some(self.begin_spare()?);
        }
        // After an error, the partly filled file would only take space from others.
        self.grow_spare().inspect_err(|_| self.drop_spare())
    }

    /// Writes the next zeros of the spare, and syncs it after the last ones. Returns whether there is more to do.
    fn grow_spare(&mut self) -> Result<bool, DiskError> {
        let size = self.options.segment_bytes;
        let Some(spare) = self.spare.as_mut().filter(|spare| spare.filled < size) else {
            return Ok(false);
        };
        let filled = fill_step(&mut self.disk, &spare.file, spare.filled, size)?;
        if filled >= size {
            self.disk.sync(&spare.file)?;
        }
        spare.filled = filled;
        Ok(filled < size)
    }

    /// Opens the file of the spare: a kept one, or else an empty one if a whole segment leaves space for the next snapshot.
    fn begin_spare(&mut self) -> Result<Spare<D::File>, DiskError> {
        self.release_kept()?;
        let Some(kept) = self.kept.pop() else {
            self.check_room(self.options.segment_bytes)?;
            let file = self.disk.create(SPARE_NAME)?;
            return Ok(Spare { file, filled: 0 });
        };

        self.disk.rename(&kept, SPARE_NAME)?;
        // Sync each rename separately: the next step renames the file again.
        let synced = self.disk.sync_directory().map_err(no_retry);
        self.remember_failure(synced)?;
        let file = self.disk.open(SPARE_NAME)?;
        let filled = self.disk.length(&file)?;
        Ok(Spare { file, filled })
    }

    /// Deletes kept files while the next snapshot may need their space.
    pub(super) fn release_kept(&mut self) -> Result<(), DiskError> {
        while !self.kept.is_empty() && unless_full(self.check_room(0))?.is_none() {
            self.remove_last_kept()?;
        }
        Ok(())
    }

    /// Deletes one kept file. It is forgotten also after an error, which could repeat for ever. The next start removes what is left.
    fn remove_last_kept(&mut self) -> Result<(), DiskError> {
        if let Some(name) = self.kept.pop() {
            self.disk.remove(&name)?;
            self.freed_bytes += self.options.segment_bytes;
        }
        Ok(())
    }

    /// Deletes the files of removed segments while the next snapshot may need their space, the spare last. An error leaves them as
    /// they are: the log itself is intact.
    pub(super) fn release_spare(&mut self) {
        if self.spare.is_some()
            && self.release_kept().is_ok()
            && matches!(self.check_room(0), Err(DiskError::Full { .. }))
        {
            self.drop_spare();
        }
    }

    /// Returns how much free space is enough for a log that has reported [`DiskError::Full`]: the size of the next segment, what
    /// the reserve lacks, and the largest possible size of the next snapshot.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    pub fn needed_bytes(&mut self) -> Result<u64, DiskError> {
        let files =
            self.options.segment_bytes + self.reserve.missing_bytes(self.reserve_file_bytes());
        let snapshot = self.next_snapshot_bytes(self.since_snapshot.bytes_max())?;
        Ok(files + self.excess_bytes + snapshot)
    }

    /// Removes the spare. A file that could not be removed is overwritten by the next spare.
    pub(super) fn drop_spare(&mut self) {
        self.freed_bytes += self.spare.take().map_or(0, |spare| spare.filled);
        let _ = self.disk.remove(SPARE_NAME);
    }

    /// Makes a spare for a segment whose first records, of the class `room`, take `needed` bytes. Returns which space it has taken.
    ///
    /// It tries a whole segment, then a file of the reserve, then a small file in the last free space.
    pub(super) fn make_room(&mut self, room: Room, needed: u64) -> Result<Origin, DiskError> {
        let error = loop {
            match self.maintain() {
                Ok(true) => {}
                Ok(false) => return Ok(Origin::Ordinary),
                Err(error) => break error,
            }
        };
        // Commands get a whole segment or none.
        if room == Room::Whole || !matches!(error, DiskError::Full { .. }) {
            return Err(error);
        }

        if self.take_from_reserve(room, needed)? {
            return Ok(Origin::Reserve);
        }

        let headroom = if self.keeps_reserve {
            self.reserve_file_bytes().min(HEADROOM_BYTES)
        } else {
            HEADROOM_BYTES
        };
        let small = begin_small(&mut self.disk, needed, headroom);
        // Some file systems refuse it only at the sync, which has to be known before the current segment is sealed.
        let small = small.and_then(|spare| self.disk.sync(&spare.file).map(|()| spare));
        self.spare = Some(small.inspect_err(|_| self.drop_spare())?);
        // Only a `LogLane` can keep commands out of this segment. Without one, votes would wait behind them.
        if self.keeps_reserve {
            Ok(Origin::LastSpace)
        } else {
            Ok(Origin::Ordinary)
        }
    }

    /// Makes a file of the reserve the spare, with at least `needed` bytes. Returns false if the class `room` can have none.
    fn take_from_reserve(&mut self, room: Room, needed: u64) -> Result<bool, DiskError> {
        let Some(files_kept) = room.files_kept() else {
            return Ok(false);
        };
        if self.reserve.bytes() == 0 {
            return Ok(false);
        }
        let chosen = self.reserve.choose(&mut self.disk, needed, files_kept);
        let Some(chosen) = unless_full(chosen)? else {
            return Ok(false);
        };
        let taken = self.reserve.take(&mut self.disk, chosen);
        self.spare = unless_full(self.remember_failure(taken))?;
        Ok(self.spare.is_some())
    }

    /// Returns the size of each file of the reserve, or zero if the log keeps none.
    fn reserve_file_bytes(&self) -> u64 {
        if !self.keeps_reserve {
            return 0;
        }
        let size = self.options.segment_bytes.min(HEADROOM_BYTES);
        size.max(RESERVE_BLOCKS_MIN * self.block)
    }

    /// Does one step of completing the reserve, at the cost of the files for later segments. Returns false if it is complete.
    fn refill_reserve(&mut self) -> Result<bool, DiskError> {
        let file_bytes = self.reserve_file_bytes();
        if self.reserve.missing_bytes(file_bytes) == 0 {
            self.freed_bytes = 0;
            return Ok(false);
        }
        let refilled = self.refill_file(file_bytes);
        if !matches!(refilled, Err(DiskError::Full { .. })) {
            return refilled;
        }

        // Free one file, and try again in the next step. The spare goes last, because it is needed first.
        if !self.kept.is_empty() {
            self.remove_last_kept()?;
            return Ok(true);
        }
        if self.spare.is_some() {
            self.drop_spare();
            return Ok(true);
        }
        refilled
    }

    /// Fills one file of the reserve, with space that the log has freed or that the next snapshot does not need. A short log with a
    /// spare may take any free space.
    fn refill_file(&mut self, file_bytes: u64) -> Result<bool, DiskError> {
        // A short log would have to give up its spare instead. It needs that for deletions, and no compaction may give it back.
        let saves_spare = self.spare.is_some() && self.kept.is_empty() && !self.is_long();
        if self.freed_bytes < file_bytes && !saves_spare {
            self.check_room(file_bytes)?;
        }
        let refilled = self.reserve.refill(&mut self.disk, file_bytes)?;
        self.freed_bytes = self.freed_bytes.saturating_sub(file_bytes);
        Ok(refilled)
    }
}
