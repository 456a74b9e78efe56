//! Compaction: moves the base of the log forward and removes the entries before it (§7).
//!
//! Invariant: a file is removed only after the record that makes it unneeded is synced (S62). Term and vote are in the
//! first record of every segment, so removing files never loses them.

use alloc::vec::Vec;

use crate::action::CompactLog;
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::chain::Segment;
use crate::wal::segments::segment::segment_name;
use crate::wal::segments::state::Change;
use crate::wal::space::room::Room;
use crate::wal::space::spare::{SPARE_NAME, Spare, kept_name};

use super::Wal;

impl<D: Disk> Wal<D> {
    /// Makes the log begin at a later base.
    ///
    /// Syncs that change and all appended writes, then removes the segments without entries above the base. A request
    /// for an earlier base than the present one has no effect.
    ///
    /// # Errors
    ///
    /// [`DiskError::Full`] if there is no space even for the record; it may be tried again, or left to the next
    /// compaction. After any other error the log refuses all operations.
    ///
    /// # Panics
    ///
    /// If no snapshot covers the removed entries, or the log ends before the new base.
    pub fn compact(&mut self, log: &CompactLog) -> Result<(), DiskError> {
        self.check_failed()?;
        if log.base.index <= self.state.base.id.index {
            return Ok(());
        }
        let snapshot = self.state.snapshot.as_ref();
        assert!(
            snapshot.is_some_and(|snapshot| log.base.index <= snapshot.id.index),
            "compacted entries are covered by a snapshot"
        );
        assert!(
            log.base.index <= self.last,
            "the log holds the entry up to which it is compacted"
        );

        // The log needs the segments from the one in which a read of its new first entry begins. An empty log needs only the
        // current one.
        let above = self.point_of(log.base.index.next());
        let oldest = above.map_or(self.current.seed.number, |place| self.points[place].segment);
        let change = Change::compacted(log, oldest);
        self.record(None, Some(&change), &[], Room::Urgent)?;
        match above {
            Some(place) => drop(self.points.drain(..place)),
            None => self.points.clear(),
        }
        self.sync()
    }

    /// Removes the segments that are not needed according to synced records. The first one that is large enough
    /// becomes the spare, and some more are kept for later segments.
    pub(super) fn drop_unneeded(&mut self) -> Result<(), DiskError> {
        let unneeded = self.segments.range(..self.oldest_synced);
        let unneeded: Vec<u64> = unneeded.map(|(number, _)| *number).collect();
        if unneeded.is_empty() {
            return Ok(());
        }
        self.reading = None;
        for number in unneeded {
            let result = self.drop_segment(number);
            self.remember_failure(result)?;
        }
        let result = self.disk.sync_directory();
        self.remember_failure(result)?;
        // A short log keeps its spare in any case: it needs that for deletions, and has nothing else to compact.
        if self.is_long() {
            self.release_spare();
        } else {
            // The next segment may never begin, as on a follower that waits for a snapshot. An error leaves the log intact.
            let _ = self.release_kept();
        }
        Ok(())
    }

    /// Opens the file of a segment for reuse; returns `None` if it is too short or cannot be opened.
    fn open_whole(&mut self, name: &str) -> Option<Spare<D::File>> {
        let file = self.disk.open(name).ok()?;
        let filled = self.disk.length(&file).ok()?;
        (filled >= self.options.segment_bytes).then_some(Spare { file, filled })
    }

    /// Removes a segment from the log. Its file becomes the spare if no whole one is ready, or else is kept for later or deleted.
    /// The caller syncs the directory.
    fn drop_segment(&mut self, number: u64) -> Result<(), DiskError> {
        let name = segment_name(number);
        let size = self.options.segment_bytes;
        let wants_spare = self.spare.as_ref().is_none_or(|spare| spare.filled < size);
        // A reused file keeps its entries until they are overwritten, and those of a wiped store have to be gone.
        let store = self.segments.get(&number).map(Segment::store);
        let is_own = store == Some(self.identity.member.store);
        let whole = is_own.then(|| self.open_whole(&name)).flatten();

        if wants_spare && whole.is_some() {
            self.disk.rename(&name, SPARE_NAME)?;
            self.spare = whole;
        } else if whole.is_some() && self.kept.len() < self.kept_max {
            let kept = kept_name(number);
            self.disk.rename(&name, &kept)?;
            self.kept.push(kept);
        } else {
            self.disk.remove(&name)?;
            let removed = self.segments.get(&number);
            self.freed_bytes += removed.map_or(0, |segment| segment.header.allocated);
        }

        // Remove the former store's segments durably before the others, as a start does.
        if let Some(dropped) = self.segments.remove(&number)
            && let Some(next) = self.segments.values().next()
            && dropped.store() != next.store()
        {
            self.disk.sync_directory()?;
        }
        Ok(())
    }
}
