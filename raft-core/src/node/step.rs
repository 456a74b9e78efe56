//! Event handling: dispatches events, checks identity (P6) and term (§5.1) of messages, and
//! collects the resulting actions.
//!
//! Invariant: a message is handled only if it belongs to this cluster, is addressed to this node
//! and comes from the current boot of its sender. Time never runs backwards. After `drain` a node
//! has nothing to do until the next event or deadline.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::action::{Action, Alert, HaltReason, Outcome, Refusal, Rejection};
use crate::event::{Event, Input};
use crate::message::{Body, Control, Envelope, Session};
use crate::node::health::readiness::{answer_readiness, on_extension};
use crate::node::messages::number_limits::check_numbers;
use crate::node::messages::spare_envelopes;
use crate::node::requests::forwarding::{forwarder, on_receipt};
use crate::primitives::{Identity, Member};

use super::Node;
use super::reports::leader_change::LeaderLoss;
use super::state::cold::ColdState;
use super::state::leader::Leader;

impl Node {
    /// Handles one event and returns the resulting actions: `handle`, then `drain`.
    pub fn step(&mut self, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        self.handle(event);
        self.drain(&mut actions);
        actions
    }

    /// Handles one event. The next `drain` returns the resulting actions.
    ///
    /// Handle all events that have arrived before you drain: many proposals then become one write
    /// and one append for each peer.
    #[inline(always)]
    pub fn handle(&mut self, event: Event) {
        if let Some(request) = event.input.request()
            && !self.takes_id(request)
        {
            return;
        }
        if self.is_stopped || self.options.check_invariants {
            return self.handle_with_checks(event);
        }
        // Promises rely on a clock that never runs backwards.
        self.now = self.now.max(event.at);
        self.take_in(event.input);
    }

    #[cold]
    fn handle_with_checks(&mut self, Event { at, input }: Event) {
        // A node whose store is being wiped waits only for the end of that.
        let ends_wipe = matches!(input, Input::Wiped { .. } | Input::StorageFailed);
        if self.is_stopped && (self.cold.halted.is_some() || !ends_wipe) {
            if let Some(request) = input.request() {
                self.report_outcome(request, Outcome::Rejected(Rejection::Halted));
            }
            return;
        }
        self.now = self.now.max(at);
        self.checked(|node| node.take_in(input));
    }

    /// Most callers know the kind of their input. The frequent ones are then neither built in
    /// memory nor dispatched. Those without memory are forgotten, which saves a call of the code
    /// that drops any input.
    #[inline(always)]
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "`take_other` names all inputs"
    )]
    fn take_in(&mut self, input: Input) {
        match input {
            Input::Receive(envelope) => self.take_message(envelope),
            Input::Persisted { store, boot, id } => {
                core::mem::forget(input);
                self.on_persisted(store, boot, id);
            }
            Input::Applied { index } => {
                core::mem::forget(input);
                self.on_applied(index);
            }
            Input::Propose { request, command } => self.on_propose(request, command),
            other => self.take_other(other),
        }
    }

    #[inline(never)]
    fn take_message(&mut self, envelope: Box<Envelope>) {
        self.on_receive(&envelope);
        if let Some(spares) = self.role.spares() {
            spares.keep(envelope);
        }
    }

    #[inline(never)]
    fn take_other(&mut self, input: Input) {
        match input {
            Input::Receive(_)
            | Input::Persisted { .. }
            | Input::Applied { .. }
            | Input::Propose { .. } => unreachable!("`take_in` takes the frequent inputs"),
            Input::ProposeInTerm {
                request,
                term,
                command,
            } => self.on_propose_in_term(request, term, command),
            Input::StateJudged { is_wrong } => self.on_state_judged(is_wrong),
            Input::Tick => self.on_tick(),
            Input::Read {
                request,
                consistency,
            } => self.on_read(request, consistency),
            Input::ChangeMembership { request, change } => {
                let control = if self.has_replica() {
                    self.cold.upgrade.change_request(change)
                } else {
                    Control::ChangeMembership(change)
                };
                self.on_control(request, control);
            }
            Input::TransferLeadership { request, to } => {
                self.on_control(request, Control::TransferLeadership { to });
            }
            Input::StepDown { request } => self.on_control(request, Control::StepDown),
            Input::SnapshotTaken { snapshot } => self.on_snapshot_taken(snapshot),
            Input::SnapshotReceived { ticket, snapshot } => {
                self.on_snapshot_received(ticket, snapshot);
            }
            Input::SnapshotFailed { ticket } => self.on_snapshot_failed(ticket),
            Input::SnapshotRestored { id } => self.on_snapshot_restored(id),
            Input::SnapshotDamaged { id } => self.on_snapshot_damaged(id),
            Input::CommandUnknown { index } => self.halt(HaltReason::CommandUnknown { index }),
            Input::Init {
                request,
                cluster,
                store,
                address,
            } => self.on_init(request, cluster, store, address),
            Input::Solo {
                request,
                expect,
                cluster,
                store,
                term_min,
            } => self.on_solo(request, expect, cluster, store, term_min),
            Input::Reset { request, store } => self.on_reset(request, store),
            Input::Wiped { store } => self.on_wiped(store),
            Input::Campaign => self.on_campaign(),
            Input::LogRead { ticket, outcome } => self.on_log_read(ticket, outcome),
            Input::PeerUnreachable { peer } => self.on_peer_unreachable(peer),
            Input::PeerDown { peer } => self.on_peer_down(peer),
            Input::CommitAwaited { peer } => self.on_commit_awaited(peer),
            Input::StorageFailed => self.halt(HaltReason::StorageFailed),
            Input::StorageFull => self.on_storage_full(),
            Input::StorageAvailable => self.on_storage_available(),
            Input::Link {
                peer,
                term,
                state,
                heard,
            } => self.on_link(peer, term, state, heard),
            Input::Bootstrap {
                cluster,
                voters,
                versions,
            } => self.on_bootstrap(cluster, voters, versions),
            Input::PostponeCampaign => self.on_postpone_campaign(),
            Input::Throttle { is_throttled } => self.disk.set_throttled(is_throttled),
            Input::ReleaseMemory => self.release_memory(),
            Input::PersistedAhead { store, boot, id } => self.on_persisted_ahead(store, boot, id),
            Input::ApplyFromMemory => self.on_apply_from_memory(),
            Input::EvictEntries { bytes_max } => self.on_evict_entries(bytes_max),
            Input::Guard(guards) => self.on_guard(guards),
            Input::RewriteHardState => self.persistence.hard_state_changed(),
        }
    }

    /// Moves all pending actions to the end of `actions`, coalesced.
    ///
    /// Messages come before the write that belongs to them, so that followers write in parallel
    /// with their leader (dissertation §10.2.1).
    #[inline]
    pub fn drain(&mut self, actions: &mut Vec<Action>) {
        let first = actions.len();
        if !self.outbox.is_empty() {
            self.hand_over_pending(actions);
        }
        if !self.is_stopped {
            // Collect the actions in the driver's memory, which is reused. It may contain actions
            // of other nodes, so nothing in `work` may remove actions.
            core::mem::swap(actions, &mut self.outbox);
            self.checked(Self::work);
            core::mem::swap(actions, &mut self.outbox);
        }
        if self.pending_ids.is_some() {
            self.release_ids(&actions[first..]);
        }
    }

    /// Few actions are pending before `work`. This takes their memory as well, so that an idle node
    /// keeps none.
    #[inline(never)]
    fn hand_over_pending(&mut self, actions: &mut Vec<Action>) {
        actions.append(&mut core::mem::take(&mut self.outbox));
    }

    /// Does the work that the events since the last drain have caused, and collects its actions.
    #[inline(never)]
    fn work(&mut self) {
        self.release_withheld();
        // A commit comes first: it decides proposals and reads, and the appends below carry it.
        if self.role.is_leader() {
            self.advance_commit();
            if self.role.as_leader().is_some_and(Leader::has_changes) {
                self.drive_changes();
            }
        }
        self.resolve_decided();
        if self.cold.existing().is_some_and(ColdState::has_work) {
            self.do_cold_work();
        }
        // Compaction decides which peers need a snapshot, so it precedes the appends.
        self.begin_compact();
        self.drive_peers();
        self.flush_acknowledgement();
        // This may change the hard state, which the write then includes.
        self.remember_removal();
        if self.persistence.has_unwritten(self.log.last().index) {
            self.begin_persist();
        }
        self.begin_apply();
        self.log.evict(self.options.tail_bytes_max);
        if self.claim.is_in_force() {
            self.evict_unneeded();
        }
        if self
            .cold
            .existing()
            .is_some_and(|cold| cold.reported_role.is_some())
        {
            self.observe();
        }
    }

    /// Sends a leader's rounds for reads, its appends, and the end of a transfer.
    #[inline(always)]
    fn drive_peers(&mut self) {
        let Some(leader) = self.role.as_leader() else {
            return;
        };
        if !leader.reads.is_empty() {
            self.confirm_reads();
        }
        self.replicate();
        self.drive_transfer();
        if let Some(leader) = self.role.as_leader_mut() {
            leader.departures.drop_finished(&mut leader.peers, self.now);
        }
        self.wake_unless_idle(self.now + self.options.heartbeat_interval);
    }

    #[inline(never)]
    fn drive_changes(&mut self) {
        // A new configuration may need fewer copies than the one before (S32).
        while self.drive_change() {
            self.advance_commit();
        }
        self.drive_leaving();
        self.take_held();
    }

    #[inline(never)]
    fn do_cold_work(&mut self) {
        self.resolve_solo();
        if self.cold.rollback.is_recovering() {
            self.drive_recovery();
        }
        if self.cold.question.is_some() {
            answer_readiness(self);
        }
        self.flush_requests();
    }

    /// Handles a message: checks its origin, applies the rules on terms, and dispatches it.
    #[inline(always)]
    pub(super) fn on_receive(&mut self, envelope: &Envelope) {
        let checked = self.check_identity(envelope);
        let checked =
            checked.and_then(|()| check_numbers(envelope, self.hard_state.term, forwarder(self)));
        if let Err(refusal) = checked {
            self.refuse(envelope.from.member, refusal);
            return;
        }
        // Figure 2, "All Servers": a later term makes this node a follower (§5.1). Requests for
        // votes are exempt here, because they must not depose a live leader.
        if envelope.term > self.hard_state.term && envelope.body.updates_term() {
            self.note_leader_lost(self.reason_for(LeaderLoss::LaterTerm(envelope.from.member)));
            self.become_follower(envelope.term, None);
        }
        let is_heard = if envelope.body.is_from_leader() {
            self.admit_leader_message(envelope)
        } else {
            !envelope.body.is_from_follower() || self.admit_follower_reply(envelope)
        };
        if is_heard {
            self.dispatch(envelope);
        }
    }

    /// Checks that a message belongs to this cluster, is addressed to this node and comes from the
    /// current boot of its sender.
    #[inline(always)]
    pub(super) fn check_identity(&mut self, envelope: &Envelope) -> Result<(), Refusal> {
        let from = &envelope.from;
        let foreign = from.cluster != self.identity.cluster && !self.identity.is_blank();
        if foreign || from.group != self.identity.group {
            return Err(Refusal::Foreign);
        }
        if envelope.to != self.me() || from.member == self.me() {
            return Err(Refusal::Misaddressed);
        }
        if self.identity.is_blank() {
            return self.check_cluster_to_join(envelope);
        }
        let known = self.boots.get(from.member).copied();
        if known == Some(envelope.boot) {
            return Ok(());
        }
        self.check_boot(envelope, known)
    }

    #[inline(always)]
    fn dispatch(&mut self, envelope: &Envelope) {
        let from = envelope.from.member;
        match envelope.body {
            Body::RequestPreVote { last } => self.on_request_pre_vote(envelope, last),
            Body::RequestVote { last, cause } => self.on_request_vote(envelope, last, cause),
            Body::PreVoteReply { granted, versions } | Body::VoteReply { granted, versions } => {
                self.on_ballot(envelope, granted, versions);
            }
            Body::AppendEntries {
                previous,
                commit,
                ref entries,
            } => self.on_append_entries(envelope, previous, commit, entries),
            Body::Heartbeat { .. } => self.on_heartbeat(envelope),
            Body::AppendReply(outcome) => self.on_append_reply(envelope, outcome),
            Body::HeartbeatReply {
                round,
                received,
                matched,
                promised,
                disk,
            } => {
                self.on_heartbeat_reply(envelope, round, received, matched, disk);
                self.note_round(from, round, promised);
            }
            Body::RequestLeadership { priority } => {
                self.on_request_leadership(from, priority);
            }
            Body::Fitness {
                priority,
                is_healthy,
            } => self.on_fitness(envelope, priority, is_healthy),
            // The term in the envelope was its only content.
            Body::StaleTerm => {}
            Body::ForwardProposals { ref commands } => {
                self.on_forward_proposals(envelope, commands)
            }
            Body::ForwardProposalsReply { ref outcomes } => {
                self.on_forward_proposals_reply(envelope, outcomes);
            }
            Body::ProposalsReceipt => on_receipt(self, envelope),
            Body::ForwardRead { consistency } => self.on_forward_read(envelope, consistency),
            Body::ForwardReadReply { index } => self.on_forward_read_reply(envelope, index),
            Body::ForwardControl { ref control } => self.on_forward_control(envelope, control),
            Body::ForwardControlReply { outcome } => {
                self.on_forward_control_reply(envelope, Some(outcome));
            }
            Body::ControlUnderWay => self.on_forward_control_reply(envelope, None),
            Body::DiskReport { disk } => self.on_disk_report(from, disk),
            Body::TimeoutNow { last, round } => self.on_timeout_now(envelope, last, round),
            Body::AskMembership { last } => {
                self.notify_non_member(envelope, last);
            }
            Body::NotAMember { configured } => {
                self.on_not_a_member(from, configured);
            }
            Body::InstallSnapshot { id, source } => {
                self.on_install_snapshot(envelope, id, source);
            }
            Body::AskVersions => {
                let versions = self.offered_versions();
                self.reply(envelope, Body::KnownVersions { versions });
            }
            Body::KnownVersions { versions } => self.on_known_versions(envelope, versions),
            Body::SnapshotChunk { .. } => on_extension(self, envelope),
            // Replicas handle these messages, and the chunks that are no extension messages.
            Body::FetchSnapshot { .. }
            | Body::NoSnapshot
            | Body::SnapshotProgress { .. }
            | Body::AskInitialState { .. }
            | Body::InitialState { .. }
            | Body::CompareStates { .. }
            | Body::StateHash { .. }
            | Body::StateWrong { .. }
            | Body::ClientAddress { .. } => {}
        }
    }

    /// Returns whether to handle a leader's message. In the current term, this node follows its
    /// sender and restarts the election timer. A leader of an earlier term is told the new one
    /// (S18).
    #[inline(always)]
    fn admit_leader_message(&mut self, envelope: &Envelope) -> bool {
        let leader = envelope.from.member;
        if envelope.session.term != envelope.term {
            self.refuse(leader, Refusal::Malformed);
            return false;
        }
        if envelope.term < self.hard_state.term {
            self.send(leader, envelope.session, Body::StaleTerm);
            return false;
        }
        self.hear_leader(envelope)
    }

    /// Returns whether a follower's reply belongs to a session of this leadership, and records the
    /// contact if so.
    #[inline(always)]
    fn admit_follower_reply(&mut self, envelope: &Envelope) -> bool {
        let from = envelope.from.member;
        let Some(leader) = self.role.as_leader_mut() else {
            return false;
        };
        let peer = leader.peers.get_mut(from);
        let Some(peer) = peer.filter(|peer| {
            peer.session == envelope.session && envelope.term == self.hard_state.term
        }) else {
            self.refuse(from, Refusal::StaleSession);
            return false;
        };
        peer.heard_at(self.now, envelope.boot);
        true
    }

    /// Counts a refused message, and raises one alert for each cause. The caller drops the message.
    #[cold]
    pub(super) fn refuse(&mut self, from: Member, refusal: Refusal) {
        if self.diagnostics.make_mut().count_refusal(refusal) {
            self.outbox
                .push(Action::Alert(Alert::Refused { from, refusal }));
        }
    }

    #[inline]
    pub(super) fn send(&mut self, to: Member, session: Session, body: Body) {
        let envelope = self.envelope(to, session, body);
        self.outbox.push(Action::Send(envelope));
    }

    /// Sends a message to the sender of `request`, in its session.
    pub(super) fn reply(&mut self, request: &Envelope, body: Body) {
        self.send(request.from.member, request.session, body);
    }

    #[inline(always)]
    pub(super) fn envelope(&mut self, to: Member, session: Session, body: Body) -> Box<Envelope> {
        let mut envelope = spare_envelopes::take(self.role.spares());
        envelope.from = Identity {
            cluster: self.cluster(),
            ..self.identity
        };
        envelope.boot = self.boot;
        envelope.to = to;
        envelope.term = self.hard_state.term;
        envelope.session = session;
        // A spare has a body without memory.
        core::mem::forget(core::mem::replace(&mut envelope.body, body));
        envelope
    }
}
