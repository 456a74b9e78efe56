//! Finds the snapshot for a backup of a remote node.
//!
//! Invariant: the snapshot contains the position that was taken first, and belongs to the same cluster.

use alloc::format;
use core::ops::ControlFlow;

use super::client::error::TaskError;
use super::client::task::{Reply, Task};
use super::format::calls::{AdminRequest, MemberList};
use crate::replica::Position;
use crate::{EntryId, Index, NodeId, Span, Time};

/// The pause between two looks at a node that has to catch up.
const PAUSE: Span = Span::from_millis(20);

/// Lets a node take a snapshot with all commands that were acknowledged before, even if it lags or restarts.
///
/// Ask for [`Backup::task`] as an administrator, and pass each reply to [`Backup::advance`]. Then read the snapshot with
/// [`AdminRequest::ReadSnapshot`], [only in the cluster](Task::only_in) of the position.
#[derive(Clone, Copy, Debug)]
pub struct Backup {
    node: NodeId,
    position: Position,
    until: Time,
    applied_of: fn(&[u8]) -> Option<Index>,
    /// Whether the last status had the position. That only avoids useless snapshots: the node may restart, and be behind again.
    has_caught_up: bool,
}

impl Backup {
    /// Begins with the reply to [`Task::position`]. `applied_of` finds the last applied entry in the status of the node, whose
    /// form its driver chooses.
    #[must_use]
    pub const fn new(
        node: NodeId,
        position: Position,
        until: Time,
        applied_of: fn(&[u8]) -> Option<Index>,
    ) -> Self {
        Self {
            node,
            position,
            until,
            applied_of,
            has_caught_up: false,
        }
    }

    /// Returns the next request.
    #[must_use]
    pub fn task(&self) -> Task {
        let order = if self.has_caught_up {
            AdminRequest::Snapshot
        } else {
            AdminRequest::Status
        };
        // The index means nothing in another cluster.
        Task::order(Some(self.node), order).only_in(self.position.cluster)
    }

    /// Takes the reply to the last task. Returns the last entry in the snapshot, or the pause before the next task.
    ///
    /// # Errors
    ///
    /// If the node has not caught up in time, or the reply is invalid.
    pub fn advance(
        &mut self,
        at: Time,
        mut reply: Reply,
    ) -> Result<ControlFlow<EntryId, Span>, TaskError> {
        let expected = self.position.index;
        // The last task was a snapshot if the node seemed to have caught up, and otherwise its status.
        let applied = if self.has_caught_up {
            let snapshot: EntryId = reply.take_value()?;
            if snapshot.index >= expected {
                return Ok(ControlFlow::Break(snapshot));
            }
            // The node has restarted since its status, and is behind again.
            snapshot.index
        } else {
            // The status follows a roster, which is not needed here.
            let _roster: MemberList = reply.take_value()?;
            (self.applied_of)(&reply.into_bytes())
                .ok_or_else(|| TaskError::Refused("cannot read the status".into()))?
        };

        self.has_caught_up = applied >= expected;
        if self.has_caught_up {
            return Ok(ControlFlow::Continue(Span(0)));
        }
        if at >= self.until {
            let node = self.node;
            return Err(TaskError::NotDone(format!(
                "node {node} has applied entry {applied}, expected {expected}: name another node"
            )));
        }
        Ok(ControlFlow::Continue(PAUSE))
    }
}
