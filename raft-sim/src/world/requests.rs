//! Requests of clients and operators to a cluster, and their outcomes.

use raft_core::replica::{RequestError, SnapshotRefusal};
use raft_core::wal::LaneEvent;
use raft_core::{EntryId, Input, NodeId, Outcome, RequestId, Time};

use super::cluster::Cluster;
use super::state::World;
use crate::events::order::AdminCommand;
use crate::events::step::Step;
use crate::workload::machine::{Machine, OpId};

impl<S: Machine> Cluster<S> {
    /// Proposes a command at a node. [`Cluster::reply`] returns the outcome.
    pub fn propose(&mut self, node: NodeId, command: S::Command) -> RequestId {
        self.last_op += 1;
        self.propose_as(self.last_op, node, command);
        RequestId(self.last_op)
    }

    /// Sends a linearizable query to a node. [`Cluster::reply`] returns the outcome.
    pub fn query(&mut self, node: NodeId, query: S::Query) -> RequestId {
        self.last_op += 1;
        self.query_as(self.last_op, node, query);
        RequestId(self.last_op)
    }

    /// Gives a node an input at its local time, and lets it process that.
    pub(super) fn give<T>(
        &mut self,
        node: NodeId,
        input: impl FnOnce(&mut World<S>, Time) -> T,
    ) -> T {
        let at = self.local(node);
        let result = input(&mut self.world, at);
        self.settle(node);
        result
    }

    pub(crate) fn propose_as(&mut self, op: OpId, node: NodeId, command: S::Command) {
        self.record(|| Step::Request { node, op });
        self.give(node, |world, at| {
            world.propose(at, node, op, (command, None))
        });
    }

    pub(crate) fn query_as(&mut self, op: OpId, node: NodeId, query: S::Query) {
        self.record(|| Step::Request { node, op });
        self.give(node, |world, at| world.query(at, node, op, query));
    }

    /// Returns the outcome of a request, or `None` if it is still open or its node stopped.
    #[must_use]
    pub fn reply(&self, request: RequestId) -> Option<&Result<S::Reply, RequestError>> {
        self.replies.get(&request)
    }

    /// Removes the outcome of some request, and returns it.
    pub(crate) fn take_reply(&mut self) -> Option<(RequestId, Result<S::Reply, RequestError>)> {
        self.replies.pop_first()
    }

    /// Lets a node take a snapshot and compact all of its log, if it runs.
    pub(crate) fn make_room(&mut self, node: NodeId) {
        self.give(node, |world, at| {
            if let Some(replica) = world.given(node) {
                replica.complete(at, LaneEvent::RunningOut);
            }
        });
    }

    /// Lets a node evict its committed entries from memory.
    pub(crate) fn release_memory(&mut self, node: NodeId) {
        self.give(node, |world, at| {
            world.handle(at, node, Input::ReleaseMemory)
        });
    }

    /// Sends an operator's command to a node, for example to change the membership or to transfer leadership.
    /// [`Cluster::ordered`] returns the outcome.
    pub fn order(&mut self, node: NodeId, order: AdminCommand) -> RequestId {
        self.record(|| Step::Order { node, order });
        self.give(node, |world, at| world.order(at, node, order))
    }

    /// Returns the outcome of a command, or `None` if it is still open or its node stopped.
    #[must_use]
    pub fn ordered(&self, request: RequestId) -> Option<&Result<Outcome, RequestError>> {
        self.ordered.get(&request)
    }

    /// Requests a snapshot from a node. [`Cluster::snapshotted`] returns the outcome.
    pub fn snapshot(&mut self, node: NodeId) -> RequestId {
        self.record(|| Step::Snapshot { node });
        self.give(node, |world, at| world.snapshot(at, node))
    }

    /// Returns the outcome of a snapshot request, or `None` if the snapshot is not durable yet or its node stopped.
    #[must_use]
    pub fn snapshotted(&self, request: RequestId) -> Option<Result<EntryId, SnapshotRefusal>> {
        self.snapshots.get(&request).copied()
    }
}
