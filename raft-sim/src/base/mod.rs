//! Building blocks that know nothing of clusters: random numbers, hashes, a disk in memory, texts and caught panics.

pub(crate) mod disk;
pub(crate) mod draw;
pub(crate) mod hash;
pub(crate) mod panics;
pub(crate) mod text;
