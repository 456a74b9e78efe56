//! Holds back votes and requests for votes until the write that contains the vote is durable. Keeps the pending writes
//! of the log lane for this.
//!
//! Read first: §5.1 "persistent state", and dissertation §10.2.1 on writing to disk in parallel.
//!
//! Invariant: completions are cumulative, and an older one never reverts a newer one (S5). A truncation shortens every
//! pending write, so that the completion of an overwritten entry does not make its replacement durable (S6).

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::hashing::unordered;
use crate::message::Envelope;
use crate::snapshot::{SnapshotMark, SnapshotMeta};
use crate::types::{EntryId, Identity, Index, PersistId, StorageId, Time};

/// The node's view of the log lane.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Persistence {
    /// The last write that was issued.
    handed: PersistId,
    /// The last write that is durable.
    done: PersistId,
    /// The first entry that was not issued.
    next: Index,
    /// The write that makes the current hard state durable. If term, vote or promise changed since the last write,
    /// this is the next one.
    hard_state_in: PersistId,
    under_way: Option<Box<UnderWay>>,
}

/// Pending writes with their rare parts (identity and snapshot mark), and the messages that wait for them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct UnderWay {
    /// Writes that were issued and are not durable yet.
    pending: VecDeque<Pending>,
    /// The new identity of the store, for the next write.
    identity: Option<Box<Identity>>,
    /// Messages to send once the given write is durable.
    withheld: VecDeque<(PersistId, Box<Envelope>)>,
    /// The snapshot mark for the next write.
    mark: Option<Box<SnapshotMark>>,
    /// Issued marks that are not durable yet, with their writes, oldest first.
    marks: VecDeque<(PersistId, EntryId)>,
}

impl UnderWay {
    fn is_over(&self) -> bool {
        self.pending.is_empty()
            && self.identity.is_none()
            && self.mark.is_none()
            && self.marks.is_empty()
            && self.withheld.is_empty()
    }
}

/// A new write, without its entries.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Write {
    pub(crate) id: PersistId,
    pub(crate) with_hard_state: bool,
    pub(crate) mark: Option<Box<SnapshotMark>>,
    pub(crate) identity: Option<Box<Identity>>,
}

/// An issued write that is not durable yet.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Pending {
    id: PersistId,
    /// The store of the write. A node that becomes a cluster of one gets a new store id.
    store: StorageId,
    /// The last entry that is durable after this write.
    last: Index,
    /// The time at which the write was issued.
    since: Time,
}

/// The withheld messages are hashed as an unordered collection, because those that wait for the same write are sent
/// together.
impl Hash for UnderWay {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            pending,
            identity,
            withheld,
            mark,
            marks,
        } = self;
        (pending, identity, mark, marks).hash(state);
        unordered(withheld, state);
    }
}

/// `done` comes first, because a hasher may number the other writes relative to it. Completed work is not hashed.
impl Hash for Persistence {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            handed,
            done,
            next,
            hard_state_in,
            under_way,
        } = self;
        let under_way = under_way.as_ref().filter(|some| !some.is_over());
        (done, handed, hard_state_in.max(done), next, under_way).hash(state);
    }
}

impl Persistence {
    /// Creates a lane in which everything up to `last` is durable.
    pub(crate) const fn new(last: Index) -> Self {
        Self {
            handed: PersistId(0),
            done: PersistId(0),
            next: last.next(),
            hard_state_in: PersistId(0),
            under_way: None,
        }
    }

    /// Releases the memory for writes if none is pending.
    pub(crate) fn give_back(&mut self) {
        self.under_way.take_if(|under_way| under_way.is_over());
    }

    /// Drops the withheld messages of the previous term, which are useless in the new one.
    pub(crate) fn forget_withheld(&mut self) {
        if let Some(under_way) = &mut self.under_way {
            under_way.withheld.clear();
        }
    }

    /// Records a change of the hard state, which the next write makes durable.
    pub(crate) fn hard_state_changed(&mut self) {
        self.hard_state_in = self.handed.next();
    }

    fn is_hard_state_changed(&self) -> bool {
        self.hard_state_in > self.handed
    }

    /// Records a new identity. One write makes it durable together with the hard state and all entries appended so
    /// far.
    pub(crate) fn identity_changed(&mut self, identity: Identity) {
        self.under_way.get_or_insert_default().identity = Some(Box::new(identity));
        self.hard_state_changed();
    }

    /// Returns whether the next write must contain everything that is pending, because the identity changed.
    pub(crate) fn is_whole(&self) -> bool {
        let under_way = self.under_way.as_ref();
        under_way.is_some_and(|some| some.identity.is_some())
    }

    /// Returns whether the current hard state is durable.
    pub(crate) fn hard_state_is_durable(&self) -> bool {
        self.done >= self.hard_state_in
    }

    /// Returns whether an issued write is not durable yet.
    pub(crate) fn is_writing(&self) -> bool {
        self.done < self.handed
    }

    /// Withholds a message until the current hard state is durable. Returns the message if it already is.
    pub(crate) fn withhold(&mut self, envelope: Box<Envelope>) -> Option<Box<Envelope>> {
        if self.hard_state_is_durable() {
            return Some(envelope);
        }
        // Keep one message for each receiver: it repeats its request until it is answered.
        let withheld = &mut self.under_way.get_or_insert_default().withheld;
        withheld.retain(|(_, other)| other.to != envelope.to);
        withheld.push_back((self.hard_state_in, envelope));
        None
    }

    /// Returns the next message that may be sent.
    pub(crate) fn released(&mut self) -> Option<Box<Envelope>> {
        let withheld = &mut self.under_way.as_mut()?.withheld;
        if withheld.front()?.0 > self.done {
            return None;
        }
        withheld.pop_front().map(|(_, envelope)| envelope)
    }

    /// Records a truncation of the log: the entries from `from` on were removed.
    pub(crate) fn truncated(&mut self, from: Index) {
        self.next = self.next.min(from);
        let under_way = self.under_way.as_mut();
        for write in under_way.into_iter().flat_map(|some| &mut some.pending) {
            write.last = write.last.min(from.previous());
        }
    }

    /// Records a new snapshot of this node's own state machine.
    pub(crate) fn snapshot_taken(&mut self, snapshot: SnapshotMeta) {
        let under_way = self.under_way.get_or_insert_default();
        assert!(
            !matches!(under_way.mark.as_deref(), Some(SnapshotMark::Installed(_))),
            "no snapshot is taken before an installed snapshot is durable"
        );
        under_way.mark = Some(Box::new(SnapshotMark::Taken(snapshot)));
    }

    /// Records that a received snapshot replaced the log. Of the entries in pending writes, only those up to
    /// `committed` are also in the new log (S6).
    pub(crate) fn snapshot_installed(&mut self, snapshot: SnapshotMeta, committed: Index) {
        self.truncated(committed.next());
        self.next = snapshot.id.index.next();
        self.under_way.get_or_insert_default().mark =
            Some(Box::new(SnapshotMark::Installed(snapshot)));
    }

    /// Returns the next snapshot whose mark has become durable.
    pub(crate) fn marked(&mut self) -> Option<EntryId> {
        let marks = &mut self.under_way.as_mut()?.marks;
        if marks.front()?.0 > self.done {
            return None;
        }
        marks.pop_front().map(|(_, snapshot)| snapshot)
    }

    /// Returns whether there is anything to write for a log that ends at `last`.
    #[inline(always)]
    pub(crate) fn has_news(&self, last: Index) -> bool {
        // A new identity also changes the hard state.
        self.next <= last
            || self.is_hard_state_changed()
            || self.under_way.as_ref().is_some_and(|it| it.mark.is_some())
    }

    /// Returns the first entry of the next write if the lane has capacity. The index may lie after the last entry of the log.
    ///
    /// On a full disk there is room for one more write with a snapshot mark: the pending ones may wait for the space that it frees.
    pub(crate) fn next_write(&self, inflight_max: u32, is_full: bool) -> Option<Index> {
        let has_room = self.under_way.as_ref().is_none_or(|it| {
            it.pending.len() < inflight_max as usize + usize::from(is_full && it.mark.is_some())
        });
        has_room.then_some(self.next)
    }

    /// Issues a write with the entries up to `to`.
    pub(crate) fn begin(&mut self, store: StorageId, to: Index, now: Time) -> Write {
        assert!(
            to.next() >= self.next,
            "entries are written once, and in order"
        );
        let changed = self.is_hard_state_changed();
        self.handed = self.handed.next();
        self.next = to.next();
        let under_way = self.under_way.get_or_insert_default();
        under_way.pending.push_back(Pending {
            id: self.handed,
            store,
            last: to,
            since: now,
        });
        let mark = under_way.mark.take();
        let identity = under_way.identity.take();
        if let Some(mark) = &mark {
            under_way.marks.push_back((self.handed, mark.meta().id));
        }
        Write {
            id: self.handed,
            // The hard state is written with every mark, because it holds the commit index, and the snapshot's entries
            // are committed.
            with_hard_state: changed || mark.is_some(),
            mark,
            identity,
        }
    }

    /// Issues the last write of a node that halts; `None` while the store has a new identity, which that write would lack.
    pub(crate) fn begin_last(&mut self) -> Option<PersistId> {
        if self.is_whole() {
            return None;
        }
        self.handed = self.handed.next();
        Some(self.handed)
    }

    /// Returns the last entry of the log on disk once all issued writes are durable.
    pub(crate) const fn last_issued(&self) -> Index {
        self.next.previous()
    }

    /// Returns the time at which the oldest pending write was issued.
    pub(crate) fn waits_since(&self) -> Option<Time> {
        let oldest = self.under_way.as_ref()?.pending.front();
        oldest.map(|write| write.since)
    }

    /// Returns whether this write was issued for this store and is not durable yet.
    pub(crate) fn is_pending(&self, store: StorageId, id: PersistId) -> bool {
        let mut pending = self.under_way.iter().flat_map(|some| &some.pending);
        pending.any(|write| write.id == id && write.store == store)
    }

    /// Records that every write up to `id` is durable, and returns the last durable entry. Returns `None` if `id` was
    /// already reported or never issued.
    pub(crate) fn completed(&mut self, id: PersistId) -> Option<Index> {
        if id <= self.done || id > self.handed {
            return None;
        }
        self.done = id;
        let pending = &mut self.under_way.as_mut()?.pending;
        let mut durable = None;
        while let Some(write) = pending.front().filter(|write| write.id <= id) {
            durable = Some(write.last);
            pending.pop_front();
        }
        durable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{Body, Session};
    use crate::node::tests::{from_node_2, identity, snapshot};

    const STORE: StorageId = StorageId(1);

    fn vote() -> Box<Envelope> {
        from_node_2(1, Session::default(), Body::VoteReply { granted: true })
    }

    #[test]
    fn a_vote_is_withheld_until_it_is_durable() {
        let mut lane = Persistence::new(Index(0));
        assert_eq!(lane.withhold(vote()), Some(vote()));
        lane.hard_state_changed();
        assert_eq!(lane.withhold(vote()), None);
        // Releasing memory does not drop pending changes.
        lane.give_back();
        let write = lane.begin(STORE, Index(0), Time(0));
        assert_eq!(lane.released(), None);
        lane.completed(write.id);
        assert_eq!(lane.released(), Some(vote()));
    }

    #[test]
    fn withheld_messages_of_an_earlier_term_are_never_sent() {
        let mut lane = Persistence::new(Index(0));
        lane.hard_state_changed();
        lane.withhold(vote());
        lane.forget_withheld();
        let write = lane.begin(STORE, Index(0), Time(0));
        lane.completed(write.id);
        assert_eq!(lane.released(), None);
    }

    #[test]
    fn a_new_identity_is_written_with_the_complete_state() {
        let mut lane = Persistence::new(Index(0));
        assert!(!lane.is_whole());
        lane.identity_changed(identity(1));
        assert!(lane.is_whole());
        let write = lane.begin(STORE, Index(0), Time(0));
        assert_eq!(write.identity.as_deref(), Some(&identity(1)));
        assert!(!lane.is_whole());
    }

    #[test]
    fn a_snapshot_counts_once_its_mark_is_durable() {
        let mut lane = Persistence::new(Index(9));
        lane.snapshot_taken(snapshot(5));
        lane.begin(STORE, Index(9), Time(0));
        assert_eq!(lane.marked(), None);
        lane.completed(PersistId(1));
        assert_eq!(lane.marked(), Some(snapshot(5).id));
    }
}
