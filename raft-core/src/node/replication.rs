//! The leader's side of replication, and the commit rule: §5.3 and §5.4.2.
//!
//! Read first: Figure 2, "AppendEntries RPC" and "Rules for Servers, Leaders", and Figure 8.
//!
//! Invariant: a peer receives entries from the index up to which the logs are believed to agree,
//! and a commit index no higher than this leader's. The leader counts its own entries only once
//! they are durable (S4), and commits entries of earlier terms only together with one of its own
//! (S44).

use alloc::sync::Arc;

use crate::action::{Action, Refusal};
use crate::entry::{Entry, Payload, check_run};
use crate::log::raft_log::RaftLog;
use crate::message::{AppendOutcome, Body, DiskHealth, Envelope};
use crate::node::peers::{
    ByMember, HeartbeatCommits, Progress, ProgressState, Stretch, append_bytes_max,
};
use crate::primitives::{EntryId, Index, Member, Round, Span};
use crate::quorum;

use super::health::handover::watch_disk;
use super::hosting::heartbeats::PacedRound;
use super::reports::leader_change::LeaderLoss;
use super::state::leader::Leader;
use super::{LogReader, Node};

impl Leader {
    /// Returns the last entry that a majority of every set of voters has stored. `me` is this
    /// leader.
    #[inline(always)]
    pub(super) fn stored_by_majority(&self, log: &RaftLog, me: Member) -> Option<Index> {
        let own = log.durable();
        if !self.are_peers_the_voters() {
            let stored = |member| {
                self.peers
                    .get(member)
                    .map_or(Index(0), |peer| peer.match_index)
            };
            return log
                .configuration()
                .reached(|member| if member == me { own } else { stored(member) });
        }
        // This saves reading the configuration, which is three cache lines away.
        let mut peers = self.peers.values();
        let voters = 0..peers.len() + 1;
        quorum::reached(voters.map(|_| peers.next().map_or(own, |peer| peer.match_index)))
    }
}

impl Node {
    /// Appends an entry of this leadership. The entry gets its term in the same step, so a deposed
    /// leader cannot label a proposal with a later term (S55).
    #[inline(always)]
    pub(super) fn append_own(&mut self, payload: Payload) -> EntryId {
        let id = EntryId {
            term: self.hard_state.term,
            index: self.log.last().index.next(),
        };
        let entry = Entry { id, payload };
        let bytes = entry.quota_bytes();
        self.append(entry);
        let Some(leader) = self.role.as_leader_mut() else {
            unreachable!("only a leader appends entries of its own");
        };
        leader.uncommitted_bytes += bytes;
        id
    }

    /// Sends the regular heartbeats, which are due, or steps down without a majority.
    ///
    /// Figure 2 asks only for the heartbeats, which keep followers from campaigning. On a host with
    /// many groups, *claims* can do that instead: the hosts exchange one heartbeat for all groups.
    pub(super) fn on_leader_tick(&mut self) {
        // If this tick is late, our own pause may cost us the leadership. Record that first, so
        // that operators get the right reason.
        self.note_delay();
        // CheckQuorum (dissertation §6.2): a partitioned leader cannot commit, so it steps down and
        // lets its clients try another node.
        if self
            .leader_view()
            .is_some_and(|view| view.has_lost_majority())
        {
            self.drop_leader(self.reason_for(LeaderLoss::NoMajority));
            return;
        }
        self.end_contact_stretch();
        // A majority may answer heartbeats and still store nothing, because its disks are full or
        // our appends get lost. Our heartbeats would then prevent the election that could help.
        if self.step_down_if_stuck() {
            return;
        }
        // A majority may also store entries much sooner than we do, which delays our own callers.
        watch_disk(self);
        // Free unused memory on the timer, to keep that work off the path of requests.
        self.free_unused_memory();
        // Stale reads need the age of our state. A round that a majority has confirmed proves it.
        // Claims replace most rounds, so commits since the last tick prove it then.
        self.note_confirmed();
        self.note_commits_since_round();
        // Without claims, heartbeats are always needed now. With them, an idle group sends none.
        if self.pause_if_idle() {
            return;
        }
        self.send_regular_heartbeats();
        // If an upgrade or a transfer is in progress, repeat its requests, which may have been
        // lost.
        self.ask_versions();
        self.send_timeout_now();
    }

    /// Returns how long this node waits for the answer of a peer.
    pub(super) fn contact_timeout(&self) -> Span {
        let view = self.leader_view();
        view.map_or(self.options.election_timeout, |view| view.contact_timeout())
    }

    /// Returns to the configured timeout once a majority answers within it.
    fn end_contact_stretch(&mut self) {
        let view = self.leader_view();
        if view
            .is_some_and(|view| view.contact_stretch != Stretch::NONE && view.has_prompt_majority())
            && let Some(leader) = self.role.as_leader_mut()
        {
            leader.contact_stretch = Stretch::NONE;
        }
    }

    /// Sends the round of the timer. Only these rounds detect lost appends, because there may be
    /// any number of rounds for reads.
    fn send_regular_heartbeats(&mut self) {
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        // A peer that denies entries which it acknowledged has lost them, or its reply was late.
        // Late replies cannot belong to a new session, so the next one decides.
        for peer in leader.peers.values_mut().filter(|peer| peer.is_in_doubt()) {
            peer.begin_session();
        }
        // With claims, peers have no election timer, so a slow or busy one can skip rounds.
        let round = self.send_heartbeats(self.paced_round());

        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        leader.heartbeat_due = self.now + self.options.heartbeat_interval;
        leader.heartbeat_schedule.note_sent(self.now);
        // The group may become idle only after a round has carried the latest commit index.
        let previous = leader.heartbeat_commits.latest;
        let latest = self.log.commit_index;
        leader.heartbeat_commits = HeartbeatCommits { previous, latest };
        for peer in leader.peers.values_mut() {
            peer.end_round(round, latest, previous);
        }
    }

    /// Starts a round of heartbeats and returns it. It confirms every read requested so far once a
    /// majority has replied. Without a `pace`, every peer gets it.
    pub(super) fn send_heartbeats(&mut self, pace: Option<PacedRound>) -> Round {
        let commit = self.log.commit_index;
        let contact_timeout = self.contact_timeout();
        let promise = self
            .leader_view()
            .map_or(Span(0), |view| view.wanted_promise());
        let Some(leader) = self.role.as_leader_mut() else {
            unreachable!("only a leader sends heartbeats");
        };
        leader.round = leader.round.next();
        let round = leader.round;
        let read_index = commit.max(leader.noop);
        leader.reads.begin(round, read_index);
        leader.rounds.begin(round, self.now, contact_timeout);
        let mut peers = core::mem::take(&mut leader.peers);
        for (member, peer) in peers.iter_mut() {
            if pace.is_none_or(|pace| pace.admits(peer, round))
                && let Some(leader) = self.role.as_leader()
            {
                let heartbeat = Body::Heartbeat {
                    // No higher than what the peer acknowledged (S46), even if it has lost that
                    // since.
                    commit: commit.min(peer.acknowledged_ever()),
                    read_index,
                    round,
                    promise,
                    priority: leader
                        .successors
                        .priority_for(member, peer, self.now, &self.options),
                };
                self.send(member, peer.session, heartbeat);
            }
        }
        self.restore_peers(peers);
        round
    }

    #[inline(always)]
    fn restore_peers(&mut self, peers: ByMember<Progress>) {
        if let Some(leader) = self.role.as_leader_mut() {
            leader.peers = peers;
        }
    }

    #[inline(always)]
    pub(super) fn replicate(&mut self) {
        let Some(leader) = self.role.as_leader() else {
            return;
        };
        let last = self.log.last().index;
        let commit = self.log.commit_index;
        if !leader.peers.values().all(|peer| peer.has_all(last, commit)) {
            self.replicate_to_all();
        }
    }

    #[inline(never)]
    fn replicate_to_all(&mut self) {
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        let mut peers = core::mem::take(&mut leader.peers);
        let mut waits = false;
        for (member, peer) in peers.iter_mut() {
            self.replicate_to(member, peer);
            waits |= peer.state == ProgressState::Snapshot;
        }
        self.restore_peers(peers);
        if waits {
            self.offer_snapshots();
        }
    }

    fn replicate_to(&mut self, member: Member, peer: &mut Progress) {
        let last = self.log.last().index;
        // An append refers to the entry before its first one. If that is compacted, the peer needs
        // a snapshot (S54).
        let compacted = peer.next_index.previous() < self.log.base().index;
        if compacted && peer.state != ProgressState::Snapshot {
            peer.needs_snapshot();
        }
        let appends = self.options.inflight_appends_max;
        let bytes = peer.share_of(self.options.inflight_bytes_max).max(1);
        while peer.may_send(appends, bytes)
            && peer.reading.is_none()
            && peer.next_index <= last
            && let Some(view) = self.leader_view()
        {
            let next = peer.next_index;
            let bytes_max = append_bytes_max(view, peer);
            if !self.log.in_memory(next) {
                // Only durable entries are evicted from memory. Later ones may not be written yet.
                let to = last.min(self.log.durable());
                peer.reading = Some(self.read_log(LogReader::Peer(member), next, to, bytes_max));
                break;
            }

            let (entries, bytes) = self.log.slice(next, last, bytes_max);
            self.send_append(member, peer, entries, bytes);
        }
        let must_ask = peer.state == ProgressState::Probe && peer.reading.is_none();
        let must_send_commit = peer.state == ProgressState::Replicate
            && peer.commit_sent < peer.commit_wanted.min(self.log.commit_index);
        if must_ask || must_send_commit {
            self.send_append(member, peer, Arc::default(), 0);
        }
    }

    /// Sends entries that were read back from the disk.
    pub(super) fn send_entries(&mut self, member: Member, entries: Arc<[Entry]>) {
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        let mut peers = core::mem::take(&mut leader.peers);
        if let Some(peer) = peers.get_mut(member) {
            let bytes = entries.iter().map(Entry::memory_bytes).sum();
            self.send_append(member, peer, entries, bytes);
        }
        self.restore_peers(peers);
    }

    #[inline(always)]
    fn send_append(
        &mut self,
        member: Member,
        peer: &mut Progress,
        entries: Arc<[Entry]>,
        bytes: u64,
    ) {
        let index = peer.next_index.previous();
        let Some(previous) = self.log.id(index) else {
            return;
        };
        debug_assert!(
            check_run(previous, &entries, self.hard_state.term).is_ok(),
            "an append carries a contiguous run of the leader's log"
        );
        let commit = self.log.commit_index;
        let last = entries.last().map_or(index, |entry| entry.id.index);
        peer.sent(last, bytes, commit);
        let body = Body::AppendEntries {
            previous,
            commit,
            entries,
        };
        let append = self.envelope(member, peer.session, body);
        self.outbox.push(Action::Send(append));
    }

    #[inline(always)]
    pub(super) fn on_append_reply(&mut self, envelope: &Envelope, outcome: AppendOutcome) {
        let member = envelope.from.member;
        let last = self.log.last().index;
        match outcome {
            // No peer can have more of the log than its leader.
            AppendOutcome::Matched(matched) if matched > last => {
                self.refuse(member, Refusal::Malformed)
            }
            AppendOutcome::Matched(matched) => {
                if let Some(peer) = self.role.peer_mut(member) {
                    peer.acknowledged(matched);
                }
            }
            AppendOutcome::Blank => self.on_blank(member),
            AppendOutcome::Conflict { previous, hint } => {
                if previous > last || hint.index >= previous {
                    self.refuse(member, Refusal::Malformed);
                    return;
                }
                // A peer whose log reaches the base of this one agrees with it there, because the
                // base is committed.
                let known = hint.index >= self.log.base().index;
                let agreed = self.log.terms().best_match(hint).index;
                let next = if known { agreed } else { hint.index }.next();
                self.peer_lacks(member, previous, next);
            }
        }
    }

    pub(super) fn on_heartbeat_reply(
        &mut self,
        envelope: &Envelope,
        round: Round,
        received: Index,
        matched: Index,
        disk: DiskHealth,
    ) {
        let member = envelope.from.member;
        let last = self.log.last().index;
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        if round > leader.round || received > last || matched > received {
            self.refuse(member, Refusal::Malformed);
            return;
        }
        if let Some(peer) = leader.peers.get_mut(member) {
            if matched > peer.match_index {
                peer.acknowledged(matched);
            }
            peer.heard(round, received);
            if disk == DiskHealth::Full {
                peer.keeps_in_memory(received, self.log.base().index);
            }
            if peer.set_disk(disk) {
                self.count_full_disks();
            }
        }
    }

    pub(super) fn on_peer_unreachable(&mut self, member: Member) {
        if let Some(peer) = self.role.peer_mut(member)
            && peer.state == ProgressState::Replicate
        {
            peer.probe_from(peer.match_index.next());
        }
        if let Some(survey) = self.survey_mut() {
            survey.forget(member);
        }
        if self.leader() == Some(member) {
            self.on_leader_unreachable(member);
        }
    }

    /// Commits the entries that a majority has stored. The leader's own copy counts only as far as
    /// it is durable, and entries of earlier terms are not committed by counting copies (S44,
    /// Figure 8).
    ///
    /// So a single voter also waits for its disk (S7). Each drain calls this, because a leader
    /// whose peers were all removed gets no reply that could trigger the commit (S33).
    #[inline(always)]
    pub(super) fn advance_commit(&mut self) {
        let Some(leader) = self.role.as_leader() else {
            return;
        };
        if self.log.commit_index == self.log.last().index {
            return;
        }
        // With other voters, nothing new is committed before one of them has acknowledged an
        // uncommitted entry.
        let is_past_commit = |peer: &Progress| peer.match_index > self.log.commit_index;
        if leader.are_peers_the_voters()
            && !leader.peers.is_empty()
            && !leader.peers.values().any(is_past_commit)
        {
            return;
        }
        let reached = leader.stored_by_majority(&self.log, self.me());
        if let Some(index) = reached
            && index > self.log.commit_index
            && self.log.term(index) == Some(self.hard_state.term)
        {
            self.commit_to(index);
        }
    }
}
