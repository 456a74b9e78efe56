//! Snapshot files: their names and their format, and how to write, send, receive and read them.
//!
//! Read first: `store.rs`.

mod arrival;
pub(super) mod error;
pub(super) mod file;
mod formation_file;
pub(super) mod image;
pub(super) mod name;
pub(super) mod store;
mod verdict_file;
