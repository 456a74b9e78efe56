//! Applying committed entries: the calls of the state machine, their duration, and the replicated clock and version.

pub(crate) mod agreed_version;
pub(crate) mod executor;
pub(crate) mod failure;
mod overdue;
mod replicated_clock;
pub(crate) mod stopwatch;
pub(crate) mod task;
pub(crate) mod watchdog;
