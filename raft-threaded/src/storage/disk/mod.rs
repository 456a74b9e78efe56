//! Disks in files and in memory.

pub(crate) mod abortable;
pub(crate) mod file;
pub(crate) mod memory;
pub(crate) mod new_file;
