//! Client requests, and the checks before they are passed to the replica.

use raft_core::replica::MachineFailure;
use raft_core::{Quota, Rejection, RequestId};
use tracing::error;

use super::{Group, Hosted};
use crate::runtime::front::Front;
use crate::runtime::main_loop::io::Io;
use crate::runtime::request::{AdminOp, Answer, Request};
use crate::types::error::ClientError;
use crate::types::standing;

/// Drops a value of the program, such as a command. A panic does not change the outcome of any request.
pub(crate) fn discard<T>(request: T) {
    if let Err(panic) = MachineFailure::catch("drop", || drop(request)) {
        error!("cannot drop a request or a state: {panic}");
    }
}

impl<S: Hosted, F: Front<S>> Group<'_, S, F> {
    pub(crate) fn on_request(&mut self, io: &mut Io, id: RequestId, request: Request<S>) {
        if let Some(error) = self.refusal(io, &request) {
            self.fail(io, id, error);
            return discard(request);
        }
        let now = io.now;
        match request {
            Request::Propose(command) => {
                self.replica.propose(now, id, &command);
                discard(command);
            }
            Request::ProposeInTerm(term, command) => {
                self.replica.propose_in_term(now, id, term, &command);
                discard(command);
            }
            Request::Register => self.replica.register(now, id),
            Request::EndSession(session) => {
                if !self.replica.end_session(now, id, session) {
                    self.answer(id, Answer::Session(session));
                }
            }
            Request::ProposeIn(serial, command) => {
                self.replica.propose_in(now, id, serial, &command);
                discard(command);
            }
            Request::ProposeBytesIn(serial, bytes) => {
                self.replica.propose_bytes_in(now, id, serial, &bytes);
            }
            Request::Query(consistency, query) => {
                self.replica.query_with(now, id, consistency, query);
            }
            Request::QueryStale(query) if self.state.reads.has_room() => {
                self.state.reads.stale.push((id, query));
            }
            Request::QueryStale(_) => {
                let busy = Rejection::Busy(Quota::StateMachine);
                self.fail(io, id, busy.into());
            }
            Request::Position => self.replica.read_index(now, id),
            Request::Admin(order) => self.on_admin(io, id, order),
        }
    }

    /// Returns an error if the request would probably stay unanswered.
    fn refusal(&mut self, io: &Io, request: &Request<S>) -> Option<ClientError> {
        if self.state.takes_writes && !matches!(request, Request::Admin(..)) {
            return None;
        }
        let status = self.replica.status();
        let outside = standing::refusal(&status, io.now);
        match request {
            // If a write is lost on the way to the leader, its outcome stays unknown, so reject it instead.
            Request::Propose(..)
            | Request::ProposeInTerm(..)
            | Request::Register
            | Request::EndSession(_)
            | Request::ProposeIn(..)
            | Request::ProposeBytesIn(..) => {
                let refusal = outside.or_else(|| Some(self.out_of_reach(io)?.into()));
                self.state.takes_writes = refusal.is_none();
                refusal
            }
            // Lost queries can be repeated.
            Request::Query(..) | Request::QueryStale(..) | Request::Position => outside,
            Request::Admin(order) => outside.filter(|_| !matches!(order, AdminOp::Local(_))),
        }
    }

    /// Returns an error if the leader is known but not connected to this node. Another node may be connected to it.
    pub(super) fn out_of_reach(&self, io: &Io) -> Option<Rejection> {
        let status = self.replica.status();
        let (own, leader) = (status.identity.member, status.leader?);
        let reached = leader == own || io.transport.reaches(leader);
        let leader = Some(leader.node);
        (!reached).then_some(Rejection::NotLeader { leader })
    }
}
