//! Switching from one segment to the next.
//!
//! Invariant: a segment is sealed and synced before the next one is named, and the next one begins with the whole
//! state of the store, without its entries.

use crate::primitives::Identity;
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::chain::check_files;
use crate::wal::segments::current::Current;
use crate::wal::segments::record::NewRecord;
use crate::wal::segments::segment::{Beginning, Header, Link, Summary};
use crate::wal::space::room::Room;
use crate::wal::space::spare::{name_segment, seal};

use super::{Origin, Wal};

impl<D: Disk> Wal<D> {
    /// Seals the current segment and begins the next one, for a record of `size` bytes.
    pub(super) fn rotate(&mut self, room: Room, size: u64) -> Result<(), DiskError> {
        let found = check_files(&mut self.disk, self.segments.keys().copied());
        self.remember_failure(found)?;

        // First do the steps that may fail for lack of space, while nothing has changed.
        let beginning = [self.state.record()];
        let origin = self.make_room(room, Beginning::size(&beginning, self.block) + size)?;

        // The records are synced by themselves, because the disk may refuse the footer.
        self.sync_records()?;
        let link = self.current.link();
        let footer = self.current.summary.footer();
        let sealed = seal(&mut self.disk, &self.file, self.current.seed, link, &footer);
        self.remember_failure(sealed)?;

        self.begin_segment(self.identity, link, beginning, origin)?;
        // Everything in the previous segment is synced.
        self.oldest_synced = self.state.oldest;
        Ok(())
    }

    /// Turns the spare, which must exist, into the current segment. It begins with `records`, and `link` refers to the one before.
    pub(super) fn begin_segment(
        &mut self,
        identity: Identity,
        link: Link,
        records: [NewRecord; 1],
        origin: Origin,
    ) -> Result<(), DiskError> {
        let Some(spare) = self.spare.take() else {
            unreachable!("a spare was just filled");
        };
        let number = self.current.seed.number;
        let header = Header::new(number + 1, identity, self.segments[&number].store(), link);
        let beginning = Beginning::new(header, spare.filled, self.block, &records);

        // The contents are synced before the rename, so that a file with the name of a segment is always valid.
        let written = self.disk.write_at(&spare.file, 0, &beginning.bytes);
        if let Err(error) = written.and_then(|()| self.disk.sync(&spare.file)) {
            self.drop_spare();
            return Err(error);
        }
        let named = name_segment(&mut self.disk, number + 1);
        self.remember_failure(named)?;

        self.file = spare.file;
        self.origin = origin;
        self.segments.insert(number + 1, beginning.segment);
        self.current = Current::new(&beginning, Summary::default());
        self.state_end = self.current.begun;
        self.stats.segments += 1;
        Ok(())
    }
}
