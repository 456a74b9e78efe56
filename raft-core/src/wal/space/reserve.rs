//! The reserve: zero-filled files that become segments when the disk has no space for new ones.
//!
//! Free space is no reserve, because snapshots and other programs take it. Earlier releases ignore these files.
//!
//! Invariant: each class of records leaves its share of the files, and new commands get no segment until all are there.

use alloc::format;
use alloc::string::String;

use crate::wal::disk::{Disk, DiskError, no_retry};

use super::room::{FILES, Room};
use super::spare::{SPARE_NAME, Spare, fill, full};

/// The files of the reserve.
#[derive(Debug, Default)]
pub(crate) struct Reserve {
    /// The length of each file, or zero if it does not exist.
    lengths: [u64; FILES],
}

/// A file of the reserve that is large enough for the next segment.
pub(crate) struct Chosen<F> {
    place: usize,
    file: F,
}

fn name_of(place: usize) -> String {
    format!("reserve-{place}")
}

/// Returns whether a file belongs to the reserve.
pub(crate) fn is_reserve(name: &str) -> bool {
    (0..FILES).any(|place| name == name_of(place))
}

impl Reserve {
    /// Finds the reserve among the files of a log.
    pub(crate) fn find<D: Disk>(disk: &mut D, names: &[String]) -> Result<Self, DiskError> {
        let mut reserve = Self::default();
        for (place, length) in reserve.lengths.iter_mut().enumerate() {
            let name = name_of(place);
            if names.contains(&name) {
                let file = disk.open(&name)?;
                *length = disk.length(&file)?;
            }
        }
        Ok(reserve)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.lengths.iter().sum()
    }

    /// Returns the space that completes a reserve whose files have this size.
    pub(crate) fn missing_bytes(&self, file_bytes: u64) -> u64 {
        let lengths = self.lengths.iter();
        lengths
            .map(|length| file_bytes.saturating_sub(*length))
            .sum()
    }

    /// Returns the length of the file that [`Reserve::choose`] returns next.
    pub(crate) fn longest(&self) -> u64 {
        self.lengths.iter().copied().max().unwrap_or(0)
    }

    /// Brings one file to this size. Returns false if all have it.
    pub(crate) fn refill<D: Disk>(
        &mut self,
        disk: &mut D,
        file_bytes: u64,
    ) -> Result<bool, DiskError> {
        let Some(place) = self.lengths.iter().position(|length| *length < file_bytes) else {
            return Ok(false);
        };
        self.extend(disk, place, file_bytes).map(|()| true)
    }

    /// Opens a file of at least `needed` bytes that leaves `kept` others. The call can be repeated after any error.
    pub(crate) fn choose<D: Disk>(
        &mut self,
        disk: &mut D,
        needed: u64,
        kept: usize,
    ) -> Result<Chosen<D::File>, DiskError> {
        // An operator who needs space may have removed some of the files.
        let names = disk.list()?;
        *self = Self::find(disk, &names)?;
        let longest = self.longest();
        let place = self.lengths.iter().position(|length| *length == longest);
        let place = place.filter(|_| self.count() > kept).ok_or_else(full)?;
        if longest < needed {
            self.extend_at_cost_of_others(disk, place, needed, kept)?;
        }
        let file = disk.open(&name_of(place))?;
        Ok(Chosen { place, file })
    }

    /// Turns a file into the spare. After an error, the names on the disk are unknown.
    pub(crate) fn take<D: Disk>(
        &mut self,
        disk: &mut D,
        Chosen { place, file }: Chosen<D::File>,
    ) -> Result<Spare<D::File>, DiskError> {
        disk.rename(&name_of(place), SPARE_NAME)?;
        let filled = core::mem::take(&mut self.lengths[place]);
        // Sync each rename separately: the next step renames the file again.
        disk.sync_directory().map_err(no_retry)?;
        Ok(Spare { file, filled })
    }

    /// Returns whether records of a class may go into a segment that was taken from the reserve.
    pub(crate) fn admits(&self, room: Room) -> bool {
        match room {
            Room::Whole | Room::Scarce => false,
            Room::Carried => room.files_kept() <= Some(self.count()),
            // The leader that a start elects needs the segment of that start.
            Room::Urgent | Room::Last => true,
        }
    }

    fn count(&self) -> usize {
        self.lengths.iter().filter(|length| **length > 0).count()
    }

    /// Extends a file. While there is no space for that, it removes others, but only if that can be enough.
    fn extend_at_cost_of_others<D: Disk>(
        &mut self,
        disk: &mut D,
        place: usize,
        needed: u64,
        kept: usize,
    ) -> Result<(), DiskError> {
        loop {
            match self.extend(disk, place, needed) {
                Err(DiskError::Full { .. }) => {}
                extended => return extended,
            }
            let usable = self.lengths[place] * (self.count() - kept) as u64;
            let can_fit = needed <= usable + disk.free_bytes().unwrap_or(0);
            let other = (0..FILES).find(|other| *other != place && self.lengths[*other] > 0);
            let other = other.filter(|_| can_fit && self.count() > kept + 1);
            let other = other.ok_or_else(full)?;
            disk.remove(&name_of(other))?;
            self.lengths[other] = 0;
            disk.sync_directory().map_err(no_retry)?;
        }
    }

    fn extend<D: Disk>(&mut self, disk: &mut D, place: usize, size: u64) -> Result<(), DiskError> {
        let name = name_of(place);
        let length = self.lengths[place];
        if disk.free_bytes().is_some_and(|free| free < size - length) {
            return Err(full());
        }
        let file = match length {
            0 => disk.create(&name)?,
            _ => disk.open(&name).inspect_err(|error| {
                if matches!(error, DiskError::NotFound { .. }) {
                    // An operator has removed it. The next attempt creates it again.
                    self.lengths[place] = 0;
                }
            })?,
        };
        let mut filled = fill(disk, &file, size).and_then(|()| disk.sync(&file));
        if length == 0 {
            // Otherwise a power failure frees the space, and another program may take it before the log starts.
            filled = filled.and_then(|()| disk.sync_directory());
        }
        if filled.is_ok() {
            self.lengths[place] = size;
        } else if length == 0 {
            // The next attempt overwrites a file that could not be removed.
            let _ = disk.remove(&name);
        }
        filled
    }
}
