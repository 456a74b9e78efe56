//! The follower's side of replication: §5.3.
//!
//! Read first: Figure 2, "AppendEntries RPC, Receiver implementation".
//!
//! Invariant: entries are acknowledged only once they are durable (S4), and committed only up to
//! the index at which the log is known to agree with the leader's (S45).

use alloc::boxed::Box;
use alloc::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::action::{Action, Alert, HaltReason, Refusal};
use crate::collections::lazy_box::{Initial, LazyBox};
use crate::entry::{Entry, check_run};
use crate::log::Log;
use crate::message::{AppendOutcome, Body, Envelope, Session};
use crate::node::messages::spare_envelopes::SpareEnvelopes;
use crate::node::storage::pending_writes::Persistence;
use crate::primitives::{EntryId, Index, Member, Round, Time};

use super::health::fitness::FitnessReports;
use super::health::own_health::SkippedElections;
use super::{Node, Role};

/// State that only a follower has.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct Follower {
    /// Leader of the current term, once a message from it has arrived.
    pub(super) leader: Option<Member>,
    /// Time of the last message from a leader; 0 if there was none.
    pub(super) contact: Time,
    pub(super) deadline: Time,
    /// Last index up to which the log is known to agree with the leader's, durable or not.
    pub(super) verified: Index,
    /// Latest heartbeat round received from the leader.
    pub(super) round: Round,
    /// The latest append that needs a reply. The box is reused, and freed by a heartbeat after the
    /// reply.
    pending_ack: Option<Box<PendingAck>>,
    /// Last acknowledged index.
    acked: Index,
    pub(super) cold: LazyBox<FollowerColdState>,
}

/// Rarely used state, boxed to keep followers small.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct FollowerColdState {
    offer: Option<Offer>,
    /// The first entry that is known to differ from the leader's, until it is replaced.
    conflict: Option<Index>,
    pub(super) fitness: FitnessReports,
}

impl Initial for FollowerColdState {
    const INITIAL: &'static Self = &Self {
        offer: None,
        conflict: None,
        fitness: FitnessReports::NONE,
    };
}

impl FollowerColdState {
    /// Returns whether no field has an effect any more, so that the box can be dropped.
    const fn is_unused(&self) -> bool {
        let Self {
            offer,
            conflict,
            fitness,
        } = self;
        offer.is_none() && conflict.is_none() && fitness.is_unused()
    }
}

/// An append that needs a reply: its leader and session.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct PendingAck {
    leader: Member,
    session: Session,
    /// Whether the reply, or a part of it, is still pending.
    waits: bool,
    #[serde(skip)]
    spares: SpareEnvelopes,
}

/// The reply to all appends so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acknowledgement {
    leader: Member,
    session: Session,
    matched: Index,
}

/// The leader's offer of a snapshot with the committed entries up to `index`.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Offer {
    leader: Member,
    session: Session,
    index: Index,
}

impl Follower {
    pub(super) fn new(deadline: Time) -> Self {
        Self {
            deadline,
            ..Self::default()
        }
    }

    /// Records that an append needs a reply.
    #[inline(always)]
    pub(super) fn schedule_ack(&mut self, leader: Member, session: Session) {
        if let Some(pending_ack) = &mut self.pending_ack {
            pending_ack.leader = leader;
            pending_ack.session = session;
            pending_ack.waits = true;
        } else {
            self.pending_ack = Some(Box::new(PendingAck {
                leader,
                session,
                waits: true,
                spares: SpareEnvelopes::default(),
            }));
        }
    }

    /// Returns the acknowledgement that is due if the log is durable up to this index.
    #[inline(always)]
    pub(super) fn acknowledgement(&self, durable: Index) -> Option<Acknowledgement> {
        let pending_ack = self
            .pending_ack
            .as_ref()
            .filter(|pending_ack| pending_ack.waits)?;
        let matched = self.verified.min(durable);
        let is_due = matched == self.verified || matched > self.acked;
        is_due.then_some(Acknowledgement {
            leader: pending_ack.leader,
            session: pending_ack.session,
            matched,
        })
    }

    /// Returns the first entry that is known to differ from the leader's.
    pub(super) fn first_conflict(&self) -> Option<Index> {
        self.cold.conflict
    }

    pub(super) fn spares(&mut self) -> Option<&mut SpareEnvelopes> {
        self.pending_ack
            .as_mut()
            .map(|pending_ack| &mut pending_ack.spares)
    }

    /// Reads its cache lines: see `node/hosting/prefetch.rs`.
    #[inline(always)]
    pub(super) fn prefetch(&self) -> u64 {
        self.pending_ack.as_ref().map_or(0, |pending_ack| {
            pending_ack.leader.node.0 ^ u64::from(pending_ack.waits)
        })
    }

    /// Frees memory that no pending reply or offer needs.
    pub(super) fn shrink_to_fit(&mut self) {
        self.pending_ack.take_if(|pending_ack| !pending_ack.waits);
        self.cold.free_if(|cold| cold.is_unused());
    }

    /// Records that the leader offers a snapshot up to `index`.
    pub(super) fn offered(&mut self, leader: Member, session: Session, index: Index) {
        self.cold.make_mut().offer = Some(Offer {
            leader,
            session,
            index,
        });
    }

    /// Records that the log has all entries up to `index`, and that they are committed. If that
    /// covers the leader's offer, the log agrees with the leader's up to the end of the offer, and
    /// the leader gets an acknowledgement once these entries are durable.
    pub(super) fn has_offered(&mut self, index: Index) {
        if let Some(cold) = self.cold.existing_mut()
            && let Some(offer) = cold.offer.take_if(|offer| offer.index <= index)
        {
            self.verified = self.verified.max(offer.index);
            self.schedule_ack(offer.leader, offer.session);
        }
    }

    /// Reverts what was verified and acknowledged of the entries from `from` on, which were
    /// truncated.
    pub(super) fn truncated(&mut self, from: Index) {
        self.acked = self.acked.min(from.previous());
        self.verified = self.verified.min(from.previous());
        if let Some(cold) = self.cold.existing_mut() {
            cold.conflict = None;
        }
    }
}

impl Node {
    /// Follows the sender of a message from the leader of the current term, and restarts the
    /// election timer.
    ///
    /// Returns false if another node is known to lead this term, which is impossible in a correct
    /// cluster.
    #[inline(always)]
    pub(super) fn hear_leader(&mut self, envelope: &Envelope) -> bool {
        let leader = envelope.from.member;
        let is_known =
            matches!(&*self.role, Role::Follower(follower) if follower.leader == Some(leader));
        if !is_known && !self.follow(envelope) {
            return false;
        }
        if let Some(cold) = self.cold.existing_mut() {
            cold.leader_wait.release();
        }
        self.skipped_elections = SkippedElections::default();
        if let Some(follower) = self.role.as_follower_mut() {
            follower.contact = self.now;
            follower.deadline = self.now + self.timeout;
        }
        true
    }

    /// Follows a new leader, unless the term has another one. Returns whether it does.
    #[cold]
    fn follow(&mut self, envelope: &Envelope) -> bool {
        let term = self.hard_state.term;
        let sender = envelope.from.member;
        if let Some(known) = self.leader() {
            if self
                .diagnostics
                .make_mut()
                .count_refusal(Refusal::SecondLeader)
            {
                self.outbox.push(Action::Alert(Alert::TwoLeaders {
                    term,
                    known,
                    claims: sender,
                }));
            }
            return false;
        }
        // A follower gets no ballots, so it could not tell when they are quick again.
        self.cold.make_mut().vote_wait = LazyBox::new();
        self.become_follower(term, Some(sender));
        // Draw a new timeout for each leader. A node that never campaigns would otherwise keep one
        // draw forever, possibly the longest.
        self.draw_election_deadline();
        self.redirect_requests();
        // The leader may choose a successor before its first heartbeat, which has its priority.
        self.report_fitness(envelope, self.options.priority.max(1));
        true
    }

    /// Handles an append: Figure 2, "AppendEntries RPC, Receiver implementation".
    ///
    /// `admit_leader_message` has already rejected a stale term (step 1) and restarted the election
    /// timer. `flush_acknowledgement` reports success later, once the entries are durable.
    #[inline(always)]
    pub(super) fn on_append_entries(
        &mut self,
        envelope: &Envelope,
        previous: EntryId,
        commit: Index,
        entries: &Arc<[Entry]>,
    ) {
        let leader = envelope.from.member;
        if self.identity.is_blank() {
            // A store without a cluster lacks the entries before these, so it asks for a snapshot.
            self.reply(envelope, Body::AppendReply(AppendOutcome::Blank));
            return;
        }
        // The log relies on consecutive indexes, and on terms that neither decrease nor exceed the
        // leader's. Check that here, because input from a peer must not cause a panic.
        if check_run(previous, entries, envelope.term).is_err() || previous.term > envelope.term {
            self.refuse(leader, Refusal::Malformed);
            return;
        }
        // Backpressure: entries that wait for a full or slow disk must not fill the memory.
        // Such an append is counted as refused, and goes on without them. The next heartbeat reply
        // shows the leader that it has to repeat them.
        let room = self.room_for_entries(previous, entries);
        let refused = room < entries.len();
        let shortened = refused.then(|| Arc::from(&entries[..room]));
        let mut entries = entries;
        if let Some(shortened) = &shortened {
            entries = shortened;
            self.refuse(leader, Refusal::Undurable);
        }
        // Step 2: if the preceding entry matches, so do all before it (Log Matching, §5.3).
        match self.log.agrees_at(previous) {
            Ok(true) => {}
            Ok(false) => {
                self.reject_append(envelope, previous);
                return;
            }
            Err(reason) => {
                // The leader contradicts a committed entry. Going on would spread the damage.
                self.halt(reason);
                return;
            }
        }
        // Steps 3 and 4: remove conflicting entries, and append the new ones. Matching entries
        // stay, because a late append must not remove entries that we have acknowledged since.
        if let Err(reason) = self.accept(entries) {
            self.halt(reason);
            return;
        }
        // An append below the commit index succeeds, too. Its reply has the highest index that is
        // verified against this leader, which may be below the commit index (S49).
        let end = entries
            .last()
            .map_or(previous.index, |entry| entry.id.index);
        let Some(follower) = self.role.as_follower_mut() else {
            return;
        };
        let verifies_more = end > follower.verified;
        follower.verified = follower.verified.max(end);
        if !refused {
            // The leader counts the reply towards a commit, so it has to wait for the disk (S4).
            follower.schedule_ack(leader, envelope.session);
        }
        let verified = follower.verified;
        // Step 5: entries beyond `verified` may be left from another leader, so this leader's
        // commit index does not apply to them (S45).
        self.commit_to(commit.min(verified));
        if verifies_more {
            // Stale reads need the age of our state. A repeated append says nothing about that.
            self.note_commit_of_append(commit);
        }
    }

    /// Tells the leader that the log lacks the entry before an append, and where it may agree.
    #[cold]
    fn reject_append(&mut self, envelope: &Envelope, previous: EntryId) {
        // Remember a conflict. If the leader later says that we acknowledged that entry, our disk
        // has gone back in time.
        if previous.index <= self.log.last().index
            && let Some(follower) = self.role.as_follower_mut()
        {
            let known = &mut follower.cold.make_mut().conflict;
            *known = Some(known.map_or(previous.index, |known| known.min(previous.index)));
        }
        let hint = self.log.terms().best_match(EntryId {
            term: previous.term,
            index: previous.index.previous(),
        });
        let conflict = AppendOutcome::Conflict {
            previous: previous.index,
            hint,
        };
        self.reply(envelope, Body::AppendReply(conflict));
    }

    /// Appends the new entries, and truncates the log only where an entry differs (S47).
    #[inline(always)]
    fn accept(&mut self, entries: &Arc<[Entry]>) -> Result<(), HaltReason> {
        let base = self.log.base().index;
        let mut new = entries.len();
        for (position, entry) in entries.iter().enumerate() {
            if entry.id.index < base {
                continue;
            }
            match self.log.checked_term(entry.id)? {
                Some(term) if term == entry.id.term => continue,
                Some(_) => {
                    self.truncate(entry.id.index);
                    // If we had stepped down because of these entries, we may campaign again.
                    self.cold.make_mut().health.stop_abstaining();
                }
                None => {}
            }
            new = position;
            break;
        }
        self.append_received(entries, new);
        Ok(())
    }

    /// Sends one reply for all pending appends: the index up to which the log is durable and agrees
    /// with the leader's.
    #[inline]
    pub(super) fn flush_acknowledgement(&mut self) {
        if let Some(acknowledgement) = self.take_acknowledgement() {
            let reply = self.envelope_of(acknowledgement);
            self.outbox.push(Action::Send(reply));
        }
    }

    /// Returns the acknowledgement that is due, and counts it as sent.
    #[inline(always)]
    pub(crate) fn take_acknowledgement(&mut self) -> Option<Acknowledgement> {
        let durable = acknowledgeable(&self.log, &self.persistence);
        let follower = self.role.as_follower_mut()?;
        let acknowledgement = follower.acknowledgement(durable)?;
        follower.acked = acknowledgement.matched;
        follower.pending_ack.as_mut()?.waits = acknowledgement.matched < follower.verified;
        Some(acknowledgement)
    }

    #[inline(always)]
    pub(crate) fn envelope_of(
        &mut self,
        Acknowledgement {
            leader,
            session,
            matched,
        }: Acknowledgement,
    ) -> Box<Envelope> {
        self.envelope(
            leader,
            session,
            Body::AppendReply(AppendOutcome::Matched(matched)),
        )
    }

    /// Returns the next entry that this follower needs, if heartbeats show that its leader has it.
    pub(crate) fn first_missing(&self) -> Option<Index> {
        let follower = self.role.as_follower()?;
        let received = follower.verified.max(self.log.commit_index);
        (self.freshness.awaits()? > received).then(|| received.next())
    }

    /// Learns the commit index, and tells the leader how much of its log is received and durable.
    pub(super) fn on_heartbeat(&mut self, envelope: &Envelope) {
        let Body::Heartbeat {
            commit,
            read_index,
            round,
            promise,
            priority,
        } = envelope.body
        else {
            unreachable!("the message is a heartbeat");
        };
        let promised = self.promise(envelope, round, promise);
        // The leader should know of an unfit follower before it counts that follower's reply.
        self.report_fitness(envelope, priority);
        self.free_unused_memory();
        // A heartbeat commits only entries that we acknowledged. If any is missing, the disk lost
        // it, and those that remain may be committed by that evidence.
        self.check_for_loss(commit);
        let received = self
            .role
            .as_follower()
            .map_or(Index(0), |follower| follower.verified);
        self.commit_to(commit.min(received));
        let reply = Body::HeartbeatReply {
            round,
            received,
            matched: received.min(acknowledgeable(&self.log, &self.persistence)),
            promised,
            disk: self.disk_health(),
        };
        self.reply(envelope, reply);
        self.note_read_index(round, read_index);
        self.maybe_request_leadership(envelope, priority);
    }
}

/// Returns the last index that may be acknowledged: the last durable one, or 0 until the current
/// term is durable (S3).
#[inline]
fn acknowledgeable(log: &Log, persistence: &Persistence) -> Index {
    if persistence.hard_state_is_durable() {
        log.durable()
    } else {
        Index(0)
    }
}
