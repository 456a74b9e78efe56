//! Switching from one segment to the next.
//!
//! Invariant: a segment is sealed and synced before the next one is named, and the next one begins with the whole
//! state of the store, without its entries.

use alloc::vec::Vec;

use crate::types::Identity;

use super::Wal;
use super::chain::Segment;
use super::disk::{Disk, DiskError};
use super::record::{Kind, Seed};
use super::segment::{Beginning, Header, Link, Summary, segment_name, segment_number};
use super::spare::{Room, name_segment, seal};

/// The segment that is being written.
#[derive(Debug)]
pub(super) struct Current {
    pub(super) seed: Seed,
    /// End of the records that the segment had when it was named.
    pub(super) begun: u64,
    /// Length of the file at that time. A segment that was made on a nearly full disk does not grow, because it would
    /// take the space of the next snapshot.
    pub(super) allocated: u64,
    /// Offset of the next record.
    pub(super) end: u64,
    /// Everything before this offset is synced.
    pub(super) synced: u64,
    /// Checksum of the last record.
    pub(super) chain: u32,
    pub(super) summary: Summary,
}

impl<D: Disk> Wal<D> {
    /// Seals the current segment and begins the next one, for a record of `size` bytes.
    pub(super) fn rotate(&mut self, room: Room, size: u64) -> Result<(), DiskError> {
        let found = self.check_files();
        self.remember_failure(found)?;
        // First do the steps that may fail for lack of space, while nothing has changed.
        let beginning = [self.state.record()];
        self.make_room(room, Beginning::size(&beginning, self.block) + size)?;
        self.pad();
        self.flush()?;
        let link = Link {
            previous: self.current.seed.number,
            end: self.current.end,
            chain: self.current.chain,
        };
        let footer = self.current.summary.footer();
        let sealed = seal(&mut self.disk, &self.file, self.current.seed, link, &footer);
        self.settle(sealed)?;
        self.begin_segment(self.identity, link, beginning)?;
        // Everything in the previous segment is synced.
        self.oldest_synced = self.state.oldest;
        Ok(())
    }

    /// Returns an error if a file of the log was deleted or moved: no start would accept what is written afterwards.
    fn check_files(&mut self) -> Result<(), DiskError> {
        // A failed listing, for example with too many open files, says nothing about the log.
        let Ok(names) = self.disk.list() else {
            return Ok(());
        };
        let mut found: Vec<u64> = names.iter().filter_map(|it| segment_number(it)).collect();
        found.sort_unstable();
        let mut expected = self.segments.keys();
        let missing = expected.find(|number| found.binary_search(number).is_err());
        let name = missing.copied().map(segment_name);
        name.map_or(Ok(()), |name| Err(DiskError::NotFound { name }))
    }

    /// Turns the spare into the current segment.
    pub(super) fn begin_segment(
        &mut self,
        identity: Identity,
        link: Link,
        records: [(Kind, Vec<u8>); 1],
    ) -> Result<(), DiskError> {
        let Some(spare) = self.spare.take() else {
            unreachable!("a spare was just filled");
        };
        let number = self.current.seed.number;
        let header = Header::new(number + 1, identity, self.segments[&number].store(), link);
        let beginning = Beginning::new(header, (spare.filled, self.block), &records);
        let written = self.disk.write_at(&spare.file, 0, &beginning.bytes);
        if let Err(error) = written.and_then(|()| self.disk.sync(&spare.file)) {
            self.drop_spare();
            return Err(error);
        }
        let named = name_segment(&mut self.disk, number + 1);
        self.remember_failure(named)?;
        self.file = spare.file;
        self.segments.insert(number + 1, beginning.segment);
        self.current = Current::new(&beginning, Summary::default());
        self.stats.segments += 1;
        Ok(())
    }
}

impl Current {
    pub(super) const fn new(beginning: &Beginning, summary: Summary) -> Self {
        let Segment { header, seed } = beginning.segment;
        Self {
            seed,
            begun: header.begun,
            allocated: header.allocated,
            end: header.begun,
            synced: header.begun,
            chain: beginning.chain,
            summary,
        }
    }
}
