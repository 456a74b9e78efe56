//! Events that a state machine emits, and the latest of them, which a replica keeps for subscribers.
//!
//! Read first: [the guide](crate::guide::watching).
//!
//! Invariant: an [`EventLog`] has every event between its start and its end. All replicas of a cluster emit the same
//! events at the same positions, so a subscriber can continue at any of them.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::event::{Event, Input};
use crate::primitives::{ClusterId, GroupId, Identity, Index, Span, Time};

use super::machine::outbox::take_events;
use super::{Replica, StateMachine};

/// The memory for events, unless the options set another limit.
pub(super) const KEPT_BYTES: usize = 64 << 20;
/// The memory that counts for an event besides its key and value. It covers the places in a log and in a copy of it.
const EVENT_BYTES: usize = 512;
/// The size of a batch from [`Replica::events`].
const BATCH_BYTES: usize = 1 << 20;
/// The age of its state, in election timeouts, from which a replica sends subscribers elsewhere. An election takes less.
const CUT_OFF_TIMEOUTS: u64 = 4;

/// A place in the history of a cluster: after an entry, or between two events of one entry.
///
/// It means the same at every node, and can be stored. Positions of one cluster are ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The cluster. A cluster that was restored from a backup has another id.
    pub cluster: ClusterId,
    /// The consensus group.
    pub group: GroupId,
    /// The entry.
    pub index: Index,
    /// The number of this entry's events before the position, or `u32::MAX` if no further one follows.
    pub events: u32,
}

impl Position {
    /// Returns the position after an entry and all its events.
    #[must_use]
    pub const fn after(identity: Identity, index: Index) -> Self {
        Self {
            cluster: identity.cluster,
            group: identity.group,
            index,
            events: u32::MAX,
        }
    }

    /// Checks a subscriber's position against one from a later [`Input::Read`](crate::Input::Read).
    ///
    /// # Errors
    ///
    /// If the cluster has not reached it, for example because all disks were restored from copies. Other events will take the
    /// places up to it, and the subscriber would skip them.
    pub fn check_reached(self, present: Self) -> Result<(), WatchRefusal> {
        if self.has_history_of(present) && present.index < self.index {
            return Err(WatchRefusal::Behind {
                after: self,
                start: present,
            });
        }
        Ok(())
    }

    fn has_history_of(self, other: Self) -> bool {
        (self.cluster, self.group) == (other.cluster, other.group)
    }
}

/// An event of a committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Emitted<E = Bytes> {
    /// The position just after this event.
    pub position: Position,
    /// The key, by which filters select it.
    pub key: Bytes,
    /// The value.
    pub value: E,
}

impl Emitted {
    fn memory_bytes(&self) -> usize {
        EVENT_BYTES + self.key.len() + self.value.len()
    }
}

/// Selects events by their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Filter {
    /// Events with this key.
    Key(Bytes),
    /// Events whose key begins with these bytes.
    Prefix(Bytes),
}

impl Filter {
    /// Selects all events.
    pub const ALL: Self = Self::Prefix(Bytes::new());

    /// Selects the events with this key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self::Key(Bytes::copy_from_slice(key.as_ref()))
    }

    /// Selects the events whose key begins with these bytes.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::Prefix(Bytes::copy_from_slice(prefix.as_ref()))
    }

    /// Returns whether events with this key are selected.
    #[must_use]
    pub fn matches(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(wanted) => wanted == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }
}

/// All selected events between two positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The events, in order.
    pub events: Vec<Emitted>,
    /// The position from which to continue. It advances even if no event is selected.
    pub end: Position,
    /// Whether the log goes on after `end`. Otherwise further events come only with new entries.
    pub has_more: bool,
}

/// The reason why a node has no events for a subscriber. Another node may have them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum WatchRefusal {
    /// The events after the position are no longer kept, or precede the node's start or its last restored snapshot.
    /// If `after` is the later position, the cluster has [lost](Position::check_reached) it.
    #[error(fmt = describe_gap)]
    Behind {
        /// The position of the subscriber.
        after: Position,
        /// The earliest position from which this node can continue.
        start: Position,
    },
    /// The position belongs to another cluster or group.
    #[error(
        "the position belongs to group {} of cluster {}, found group {} of cluster {}: check the addresses; after a restore \
         or `solo`, read the state again, and watch from the position of that read",
        after.group, after.cluster, start.group, start.cluster
    )]
    OtherCluster {
        /// The position of the subscriber.
        after: Position,
        /// The earliest position from which this node can continue.
        start: Position,
    },
    /// The state machine has no [outbox](StateMachine::outbox).
    #[error("the state machine emits no events: it does not implement the method `outbox`")]
    NoEvents,
    /// The subscriber has all events of this node, which may lack later ones: see [`Replica::current_until`].
    #[error("the node has no contact with a leader, or does not keep up with it")]
    CutOff,
    /// The state of this node [is wrong](Replica::is_wrong).
    #[error("the state of the node differs from that of the majority")]
    WrongState,
}

fn describe_gap(after: &Position, start: &Position, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    const ADVICE: &str = "read the state again, and watch from the position of that read";
    write!(f, "the subscriber is at entry {}, and ", after.index)?;
    if after < start {
        write!(
            f,
            "events are kept only after entry {}: {ADVICE}; `event_bytes_max` sets how many are kept",
            start.index
        )
    } else {
        write!(
            f,
            "the cluster only at entry {}, as after a restore of its disks: {ADVICE}",
            start.index
        )
    }
}

/// The latest events of a replica. A driver can keep a copy, to serve subscribers on another thread.
pub struct EventLog {
    start: Position,
    end: Position,
    events: VecDeque<Emitted>,
    bytes: usize,
    bytes_max: usize,
    /// The most that it may borrow from its host beyond that.
    credit_bytes: usize,
}

impl fmt::Debug for EventLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} events after {:?}", self.events.len(), self.start)
    }
}

impl EventLog {
    /// Creates an empty log without a limit.
    #[must_use]
    pub const fn new(start: Position) -> Self {
        Self {
            start,
            end: start,
            events: VecDeque::new(),
            bytes: 0,
            bytes_max: usize::MAX,
            credit_bytes: 0,
        }
    }

    /// Returns the position after which all events are kept.
    #[must_use]
    pub const fn start(&self) -> Position {
        self.start
    }

    /// Returns whether a position of this cluster lies after the last entry in this log. Either this node lags, or the cluster has
    /// lost that entry: [`Position::check_reached`] tells which.
    #[must_use]
    pub fn ends_before(&self, position: Position) -> bool {
        position.has_history_of(self.end) && self.end.index < position.index
    }

    /// Returns the position of the latest event, or the start.
    #[must_use]
    pub fn latest(&self) -> Position {
        self.events
            .back()
            .map_or(self.start, |event| event.position)
    }

    /// Returns the memory that counts for the kept events: their keys and values, and 512 bytes for each.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the selected events after a position. The batch ends after about `bytes_max` bytes, of which each event that
    /// is left out takes 512. `is_current` tells whether the time is before [`Replica::current_until`].
    ///
    /// # Errors
    ///
    /// If the subscriber has to continue at another node.
    pub fn read(
        &self,
        after: Position,
        filter: &Filter,
        bytes_max: usize,
        is_current: bool,
    ) -> Result<Batch, WatchRefusal> {
        let start = self.start;
        if start.cluster == ClusterId::NONE {
            return Err(WatchRefusal::CutOff);
        } else if !after.has_history_of(start) {
            return Err(WatchRefusal::OtherCluster { after, start });
        } else if after < start {
            return Err(WatchRefusal::Behind { after, start });
        }
        let first = self.events.partition_point(|event| event.position <= after);
        let mut events = Vec::new();
        let mut bytes = 0;
        for event in self.events.range(first..) {
            if filter.matches(&event.key) {
                events.push(event.clone());
                bytes += event.key.len() + event.value.len();
            }
            bytes += EVENT_BYTES;
            if bytes >= bytes_max {
                return Ok(Batch {
                    events,
                    end: event.position,
                    has_more: true,
                });
            }
        }
        if self.end <= after && !is_current {
            return Err(WatchRefusal::CutOff);
        }
        // The subscriber may come from a node that is further.
        let end = self.end.max(after);
        Ok(Batch {
            events,
            end,
            has_more: false,
        })
    }

    /// Appends all events between the end of this log and `end`, and removes the oldest ones beyond the limit.
    pub fn extend(&mut self, events: impl IntoIterator<Item = Emitted>, end: Position) {
        for event in events {
            self.bytes += event.memory_bytes();
            self.events.push_back(event);
        }
        self.end = self.end.max(end);
        while self.borrowed_bytes() > self.credit_bytes {
            self.remove_oldest();
        }
    }

    /// Removes the events up to a position, which may be after the end, or in another cluster.
    pub fn forget(&mut self, up_to: Position) {
        if !up_to.has_history_of(self.start) || up_to >= self.end {
            self.start = up_to;
            self.end = up_to;
            self.events = VecDeque::new();
            self.bytes = 0;
        }
        while self
            .events
            .front()
            .is_some_and(|event| event.position <= up_to)
        {
            self.remove_oldest();
        }
        self.start = self.start.max(up_to);
    }

    const fn borrowed_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.bytes_max)
    }

    fn remove_oldest(&mut self) {
        if let Some(oldest) = self.events.pop_front() {
            self.bytes -= oldest.memory_bytes();
            self.start = oldest.position;
        }
    }

    /// Returns the log of a replica that starts, if its machine emits events. Entries up to `stored` are in the machine's own
    /// store, and are not applied again.
    pub(super) fn of(machine: &mut impl StateMachine, stored: Position) -> Option<Box<Self>> {
        take_events(machine, None)?;
        let mut log = Box::new(Self::new(stored));
        log.bytes_max = KEPT_BYTES;
        Some(log)
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns a batch of the selected events after a position. Call it again with [`Batch::end`]: at once if the batch
    /// [has more](Batch::has_more), otherwise after the next drain. If the log [ends before](EventLog::ends_before) the position,
    /// [check](Position::check_reached) that first.
    ///
    /// # Errors
    ///
    /// If the subscriber has to continue at another node.
    pub fn events(
        &self,
        at: Time,
        after: Position,
        filter: &Filter,
    ) -> Result<Batch, WatchRefusal> {
        let is_current = at < self.current_until();
        self.event_log()?
            .read(after, filter, BATCH_BYTES, is_current)
    }

    /// Returns the latest events.
    ///
    /// # Errors
    ///
    /// If the state machine emits none, or its state is wrong.
    pub fn event_log(&self) -> Result<&EventLog, WatchRefusal> {
        let log = self.events.as_deref().ok_or(WatchRefusal::NoEvents)?;
        (!self.is_wrong)
            .then_some(log)
            .ok_or(WatchRefusal::WrongState)
    }

    /// Sets the memory for the latest events, from the next entry on.
    pub(crate) fn keep_events(&mut self, bytes_max: usize) {
        if let Some(log) = &mut self.events {
            log.bytes_max = bytes_max;
        }
    }

    #[inline]
    pub(crate) const fn emits_events(&self) -> bool {
        self.events.is_some()
    }

    /// Lets the events exceed their own limit by this much. The host then limits the sum of all replicas.
    pub(crate) fn lend_event_bytes(&mut self, bytes: usize) {
        if let Some(log) = &mut self.events {
            log.credit_bytes = bytes;
        }
    }

    pub(crate) fn borrowed_event_bytes(&self) -> usize {
        self.events.as_ref().map_or(0, |log| log.borrowed_bytes())
    }

    pub(crate) fn evict_oldest_event(&mut self) {
        if let Some(log) = &mut self.events {
            log.remove_oldest();
        }
    }

    /// Returns the time from which this node counts as cut off, unless it hears from a leader: when its state is four
    /// election timeouts [old](Replica::staleness). That is never while [claims](crate::groups) replace the heartbeats.
    #[must_use]
    pub fn current_until(&self) -> Time {
        if self.node.is_kept_current() {
            return Time::NEVER;
        }
        let limit = self.options.election_timeout.times(CUT_OFF_TIMEOUTS);
        let claimed = self.kept_current.map(|at| self.now - at);
        let age = self.staleness(self.now).into_iter().chain(claimed).min();
        let left = age.and_then(|age| limit.0.checked_sub(age.0));
        left.map_or(Time(0), |left| self.now + Span(left))
    }

    /// Keeps the events of the entries that were just applied, unless the state machine has failed.
    #[inline]
    pub(super) fn keep_emitted(&mut self) {
        let (Some(log), Some(executor)) = (&mut self.events, &mut self.executor) else {
            return;
        };
        let emitted = core::mem::take(&mut executor.emitted);
        if self.failures.fatal.is_some() {
            return;
        }
        let start = log.start;
        let latest = log.latest();
        let after = |index, events| Position {
            index,
            events,
            ..start
        };
        let events = emitted.into_iter().flat_map(|(index, events)| {
            let last = events.len();
            (1..).zip(events).map(move |(number, (key, value))| {
                let is_last = number as usize == last;
                Emitted {
                    position: after(index, if is_last { u32::MAX } else { number }),
                    key,
                    value,
                }
            })
        });
        log.extend(events, after(self.applied, u32::MAX));
        if log.latest() != latest {
            self.share_commit();
        }
    }

    /// Keeps a leader with claims from deferring the notice of this commit, because its peers may
    /// have subscribers.
    fn share_commit(&mut self) {
        let peer = self.node.identity().member;
        if self.node.may_defer_notices() {
            let input = Input::CommitAwaited { peer };
            self.node.handle(Event {
                at: self.now,
                input,
            });
        }
    }

    /// Forgets all events, because the state was replaced or cannot be trusted.
    pub(super) fn forget_events(&mut self) {
        if let Some(log) = &mut self.events {
            let index = self.applied.max(self.durable.holds());
            log.forget(Position::after(self.node.identity(), index));
        }
    }

    /// Begins another history if the node has joined or left a cluster.
    #[inline]
    pub(super) fn follow_cluster(&mut self) {
        if self.has_foreign_events() {
            self.forget_events();
        }
    }

    #[inline]
    pub(super) fn has_foreign_events(&self) -> bool {
        let cluster = self.events.as_ref().map(|log| log.start.cluster);
        cluster.is_some_and(|cluster| cluster != self.node.identity().cluster)
    }
}
