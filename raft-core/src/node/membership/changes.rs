//! Changes of membership, by joint consensus or one voter at a time (dissertation, chapter 4).
//!
//! A configuration takes effect when its entry is appended, committed or not, until the entry is
//! truncated (S25). A change appends several of them: the old one with the new voters as learners,
//! the joint one, and the new one. If the new voters do not catch up, or `voter_probe` fails, the
//! old one is appended again. At most one of them is uncommitted at any time (S26). The leader ends
//! a joint phase automatically, even if an earlier leader began it (S28).
//!
//! Invariant: every majority of a new configuration overlaps with every majority of the one before
//! it. The two have the same voters, or voters that differ by one (§4.1), or one of them is the
//! joint configuration of both.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::action::{Action, Observation, TransferRefusal};
use crate::codec::extension::Readiness;
use crate::entry::Payload;
use crate::log::raft_log::RaftLog;
use crate::membership::change::{ChangeRefusal, ChangeWay, MemberChange, MembershipChange};
use crate::membership::configuration::Configuration;
use crate::membership::versions::Versions;
use crate::message::{ControlOutcome, Session};
use crate::node::health::readiness::ask_for_readiness;
use crate::node::peers::Progress;
use crate::node::requests::outgoing::Kind;
use crate::node::requests::table::Ticket;
use crate::node::{Node, Role};
use crate::primitives::{EntryId, Index, Member, NodeId};

use super::catch_up::CatchUp;
use super::departures::LINGER_TIMEOUTS;
use super::inquiry::Inquiry;
use super::upgrade::Survey;
use super::voter_probe::ProbeOutcome;

/// A membership change or an agreement on versions in progress.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Change {
    /// The requester; `None` for a change that an earlier leader began.
    pub(in crate::node) asker: Option<Ticket>,
    pub(super) stage: Stage,
}

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) enum Stage {
    /// New voters receive the log as learners.
    CatchUp(CatchUp),
    /// The joint configuration was appended.
    Joint,
    /// The final configuration of the change was appended.
    Last,
    /// The change has failed because of this node. It is refused once this earlier configuration is
    /// committed again.
    GivenUp(Arc<Configuration>, NodeId),
    /// All members are asked for the versions that they know.
    Survey(Survey),
    /// The agreement on these versions was appended.
    Agreement(EntryId, Versions),
}

impl Change {
    /// Returns the change with which a new leader ends a joint phase, once it knows that the phase
    /// is committed (S28).
    pub(in crate::node) fn inherited(configuration: &Configuration) -> Option<Box<Self>> {
        let stage = Stage::Joint;
        configuration
            .is_joint()
            .then(|| Box::new(Self { asker: None, stage }))
    }

    pub(in crate::node) const fn survey_mut(&mut self) -> Option<&mut Survey> {
        let Stage::Survey(survey) = &mut self.stage else {
            return None;
        };
        Some(survey)
    }

    pub(in crate::node) const fn inquiry_mut(&mut self) -> Option<&mut Inquiry> {
        let Stage::CatchUp(catch_up) = &mut self.stage else {
            return None;
        };
        catch_up.inquiry_mut()
    }

    /// Returns whether this is an agreement whose entry lies above the commit index.
    fn awaits_commit(&self, commit_index: Index) -> bool {
        matches!(self.stage, Stage::Agreement(id, _) if id.index > commit_index)
    }
}

impl Role {
    /// Returns the change that a leader is carrying out.
    pub(in crate::node) fn change(&self) -> Option<&Change> {
        self.as_leader()?.change.as_deref()
    }

    /// Returns the configuration to which the change in progress leads. While new voters catch up,
    /// only the leader knows it.
    pub(in crate::node) fn change_goal<'a>(
        &'a self,
        log: &'a RaftLog,
    ) -> Option<&'a Configuration> {
        if let Some(change) = self.change()
            && let Stage::CatchUp(catch_up) = &change.stage
        {
            return Some(catch_up.goal());
        }
        let latest = log.configuration();
        (latest.is_joint() || !log.is_configuration_committed()).then_some(latest)
    }
}

impl Node {
    /// Puts the latest configuration into effect.
    pub(in crate::node) fn configuration_changed(&mut self) {
        self.is_known_voter = false;
        let configuration = self.log.configuration().clone();
        let role = &*self.role;
        self.boots.retain(|member, _| {
            let leaving = matches!(role, Role::Leader(leader) if leader.peers.contains(member));
            leaving || configuration.contains(member)
        });
        self.refresh_peers();
        // A transfer ends if its target was removed or demoted (S34).
        if self
            .role
            .transfer_target()
            .is_some_and(|target| !configuration.voters.contains(&target))
        {
            self.abort_transfer(TransferRefusal::Removed);
        }
        if matches!(*self.role, Role::Follower(_)) && !configuration.contains(self.me()) {
            // Leaders reply only to members, so these requests end without waiting for their
            // deadlines. Control requests may still get a reply, because one of them may have made
            // this very change.
            self.abandon_forwarded(&[Kind::Proposals]);
            let later = self.hard_state.term.next();
            let timeout = self.options.election_timeout.times(LINGER_TIMEOUTS);
            self.shorten(Kind::Control, later, timeout);
        }
        self.outbox
            .push(Action::Observed(Observation::Configuration {
                id: self.log.configurations.latest_id(),
                configuration,
            }));
    }

    /// Updates the leader's view of its peers: the other members of the latest configuration and,
    /// for a limited time, the members that it removed.
    pub(in crate::node) fn refresh_peers(&mut self) {
        let me = self.me();
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        let configuration = self.log.configuration();
        leader.stays_voter = configuration.voters.contains(&me);
        leader.has_only_voters = leader.stays_voter
            && configuration.outgoing.is_empty()
            && configuration.learners.is_empty();
        let until = self.now + self.options.election_timeout.times(LINGER_TIMEOUTS);
        leader
            .departures
            .update(&mut leader.peers, &self.log, until);
        let session = Session {
            term: self.hard_state.term,
            added: self.log.configurations.latest_index(),
            counter: 0,
        };
        for member in configuration.members() {
            if member != me {
                let progress = Progress::new(session, self.log.last().index.next(), self.now);
                leader.peers.get_or_insert(member, progress);
            }
        }
        leader.successors.retain(configuration);
        self.count_full_disks();
    }

    /// Starts a requested change: the new voters become learners.
    pub(in crate::node) fn begin_change(
        &mut self,
        asker: Ticket,
        change: &MembershipChange,
        newcomers: &[(Member, Versions)],
    ) {
        let asker = Some(asker);
        // New voters may take hours to catch up, and that is when an operator ends a wait for
        // them. Their change ends as at a failover: they stay learners, and it can be repeated.
        if *change == MembershipChange::new([MemberChange::AwaitVoters { voters: 0 }])
            && self.log.configuration().awaited_voters > 0
            && self.log.is_configuration_committed()
            && let Some(leader) = self.role.as_leader_mut()
        {
            leader
                .change
                .take_if(|change| matches!(change.stage, Stage::CatchUp(_)));
        }
        let old = self.log.configuration().clone();
        let new = match self.plan_change(change, newcomers) {
            Ok(new) if new != *old => new,
            Ok(_) => {
                let id = self.log.configurations.latest_id();
                return self.finish_control(asker, ControlOutcome::Changed(id));
            }
            Err(outcome) => return self.finish_control(asker, outcome),
        };
        let learning = with_learners(&old, &new);
        if learning != *old {
            self.append_configuration(learning);
        }
        // The first round includes this configuration, so that the new voters know that they are
        // members when the change is done.
        let catch_up = CatchUp::new(old, new, change.way, self.now, self.log.last().index);
        self.set_change(asker, Stage::CatchUp(catch_up));
    }

    /// Checks that no other change is in progress, and that this leader knows what is committed.
    pub(super) fn check_change(&self) -> Result<(), ControlOutcome> {
        let refused = ControlOutcome::ChangeRefused;
        let Some(leader) = self.role.as_leader() else {
            return Err(ControlOutcome::NotLeader);
        };
        if self.role.hands_over() {
            return Err(ControlOutcome::Busy);
        }
        // Until an entry of its own term is committed, the leader cannot rule out another change
        // (S26). For a node that has just become a cluster of one, this is its configuration.
        if self.log.term(self.log.commit_index) != Some(self.hard_state.term) {
            return Err(refused(ChangeRefusal::TooEarly));
        }
        let uncommitted = !self.log.is_configuration_committed();
        let busy = leader.change.is_some() || uncommitted || self.log.configuration().is_joint();
        if busy {
            return Err(refused(ChangeRefusal::InProgress));
        }
        Ok(())
    }

    /// Returns the configuration that a change leads to, or why it is refused.
    fn plan_change(
        &self,
        change: &MembershipChange,
        newcomers: &[(Member, Versions)],
    ) -> Result<Configuration, ControlOutcome> {
        self.check_change()?;
        let refused = ControlOutcome::ChangeRefused;
        let latest = self.log.configurations.latest_id();
        let old = self.log.configuration();
        if change.expect.is_some_and(|expected| expected != latest) {
            return Err(refused(ChangeRefusal::Stale { found: latest }));
        }
        let new = old.changed(&change.changes).map_err(refused)?;
        let upgrade = &self.cold.upgrade;
        let agreed = self
            .has_applied_inherited()
            .then(|| self.latest_agreement());
        upgrade
            .check_newcomers(old, &new, newcomers, agreed)
            .map_err(refused)?;
        let voters = old.voters_changed(&new);
        if change.way == ChangeWay::Single && voters > 1 {
            return Err(refused(ChangeRefusal::NotSingle { voters }));
        }
        Ok(new)
    }

    /// Appends a configuration. No quota applies, or a change could not complete (S29).
    pub(super) fn append_configuration(&mut self, configuration: Configuration) {
        self.append_own(Payload::Configuration(Arc::new(configuration)));
    }

    /// Advances the change in progress, if possible, and returns whether it did.
    pub(in crate::node) fn drive_change(&mut self) -> bool {
        let Some(leader) = self.role.as_leader_mut() else {
            return false;
        };
        let latest = self.log.configurations.latest_id();
        let committed = self.log.commit_index;
        // Only one configuration may be uncommitted, and none is appended before the commit index
        // is known. Nothing is appended during a leadership transfer.
        let waits =
            latest.index > committed || committed < leader.noop || leader.transfer.is_some();
        let Some(change) = leader
            .change
            .take_if(|change| !waits && !change.awaits_commit(committed))
        else {
            return false;
        };
        let Change { asker, stage } = *change;
        match stage {
            Stage::CatchUp(catch_up) => return self.drive_catch_up(asker, catch_up),
            Stage::Survey(survey) => return self.drive_survey(asker, survey),
            Stage::Agreement(id, versions) => {
                self.note_agreement(versions);
                // Followers refuse the new commands until they have applied the agreement.
                self.on_commit_awaited(self.me());
                self.finish_control(asker, ControlOutcome::Changed(id));
            }
            Stage::Joint => {
                self.append_configuration(self.log.configuration().left());
                self.set_change(asker, Stage::Last);
            }
            Stage::Last => self.finish_control(asker, ControlOutcome::Changed(latest)),
            Stage::GivenUp(old, node) => self.revert_change(asker, old, node),
        }
        true
    }

    /// Continues the change in this stage, and restarts the timeout of its requester. New voters
    /// may take long to catch up: every drain continues that stage. If a configuration is not
    /// committed in time, the outcome is reported as unknown.
    pub(super) fn set_change(&mut self, asker: Option<Ticket>, stage: Stage) {
        if let Some(asker) = asker {
            self.renew(asker);
        }
        if let Some(leader) = self.role.as_leader_mut() {
            leader.change = Some(Box::new(Change { asker, stage }));
        }
    }

    /// Promotes the new voters once they have caught up, or reverts the change if one does not.
    #[cold]
    fn drive_catch_up(&mut self, asker: Option<Ticket>, mut catch_up: CatchUp) -> bool {
        let Some(view) = self.leader_view() else {
            return false;
        };
        let committed = catch_up.committed_before(view);
        let readiness = Readiness::for_change(self, committed);
        match catch_up.advance(view, self.disk_health(), readiness) {
            ProbeOutcome::Passed => {
                let next = catch_up.into_next(self.log.configuration());
                let stage = if next.is_joint() {
                    Stage::Joint
                } else {
                    Stage::Last
                };
                self.append_configuration(next);
                self.set_change(asker, stage);
                return true;
            }
            ProbeOutcome::Failed(node) => {
                self.revert_change(asker, catch_up.into_old(), node);
                return true;
            }
            ProbeOutcome::NeedsProbe => {
                self.append_own(Payload::Noop);
                if let Some(view) = self.leader_view() {
                    catch_up.note_probe(view);
                }
            }
            ProbeOutcome::Pending => {}
        }

        let view = self.leader_view();
        let due = view.map_or_else(Vec::new, |view| catch_up.take_due_questions(view));
        ask_for_readiness(self, due, committed, catch_up.old());
        self.set_change(asker, Stage::CatchUp(catch_up));
        false
    }

    /// Removes the members that a failed change has added. Reports the failure once that is
    /// committed.
    #[cold]
    fn revert_change(&mut self, asker: Option<Ticket>, old: Arc<Configuration>, node: NodeId) {
        if *self.log.configuration() == old {
            let refusal = ChangeRefusal::NotCaughtUp(node);
            self.finish_control(asker, ControlOutcome::ChangeRefused(refusal));
        } else {
            self.append_configuration((*old).clone());
            self.set_change(asker, Stage::GivenUp(old, node));
        }
    }
}

/// Returns the `old` configuration with the new voters of the `new` one as learners.
fn with_learners(old: &Configuration, new: &Configuration) -> Configuration {
    let mut learning = old.clone();
    for joiner in new.voters.difference(&old.voters) {
        learning.learners.insert(*joiner);
        if let Some(address) = new.addresses.get(joiner) {
            learning.addresses.insert(*joiner, address.clone());
        }
    }
    learning
}
