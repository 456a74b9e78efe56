//! Files: disks, data folders, and the threads that write the log and snapshots.

pub(crate) mod copies;
pub(crate) mod disk;
pub(crate) mod export;
pub(crate) mod folder;
pub(crate) mod identity;
pub(crate) mod log;
pub(crate) mod snapshots;
pub(crate) mod usage;
