//! The reserve: zero-filled files that become segments when the disk has no space for new ones.
//!
//! Free space is no reserve, because snapshots and other programs take it.
//!
//! Both kinds of log use it in two steps: `choose` opens a file, and `take` renames it to the *spare*, the file of the next segment.
//! [`Room`] is the class of a record: `Whole` and `Scarce` may take no file, `Carried` (commands that hold up an urgent entry) the
//! first ones, `Urgent` (votes and compactions) all but the last ones, and `Last` (deletions) all.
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
    /// The number in its name.
    number: usize,
    file: F,
}

/// Returns the name of one of the files, which are numbered from zero.
fn name_of(number: usize) -> String {
    format!("reserve-{number}")
}

/// Returns whether a file belongs to the reserve.
pub(crate) fn is_reserve(name: &str) -> bool {
    (0..FILES).any(|number| name == name_of(number))
}

impl Reserve {
    /// Finds the reserve among the files of a log.
    pub(crate) fn find<D: Disk>(disk: &mut D, names: &[String]) -> Result<Self, DiskError> {
        let mut reserve = Self::default();
        for (number, length) in reserve.lengths.iter_mut().enumerate() {
            let name = name_of(number);
            if names.contains(&name) {
                let file = disk.open(&name)?;
                *length = disk.length(&file)?;
            }
        }
        Ok(reserve)
    }

    /// Returns the length of all files together.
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

    /// Fills the first file that is shorter than `file_bytes`, or missing. Returns false if there is none, so that the reserve is
    /// complete.
    pub(crate) fn refill<D: Disk>(
        &mut self,
        disk: &mut D,
        file_bytes: u64,
    ) -> Result<bool, DiskError> {
        let Some(number) = self.lengths.iter().position(|length| *length < file_bytes) else {
            return Ok(false);
        };
        self.extend(disk, number, file_bytes)?;
        Ok(true)
    }

    /// Opens the longest file, and extends it to `needed` bytes if it is shorter. Returns [`DiskError::Full`] if that fails, or
    /// would leave fewer than `kept` other files. The call can be repeated after any error.
    pub(crate) fn choose<D: Disk>(
        &mut self,
        disk: &mut D,
        needed: u64,
        kept: usize,
    ) -> Result<Chosen<D::File>, DiskError> {
        // An operator who needs space may have removed some of the files.
        let names = disk.list()?;
        *self = Self::find(disk, &names)?;

        if self.count() <= kept {
            return Err(full());
        }
        let longest = self.longest();
        let Some(number) = self.lengths.iter().position(|length| *length == longest) else {
            unreachable!("one of the files is the longest");
        };
        if longest < needed {
            self.extend_at_cost_of_others(disk, number, needed, kept)?;
        }
        let file = disk.open(&name_of(number))?;
        Ok(Chosen { number, file })
    }

    /// Turns a file into the spare. After an error, the names on the disk are unknown.
    pub(crate) fn take<D: Disk>(
        &mut self,
        disk: &mut D,
        chosen: Chosen<D::File>,
    ) -> Result<Spare<D::File>, DiskError> {
        let Chosen { number, file } = chosen;
        disk.rename(&name_of(number), SPARE_NAME)?;
        let filled = core::mem::take(&mut self.lengths[number]);
        // Sync each rename separately: the next step renames the file again.
        disk.sync_directory().map_err(no_retry)?;
        Ok(Spare { file, filled })
    }

    /// Returns whether records of a class may go into the current segment, given that it was taken from the reserve.
    pub(crate) fn admits(&self, room: Room) -> bool {
        match room {
            Room::Whole | Room::Scarce => false,
            // Commands may use only the segments that they could have taken themselves.
            Room::Carried => room.files_kept().is_none_or(|kept| kept <= self.count()),
            // The leader that a start elects needs the segment of that start.
            Room::Urgent | Room::Last => true,
        }
    }

    /// Returns the number of files that exist.
    fn count(&self) -> usize {
        self.lengths.iter().filter(|length| **length > 0).count()
    }

    /// Extends the longest file, which has this number, to `needed` bytes. While there is no space for that, it removes other
    /// files, but only if that can be enough, and if `kept` others remain.
    fn extend_at_cost_of_others<D: Disk>(
        &mut self,
        disk: &mut D,
        number: usize,
        needed: u64,
        kept: usize,
    ) -> Result<(), DiskError> {
        loop {
            match self.extend(disk, number, needed) {
                Err(DiskError::Full { .. }) => {}
                extended => return extended,
            }

            // No file is longer than this one, so this is the most that it and the removable ones can supply.
            let usable = self.lengths[number] * (self.count() - kept) as u64;
            let can_fit = needed <= usable.saturating_add(disk.free_bytes().unwrap_or(0));
            let may_remove = self.count() > kept + 1;
            if !can_fit || !may_remove {
                return Err(full());
            }

            let mut others = (0..FILES).filter(|other| *other != number);
            let other = others
                .find(|other| self.lengths[*other] > 0)
                .ok_or_else(full)?;
            disk.remove(&name_of(other))?;
            self.lengths[other] = 0;
            disk.sync_directory().map_err(no_retry)?;
        }
    }

    /// Durably extends a file with zeros to `size` bytes, and creates it if it is missing. After an error, its recorded length has
    /// not grown.
    fn extend<D: Disk>(&mut self, disk: &mut D, number: usize, size: u64) -> Result<(), DiskError> {
        let name = name_of(number);
        let length = self.lengths[number];
        if disk.free_bytes().is_some_and(|free| free < size - length) {
            return Err(full());
        }

        let is_new = length == 0;
        let file = if is_new {
            disk.create(&name)?
        } else {
            let opened = disk.open(&name);
            if matches!(opened, Err(DiskError::NotFound { .. })) {
                // An operator has removed it. The next attempt creates it again.
                self.lengths[number] = 0;
            }
            opened?
        };

        let mut filled = fill(disk, &file, size).and_then(|()| disk.sync(&file));
        if is_new && filled.is_ok() {
            // Otherwise a power failure frees the space, and another program may take it before the log starts.
            filled = disk.sync_directory();
        }

        if filled.is_ok() {
            self.lengths[number] = size;
        } else if is_new {
            // The next attempt overwrites a file that could not be removed.
            let _ = disk.remove(&name);
        }
        filled
    }
}
