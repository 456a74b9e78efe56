//! The end of a run: faults stop, all nodes get the same list, and the cluster has to complete.
//!
//! An operator acts only where the lists allow no automatic step.

use raft_core::replica::{Admin, FormationWait};
use raft_core::{ClusterId, Configuration, Member, NodeId, RoleKind, Span, Status};

use super::world::{Machine, World};
use super::{Outcome, Rule, seconds};

/// Longer than the longest pause after a failed change, for each of two lost disks.
const HEAL_SECONDS: u64 = 200;
/// The time after which the lists and answers from before are outdated.
const SETTLE_SECONDS: u64 = 8;

impl Machine {
    pub(super) fn status(&self) -> Option<Status<'_>> {
        Some(self.server.as_ref()?.replica.status())
    }

    pub(super) fn waiting_for(&self) -> Option<&FormationWait> {
        let server = self.server.as_ref()?;
        server.formation.waiting_for(&server.replica.status())
    }
}

impl World {
    pub(super) fn heal(&mut self) -> Outcome {
        self.end_faults();
        let mut outcome = Outcome::Formed;
        for second in 0..HEAL_SECONDS {
            self.run_for(seconds(1));
            if self.checker.has_failed() {
                return outcome;
            }
            if let Some(leader) = self.leader_of_complete_cluster() {
                self.check_writes(leader);
                let is_replaced = outcome == Outcome::Formed && self.has_replaced;
                return if is_replaced {
                    Outcome::Replaced
                } else {
                    outcome
                };
            }
            if second >= SETTLE_SECONDS {
                if let Some(loss) = self.loss_of_majority() {
                    if self.plan.waits_for_ready {
                        let text = "disks were lost only while all were ready".to_string();
                        self.checker.fail(Rule::ReadyIsSafe, text);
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
        for machine in &self.machines {
            let server = machine.server.as_ref();
            let troubles = server.map(|server| server.troubles(self.now));
            let members = machine.status().map(|status| status.configuration);
            let wait = machine.waiting_for();
            text += &format!(
                "\n{:?}: {members:?}, {troubles:?}, {wait:?}",
                machine.member
            );
        }
        self.checker.fail(Rule::Completes, text);
    }

    pub(super) fn run_for(&mut self, span: Span) {
        let until = self.now + span;
        while self.now < until {
            self.step();
        }
    }

    pub(super) fn has_store(&self, member: Member) -> bool {
        self.machines.iter().any(|machine| machine.member == member)
    }

    fn end_faults(&mut self) {
        self.has_faults = false;
        let all: Vec<NodeId> = self.plan.nodes().collect();
        for at in 0..self.machines.len() {
            self.machines[at].disk.turn_off_after(u64::MAX);
            if self.machines[at].listed != all {
                self.crash(at);
            }
            self.machines[at].start_at = self.now;
            self.machines[at].cut_until = self.now;
        }
    }

    /// Returns the leader, if the listed nodes are its voters, and all of them know that.
    fn leader_of_complete_cluster(&self) -> Option<usize> {
        // A leader that removes itself takes no further write.
        let leads = |machine: &Machine| {
            machine.status().is_some_and(|status| {
                status.role == RoleKind::Leader && status.configuration.is_voter(machine.member)
            })
        };
        let leader = self.machines.iter().position(leads)?;
        let status = self.machines[leader].status()?;
        let configuration = status.configuration;
        let detached = self.detaching.map(|(_, node)| node);
        let is_out = |machine: &&Machine| {
            Some(machine.member.node) == detached
                && configuration.member_of(machine.member.node).is_none()
        };
        let expected: Vec<&Machine> = self
            .machines
            .iter()
            .filter(|machine| !is_out(machine))
            .collect();
        let is_in_place = |machine: &&Machine| {
            configuration.voters.contains(&machine.member)
                && configuration.addresses.get(&machine.member) == Some(&machine.address)
                && machine
                    .status()
                    .is_some_and(|own| own.last_applied >= status.configured.index)
        };
        let is_complete = configuration.members().len() == expected.len()
            && status.change_to.is_none()
            && expected.iter().all(is_in_place);
        is_complete.then_some(leader)
    }

    /// Checks that the cluster takes a further write, and that its voters have all of them.
    fn check_writes(&mut self, leader: usize) {
        let voters = self.machines[leader]
            .status()
            .map(|status| status.configuration.voters.clone());
        let voters = voters.expect("the leader runs");
        let before = self.checker.acknowledged.len();
        let until = self.now + seconds(10);
        while self.now < until {
            if self.checker.acknowledged.len() == before {
                self.write(leader);
            }
            self.step();
            let acknowledged = &self.checker.acknowledged;
            let has_all = |machine: &Machine| {
                let server = machine.server.as_ref();
                server.is_some_and(|server| {
                    acknowledged.is_subset(&server.replica.unchecked_machine().0)
                })
            };
            let mut members = self
                .machines
                .iter()
                .filter(|machine| voters.contains(&machine.member));
            if acknowledged.len() > before && members.all(has_all) {
                return;
            }
        }
        let text = "a voter lacks an acknowledged write, or a new one fails".to_string();
        self.checker.fail(Rule::KeepsWrites, text);
    }

    /// Returns the reason why the nodes are right to wait: a cluster has existed, and too many of
    /// its voters have lost their disks. Every store that exists counts, whatever it has stored.
    fn loss_of_majority(&self) -> Option<Outcome> {
        self.checker.cluster?;
        let first = Configuration::of_voters(self.checker.first_voters.iter().copied());
        let statuses = self.machines.iter().filter_map(Machine::status);
        let members: Vec<Status<'_>> = statuses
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
        for at in 0..self.machines.len() {
            let is_interrupted = matches!(
                self.machines[at].waiting_for(),
                Some(FormationWait::Interrupted(_))
            );
            if is_interrupted && self.lost_disks > 0 && self.checker.cluster.is_none() {
                self.init(at);
                return Outcome::CreatedByOperator;
            }
        }
        if self.plan.replaces_lost {
            return Outcome::Formed;
        }
        for at in 0..self.machines.len() {
            if self.replace(at) {
                return Outcome::ReplacedByOperator;
            }
        }
        Outcome::Formed
    }

    /// Requests the replacement of a node at any other one that knows an earlier store of it.
    fn replace(&mut self, lost: usize) -> bool {
        let member = self.machines[lost].member;
        let at = self.draw_machine();
        let Some(status) = self.machines[at].status() else {
            return false;
        };
        let old = status.configuration.member_of(member.node);
        if old.is_none_or(|old| old == member || !status.configuration.is_voter(old)) {
            return false;
        }
        let change = Admin::replacement(&status, member, self.machines[lost].address.clone());
        self.request_change(at, change.expect("the node is a member"));
        true
    }
}
