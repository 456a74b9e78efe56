//! Preparing the reserve, and the spare: the file of the next segment.
//!
//! The reserve is a set of small files that become segments on a full disk. [`Room`] is the class of a record, which says
//! what space it may take. In ascending order:
//!
//! - `Whole`: commands and new stores. Their segments have to leave free space for cleaning and snapshots.
//! - `Scarce`: the copies of cleaning. They may take all free space.
//! - `Carried`: commands that hold up a later urgent entry of their replica, such as a leader's first one. They may also take
//!   the first files of the reserve.
//! - `Urgent`: votes, other writes without commands, compactions, and tiny copies. They may take all but its last files.
//! - `Last`: deletions of stores. They may take every file.
//!
//! Invariant: the reserve comes first. The spare grows only while the reserve is complete.

use crate::wal::disk::{Disk, DiskError, unless_full};
use crate::wal::space::room::Room;
use crate::wal::space::spare::{SPARE_NAME, Spare, allocate_step, fill, fill_step, full};

use super::{Files, SegmentSize, Space, urgent_bytes};

/// The files of the reserve grow with the start record in steps of at most this size, and so not with each new store.
const SIZE_STEP_BYTES: u64 = 64 << 10;
/// The least space for votes in a file of the reserve, in blocks. Each sync takes at least one.
const VOTE_BLOCKS_MIN: u64 = 16;
/// The free space that a segment for commands leaves for the copies of cleaning, in segments.
const CLEANING_SEGMENTS: u64 = 2;
/// The average size of syncs from which a new segment is only allocated. Written zeros save each later sync an update of the file
/// system's metadata. For large syncs, that update costs less than writing everything twice.
const LARGE_BATCH_BYTES: u64 = 32 << 10;
/// The free space of a disk that cannot tell: more than any need, but low enough for sums.
const UNLIMITED_BYTES: u64 = u64::MAX / 2;

impl<D: Disk> Files<D> {
    /// Completes a spare of at least `needed` bytes for a record of the class `room`, and returns its size class. It is small
    /// if there is no space for a whole one and the record may use the reserve.
    ///
    /// It runs when that record does not fit into the current segment, and does all steps that the background has not done yet.
    pub(super) fn make_spare(&mut self, needed: u64, room: Room) -> Result<SegmentSize, DiskError> {
        // The start record and one record take at most half of a segment.
        let size = self.segment_bytes.max(2 * needed);
        // Commands would fill the rest of a whole segment that was begun for a vote, and so take the space of snapshots.
        let room_of_whole = match room {
            Room::Whole | Room::Urgent | Room::Last => Room::Whole,
            Room::Scarce | Room::Carried => Room::Scarce,
        };

        loop {
            match self.prepare(size, room_of_whole) {
                Ok(true) => {}
                Ok(false) => return Ok(SegmentSize::Whole),
                Err(DiskError::Full { .. }) if room >= Room::Carried => break,
                Err(error) => return Err(error),
            }
        }
        self.make_small_spare(needed, room)?;
        Ok(SegmentSize::Small)
    }

    /// Makes a small spare of at least `needed` bytes for a record of the class `room`. It takes a file of the reserve if the
    /// class may have one. Otherwise only `Urgent` and `Last` get a spare, from the last free space. An earlier spare is replaced.
    ///
    /// It runs if there is no space for a whole spare, and for each replacement of a small segment by `replace_current`.
    pub(super) fn make_small_spare(&mut self, needed: u64, room: Room) -> Result<(), DiskError> {
        // `files_kept` files have to remain for higher classes. `Whole` and `Scarce` may take none at all.
        let Some(files_kept) = room.files_kept() else {
            return Err(full());
        };
        // This opens the longest file. If that is too short, it is extended, if necessary at the cost of other files.
        let chosen = self.reserve.choose(&mut self.disk, needed, files_kept);
        if let Some(chosen) = unless_full(chosen)? {
            // This renames the file. An error other than a full disk fails the log: the name on the disk is unknown then.
            let taken = self.reserve.take(&mut self.disk, chosen);
            self.spare = Some(self.remember_failure(taken)?);
            return Ok(());
        }

        if room < Room::Urgent {
            return Err(full());
        }
        // The size of a file of the reserve has space for later votes. Failing that, this record alone has to fit.
        let created = match self.create_spare(needed.max(self.reserve_file_bytes)) {
            Err(DiskError::Full { .. }) => self.create_spare(needed),
            created => created,
        };
        self.spare = Some(created.inspect_err(|_| self.drop_spare())?);
        Ok(())
    }

    /// Creates the file of the spare with this many zeros, in one step, and syncs it. It replaces any earlier one.
    fn create_spare(&mut self, size: u64) -> Result<Spare<D::File>, DiskError> {
        let file = self.disk.create(SPARE_NAME)?;
        fill(&mut self.disk, &file, size)?;
        self.disk.sync(&file)?;
        Ok(Spare { file, filled: size })
    }

    /// Sets the size of the files of the reserve for a start record of this length. Each file has space for that record, as
    /// much again for entries, and space for votes. The files grow at the next [`Files::prepare`].
    pub(crate) fn size_reserve(&mut self, start_bytes: u64) {
        let block = self.block();
        let for_votes = urgent_bytes(self.segment_bytes)
            .max(VOTE_BLOCKS_MIN * block)
            .next_multiple_of(block);
        let step = for_votes.min(SIZE_STEP_BYTES);
        let for_start_and_entries = (2 * start_bytes).next_multiple_of(step);
        self.reserve_file_bytes = for_votes + for_start_and_entries;
    }

    /// Does one step of completing the reserve, and then a spare of this size for records of the class `room`. Returns whether
    /// there is more to do. Each background step calls it for a usual segment for commands.
    ///
    /// A lack of space is noted, and returned as [`DiskError::Full`]. `is_short_of_space` is true from then on, until a
    /// spare for commands is complete.
    pub(crate) fn prepare(&mut self, size: u64, room: Room) -> Result<bool, DiskError> {
        if self.refill_reserve()? {
            return Ok(true);
        }

        // A spare that is complete already does not end a lack of space: it has to pass the check for commands first.
        let may_end_shortage = self.is_short_of_space() && room == Room::Whole;
        if self.spare_bytes() >= size && !may_end_shortage {
            return Ok(false);
        }

        // A partly filled spare has passed this check at its first step.
        let is_partly_filled = (1..self.segment_bytes).contains(&self.spare_bytes());
        if !is_partly_filled && !self.may_grow_spare(size, room) {
            // One record that is too large for the disk stops no other. Only the lack of a usual segment does.
            if !self.may_grow_spare(self.segment_bytes, Room::Whole) {
                self.note_shortage();
            }
            return Err(full());
        }

        let has_more = match self.grow_spare(size) {
            Ok(has_more) => has_more,
            Err(error) => {
                if matches!(error, DiskError::Full { .. }) {
                    self.note_shortage();
                }
                self.drop_spare();
                return Err(error);
            }
        };
        if may_end_shortage && !has_more {
            self.space = Space::Enough;
        }
        Ok(has_more)
    }

    /// Notes that there is no space for the reserve and a whole spare. Commands that wait already go on waiting.
    const fn note_shortage(&mut self) {
        if matches!(self.space, Space::Enough) {
            self.space = Space::Short;
        }
    }

    /// Does one step of completing the reserve. Without space for that, the step removes the spare. Returns false if the reserve
    /// is complete.
    fn refill_reserve(&mut self) -> Result<bool, DiskError> {
        let refilled = self.reserve.refill(&mut self.disk, self.reserve_file_bytes);
        if matches!(refilled, Err(DiskError::Full { .. })) {
            self.note_shortage();
            if self.spare.is_some() {
                self.drop_spare();
                return Ok(true);
            }
        }
        refilled
    }

    /// Returns whether the spare can grow to this size, and leave the free space that records of the class `room` have to leave.
    fn may_grow_spare(&mut self, size: u64, room: Room) -> bool {
        let to_leave = match room {
            // The snapshots that will replace the retained entries may be as large as those.
            Room::Whole => CLEANING_SEGMENTS * self.segment_bytes + self.retained,
            Room::Scarce | Room::Carried | Room::Urgent | Room::Last => 0,
        };
        let growth = size.saturating_sub(self.spare_bytes());
        self.free_bytes() >= growth + to_leave
    }

    /// Returns the free space, which has no limit if the disk cannot tell.
    pub(crate) fn free_bytes(&mut self) -> u64 {
        self.disk.free_bytes().unwrap_or(UNLIMITED_BYTES)
    }

    /// Extends the spare by one step towards this size, and creates it first if there is none. Syncs it once it is complete.
    /// Returns whether there is more to do.
    fn grow_spare(&mut self, size: u64) -> Result<bool, DiskError> {
        let spare = match &mut self.spare {
            Some(spare) => spare,
            None => {
                let file = self.disk.create(SPARE_NAME)?;
                self.spare.insert(Spare { file, filled: 0 })
            }
        };

        if spare.filled < size {
            spare.filled = if self.batch_bytes >= LARGE_BATCH_BYTES {
                allocate_step(&mut self.disk, &spare.file, spare.filled, size)?
            } else {
                fill_step(&mut self.disk, &spare.file, spare.filled, size)?
            };
        }

        let is_complete = spare.filled >= size;
        if is_complete {
            self.disk.sync(&spare.file)?;
        }
        Ok(!is_complete)
    }

    /// Removes the spare. A file that could not be removed is overwritten by the next spare.
    pub(super) fn drop_spare(&mut self) {
        self.spare = None;
        let _ = self.disk.remove(SPARE_NAME);
    }
}
