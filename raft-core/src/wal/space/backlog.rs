//! The writes of one replica that wait for space, and the order in which a full log performs them.
//!
//! Commands wait. Votes, snapshot marks and compactions go ahead of them, so that a replica can elect a leader and free space
//! however many commands wait. Commands that a later write replaces, or that a snapshot contains, are never written.
//!
//! A *mark* records a snapshot that was taken or installed. The *head* of a backlog is a write without entries that has its latest
//! hard state and mark. A commit index beyond the end of the log marks a *loss*: the disk has lost acknowledged entries.
//!
//! [`Room`] is the class of a record, which says what space it may take. `Whole`, for commands, is the first to be refused.
//! `Carried` may take a small part of the files that are reserved for a full disk, and `Urgent` most of them.
//!
//! Invariant: entries reach the disk in order. A hard state that goes ahead never calls an entry committed that still waits,
//! except with the mark of a loss, which lies beyond the log in any case.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use crate::action::{CompactLog, Persist};
use crate::primitives::{Index, PersistId};
use crate::snapshot::SnapshotMark;
use crate::wal::disk::DiskError;

use super::room::{Room, is_command};

/// The tasks of a replica that have had no space.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Oldest first. No write replaces entries of an earlier one.
    writes: VecDeque<Persist>,
    /// The latest compaction, which includes the earlier ones.
    compaction: Option<CompactLog>,
    /// The last write whose hard state has gone ahead.
    ahead: Option<PersistId>,
}

/// The commit index and the last entry in the log, without the writes that wait. They need not be synced.
#[derive(Clone, Copy)]
pub(crate) struct Stored {
    pub(crate) commit: Index,
    pub(crate) last: Index,
}

impl Stored {
    /// Updates both for a write that was appended.
    fn follow(&mut self, write: &Persist) {
        if let Some(hard_state) = &write.hard_state {
            self.commit = hard_state.commit;
        }
        if let Some(SnapshotMark::Installed(meta)) = write.snapshot.as_deref() {
            self.last = meta.id.index;
        }
        self.last = last_index(write).unwrap_or(self.last);
    }
}

/// A record for the log.
pub(crate) enum Step<'a> {
    Compact(&'a CompactLog),
    /// A whole write, to be reported with `Input::Persisted`.
    Write(&'a Persist, Room),
    /// The hard state and the mark of a write, to be reported with `Input::PersistedAhead`.
    Ahead(&'a Persist),
}

impl Backlog {
    /// Returns whether no task waits.
    pub(crate) fn is_empty(&self) -> bool {
        let Self {
            writes,
            compaction,
            ahead: _,
        } = self;
        writes.is_empty() && compaction.is_none()
    }

    /// Adds a compaction, in place of any earlier one.
    pub(crate) fn compact(&mut self, log: CompactLog) {
        self.compaction = Some(log);
    }

    /// Adds a write, and merges it with those whose entries it replaces.
    pub(crate) fn push(&mut self, mut write: Persist) {
        if let Some(from) = first_replaced(&write) {
            // The merged write takes the place of the first one that loses entries, and of all after it.
            let loses_entries =
                |earlier: &Persist| last_index(earlier).is_some_and(|last| last >= from);
            if let Some(position) = self.writes.iter().position(loses_entries) {
                for earlier in self.writes.split_off(position).into_iter().rev() {
                    write = merge(earlier, write, from);
                }
            }
        }
        self.writes.push_back(write);
    }

    /// Passes everything that has space to `record`, which appends it to the log. `stored` is the state of that log before.
    ///
    /// Both kinds of log call it at each attempt to continue. A step that `record` accepts is removed, and the others stay.
    ///
    /// # Errors
    ///
    /// The error of `record`; [`DiskError::Full`] if anything still waits.
    pub(crate) fn perform(
        &mut self,
        mut stored: Stored,
        mut record: impl FnMut(Step<'_>) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        loop {
            // The compaction goes first as soon as it can, because it frees space for the writes.
            if let Some(log) = &self.compaction
                && self.may_compact(log)
            {
                record(Step::Compact(log))?;
                self.compaction = None;
            }

            let Some(write) = self.writes.front() else {
                return Ok(());
            };
            match record(Step::Write(write, self.room_of_first())) {
                Ok(()) => {
                    stored.follow(write);
                    self.writes.pop_front();
                }
                Err(full @ DiskError::Full { .. }) => {
                    // The head goes ahead once. The loop then tries again, because its mark may allow the compaction.
                    let Some(head) = self.head(stored) else {
                        return Err(full);
                    };
                    record(Step::Ahead(&head))?;
                    self.remove_head(&head);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns whether a compaction can go ahead: neither its snapshot nor its entries may wait.
    fn may_compact(&self, log: &CompactLog) -> bool {
        let is_needed = |write: &Persist| {
            write.snapshot.is_some()
                || first_replaced(write).is_some_and(|first| first <= log.base.index)
        };
        !self.writes.iter().any(is_needed)
    }

    /// Returns the space that the first write may take.
    fn room_of_first(&self) -> Room {
        if self.writes.front().map(Room::of) == Some(Room::Urgent) {
            return Room::Urgent;
        }
        // No query is answered until a leader's first entry is committed, so the commands before it cannot wait for long.
        if self.writes.iter().any(is_urgent_in_order) {
            Room::Carried
        } else {
            Room::Whole
        }
    }

    /// Returns the latest hard state and mark as a write without entries. Returns `None` if there are none, or if they have
    /// gone ahead already or cannot.
    fn head(&self, stored: Stored) -> Option<Persist> {
        // The hard state of a new identity belongs to entries that the old one does not have.
        if self.writes.iter().any(|write| write.identity.is_some()) {
            return None;
        }

        // Each mark comes with a hard state.
        let mut latest_first = self.writes.iter().rev();
        let last = latest_first.find(|write| write.hard_state.is_some())?;
        let mut hard_state = last.hard_state.clone()?;
        if self.ahead == Some(last.id) {
            return None;
        }

        // After a restart, the node would take entries for committed that it has not stored. So the commit index covers only
        // the stored ones and the snapshot.
        let mark = self.mark();
        let in_snapshot = mark.as_ref().map_or(Index(0), |mark| mark.meta().id.index);
        if !self.may_mark_loss(last.id, hard_state.commit, stored.last) {
            hard_state.commit = stored.commit.max(in_snapshot);
        }
        Some(Persist {
            hard_state: Some(hard_state),
            snapshot: mark.map(Box::new),
            entries: [].into(),
            ..last.clone()
        })
    }

    /// Returns whether the commit index of a write marks a loss, and can go ahead. A restart would forget the loss otherwise.
    fn may_mark_loss(&self, id: PersistId, commit: Index, stored_last: Index) -> bool {
        let mut latest_first = self.writes.iter().rev().filter(|write| write.id <= id);
        let last_entry = latest_first.find_map(last_index);
        let is_beyond_log = last_entry.is_some_and(|last| commit > last);

        // Such an index calls all stored entries committed, so none may be about to be replaced.
        let mut firsts = self.writes.iter().filter_map(first_replaced);
        is_beyond_log && firsts.all(|first| first > stored_last)
    }

    /// Returns the latest mark. If its snapshot contains entries that wait, it replaces the log like a received one.
    fn mark(&self) -> Option<SnapshotMark> {
        let mut latest_first = self.writes.iter().rev();
        let mark = latest_first.find_map(|write| write.snapshot.as_deref())?;
        let first_waiting = self.writes.iter().find_map(first_replaced);
        let meta = mark.meta().clone();
        if first_waiting.is_some_and(|first| first <= meta.id.index) {
            Some(SnapshotMark::Installed(meta))
        } else {
            Some(SnapshotMark::Taken(meta))
        }
    }

    /// Removes from the writes what `head` has written: all marks, the earlier hard states, and the entries in its snapshot.
    fn remove_head(&mut self, head: &Persist) {
        self.ahead = Some(head.id);
        let in_snapshot = head.snapshot.as_ref().map(|mark| mark.meta().id.index);
        for write in &mut self.writes {
            write.snapshot = None;
            // The latest hard state is written again after the entries, with its commit index.
            if write.id != head.id {
                write.hard_state = None;
            }
            if let Some(index) = in_snapshot {
                let later = write.entries.iter().filter(|entry| entry.id.index > index);
                write.entries = later.cloned().collect();
            }
        }

        // Empty writes are dropped, except the last one: its report covers all others.
        let last = self.writes.back().map(|write| write.id);
        self.writes.retain(|write| {
            !write.entries.is_empty() || write.hard_state.is_some() || Some(write.id) == last
        });
    }
}

/// Returns whether a write has something urgent that cannot go ahead of earlier commands: a new identity, or an entry that is no
/// command, such as a leader's first one.
fn is_urgent_in_order(write: &Persist) -> bool {
    write.identity.is_some() || write.entries.iter().any(|entry| !is_command(entry))
}

/// Returns the index from which a write replaces the log, or `None` if it leaves the log as it is. An installed snapshot
/// replaces all of it.
fn first_replaced(write: &Persist) -> Option<Index> {
    match write.snapshot.as_deref() {
        Some(SnapshotMark::Installed(_)) => Some(Index(0)),
        Some(SnapshotMark::Taken(_)) | None => write.entries.first().map(|entry| entry.id.index),
    }
}

/// Returns the index of a write's last entry.
fn last_index(write: &Persist) -> Option<Index> {
    write.entries.last().map(|entry| entry.id.index)
}

/// Returns one write with the effect of two. The later one replaces the entries from an index on.
fn merge(earlier: Persist, later: Persist, from: Index) -> Persist {
    let snapshot = match (earlier.snapshot.as_deref(), later.snapshot.as_deref()) {
        // The stored log does not lead up to either snapshot, so the later one has to replace it.
        (Some(SnapshotMark::Installed(_)), Some(mark)) => {
            Some(SnapshotMark::Installed(mark.meta().clone()))
        }
        (earlier_mark, later_mark) => later_mark.or(earlier_mark).cloned(),
    };

    // The log begins after an installed snapshot.
    let base = match &snapshot {
        Some(SnapshotMark::Installed(meta)) => meta.id.index,
        Some(SnapshotMark::Taken(_)) | None => Index(0),
    };
    let not_replaced = earlier.entries.iter().filter(|entry| entry.id.index < from);
    let entries = not_replaced
        .chain(&*later.entries)
        .filter(|entry| entry.id.index > base);

    Persist {
        entries: entries.cloned().collect(),
        hard_state: later.hard_state.or(earlier.hard_state),
        snapshot: snapshot.map(Box::new),
        identity: later.identity.or(earlier.identity),
        ..later
    }
}
