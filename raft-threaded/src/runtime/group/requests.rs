//! Client requests, and the checks before they are passed to the replica.

use raft_core::replica::RequestError;
use raft_core::{Quota, Rejection, RequestId};

use crate::runtime::front::Front;
use crate::runtime::group::{Hosted, ReplicaThread};
use crate::runtime::request::{AdminOp, Request};
use crate::types::error::ClientError;
use crate::types::standing::Standing;

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    pub(super) fn on_request(&mut self, id: RequestId, request: Request<S>) {
        if let Some(error) = self.refusal(&request) {
            self.fail(id, error);
            return;
        }
        let now = self.state.now;
        match request {
            Request::Propose(command) => self.replica.propose(now, id, &command),
            Request::ProposeInTerm(term, command) => {
                self.replica.propose_in_term(now, id, term, &command)
            }
            Request::Register => self.replica.register(now, id),
            Request::ProposeIn(serial, command) => {
                self.replica.propose_in(now, id, serial, &command);
            }
            Request::Query(consistency, query) => {
                self.replica.query_with(now, id, consistency, query);
            }
            Request::QueryStale(query) if self.state.reads.has_room() => {
                self.state.reads.stale.push((id, query));
            }
            Request::QueryStale(_) => {
                let busy = Rejection::Busy(Quota::StateMachine);
                self.fail(id, RequestError::Rejected(busy).into());
            }
            Request::Admin(order) => self.on_admin(id, order),
        }
    }

    /// Returns an error if the request would probably stay unanswered.
    fn refusal(&mut self, request: &Request<S>) -> Option<ClientError> {
        if self.state.takes_writes && !matches!(request, Request::Admin(..)) {
            return None;
        }
        let status = self.replica.status();
        let outside = Standing::of(&status).refusal(&status);
        match request {
            // If a write is lost on the way to the leader, its outcome stays unknown, so reject it instead.
            Request::Propose(..)
            | Request::ProposeInTerm(..)
            | Request::Register
            | Request::ProposeIn(..) => {
                let lost = || self.out_of_reach().map(RequestError::Rejected);
                let refusal = outside.or_else(|| lost().map(ClientError::from));
                self.state.takes_writes = refusal.is_none();
                refusal
            }
            // Lost queries can be repeated.
            Request::Query(..) | Request::QueryStale(..) => outside,
            Request::Admin(order) => outside.filter(|_| !matches!(order, AdminOp::Local(_))),
        }
    }
}
