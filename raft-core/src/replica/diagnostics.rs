//! The state of a replica beside that of its node, for operators.

use super::{Divergence, MachineCalls, Receiving, Replica, StateMachine};
use crate::action::Lag;
use crate::primitives::Index;

/// Details for a status page, from [`Replica::diagnostics`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Diagnostics<'a> {
    /// Why the state lacks entries that are known to be committed, if it does. Under load that is
    /// usual for a moment, so use it only to explain a request that has waited too long.
    pub why_behind: Option<Lag>,
    /// If the disk is full, how much space must be free for the log and for a snapshot that this
    /// replica needs.
    pub needed_bytes: Option<u64>,
    /// The last entry after which the state was equal to that of other members.
    pub compared: Option<Index>,
    /// Whether the replica has [`Options::holds_versions`](crate::Options::holds_versions).
    pub holds_versions: bool,
    /// Which states differ, as of the latest comparison.
    #[doc(hidden)]
    pub divergence: Option<&'a Divergence>,
    /// The progress of a snapshot that this node is receiving.
    #[doc(hidden)]
    pub receiving: Option<Receiving>,
    /// How often each method of the state machine was called, and for how long. The calls of a task
    /// are included when it has ended.
    #[doc(hidden)]
    pub machine_calls: MachineCalls,
}

impl<S: StateMachine> Replica<S> {
    /// Returns what [`Replica::status`] lacks, because the node does not know it.
    #[must_use]
    pub fn diagnostics(&self) -> Diagnostics<'_> {
        let executor = self.executor.as_ref();
        let totals = executor.map_or(&self.machine_calls, |executor| &executor.stopwatch.totals);
        Diagnostics {
            why_behind: self.why_behind(),
            needed_bytes: self
                .backoff
                .as_ref()
                .and_then(|backoff| backoff.needed_bytes()),
            compared: self.compared(),
            holds_versions: self.options.holds_versions,
            divergence: self.divergence(),
            receiving: self.receiving(),
            machine_calls: totals.calls(),
        }
    }
}
