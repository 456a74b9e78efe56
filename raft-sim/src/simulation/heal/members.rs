//! Membership changes in a healed cluster, which must complete (V6).
//!
//! Invariant: a change is requested only if enough stores are left to complete it.

use raft_core::replica::Admin;
use raft_core::{ClusterId, Member, NodeId, Span};

use super::Electorate;
use crate::draw::Draw;
use crate::events::order::AdminCommand;
use crate::judge::Invariant;
use crate::simulation::run::Run;
use crate::workload::machine::Machine;

impl<S: Machine + 'static> Run<S> {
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
        self.carry_out(AdminCommand::Demote { node });
        self.carry_out(AdminCommand::Promote { node });
        self.carry_out(AdminCommand::Transfer { to: None });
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
            self.carry_out(AdminCommand::Add { node });
        }
    }

    /// Removes a voter, and attaches it again through another node while leaders fail at random moments. One command must
    /// be enough (V6), and must not undo the work of a second operator.
    pub(super) fn attach_despite_failovers(&mut self, node: NodeId, draw: &mut Draw) {
        self.carry_out(AdminCommand::Remove { node });
        let may_reset = |run: &mut Self| {
            let status = run.cluster.world.status(node);
            status.is_some_and(|status| Admin::check_reset(&status).is_ok())
        };
        if draw.percent(50) && self.wait(8, may_reset) && self.reset(node) {
            self.wait(2, |_| false);
        }
        let Some(Electorate { others, .. }) = self.electorate() else {
            return;
        };
        let is_free = self.cluster.is_running(node) && self.cluster.world.group.orders.is_empty();
        let Some(&asked) = others.first().filter(|_| is_free && !self.is_over()) else {
            return;
        };
        self.hit("attach");
        if draw.percent(30) {
            self.restart_leader(asked);
            let end = self.cluster.now() + Span(draw.below(self.longest_timeout().0));
            self.run_until(end, |_| false);
        }
        let before = self.cluster.status(asked).configured;
        let request = self.cluster.order(asked, AdminCommand::Attach { node });
        for _ in 0..draw.below(3) {
            // Each step of the change adds at least one entry.
            let step = self.cluster.status(asked).last.index.0 + draw.below(4);
            self.wait(4, |run| run.cluster.status(asked).last.index.0 >= step);
            self.restart_leader(asked);
        }
        let tries_demotion = draw.percent(30);
        let demoted = tries_demotion && self.demote_once_it_votes(node);
        let end = self.cluster.now() + self.patience() + self.patience();
        self.run_until(end, |run| {
            !run.cluster.world.group.orders.contains_key(&request)
        });
        let is_done = self.cluster.world.group.carried_out == Some(request);
        self.wait(8, Self::has_converged);
        // A node with small windows can be too slow for the few rounds that some plans allow. The
        // operator is told so, and a repetition continues with the learner.
        let is_given_up = self.cluster.world.group.given_up == Some(request);
        if self.is_over() {
            return;
        }
        // A demotion whose outcome is not known may have followed a successful attachment.
        let may_be_demoted = demoted || (tries_demotion && is_done);
        if self.cluster.world.group.orders.contains_key(&request) {
            self.report(Invariant::OutcomesInTime, "an attachment has no outcome");
        } else if demoted && self.is_as_ordered(AdminCommand::Attach { node }) {
            let text = "an attachment reverts a later demotion";
            self.report(Invariant::MembershipChanges, text);
        } else if !demoted && !is_done && self.cluster.status(asked).configured == before {
            let text = "an attachment does not wait for the next leader";
            self.report(Invariant::MembershipChanges, text);
        } else if !may_be_demoted
            && !is_given_up
            && self.is_as_ordered(AdminCommand::Learner { node })
        {
            let text = "an attachment leaves a learner behind";
            self.report(Invariant::MembershipChanges, text);
        }
    }

    /// Kills the leader and starts it again, unless it is this node.
    fn restart_leader(&mut self, spared: NodeId) {
        if let Some(leader) = self.cluster.leader().filter(|leader| *leader != spared) {
            self.cluster.kill(leader);
            self.start(leader);
        }
    }

    /// Demotes a node as soon as it is a voter. Returns whether that has succeeded.
    fn demote_once_it_votes(&mut self, node: NodeId) -> bool {
        self.wait(8, |run| {
            run.is_as_ordered(AdminCommand::Add { node }) && run.leader_has_committed_all()
        });
        let Some(leader) = self.cluster.leader() else {
            return false;
        };
        let request = self.cluster.order(leader, AdminCommand::Demote { node });
        self.wait(8, |run| {
            run.cluster.world.group.carried_out == Some(request)
        })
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
            let elsewhere = self.is_lost(node) || self.is_stranger(node);
            if !elsewhere && !self.is_over() {
                self.carry_out(AdminCommand::Replace {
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
        let leader = self.leader_status()?;
        let mut nodes = world.nodes().filter(|node| !self.is_stranger(*node));
        nodes.find(|node| {
            let Some(status) = world.status(*node) else {
                return false;
            };
            let member = status.identity.member;
            let alerted = world.group.removed.contains(node);
            let believes = status.configuration.contains(member);
            believes && !leader.configuration.contains(member) && !alerted
        })
    }

    /// Repeats a command until it succeeds. It may come too early, or during another change.
    pub(in crate::simulation) fn carry_out(&mut self, order: AdminCommand) {
        if let Some(joiner) = order.joins() {
            self.upgrade_joiner(joiner);
        }
        let mut given = Vec::new();
        let pause = Span(self.longest_timeout().0 / 4);
        let mut next = self.cluster.now();
        let carried_out = self.patiently(|run| {
            let world = &run.cluster.world;
            let done = world
                .group
                .carried_out
                .is_some_and(|done| given.contains(&done));
            // The reply may have been lost, so check the result.
            if done || (!given.is_empty() && run.is_as_ordered(order)) {
                return run.has_converged();
            }
            if world.group.orders.is_empty() && run.cluster.now() >= next {
                next = run.cluster.now() + pause;
                let leader = run.cluster.leader().unwrap_or(NodeId(1));
                given.push(run.cluster.order(leader, order));
            }
            false
        });
        let text = format!("a healed cluster does not complete a command: {order}");
        self.require(carried_out, Invariant::MembershipChanges, &text);
    }

    /// Whether the membership is as requested.
    fn is_as_ordered(&self, order: AdminCommand) -> bool {
        let Some(configuration) = self.leader_status().map(|status| status.configuration) else {
            return false;
        };
        let member = |node| self.cluster.world.server(node).member;
        match order {
            AdminCommand::Add { node }
            | AdminCommand::Attach { node }
            | AdminCommand::AddAtOnce { node }
            | AdminCommand::Promote { node } => configuration.is_voter(member(node)),
            AdminCommand::Replace { old, new } => {
                configuration.is_voter(member(new))
                    && (old == new || !configuration.contains(member(old)))
            }
            AdminCommand::Learner { node } | AdminCommand::Demote { node } => {
                configuration.learners.contains(&member(node))
            }
            AdminCommand::Remove { node } | AdminCommand::RemoveAtOnce { node } => {
                !configuration.contains(member(node))
            }
            AdminCommand::Agree { version } => self.is_agreed(version),
            AdminCommand::Transfer { .. }
            | AdminCommand::StepDown
            | AdminCommand::Reset
            | AdminCommand::Solo
            | AdminCommand::Install { .. } => false,
        }
    }
}
