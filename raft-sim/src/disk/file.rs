//! A file of the in-memory disk, and what a sync or a power failure makes of it.
//!
//! Invariant: `synced` changes only in a sync or a power failure.

use std::ops::Range;

/// The content of a destroyed block.
const GARBAGE: u8 = 0xa5;

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    pub(super) bytes: Vec<u8>,
    pub(super) synced: Vec<u8>,
    /// Offset and length of each write since the last sync.
    pub(super) unsynced: Vec<(u64, u64)>,
    /// The least length since the last sync, if the length was set.
    pub(super) resized: Option<usize>,
    /// The bytes that cannot be read until they are written again.
    pub(super) unreadable: Vec<Range<usize>>,
}

/// The way in which a power failure treats the unsynced blocks of a disk.
#[derive(Clone, Copy)]
pub(super) struct Blocks {
    pub(super) bytes: u64,
    /// Whether a block that does not survive loses its earlier contents, too.
    pub(super) are_destroyed: bool,
}

impl File {
    pub(super) fn durable(bytes: Vec<u8>) -> Self {
        Self {
            synced: bytes.clone(),
            bytes,
            ..Self::default()
        }
    }

    pub(super) const fn is_synced(&self) -> bool {
        self.unsynced.is_empty() && self.resized.is_none()
    }

    pub(super) fn is_readable(&self, read: Range<usize>) -> bool {
        let overlaps = |bad: &Range<usize>| bad.start.max(read.start) < bad.end.min(read.end);
        !self.unreadable.iter().any(overlaps)
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        let start = index(offset);
        let end = start + bytes.len();
        if self.bytes.len() < start {
            resize(&mut self.bytes, start);
        }
        let (inside, beyond) = bytes.split_at(end.min(self.bytes.len()) - start);
        self.bytes[start..][..inside.len()].copy_from_slice(inside);
        self.bytes.extend_from_slice(beyond);
        self.make_readable(start..end);
        self.unsynced.push((offset, bytes.len() as u64));
    }

    pub(super) fn set_length(&mut self, length: u64) {
        let least = self.resized.unwrap_or(self.bytes.len());
        self.resized = Some(least.min(index(length)));
        resize(&mut self.bytes, index(length));
        self.unsynced.retain_mut(|(offset, bytes)| {
            *bytes = length.saturating_sub(*offset).min(*bytes);
            *bytes > 0
        });
    }

    pub(super) fn sync(&mut self) {
        if let Some(least) = self.resized.take() {
            self.synced.truncate(least);
        }
        resize(&mut self.synced, self.bytes.len());
        for (offset, length) in self.unsynced.drain(..) {
            let range = index(offset)..index(offset + length);
            self.synced[range.clone()].copy_from_slice(&self.bytes[range]);
        }
    }

    /// Keeps the synced contents, and the unsynced blocks that survive. A file system stores the
    /// length apart from the data, so it may keep a new length with zeros in place of lost data.
    /// Returns whether the contents have changed.
    pub(super) fn lose_power(
        &mut self,
        blocks: Blocks,
        keeps_length: bool,
        survives: &mut dyn FnMut() -> bool,
    ) -> bool {
        let mut bytes = std::mem::take(&mut self.synced);
        // Data that was written after a truncation is in new blocks, and is lost with it.
        let mut reach = self.bytes.len();
        if let Some(least) = self.resized.take().filter(|least| *least < bytes.len()) {
            if keeps_length {
                bytes.truncate(least);
            } else {
                reach = least;
            }
        }
        for (offset, length) in std::mem::take(&mut self.unsynced) {
            for block in (offset / blocks.bytes)..(offset + length).div_ceil(blocks.bytes) {
                let survives = survives();
                let from = index(block * blocks.bytes);
                let to = index((block + 1) * blocks.bytes).min(reach);
                if from >= to || (!survives && !blocks.are_destroyed) {
                    continue;
                }
                if bytes.len() < to {
                    resize(&mut bytes, to);
                }
                if survives {
                    bytes[from..to].copy_from_slice(&self.bytes[from..to]);
                } else {
                    bytes[from..to].fill(GARBAGE);
                }
            }
        }
        if keeps_length {
            resize(&mut bytes, self.bytes.len());
        }
        self.synced.clone_from(&bytes);
        std::mem::replace(&mut self.bytes, bytes) != self.synced
    }

    fn make_readable(&mut self, written: Range<usize>) {
        for bad in std::mem::take(&mut self.unreadable) {
            let before = bad.start..bad.end.min(written.start);
            let after = bad.start.max(written.end)..bad.end;
            let parts = [before, after].into_iter();
            self.unreadable
                .extend(parts.filter(|part| !part.is_empty()));
        }
    }
}

/// Cuts `bytes` to this length, or appends zeros.
///
/// `Vec::resize` appends one byte at a time in a debug build, which would take a third of the time of many tests.
fn resize(bytes: &mut Vec<u8>, length: usize) {
    const ZEROS: &[u8] = &[0; 4096];

    bytes.truncate(length);
    bytes.reserve(length - bytes.len());
    while bytes.len() < length {
        bytes.extend_from_slice(&ZEROS[..ZEROS.len().min(length - bytes.len())]);
    }
}

pub(super) fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("files in memory are smaller than memory")
}
