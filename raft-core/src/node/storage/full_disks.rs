//! Full disks: the entries that a node still accepts or drops, and the leaders that cannot commit.
//!
//! A leader learns the state of its peers' disks from their replies to heartbeats. Entries cannot
//! be committed while the disks of too many voters are full, so it refuses proposals until one of
//! them has space again. A member with a full disk also tells the other members, so that each of
//! them can name it, with and without a leader.
//!
//! Queries need a leader that has committed an entry of its term, so a majority must be able to
//! store that leader's whole log. Entries without space must not prevent that. Pre-votes do not
//! count them, and a node drops them if a log without them has won a pre-vote, or if they fill its
//! memory while it has no leader. A leader whose log is too long for the others steps down for a
//! shorter one.
//!
//! Invariant: a report from a member other than its followers only appears in the status of a node,
//! and decides nothing.

use serde::{Deserialize, Serialize};

use crate::entry::Entry;
use crate::log::raft_log::RaftLog;
use crate::message::DiskHealth;
use crate::node::peers::{LeaderView, Progress, is_majority};
use crate::node::storage::pending_writes::Persistence;
use crate::primitives::{EntryId, Index, Span, Term, Time};

/// The state of a node while its own disk is full.
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct FullDisk {
    /// When to tell the other members again; `None` before the first report.
    next_report: Option<Time>,
    /// Whether entries that have no space on the disk are accepted and applied.
    applies_from_memory: bool,
}

impl FullDisk {
    /// The state of a disk that has space.
    pub(in crate::node) const NONE: Self = Self {
        next_report: None,
        applies_from_memory: false,
    };

    pub(in crate::node) const fn next_report(&self) -> Option<Time> {
        self.next_report
    }

    pub(super) const fn applies_from_memory(&self) -> bool {
        self.applies_from_memory
    }

    /// Lets the state machine go on without the disk, if that is full.
    pub(super) const fn apply_from_memory(&mut self, is_full: bool) {
        self.applies_from_memory = is_full;
    }

    /// Returns whether to report the full disk now, which is due once in each `interval`.
    pub(super) fn take_due_report(&mut self, now: Time, interval: Span) -> bool {
        let is_due = self.next_report.is_none_or(|at| at <= now);
        if is_due {
            self.next_report = Some(now + interval);
        }
        is_due
    }

    /// Records that the disk has space again. Returns whether a report has to be withdrawn.
    pub(super) const fn end(&mut self) -> bool {
        core::mem::replace(self, Self::NONE).next_report.is_some()
    }

    /// Returns whether another write may begin, although `limit` of them wait for space.
    #[cold]
    pub(super) fn admits_write(&self, writes: &Persistence, log: &RaftLog, limit: u32) -> bool {
        let has_first_entry = log.term(writes.last_issued()) != Some(log.last().term);
        writes.has_room_when_full(limit, self.applies_from_memory, has_first_entry)
    }

    /// Returns how many of these entries a follower in `term` accepts. They follow the entry
    /// `previous`. `has_backlog` tells whether too many entries wait in its memory already.
    #[cold]
    pub(super) fn accepts(
        &self,
        term: Term,
        previous: EntryId,
        entries: &[Entry],
        has_backlog: bool,
    ) -> usize {
        let last_term = entries.last().map(|entry| entry.id.term);
        let has_first_entry = previous.term < term && last_term == Some(term);
        // The entries wait in memory, so they are taken only if queries need them, and only up to
        // a limit. Queries need the commit of the leader's first entry, and a state machine that
        // goes on without the disk.
        if (has_first_entry || self.applies_from_memory) && !has_backlog {
            return entries.len();
        }
        // A leader's first entry has space in the reserve, however much of other replicas waits.
        let first_term = entries.first().map(|entry| entry.id.term);
        usize::from(has_first_entry && first_term == Some(term))
    }
}

/// The entries at the end of a log that wait for space, and are not known to be committed.
///
/// Their node has acknowledged none of them, so it may drop them, as a restart would. With them, it
/// would elect only a leader whose log no majority can store. But they may be committed by the
/// others and compacted since, and a snapshot would have no space. So it drops them as late as
/// possible.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnstoredEntries<'a> {
    log: &'a RaftLog,
    may_drop: bool,
}

impl<'a> UnstoredEntries<'a> {
    pub(super) fn new(log: &'a RaftLog, writes: &Persistence, is_full: bool) -> Self {
        // The configuration of a new cluster, which is written with its identity, exists nowhere
        // else.
        let may_drop = is_full && writes.identity_is_durable();
        Self { log, may_drop }
    }

    /// Returns the last entry of the log without them.
    pub(crate) fn last_after_drop(self) -> EntryId {
        if self.may_drop
            && let Some(kept) = self.log.id(last_kept(self.log))
        {
            return kept;
        }
        self.log.last()
    }

    /// Returns the last entry to keep, if only these entries prevent a vote for a log that ends
    /// with `last`.
    pub(in crate::node) fn kept_for_vote(self, last: EntryId) -> Option<EntryId> {
        let shortest = self.last_after_drop();
        if last < shortest || last >= self.log.last() {
            return None;
        }
        // If the candidate's log is a prefix of this one, only the entries after it have to go.
        let is_prefix = self.log.id(last.index) == Some(last);
        Some(if is_prefix { last } else { shortest })
    }
}

/// Returns the last entry that may not be dropped, because it is durable or committed. A change of
/// members does not count: it would keep the commands before it, too.
fn last_kept(log: &RaftLog) -> Index {
    log.durable().max(log.commit_index)
}

/// A leader that cannot commit its first entry, because too few voters have space for its log.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct LogTooLong {
    /// Whether the other voters can elect a leader with a shorter log.
    pub(in crate::node) can_be_replaced: bool,
    /// Whether its next term may succeed without the entries that it has not stored itself.
    pub(in crate::node) can_drop: bool,
}

impl LogTooLong {
    /// Examines a leader, whose own disk may be full.
    pub(in crate::node) fn find(view: LeaderView<'_>, is_full: bool) -> Option<Self> {
        let log = view.log;
        // A voter with a full disk counts only if it has stored the first entry already.
        let can_store = |member| match view.peer(member) {
            Some(peer) => peer.disk != DiskHealth::Full || peer.match_index >= view.noop,
            None => !is_full || log.durable() >= view.noop,
        };
        if view.knows_commit_index() || is_majority(log.configuration(), can_store) {
            return None;
        }

        // A voter that has stored the whole log elects no shorter one.
        let lacks_log = |peer: &&Progress| peer.match_index < view.noop;
        // The others elect it under the latest configuration in their logs.
        let shorter_logs = view.peers.values().filter(lacks_log);
        let shorter_ends = shorter_logs.map(|peer| peer.match_index);
        let shorter_last = shorter_ends.fold(log.commit_index, Index::max);
        let (_, configuration) = log.configurations.at(shorter_last);
        let would_vote = |member| {
            let peer = view.peer(member).filter(lacks_log);
            peer.is_some_and(|peer| view.has_answered(peer))
        };
        Some(Self {
            can_be_replaced: is_majority(configuration, would_vote),
            can_drop: is_full && last_kept(log).next() < view.noop,
        })
    }
}

/// Returns whether too few voters have space for entries, apart from the leader's own disk.
pub(super) fn voters_lack_space(view: LeaderView<'_>) -> bool {
    let has_space = |member| {
        let peer = view.peer(member);
        peer.is_none_or(|peer| peer.disk != DiskHealth::Full)
    };
    !is_majority(view.log.configuration(), has_space)
}
