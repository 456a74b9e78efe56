//! Read barriers: requests that end once the state machine's store may be read directly.
//!
//! Read first: dissertation §6.4. A query is answered in the middle of a batch, because it sees the
//! machine's open transaction. A reader of the store does not, so a barrier waits for the
//! replica's `applied`, which advances only after `settle` has returned.
//!
//! Invariant: no barrier succeeds on a replica that has halted, has failed or is known to be wrong.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::action::{Outcome, Rejection};
use crate::event::{Consistency, Event, Input};
use crate::primitives::{Index, RequestId, Time};
use crate::replica::{Output, Replica, StateMachine};

/// The barriers without an outcome. A replica that has none lacks this, too.
#[derive(Debug, Default)]
pub(crate) struct Barriers {
    /// Those whose read index is not known yet.
    asked: BTreeSet<RequestId>,
    /// The deadlines of the others, by their read index.
    waiting: BTreeMap<(Index, RequestId), Time>,
}

impl<S: StateMachine> Replica<S> {
    /// Waits until every command that any node acknowledged before is applied here, and
    /// [settled](StateMachine::settle). The program may then read the machine's store directly, and
    /// that read is linearizable. It writes nothing to the log, and works on every member.
    ///
    /// A later [`Replica::drain`] returns `Output::Done` with `Outcome::ReadReady`, and an index
    /// that the store has reached. The barrier fails as a [query](Replica::query) does, also if
    /// this replica has halted or its state [is wrong](Replica::is_wrong).
    pub fn read_barrier(&mut self, at: Time, request: RequestId) {
        if self.admits_query(at, request) {
            self.requests
                .barriers
                .get_or_insert_default()
                .asked
                .insert(request);
            let consistency = Consistency::Linearizable;
            let input = Input::Read {
                request,
                consistency,
            };
            self.handle_admitted(Event { at, input });
        }
    }

    /// Lets a request wait for its read index if it is a barrier, and returns whether it is.
    pub(crate) fn waits_at_barrier(&mut self, request: RequestId, index: Index) -> bool {
        if !self.take_asked_barrier(request) {
            return false;
        }
        // A call that runs now concerns only later entries.
        let deadline = if index <= self.applied {
            Time::NEVER
        } else {
            self.wait_for(index)
        };
        let barriers = self.requests.barriers.get_or_insert_default();
        barriers.waiting.insert((index, request), deadline);
        true
    }

    /// Removes a barrier that waits for its read index, and returns whether there was one.
    pub(crate) fn take_asked_barrier(&mut self, request: RequestId) -> bool {
        let barriers = self.requests.barriers.as_mut();
        barriers.is_some_and(|barriers| barriers.asked.remove(&request))
    }

    /// Ends the barriers whose index is settled, or all if the state must not be read.
    pub(crate) fn answer_barriers(&mut self, outputs: &mut Vec<Output<S>>) {
        let Some(mut barriers) = self.requests.barriers.take() else {
            return;
        };
        let refusal = if self.node.is_halted() || self.has_failed() {
            Some(Rejection::Halted)
        } else {
            self.is_wrong.then_some(Rejection::WrongState)
        };
        while let Some(first) = barriers.waiting.first_entry() {
            let (index, request) = *first.key();
            if let Some(rejection) = refusal {
                outputs.push(Output::failed(request, rejection));
            } else if index <= self.applied {
                let outcome = Outcome::ReadReady(index);
                outputs.push(Output::Done { request, outcome });
            } else {
                break;
            }
            first.remove();
            self.requests.queries -= 1;
        }
        if !barriers.asked.is_empty() || !barriers.waiting.is_empty() {
            self.requests.barriers = Some(barriers);
        }
    }

    /// Fails the barriers that have waited for an index until their deadline.
    pub(super) fn expire_barriers(
        &mut self,
        index: Index,
        rejection: Rejection,
        outputs: &mut Vec<Output<S>>,
    ) {
        let Some(barriers) = self
            .requests
            .barriers
            .as_mut()
            .filter(|_| index > self.applied)
        else {
            return;
        };
        let all = (index, RequestId(0))..=(index, RequestId(u64::MAX));
        let overdue = barriers.waiting.range(all);
        let overdue = overdue.filter(|(_, deadline)| **deadline <= self.now);
        for request in Vec::from_iter(overdue.map(|((_, request), _)| *request)) {
            barriers.waiting.remove(&(index, request));
            outputs.push(Output::failed(request, rejection));
            self.requests.queries -= 1;
        }
    }
}
