//! The latest writes of keys, which tell apart the keys that share a version.
//!
//! Read first: `key_versions.rs`.
//!
//! Invariant: the list has no gap. It holds every change of a version since its oldest element.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_core::Index;
use raft_core::replica::{ImageError, Sink, Source};

use super::image::read_array;

/// The number of writes that are dropped together, and that frozen copies of the store share.
const CHUNK: usize = 256;
/// The number of full chunks that are kept. Replies depend on both numbers: all members need the
/// same.
const CHUNKS_MAX: usize = 256;

/// One write of one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    /// The hash of the key.
    pub(super) hash: u64,
    /// The version of the key before the write.
    pub(super) previous: Index,
}

/// At least the last 65,536 writes.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentWrites {
    full: VecDeque<Arc<[Write]>>,
    latest: Vec<Write>,
    /// The number of chunks that this replica has filled.
    filled: u64,
}

impl RecentWrites {
    #[inline]
    pub(super) fn push(&mut self, write: Write) {
        self.latest.push(write);
        if self.latest.len() == CHUNK {
            self.end_chunk();
        }
    }

    #[cold]
    fn end_chunk(&mut self) {
        if self.full.len() == CHUNKS_MAX {
            self.full.pop_front();
        }
        self.full.push_back(Arc::from(&self.latest[..]));
        self.latest.clear();
        self.filled += 1;
    }

    pub(super) fn clear(&mut self) {
        self.full.clear();
        self.latest.clear();
    }

    /// Returns the writes from the oldest to the newest.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Write> {
        let full = self.full.iter().flat_map(|chunk| chunk.iter());
        full.chain(&self.latest)
    }

    /// Returns a number that changes whenever a quarter of the list has been replaced.
    pub(super) const fn quarter(&self) -> u64 {
        self.filled / (CHUNKS_MAX as u64 / 4)
    }

    /// Writes their number, then the hash and the previous version of each.
    pub(super) fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        let count = self.full.len() * CHUNK + self.latest.len();
        sink.write(&(count as u64).to_le_bytes())?;
        for write in self.iter() {
            sink.write(&write.hash.to_le_bytes())?;
            sink.write(&write.previous.0.to_le_bytes())?;
        }
        Ok(())
    }

    /// The oldest write begins a chunk, so the copy drops the same writes as the original.
    pub(super) fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let mut recent = Self::default();
        for _ in 0..u64::from_le_bytes(read_array(source)?) {
            let hash = u64::from_le_bytes(read_array(source)?);
            let previous = Index(u64::from_le_bytes(read_array(source)?));
            recent.push(Write { hash, previous });
        }
        Ok(recent)
    }
}
