//! Preparing the reserve, and the spare: the file of the next segment.

use crate::wal::disk::{Disk, DiskError, unless_full};
use crate::wal::space::room::Room;
use crate::wal::space::spare::{SPARE_NAME, Spare, allocate_step, fill, fill_step, full};

use super::{Files, URGENT_BYTES_MAX};

/// The files of the reserve grow with the start record in steps of at most this size.
const SIZE_STEP_BYTES: u64 = 64 << 10;
/// The average size of syncs from which a new segment is only allocated. Written zeros save each later sync an update of the file
/// system's metadata. For large syncs, that update costs less than writing everything twice.
const LARGE_BATCH_BYTES: u64 = 32 << 10;

impl<D: Disk> Files<D> {
    /// Completes a spare for at least `needed` bytes. Returns whether it is a small one, for urgent records only.
    pub(super) fn make_spare(&mut self, needed: u64, room: Room) -> Result<bool, DiskError> {
        let size = self.segment_bytes.max(2 * needed);
        // Commands would fill the rest of a whole segment that was begun for a vote, and so take the space of snapshots.
        let room_of_whole = match room {
            Room::Whole | Room::Urgent | Room::Last => Room::Whole,
            Room::Scarce | Room::Carried => Room::Scarce,
        };
        loop {
            match self.prepare(size, room_of_whole) {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(DiskError::Full { .. }) if room >= Room::Carried => break,
                Err(error) => return Err(error),
            }
        }
        self.make_small_spare(needed, room).map(|()| true)
    }

    /// Takes a file of the reserve as the spare, or else makes one of that size, or of the least.
    pub(super) fn make_small_spare(&mut self, needed: u64, room: Room) -> Result<(), DiskError> {
        let kept = room.files_kept().ok_or_else(full)?;
        if let Some(chosen) = unless_full(self.reserve.choose(&mut self.disk, needed, kept))? {
            let taken = self.reserve.take(&mut self.disk, chosen);
            self.spare = Some(self.remember_failure(taken)?);
            return Ok(());
        }
        if room < Room::Urgent {
            return Err(full());
        }
        let small = match self.small_spare(needed.max(self.reserve_file_bytes)) {
            Err(DiskError::Full { .. }) => self.small_spare(needed),
            small => small,
        };
        self.spare = Some(small.inspect_err(|_| self.drop_spare())?);
        Ok(())
    }

    fn small_spare(&mut self, filled: u64) -> Result<Spare<D::File>, DiskError> {
        let file = self.disk.create(SPARE_NAME)?;
        fill(&mut self.disk, &file, filled)?;
        self.disk.sync(&file)?;
        Ok(Spare { file, filled })
    }

    /// Sizes the files of the reserve for a start record of this length: each has as much again for entries, and space for votes.
    pub(crate) fn size_reserve(&mut self, start_bytes: u64) {
        let step = (self.segment_bytes / 8)
            .min(URGENT_BYTES_MAX)
            .max(16 * self.block());
        let step = step.next_multiple_of(self.block());
        self.reserve_file_bytes =
            step + (2 * start_bytes).next_multiple_of(step.min(SIZE_STEP_BYTES));
    }

    /// Does one step of completing the reserve, and then a spare of this size. Returns whether there is more to do.
    pub(crate) fn prepare(&mut self, size: u64, room: Room) -> Result<bool, DiskError> {
        if self.refill_reserve()? {
            return Ok(true);
        }
        let ends_starvation = self.is_starved && room == Room::Whole;
        if self.spare_bytes() >= size && !ends_starvation {
            return Ok(false);
        }
        let is_begun = (1..self.segment_bytes).contains(&self.spare_bytes());
        if !is_begun && !self.may_grow_spare(size, room) {
            // One record that is too large for the disk stops no other.
            self.is_starved |= !self.may_grow_spare(self.segment_bytes, Room::Whole);
            return Err(full());
        }
        let more = self.grow_spare(size).inspect_err(|error| {
            self.is_starved |= matches!(error, DiskError::Full { .. });
            self.drop_spare();
        })?;
        if ends_starvation && !more {
            self.is_starved = false;
            self.is_closed = false;
        }
        Ok(more)
    }

    /// Does one step of completing the reserve, at the cost of the spare. Returns false if it is complete.
    fn refill_reserve(&mut self) -> Result<bool, DiskError> {
        let refilled = self.reserve.refill(&mut self.disk, self.reserve_file_bytes);
        if matches!(refilled, Err(DiskError::Full { .. })) {
            self.is_starved = true;
            if self.spare.is_some() {
                self.drop_spare();
                return Ok(true);
            }
        }
        refilled
    }

    /// Returns whether a spare of this size leaves enough. For commands, that is two segments for cleaning, and space for the
    /// snapshots that will replace the retained entries.
    fn may_grow_spare(&mut self, size: u64, room: Room) -> bool {
        let left = match room {
            Room::Whole => 2 * self.segment_bytes + self.retained,
            Room::Scarce | Room::Carried | Room::Urgent | Room::Last => 0,
        };
        self.free_bytes() >= size.saturating_sub(self.spare_bytes()) + left
    }

    /// Returns the free space, which has no limit if the disk cannot tell.
    pub(crate) fn free_bytes(&mut self) -> u64 {
        self.disk.free_bytes().unwrap_or(u64::MAX / 2)
    }

    fn grow_spare(&mut self, size: u64) -> Result<bool, DiskError> {
        let spare = match &mut self.spare {
            Some(spare) => spare,
            None => {
                let file = self.disk.create(SPARE_NAME)?;
                self.spare.insert(Spare { file, filled: 0 })
            }
        };
        if spare.filled < size {
            let step = if self.batch_bytes >= LARGE_BATCH_BYTES {
                allocate_step
            } else {
                fill_step
            };
            spare.filled = step(&mut self.disk, &spare.file, spare.filled, size)?;
        }
        if spare.filled >= size {
            self.disk.sync(&spare.file)?;
        }
        Ok(spare.filled < size)
    }

    /// Removes the spare. A file that could not be removed is overwritten by the next spare.
    pub(super) fn drop_spare(&mut self) {
        self.spare = None;
        let _ = self.disk.remove(SPARE_NAME);
    }
}
