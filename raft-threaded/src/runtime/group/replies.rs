//! Clients in this process that wait for the result of a request.

use std::sync::Arc;

use crossbeam_channel::Sender;
use raft_core::RequestId;
use raft_core::remote::internal::CallId;
use raft_core::remote::{Receipt, Response};
use raft_core::replica::{MachineFailure, Position, SessionId, Stale};
use tracing::error;

use super::requests::discard;
use super::{Group, SendMachine};
use crate::error::ClientError;
use crate::runtime::front::Front;
use crate::runtime::main_loop::io::Io;
use crate::runtime::request::{AdminOutcome, Answer};
use crate::threads::slot::Outcome;

/// The result of a command, with its token.
type Tagged<R> = (u64, Result<R, ClientError>);

/// A channel for the replies of a [`crate::Queue`].
pub(crate) struct Replies<R> {
    sender: Sender<Tagged<R>>,
    /// A pointer, so that sending is compiled only for the types that have a queue.
    send: fn(&Sender<Tagged<R>>, Tagged<R>),
}

impl<R> Replies<R> {
    pub(crate) fn new(sender: Sender<Tagged<R>>) -> Self {
        Self {
            sender,
            // The queue may have been dropped.
            send: |sender, reply| drop(sender.send(reply)),
        }
    }
}

/// The client's end of a request. It receives exactly one result, on the thread that drives the replica, even if the
/// server stops.
pub(crate) struct Completion<R>(Option<Complete<R>>);

enum Complete<R> {
    Call(Box<dyn FnOnce(Result<R, ClientError>) + Send>),
    Queue(u64, Arc<Replies<R>>),
    Pending(Arc<Outcome<R, ClientError>>),
}

impl<R> Complete<R> {
    fn with(self, result: Result<R, ClientError>) {
        // A callback, a waker or the drop of a reply may panic, which must not stop the server or affect other clients.
        // If the thread is already unwinding, a second panic would abort the process.
        let completed = MachineFailure::catch("callback", || match self {
            Self::Call(complete) => complete(result),
            Self::Queue(token, replies) => (replies.send)(&replies.sender, (token, result)),
            Self::Pending(outcome) => outcome.change(|place| *place = Some(result)),
        });
        if let Err(panic) = completed {
            error!("cannot pass a result to a client: {panic}");
        }
    }
}

impl<R> Completion<R> {
    pub(crate) fn call(complete: impl FnOnce(Result<R, ClientError>) + Send + 'static) -> Self {
        Self(Some(Complete::Call(Box::new(complete))))
    }

    pub(crate) const fn queued(token: u64, replies: Arc<Replies<R>>) -> Self {
        Self(Some(Complete::Queue(token, replies)))
    }

    pub(crate) const fn pending(outcome: Arc<Outcome<R, ClientError>>) -> Self {
        Self(Some(Complete::Pending(outcome)))
    }

    pub(crate) fn forget(mut self) {
        self.0 = None;
    }

    pub(crate) fn end(mut self, result: Result<R, ClientError>) {
        if let Some(complete) = self.0.take() {
            complete.with(result);
        }
    }
}

impl<R> Drop for Completion<R> {
    /// Reports that the server has stopped.
    fn drop(&mut self) {
        if let Some(complete) = self.0.take() {
            complete.with(Err(ClientError::Stopped));
        }
    }
}

/// A waiting client, by the type of its request.
pub(crate) enum Waiter<R> {
    /// Waits for a reply of the state machine.
    Reply(Completion<R>),
    /// Waits for the reply to a query, and the position of the state that it read.
    Read(Completion<(R, Position)>),
    /// Waits for a reply from the state of this node, which may be stale.
    Stale(Completion<Stale<R>>),
    /// Waits for a new session.
    Session(Completion<SessionId>),
    /// Waits for the result of an administrative request.
    Admin(Completion<AdminOutcome>),
    /// Waits for the result of a remote client's request.
    Remote(Receipt, Completion<Response<R>>),
    /// An attempt at a request with retries, which keeps the client.
    Attempt(CallId),
    /// The requests with retries wait for a new session.
    OpenedSession,
    /// The result does not matter.
    Nobody,
}

impl<R> Waiter<R> {
    pub(super) const fn is_client(&self) -> bool {
        !matches!(self, Self::Attempt(_) | Self::OpenedSession | Self::Nobody)
    }

    /// Drops the waiter without a result: the request was not accepted, and the caller receives an error instead.
    pub(crate) fn forget(self) {
        match self {
            Self::Reply(client) => client.forget(),
            Self::Read(client) => client.forget(),
            Self::Stale(client) => client.forget(),
            Self::Session(client) => client.forget(),
            Self::Admin(client) => client.forget(),
            Self::Remote(_, client) => client.forget(),
            Self::Attempt(_) | Self::OpenedSession | Self::Nobody => {}
        }
    }

    pub(super) fn end(self, result: Result<Answer<R>, ClientError>) {
        match (self, result) {
            (Self::Reply(client), Ok(Answer::Reply(reply))) => client.end(Ok(reply)),
            (Self::Stale(client), Ok(Answer::Stale(stale))) => client.end(Ok(stale)),
            (Self::Session(client), Ok(Answer::Session(session))) => client.end(Ok(session)),
            (Self::Admin(client), Ok(Answer::Admin(carried))) => client.end(Ok(carried)),
            (Self::Nobody, _) => {}
            (Self::Attempt(_) | Self::OpenedSession, _) => unreachable!("the retries get these"),
            (_, Ok(_)) => unreachable!("an answer has the type of its request"),
            (Self::Reply(client), Err(error)) => client.end(Err(error)),
            (Self::Read(client), Err(error)) => client.end(Err(error)),
            (Self::Stale(client), Err(error)) => client.end(Err(error)),
            (Self::Session(client), Err(error)) => client.end(Err(error)),
            (Self::Remote(_, client), Err(error)) => client.end(Err(error)),
            (Self::Admin(client), Err(error)) => client.end(Err(error)),
        }
    }
}

impl<S: SendMachine, F: Front<S>> Group<'_, S, F> {
    /// Sends the result of a request that has succeeded.
    pub(super) fn answer(&mut self, request: RequestId, answer: Answer<S::Reply>) {
        let waiter = match self.state.waiters.remove(request) {
            Some(Waiter::Attempt(call)) => match self.attempt_succeeded(call) {
                None => return discard(answer),
                client => client,
            },
            waiter => waiter,
        };
        match (waiter, answer) {
            (Some(Waiter::Read(client)), Answer::Reply(reply)) => {
                let position = self.replica.position_of(request);
                let position = position.expect("the last drain has answered the query");
                client.end(Ok((reply, position)));
            }
            (Some(waiter), answer) => waiter.end(Ok(answer)),
            (None, answer) => {
                self.state.open_of_front = self.state.open_of_front.saturating_sub(1);
                self.state.front.answer(request, Ok(answer));
            }
        }
    }

    /// Sends an error to the client, for any type of request.
    pub(super) fn fail(&mut self, io: &Io, request: RequestId, error: ClientError) {
        let view = io.view(self.replica.status());
        let audit = &self.state.reporter.audit;
        let better = audit.no_majority_left(&view, request, &error);
        let error = better.unwrap_or(error);
        if let ClientError::Panicked(panic) = &error {
            error!("a request has failed: {panic}");
        }
        // A front counts its failures itself.
        let counts = !matches!(self.state.waiters.get(request), None | Some(Waiter::Nobody));
        self.state
            .reporter
            .note_failed(request, &error, counts, io.now);
        match self.state.waiters.remove(request) {
            Some(Waiter::Attempt(call)) => self.attempt_failed(io, request, call, error),
            Some(Waiter::OpenedSession) => self.session_opened(io, Err(error)),
            Some(waiter) => waiter.end(Err(error)),
            None => {
                self.state.open_of_front = self.state.open_of_front.saturating_sub(1);
                match self.state.reporter.audit.explain_change(&view, &error) {
                    Some(explained) => self.state.front.refuse_change(request, error, &explained),
                    None => self.state.front.answer(request, Err(error)),
                }
            }
        }
    }

    /// Sends the result of an administrative request.
    pub(crate) fn answer_admin(
        &mut self,
        io: &Io,
        request: RequestId,
        result: Result<AdminOutcome, ClientError>,
    ) {
        match result {
            Ok(outcome) => {
                let text = self.state.reporter.audit.note_done(request, &outcome);
                self.state.reporter.note_order(io.now, text);
                self.answer(request, Answer::Admin(outcome));
            }
            Err(error) => self.fail(io, request, error),
        }
    }
}
