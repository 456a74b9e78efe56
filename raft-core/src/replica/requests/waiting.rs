//! Requests that wait until the state machine has applied an entry.
//!
//! Invariant: no request waits longer than the request timeout, except for a call of the state machine that has begun.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::sessions::SessionRequest;
use crate::action::{Lag, Quota, Rejection};
use crate::message::DiskHealth;
use crate::primitives::{EntryId, Index, RequestId, Time};
use crate::replica::{Cancellable, Output, Replica, RequestError, StateMachine};

/// Queries with their deadlines.
type Queries<Q> = Vec<(RequestId, Cancellable<Q>, Time)>;

/// Requests that wait until the state machine reaches an index.
#[derive(Debug)]
pub(crate) struct Waiting<S: StateMachine> {
    /// Committed proposals of this node, in the order of their entries.
    committed: VecDeque<Committed>,
    queries: BTreeMap<Index, Queries<S::Query>>,
    /// Queries that were answered and that the replica has not noted yet, with the last entry that they saw.
    pub(crate) answered: Vec<(RequestId, Index)>,
}

/// A committed proposal whose entry is not applied yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Committed {
    pub(crate) id: EntryId,
    pub(crate) request: RequestId,
    pub(crate) deadline: Time,
    /// The request, if the sessions may know its result.
    pub(crate) known: Option<SessionRequest>,
}

impl<S: StateMachine> Default for Waiting<S> {
    fn default() -> Self {
        Self {
            committed: VecDeque::new(),
            queries: BTreeMap::new(),
            answered: Vec::new(),
        }
    }
}

impl<S: StateMachine> Waiting<S> {
    #[inline]
    pub(crate) fn add_committed(&mut self, committed: Committed) {
        // Nearly always this is the last one.
        let all = &mut self.committed;
        if all.back().is_none_or(|last| last.id < committed.id) {
            all.push_back(committed);
        } else {
            all.insert(
                all.partition_point(|other| other.id < committed.id),
                committed,
            );
        }
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.committed.shrink_to_fit();
        self.answered.shrink_to_fit();
        super::resources::shrink(&mut self.queries);
    }

    /// Returns whether a request waits only for entries up to `applied`.
    #[inline]
    pub(crate) fn is_due(&self, applied: Index) -> bool {
        let first = self.committed.front();
        first.is_some_and(|first| first.id.index <= applied) || self.has_query(applied)
    }

    #[inline]
    pub(crate) fn has_query(&self, applied: Index) -> bool {
        let first = self.queries.first_key_value();
        first.is_some_and(|(index, _)| *index <= applied)
    }

    /// Removes and returns the next proposal whose entry is applied.
    #[inline]
    pub(crate) fn next_committed(&mut self, applied: Index) -> Option<Committed> {
        let first = self.committed.front()?;
        (first.id.index <= applied).then(|| self.committed.pop_front())?
    }

    /// Removes and returns the next queries whose index is applied.
    pub(crate) fn next_queries(&mut self, applied: Index) -> Option<Queries<S::Query>> {
        let first = self.queries.first_entry()?;
        (*first.key() <= applied).then(|| first.remove())
    }

    /// Moves the requests that wait only for entries up to `index` to `other`, which is empty.
    pub(crate) fn split_to(&mut self, index: Index, other: &mut Self) {
        let last = self.committed.back();
        if last.is_none_or(|last| last.id.index <= index) {
            core::mem::swap(&mut self.committed, &mut other.committed);
        } else {
            let due = (self.committed).partition_point(|committed| committed.id.index <= index);
            other.committed.extend(self.committed.drain(..due));
        }
        if self.has_query(index) {
            let later = self.queries.split_off(&index.next());
            other.queries = core::mem::replace(&mut self.queries, later);
        }
    }

    /// Takes back requests that could not be answered.
    pub(crate) fn take_back(&mut self, other: &mut Self) {
        if self.committed.is_empty() {
            // One buffer goes back and forth. `clear` lets it use the same cache line again.
            core::mem::swap(&mut self.committed, &mut other.committed);
            if self.committed.is_empty() {
                self.committed.clear();
            }
        }
        while let Some(committed) = other.committed.pop_front() {
            self.add_committed(committed);
        }
        if !other.answered.is_empty() {
            self.answered.append(&mut other.answered);
        }
        while let Some((index, queries)) = other.queries.pop_first() {
            self.queries.entry(index).or_default().extend(queries);
        }
    }

    /// Removes all requests, and answers them with the reason why they have no reply. Returns the number of queries.
    pub(crate) fn fail(&mut self, outputs: &mut Vec<Output<S>>) -> usize {
        for committed in core::mem::take(&mut self.committed) {
            outputs.push(Output::failed(committed.request, RequestError::Unknown));
        }
        let before = outputs.len();
        for (request, ..) in core::mem::take(&mut self.queries).into_values().flatten() {
            outputs.push(Output::failed(request, Rejection::Halted));
        }
        outputs.len() - before
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns the deadline of a request that waits for the state machine to reach `index`.
    pub(crate) fn wait_for(&mut self, index: Index) -> Time {
        let deadline = self.now + self.options.request_timeout;
        if index > self.applied || self.is_calling() {
            self.deadlines.push_back((deadline, index));
        }
        deadline
    }

    /// Answers a query once the state machine has reached `index`, which nearly always is the case already.
    pub(crate) fn answer_from(
        &mut self,
        index: Index,
        request: RequestId,
        query: Cancellable<S::Query>,
        outputs: &mut Vec<Output<S>>,
    ) {
        if index <= self.applied
            && let Some(executor) = self.at_hand()
        {
            let result = executor.measure_query(|executor| executor.answer_request(request, query));
            self.requests.queries -= 1;
            self.reads.answers.push((request, self.applied));
            outputs.push(Output::Reply { request, result });
        } else {
            self.queue_query(index, request, query);
        }
    }

    /// Keeps a query until the state machine has reached `index`, and is free.
    pub(super) fn queue_query(
        &mut self,
        index: Index,
        request: RequestId,
        query: Cancellable<S::Query>,
    ) {
        let deadline = self.wait_for(index);
        let queries = self.waiting.queries.entry(index).or_default();
        queries.push((request, query, deadline));
    }

    /// Counts the queries that were answered, and drops the deadlines of requests whose entry is applied.
    #[inline]
    pub(crate) fn note_answered(&mut self) {
        if !self.waiting.answered.is_empty() {
            self.requests.queries -= self.waiting.answered.len();
            self.reads.answers.append(&mut self.waiting.answered);
        }
        while let Some((_, index)) = self.deadlines.front()
            && *index <= self.applied
        {
            self.deadlines.pop_front();
        }
    }

    /// Returns whether the state machine cannot reach `index` because there is no space for the entry in the log.
    pub(crate) fn has_no_room_for(&self, index: Index) -> bool {
        if index <= self.applied {
            return false;
        }
        let status = self.node.status();
        index > status.last.index && status.disk == DiskHealth::Full
    }

    /// Fails the requests whose deadline has passed. The state machine did not reach their index because the disk is
    /// full, the node or the state machine is slow, or no messages arrive.
    #[inline]
    pub(crate) fn expire_waiting(&mut self, outputs: &mut Vec<Output<S>>) {
        if self
            .deadlines
            .front()
            .is_some_and(|(deadline, _)| *deadline <= self.now)
        {
            self.expire_overdue(outputs);
        }
    }

    #[cold]
    fn expire_overdue(&mut self, outputs: &mut Vec<Output<S>>) {
        // Each index once, because all requests that wait for it are searched.
        let mut indexes = BTreeSet::new();
        while let Some((deadline, index)) = self.deadlines.front().copied()
            && deadline <= self.now
        {
            self.deadlines.pop_front();
            indexes.insert(index);
        }
        while let Some(index) = indexes.pop_first() {
            self.expire_queries(index, outputs);
            self.expire_commands(index, outputs);
        }
    }

    fn expire_queries(&mut self, index: Index, outputs: &mut Vec<Output<S>>) {
        // The read index is known, so the majority has answered.
        let lag = self.why_behind().unwrap_or(Lag::MissingEntries);
        let waits_for_call = index <= self.applied || (lag == Lag::Applying && self.is_call_slow());
        let rejection = if self.has_no_room_for(index) {
            Rejection::OwnStorageFull
        } else if waits_for_call {
            Rejection::Busy(Quota::StateMachine)
        } else {
            Rejection::Behind(lag)
        };
        self.expire_barriers(index, rejection, outputs);
        let now = self.now;
        let Some(queries) = self.waiting.queries.get_mut(&index) else {
            return;
        };
        for (request, query, _) in queries.extract_if(.., |(_, _, deadline)| *deadline <= now) {
            self.requests.keep_if_lent(request, query);
            outputs.push(Output::failed(request, rejection));
            self.requests.queries -= 1;
        }
        if queries.is_empty() {
            self.waiting.queries.remove(&index);
        }
    }

    fn expire_commands(&mut self, index: Index, outputs: &mut Vec<Output<S>>) {
        let waiting = &mut self.waiting.committed;
        let mut place = waiting.partition_point(|committed| committed.id.index < index);
        while let Some(committed) = waiting.get(place).copied()
            && committed.id.index == index
        {
            if committed.deadline > self.now {
                place += 1;
                continue;
            }
            waiting.remove(place);
            // In a session, the same command may be in several entries, or this one may have been refused.
            let result = match committed.known {
                Some(_) => Err(RequestError::Unknown),
                None => Err(RequestError::ReplyLost(committed.id)),
            };
            outputs.push(Output::of(committed.request, result));
        }
    }
}
