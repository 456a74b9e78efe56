//! Membership: configurations, changes to them, and notification of removed members (dissertation, chapter 4).
//!
//! A configuration takes effect when its entry is appended, committed or not, until the entry is truncated (S25). A
//! change appends several of them: the old one with the new voters as learners, the joint one, and the new one. If the
//! new voters do not catch up, or `voter_probe` fails, the old one is appended again. At most one of them is uncommitted
//! at any time (S26). The leader ends a joint phase automatically, even if an earlier leader began it (S28).
//!
//! Invariant: every majority of a new configuration overlaps with every majority of the one before it. The two have the
//! same voters, or voters that differ by one (§4.1), or one of them is the joint configuration of both.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::action::{Action, Alert, Observation};
use crate::entry::Payload;
use crate::membership::change::{ChangeRefusal, ChangeWay, MembershipChange};
use crate::membership::configuration::Configuration;
use crate::membership::versions::Versions;
use crate::message::{Body, ControlOutcome, DiskHealth, Session};
use crate::node::parts::by_member::ByMember;
use crate::node::parts::progress::Progress;
use crate::node::requests::outgoing::Kind;
use crate::node::requests::table::Ticket;
use crate::node::{Node, Role};
use crate::types::collections::VecMap;
use crate::types::{EntryId, Index, Member, NodeId, Span, Time};

use super::upgrade::Survey;
use super::voter_probe::{ProbeOutcome, VoterProbe};

/// Election timeouts for which a leader notifies a removed member, and for which that member waits for the leader's
/// reply to its control requests.
const LINGER_TIMEOUTS: u64 = 4;

/// A removed member that the leader still notifies. It counts for no majority.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct Departure {
    /// The configuration without this member.
    index: Index,
    /// When the leader stops notifying it.
    until: Time,
}

/// Removed members that the leader still notifies.
pub(in crate::node) type Departures = ByMember<Departure>;

/// A membership change or an agreement on versions in progress.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Change {
    /// The requester; `None` for a change that an earlier leader began.
    pub(in crate::node) asker: Option<Ticket>,
    pub(in crate::node) stage: Stage,
}

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) enum Stage {
    /// New voters receive the log as learners.
    CatchUp(CatchUp),
    /// The joint configuration was appended.
    Joint,
    /// The final configuration of the change was appended.
    Last,
    /// The change has failed because of this node. It is refused once this earlier configuration is committed again.
    GivenUp(Arc<Configuration>, NodeId),
    /// All members are asked for the versions that they know.
    Survey(Survey),
    /// The agreement on these versions was appended.
    Agreement(EntryId, Versions),
}

/// Progress of new voters towards the end of the log, in rounds that get shorter (dissertation §4.2.1).
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct CatchUp {
    /// The configuration before the new voters became learners.
    old: Arc<Configuration>,
    new: Configuration,
    way: ChangeWay,
    rounds: VecMap<Member, CatchUpRound>,
    /// Begins once all of them have caught up.
    check: Option<VoterProbe>,
}

#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
struct CatchUpRound {
    number: u32,
    began: Time,
    /// The end of the leader's log when the round began.
    target: Index,
    /// Last index that the member had at the latest check, and the time of its latest progress in the log or in a
    /// snapshot.
    matched: Index,
    advanced: Time,
    /// Since when the member's disk has been full.
    full_since: Option<Time>,
    /// Whether the member was sent a snapshot, which allows one more round than the limit.
    filled: bool,
    /// Whether a round was short enough.
    done: bool,
}

impl CatchUpRound {
    fn first(now: Time, target: Index) -> Self {
        Self {
            number: 1,
            began: now,
            target,
            advanced: now,
            ..Self::default()
        }
    }

    /// Records the member's progress while the log ends at `last`. A round that takes no longer than an election
    /// timeout leaves so few entries that the member does not delay commits once it votes.
    fn observe(&mut self, now: Time, peer: &Progress, last: Index, short: Span) {
        let matched = peer.match_index;
        if matched > self.matched {
            self.matched = matched;
            self.advanced = now;
        }
        let is_full = peer.disk == DiskHealth::Full;
        self.full_since = is_full.then(|| self.full_since.unwrap_or(now));
        if let Some(offer) = &peer.offer {
            self.advanced = self.advanced.max(offer.fetched);
            self.filled = true;
        }
        if !self.done && matched >= self.target {
            self.done = now - self.began <= short;
            self.number = self.number.saturating_add(1);
            self.began = now;
            self.target = last;
        }
    }
}

impl Node {
    /// Returns the node whose caller requested the change that this leader is carrying out.
    pub(in crate::node) fn change_requested_at(&self) -> Option<NodeId> {
        let change = self.role.as_leader()?.change.as_ref()?;
        Some(self.asked_at(change.asker?))
    }

    /// Returns the configuration to which the change in progress leads. While new voters catch up, only the leader knows
    /// it.
    pub(in crate::node) fn change_leads_to(&self) -> Option<&Configuration> {
        if let Some(leader) = self.role.as_leader()
            && let Some(change) = &leader.change
            && let Stage::CatchUp(catch_up) = &change.stage
        {
            return Some(&catch_up.new);
        }
        let latest = self.log.configuration();
        let is_pending =
            latest.is_joint() || self.log.configurations.latest_index() > self.log.commit_index;
        is_pending.then_some(latest)
    }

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
        self.check_transfer_target();
        if matches!(*self.role, Role::Follower(_)) && !configuration.contains(self.me()) {
            // Leaders reply only to members, so these requests end without waiting for their deadlines. Control
            // requests may still get a reply, because one of them may have made this very change.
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

    /// Persists the commit index once this node's removal as a voter is committed. Otherwise the node would campaign
    /// after a restart.
    #[inline]
    pub(in crate::node) fn remember_removal(&mut self) {
        if self.is_known_voter {
            return;
        }
        self.is_known_voter = self.log.configuration().is_voter(self.me());
        let removed_at = self.log.configurations.latest_index();
        let is_known = self.hard_state.commit >= removed_at || self.log.commit_index < removed_at;
        if !is_known && !self.is_known_voter {
            self.persistence.hard_state_changed();
        }
    }

    /// Updates the leader's view of its peers: the other members of the latest configuration and, for a limited time,
    /// the members that it removed.
    pub(in crate::node) fn refresh_peers(&mut self) {
        let me = self.me();
        let added = self.log.configurations.latest_index();
        let configuration = self.log.configurations.latest().clone();
        let now = self.now;
        let term = self.hard_state.term;
        let until = now + self.options.election_timeout.times(LINGER_TIMEOUTS);
        let next = self.log.last().index.next();
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        leader.stays_voter = configuration.voters.contains(&me);
        leader.has_only_voters = leader.stays_voter
            && configuration.outgoing.is_empty()
            && configuration.learners.is_empty();
        let mut returned = Vec::new();
        for (member, peer) in leader.peers.iter_mut() {
            if configuration.contains(member) {
                if leader.departures.remove(member).is_some() {
                    returned.push(member);
                }
            } else {
                let departure = Departure {
                    index: added,
                    until,
                };
                leader.departures.get_or_insert(member, departure);
                peer.commit_wanted = peer.commit_wanted.max(added);
            }
        }
        // A member that was removed and added again gets a new session, so that late replies of the old one are
        // recognized.
        leader.peers.retain(|member, _| !returned.contains(&member));
        for member in configuration.members() {
            if member == me || leader.peers.contains(member) {
                continue;
            }
            let session = Session {
                term,
                added,
                counter: 0,
            };
            let progress = Progress::new(session, next, now);
            leader.peers.get_or_insert(member, progress);
        }
        leader.successors.retain(&configuration);
        self.count_full_disks();
    }

    /// Drops removed members that know of their removal, or whose time is over.
    pub(in crate::node) fn forget_departed(&mut self) {
        let now = self.now;
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        if leader.departures.is_empty() {
            return;
        }
        let peers = &mut leader.peers;
        leader.departures.retain(|member, departure| {
            let notified = peers.get(member).is_none_or(|peer| {
                peer.match_index >= departure.index && peer.commit_sent >= departure.index
            });
            let stays = !notified && now < departure.until;
            if !stays {
                peers.remove(member);
            }
            stays
        });
    }

    /// Tells a node that asks for votes that it is not a member any more, if the configuration without it is committed.
    /// The node itself may not know that.
    #[cold]
    pub(in crate::node) fn notify_non_member(
        &mut self,
        outsider: Member,
        session: Session,
        last: EntryId,
    ) {
        let configured = self.log.configurations.latest_id();
        let committed = configured.index <= self.log.commit_index;
        // An outsider may have the entry that removes it, and not know that this is committed.
        if committed && last <= self.log.last() && !self.log.configuration().contains(outsider) {
            self.send(outsider, session, Body::NotAMember { configured });
        }
    }

    /// Asks the voters whether this learner is still a member, because it has no leader. A learner does not campaign,
    /// so it would not learn of its removal otherwise.
    pub(in crate::node) fn ask_membership(&mut self) {
        let me = self.me();
        let configuration = self.log.configuration();
        if configuration.is_voter(me) || !configuration.contains(me) {
            return;
        }
        let last = self.log.last();
        for voter in self.other_voters() {
            self.send(voter, Session::default(), Body::AskMembership { last });
        }
    }

    /// Returns the latest configuration without this node that other nodes reported, unless its log has a later one.
    pub(in crate::node) fn removed_by(&self) -> Option<EntryId> {
        self.cold
            .reported_removal
            .as_deref()
            .copied()
            .filter(|removal| self.is_ahead_of_log(*removal))
    }

    /// Returns whether this node's log has neither a later configuration than this committed one, nor its commit.
    fn is_ahead_of_log(&self, committed: EntryId) -> bool {
        let known = self.log.configurations.latest_id();
        committed > known || (committed == known && known.index > self.log.commit_index)
    }

    /// Handles a report that this node is not a member any more. It only raises an alert, because the node's own log
    /// decides.
    #[cold]
    pub(in crate::node) fn on_not_a_member(&mut self, from: Member, configured: EntryId) {
        // Other nodes may know of different changes. Reports of older ones are ignored.
        if self.is_ahead_of_log(configured) && Some(configured) > self.removed_by() {
            self.cold.make_mut().reported_removal = Some(configured.into());
            self.outbox.push(Action::Alert(Alert::Removed {
                by: from,
                configured,
            }));
        }
    }

    /// Returns how long a new voter that replies may make no progress before the change gives up on it.
    fn progress_timeout(&self) -> Span {
        let rounds = self.options.catch_up_rounds as u64;
        let timeout = self.options.catch_up_timeout.times(rounds);
        let part = self.options.time_to_fetch_part();
        Span(timeout.0.saturating_add(part.0))
    }

    /// Starts a requested change.
    pub(in crate::node) fn begin_change(
        &mut self,
        asker: Ticket,
        change: &MembershipChange,
        newcomers: &[(Member, Versions)],
    ) {
        match self.plan_change(change, newcomers) {
            Ok(None) => self.change_done(Some(asker)),
            Ok(Some(new)) => self.start_change(asker, new, change.way),
            Err(outcome) => self.finish_control(Some(asker), outcome),
        }
    }

    /// Checks that no other change is in progress, and that this leader knows what is committed.
    pub(super) fn check_change(&self) -> Result<(), ControlOutcome> {
        let refused = ControlOutcome::ChangeRefused;
        let Some(leader) = self.role.as_leader() else {
            return Err(ControlOutcome::NotLeader);
        };
        if leader.transfer.is_some() || leader.leaving.is_some() {
            return Err(ControlOutcome::Busy);
        }
        // Until an entry of its own term is committed, the leader cannot rule out another change (S26). For a node that
        // has just become a cluster of one, this is its configuration.
        if self.log.term(self.log.commit_index) != Some(self.hard_state.term) {
            return Err(refused(ChangeRefusal::TooEarly));
        }
        let uncommitted = self.log.configurations.latest_index() > self.log.commit_index;
        let busy = leader.change.is_some() || uncommitted || self.log.configuration().is_joint();
        if busy {
            return Err(refused(ChangeRefusal::InProgress));
        }
        Ok(())
    }

    /// Returns the configuration that a change leads to; `None` if it is already in force.
    fn plan_change(
        &self,
        change: &MembershipChange,
        newcomers: &[(Member, Versions)],
    ) -> Result<Option<Configuration>, ControlOutcome> {
        self.check_change()?;
        let refused = ControlOutcome::ChangeRefused;
        let latest = self.log.configurations.latest_id();
        let old = self.log.configuration();
        if change.expect.is_some_and(|expected| expected != latest) {
            return Err(refused(ChangeRefusal::Stale { found: latest }));
        }
        let new = old.changed(&change.changes).map_err(refused)?;
        self.check_newcomers(old, &new, newcomers)
            .map_err(refused)?;
        let voters = old.voters_changed(&new);
        if change.way == ChangeWay::Single && voters > 1 {
            return Err(refused(ChangeRefusal::NotSingle { voters }));
        }
        Ok((new != **old).then_some(new))
    }

    fn start_change(&mut self, asker: Ticket, new: Configuration, way: ChangeWay) {
        let old = self.log.configuration().clone();
        let mut with_learners = (*old).clone();
        let joiners: Vec<Member> = new.voters.difference(&old.voters).copied().collect();
        for joiner in &joiners {
            with_learners.learners.insert(*joiner);
            if let Some(address) = new.addresses.get(joiner) {
                with_learners.addresses.insert(*joiner, address.clone());
            }
        }
        if with_learners != *old {
            self.append_configuration(with_learners);
        }
        // The first round includes this configuration, so that the new voters know that they are members when the change
        // is done.
        let first = CatchUpRound::first(self.now, self.log.last().index);
        let rounds = joiners.into_iter().map(|joiner| (joiner, first));
        let rounds = rounds.collect();
        let stage = Stage::CatchUp(CatchUp {
            old,
            new,
            way,
            rounds,
            check: None,
        });
        self.set_change(Some(asker), stage);
    }

    fn append_configuration(&mut self, configuration: Configuration) {
        self.append_own(Payload::Configuration(Arc::new(configuration)));
    }

    /// Advances the change in progress, if possible, and returns whether it did.
    pub(in crate::node) fn drive_change(&mut self) -> bool {
        let Some(leader) = self.role.as_leader_mut() else {
            return false;
        };
        // Nothing is appended during a leadership transfer.
        if leader.change.is_none() || leader.transfer.is_some() {
            return false;
        }
        let latest = self.log.configurations.latest_index();
        let committed = self.log.commit_index;
        // Only one configuration may be uncommitted, and none is appended before the commit index is known.
        if latest > committed || committed < leader.noop {
            return false;
        }
        let Some(change) = leader.change.take() else {
            return false;
        };
        let Change { asker, stage } = *change;
        match stage {
            Stage::CatchUp(catch_up) => return self.drive_catch_up(asker, catch_up),
            Stage::Survey(survey) => return self.drive_survey(asker, survey),
            Stage::Agreement(id, versions) => return self.drive_agreement(asker, id, versions),
            Stage::Joint => self.leave_joint(asker),
            Stage::Last => self.change_done(asker),
            Stage::GivenUp(old, node) => self.revert_change(asker, old, node),
        }
        true
    }

    /// Continues the change in this stage, and restarts the timeout of its requester. New voters may take long to catch
    /// up: every drain continues that stage. If a configuration is not committed in time, the outcome is reported as
    /// unknown.
    pub(super) fn set_change(&mut self, asker: Option<Ticket>, stage: Stage) {
        if let Some(asker) = asker {
            self.renew(asker);
        }
        self.keep_change(asker, stage);
    }

    /// Continues the change in this stage.
    pub(super) fn keep_change(&mut self, asker: Option<Ticket>, stage: Stage) {
        if let Some(leader) = self.role.as_leader_mut() {
            leader.change = Some(Box::new(Change { asker, stage }));
        }
    }

    /// Takes over a joint phase that an earlier leader began. It ends once this leader knows that it is committed
    /// (S28).
    pub(in crate::node) fn inherit_change(&mut self) {
        if self.log.configuration().is_joint() {
            self.set_change(None, Stage::Joint);
        }
    }

    #[cold]
    /// Appends the final configuration. No quota applies, or the change could not complete (S29).
    fn leave_joint(&mut self, asker: Option<Ticket>) {
        let new = self.log.configuration().left();
        self.append_configuration(new);
        self.set_change(asker, Stage::Last);
    }

    /// Removes the members that a failed change has added. Reports the failure once that is committed.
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

    #[cold]
    /// Promotes the new voters once they have caught up, or reverts the change if one does not.
    /// Until then they are learners, for which no quorum waits (S36).
    fn drive_catch_up(&mut self, asker: Option<Ticket>, mut catch_up: CatchUp) -> bool {
        let now = self.now;
        let last = self.log.last().index;
        let short = self.options.election_timeout;
        for (member, round) in &mut catch_up.rounds {
            if let Some(peer) = self.role.peer(*member) {
                round.observe(now, peer, last, short);
            }
        }
        let checked = if catch_up.rounds.values().all(|round| round.done) {
            self.probe_new_voters(&mut catch_up.check, &catch_up.new)
        } else {
            let late = self.given_up(&catch_up);
            late.map_or(ProbeOutcome::Pending, ProbeOutcome::Failed)
        };
        match checked {
            ProbeOutcome::Passed => self.change_voters(asker, catch_up),
            ProbeOutcome::Failed(node) => self.revert_change(asker, catch_up.old, node),
            ProbeOutcome::Pending => {
                self.set_change(asker, Stage::CatchUp(catch_up));
                return false;
            }
        }
        true
    }

    /// Appends the new configuration, or the joint one that leads to it.
    fn change_voters(&mut self, asker: Option<Ticket>, catch_up: CatchUp) {
        let CatchUp { new, way, .. } = catch_up;
        let present = self.log.configuration().clone();
        let single = way == ChangeWay::Single || present.voters == new.voters;
        if single {
            self.append_configuration(new);
            self.set_change(asker, Stage::Last);
        } else {
            self.append_configuration(present.joint_with(&new));
            self.set_change(asker, Stage::Joint);
        }
    }

    /// Returns the first new voter that does not catch up, because it makes no progress, is too slow, or has a full disk.
    fn given_up(&self, catch_up: &CatchUp) -> Option<NodeId> {
        let now = self.now;
        let options = &self.options;
        let timeout = self.progress_timeout();
        let waiting = catch_up.rounds.iter().filter(|(_, round)| !round.done);
        let mut given_up = waiting.filter(|(member, round)| {
            // A member that fetches a snapshot replies, but its log makes no progress until the snapshot is complete.
            let heard = self.role.peer(**member).map(|peer| peer.last_contact);
            let alive = heard.unwrap_or_default().max(round.advanced);
            // It asks for the same parts of a snapshot again and again, which looks like progress.
            let full = round.full_since;
            full.is_some_and(|since| now >= since + options.catch_up_timeout)
                || now >= alive + options.catch_up_timeout
                || now >= round.advanced + timeout
                || round.number > options.catch_up_rounds + u32::from(round.filled)
        });
        given_up.next().map(|(member, _)| member.node)
    }

    fn change_done(&mut self, asker: Option<Ticket>) {
        let id = self.log.configurations.latest_id();
        self.finish_control(asker, ControlOutcome::Changed(id));
    }

    /// Ends the change when leadership ends. Another leader may finish it, or its entries may be truncated.
    pub(in crate::node) fn end_change(&mut self, change: Option<Box<Change>>) {
        let asker = change.and_then(|change| change.asker);
        self.finish_control(asker, ControlOutcome::Unknown);
    }
}
