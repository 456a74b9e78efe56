//! Requests that wait until the state machine has applied an entry.
//!
//! Invariant: no request waits longer than the request timeout, except for a call of the state machine that has begun.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::action::{Quota, Rejection};
use crate::message::DiskHealth;
use crate::replica::sessions::SessionRequest;
use crate::replica::{Output, Replica, RequestError, StateMachine};
use crate::types::{EntryId, Index, RequestId, Time};

/// Queries with their deadlines.
type Queries<Q> = Vec<(RequestId, Q, Time)>;

/// Requests that wait until the state machine reaches an index.
#[derive(Debug)]
pub(crate) struct Waiting<S: StateMachine> {
    /// Committed proposals of this node, in the order of their entries.
    committed: VecDeque<Committed>,
    queries: BTreeMap<Index, Queries<S::Query>>,
    /// Number of queries that were answered and are not subtracted from the replica's yet.
    pub(crate) answered: usize,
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
            answered: 0,
        }
    }
}

impl<S: StateMachine> Waiting<S> {
    pub(crate) fn add_committed(&mut self, committed: Committed) {
        // Nearly always this is the last one.
        let ascends = (self.committed.back()).is_none_or(|last| last.id < committed.id);
        let place = if ascends {
            self.committed.len()
        } else {
            self.committed
                .partition_point(|other| other.id < committed.id)
        };
        self.committed.insert(place, committed);
    }

    pub(super) fn add_query(
        &mut self,
        index: Index,
        request: RequestId,
        query: S::Query,
        deadline: Time,
    ) {
        let queries = self.queries.entry(index).or_default();
        queries.push((request, query, deadline));
    }

    /// Returns whether a request waits only for entries up to `applied`.
    pub(crate) fn is_due(&self, applied: Index) -> bool {
        let first = self.committed.front();
        first.is_some_and(|first| first.id.index <= applied) || self.has_query(applied)
    }

    pub(crate) fn has_query(&self, applied: Index) -> bool {
        let first = self.queries.first_key_value();
        first.is_some_and(|(index, _)| *index <= applied)
    }

    /// Removes and returns the next proposal whose entry is applied.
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
        self.answered += core::mem::take(&mut other.answered);
        for committed in other.committed.drain(..) {
            self.add_committed(committed);
        }
        for (index, queries) in core::mem::take(&mut other.queries) {
            self.queries.entry(index).or_default().extend(queries);
        }
    }

    /// Removes all requests, and returns them with the reason why they have no answer.
    pub(crate) fn fail(&mut self) -> impl Iterator<Item = (RequestId, RequestError)> + use<S> {
        let committed = core::mem::take(&mut self.committed).into_iter();
        let queries = core::mem::take(&mut self.queries)
            .into_values()
            .flatten()
            .map(|(request, ..)| request);
        let queries: Vec<_> = queries.collect();
        self.answered += queries.len();
        let halted = RequestError::Rejected(Rejection::Halted);
        let queries = queries.into_iter().map(move |request| (request, halted));
        let committed = committed.map(|committed| (committed.request, RequestError::Unknown));
        committed.chain(queries)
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
        query: S::Query,
        outputs: &mut Vec<Output<S>>,
    ) {
        if index <= self.applied
            && let Some(executor) = self.at_hand()
        {
            executor.stopwatch.start();
            let result = executor.answer_request(request, query);
            executor.query_ended();
            self.queries -= 1;
            outputs.push(Output::Reply { request, result });
        } else {
            let deadline = self.wait_for(index);
            self.waiting.add_query(index, request, query, deadline);
        }
    }

    /// Counts the queries that were answered, and drops the deadlines of requests whose entry is applied.
    pub(crate) fn note_answered(&mut self) {
        self.queries -= core::mem::take(&mut self.waiting.answered);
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
    pub(crate) fn expire_waiting(&mut self, outputs: &mut Vec<Output<S>>) {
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
        let rejection = if self.has_no_room_for(index) {
            Rejection::OwnStorageFull
        } else if self.is_calling() && index <= self.node.status().commit_index {
            Rejection::Busy(Quota::StateMachine)
        } else {
            Rejection::NoQuorum
        };
        let now = self.now;
        let Some(queries) = self.waiting.queries.get_mut(&index) else {
            return;
        };
        let expired = queries.extract_if(.., |(_, _, deadline)| *deadline <= now);
        let before = outputs.len();
        outputs.extend(expired.map(|(request, ..)| Output::Reply {
            request,
            result: Err(RequestError::Rejected(rejection)),
        }));
        self.queries -= outputs.len() - before;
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

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;
    use alloc::vec;
    use alloc::vec::Vec;

    use crate::action::{Action, Rejection};
    use crate::entry::{Entry, Payload};
    use crate::event::{Event, Input};
    use crate::message::{Body, ForwardOutcome, Session};
    use crate::node::tests::{first_of, from_node_2};
    use crate::options::Options;
    use crate::replica::requests::stale_reads::tests::Counter;
    use crate::replica::{Output, Replica, RequestError, Serde};
    use crate::types::{EntryId, Index, RequestId, Span, Term, Time};

    /// A follower of node 2 whose disk never completes a write.
    struct Waiter {
        replica: Replica<Counter>,
        now: Time,
        sent: Vec<(Session, Body)>,
        replies: Vec<(RequestId, Result<u64, RequestError>)>,
    }

    impl Waiter {
        fn new() -> Self {
            let now = Time(1);
            let replica = Replica::new(now, Options::default(), first_of(3), Counter(0));
            Self {
                replica: replica.expect("the options are legal"),
                now,
                sent: Vec::new(),
                replies: Vec::new(),
            }
        }

        fn receive(&mut self, session: Session, body: Body) {
            let envelope = from_node_2(1, session, body);
            self.handle(Input::Receive(Box::new(envelope)));
        }

        fn handle(&mut self, input: Input) {
            let at = self.now;
            self.replica.handle(Event { at, input });
            self.drain();
        }

        fn drain(&mut self) {
            let mut outputs = Vec::new();
            self.replica.drain(&mut outputs);
            for output in outputs {
                if let Output::Action(Action::Send(envelope)) = output {
                    self.sent.push((envelope.session, envelope.body));
                } else if let Output::Reply { request, result } = output {
                    self.replies.push((request, result));
                }
            }
        }

        /// Returns the session of the last message of this kind.
        fn asked(&self, is: impl Fn(&Body) -> bool) -> Session {
            let mut asked = self.sent.iter().rev();
            asked.find(|(_, body)| is(body)).expect("it was sent").0
        }
    }

    #[test]
    fn requests_waiting_for_one_entry_have_separate_deadlines() {
        let mut waiter = Waiter::new();
        let leads = Session {
            term: Term(1),
            ..Session::default()
        };
        let entries = vec![Entry {
            id: EntryId::of(1, 1),
            payload: Payload::Noop,
        }];
        let append = Body::AppendEntries {
            previous: EntryId::default(),
            commit: Index(1),
            entries: entries.into(),
        };
        waiter.receive(leads, append);
        let timeout = Options::default().request_timeout;

        waiter.replica.query(waiter.now, RequestId(1), ());
        waiter.drain();
        let asked = waiter.asked(|body| matches!(body, Body::ForwardRead { .. }));
        let index = Some(Index(1));
        waiter.receive(asked, Body::ForwardReadReply { index });

        waiter.now = waiter.now + Span(timeout.0 - 1);
        waiter.replica.propose(waiter.now, RequestId(2), &Serde(7));
        waiter.drain();
        let asked = waiter.asked(|body| matches!(body, Body::ForwardProposals { .. }));
        let outcomes = vec![ForwardOutcome::Appended(Index(1))];
        waiter.receive(asked, Body::ForwardProposalsReply { outcomes });
        assert_eq!(waiter.replies, []);

        waiter.now = waiter.now + Span(1);
        waiter.handle(Input::Tick);
        let late = Err(RequestError::Rejected(Rejection::NoQuorum));
        assert_eq!(waiter.replies, [(RequestId(1), late)]);
        waiter.now = waiter.now + timeout;
        waiter.handle(Input::Tick);
        let lost = Err(RequestError::ReplyLost(EntryId::of(1, 1)));
        assert_eq!(waiter.replies[1..], [(RequestId(2), lost)]);
    }
}
