//! Selection of the nodes that must heal for a cluster to make progress while all other faults remain.
//!
//! Invariant: they are a majority of every configuration that may be in effect, so they can make
//! progress without the others.

use raft_core::{Configuration, Index, Member, Members, NodeId};

use crate::simulation::run::Run;
use crate::workload::machine::Machine;

impl<S: Machine + 'static> Run<S> {
    /// Returns the plan's majority, extended by as many nodes as membership changes have made necessary.
    pub(super) fn majority(&self) -> Vec<NodeId> {
        let mut others = self.takers();
        let mut nodes = self.plan.core.clone();
        nodes.retain(|node| others.contains(node));
        others.retain(|node| !nodes.contains(node));
        // The nodes that were added last are probably needed first.
        while !self.can_go_on_with(&nodes)
            && let Some(node) = others.pop()
        {
            nodes.push(node);
        }
        nodes
    }

    /// Whether these are all nodes, or a majority of every configuration that may be in effect.
    pub(super) fn needs_nobody_but(&self, nodes: &[NodeId]) -> bool {
        self.takers().iter().all(|node| nodes.contains(node)) || self.can_go_on_with(nodes)
    }

    /// Returns the nodes that belong to this cluster, or may join it.
    fn takers(&self) -> Vec<NodeId> {
        let mut nodes = self.cluster.nodes();
        nodes.retain(|node| !self.is_stranger(*node) && !self.is_lost(*node));
        nodes
    }

    /// Whether all voters of every configuration are still members, as far as this is known. A membership change
    /// while a voter leaves to run alone can cost the cluster its majority.
    pub(in crate::simulation) fn is_complete(&self) -> bool {
        let world = &self.cluster.world;
        let leaves = |node: &NodeId| world.is_leaving(*node);
        !self.takers().iter().any(leaves)
            && self.believed().all(|(_, configuration)| {
                let mut voters = configuration.voters.iter().chain(&configuration.outgoing);
                !voters.any(|voter| world.group.left.contains(voter))
            })
    }

    /// Whether no change of membership is pending.
    pub(in crate::simulation) fn is_settled(&self) -> bool {
        let mut believed = self.believed();
        self.cluster.world.group.orders.is_empty()
            && self.is_complete()
            && !believed.any(|(_, configuration)| configuration.is_joint())
    }

    /// Returns the configurations that the nodes of this cluster use, with their indexes.
    pub(super) fn believed(&self) -> impl Iterator<Item = (Index, &Configuration)> {
        let nodes = self.takers().into_iter();
        let judge = &self.cluster.world.group.judge;
        nodes.filter_map(|node| judge.configuration_of(node))
    }

    /// Whether these nodes are a quorum of every configuration that may be in effect.
    pub(super) fn can_go_on_with(&self, nodes: &[NodeId]) -> bool {
        // A quorum of the committed configuration has a node that knows it. Then it does not matter
        // that others, such as removed nodes, still use an earlier one.
        let committed = self.judge().committed_configurations();
        let in_effect_from = match committed.last_key_value() {
            Some((index, latest)) if self.is_quorum(nodes, latest) => *index,
            Some(_) | None => Index(0),
        };
        self.believed()
            .filter(|(index, _)| *index >= in_effect_from)
            .all(|(_, configuration)| self.is_quorum(nodes, configuration))
    }

    /// A voter counts even if it knows of its removal: it still votes, and campaigns until the
    /// removal is committed (S30).
    pub(super) fn is_quorum(&self, nodes: &[NodeId], configuration: &Configuration) -> bool {
        let is_able = |voter: &&Member| nodes.contains(&voter.node) && self.takes_part(**voter);
        let agrees = |half: &Members| {
            half.is_empty() || 2 * half.iter().filter(is_able).count() > half.len()
        };
        agrees(&configuration.voters) && agrees(&configuration.outgoing)
    }
}
