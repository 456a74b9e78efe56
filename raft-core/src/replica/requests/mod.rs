//! Requests of clients: their encoding in the log, their sessions, and the queues in which they wait.

mod admission;
pub(crate) mod arena;
pub(crate) mod barriers;
pub(crate) mod cancellation;
pub(crate) mod encoding;
pub(crate) mod held_commands;
mod ids;
pub(crate) mod known_variants;
pub(crate) mod mark;
pub(crate) mod positions;
mod resources;
pub(crate) mod sessions;
pub(crate) mod stale_reads;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod waiting;
