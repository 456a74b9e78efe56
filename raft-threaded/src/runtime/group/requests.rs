//! Client requests, and the checks before they are passed to the replica.

use raft_core::remote::{Response, Work};
use raft_core::replica::MachineFailure;
use raft_core::{Consistency, Event, Input, Quota, Rejection, RequestId};
use tracing::error;

use super::replies::{Completion, Waiter};
use super::{Group, SendMachine};
use crate::error::ClientError;
use crate::runtime::front::Front;
use crate::runtime::main_loop::io::Io;
use crate::runtime::member_state;
use crate::runtime::request::{AdminOp, Answer, Request};

/// Drops a value of the program, such as a command. A panic does not change the outcome of any request.
pub(crate) fn discard<T>(request: T) {
    if let Err(panic) = MachineFailure::catch("drop", || drop(request)) {
        error!("cannot drop a request or a state: {panic}");
    }
}

impl<S: SendMachine, F: Front<S>> Group<'_, S, F> {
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
            Request::Query(consistency, query) => {
                if consistency == Consistency::Lease {
                    io.read_clock_for_lease();
                }
                self.replica.query_with(io.now, id, consistency, query);
            }
            Request::QueryStale(query) => self.query_stale(io, id, query),
            Request::Position => self.read_position(io, id),
            Request::ReadBarrier => self.replica.read_barrier(now, id),
            Request::Admin(order) => self.on_admin(io, id, order),
        }
    }

    pub(super) fn on_work(
        &mut self,
        io: &mut Io,
        work: Work<S::Query>,
        done: Completion<Response<S::Reply>>,
    ) {
        let id = self.state.ids.next();
        if let Some(error) = self.client_refusal(io, work.is_write()) {
            self.state.reporter.count_failure(&error, io.now);
            done.end(Err(error));
            return discard(work);
        }
        if !work.is_write() {
            io.read_clock_for_lease();
        }
        match work.submit(io.now, id, self.replica) {
            Ok(receipt) => self.state.waiters.insert(id, Waiter::Remote(receipt, done)),
            Err(response) => done.end(Ok(response)),
        }
    }

    pub(super) fn query_stale(&mut self, io: &Io, id: RequestId, query: S::Query) {
        match self.admit_stale_query() {
            Ok(()) => self.state.reads.stale.push((id, query)),
            Err(rejection) => self.refuse_stale(io, id, query, rejection),
        }
    }

    pub(super) fn read_position(&mut self, io: &Io, request: RequestId) {
        let consistency = Consistency::Linearizable;
        let input = Input::Read {
            request,
            consistency,
        };
        self.replica.handle(Event { at: io.now, input });
    }

    fn admit_stale_query(&self) -> Result<(), Rejection> {
        if !self.state.reads.has_room() || self.replica.is_hanging() {
            return Err(Rejection::Busy(Quota::StateMachine));
        }
        self.replica.check_initial_state_is_shared()
    }

    /// Returns an error if the request would probably stay unanswered.
    fn refusal(&mut self, io: &Io, request: &Request<S>) -> Option<ClientError> {
        match request {
            Request::Propose(..)
            | Request::ProposeInTerm(..)
            | Request::Register
            | Request::EndSession(_)
            | Request::ProposeIn(..) => self.client_refusal(io, true),
            Request::Query(..)
            | Request::QueryStale(..)
            | Request::Position
            | Request::ReadBarrier => self.client_refusal(io, false),
            Request::Admin(_) if io.refuses_requests => Some(ClientError::Closed),
            Request::Admin(AdminOp::Local(_)) => None,
            Request::Admin(_) => member_state::refusal(&self.replica.status(), io.now),
        }
    }

    /// The same for a write or a read.
    fn client_refusal(&mut self, io: &Io, is_write: bool) -> Option<ClientError> {
        if io.refuses_requests {
            return Some(ClientError::Closed);
        }
        self.member_refusal(io, is_write)
    }

    /// The same for a request that was accepted before.
    #[inline]
    pub(super) fn member_refusal(&mut self, io: &Io, is_write: bool) -> Option<ClientError> {
        if self.state.takes_writes || self.replica.leads_as_voter() {
            return None;
        }
        let mut refusal = member_state::refusal(&self.replica.status(), io.now);
        // A lost query can be repeated, but the outcome of a write that is lost on the way to the leader stays unknown.
        if is_write {
            refusal = refusal.or_else(|| Some(self.out_of_reach(io)?.into()));
            self.state.takes_writes = refusal.is_none();
        }
        refusal
    }

    /// Returns an error if the leader is known but not connected to this node. Another node may be connected to it.
    pub(super) fn out_of_reach(&self, io: &Io) -> Option<Rejection> {
        let status = self.replica.status();
        let own = status.identity.member;
        let leader = status.leader?;
        let reached = leader == own || io.transport.reaches(leader);
        let leader = Some(leader.node);
        (!reached).then_some(Rejection::NotLeader { leader })
    }
}
