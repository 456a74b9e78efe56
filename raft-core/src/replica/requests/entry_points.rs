//! The methods with which a driver proposes commands and asks queries.

use bytes::Bytes;

use super::cancellation::Cancellable;
use super::sessions::Bound;
use crate::action::{Quota, Rejection};
use crate::event::{Consistency, Event, Input};
use crate::primitives::{RequestId, Term, Time};
use crate::replica::{Output, Replica, RequestError, Serial, StateMachine};

impl<S: StateMachine> Replica<S> {
    /// Replicates a command. A later [`Replica::drain`] returns its reply.
    pub fn propose(&mut self, at: Time, request: RequestId, command: &S::Command) {
        if self.takes_id(request) {
            self.submit(at, request, command, Bound::Nowhere);
        }
    }

    /// Replicates a command that is appended in `term` or not at all, as [`Input::ProposeInTerm`]. Use it for a command that
    /// the leader computed from its own state, with the [token](crate::Leadership::token) that it had then.
    pub fn propose_in_term(
        &mut self,
        at: Time,
        request: RequestId,
        term: Term,
        command: &S::Command,
    ) {
        if self.takes_id(request) {
            self.submit(at, request, command, Bound::Term(term));
        }
    }

    /// Replicates a command that a client has encoded, as [`Replica::propose_in`]. The log gets exactly these bytes.
    ///
    /// Use it for commands from other processes. If this program decoded such a command and encoded it again, it could add
    /// or rename fields, and members with an earlier program would halt at it. Bytes that this program cannot decode are
    /// refused with [`RequestError::Unreadable`].
    pub fn propose_bytes_in(
        &mut self,
        at: Time,
        request: RequestId,
        serial: Serial,
        command: &Bytes,
    ) {
        if !self.takes_id(request) {
            return;
        }
        match serial.refusal() {
            Some(error) => self.refuse(at, request, error),
            None => self.submit_bytes(at, request, command, Bound::Session(serial)),
        }
    }

    /// Refuses a request without passing it to the node.
    pub(crate) fn refuse(&mut self, at: Time, request: RequestId, error: RequestError) {
        self.now = self.now.max(at);
        self.requests.refused.push(Output::failed(request, error));
    }

    /// Answers a query linearizably. A later [`Replica::drain`] returns the reply.
    pub fn query(&mut self, at: Time, request: RequestId, query: S::Query) {
        self.query_with(at, request, Consistency::Linearizable, query);
    }

    /// Answers a query with the requested consistency. A later [`Replica::drain`] returns the reply.
    pub fn query_with(
        &mut self,
        at: Time,
        request: RequestId,
        consistency: Consistency,
        query: S::Query,
    ) {
        self.query_cancellable(at, request, consistency, Cancellable::new(query, None));
    }

    /// Does the same, but keeps a query that is refused, so that a driver can repeat it without a
    /// copy. After any error, the driver has to call [`Replica::take_refused_query`].
    #[doc(hidden)]
    pub fn lend_query(
        &mut self,
        at: Time,
        request: RequestId,
        consistency: Consistency,
        query: S::Query,
    ) {
        let mut query = Cancellable::new(query, None);
        query.is_lent = true;
        self.query_cancellable(at, request, consistency, query);
    }

    /// Returns the query of [`Replica::lend_query`] after its error, unless the state machine has
    /// seen it, or the replica has halted.
    #[doc(hidden)]
    pub fn take_refused_query(&mut self, request: RequestId) -> Option<S::Query> {
        Some(self.requests.asked.remove(&request)?.query)
    }

    #[inline]
    pub(crate) fn query_cancellable(
        &mut self,
        at: Time,
        request: RequestId,
        consistency: Consistency,
        query: Cancellable<S::Query>,
    ) {
        if self.admits_query(at, request) {
            self.requests.asked.insert(request, query);
            let input = Input::Read {
                request,
                consistency,
            };
            self.handle_admitted(Event { at, input });
        } else {
            self.requests.keep_if_lent(request, query);
        }
    }

    /// Counts a new query, or refuses it.
    #[inline]
    pub(super) fn admits_query(&mut self, at: Time, request: RequestId) -> bool {
        if !self.takes_id(request) {
            return false;
        }
        let rejection = if self.is_wrong {
            Rejection::WrongState
        } else if self.requests.queries >= self.options.requests_max as usize
            || !self.is_within_budget()
        {
            Rejection::Busy(Quota::Requests)
        } else {
            self.requests.queries += 1;
            return true;
        };
        self.refuse(at, request, rejection.into());
        false
    }
}
