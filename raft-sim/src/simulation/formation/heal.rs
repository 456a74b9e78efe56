//! The end of a run: faults stop, all nodes get the same list, and the cluster has to complete.
//!
//! An operator acts only where the lists allow no automatic step.

use raft_core::engine::AdminRequest;
use raft_core::replica::FormationWait;
use raft_core::{ClusterId, Configuration, Member, NodeId, RoleKind, Span, Status};

use super::operator::PAUSE_TIMEOUTS;
use super::{Formation, Outcome};
use crate::judge::Invariant;

/// Longer than the longest pause after a failed change, for each of two lost disks.
const HEAL_TIMEOUTS: u64 = 800;
/// The election timeouts after which the lists and answers from before are outdated.
const SETTLE_TIMEOUTS: u64 = 32;

impl Formation {
    pub(super) fn heal(&mut self) -> Outcome {
        self.end_faults();
        let begun = self.run.cluster.now();
        let mut outcome = Outcome::Formed;
        // Each node may have to receive the state, one after the other.
        let transfers = self.run.patience().times(self.list_length as u64);
        while self.run.cluster.now() < begun + self.timeouts(HEAL_TIMEOUTS) + transfers {
            self.run_for(PAUSE_TIMEOUTS);
            if self.run.is_over() {
                return outcome;
            }
            if let Some(leader) = self.leader_of_complete_cluster() {
                self.check_writes(leader);
                let is_replaced = outcome == Outcome::Formed && self.checker.has_replaced;
                return if is_replaced {
                    Outcome::Replaced
                } else {
                    outcome
                };
            }
            if self.run.cluster.now() >= begun + self.timeouts(SETTLE_TIMEOUTS) {
                if let Some(loss) = self.loss_of_majority() {
                    if self.plan.waits_for_ready {
                        let text = "disks were lost only while all were ready".to_string();
                        self.fail(Invariant::ReadyIsSafe, text);
                    }
                    return loss;
                }
                outcome = outcome.max(self.operate());
            }
        }
        self.fail_to_complete("the cluster");
        outcome
    }

    /// Reports that a goal was not reached in time, with the state of each node.
    pub(super) fn fail_to_complete(&mut self, goal: &str) {
        let mut text = format!("{goal} is not complete");
        for node in self.plan.nodes() {
            let member = self.member(node);
            let members = self.status(node).map(|status| status.configuration);
            let troubles = self.troubles(node);
            let wait = self.waiting_for(node);
            text += &format!("\n{member:?}: {members:?}, {troubles:?}, {wait:?}");
        }
        self.fail(Invariant::FormationCompletes, text);
    }

    pub(super) fn run_for(&mut self, timeouts: u64) {
        let until = self.run.cluster.now() + self.timeouts(timeouts);
        while self.run.cluster.now() < until && !self.run.is_over() {
            self.step();
        }
    }

    fn end_faults(&mut self) {
        self.has_faults = false;
        self.run.cluster.late_letters_percent = 0;
        self.run.cluster.set_disk_lag(self.plan.keeper, Span(0));
        self.run.cluster.world.group.defer_deadlines();
        let nodes: Vec<NodeId> = self.plan.nodes().collect();
        for node in &nodes {
            let listing = self.world().server(*node).listing.as_ref();
            let lacks_nodes = listing.is_some_and(|own| own.peers.iter().count() < nodes.len());
            let disk = self.run.cluster.disk(*node);
            if lacks_nodes || disk.is_off() {
                self.crash(*node);
            }
            disk.turn_off_after(u64::MAX);
        }
        self.run.heal(&nodes);
    }

    /// Returns the leader, if the listed nodes are its voters, and all of them know that.
    fn leader_of_complete_cluster(&self) -> Option<NodeId> {
        // A leader that removes itself takes no further write.
        let status = self.statuses().find(|status| {
            status.role == RoleKind::Leader && status.configuration.is_voter(status.identity.member)
        })?;
        let configuration = status.configuration;
        let detached = self.detaching.map(|(_, node)| node);
        let is_out =
            |node: &NodeId| Some(*node) == detached && configuration.member_of(*node).is_none();
        let expected: Vec<NodeId> = self.plan.nodes().filter(|node| !is_out(node)).collect();
        let is_in_place = |node: &NodeId| {
            let member = self.member(*node);
            let own = self.status(*node);
            configuration.voters.contains(&member)
                && configuration.addresses.get(&member) == self.addresses.get(node)
                && own.is_some_and(|own| own.last_applied >= status.configured.index)
        };
        let is_complete = configuration.members().len() == expected.len()
            && status.change_to.is_none()
            && expected.iter().all(is_in_place);
        is_complete.then_some(status.identity.member.node)
    }

    /// Checks that the cluster takes a further write, and that its voters apply all of them.
    fn check_writes(&mut self, leader: NodeId) {
        let voters = self.run.voters_of(leader);
        let has_written = self.run.commits_something(&[leader]);
        let committed = self.world().group.judge.commit_index();
        let have_all = self.run.patiently(|run| {
            let status = |voter: &Member| run.cluster.world.status(voter.node);
            let mut statuses = voters.iter().map(status);
            statuses.all(|status| status.is_some_and(|own| own.last_applied >= committed))
        });
        let text = "a voter lacks an acknowledged write, or a new one fails";
        self.run
            .require(has_written && have_all, Invariant::CommitsProposals, text);
    }

    /// Returns the reason why the nodes are right to wait: a cluster has existed, and too many of
    /// its voters have lost their disks. Every store that exists counts, whatever it has stored.
    fn loss_of_majority(&self) -> Option<Outcome> {
        self.world().formed()?;
        let first = Configuration::of_voters(self.checker.first_voters.iter().copied());
        let members: Vec<Status<'_>> = self
            .statuses()
            .filter(|status| status.identity.cluster != ClusterId::NONE)
            .collect();
        let latest = members.iter().max_by_key(|status| status.last);
        let configuration = latest.map_or(&first, |status| status.configuration);
        if configuration.reached(|voter| self.has_store(voter)) == Some(true) {
            return None;
        }
        // A node with an earlier configuration may still be elected, and drop the latest one.
        let can_win = |candidate: &Status<'_>| {
            let is_ahead = |voter| {
                let mut ahead = members.iter().filter(|status| status.last > candidate.last);
                ahead.any(|status| status.identity.member == voter)
            };
            let ballot = |voter| self.has_store(voter) && !is_ahead(voter);
            candidate.configuration.is_voter(candidate.identity.member)
                && candidate.configuration.reached(ballot) == Some(true)
        };
        if members.iter().any(can_win) {
            None
        } else if configuration.voters.len() == 1 && !configuration.is_joint() {
            Some(Outcome::OnlyVoterLost)
        } else {
            Some(Outcome::MajorityLost)
        }
    }

    /// Creates the cluster if a node asks for that, or replaces a lost disk.
    fn operate(&mut self) -> Outcome {
        for node in self.plan.nodes() {
            let asks_for_init = match self.waiting_for(node) {
                Some(FormationWait::Interrupted(_)) => self.lost_disks > 0,
                // A node has told of a cluster of `init`, and has lost power before that was durable.
                Some(FormationWait::MissingCluster(_)) => self.plan.has_stray_init,
                Some(_) | None => false,
            };
            if asks_for_init && self.world().formed().is_none() {
                self.init(node);
                return Outcome::CreatedByOperator;
            }
        }
        if !self.plan.replaces_lost && self.plan.nodes().any(|node| self.replace(node)) {
            return Outcome::ReplacedByOperator;
        }
        Outcome::Formed
    }

    /// Requests the replacement of a node at any other one that knows an earlier store of it.
    fn replace(&mut self, node: NodeId) -> bool {
        let asked = self.draw_node();
        let Some(status) = self.status(asked) else {
            return false;
        };
        let old = status.configuration.member_of(node);
        if old.is_none_or(|old| self.has_store(old) || !status.configuration.is_voter(old)) {
            return false;
        }
        let order = AdminRequest::Replace {
            node,
            address: self.addresses[&node].clone(),
            expect: None,
        };
        self.run.cluster.administer(asked, order);
        true
    }
}
