//! Segments and their records, which both kinds of log are made of: how to write, find, read and verify them.
//!
//! Read first: `docs/wal-format.md`, then `record.rs` and `segment.rs`.

pub(super) mod chain;
pub(super) mod current;
pub(super) mod damage;
pub(super) mod error;
mod range_crc;
pub(super) mod record;
pub(super) mod segment;
pub(super) mod state;
pub(super) mod stats;
pub(super) mod walk;
pub(super) mod witness;
