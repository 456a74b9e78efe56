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

use crate::collections::short_queue::ShortQueue;
use crate::membership::hashing::unordered;
use crate::message::Envelope;
use crate::primitives::{EntryId, Identity, Index, PersistId, StorageId, Time};
use crate::snapshot::{SnapshotMark, SnapshotMeta};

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
    pending: ShortQueue<Pending>,
    /// The new identity of the store, for the next write.
    identity: Option<Box<Identity>>,
    /// Messages to send once the given write is durable.
    withheld: VecDeque<(PersistId, Box<Envelope>)>,
    /// The snapshot mark for the next write.
    mark: Option<Box<SnapshotMark>>,
    /// Issued marks that are not durable yet, with their writes, oldest first.
    marks: VecDeque<(PersistId, EntryId)>,
    /// The last write whose hard state and mark are durable, although entries wait for space.
    ahead: PersistId,
    /// Whether issued entries were dropped from the log, and no write has replaced them. They may still reach the disk.
    has_dropped: bool,
}

impl UnderWay {
    /// Returns whether nothing is pending, so that the box can be dropped.
    fn is_over(&self) -> bool {
        let Self {
            pending,
            identity,
            withheld,
            mark,
            marks,
            // It only has an effect while a write is pending.
            ahead: _,
            has_dropped,
        } = self;
        pending.is_empty()
            && identity.is_none()
            && mark.is_none()
            && marks.is_empty()
            && withheld.is_empty()
            && !has_dropped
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
    /// The last entry in the lane after this write, which a truncation does not change.
    issued: Index,
    with_hard_state: bool,
    with_identity: bool,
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
            ahead,
            has_dropped,
        } = self;
        (pending, identity, mark, marks, has_dropped).hash(state);
        // Only a report for a pending write has an effect.
        let is_ahead = |write: &&Pending| write.id <= *ahead;
        pending.iter().filter(is_ahead).count().hash(state);
        (*ahead > PersistId(0)).hash(state);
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
        let under_way = under_way.as_ref().filter(|under_way| !under_way.is_over());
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
    pub(crate) fn shrink_to_fit(&mut self) {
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

    /// Returns whether the current identity is durable.
    pub(crate) fn identity_is_durable(&self) -> bool {
        let mut pending = self.under_way.iter().flat_map(|some| some.pending.iter());
        !self.is_whole() && !pending.any(|write| write.with_identity)
    }

    /// Returns whether the current hard state is durable.
    pub(crate) fn hard_state_is_durable(&self) -> bool {
        self.done >= self.hard_state_in || self.done_or_ahead() >= self.hard_state_in
    }

    /// Returns the last write whose hard state and mark are durable.
    fn done_or_ahead(&self) -> PersistId {
        let ahead = self.under_way.as_ref().map(|under_way| under_way.ahead);
        self.done.max(ahead.unwrap_or(self.done))
    }

    /// Returns whether an issued write is not durable yet.
    #[inline]
    pub(crate) fn is_writing(&self) -> bool {
        self.done < self.handed
    }

    /// Returns the only pending write, if it has nothing but the entries up to `last`, and nothing waits for it.
    #[inline]
    pub(crate) fn only_write(&self, store: StorageId, last: Index) -> Option<PersistId> {
        let write = self.under_way.as_ref()?.pending.front()?;
        // Marks, identities and withheld messages all come with a hard state.
        let is_plain = !write.with_hard_state && write.store == store && write.last == last;
        (write.id == self.handed && is_plain && !self.has_unwritten(last)).then_some(write.id)
    }

    /// Reads its cache lines: see `node/hosting/prefetch.rs`.
    #[inline(always)]
    pub(crate) fn prefetch(&self) -> u64 {
        self.under_way.as_ref().map_or(0, |under_way| {
            u64::from(under_way.pending.is_empty())
                ^ (under_way.withheld.len() ^ under_way.marks.len()) as u64
        })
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
    #[inline]
    pub(crate) fn released(&mut self) -> Option<Box<Envelope>> {
        let under_way = self.under_way.as_mut()?;
        let withheld = &mut under_way.withheld;
        if withheld.front()?.0 > self.done.max(under_way.ahead) {
            return None;
        }
        withheld.pop_front().map(|(_, envelope)| envelope)
    }

    /// Records a truncation of the log: the entries from `from` on were removed.
    pub(crate) fn truncated(&mut self, from: Index) {
        self.next = self.next.min(from);
        let under_way = self.under_way.as_mut();
        for write in under_way
            .into_iter()
            .flat_map(|some| some.pending.iter_mut())
        {
            write.last = write.last.min(from.previous());
        }
    }

    /// Records that entries were removed without others in their place.
    pub(crate) fn dropped(&mut self) {
        self.under_way.get_or_insert_default().has_dropped = true;
    }

    /// Returns whether the log on the disk may end with entries that were dropped.
    pub(crate) fn has_dropped(&self) -> bool {
        self.under_way
            .as_ref()
            .is_some_and(|under_way| under_way.has_dropped)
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
    #[inline]
    pub(crate) fn marked(&mut self) -> Option<EntryId> {
        let under_way = self.under_way.as_mut()?;
        let marks = &mut under_way.marks;
        if marks.front()?.0 > self.done.max(under_way.ahead) {
            return None;
        }
        marks.pop_front().map(|(_, snapshot)| snapshot)
    }

    /// Returns whether there is anything to write for a log that ends at `last`.
    #[inline(always)]
    pub(crate) fn has_unwritten(&self, last: Index) -> bool {
        // A new identity also changes the hard state.
        self.next <= last
            || self.is_hard_state_changed()
            || self
                .under_way
                .as_ref()
                .is_some_and(|under_way| under_way.mark.is_some())
    }

    /// Returns the first entry of the next write. The index may lie after the last entry of the log.
    pub(crate) const fn next(&self) -> Index {
        self.next
    }

    /// Returns whether the lane has capacity for another write.
    pub(crate) fn has_room(&self, inflight_max: u32) -> bool {
        let under_way = self.under_way.as_ref();
        under_way.is_none_or(|under_way| under_way.pending.len() < inflight_max as usize)
    }

    /// Returns whether the next write may exceed that capacity, because the pending ones wait for space.
    ///
    /// Any log gets one more write with a vote or a snapshot mark: the pending ones may wait for the space that it frees. A log
    /// that writes these ahead gets the next one as soon as it has reported the last. It also gets the entries that replace
    /// those that wait, and those up to a leader's first entry.
    pub(crate) fn has_room_when_full(
        &self,
        inflight_max: u32,
        writes_ahead: bool,
        has_first_entry: bool,
    ) -> bool {
        let Some(under_way) = &self.under_way else {
            return true;
        };
        let pending = &under_way.pending;
        let ahead = under_way.ahead;
        let unreported = || pending.iter().filter(|write| write.id > ahead);
        let writes_ahead = writes_ahead || ahead > PersistId(0);
        if self.is_hard_state_changed() || under_way.mark.is_some() {
            return unreported().count() <= inflight_max as usize
                || (writes_ahead && !unreported().any(|write| write.with_hard_state));
        }
        let last = pending.back();
        writes_ahead && (has_first_entry || last.is_some_and(|write| self.next <= write.issued))
    }

    /// Returns the last entry of the snapshot whose mark the next write has.
    pub(crate) fn next_mark(&self) -> Option<Index> {
        let mark = self.under_way.as_ref()?.mark.as_ref()?;
        Some(mark.meta().id.index)
    }

    /// Issues a write with the entries up to `to`.
    #[inline]
    pub(crate) fn begin(&mut self, store: StorageId, to: Index, now: Time) -> Write {
        assert!(
            to.next() >= self.next,
            "entries are written once, and in order"
        );
        let changed = self.is_hard_state_changed();
        self.handed = self.handed.next();
        let has_entries = core::mem::replace(&mut self.next, to.next()) <= to;
        let under_way = self.under_way.get_or_insert_default();
        // Only entries replace those of earlier writes.
        let earlier = under_way.pending.back().filter(|_| !has_entries);
        let issued = earlier.map_or(to, |write| write.issued.max(to));
        // The hard state is written with every mark, because it holds the commit index, and the snapshot's entries
        // are committed.
        let with_hard_state = changed || under_way.mark.is_some();
        under_way.pending.push_back(Pending {
            id: self.handed,
            store,
            last: to,
            issued,
            with_hard_state,
            with_identity: under_way.identity.is_some(),
            since: now,
        });
        let mark = under_way.mark.take();
        if has_entries || matches!(mark.as_deref(), Some(SnapshotMark::Installed(_))) {
            under_way.has_dropped = false;
        }
        let identity = under_way.identity.take();
        if let Some(mark) = &mark {
            under_way.marks.push_back((self.handed, mark.meta().id));
        }
        Write {
            id: self.handed,
            with_hard_state,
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
    #[inline]
    pub(crate) fn waits_since(&self) -> Option<Time> {
        let oldest = self.under_way.as_ref()?.pending.front();
        oldest.map(|write| write.since)
    }

    /// Returns whether this write was issued for this store and is not durable yet.
    pub(crate) fn is_pending(&self, store: StorageId, id: PersistId) -> bool {
        let mut pending = self.under_way.iter().flat_map(|some| some.pending.iter());
        pending.any(|write| write.id == id && write.store == store)
    }

    /// Records that the hard state and the marks of the writes up to `id` are durable. Returns the last entry that the
    /// snapshots of these marks contain.
    pub(crate) fn completed_ahead(&mut self, id: PersistId) -> Option<Index> {
        if id <= self.done || id > self.handed {
            return None;
        }
        let under_way = self.under_way.as_mut()?;
        under_way.ahead = under_way.ahead.max(id);
        let (_, snapshot) = under_way.marks.iter().rfind(|(write, _)| *write <= id)?;
        for write in under_way.pending.iter_mut() {
            write.last = write.last.max(snapshot.index);
        }
        Some(snapshot.index)
    }

    /// Records that every write up to `id` is durable, and returns the last durable entry. Returns `None` if `id` was
    /// already reported or never issued.
    #[inline]
    pub(crate) fn completed(&mut self, id: PersistId) -> Option<Index> {
        if id <= self.done || id > self.handed {
            return None;
        }
        self.done = id;
        let pending = &mut self.under_way.as_mut()?.pending;
        let mut durable = None;
        while let Some(write) = pending.front().filter(|write| write.id <= id) {
            durable = Some(write.last);
            pending.remove_front();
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
        from_node_2(
            1,
            Session::default(),
            Body::VoteReply {
                granted: true,
                versions: None,
            },
        )
    }

    #[test]
    fn a_vote_is_withheld_until_it_is_durable() {
        let mut lane = Persistence::new(Index(0));
        assert_eq!(lane.withhold(vote()), Some(vote()));
        lane.hard_state_changed();
        assert_eq!(lane.withhold(vote()), None);
        // Releasing memory does not drop pending changes.
        lane.shrink_to_fit();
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
