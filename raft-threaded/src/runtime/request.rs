//! Client requests, and the checks before they are passed to the replica.

use raft_core::replica::{RequestError, StateMachine};
use raft_core::{Quota, Rejection, RequestId};

use crate::error::ClientError;
use crate::runtime::front::{Front, Request};
use crate::runtime::replica_thread::{Hosted, ReplicaThread};
use crate::standing::Standing;

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    pub(super) fn on_request(&mut self, request: Request<S>) {
        if let Some(error) = self.refusal(&request) {
            self.fail(request.id(), error);
            return;
        }
        let now = self.state.now;
        match request {
            Request::Propose(id, command) => self.replica.propose(now, id, &command),
            Request::ProposeInTerm(id, term, command) => {
                self.replica.propose_in_term(now, id, term, &command)
            }
            Request::Register(id) => self.replica.register(now, id),
            Request::ProposeIn(id, serial, command) => {
                self.replica.propose_in(now, id, serial, &command);
            }
            Request::Query(id, consistency, query) => {
                self.replica.query_with(now, id, consistency, query);
            }
            Request::QueryStale(id, query) if self.state.visits.has_room() => {
                self.state.visits.stale.push((id, query));
            }
            Request::QueryStale(id, _) => {
                let busy = Rejection::Busy(Quota::StateMachine);
                self.fail(id, RequestError::Rejected(busy).into());
            }
            Request::Order(id, order) => self.on_order(id, order),
        }
    }

    /// Returns an error if the request would probably stay unanswered.
    fn refusal(&mut self, request: &Request<S>) -> Option<ClientError> {
        if self.state.takes_writes && !matches!(request, Request::Order(..)) {
            return None;
        }
        let status = self.replica.status();
        let outside = Standing::of(&status).refusal(&status);
        match request {
            // If a write is lost on the way to the leader, its outcome stays unknown, so reject it instead.
            Request::Propose(..)
            | Request::ProposeInTerm(..)
            | Request::Register(_)
            | Request::ProposeIn(..) => {
                let lost = || self.out_of_reach().map(RequestError::Rejected);
                let refusal = outside.or_else(|| lost().map(ClientError::from));
                self.state.takes_writes = refusal.is_none();
                refusal
            }
            // Lost queries can be repeated.
            Request::Query(..) | Request::QueryStale(..) => outside,
            Request::Order(_, order) => outside.filter(|_| !order.is_of_the_node_alone()),
        }
    }
}

impl<S: StateMachine> Request<S> {
    const fn id(&self) -> RequestId {
        match self {
            Self::Propose(id, _)
            | Self::ProposeInTerm(id, ..)
            | Self::Register(id)
            | Self::ProposeIn(id, ..)
            | Self::Query(id, ..)
            | Self::QueryStale(id, _)
            | Self::Order(id, _) => *id,
        }
    }
}
