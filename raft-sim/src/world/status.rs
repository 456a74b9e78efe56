//! Access to the running replicas: their statuses, their leader and their deadlines.

use raft_core::engine::Engine;
use raft_core::replica::Replica;
use raft_core::{Index, NodeId, RoleKind, Status, Term, Time};

use super::server::Owner;
use super::state::World;
use crate::workload::machine::{Machine, Watched};

impl<S: Machine> World<S> {
    /// Returns the replica of a running node.
    pub(crate) fn replica(&self, node: NodeId) -> Option<&Replica<Watched<S>>> {
        self.computer(node).replica(self.group.id)
    }

    pub(super) fn replica_mut(&mut self, node: NodeId) -> Option<&mut Replica<Watched<S>>> {
        let group = self.group.id;
        self.computer_mut(node).replica_mut(group)
    }

    /// Returns the engine of a running server.
    pub(crate) fn engine(&self, node: NodeId) -> Option<&Engine<Watched<S>>> {
        match &self.process(node)?.owner {
            Owner::Process(engine) => Some(engine),
            Owner::Host(_) => None,
        }
    }

    pub(super) fn engine_mut(&mut self, node: NodeId) -> Option<&mut Engine<Watched<S>>> {
        match &mut self.process_mut(node)?.owner {
            Owner::Process(engine) => Some(engine),
            Owner::Host(_) => None,
        }
    }

    /// Returns the status of a running node.
    pub(crate) fn status(&self, node: NodeId) -> Option<Status<'_>> {
        Some(self.replica(node)?.status())
    }

    /// Returns the running nodes of the cluster that is checked, with their statuses.
    fn statuses(&self) -> impl Iterator<Item = (NodeId, Status<'_>)> {
        let nodes = self
            .nodes()
            .filter(|node| !self.group.judge.is_stranger(*node));
        nodes.filter_map(|node| Some((node, self.status(node)?)))
    }

    /// Returns the running leader of the highest term, if there is one.
    pub(crate) fn leader(&self) -> Option<(NodeId, Term)> {
        let leaders = self
            .statuses()
            .filter(|(_, status)| status.role == RoleKind::Leader);
        let terms = leaders.map(|(node, status)| (node, status.term));
        terms.max_by_key(|(_, term)| *term)
    }

    /// Returns the highest commit index of the running nodes.
    pub(crate) fn commit_index(&self) -> Index {
        let commits = self.statuses().map(|(_, status)| status.commit_index);
        commits.max().unwrap_or_default()
    }

    /// Returns the node's next deadline, in its local time.
    pub(crate) fn next_deadline(&self, node: NodeId) -> Option<Time> {
        if let Some(groups) = self.host(node) {
            return Some(groups.next_deadline());
        }
        self.engine(node)?.next_deadline()
    }

    /// Whether a node's snapshot lane has work to do.
    pub(crate) fn snapshot_lane_is_busy(&self, node: NodeId) -> bool {
        self.process(node)
            .is_some_and(|process| process.snapshots.is_busy())
    }
}
