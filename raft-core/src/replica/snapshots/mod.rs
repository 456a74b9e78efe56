//! When to take a snapshot, and which ones are needed (§7).
//!
//! The replica freezes the state machine and decides. The driver encodes, writes and reads snapshots in parallel.
//!
//! Invariant: only one snapshot is taken at a time, and none before the mark of the previous one is
//! durable.

pub(crate) mod backoff;
pub(crate) mod distance;
pub(crate) mod fetch;
pub(super) mod first;
pub(crate) mod jobs;
mod rate;
mod restore;
mod serve;
pub(crate) mod table;
pub(crate) mod transfer;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::collections::sort;
use crate::event::{Event, Input};
use crate::primitives::{EntryId, Index, Member, NodeId, RequestId, Span, Time};
use crate::replica::SnapshotJob;
use crate::snapshot::SnapshotMeta;

use self::distance::Scaling;
use self::restore::Restore;
use super::apply::watchdog::Watchdog;
use super::requests::encoding::ReplicatedRequest;
use super::{Output, Replica, SnapshotRefusal, StateMachine};

/// The state of a replica's own snapshots.
#[derive(Clone, Debug, Default)]
// Each task uses the first three fields.
#[repr(C)]
pub(super) struct Snapshots {
    /// Bytes of entries applied since the latest snapshot was frozen or restored.
    bytes: u64,
    scaling: Option<Box<Scaling>>,
    /// Whether the task that takes the image has outlasted the permit of the host.
    pub(super) is_overdue: bool,
    /// Whether the node has requested a snapshot.
    pub(super) wanted: bool,
    /// Whether the host allows no snapshot now, and whether one was due at the last drain nevertheless.
    is_barred: bool,
    is_postponed: bool,
    /// Whether an attempt has failed since the latest snapshot.
    has_failed: bool,
    /// Whether a full disk was the cause, which the log knows by itself.
    pub(super) lacked_space: bool,
    /// Whether the shared log was told that no snapshot can be taken.
    is_reported_stuck: bool,
    /// The snapshot that is being written.
    taking: Option<Box<Taking>>,
    /// The latest snapshot, if its file is damaged. Another one has to replace it.
    damaged: Option<Box<EntryId>>,
    /// After a failure, no snapshot is taken before this time unless a caller asks for one.
    pub(super) retry: Option<Time>,
    /// Requests for a snapshot, each with the lowest index that it must contain.
    callers: VecDeque<(Index, RequestId)>,
    refused: VecDeque<(RequestId, SnapshotRefusal)>,
    restore: Option<Box<Restore>>,
    /// Snapshots on the disk whose marks are not durable yet.
    unmarked: Vec<EntryId>,
    /// Snapshots that the driver was told to keep, and those written since.
    retained: Vec<EntryId>,
}

#[derive(Clone, Copy, Debug)]
struct Taking {
    id: EntryId,
    /// Value of `Snapshots::bytes` when the snapshot was frozen.
    bytes: u64,
    /// Whether the state has been found to be wrong since.
    is_wrong: bool,
    /// Whether the image has written nothing for the last election timeout.
    is_paused: bool,
    /// Whether it has once written nothing for the request timeout.
    hangs: bool,
}

impl Snapshots {
    pub(super) fn new(restored: Option<EntryId>) -> Self {
        Self {
            retained: restored.into_iter().collect(),
            ..Self::default()
        }
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.callers.shrink_to_fit();
        self.refused.shrink_to_fit();
    }

    pub(super) const fn has_failed(&self) -> bool {
        self.has_failed
    }

    const fn taking(&self) -> Option<&Taking> {
        match &self.taking {
            Some(taking) => Some(taking),
            None => None,
        }
    }

    /// Returns the snapshot that is being restored.
    pub(super) fn restoring(&self) -> Option<EntryId> {
        self.restore.as_deref().map(Restore::id)
    }

    /// Returns whether an attempt to restore that snapshot has failed.
    pub(super) fn has_restore_failed(&self) -> bool {
        self.restore.as_deref().is_some_and(Restore::has_failed)
    }

    /// Returns the time of the next such attempt, unless one runs.
    pub(super) fn restore_retry_at(&self) -> Option<Time> {
        self.restore.as_deref().and_then(Restore::retry_at)
    }

    /// Counts the bytes of applied entries, and returns their sum since the latest snapshot.
    pub(super) const fn applied(&mut self, bytes: u64) -> u64 {
        self.bytes = self.bytes.saturating_add(bytes);
        self.bytes
    }

    /// Returns whether nothing has to be done about snapshots. `durable` is the latest one.
    #[inline]
    pub(super) fn is_at_rest(&self, log_bytes: u64, durable: Option<EntryId>) -> bool {
        let Self {
            bytes,
            scaling: _,
            taking,
            wanted,
            is_barred: _,
            is_postponed,
            is_overdue: _,
            has_failed: _,
            lacked_space: _,
            is_reported_stuck: _,
            damaged: _,
            retry,
            callers,
            refused,
            restore,
            unmarked,
            retained,
        } = self;
        *bytes < log_bytes
            && taking.is_none()
            && !wanted
            && !is_postponed
            && retry.is_none()
            && callers.is_empty()
            && refused.is_empty()
            && restore.is_none()
            && unmarked.is_empty()
            && retained.iter().all(|id| Some(*id) == durable)
    }

    fn is_due(&mut self, now: Time, log_bytes: u64) -> bool {
        // Clear the deadline even if no snapshot can be taken now. Otherwise it would stay in the past, and the driver
        // would never sleep.
        self.retry = self.retry.filter(|retry| now < *retry);
        if self.taking.is_some() || self.restore.is_some() || !self.unmarked.is_empty() {
            return false;
        }
        let own = self.wanted || self.bytes >= log_bytes;
        !self.callers.is_empty() || (own && self.retry.is_none())
    }

    /// Records that a file of this snapshot is on the disk, or soon will be.
    pub(super) fn storing(&mut self, id: EntryId) {
        if !self.retained.contains(&id) {
            self.retained.push(id);
        }
    }

    /// Repeats a snapshot that did not fit, before the log fills the disk again.
    pub(super) const fn retry_with_space(&mut self) {
        if self.has_failed && self.lacked_space {
            self.wanted = true;
            self.retry = None;
        }
    }

    fn failed(&mut self, at: Time) {
        self.taking = None;
        self.has_failed = true;
        self.lacked_space = false;
        self.retry = Some(at);
        self.refuse_callers(SnapshotRefusal::Failed);
    }

    /// Gives up the snapshots that are requested or being written, because the state is wrong.
    pub(super) fn discard(&mut self) {
        if let Some(taking) = &mut self.taking {
            taking.is_wrong = true;
        }
        self.refuse_callers(SnapshotRefusal::WrongState);
    }

    fn refuse_callers(&mut self, refusal: SnapshotRefusal) {
        let callers = self.callers.drain(..);
        self.refused
            .extend(callers.map(|(_, request)| (request, refusal)));
    }

    pub(super) fn halted(&mut self) {
        self.taking = None;
        self.restore = None;
        self.retry = None;
        self.wanted = false;
        self.refuse_callers(SnapshotRefusal::Halted);
    }
}

/// Returns one to two timeouts, which differ by node and time: two nodes on one small disk, whose snapshots fit only one after
/// the other, would otherwise fail together again and again.
fn retry_delay(timeout: Span, node: NodeId, now: Time) -> Span {
    let sixteenths = (now.0 ^ node.0).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 60;
    Span(timeout.0.saturating_add(timeout.0 / 16 * sixteenths))
}

impl<S: StateMachine> Replica<S> {
    /// Takes a snapshot of everything that is applied, unless there is one. A later [`Replica::drain`] returns its id,
    /// once its mark is durable.
    pub fn snapshot(&mut self, at: Time, request: RequestId) {
        if !self.takes_id(request) {
            return;
        }
        self.now = self.now.max(at);
        let snapshots = &mut self.snapshots;
        let refusal = if self.node.is_halted() {
            SnapshotRefusal::Halted
        } else if self.is_wrong {
            SnapshotRefusal::WrongState
        } else if snapshots.callers.len() >= self.options.requests_max as usize {
            SnapshotRefusal::Busy
        } else if self.applied == Index(0) && self.node.snapshots().latest().is_none() {
            SnapshotRefusal::Nothing
        } else {
            return snapshots.callers.push_back((self.applied, request));
        };
        snapshots.refused.push_back((request, refusal));
    }

    /// Takes a snapshot early, because the disk has no space for another segment. The log is then compacted as far as possible.
    pub(crate) fn make_room(&mut self, at: Time) {
        self.now = self.now.max(at);
        self.snapshots.wanted = true;
        self.node.make_room();
    }

    #[inline]
    pub(super) fn has_compaction_changed(&self) -> bool {
        self.is_stuck() != self.snapshots.is_reported_stuck
    }

    /// Returns whether this replica can take a snapshot, if that has changed.
    pub(super) fn take_compaction_change(&mut self) -> Option<bool> {
        let is_stuck = self.is_stuck();
        let was_stuck = core::mem::replace(&mut self.snapshots.is_reported_stuck, is_stuck);
        (is_stuck != was_stuck).then_some(!is_stuck)
    }

    /// Returns whether a request to make room would have no effect for some time.
    #[inline]
    fn is_stuck(&self) -> bool {
        let snapshots = &self.snapshots;
        // Each start restores, so that counts only once it holds up a snapshot.
        let waits_for_restore = snapshots.wanted && snapshots.restore.is_some();
        // After a hang, it would otherwise store its whole backlog before it has compacted.
        let still_needs_room = snapshots.is_reported_stuck && snapshots.wanted;
        let image_fails = snapshots.has_failed && !snapshots.lacked_space;
        self.is_in_slow_call()
            || self.is_hanging()
            || self.is_wrong
            || waits_for_restore
            || still_needs_room
            || image_fails
            || self.image_hangs()
    }

    /// Returns whether a call has lasted for an election timeout. One that takes the image does not count: that of a large state may
    /// take so long, and leads to a snapshot.
    #[inline]
    pub(crate) const fn is_in_slow_call(&self) -> bool {
        matches!(self.watchdog, Watchdog::Running(_)) && self.snapshots.taking.is_none()
    }

    /// Notes for how long the image of the snapshot in progress has written nothing.
    pub(crate) fn set_image_pause(&mut self, pause: Span) {
        let options = self.node.options();
        if let Some(taking) = &mut self.snapshots.taking {
            taking.is_paused = pause >= options.election_timeout;
            taking.hangs |= pause >= options.request_timeout;
        }
    }

    pub(crate) fn is_image_paused(&self) -> bool {
        self.snapshots
            .taking()
            .is_some_and(|taking| taking.is_paused)
    }

    pub(crate) const fn image_hangs(&self) -> bool {
        matches!(self.snapshots.taking(), Some(Taking { hangs: true, .. }))
    }

    /// Passes `Input::StorageFull` to the node, and takes a snapshot to free space.
    #[cold]
    pub(super) fn on_storage_full(&mut self, at: Time) {
        self.snapshots.wanted = true;
        let input = Input::StorageFull;
        self.node.handle(Event { at, input });
        if self.applies_from_memory {
            self.tell(Input::ApplyFromMemory);
        }
    }

    /// Forbids or allows new snapshots.
    pub(crate) const fn bar_snapshots(&mut self, is_barred: bool) {
        self.snapshots.is_barred = is_barred;
    }

    /// Gives up the permit for a snapshot that has no image yet. It is wanted again once the state machine is back from its task.
    pub(crate) const fn end_postponement(&mut self) {
        self.snapshots.is_postponed = false;
        self.snapshots.is_overdue = self.is_calling();
    }

    /// Returns whether a snapshot is being taken, or waits until that is allowed.
    pub(crate) const fn is_taking(&self) -> bool {
        (self.snapshots.taking.is_some() && !self.snapshots.is_overdue && !self.image_hangs())
            || self.snapshots.is_postponed
    }

    /// Returns from when the store counts as hanging in a job for the snapshot that is fetched.
    pub(crate) fn fetch_store_due(&self) -> Time {
        let fetch = self.transfer.fetch.as_ref();
        let due = fetch.and_then(|fetch| fetch.store_due(self.node.options()));
        due.unwrap_or(Time::NEVER)
    }

    /// Returns the member whose snapshot the node waits for.
    pub(crate) fn fetch_source(&self) -> Option<Member> {
        let fetch = self.transfer.fetch.as_ref()?;
        fetch.ticket.map(|_| fetch.source)
    }

    /// Reports that a snapshot could not be taken. The replica tries again later.
    pub(crate) fn snapshot_failed(&mut self, at: Time, id: EntryId) {
        self.now = self.now.max(at);
        if self
            .snapshots
            .taking()
            .is_some_and(|taking| taking.id == id)
        {
            self.snapshots.failed(self.retry_time());
        }
    }

    fn retry_time(&self) -> Time {
        let node = self.node.identity().member.node;
        self.now + retry_delay(self.options.request_timeout, node, self.now)
    }

    /// Takes another snapshot if the file of the latest one is damaged, missing or unreadable.
    pub(crate) fn snapshot_damaged(&mut self, at: Time, id: EntryId) {
        self.now = self.now.max(at);
        if self.node.snapshots().latest() != Some(id) || self.node.is_halted() {
            return;
        }
        self.snapshots.damaged = Some(Box::new(id));
        self.snapshots.wanted = true;
        if self.node.status().last == id {
            // The next snapshot needs a later entry. A follower waits for one of its leader.
            let nothing = ReplicatedRequest::Elapsed {
                span: Span(0),
                session_timeout: None,
            };
            self.node.append_unasked(self.now, nothing.encode());
        }
    }

    /// Returns whether the file of this snapshot is known to be damaged.
    pub(super) fn is_damaged(&self, id: EntryId) -> bool {
        self.snapshots.damaged.as_deref() == Some(&id)
    }

    /// Handles a snapshot that was written, verified and synced.
    pub(super) fn snapshot_taken(&mut self, snapshot: SnapshotMeta) {
        let id = snapshot.id;
        if let Some(taking) = self.snapshots.taking.take_if(|taking| taking.id == id) {
            if taking.is_wrong {
                return;
            }
            self.snapshots.bytes -= taking.bytes.min(self.snapshots.bytes);
            self.snapshots.wanted = false;
            if self.snapshots.damaged.take().is_some() {
                // If the disk damages every file, do not write without a pause.
                self.snapshots.retry = Some(self.retry_time());
            }
        }
        self.tell(Input::SnapshotTaken { snapshot });
        self.stored(id);
    }

    /// Handles a snapshot on the disk, whether or not the node will use it.
    pub(super) fn stored(&mut self, id: EntryId) {
        let snapshots = &mut self.snapshots;
        if self.node.snapshots().latest() == Some(id) && !snapshots.unmarked.contains(&id) {
            snapshots.unmarked.push(id);
        }
        snapshots.has_failed = false;
        snapshots.storing(id);
        self.ask_for_size(id);
    }

    pub(super) fn tell(&mut self, input: Input) {
        let at = self.now;
        self.node.handle(Event { at, input });
    }

    /// Takes a snapshot if one is due: freezes the state machine, now or with the next task, and passes its image to the
    /// driver.
    pub(super) fn begin_snapshot(&mut self, outputs: &mut Vec<Output<S>>) {
        let log_bytes = self.snapshot_distance();
        // A state machine with its own store may be ahead of the entries applied since this boot.
        let whole = self.applied >= self.durable.holds() && !self.is_wrong;
        let was_postponed = core::mem::take(&mut self.snapshots.is_postponed);
        if !self.snapshots.is_due(self.now, log_bytes) || !whole {
            return;
        }
        if self.snapshots.is_barred || self.is_calling() {
            // A state machine that hangs must not use up a permit of the host.
            self.snapshots.is_postponed =
                (was_postponed && !self.is_hanging()) || !self.is_calling();
            return;
        }
        let Some(snapshot) = self.node.snapshot_meta(self.applied) else {
            // Nothing was applied since the latest snapshot.
            let latest = self.node.snapshots().latest();
            self.snapshots.wanted = latest.is_some_and(|id| self.is_damaged(id));
            return;
        };
        self.snapshots.taking = Some(Box::new(Taking {
            id: snapshot.id,
            bytes: self.snapshots.bytes,
            is_wrong: false,
            is_paused: false,
            hangs: false,
        }));
        self.snapshots.storing(snapshot.id);
        if let Some(executor) = self.at_hand() {
            match executor.image() {
                Some(image) => outputs.push(Output::Job(SnapshotJob::Take(snapshot, image))),
                None => self.snapshot_failed(self.now, snapshot.id),
            }
        } else {
            self.calls.images().snapshot = Some(snapshot);
        }
    }

    /// Returns the results of requested snapshots, and tells the driver which snapshots to keep.
    pub(super) fn settle_snapshots(&mut self, outputs: &mut Vec<Output<S>>) {
        let snapshots = &mut self.snapshots;
        while let Some((request, refusal)) = snapshots.refused.pop_front() {
            let result = Err(refusal);
            outputs.push(Output::Snapshot { request, result });
        }
        let durable = self.node.snapshots().durable();
        if let Some(durable) = durable {
            // The mark of this snapshot is durable, and so are all earlier ones.
            snapshots.unmarked.retain(|id| id.index > durable.index);
            // Its replacement needs another entry, which may never come, so the callers do not wait for it.
            let result = if snapshots.damaged.as_deref() == Some(&durable) {
                Err(SnapshotRefusal::Failed)
            } else {
                Ok(durable)
            };
            // Later requests never have a lower index.
            while let Some((least, request)) = snapshots.callers.front().copied()
                && least <= durable.index
            {
                snapshots.callers.pop_front();
                outputs.push(Output::Snapshot { request, result });
            }
        }
        self.retain(durable, outputs);
    }

    fn retain(&mut self, durable: Option<EntryId>, outputs: &mut Vec<Output<S>>) {
        let snapshots = &self.snapshots;
        // The latest snapshot is always kept, and usually there is no other.
        if snapshots.retained.iter().all(|id| Some(*id) == durable) {
            return;
        }
        let taking = snapshots.taking().map(|taking| taking.id);
        let mut keep: Vec<EntryId> = self.transfer.in_use(self.now).collect();
        keep.extend(&snapshots.unmarked);
        keep.extend(
            [durable, snapshots.restoring(), taking]
                .into_iter()
                .flatten(),
        );
        sort(&mut keep);
        keep.dedup();
        let retained = &mut self.snapshots.retained;
        if retained.iter().any(|id| !keep.contains(id)) {
            retained.clone_from(&keep);
            outputs.push(Output::Job(SnapshotJob::Retain(keep)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Snapshots, retry_delay};
    use crate::primitives::{EntryId, Index, NodeId, RequestId, Span, Time};

    /// Regression: two nodes on one disk tried to take their snapshots at the same time for minutes.
    #[test]
    fn snapshots_that_fail_together_are_tried_again_at_different_times() {
        let timeout = Span::from_millis(5_000);
        let apart = (0..100).filter(|round| {
            let now = Time(round * 7_000_000_000);
            let delays = [1, 2].map(|node| retry_delay(timeout, NodeId(node), now));
            let allowed = timeout.0..2 * timeout.0;
            assert!(delays.iter().all(|delay| allowed.contains(&delay.0)));
            delays[0] != delays[1]
        });
        assert!(apart.count() > 80);
    }

    /// A failed snapshot is tried again after a deadline. If a peer's snapshot is being installed
    /// at that time, the deadline must still be cleared, or the driver would use a whole processor
    /// (I21).
    #[test]
    fn a_retry_deadline_is_cleared_even_while_no_snapshot_can_be_taken() {
        let mut snapshots = Snapshots::new(None);
        snapshots.failed(Time(10));
        assert_eq!(snapshots.retry, Some(Time(10)));
        snapshots.unmarked.push(EntryId::ZERO);
        assert!(!snapshots.is_due(Time(10), 0));
        assert_eq!(snapshots.retry, None);
        snapshots.unmarked.clear();
        assert!(snapshots.is_due(Time(11), 0));
    }

    #[test]
    fn a_failure_delays_all_snapshots_but_requested_ones() {
        let mut snapshots = Snapshots::new(None);
        snapshots.wanted = true;
        assert!(snapshots.is_due(Time(0), u64::MAX));
        snapshots.failed(Time(10));
        assert!(!snapshots.is_due(Time(9), u64::MAX));
        snapshots.callers.push_back((Index(1), RequestId(1)));
        assert!(snapshots.is_due(Time(9), u64::MAX));
        snapshots.callers.clear();
        assert!(!snapshots.is_due(Time(9), u64::MAX));
        assert!(snapshots.is_due(Time(10), u64::MAX));
    }
}
