//! The space of both kinds of log: the file of the next segment, and the rules on a full disk.
//!
//! Read first: "A full disk" in `docs/wal-format.md`, then `room.rs`.

pub(super) mod backlog;
pub(super) mod reserve;
pub(super) mod room;
pub(super) mod spare;
