//! Implementations of `Disk` in files and in memory, and files that are created atomically.

pub(crate) mod abortable;
#[cfg(target_os = "linux")]
mod direct;
pub(crate) mod file;
mod file_system;
pub(crate) mod lock;
pub(crate) mod memory;
pub(crate) mod new_file;
pub(crate) mod stream;
