//! Requests of clients in this process that are repeated until their deadline. [`Retries`] decides,
//! and this makes the attempts at the replica.

use raft_core::remote::internal::{CallId, Retries, RetryStep};
use raft_core::replica::{RequestError, Serial, SessionId, StateMachine};
use raft_core::{Consistency, Rejection, RequestId, Time};

use super::replies::Waiter;
use super::requests::discard;
use super::{Group, SendMachine};
use crate::error::ClientError;
use crate::error::retry::{Failure, jitter};
use crate::runtime::front::Front;
use crate::runtime::main_loop::io::Io;
use crate::runtime::member_state;
use crate::runtime::request::Request;

/// The number of request timeouts without a command after which a session is ended. While a group
/// has a session, its leader replicates the time.
const IDLE_TIMEOUTS: u64 = 2;

/// A request that can be repeated. The replica has a query while an attempt is under way.
pub(crate) enum Repeatable<S: StateMachine> {
    Command(S::Command),
    Query(Consistency, Option<S::Query>),
    StaleQuery(Option<S::Query>),
    Position,
    ReadBarrier,
}

/// A request without an outcome.
pub(super) struct Retried<S: StateMachine> {
    request: Repeatable<S>,
    waiter: Waiter<S::Reply>,
    /// The error of the latest attempt that has failed.
    error: Option<Box<ClientError>>,
}

impl<S: StateMachine> Repeatable<S> {
    /// Returns the request for a single attempt.
    pub(crate) fn once(self) -> Request<S> {
        match self {
            Self::Command(command) => Request::Propose(command),
            Self::Query(consistency, Some(query)) => Request::Query(consistency, query),
            Self::StaleQuery(Some(query)) => Request::QueryStale(query),
            Self::Position => Request::Position,
            Self::ReadBarrier => Request::ReadBarrier,
            Self::Query(_, None) | Self::StaleQuery(None) => {
                unreachable!("a new request has its query")
            }
        }
    }
}

impl<S: SendMachine, F: Front<S>> Group<'_, S, F> {
    /// Accepts a request, and makes its first attempt unless it has to wait for a session.
    pub(super) fn on_retried(
        &mut self,
        io: &mut Io,
        request: Repeatable<S>,
        waiter: Waiter<S::Reply>,
        deadline: Time,
    ) {
        if io.refuses_requests {
            waiter.end(Err(ClientError::Closed));
            return discard(request);
        }
        if matches!(request, Repeatable::Query(Consistency::Lease, _)) {
            io.read_clock_for_lease();
        }
        let is_command = matches!(request, Repeatable::Command(_));
        let retried = Retried {
            request,
            waiter,
            error: None,
        };
        if let Err(refused) = self.retries().begin(retried, is_command, deadline) {
            refused.waiter.end(Err(ClientError::Overloaded));
            discard(refused.request);
        }
        self.run_retries(io);
    }

    /// Makes the attempts that are due, and ends the requests that have failed.
    pub(crate) fn run_retries(&mut self, io: &Io) {
        while let Some(step) = self.retries().next_step(io.now) {
            match step {
                RetryStep::Attempt(call, serial) => self.attempt(io, call, serial),
                RetryStep::OpenSession => {
                    let id = self.wait_for(Waiter::OpenedSession);
                    match self.member_refusal(io, true) {
                        Some(error) => self.fail(io, id, error),
                        None => self.replica.register(io.now, id),
                    }
                }
                RetryStep::EndSession(session) => {
                    let id = self.wait_for(Waiter::Nobody);
                    if !self.replica.end_session(io.now, id, session) {
                        self.state.waiters.remove(id);
                    }
                }
                RetryStep::GiveUp { data, is_in_doubt } => {
                    let error = match data.error {
                        _ if is_in_doubt => RequestError::Unknown.into(),
                        Some(error) => *error,
                        None => ClientError::TimedOut,
                    };
                    data.waiter.end(Err(error));
                    discard(data.request);
                }
            }
        }
    }

    fn retries(&mut self) -> &mut Retries<Retried<S>> {
        let idle_after = self.state.request_timeout.times(IDLE_TIMEOUTS);
        let create = || Box::new(Retries::new(idle_after));
        self.state.retries.get_or_insert_with(create)
    }

    fn attempt(&mut self, io: &Io, call: CallId, serial: Option<Serial>) {
        let id = self.wait_for(Waiter::Attempt(call));
        if let Some(error) = self.member_refusal(io, serial.is_some()) {
            return self.fail(io, id, error);
        }
        let retries = self.state.retries.as_mut();
        let retried = retries.and_then(|retries| retries.data_mut(call));
        let taken = |query: &mut Option<S::Query>| query.take().expect("the query has returned");
        match &mut retried.expect("an attempt has its call").request {
            Repeatable::Command(command) => {
                let serial = serial.expect("a command has a session");
                self.replica.propose_in(io.now, id, serial, command);
            }
            Repeatable::Query(consistency, query) => {
                self.replica
                    .lend_query(io.now, id, *consistency, taken(query));
            }
            Repeatable::StaleQuery(query) => {
                let query = taken(query);
                self.query_stale(io, id, query);
            }
            Repeatable::Position => self.read_position(io, id),
            Repeatable::ReadBarrier => self.replica.read_barrier(io.now, id),
        }
    }

    /// Ends a request whose attempt has succeeded. Returns its client, unless its time was over.
    pub(super) fn attempt_succeeded(&mut self, call: CallId) -> Option<Waiter<S::Reply>> {
        let retried = self.retries().succeeded(call)?;
        discard(retried.request);
        Some(retried.waiter)
    }

    pub(super) fn attempt_failed(
        &mut self,
        io: &Io,
        attempt: RequestId,
        call: CallId,
        error: ClientError,
    ) {
        let returned = self.replica.take_refused_query(attempt);
        let mut failure = self.failure(io, &error);
        let retries = self.retries();
        let Some(retried) = retries.data_mut(call) else {
            return discard(returned);
        };
        if let Repeatable::Query(_, query @ None) | Repeatable::StaleQuery(query @ None) =
            &mut retried.request
        {
            *query = returned;
            if query.is_none() {
                failure = Failure::Refused;
            }
        }
        // The end of a session is no reason for the caller, whose command goes on in another one.
        retried.error = (failure != Failure::SessionEnded).then(|| Box::new(error));
        retries.failed(io.now, call, failure, jitter());
    }

    /// Refuses a stale query, which goes back to its request if that has retries.
    pub(super) fn refuse_stale(
        &mut self,
        io: &Io,
        request: RequestId,
        query: S::Query,
        rejection: Rejection,
    ) {
        if let Some(&Waiter::Attempt(call)) = self.state.waiters.get(request)
            && let Some(retried) = self.retries().data_mut(call)
        {
            retried.request = Repeatable::StaleQuery(Some(query));
        } else {
            discard(query);
        }
        self.fail(io, request, rejection.into());
    }

    /// Lets the requests end by this time, and then ends the sessions. Returns whether there are any.
    pub(crate) fn close_retries(&mut self, deadline: Time) -> bool {
        let Some(retries) = &mut self.state.retries else {
            return false;
        };
        retries.close(deadline);
        !retries.is_unused()
    }

    pub(super) fn session_opened(&mut self, io: &Io, result: Result<SessionId, ClientError>) {
        let error = match result {
            Ok(session) => return self.retries().opened(io.now, session),
            Err(error) => error,
        };
        let failure = self.failure(io, &error);
        // Such an error would say that the commands may have taken effect.
        let is_of_opening = failure.is_in_doubt() || failure == Failure::ReplyLost;
        let note = |retried: &mut Retried<S>| {
            retried.error = (!is_of_opening).then(|| Box::new(error.clone()));
        };
        self.retries().not_opened(io.now, failure, jitter(), note);
    }

    fn failure(&self, io: &Io, error: &ClientError) -> Failure {
        let is_outside = matches!(
            error,
            ClientError::NoCluster { .. } | ClientError::NotAMember { .. }
        );
        // Any other node outside of its cluster needs a call of its operator.
        if is_outside
            && self.state.joins_by_itself
            && member_state::may_be_joining(&self.replica.status(), io.now)
        {
            Failure::NotDone
        } else {
            error.failure()
        }
    }
}
