//! Streaming the image in a snapshot file, with one block in memory.

use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use crate::primitives::EntryId;
use crate::snapshot::SnapshotMeta;
use crate::state::image::{ImageError, Sink, Source};
use crate::wal::disk::{Disk, DiskError};

use super::error::SnapshotError;
use super::file::{BLOCK_BYTES, BLOCK_HEADER_BYTES, Head, Scan, SnapshotFile, encode_header};

/// The receiver of the bytes of a snapshot file, with their offsets. They come in order.
type Out<'a> = &'a mut dyn FnMut(u64, &[u8]) -> Result<(), DiskError>;

/// Encodes a snapshot file, calling `write` once for its image. Returns its length.
pub(crate) fn write_snapshot(
    meta: &SnapshotMeta,
    write: &mut dyn FnMut(&mut dyn Sink) -> Result<(), ImageError>,
    out: Out<'_>,
) -> Result<u64, SnapshotError> {
    let mut writer = Writer::begin(out, meta)?;
    if let Err(error) = write(&mut writer) {
        return Err(writer.failure.map_or_else(|| error.into(), Into::into));
    }
    Ok(writer.finish()?)
}

/// Writes an image, block by block.
struct Writer<'a> {
    out: Out<'a>,
    scan: Scan,
    /// The current block: space for its header, then the bytes that are not written yet.
    block: Vec<u8>,
    /// Error of the disk, in case the image's `write` hides it.
    failure: Option<DiskError>,
}

impl<'a> Writer<'a> {
    /// Writes the header.
    fn begin(out: Out<'a>, meta: &SnapshotMeta) -> Result<Self, DiskError> {
        let (header, crc) = encode_header(meta);
        out(0, &header)?;
        Ok(Self {
            out,
            scan: Scan::new(&header, crc),
            block: vec![0; BLOCK_HEADER_BYTES],
            failure: None,
        })
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        if self.block.len() == BLOCK_HEADER_BYTES {
            return Ok(());
        }
        self.scan.complete(&mut self.block);
        (self.out)(self.scan.offset, &self.block)?;
        self.scan.pass(&self.block);
        self.block.truncate(BLOCK_HEADER_BYTES);
        Ok(())
    }

    /// Writes the trailer; returns the length of the file.
    fn finish(mut self) -> Result<u64, DiskError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        self.flush()?;
        let trailer = self.scan.trailer();
        (self.out)(self.scan.offset, &trailer)?;
        Ok(self.scan.offset + trailer.len() as u64)
    }
}

impl Sink for Writer<'_> {
    fn write(&mut self, mut bytes: &[u8]) -> Result<(), ImageError> {
        while !bytes.is_empty() && self.failure.is_none() {
            let room = BLOCK_HEADER_BYTES + BLOCK_BYTES - self.block.len();
            let (taken, rest) = bytes.split_at(bytes.len().min(room));
            self.block.extend_from_slice(taken);
            bytes = rest;
            if taken.len() == room {
                self.failure = self.flush().err();
            }
        }
        match &self.failure {
            Some(failure) => Err(ImageError::Disk(failure.to_string())),
            None => Ok(()),
        }
    }
}

/// Reads an image back. The checksum of a block is verified before any of its bytes is returned.
#[derive(Debug)]
pub struct SnapshotReader<'a, D: Disk> {
    file: SnapshotFile<'a, D>,
    meta: SnapshotMeta,
    scan: Scan,
    /// The current block, with its header.
    block: Vec<u8>,
    /// Offset of the next byte to return from the block.
    taken: usize,
    /// Whether the trailer was verified.
    ended: bool,
    /// The full error, of which an [`ImageError`] holds only the text.
    failure: Option<SnapshotError>,
}

impl<'a, D: Disk> SnapshotReader<'a, D> {
    pub(crate) fn new(mut file: SnapshotFile<'a, D>, id: EntryId) -> Result<Self, SnapshotError> {
        let Head { meta, scan } = file.head_of(id)?;
        Ok(Self {
            file,
            meta,
            scan,
            block: Vec::new(),
            taken: 0,
            ended: false,
            failure: None,
        })
    }

    /// Returns the metadata of the snapshot.
    pub const fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns the damage in any part of a file whose image could not be read.
    pub(crate) fn into_failure(mut self) -> Option<SnapshotError> {
        self.failure.take().or_else(|| self.finish().err())
    }

    /// Verifies the rest of the file.
    ///
    /// # Errors
    ///
    /// If any part of the file is damaged, or the disk fails.
    pub fn finish(mut self) -> Result<(), SnapshotError> {
        while !self.ended {
            self.advance()?;
        }
        Ok(())
    }

    fn advance(&mut self) -> Result<(), SnapshotError> {
        match self.scan.next(&mut self.file)? {
            Some(block) => (self.block, self.taken) = (block, BLOCK_HEADER_BYTES),
            None => self.ended = true,
        }
        Ok(())
    }
}

impl<D: Disk> Source for SnapshotReader<'_, D> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, ImageError> {
        let mut filled = 0;
        while filled < buffer.len() {
            if self.taken == self.block.len() {
                if self.ended {
                    break;
                }
                if let Err(error) = self.advance() {
                    let said = error.to_string();
                    self.failure = Some(error);
                    return Err(ImageError::Disk(said));
                }
                continue;
            }
            let rest = &self.block[self.taken..];
            let count = (buffer.len() - filled).min(rest.len());
            buffer[filled..filled + count].copy_from_slice(&rest[..count]);
            self.taken += count;
            filled += count;
        }
        Ok(filled)
    }
}
