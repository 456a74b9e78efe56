//! Finding the file for the next segment: a kept one, a new one, or on a full disk one of the reserve.

use crate::wal::disk::{Disk, DiskError, no_retry, unless_full};
use crate::wal::space::room::Room;
use crate::wal::space::spare::{
    HEADROOM_BYTES, SPARE_NAME, Spare, begin_small, check_room, fill_step, room_needed,
};

use super::{Origin, Wal};

impl<D: Disk> Wal<D> {
    /// Does one step of preparing a full-size, zero-filled spare. Returns whether there is more to do.
    ///
    /// Zeros are written, not only reserved, because turning reserved blocks into written ones costs a journal commit
    /// at every sync.
    pub(super) fn fill_spare(&mut self) -> Result<bool, DiskError> {
        if self.refill_reserve()? {
            return Ok(true);
        }
        let size = self.options.segment_bytes;
        if self.spare.is_none() {
            match self.begin_spare() {
                Err(DiskError::Full { .. }) if self.reserve_less() => return Ok(true),
                begun => self.spare = Some(begun?),
            }
        }
        let Some(spare) = self.spare.as_mut().filter(|spare| spare.filled < size) else {
            return Ok(false);
        };
        let (disk, file) = (&mut self.disk, &spare.file);
        let more = fill_step(disk, file, spare.filled, size).and_then(|filled| {
            if filled >= size {
                disk.sync(file)?;
            }
            spare.filled = filled;
            Ok(filled < size)
        });
        more.inspect_err(|_| self.drop_spare())
    }

    /// Opens the file of the spare: a kept one, or an empty one.
    fn begin_spare(&mut self) -> Result<Spare<D::File>, DiskError> {
        self.release_kept()?;
        let Some(kept) = self.kept.pop() else {
            let (_, since_snapshot) = self.since_snapshot.limits();
            check_room(&mut self.disk, self.options.segment_bytes, since_snapshot)?;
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
    fn release_kept(&mut self) -> Result<(), DiskError> {
        let (_, since_snapshot) = self.since_snapshot.limits();
        while let Some(name) = self.kept.last() {
            let removed = match check_room(&mut self.disk, 0, since_snapshot) {
                Err(DiskError::Full { .. }) => self.disk.remove(name),
                checked => return checked,
            };
            // Also after an error, which could repeat for ever. The next start removes what is left.
            self.kept.pop();
            removed?;
        }
        Ok(())
    }

    /// Determines more precisely how large the next snapshot can be, if that may be why there is no space. Returns false if
    /// it is not.
    fn reserve_less(&mut self) -> bool {
        let (least, _) = self.since_snapshot.limits();
        let size = self.options.segment_bytes;
        let (disk, growth) = (&mut self.disk, &mut self.since_snapshot);
        check_room(disk, size, least).is_ok() && growth.count_next(disk, &self.segments)
    }

    /// Returns how much free space is enough for a log that has reported [`DiskError::Full`]: the size of the next segment, what
    /// the reserve lacks, and the largest possible size of the next snapshot.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    pub fn needed_bytes(&mut self) -> Result<u64, DiskError> {
        let (_, since_snapshot) = self.since_snapshot.limits();
        let files =
            self.options.segment_bytes + self.reserve.missing_bytes(self.reserve_file_bytes());
        room_needed(&mut self.disk, files + self.excess_bytes, since_snapshot)
    }

    /// Removes the spare. A file that could not be removed is overwritten by the next spare.
    pub(super) fn drop_spare(&mut self) {
        self.spare = None;
        let _ = self.disk.remove(SPARE_NAME);
    }

    /// Makes a spare for a segment whose first records take `needed` bytes. Returns where it is from.
    pub(super) fn make_room(&mut self, room: Room, needed: u64) -> Result<Origin, DiskError> {
        let full = loop {
            match self.maintain() {
                Ok(true) => {}
                Ok(false) => return Ok(Origin::Ordinary),
                Err(error) => break error,
            }
        };
        if room == Room::Whole || !matches!(full, DiskError::Full { .. }) {
            return Err(full);
        }
        if let Some(kept) = room.files_kept().filter(|_| self.reserve.bytes() > 0)
            && let Some(chosen) = unless_full(self.reserve.choose(&mut self.disk, needed, kept))?
        {
            let taken = self.reserve.take(&mut self.disk, chosen);
            self.spare = unless_full(self.remember_failure(taken))?;
            if self.spare.is_some() {
                return Ok(Origin::Reserve);
            }
        }
        let small = begin_small(&mut self.disk, needed);
        self.spare = Some(small.inspect_err(|_| self.drop_spare())?);
        Ok(match self.keeps_reserve {
            true => Origin::LastSpace,
            false => Origin::Ordinary,
        })
    }

    /// Returns the size of each file of the reserve.
    fn reserve_file_bytes(&self) -> u64 {
        match self.keeps_reserve {
            true => self
                .options
                .segment_bytes
                .min(HEADROOM_BYTES)
                .max(16 * self.block),
            false => 0,
        }
    }

    /// Does one step of completing the reserve, at the cost of the files for later segments. Returns false if it is complete.
    fn refill_reserve(&mut self) -> Result<bool, DiskError> {
        let file_bytes = self.reserve_file_bytes();
        let refilled = self.reserve.refill(&mut self.disk, file_bytes);
        if matches!(refilled, Err(DiskError::Full { .. })) {
            if let Some(kept) = self.kept.pop() {
                return self.disk.remove(&kept).map(|()| true);
            } else if self.spare.is_some() {
                self.drop_spare();
                return Ok(true);
            }
        }
        refilled
    }
}
