//! The lowest layer: the clock, queues between threads, watched files, text, and limits on log lines.

pub(crate) mod advice;
pub(crate) mod channel;
pub(crate) mod clock;
pub(crate) mod descriptors;
pub(crate) mod disk_limit;
#[cfg(test)]
pub(crate) mod fixtures;
pub(crate) mod inbox;
#[cfg(test)]
mod inbox_tests;
pub(crate) mod log_limit;
pub(crate) mod mutex;
pub(crate) mod pool;
pub(crate) mod process;
pub(crate) mod random;
pub(crate) mod request_map;
pub(crate) mod serving;
#[cfg(test)]
#[allow(dead_code, reason = "only the tests of some features are heavy")]
#[path = "../../tests/sizes/mod.rs"]
pub(crate) mod sizes;
pub(crate) mod slot;
mod sync;
pub(crate) mod text;
pub(crate) mod threads;
pub(crate) mod timer;
pub(crate) mod tolerance;
pub(crate) mod watched_file;
