//! Applying committed entries: the calls of the state machine, their duration, its own store, frozen copies of its state, and the
//! replicated clock and version.

pub(crate) mod agreed_version;
mod commands;
pub(crate) mod durable;
pub(crate) mod executor;
pub(crate) mod export;
pub(crate) mod failure;
pub(crate) mod frozen;
pub(crate) mod members;
pub(crate) mod origin;
mod overdue;
mod prefetch;
mod replicated_clock;
mod session_records;
pub(crate) mod stopwatch;
pub(crate) mod task;
mod unclaimed;
pub(crate) mod watchdog;
