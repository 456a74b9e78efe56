//! Reading one record, from its file or from the buffer of records that are not synced yet.

use bytes::Bytes;

use crate::primitives::GroupId;
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::chain::Segment;
use crate::wal::segments::record::{Record, read_record};
use crate::wal::segments::segment::segment_name;
use crate::wal::segments::walk::read_range;
use crate::wal::shared::format::{Decoded, Place, Write};

use super::Files;

/// Number of sealed segments that are kept open for reading. Each one takes a file descriptor.
const OPEN_MAX: usize = 32;

/// The file of a sealed segment, kept open for further reads.
#[derive(Debug)]
pub(super) struct OpenSegment<F> {
    pub(super) number: u64,
    file: F,
}

impl<D: Disk> Files<D> {
    /// Reads and decodes a record of a group. Returns `None` if it is damaged, or unreadable and given up.
    ///
    /// It serves the reads of replicas, and copies of records. The group only says whom an error of the medium concerns: the caller
    /// has to know whether the record belongs to it.
    pub(crate) fn read(
        &mut self,
        group: GroupId,
        place: Place,
    ) -> Result<Option<Decoded>, DiskError> {
        let Some(record) = self.read_with_attempts(group, place)? else {
            return Ok(None);
        };
        // A record that does not decode counts as damaged.
        Ok(Write::decode(&record).unwrap_or(None))
    }

    /// Reads a record of a group. Returns `None` if it is damaged.
    ///
    /// If the medium does not return the record, `unreadable` decides: to read it again at once, to return the error so that a
    /// later round tries again, or to give the record up as damaged.
    fn read_with_attempts(
        &mut self,
        group: GroupId,
        place: Place,
    ) -> Result<Option<Record>, DiskError> {
        let mut attempts = 0;
        loop {
            let error = match self.read_once(place) {
                Err(error) if self.disk.is_unreadable(&error) => error,
                // Any other error leaves the data intact, and must not discard it.
                read => return read,
            };
            attempts += 1;
            if !self.unreadable.should_repeat(attempts) {
                self.unreadable.give_up_or_defer(group, place, error)?;
                return Ok(None);
            }
        }
    }

    /// Reads a record with at most one read of the disk, and verifies its checksum. Returns `None` if it is damaged.
    fn read_once(&mut self, place: Place) -> Result<Option<Record>, DiskError> {
        let offset = u64::from(place.offset);
        let size = u64::from(place.size);
        let position = self
            .segments
            .partition_point(|segment| segment.header.number < place.segment);
        let Segment { seed, header } = self.segments[position];

        // The place may come from a footer on the disk. A segment never grows, so no record ends beyond its first length.
        if offset + size > header.allocated {
            return Ok(None);
        }

        // The seed of the checksums identifies a segment.
        let is_sealed = seed != self.current.seed;
        let bytes = if is_sealed {
            match self.read_sealed(place) {
                // The file was deleted, and its records with it.
                Err(DiskError::NotFound { .. }) => return Ok(None),
                read => read?,
            }
        } else if offset >= self.current.synced {
            // The record may not be in the file yet. The buffer has everything after the synced part.
            let start = usize::try_from(offset - self.current.synced).unwrap_or(usize::MAX);
            Bytes::copy_from_slice(&self.current.buffer[start..][..place.size as usize])
        } else {
            read_range(&mut self.disk, &self.file, offset, size)?
        };
        Ok(read_record(seed, &bytes, offset, offset).ok())
    }

    /// Reads the bytes of a record in a sealed segment. The files that were read last stay open.
    fn read_sealed(&mut self, place: Place) -> Result<Bytes, DiskError> {
        let number = place.segment;
        let position = self.open.iter().position(|open| open.number == number);
        let file = match position.and_then(|position| self.open.remove(position)) {
            Some(open) => open.file,
            None => self.disk.open(&segment_name(number))?,
        };

        let bytes = read_range(
            &mut self.disk,
            &file,
            place.offset.into(),
            place.size.into(),
        );

        // Close the file that was read least recently.
        if self.open.len() == OPEN_MAX {
            self.open.pop_front();
        }
        self.open.push_back(OpenSegment { number, file });
        bytes
    }
}
