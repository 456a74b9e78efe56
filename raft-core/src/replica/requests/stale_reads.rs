//! Reads from the state of a single node, which may be stale.

use crate::action::Rejection;
use crate::primitives::{RequestId, Span, Time};
use crate::replica::{Cancellable, Replica, StateMachine};

/// A reply from the state of a single node, which may be behind others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stale<R> {
    /// The state machine's reply.
    pub reply: R,
    /// Age of the state: the time since the leader was known to have committed nothing newer, as defined by
    /// [`Node::staleness`](crate::Node::staleness), in the driver's unit. `None` while it is unknown.
    pub age: Option<Span>,
}

impl<S: StateMachine> Replica<S> {
    /// Answers a query immediately from the entries that this node has applied, and returns the age of that state.
    ///
    /// ```
    /// # use raft_core::replica::{Replica, Serde, StateMachine};
    /// # use raft_core::Time;
    /// # fn ask<S: StateMachine<Query = ()>>(replica: &Replica<S>, now: Time) {
    /// let Ok(stale) = replica.query_stale(now, &()) else { return };
    /// match stale.age {
    ///     Some(age) => { /* the state is at most `age` old, as far as this node's leader knew */ }
    ///     None => { /* the age is unknown */ }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As [`Replica::machine`] and [`Replica::check_initial_state_is_shared`].
    ///
    /// # Panics
    ///
    /// While a [`Task`](crate::replica::Task) has the state machine.
    pub fn query_stale(&self, at: Time, query: &S::Query) -> Result<Stale<S::Reply>, Rejection> {
        let machine = self.machine()?;
        self.check_initial_state_is_shared()?;
        Ok(Stale {
            reply: machine.query_at(query, self.clock(at)),
            age: self.staleness(at),
        })
    }

    /// Answers a query from the present state or a later one, as soon as the state machine is free. A drain returns the reply.
    pub(crate) fn query_applied(
        &mut self,
        at: Time,
        request: RequestId,
        query: Cancellable<S::Query>,
    ) {
        self.now = self.now.max(at);
        if self.node.is_halted() {
            self.refuse(at, request, Rejection::Halted.into());
        } else if let Err(rejection) = self.check_initial_state_is_shared() {
            self.refuse(at, request, rejection.into());
        } else if self.admits_query(at, request) {
            self.queue_query(self.applied, request, query);
        }
    }

    /// Returns the age of the state that this node has applied, as [`Node::staleness`](crate::Node::staleness).
    #[must_use]
    pub fn staleness(&self, at: Time) -> Option<Span> {
        self.node.staleness(at)
    }
}
