//! Verifying a snapshot file while it is received, so that the complete file need not be read again.

use alloc::vec::Vec;
use core::mem;

use bytes::Buf;

use super::file::{BLOCK_BYTES, BLOCK_HEADER_BYTES, Scan, TRAILER_BYTES, is_trailer};

/// The received part after the header.
///
/// It only records whether the file is valid; reading the file finds the exact damage.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    /// Position of the next block, or of the one that has partly arrived.
    scan: Scan,
    /// Received bytes of that block.
    begun: Vec<u8>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Sound,
    Whole,
    Damaged,
}

/// Returns the length of the block or trailer that begins with these bytes, or of its header if that is incomplete.
fn length(piece: &[u8]) -> usize {
    let Some(mut length) = piece.get(4..BLOCK_HEADER_BYTES) else {
        return BLOCK_HEADER_BYTES;
    };
    match length.get_u32_le() as usize {
        0 => TRAILER_BYTES,
        length => length.saturating_add(BLOCK_HEADER_BYTES),
    }
}

impl Arrival {
    /// Continues after the verified part of a file.
    pub(crate) const fn new(scan: Scan) -> Self {
        Self {
            scan,
            begun: Vec::new(),
            state: State::Sound,
        }
    }

    /// Returns the offset up to which the file was received.
    pub(crate) fn end(&self) -> u64 {
        self.scan.offset + self.begun.len() as u64
    }

    /// Returns whether the file is complete and every byte was valid.
    pub(crate) fn is_whole(&self) -> bool {
        self.state == State::Whole
    }

    /// Verifies the bytes that follow.
    pub(crate) fn pass(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() && self.state != State::Damaged {
            let known = if self.begun.is_empty() {
                bytes
            } else {
                &self.begun
            };
            let length = length(known);
            if length > BLOCK_HEADER_BYTES + BLOCK_BYTES || self.state == State::Whole {
                self.state = State::Damaged;
                self.begun = Vec::new();
                return;
            }
            let missing = (length - self.begun.len()).min(bytes.len());
            let (more, later) = bytes.split_at(missing);
            bytes = later;
            // A header alone is not a complete block: it only gives the length.
            let is_piece = length > BLOCK_HEADER_BYTES;
            if is_piece && more.len() == length {
                self.check(more);
                continue;
            }
            self.begun.extend_from_slice(more);
            if is_piece && self.begun.len() == length {
                let mut piece = mem::take(&mut self.begun);
                self.check(&piece);
                piece.clear();
                self.begun = piece;
            }
        }
    }

    fn check(&mut self, piece: &[u8]) {
        let (expected, found) = self.scan.checksums(piece);
        self.state = if !is_trailer(piece) && expected == found {
            self.scan.pass(piece);
            State::Sound
        } else if piece == self.scan.trailer() {
            State::Whole
        } else {
            State::Damaged
        };
    }
}

#[cfg(test)]
mod tests {
    use alloc::sync::Arc;
    use alloc::vec;
    use alloc::vec::Vec;

    use super::Arrival;
    use crate::primitives::{EntryId, Term};
    use crate::snapshot::SnapshotMeta;
    use crate::wal::snapshots::file::{BLOCK_BYTES, BLOCK_HEADER_BYTES, Scan, encode_header};

    /// Sizes of the pieces in which the file arrives.
    const PIECES: [usize; 8] = [1, 3, 7, 8, 9, 20, 1_000, usize::MAX];

    /// Returns the position after the header, and the rest of a file with blocks of these sizes.
    fn file(blocks: &[usize]) -> (Scan, Vec<u8>) {
        let (header, crc) = encode_header(&SnapshotMeta {
            id: EntryId::ZERO,
            term: Term(0),
            configured: EntryId::ZERO,
            configuration: Arc::default(),
        });
        let beginning = Scan::new(&header, crc);
        let mut scan = beginning.clone();
        let mut bytes = Vec::new();
        for size in blocks {
            let mut block = vec![7; BLOCK_HEADER_BYTES + size];
            scan.complete(&mut block);
            scan.pass(&block);
            bytes.extend(block);
        }
        bytes.extend(scan.trailer());
        (beginning, bytes)
    }

    fn is_whole(beginning: &Scan, bytes: &[u8], piece: usize) -> bool {
        let mut arrival = Arrival::new(beginning.clone());
        bytes.chunks(piece).for_each(|piece| arrival.pass(piece));
        arrival.is_whole()
    }

    #[test]
    fn a_valid_file_is_accepted_in_pieces_of_any_size() {
        for blocks in [&[][..], &[1], &[BLOCK_BYTES], &[BLOCK_BYTES, 500]] {
            let (beginning, bytes) = file(blocks);
            for piece in PIECES {
                let is_accepted = is_whole(&beginning, &bytes, piece);
                assert!(is_accepted, "{blocks:?} in pieces of {piece}");
            }
        }
    }

    #[test]
    fn a_changed_missing_or_extra_byte_makes_a_file_invalid() {
        let (beginning, bytes) = file(&[40, 5]);
        let longer = [&bytes[..], &[0]].concat();
        for piece in PIECES {
            for place in 0..bytes.len() {
                let mut changed = bytes.clone();
                changed[place] ^= 1;
                assert!(!is_whole(&beginning, &changed, piece), "byte {place}");
                assert!(!is_whole(&beginning, &bytes[..place], piece), "{place}");
            }
            assert!(!is_whole(&beginning, &longer, piece));
        }
    }

    /// The checksum of such a block matches, but no reader accepts it.
    #[test]
    fn a_file_with_an_oversized_block_is_invalid() {
        let (beginning, bytes) = file(&[BLOCK_BYTES + 1]);
        for piece in PIECES {
            assert!(!is_whole(&beginning, &bytes, piece));
        }
    }
}
