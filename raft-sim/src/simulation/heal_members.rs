//! Membership changes in a healed cluster, which must complete (V6).
//!
//! Invariant: a change is requested only if enough stores are left to complete it.

use raft_core::{ClusterId, Member, NodeId, Span};

use super::heal::Electorate;
use super::run::Run;
use crate::judge::Invariant;
use crate::order::Order;
use crate::workload::Workload;

impl<W: Workload> Run<'_, W> {
    /// Checks that membership changes and a leadership transfer complete in a healed cluster (V6).
    pub(super) fn change_something(&mut self) {
        let ordered = self.plan.has_orders();
        if ordered {
            // The last command may have removed the leader.
            self.wait(8, Self::has_converged);
            self.replace_emptied();
            self.add_newcomer();
        }
        let Some(Electorate { voters, others, .. }) = self.electorate().filter(|_| ordered) else {
            return;
        };
        // Lost voters do not vote any more, so the others must be a majority without them.
        let enough = 2 * others.len() + 1 > voters;
        let follower = others.first().copied();
        let Some(node) = follower.filter(|_| enough && !self.is_over()) else {
            return;
        };
        self.carry_out(Order::Demote { node });
        self.carry_out(Order::Promote { node });
        self.carry_out(Order::Transfer { to: None });
        self.tell_outsiders();
    }

    /// Checks that an unattached node becomes a voter, however long the snapshot transfer takes.
    fn add_newcomer(&mut self) {
        let newcomer = self.plan.newcomer();
        let waits = |node: &NodeId| {
            let status = self.cluster.world.status(*node);
            status.is_some_and(|status| status.identity.cluster == ClusterId::NONE)
        };
        if let Some(node) = newcomer.filter(waits)
            && !self.is_over()
        {
            self.carry_out(Order::Add { node });
        }
    }

    /// Replaces voters whose stores were emptied with new members on the same nodes.
    fn replace_emptied(&mut self) {
        let Some(leader) = self.cluster.leader() else {
            return;
        };
        let mut dead = self.voters_of(leader);
        dead.retain(|voter| !self.takes_part(*voter));
        for Member { node, .. } in dead {
            // A node that left to run alone too late stays a cluster of its own.
            let elsewhere = self.lost.contains(&node) || self.is_stranger(node);
            if !elsewhere && !self.is_over() {
                self.carry_out(Order::Replace {
                    old: node,
                    new: node,
                });
            }
        }
    }

    /// Checks that removed nodes know about their removal, or are notified (V6).
    fn tell_outsiders(&mut self) {
        let told = self.wait(8, |run| run.uninformed().is_none());
        if !told && let Some(node) = self.uninformed() {
            let text = format!("node {node} was removed, but not notified");
            self.report(Invariant::MembershipChanges, &text);
        }
    }

    /// Returns a removed node that still considers itself a member.
    fn uninformed(&self) -> Option<NodeId> {
        let world = &self.cluster.world;
        let leader = world.leader().and_then(|(node, _)| world.status(node))?;
        let mut nodes = world.nodes().filter(|node| !self.is_stranger(*node));
        nodes.find(|node| {
            let Some(status) = world.status(*node) else {
                return false;
            };
            let member = status.identity.member;
            let alerted = world.removed.contains(node);
            let believes = status.configuration.contains(member);
            believes && !leader.configuration.contains(member) && !alerted
        })
    }

    /// Repeats a command until it succeeds. It may come too early, or during another change.
    pub(super) fn carry_out(&mut self, order: Order) {
        if let Some(joiner) = order.joins() {
            self.upgrade_joiner(joiner);
        }
        let mut given = Vec::new();
        let pause = Span(self.longest_timeout().0 / 4);
        let mut next = self.cluster.now();
        let end = self.cluster.now() + self.patience();
        let carried_out = self.run_until(end, |run| {
            let world = &run.cluster.world;
            let done = world.carried_out.is_some_and(|done| given.contains(&done));
            // The reply may have been lost, so check the result.
            if done || (!given.is_empty() && run.is_as_ordered(order)) {
                return run.has_converged();
            }
            if world.orders.is_empty() && run.cluster.now() >= next {
                next = run.cluster.now() + pause;
                let leader = run.cluster.leader().unwrap_or(NodeId(1));
                given.push(run.cluster.order(leader, order));
            }
            false
        });
        if !carried_out && !self.is_over() {
            let text = format!("a healed cluster does not complete a command: {order}");
            self.report(Invariant::MembershipChanges, &text);
        }
    }

    /// Whether the membership is as requested.
    fn is_as_ordered(&self, order: Order) -> bool {
        let world = &self.cluster.world;
        let Some((leader, _)) = world.leader() else {
            return false;
        };
        let Some(configuration) = world.status(leader).map(|status| status.configuration) else {
            return false;
        };
        let member = |node| world.server(node).member;
        match order {
            Order::Add { node } | Order::AddAtOnce { node } | Order::Promote { node } => {
                configuration.is_voter(member(node))
            }
            Order::Replace { old, new } => {
                configuration.is_voter(member(new))
                    && (old == new || !configuration.contains(member(old)))
            }
            Order::Learner { node } | Order::Demote { node } => {
                configuration.learners.contains(&member(node))
            }
            Order::Remove { node } | Order::RemoveAtOnce { node } => {
                !configuration.contains(member(node))
            }
            Order::Agree { version } => self.is_agreed(version),
            Order::Transfer { .. }
            | Order::StepDown
            | Order::Reset
            | Order::Solo
            | Order::Install { .. } => false,
        }
    }
}
