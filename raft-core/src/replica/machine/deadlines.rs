//! Deadlines in a state machine: leases of locks, lifetimes of keys, timeouts of jobs.
//!
//! Read first: [`StateMachine::next_deadline`] and [`StateMachine::elapsed`], which these types implement.
//!
//! A period starts with the first entry about time after the command that sets it, because the last clock value that
//! the machine received may be old. So a deadline is never early. It is late by the interval between such entries, plus
//! any time without a leader, plus what each new leader omits: see [`StateMachine::elapsed`].
//!
//! Invariant: in [`Deadlines`], every key of the map is in the queue, with the same deadline.
//!
//! [`StateMachine::next_deadline`]: crate::replica::StateMachine::next_deadline
//! [`StateMachine::elapsed`]: crate::replica::StateMachine::elapsed

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::borrow::Borrow;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::primitives::Span;

/// The maximum number of keys that expire with one entry; the others follow with the next, so that a machine with
/// millions of keys does not block other work.
const EXPIRED_MAX: usize = 10_000;
/// The last possible deadline, 292 years after the cluster began if the unit is the nanosecond.
const LATEST: Span = Span(u64::MAX >> 1);

/// The deadline of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deadline {
    /// The period has this length and has not started.
    After(Span),
    /// The key expires at this time of the replicated clock.
    At(Span),
}

impl Deadline {
    /// Returns the time that is left at a time of the replicated clock.
    #[must_use]
    pub const fn remaining(self, clock: Span) -> Span {
        match self {
            Self::After(period) => period,
            Self::At(end) => Span(end.0.saturating_sub(clock.0)),
        }
    }
}

/// Deadlines by key. It answers [`StateMachine::next_deadline`] without a scan over all keys, which a replica would
/// repeat for every batch of entries.
///
/// It is part of the state, so put it into the [`StateMachine::Image`]: it serializes as a map.
///
/// ```
/// use raft_core::replica::{Applied, Deadlines, Described, StateMachine};
/// use raft_core::{EntryId, Span};
/// use std::collections::BTreeSet;
///
/// /// Members of a group, who leave it unless they report within ten seconds.
/// #[derive(Default)]
/// struct Group {
///     present: BTreeSet<String>,
///     deadlines: Deadlines<String>,
/// }
///
/// impl StateMachine for Group {
///     type Command = Described<String>;
///     type Query = ();
///     type Reply = usize;
///
///     fn apply(&mut self, entry: Applied<Described<String>>) -> usize {
///         let name = entry.command.0;
///         self.deadlines.set(name.clone(), Span::from_millis(10_000));
///         self.present.insert(name);
///         self.present.len()
///     }
///
///     fn next_deadline(&self) -> Option<Span> {
///         self.deadlines.next_deadline()
///     }
///
///     fn elapsed(&mut self, _: EntryId, clock: Span) {
///         for name in self.deadlines.elapsed(clock) {
///             self.present.remove(&name);
///         }
///     }
///
///     fn query(&self, (): &()) -> usize {
///         self.present.len()
///     }
///
///     type Image = Described<(BTreeSet<String>, Deadlines<String>)>;
///
///     fn image(&self) -> Self::Image {
///         Described((self.present.clone(), self.deadlines.clone()))
///     }
///
///     fn restore(&mut self, image: Self::Image) {
///         (self.present, self.deadlines) = image.0;
///     }
///
///     fn encode_reply(reply: &usize) -> Option<raft_core::Bytes> {
///         Described::encode_reply(reply)
///     }
///
///     fn decode_reply(bytes: &raft_core::Bytes) -> Option<usize> {
///         Described::decode_reply(bytes)
///     }
/// }
///
/// let mut group = Group::default();
/// let id = EntryId::default();
/// group.apply(Applied { id, command: Described("ann".to_string()) });
/// // The period starts here, not with the command.
/// group.elapsed(id, Span::from_millis(5_000));
/// assert_eq!(group.next_deadline(), Some(Span::from_millis(15_000)));
/// group.elapsed(id, Span::from_millis(15_000));
/// assert_eq!(group.query(&()), 0);
/// ```
///
/// [`StateMachine::next_deadline`]: crate::replica::StateMachine::next_deadline
/// [`StateMachine::Image`]: crate::replica::StateMachine::Image
#[derive(Clone, Debug)]
pub struct Deadlines<K> {
    by_key: BTreeMap<K, Deadline>,
    queue: DeadlineQueue<K>,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Self {
        Self {
            by_key: BTreeMap::new(),
            queue: DeadlineQueue::default(),
        }
    }
}

impl<K: Ord> PartialEq for Deadlines<K> {
    fn eq(&self, other: &Self) -> bool {
        self.by_key == other.by_key
    }
}

impl<K: Ord> Eq for Deadlines<K> {}

impl<K: Ord + Clone> Deadlines<K> {
    /// Lets a key expire after a period, and replaces an earlier deadline. The period starts with the next call of
    /// [`Deadlines::elapsed`].
    pub fn set(&mut self, key: K, period: Span) {
        self.remove(&key);
        let deadline = Deadline::After(period);
        self.queue.insert(key.clone(), deadline);
        self.by_key.insert(key, deadline);
    }

    /// Removes the deadline of a key; returns whether it had one.
    pub fn remove<Q>(&mut self, key: &Q) -> bool
    where
        K: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        let found = self.by_key.remove_entry(key);
        found.is_some_and(|(key, deadline)| self.queue.remove(key, deadline))
    }

    /// Returns the deadline of a key, if it has one.
    pub fn get<Q>(&self, key: &Q) -> Option<Deadline>
    where
        K: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        self.by_key.get(key).copied()
    }

    /// Returns the number of keys with a deadline.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Returns whether no key has a deadline.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Returns the result for [`StateMachine::next_deadline`](crate::replica::StateMachine::next_deadline).
    #[must_use]
    pub fn next_deadline(&self) -> Option<Span> {
        self.queue.next_deadline()
    }

    /// Advances the clock: removes and returns the keys that have expired, the earliest first, and starts the periods
    /// that were set since the last call. Call it from [`StateMachine::elapsed`](crate::replica::StateMachine::elapsed).
    ///
    /// It returns at most 10,000 keys. If more have expired, [`Deadlines::next_deadline`] asks for another call.
    #[must_use = "the keys are no longer in the queue"]
    pub fn elapsed(&mut self, clock: Span) -> Vec<K> {
        let by_key = &mut self.by_key;
        let expired = self.queue.elapsed(clock, |key, deadline| {
            if let Some(stored) = by_key.get_mut(key) {
                *stored = deadline;
            }
        });
        for key in &expired {
            self.by_key.remove(key);
        }
        expired
    }
}

impl<K: Ord + Clone> From<BTreeMap<K, Deadline>> for Deadlines<K> {
    fn from(by_key: BTreeMap<K, Deadline>) -> Self {
        let mut queue = DeadlineQueue::default();
        for (key, deadline) in &by_key {
            queue.insert(key.clone(), *deadline);
        }
        Self { by_key, queue }
    }
}

impl<K: Serialize> Serialize for Deadlines<K> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_key.serialize(serializer)
    }
}

impl<'de, K: Ord + Clone + Deserialize<'de>> Deserialize<'de> for Deadlines<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::from)
    }
}

/// The order of deadlines, for a machine that stores the [`Deadline`] of each key itself, for example in a database or
/// in a map that snapshots share. Other machines use [`Deadlines`].
///
/// It is not part of the image: after a restore, insert all stored deadlines.
#[derive(Clone, Debug)]
pub struct DeadlineQueue<K> {
    /// Keys by the time at which they expire.
    started: BTreeSet<(Span, K)>,
    /// Periods that have not started.
    new: BTreeMap<K, Span>,
}

impl<K> Default for DeadlineQueue<K> {
    fn default() -> Self {
        Self {
            started: BTreeSet::new(),
            new: BTreeMap::new(),
        }
    }
}

impl<K: Ord> DeadlineQueue<K> {
    /// Adds a key that is not in the queue.
    pub fn insert(&mut self, key: K, deadline: Deadline) {
        match deadline {
            Deadline::After(period) => drop(self.new.insert(key, period)),
            Deadline::At(end) => drop(self.started.insert((end, key))),
        }
    }

    /// Removes a key that has this deadline; returns whether it was in the queue.
    pub fn remove(&mut self, key: K, deadline: Deadline) -> bool {
        match deadline {
            Deadline::After(_) => self.new.remove(&key).is_some(),
            Deadline::At(end) => self.started.remove(&(end, key)),
        }
    }

    /// Returns the result for [`StateMachine::next_deadline`](crate::replica::StateMachine::next_deadline).
    #[must_use]
    pub fn next_deadline(&self) -> Option<Span> {
        if self.new.is_empty() {
            self.next_end()
        } else {
            Some(Span(0))
        }
    }

    /// Returns the earliest end of the periods that have started.
    #[must_use]
    pub fn next_end(&self) -> Option<Span> {
        self.started.first().map(|(end, _)| *end)
    }

    /// Advances the clock, like [`Deadlines::elapsed`]. Passes each period that starts to `store`, which replaces the
    /// stored deadline of the key. The caller removes the deadlines of the returned keys.
    #[must_use = "the keys are no longer in the queue"]
    pub fn elapsed(&mut self, clock: Span, mut store: impl FnMut(&K, Deadline)) -> Vec<K> {
        let mut expired = Vec::new();
        while expired.len() < EXPIRED_MAX
            && self.started.first().is_some_and(|(end, _)| *end <= clock)
            && let Some((_, key)) = self.started.pop_first()
        {
            expired.push(key);
        }
        for (key, period) in core::mem::take(&mut self.new) {
            let end = Span(clock.0.saturating_add(period.0)).min(LATEST);
            store(&key, Deadline::At(end));
            self.started.insert((end, key));
        }
        expired
    }
}
