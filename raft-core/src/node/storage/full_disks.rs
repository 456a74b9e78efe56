//! Full disks: the requests that a leader refuses because of them, and how every node learns which members have one.
//!
//! A leader learns the state of its peers' disks from their replies to heartbeats. Entries cannot be committed while the
//! disks of too many voters are full, so it refuses proposals until one of them has space again.
//!
//! A member with a full disk also tells the other members, so that each of them can name it, with and without a leader.
//! The message is a reply to no heartbeat: a `HeartbeatReply` without a session. The release 56d1120 ignores it.
//!
//! Queries need a leader that has committed an entry of its term, so a majority must be able to store that leader's whole log.
//! Commands without space must not prevent that. Pre-votes do not count them, and a node drops them if a log without them has won a
//! pre-vote, or if they fill its memory while it has no leader. A leader whose log is too long for the others makes way for a shorter one.
//!
//! Invariant: a report from a member other than its followers only appears in the status of a node, and decides nothing.

use crate::action::{Action, HandOverReason};
use crate::entry::Entry;
use crate::membership::configuration::Configuration;
use crate::message::{Body, DiskHealth, Envelope, Session};
use crate::node::Node;
use crate::node::parts::progress::Progress;
use crate::node::reports::leader_change::{LeaderChangeReason, TransferCause};
use crate::quorum::Tally;
use crate::types::{EntryId, Index, Round, Span, Term, Time};

/// Election timeouts for which a leader does not campaign after it has made way. Nodes with full disks need up to eight for an election,
/// and the next leader may fail in the same way.
const ABSTAINED_TIMEOUTS: u64 = 24;

impl Node {
    /// Handles the report that a write has no space: asks for room, tells the other members, and hands leadership over if that helps.
    pub(in crate::node) fn on_storage_full(&mut self) {
        self.storage_full = true;
        self.make_room();
        self.report_full_disk();
        self.check_fitness();
    }

    /// Handles the report that the disk has space again, and tells the other members if they were told that it was full.
    pub(in crate::node) fn on_storage_available(&mut self) {
        self.storage_full = false;
        let Some(cold) = self.cold.existing_mut() else {
            return;
        };
        cold.applies_from_memory = false;
        let has_reported_full = cold.report_full_at.take().is_some();
        if has_reported_full {
            self.send_disk_report(DiskHealth::Healthy);
        }
    }

    /// Returns whether a follower with a full disk accepts these entries, which follow the entry `previous`.
    #[cold]
    pub(in crate::node) fn accepts_without_space(
        &self,
        previous: EntryId,
        entries: &[Entry],
    ) -> bool {
        let term = self.hard_state.term;
        let last_term = entries.last().map(|entry| entry.id.term);
        let has_first_entry = previous.term < term && last_term == Some(term);
        // A leader's first entry has space in the reserve, however much of other replicas waits.
        if has_first_entry && entries.len() == 1 {
            return true;
        }
        // Other entries wait in memory, so they are taken only if queries need them, and only up to a limit. Queries need the
        // commit of the leader's first entry, and a state machine that goes on without the disk.
        (has_first_entry || self.cold.applies_from_memory) && !self.has_too_much_to_write()
    }

    /// Drops the entries that wait for space and are not known to be committed, as a restart would. This node has
    /// acknowledged none of them. With them, it would elect only a leader whose log no majority can store.
    ///
    /// They may be committed by the others and compacted since, and a snapshot would have no space. So this is done as late as possible.
    pub(in crate::node) fn drop_unstored_entries(&mut self) {
        self.drop_entries_after(self.last_after_drop());
    }

    /// Drops the entries that prevent a vote for a log that ends with `last`, if they have no space.
    pub(in crate::node) fn drop_entries_for(&mut self, last: EntryId) {
        if !self.needs_drop_for(last) {
            return;
        }
        // If the candidate's log is a prefix of this one, only the entries after it have to go.
        let is_prefix = self.log.id(last.index) == Some(last);
        let kept = if is_prefix {
            last
        } else {
            self.last_after_drop()
        };
        self.drop_entries_after(kept);
        self.stop_abstaining();
    }

    /// Truncates the log after `kept`, unless it ends there.
    fn drop_entries_after(&mut self, kept: EntryId) {
        if kept < self.log.last() {
            self.truncate(kept.index.next());
            // Their writes were issued, and may still reach the disk.
            self.persistence.dropped();
        }
    }

    /// Returns the last entry that [`Node::drop_unstored_entries`] would leave.
    pub(crate) fn last_after_drop(&self) -> EntryId {
        if self.storage_full
            && let Some(kept) = self.log.id(self.last_kept())
        {
            return kept;
        }
        self.log.last()
    }

    /// Returns whether only entries without space prevent a vote for a log that ends with `last`.
    pub(in crate::node) fn needs_drop_for(&self, last: EntryId) -> bool {
        self.last_after_drop() <= last && last < self.log.last()
    }

    /// Returns the last entry that may not be dropped: it is durable, committed, or has the latest configuration.
    fn last_kept(&self) -> Index {
        // The configuration of a new cluster exists nowhere else.
        let configured = self.log.configurations.latest_index();
        self.log
            .durable()
            .max(self.log.commit_index)
            .max(configured)
    }

    /// Steps down if too few voters have space for the entries before this leader's first one, and the others can elect a
    /// leader without them. Returns whether it did.
    pub(in crate::node) fn step_down_for_shorter_log(&mut self) -> bool {
        let is_stuck = self.is_first_entry_stuck();
        let Some(leader) = self.role.as_leader_mut() else {
            return false;
        };
        if !is_stuck {
            if let Some(health_issues) = &mut leader.health_issues {
                health_issues.stuck_since = None;
            }
            return false;
        }

        let noop = leader.noop;
        let health_issues = leader.health_issues.get_or_insert_default();
        let since = *health_issues.stuck_since.get_or_insert(self.now);
        // The logs may still find space.
        if self.now < since + self.options.election_timeout {
            return false;
        }

        // A voter that has stored the whole log elects no shorter one.
        let lacks_log = |peer: &Progress| peer.match_index < noop;
        // The others elect it under the latest configuration in their logs.
        let mut shorter_last = self.log.commit_index;
        for peer in leader.peers.values() {
            if lacks_log(peer) {
                shorter_last = shorter_last.max(peer.match_index);
            }
        }
        let (_, configuration) = self.log.configurations.at(shorter_last);
        let can_be_replaced = self.can_be_replaced_by(configuration, lacks_log);

        // Its next term may succeed without the entries that it has not stored itself.
        let can_drop = self.storage_full && self.last_kept().next() < noop;
        if !can_be_replaced && !can_drop {
            return false;
        }

        if can_be_replaced {
            // With the longest log, it would be likely to win again.
            self.abstain();
        }
        let cause = TransferCause::HandOver(HandOverReason::DiskFull);
        self.drop_leader(LeaderChangeReason::Transferred(cause));
        true
    }

    /// Returns whether the peers that answer this leader and meet a condition are a majority without it.
    pub(in crate::node) fn can_be_replaced_by(
        &self,
        configuration: &Configuration,
        condition: impl Fn(&Progress) -> bool,
    ) -> bool {
        let counts = |peer| self.has_answered(peer) && condition(peer);
        let vote = |voter| Some(self.role.peer(voter).is_some_and(counts));
        configuration.tally(vote) == Tally::Won
    }

    /// Leaves the next elections to the other voters.
    pub(in crate::node) fn abstain(&mut self) {
        let pause = self.options.election_timeout.times(ABSTAINED_TIMEOUTS);
        self.cold.make_mut().abstains = (self.now + pause, self.hard_state.term);
    }

    /// Returns whether this node has made way, and no later leader has committed its log or replaced the end of it.
    ///
    /// An entry of a later term is no such sign. Its leader may have the same log, and then the two would take turns for ever.
    pub(in crate::node) fn abstains(&self) -> bool {
        let (until, term) = self.cold.abstains;
        self.now < until && self.log.term(self.log.commit_index) <= Some(term)
    }

    /// Lets a node that has made way campaign again, because it has given up the end of its log for that of another node.
    pub(in crate::node) fn stop_abstaining(&mut self) {
        if let Some(cold) = self.cold.existing_mut() {
            cold.abstains = (Time(0), Term(0));
        }
    }

    /// Returns whether full disks keep this leader from committing its first entry.
    fn is_first_entry_stuck(&self) -> bool {
        let leader = self.role.as_leader();
        let Some(leader) = leader.filter(|leader| self.log.commit_index < leader.noop) else {
            return false;
        };
        // A voter with a full disk counts only if it has stored that entry already.
        let can_store = |member| match self.role.peer(member) {
            Some(peer) => peer.disk != DiskHealth::Full || peer.match_index >= leader.noop,
            None => !self.storage_full || self.log.durable() >= leader.noop,
        };
        self.log
            .configuration()
            .tally(|member| Some(can_store(member)))
            != Tally::Won
    }

    /// Tells the other members that the disk of this node is full, once in each election timeout.
    pub(in crate::node) fn report_full_disk(&mut self) {
        let is_due = self.cold.report_full_at.is_none_or(|at| at <= self.now);
        if self.storage_full && is_due {
            let next = self.now + self.options.election_timeout;
            self.cold.make_mut().report_full_at = Some(next);
            self.send_disk_report(DiskHealth::Full);
        }
    }

    /// Sends the state of this node's disk to all other members but the leader. A node that is no member sends nothing.
    fn send_disk_report(&mut self, disk: DiskHealth) {
        let me = self.me();
        let leader = self.leader();
        let configuration = self.log.configuration().clone();
        if !configuration.contains(me) {
            return;
        }

        // The leader learns it from the replies to its heartbeats.
        let others = configuration.members().into_iter();
        for other in others.filter(|other| *other != me && Some(*other) != leader) {
            let body = Body::HeartbeatReply {
                round: Round(0),
                received: Index(0),
                matched: Index(0),
                promised: Span(0),
                disk,
            };
            // The report must not change the receiver's term.
            let mut envelope = self.envelope(other, Session::default(), body);
            envelope.term = Term(0);
            self.outbox.push(Action::Send(envelope));
        }
    }

    /// Records the state of a member's disk, if a message that belongs to no session of this node is such a report. Returns whether
    /// it is one.
    #[cold]
    pub(in crate::node) fn take_disk_report(&mut self, envelope: &Envelope) -> bool {
        let from = envelope.from.member;
        let Body::HeartbeatReply { disk, .. } = envelope.body else {
            return false;
        };
        // With a session, it is the late reply to a heartbeat.
        if envelope.session != Session::default() {
            return false;
        }

        let is_full = disk == DiskHealth::Full && self.log.configuration().contains(from);
        self.diagnostics.make_mut().note_disk(
            from,
            is_full,
            self.now,
            self.options.election_timeout,
        );
        true
    }

    /// Updates whether too few voters have space for entries, apart from this leader's own disk.
    #[cold]
    pub(in crate::node) fn count_full_disks(&mut self) {
        let Some(leader) = self.role.as_leader() else {
            return;
        };
        let is_full = |member| {
            let peer = leader.peers.get(member);
            peer.is_some_and(|peer| peer.disk == DiskHealth::Full)
        };
        let tally = self
            .log
            .configuration()
            .tally(|member| Some(!is_full(member)));
        if let Some(leader) = self.role.as_leader_mut() {
            leader.lacks_space = tally != Tally::Won;
        }
    }
}
