//! Analysis of finished runs: a failure is shrunk, saved, told and drawn, and many runs are summarized.

mod check;
pub(crate) mod schedule;
pub(crate) mod shrink;
pub(crate) mod story;
#[cfg(feature = "cli")]
pub(crate) mod sweep;
pub(crate) mod timeline;
