//! The results of a step for its driver, and the numbers of events so far.

use raft_core::replica::{RequestError, SessionId, SnapshotRefusal};
use raft_core::{EntryId, Envelope, NodeId, Outcome, RequestId};

use super::alone::AloneCounts;
use super::forming::{Posted, Sign};
use super::shared_log::SharedCounts;
use crate::events::order::AdminCommand;
use crate::workload::machine::OpId;

/// Effects of a step that its driver must handle.
pub(crate) struct Effects<R> {
    #[expect(
        clippy::vec_box,
        reason = "nodes hand them out and take them as they are"
    )]
    pub(crate) sent: Vec<Box<Envelope>>,
    /// Messages for addresses, from nodes with a list of peers.
    pub(super) letters: Vec<Posted>,
    /// Events of their formation.
    pub(crate) signs: Vec<(NodeId, Sign)>,
    /// Hash of the node's state after its last actions.
    pub(crate) state: u64,
    pub(crate) replies: Vec<(OpId, Result<R, RequestError>)>,
    pub(crate) ordered: Vec<(RequestId, AdminCommand, Result<Outcome, RequestError>)>,
    pub(crate) snapshots: Vec<(RequestId, Result<EntryId, SnapshotRefusal>)>,
    pub(crate) registered: Vec<(OpId, SessionId)>,
}

impl<R> Effects<R> {
    pub(super) const fn new() -> Self {
        Self {
            sent: Vec::new(),
            letters: Vec::new(),
            signs: Vec::new(),
            state: 0,
            replies: Vec::new(),
            ordered: Vec::new(),
            snapshots: Vec::new(),
            registered: Vec::new(),
        }
    }
}

impl<R> Effects<R> {
    /// Drops the replies, because no client waits for them.
    pub(crate) fn clear_answers(&mut self) {
        self.replies.clear();
        self.ordered.clear();
        self.snapshots.clear();
        self.registered.clear();
    }
}

/// Numbers of events so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) sent: u64,
    pub(crate) elections: u64,
    pub(crate) starts: u64,
    pub(crate) alerts: u64,
    pub(crate) halts: u64,
    /// Processes that were killed between two actions.
    pub(crate) dooms: u64,
    /// Disk operations that failed because the disk was full.
    pub(crate) full: u64,
    /// Votes and marks that were written ahead of entries without space.
    pub(crate) ahead: u64,
    /// Stores that were restored from a damaged log.
    pub(crate) salvaged: u64,
    /// States that replicas hashed for a comparison.
    pub(crate) hashed: u64,
    /// Alerts about replicas with different states.
    pub(crate) differences: u64,
    pub(crate) alone: AloneCounts,
    pub(crate) shared: SharedCounts,
}
