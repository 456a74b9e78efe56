//! Recovery from a disk that lost data which it had reported as durable, because a virtual machine
//! or backup was restored, or because it lied about a sync.
//!
//! A leader sends each peer no commit index above what that peer acknowledged, so a peer whose log
//! lacks that entry has lost it. The leader knows of the loss when a reply in a new session lacks
//! entries that were acknowledged before that session began, because such a reply cannot be a late
//! one. Until its mark is on the disk (`loss_mark.rs`), a restart forgets the loss.
//!
//! Invariant: a node that knows of a loss does not campaign, and votes only for candidates that
//! have the lost entries, because it may have been the only other node with a copy.

use serde::{Deserialize, Serialize};

use crate::action::Alert;
use crate::log::raft_log::RaftLog;
use crate::node::peers::Progress;
use crate::primitives::{EntryId, HardState, Index, Member, Term};

use super::loss_mark::LossMark;

/// A node's knowledge of the committed entries that it acknowledged and its disk has lost.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Rollback {
    /// The entry of the [`LossMark`]. It stays until the drain after the repair.
    loss: Option<EntryId>,
}

/// A loss that a heartbeat has shown.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShownLoss {
    pub(super) loss: EntryId,
    /// The first entry that the log lacks.
    pub(super) lacks: Index,
}

/// The next step of a recovery.
#[derive(Clone, Copy, Debug)]
pub(super) enum Recovery {
    /// The lost entries are durable again, so the mark has to leave the disk.
    Repaired,
    /// Entries are still missing. The disk has to get these values.
    Pending {
        vote: Option<Member>,
        commit: Option<Index>,
    },
}

impl Rollback {
    pub(in crate::node) const NONE: Self = Self { loss: None };

    /// Returns the loss that is marked on the disk at a start, if there is one.
    pub(super) fn marked(hard_state: &HardState, log: &RaftLog) -> Option<EntryId> {
        let LossMark(loss) = LossMark::decode(hard_state, log.last().index)?;
        Some(loss)
    }

    /// Returns whether a recovery has begun, and [`Rollback::next_step`] has not ended it.
    #[inline]
    pub(in crate::node) const fn is_recovering(&self) -> bool {
        self.loss.is_some()
    }

    /// Returns the last lost entry, unless it is repaired.
    pub(in crate::node) fn loss(&self, log: &RaftLog) -> Option<EntryId> {
        self.loss.filter(|loss| {
            let durable = log.id_or_term_zero(log.durable());
            durable < *loss && durable.index.min(log.commit_index) < loss.index
        })
    }

    /// Returns whether a candidate in `term` whose log ends with `last` has all lost entries. This
    /// node may also have lost its vote in the term of the loss.
    pub(in crate::node) fn allows_vote(&self, log: &RaftLog, term: Term, last: EntryId) -> bool {
        let loss = self.loss(log);
        loss.is_none_or(|loss| term > loss.term && last >= loss)
    }

    /// Returns the value of `voted_for` that stands for a vote in the current term.
    pub(in crate::node) fn vote_for(&self, log: &RaftLog, candidate: Member) -> Member {
        let mark = self.loss(log).map(LossMark);
        mark.map_or(candidate, |mark| mark.vote_for(candidate))
    }

    /// Returns the commit index for a write after which the log on disk ends at `last`. Only a mark
    /// lies above that.
    pub(super) fn commit_to_write(
        &self,
        log: &RaftLog,
        hard_state: &HardState,
        last: Index,
    ) -> Index {
        let mark = self.loss(log).map(|_| hard_state.commit);
        log.commit_index.min(last).max(mark.unwrap_or_default())
    }

    /// Compares the log with a heartbeat, by which the entries up to `acknowledged` are committed
    /// and were acknowledged by this node. `conflict` is the first entry that is known to differ.
    pub(super) fn compare(
        &self,
        log: &RaftLog,
        acknowledged: EntryId,
        conflict: Option<Index>,
    ) -> Option<ShownLoss> {
        let lacks = conflict.unwrap_or(log.last().index.next());
        if acknowledged.index < lacks {
            return None;
        }
        let known = self.loss(log).map_or(Index(0), |known| known.index);
        let loss = EntryId {
            index: known.max(acknowledged.index),
            ..acknowledged
        };
        Some(ShownLoss { loss, lacks })
    }

    pub(super) const fn record(&mut self, loss: EntryId) {
        self.loss = Some(loss);
    }

    /// Forgets the loss, because its entries belong to a cluster that this node has left.
    pub(in crate::node) const fn forget(&mut self) {
        self.loss = None;
    }

    /// Returns the next step of the recovery of the node `me`. `has_dropped` tells whether the disk
    /// may have entries that the log does not.
    pub(super) fn next_step(
        &mut self,
        log: &RaftLog,
        hard_state: &HardState,
        me: Member,
        has_dropped: bool,
    ) -> Recovery {
        let Some(loss) = self.loss(log) else {
            self.loss = None;
            return Recovery::Repaired;
        };
        let mark = LossMark(loss);
        // A later term must not be stored without a vote. Nobody counts this one, because the node
        // does not campaign.
        let needs_vote = hard_state.term > loss.term && hard_state.voted_for.is_none();
        // The mark calls every entry on the disk committed.
        let may_mark = log.is_all_committed() && !has_dropped;
        Recovery::Pending {
            vote: needs_vote.then(|| mark.vote_for(me)),
            commit: (may_mark && hard_state.commit < mark.commit()).then_some(mark.commit()),
        }
    }
}

/// Takes a report that a peer lacks the entry `lacks`; its log may agree just before `next`.
/// Returns an alert if that proves a loss.
///
/// In the current session, the report proves the loss of entries that were acknowledged before the
/// session began. For entries acknowledged since, it may be a late reply, so only a new session can
/// prove the loss.
pub(super) fn peer_lacks(
    member: Member,
    peer: &mut Progress,
    lacks: Index,
    next: Index,
) -> Option<Alert> {
    let acknowledged = peer.match_index;
    let is_lost = lacks > Index(0) && peer.has_lost(lacks);
    let is_suspect = lacks <= acknowledged && peer.next_index == lacks.next();
    peer.forgot |= is_lost || is_suspect;
    if !is_lost {
        // A suspicion raises no alert, because an operator would replace a healthy disk.
        peer.rejected(lacks, next);
        return None;
    }
    // This ends the proof, so the same loss raises no second alert.
    peer.lost(next);
    Some(Alert::Forgot {
        peer: member,
        acknowledged,
        // The peer's log usually ends just before `next`.
        lacks: lacks.min(next),
    })
}
