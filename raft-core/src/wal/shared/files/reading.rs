//! Reading one record, from a file or from the buffer.

use bytes::Bytes;

use crate::types::GroupId;
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::chain::Segment;
use crate::wal::segments::record::{Record, read_record};
use crate::wal::segments::segment::segment_name;
use crate::wal::segments::walk::read_range;
use crate::wal::shared::format::Place;

use super::Files;

/// Number of sealed segments that are kept open for reading.
const OPEN_MAX: usize = 32;

impl<D: Disk> Files<D> {
    /// Reads a record of a group. Returns `None` if it is damaged, or unreadable and given up.
    pub(crate) fn read(
        &mut self,
        group: GroupId,
        place: Place,
    ) -> Result<Option<Record>, DiskError> {
        let mut attempts = 0;
        loop {
            let error = match self.read_once(place) {
                Err(error) if self.disk.is_unreadable(&error) => error,
                read => return read,
            };
            attempts += 1;
            if !self.unreadable.repeats(attempts) {
                return self.unreadable.give_up(group, place, error).map(|()| None);
            }
        }
    }

    /// Reads a record with one call of the disk. Returns `None` if it is damaged.
    fn read_once(&mut self, place: Place) -> Result<Option<Record>, DiskError> {
        let (offset, size) = (u64::from(place.offset), u64::from(place.size));
        let position = self
            .segments
            .partition_point(|it| it.header.number < place.segment);
        let Segment { seed, header } = self.segments[position];
        let bytes = if offset + size > header.allocated {
            return Ok(None);
        } else if seed != self.current.seed {
            match self.read_sealed(place) {
                Err(DiskError::NotFound { .. }) => return Ok(None),
                read => read?,
            }
        } else if let Some(start) = offset.checked_sub(self.current.synced) {
            let start = usize::try_from(start).unwrap_or(usize::MAX);
            Bytes::copy_from_slice(&self.current.buffer[start..][..place.size as usize])
        } else {
            read_range(&mut self.disk, &self.file, offset, size)?
        };
        Ok(read_record(seed, &bytes, offset, offset).ok())
    }

    fn read_sealed(&mut self, place: Place) -> Result<Bytes, DiskError> {
        let known = self
            .open
            .iter()
            .position(|(open, _)| *open == place.segment);
        let file = match known.and_then(|position| self.open.remove(position)) {
            Some((_, file)) => file,
            None => self.disk.open(&segment_name(place.segment))?,
        };
        let bytes = read_range(
            &mut self.disk,
            &file,
            place.offset.into(),
            place.size.into(),
        );
        if self.open.len() == OPEN_MAX {
            self.open.pop_front();
        }
        self.open.push_back((place.segment, file));
        bytes
    }
}
