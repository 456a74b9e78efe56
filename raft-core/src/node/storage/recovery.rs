//! Carries out the decisions on disks that went back in time: this node's own, and those of peers.
//!
//! Read first: `rollback.rs` and `boots.rs`, which make them.

use crate::action::{Action, Alert, Refusal};
use crate::message::Envelope;
use crate::node::Node;
use crate::node::messages::number_limits::NUMBER_MAX;
use crate::primitives::{Boot, EntryId, Index, Member};

use super::boots::may_follow_rollback;
use super::rollback::{self, Recovery, Rollback, ShownLoss};

/// A bound on the forwarded messages whose entries were not committed when the disk went back.
const MESSAGES_UNDER_WAY: u64 = 1 << 16;

impl Node {
    /// Records the loss that is marked on the disk at a start, if there is one.
    pub(in crate::node) fn restore_loss(&mut self) {
        if let Some(loss) = Rollback::marked(&self.hard_state, &self.log) {
            self.note_loss(loss);
        }
    }

    /// Compares the log with the commit index of a heartbeat, which this node has acknowledged.
    pub(in crate::node) fn check_for_loss(&mut self, acknowledged: Index) {
        let Some(follower) = self.role.as_follower() else {
            return;
        };
        let term = self.hard_state.term;
        let reported = EntryId {
            term,
            index: acknowledged,
        };
        let rollback = &self.cold.rollback;
        let shown = rollback.compare(&self.log, reported, follower.first_conflict());
        let Some(ShownLoss { loss, lacks }) = shown else {
            return;
        };
        if rollback.loss(&self.log).is_none() {
            self.outbox.push(Action::Alert(Alert::Forgot {
                peer: self.identity.member,
                acknowledged,
                lacks,
            }));
        }
        self.note_loss(loss);
        let last = self.log.last();
        if last.term == term {
            // This leader created the last entry, so the log is a prefix of the leader's (§5.3).
            self.commit_to(last.index);
        }
    }

    fn note_loss(&mut self, loss: EntryId) {
        if self.cold.rollback.loss(&self.log).is_none() {
            // The boot may have run before, and its leader ignores repeated numbers. Each accepted
            // message appended an entry.
            self.counters
                .get_or_insert_default()
                .numbers
                .skip(loss.index.0.saturating_add(MESSAGES_UNDER_WAY));
        }
        self.cold.make_mut().rollback.record(loss);
    }

    /// Writes the mark of a loss as soon as that is safe, and removes it after the repair.
    #[cold]
    pub(in crate::node) fn drive_recovery(&mut self) {
        let me = self.me();
        let has_dropped = self.persistence.has_dropped();
        let rollback = &mut self.cold.make_mut().rollback;
        match rollback.next_step(&self.log, &self.hard_state, me, has_dropped) {
            Recovery::Repaired => {
                // A report of a write that went ahead was ignored during the loss.
                let waits = self.disk.is_full() && !self.persistence.hard_state_is_durable();
                if waits || self.hard_state.commit > self.log.commit_index {
                    self.persistence.hard_state_changed();
                }
            }
            Recovery::Pending { vote, commit } => {
                if let Some(vote) = vote {
                    self.hard_state.vote(vote, &mut self.persistence);
                }
                if let Some(commit) = commit {
                    self.hard_state.set_stored_commit(commit);
                    self.persistence.hard_state_changed();
                }
            }
        }
    }

    /// Handles a report that a peer lacks the entry `lacks`; its log may agree just before `next`.
    pub(in crate::node) fn peer_lacks(&mut self, member: Member, lacks: Index, next: Index) {
        if let Some(peer) = self.role.peer_mut(member)
            && let Some(alert) = rollback::peer_lacks(member, peer, lacks, next)
        {
            self.outbox.push(Action::Alert(alert));
            if let Some(counters) = &mut self.counters {
                counters.incoming.forget_replies(member);
            }
        }
    }

    /// Checks a message with another boot than the `known` one of its sender, and records that boot
    /// if it counts.
    #[cold]
    pub(in crate::node) fn check_boot(
        &mut self,
        envelope: &Envelope,
        known: Option<Boot>,
    ) -> Result<(), Refusal> {
        let from = envelope.from.member;
        if envelope.boot.0 > NUMBER_MAX {
            return Err(Refusal::Malformed);
        }
        if known.is_some_and(|known| envelope.boot < known) {
            if envelope.body.survives_restart() {
                return Ok(());
            }
            let is_rolled_back = self.role.as_leader().is_some_and(|leader| {
                let watch = &leader.boot_watch;
                watch.proves_rollback(envelope, &leader.peers, &leader.rounds)
            });
            let has_leader = self.leader().is_some();
            if is_rolled_back {
                self.counters.get_or_insert_default().incoming.forget(from);
            } else if !may_follow_rollback(envelope, self.hard_state.term, has_leader) {
                return Err(Refusal::EarlierBoot);
            }
        }
        // Any node may ask for a vote (S21), but memory is bounded. So only members are recorded.
        if self.log.configuration().contains(from) {
            *self.boots.get_or_insert(from, Boot(0)) = envelope.boot;
            if let Some(leader) = self.role.as_leader_mut() {
                leader.boot_watch.note_new_boot(leader.round);
            }
        }
        Ok(())
    }
}
