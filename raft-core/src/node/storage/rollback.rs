//! Recovery from a disk that lost data which it had reported as durable, because a virtual machine or backup was restored,
//! or because it lied about a sync.
//!
//! A leader sends each peer no commit index above what that peer acknowledged, so a peer whose log lacks that entry has
//! lost it. The leader knows of the loss when a reply in a new session lacks entries that were acknowledged before that
//! session began, because such a reply cannot be a late one.
//!
//! A commit index above the last entry marks the loss on the disk. Every version then takes the whole log for committed,
//! so the mark is written only once that is true. Until then, a restart forgets the loss.
//!
//! The term of the loss has to outlast a restart, too: a later term may have had no leader, so no log would reach it. The
//! fields of `HardState` are fixed for all drivers. So the vote of each later term names the right node, but has
//! the loss instead of that node's store. Every version takes this for a vote, and gives no second one in that term.
//!
//! Invariant: a node that knows of a loss does not campaign, and votes only for candidates that have the lost entries,
//! because it may have been the only other node with a copy.

use crate::action::{Action, Alert};
use crate::node::Node;
use crate::types::{EntryId, Index, Member, StorageId, Term};

/// A bound on the forwarded messages whose entries were not committed when the disk went back.
const MESSAGES_UNDER_WAY: u64 = 1 << 16;

/// Marks the store in a vote that stands for a loss. The ids of real stores are random.
const LOSS_IN_VOTE: u64 = u64::from_le_bytes(*b"lossterm");

/// Returns the store in a vote that stands for a loss. The upper half has its index, and the lower half its term.
fn store_of_loss(loss: EntryId) -> StorageId {
    StorageId(u128::from(LOSS_IN_VOTE ^ loss.index.0) << 64 | u128::from(loss.term.0))
}

/// Returns the term in a vote that stands for the loss up to `index`. The vote may also be left from an earlier loss.
fn term_of_loss(vote: Member, index: Index) -> Option<Term> {
    let term = Term(0);
    let rest = vote.store.0 ^ store_of_loss(EntryId { term, index }).0;
    u64::try_from(rest).ok().map(Term)
}

impl Node {
    /// Records the loss that is marked on the disk at a start, if there is one.
    pub(in crate::node) fn restore_loss(&mut self) {
        let last = self.log.last();
        let index = self.hard_state.commit;
        if index > last.index {
            let vote = self.hard_state.voted_for;
            let stored = vote.and_then(|vote| term_of_loss(vote, index));
            let term = stored.unwrap_or(self.hard_state.term);
            self.note_loss(EntryId { term, index });
        }
    }

    /// Returns the value of `voted_for` that stands for a vote in the current term.
    pub(in crate::node) fn vote_for(&self, candidate: Member) -> Member {
        let Some(loss) = self.loss() else {
            return candidate;
        };
        let store = store_of_loss(loss);
        Member { store, ..candidate }
    }

    /// Returns the loss that is not repaired yet: the last lost index, and the term of the leader that reported it. That
    /// leader and all later ones have the entries, so every log has them whose last entry is at least this one.
    pub(in crate::node) fn loss(&self) -> Option<EntryId> {
        self.cold.loss.filter(|loss| {
            let index = self.log.durable();
            let term = self.log.term(index).unwrap_or_default();
            EntryId { term, index } < *loss && index.min(self.log.commit_index) < loss.index
        })
    }

    /// Returns whether a candidate in `term` whose log ends with `last` has all entries that this node lost. The node may
    /// also have lost its vote in the term of the loss.
    pub(in crate::node) fn covers_loss(&self, term: Term, last: EntryId) -> bool {
        let loss = self.loss();
        loss.is_none_or(|loss| term > loss.term && last >= loss)
    }

    /// Compares the log with `committed`: the leader reports that the entries up to there are committed and were
    /// acknowledged by this node.
    pub(in crate::node) fn check_for_loss(&mut self, committed: Index) {
        let Some(follower) = self.role.as_follower() else {
            return;
        };
        let term = self.hard_state.term;
        let last = self.log.last();
        let conflict = follower.cold.as_ref().and_then(|cold| cold.conflict);
        let lacks = conflict.unwrap_or(last.index.next());
        if committed < lacks {
            return;
        }
        let known = self.loss();
        if known.is_none() {
            self.outbox.push(Action::Alert(Alert::Forgot {
                peer: self.identity.member,
                acknowledged: committed,
                lacks,
            }));
        }
        let index = known.map_or(committed, |known| known.index.max(committed));
        self.note_loss(EntryId { term, index });
        if last.term == term {
            // This leader created the last entry, so the log is a prefix of the leader's (§5.3).
            self.commit_to(last.index);
        }
    }

    /// Records a loss that a leader has reported, or that is marked on the disk.
    fn note_loss(&mut self, loss: EntryId) {
        if self.loss().is_none() {
            // The boot may have run before, and its leader ignores repeated numbers. Each accepted message appended an entry.
            self.skip_numbers(loss.index.0.saturating_add(MESSAGES_UNDER_WAY));
        }
        self.cold.make_mut().loss = Some(loss);
    }

    /// Writes the mark of a loss as soon as the whole log is committed, and removes it after the repair.
    #[cold]
    pub(in crate::node) fn remember_loss(&mut self) {
        let Some(loss) = self.loss() else {
            self.cold.make_mut().loss = None;
            // A report of a write that went ahead was ignored during the loss.
            let waits = self.storage_full && !self.persistence.hard_state_is_durable();
            if waits || self.hard_state.commit > self.log.commit_index {
                self.persistence.hard_state_changed();
            }
            return;
        };
        if self.hard_state.term > loss.term && self.hard_state.voted_for.is_none() {
            // The term must not be stored without a vote. Nobody counts this one, because the node does not campaign.
            let vote = self.vote_for(self.me());
            self.hard_state.vote(vote, &mut self.persistence);
        }
        // The mark calls every entry on the disk committed.
        let is_committed =
            self.log.commit_index == self.log.last().index && !self.persistence.has_dropped();
        if is_committed && self.hard_state.commit < loss.index {
            self.hard_state.set_stored_commit(loss.index);
            self.persistence.hard_state_changed();
        }
    }

    /// Returns the commit index for a write after which the log on disk ends at `last`. Only a mark lies above that.
    pub(super) fn commit_to_write(&self, last: Index) -> Index {
        let mark = self.loss().map(|_| self.hard_state.commit);
        self.log
            .commit_index
            .min(last)
            .max(mark.unwrap_or_default())
    }

    /// Handles a report that a peer lacks the entry `lacks`; its log may agree just before `next`. In the current
    /// session, the report proves the loss of entries that were acknowledged before the session began. For entries
    /// acknowledged since, it may be a late reply, so only a new session can prove the loss.
    pub(in crate::node) fn peer_lacks(&mut self, member: Member, lacks: Index, next: Index) {
        let Some(peer) = self.role.peer_mut(member) else {
            return;
        };
        let acknowledged = peer.match_index;
        let is_lost = lacks > Index(0) && peer.has_lost(lacks);
        let is_suspect = lacks <= acknowledged && peer.next_index == lacks.next();
        peer.forgot |= is_lost || is_suspect;
        if !is_lost {
            // A suspicion raises no alert, because an operator would replace a healthy disk.
            peer.rejected(lacks, next);
            return;
        }
        // This ends the proof, so the same loss raises no second alert.
        peer.lost(next);
        self.outbox.push(Action::Alert(Alert::Forgot {
            peer: member,
            acknowledged,
            // The peer's log usually ends just before `next`.
            lacks: lacks.min(next),
        }));
    }
}
