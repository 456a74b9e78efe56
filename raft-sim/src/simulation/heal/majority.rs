//! Selection of the nodes that must heal for a cluster to make progress while all other faults remain.
//!
//! Invariant: they are a majority of every configuration that any node uses, so they can make progress without the
//! others, whichever configuration takes effect.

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

    /// Whether these are all nodes, or a majority of every configuration that any node uses.
    pub(super) fn needs_nobody_but(&self, nodes: &[NodeId]) -> bool {
        self.takers().iter().all(|node| nodes.contains(node)) || self.can_go_on_with(nodes)
    }

    /// Returns the nodes that belong to this cluster, or may join it.
    fn takers(&self) -> Vec<NodeId> {
        let mut nodes = self.cluster.nodes();
        nodes.retain(|node| !self.is_stranger(*node) && !self.lost.contains(node));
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
                !voters.any(|voter| world.left.contains(voter))
            })
    }

    /// Whether no change of membership is pending.
    pub(in crate::simulation) fn is_settled(&self) -> bool {
        let mut believed = self.believed();
        self.cluster.world.orders.is_empty()
            && self.is_complete()
            && !believed.any(|(_, configuration)| configuration.is_joint())
    }

    /// Returns the configurations that the nodes of this cluster use, with their indexes.
    fn believed(&self) -> impl Iterator<Item = (Index, &Configuration)> {
        let nodes = self.takers().into_iter();
        let judge = &self.cluster.world.judge;
        nodes.filter_map(|node| judge.configuration_of(node))
    }

    pub(super) fn can_go_on_with(&self, nodes: &[NodeId]) -> bool {
        self.believed().all(|(since, configuration)| {
            let agrees = |half: &Members| half.is_empty() || self.is_majority(nodes, half, since);
            agrees(&configuration.voters) && agrees(&configuration.outgoing)
        })
    }

    fn is_majority(&self, nodes: &[NodeId], voters: &Members, since: Index) -> bool {
        let chosen = voters
            .iter()
            .copied()
            .filter(|voter| nodes.contains(&voter.node));
        let able = chosen.filter(|voter| self.takes_part(*voter) && !self.has_left(*voter, since));
        2 * able.count() > voters.len()
    }

    /// Whether a member knows a configuration at this index or later in which it is not a voter. It then does not
    /// campaign, and its log may be ahead of those that count on its vote.
    fn has_left(&self, member: Member, since: Index) -> bool {
        let believes = self.cluster.world.judge.configuration_of(member.node);
        believes.is_some_and(|(at, configuration)| at >= since && !configuration.is_voter(member))
    }
}
