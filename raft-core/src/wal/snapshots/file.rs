//! The format of a snapshot file: a header, the image in blocks, and a trailer.
//!
//! `docs/wal-format.md` describes the bytes. Every block has its own checksum, seeded with that of the header and with
//! the block's number, so a reader verifies each byte before it returns it. The trailer holds the length and a
//! checksum of the whole file.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use core::fmt;

use bytes::Buf;
use crc32fast::Hasher;

use crate::codec::{self, CODEC_ID};
use crate::primitives::EntryId;
use crate::snapshot::SnapshotMeta;
use crate::wal::disk::Disk;
use crate::wal::segments::walk::read_range;

use super::error::SnapshotError;
use super::store::Chunk;

const MAGIC: [u8; 8] = *b"raft-snp";
/// Version of the format of snapshot files.
pub(crate) const VERSION: u16 = 1;
const HEADER_BYTES: usize = 24;
/// Offset of the length of the metadata.
const META_BYTES_AT: usize = 12;
/// Offset of the header's checksum, which covers everything before it and the metadata after it.
const CHECKSUM_AT: usize = 20;
/// Size of a block's header: checksum and length.
pub(crate) const BLOCK_HEADER_BYTES: usize = 8;
/// Limit for the image's bytes in one block.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;
/// Size of the trailer: checksum, a length of zero, length of the file, checksum of everything before.
pub(crate) const TRAILER_BYTES: usize = 20;

/// The header of a snapshot file.
pub(crate) struct Head {
    pub(crate) meta: SnapshotMeta,
    /// Position of the first block.
    pub(crate) scan: Scan,
}

/// Position between two blocks.
#[derive(Clone)]
pub(crate) struct Scan {
    /// Offset of the next block.
    pub(crate) offset: u64,
    /// The number of the next block, from zero.
    number: u64,
    /// The checksum of the file's header.
    seed: u32,
    /// The checksum of all bytes before the offset.
    whole: Hasher,
}

impl Scan {
    /// Returns the position after a header with these bytes and this checksum.
    pub(crate) fn new(header: &[u8], seed: u32) -> Self {
        let mut whole = Hasher::new();
        whole.update(header);
        Self {
            offset: header.len() as u64,
            number: 0,
            seed,
            whole,
        }
    }

    /// Returns the checksum of a block or trailer at this position.
    fn checksum(&self, covered: &[u8]) -> u32 {
        let mut hasher = Hasher::new();
        hasher.update(&self.seed.to_le_bytes());
        hasher.update(&self.number.to_le_bytes());
        hasher.update(covered);
        hasher.finalize()
    }

    /// Returns the expected and the found checksum of a block at this position.
    pub(crate) fn checksums(&self, block: &[u8]) -> (u32, u32) {
        (self.checksum(&block[4..]), (&block[..4]).get_u32_le())
    }

    /// Moves past a block, given with its header.
    pub(crate) fn pass(&mut self, block: &[u8]) {
        self.whole.update(block);
        self.offset += block.len() as u64;
        self.number += 1;
    }

    /// Fills in the header of a block, for which `block` has space.
    pub(crate) fn complete(&self, block: &mut [u8]) {
        let length = u32::try_from(block.len() - BLOCK_HEADER_BYTES);
        let length = length.unwrap_or_else(|_| unreachable!("a block is smaller than 4 GiB"));
        block[4..8].copy_from_slice(&length.to_le_bytes());
        let crc = self.checksum(&block[4..]);
        block[..4].copy_from_slice(&crc.to_le_bytes());
    }

    /// Returns the trailer of a file whose blocks end here: an empty block, the length of the file, and the checksum of all before it.
    pub(crate) fn trailer(&self) -> Vec<u8> {
        let mut trailer = vec![0; BLOCK_HEADER_BYTES];
        let total = self.offset + TRAILER_BYTES as u64;
        trailer.extend_from_slice(&total.to_le_bytes());
        trailer.extend_from_slice(&self.whole.clone().finalize().to_le_bytes());
        let crc = self.checksum(&trailer[4..]);
        trailer[..4].copy_from_slice(&crc.to_le_bytes());
        trailer
    }

    /// Moves to the block that contains this offset. All blocks but the last are full.
    fn skip_to(&mut self, offset: u64) {
        let full = (BLOCK_HEADER_BYTES + BLOCK_BYTES) as u64;
        let blocks = offset.saturating_sub(self.offset) / full;
        self.offset += blocks * full;
        self.number += blocks;
    }

    /// Reads and verifies the next block or the trailer, and moves past it. Returns the block, or `None` for the trailer.
    pub(crate) fn next<D: Disk>(
        &mut self,
        file: &mut SnapshotFile<'_, D>,
    ) -> Result<Option<Vec<u8>>, SnapshotError> {
        let piece = self.piece(file)?;
        if is_trailer(&piece) {
            return self.end(file).map(|()| None);
        }
        self.pass(&piece);
        Ok(Some(piece))
    }

    /// Reads the next block or the trailer, and verifies its own checksum.
    fn piece<D: Disk>(&self, file: &mut SnapshotFile<'_, D>) -> Result<Vec<u8>, SnapshotError> {
        let mut block = vec![0; BLOCK_HEADER_BYTES];
        file.read_exact(self.offset, &mut block, "a block")?;
        let length = (&block[4..]).get_u32_le() as usize;
        if length > BLOCK_BYTES {
            let expected = format!("a block of at most {BLOCK_BYTES} bytes");
            return Err(file.damaged(self.offset, expected, length));
        }
        let size = match length {
            0 => TRAILER_BYTES,
            length => BLOCK_HEADER_BYTES + length,
        };
        block.resize(size, 0);
        let behind = self.offset + BLOCK_HEADER_BYTES as u64;
        file.read_exact(behind, &mut block[BLOCK_HEADER_BYTES..], "a whole block")?;
        let (expected, found) = self.checksums(&block);
        if expected != found {
            let expected = format!("block crc {expected:#010x}");
            return Err(file.damaged(self.offset, expected, format!("{found:#010x}")));
        }
        Ok(block)
    }

    /// Verifies the trailer, which must end the file.
    fn end<D: Disk>(&self, file: &mut SnapshotFile<'_, D>) -> Result<(), SnapshotError> {
        let expected = self.trailer();
        let mut found = vec![0; TRAILER_BYTES];
        file.read_exact(self.offset, &mut found, "a trailer")?;
        if found != expected {
            let crc = |trailer: &[u8]| (&trailer[16..]).get_u32_le();
            let expected = format!("a trailer with a file crc of {:#010x}", crc(&expected));
            return Err(file.damaged(self.offset, expected, format!("{:#010x}", crc(&found))));
        }
        let length = file.length()?;
        let total = self.offset + TRAILER_BYTES as u64;
        if length != total {
            return Err(file.damaged(total, "the end of the file", format!("{length} bytes")));
        }
        Ok(())
    }
}

/// An open snapshot file, with its name for error messages.
pub(crate) struct SnapshotFile<'a, D: Disk> {
    pub(crate) disk: &'a mut D,
    pub(crate) file: D::File,
    pub(crate) name: String,
}

impl<D: Disk> fmt::Debug for SnapshotFile<'_, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotFile")
            .field("name", &self.name)
            .finish()
    }
}

impl<'a, D: Disk> SnapshotFile<'a, D> {
    pub(crate) fn open(disk: &'a mut D, name: String) -> Result<Self, SnapshotError> {
        let file = disk.open(&name)?;
        Ok(Self { disk, file, name })
    }

    pub(crate) fn length(&mut self) -> Result<u64, SnapshotError> {
        Ok(self.disk.length(&self.file)?)
    }

    /// Reads a part of the file without verifying it.
    pub(crate) fn chunk(&mut self, offset: u64, bytes_max: u64) -> Result<Chunk, SnapshotError> {
        let total = self.length()?;
        let wanted = bytes_max.min(total.saturating_sub(offset));
        let bytes = read_range(self.disk, &self.file, offset, wanted)?;
        Ok(Chunk { total, bytes })
    }

    /// Reads a part of the snapshot `id`, and verifies the blocks that contain it.
    pub(crate) fn verified_chunk(
        &mut self,
        id: EntryId,
        offset: u64,
        bytes_max: u64,
    ) -> Result<Chunk, SnapshotError> {
        let chunk = self.chunk(offset, bytes_max)?;
        let end = offset.saturating_add(chunk.bytes.len() as u64);
        let mut scan = self.outline(id)?.scan;
        scan.skip_to(offset.min(chunk.total.saturating_sub(TRAILER_BYTES as u64)));
        while scan.offset < end {
            let piece = scan.piece(self)?;
            scan.offset += piece.len() as u64;
            scan.number += 1;
        }
        Ok(chunk)
    }

    fn damaged(&self, offset: u64, expected: impl ToString, found: impl ToString) -> SnapshotError {
        SnapshotError::Damaged {
            file: self.name.clone(),
            offset,
            expected: expected.to_string(),
            found: found.to_string(),
        }
    }

    /// Fills the buffer from an offset on. A file that ends before is damaged, and the error says that it lacks `what`.
    fn read_exact(
        &mut self,
        offset: u64,
        buffer: &mut [u8],
        what: &str,
    ) -> Result<(), SnapshotError> {
        let read = self.disk.read_at(&self.file, offset, buffer)?;
        if read == buffer.len() {
            return Ok(());
        }
        Err(self.damaged(offset, what, format!("{read} bytes")))
    }

    /// Reads and verifies the header.
    pub(crate) fn head(&mut self) -> Result<Head, SnapshotError> {
        let mut header = vec![0; HEADER_BYTES];
        self.read_exact(0, &mut header, "a snapshot header")?;
        if header[..8] != MAGIC {
            let expected = "a snapshot, which begins with \"raft-snp\"";
            return Err(self.damaged(0, expected, "something else"));
        }
        // Nothing but the length of the metadata is used before the checksum is verified. Both have the same position
        // in every version.
        let meta_bytes = (&header[META_BYTES_AT..]).get_u32_le();
        let room = self.length()?.saturating_sub(HEADER_BYTES as u64);
        if u64::from(meta_bytes) > room {
            let expected = format!("metadata of at most {room} bytes");
            return Err(self.damaged(META_BYTES_AT as u64, expected, meta_bytes));
        }
        header.resize(HEADER_BYTES + meta_bytes as usize, 0);
        let at = HEADER_BYTES as u64;
        let what = "the snapshot's metadata";
        self.read_exact(at, &mut header[HEADER_BYTES..], what)?;
        let expected = header_crc(&header);
        let found = (&header[CHECKSUM_AT..]).get_u32_le();
        if expected != found {
            let expected = format!("header crc {expected:#010x}");
            return Err(self.damaged(0, expected, format!("{found:#010x}")));
        }
        let mut fields = &header[8..];
        let version = fields.get_u16_le();
        let codec = fields.get_u8();
        if version != VERSION || codec != CODEC_ID {
            return Err(SnapshotError::Version {
                file: self.name.clone(),
                version,
                codec,
            });
        }
        let meta = codec::decode_unbounded(&header[HEADER_BYTES..])
            .map_err(|error| self.damaged(at, "metadata that decodes", error))?;
        let scan = Scan::new(&header, found);
        Ok(Head { meta, scan })
    }

    /// Verifies the parts that can be verified without reading the image: the header, that it matches the file's name,
    /// and the length of the file.
    pub(crate) fn outline(&mut self, id: EntryId) -> Result<Head, SnapshotError> {
        let head = self.head_of(id)?;
        let length = self.length()?;
        let at = length.saturating_sub(TRAILER_BYTES as u64);
        let mut trailer = [0; TRAILER_BYTES];
        self.read_exact(at, &mut trailer, "a trailer")?;
        let total = (&trailer[BLOCK_HEADER_BYTES..]).get_u64_le();
        if trailer[4..8] != [0; 4] || total != length {
            let expected = format!("a trailer for {length} bytes");
            return Err(self.damaged(at, expected, format!("{total} bytes")));
        }
        Ok(head)
    }

    /// As [`SnapshotFile::head`], and checks that it is the snapshot `id`.
    pub(crate) fn head_of(&mut self, id: EntryId) -> Result<Head, SnapshotError> {
        let head = self.head()?;
        if head.meta.id != id {
            let at = HEADER_BYTES as u64;
            return Err(self.damaged(at, format!("{id:?}"), format!("{:?}", head.meta.id)));
        }
        Ok(head)
    }

    /// Verifies the whole file.
    pub(crate) fn verify(&mut self, id: EntryId) -> Result<SnapshotMeta, SnapshotError> {
        let Head { meta, mut scan } = self.head_of(id)?;
        while scan.next(self)?.is_some() {}
        Ok(meta)
    }

    /// Rewrites the valid part of the file and returns the position after it, or `None` if the header is invalid.
    ///
    /// The part that was read may be in the page cache only. If an earlier sync failed on it, another sync would not
    /// make it durable without the rewrite.
    pub(crate) fn renew(&mut self, id: EntryId) -> Result<Option<Scan>, SnapshotError> {
        let mut scan = match self.head_of(id) {
            Ok(head) => head.scan,
            Err(SnapshotError::Damaged { .. } | SnapshotError::Version { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut header = vec![0; usize::try_from(scan.offset).unwrap_or(usize::MAX)];
        self.read_exact(0, &mut header, "a snapshot header")?;
        self.disk.write_at(&self.file, 0, &header)?;
        loop {
            let offset = scan.offset;
            match scan.next(self) {
                Ok(Some(block)) => self.disk.write_at(&self.file, offset, &block)?,
                // The trailer is received again, because it is short.
                Ok(None) | Err(SnapshotError::Damaged { .. }) => return Ok(Some(scan)),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Returns whether a block is the trailer.
pub(crate) fn is_trailer(block: &[u8]) -> bool {
    block[4..BLOCK_HEADER_BYTES] == [0; 4]
}

/// Returns the checksum of a header and the metadata after it.
fn header_crc(header: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&header[..CHECKSUM_AT]);
    hasher.update(&header[HEADER_BYTES..]);
    hasher.finalize()
}

/// Returns the header of a snapshot file together with the metadata, and their checksum.
pub(crate) fn encode_header(meta: &SnapshotMeta) -> (Vec<u8>, u32) {
    let encoded = codec::value_bytes(meta);
    let length = u32::try_from(encoded.len());
    let length = length.unwrap_or_else(|_| unreachable!("metadata is smaller than 4 GiB"));
    let mut header = Vec::with_capacity(HEADER_BYTES + encoded.len());
    header.extend_from_slice(&MAGIC);
    header.extend_from_slice(&VERSION.to_le_bytes());
    header.push(CODEC_ID);
    header.push(0);
    header.extend_from_slice(&length.to_le_bytes());
    header.resize(HEADER_BYTES, 0);
    header.extend_from_slice(&encoded);
    let crc = header_crc(&header);
    header[CHECKSUM_AT..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    (header, crc)
}

impl fmt::Debug for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scan")
            .field("offset", &self.offset)
            .field("number", &self.number)
            .finish_non_exhaustive()
    }
}
