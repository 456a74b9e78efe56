//! The end of a log, to which both formats append.
//!
//! Invariant: a sync ends at the end of a block, so that no later write can damage synced records.

use alloc::vec::Vec;

use crate::wal::disk::{Disk, DiskError};

use super::chain::Segment;
use super::record::{Control, Kind, Seed, append_pad, append_record, encode_content};
use super::segment::{Beginning, Link, Summary};

/// Further records wait for a sync once this much is appended. The log keeps a copy of it in memory until then.
const BATCH_BYTES: usize = 8 << 20;
/// Space reserved at the end of a segment for the `Close` record of an idle log.
pub(crate) const REST_BYTES: u64 = 64;

/// The segment that is being written.
#[derive(Debug)]
pub(crate) struct Current {
    pub(crate) seed: Seed,
    /// End of the records that the segment had when it was named.
    pub(crate) begun: u64,
    /// Length of the file at that time. A segment that was made on a nearly full disk does not grow, because it would
    /// take the space of the next snapshot.
    pub(crate) allocated: u64,
    /// Offset of the next record.
    pub(crate) end: u64,
    /// Everything before this offset is synced.
    pub(crate) synced: u64,
    /// Checksum of the last record.
    pub(crate) chain: u32,
    pub(crate) summary: Summary,
    /// Records that are not synced, kept in case the disk reports only at the sync that it is full.
    pub(crate) buffer: Vec<u8>,
    /// Length of the part of `buffer` that is written.
    written: usize,
}

impl Current {
    pub(crate) const fn new(beginning: &Beginning, summary: Summary) -> Self {
        let Segment { header, seed } = beginning.segment;
        Self {
            seed,
            begun: header.begun,
            allocated: header.allocated,
            end: header.begun,
            synced: header.begun,
            chain: beginning.chain,
            summary,
            buffer: Vec::new(),
            written: 0,
        }
    }

    pub(crate) const fn is_synced(&self) -> bool {
        self.synced == self.end
    }

    pub(crate) const fn is_batch_full(&self) -> bool {
        self.buffer.len() >= BATCH_BYTES
    }

    /// Returns the link of the next segment to this one.
    pub(crate) const fn link(&self) -> Link {
        Link {
            previous: self.seed.number,
            end: self.end,
            chain: self.chain,
        }
    }

    /// Fills the last block.
    pub(crate) fn pad(&mut self, block: u64) {
        let before = self.buffer.len();
        self.chain = append_pad(self.seed, self.chain, self.end, block, &mut self.buffer);
        self.end += (self.buffer.len() - before) as u64;
    }

    /// Writes the records that are only in memory. If a full disk interrupts it, the next call writes them again at the
    /// same offset.
    pub(crate) fn flush<D: Disk>(&mut self, disk: &mut D, file: &D::File) -> Result<(), DiskError> {
        let news = &self.buffer[self.written..];
        if !news.is_empty() {
            disk.write_at(file, self.end - news.len() as u64, news)?;
            self.written = self.buffer.len();
        }
        Ok(())
    }

    /// Records the result of a sync of all written records. After an error, they have to be written again.
    pub(crate) fn settle(&mut self, synced: Result<(), DiskError>) -> Result<(), DiskError> {
        self.written = 0;
        synced?;
        self.buffer.clear();
        self.synced = self.end;
        Ok(())
    }

    /// Writes the record which says that everything is synced, if it is. Returns whether it did. Nothing depends on the
    /// record, so a full disk is no error.
    pub(crate) fn rest<D: Disk>(&self, disk: &mut D, file: &D::File) -> Result<bool, DiskError> {
        if !self.is_synced() {
            return Ok(false);
        }
        let control = Control {
            watermark: self.end,
            hard_state: None,
        };
        let mut record = Vec::new();
        append_record(self.seed, self.chain, Kind::Close, &mut record, |out| {
            encode_content(&control, None, &[], out);
        });
        match disk.write_marker(file, self.end, &record) {
            Err(DiskError::Full { .. }) => Ok(false),
            written => written.map(|()| true),
        }
    }
}
