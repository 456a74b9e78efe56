//! Clients in this process that wait for the result of a request.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crossbeam_channel::Sender;
use raft_core::replica::{RequestError, SessionId, Stale, StateMachine};
use raft_core::{Rejection, RequestId};
use tracing::error;

use crate::error::ClientError;
use crate::pending::Outcome;
use crate::runtime::front::Front;
use crate::runtime::order::Carried;
use crate::runtime::replica_thread::ReplicaThread;

/// A channel for the replies of a [`crate::Queue`], with the tokens of their commands.
pub(crate) type Replies<R> = Sender<(u64, Result<R, ClientError>)>;

/// The client's end of a request. It receives exactly one result, on the thread that drives the replica, even if the
/// server stops.
pub(crate) struct Completion<R>(Option<Complete<R>>);

enum Complete<R> {
    Call(Box<dyn FnOnce(Result<R, ClientError>) + Send>),
    Queue(u64, Arc<Replies<R>>),
    Pending(Arc<Outcome<R>>),
}

impl<R> Complete<R> {
    fn with(self, result: Result<R, ClientError>) {
        match self {
            // Catch a panic, which must not stop the server or affect other clients. If the thread is already
            // unwinding, a second panic would abort the process.
            Self::Call(complete) => {
                if catch_unwind(AssertUnwindSafe(|| complete(result))).is_err() {
                    error!("a callback of `Client::submit` panicked");
                }
            }
            // The queue may have been dropped.
            Self::Queue(token, replies) => drop(replies.send((token, result))),
            Self::Pending(outcome) => outcome.change(|place| *place = Some(result)),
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

    pub(crate) const fn pending(outcome: Arc<Outcome<R>>) -> Self {
        Self(Some(Complete::Pending(outcome)))
    }

    /// Drops the completion without running it: the command was not accepted, and the caller receives an error
    /// instead.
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
    /// Waits for a reply from the state of this node, which may be stale.
    Stale(Completion<Stale<R>>),
    /// Waits for a new session.
    Session(Completion<SessionId>),
    /// Waits for the result of an administrative request.
    Order(Completion<Carried>),
}

impl<R> Waiter<R> {
    fn fail(self, error: ClientError) {
        match self {
            Self::Reply(answer) => answer.end(Err(error)),
            Self::Stale(answer) => answer.end(Err(error)),
            Self::Session(answer) => answer.end(Err(error)),
            Self::Order(answer) => answer.end(Err(error)),
        }
    }

    fn reply(self, reply: R) {
        match self {
            Self::Reply(answer) => answer.end(Ok(reply)),
            Self::Stale(_) | Self::Session(_) | Self::Order(_) => {
                unreachable!("the request was not a command or query")
            }
        }
    }

    fn stale(self, stale: Stale<R>) {
        match self {
            Self::Stale(answer) => answer.end(Ok(stale)),
            Self::Reply(_) | Self::Session(_) | Self::Order(_) => {
                unreachable!("the request was not a stale query")
            }
        }
    }

    fn session(self, session: SessionId) {
        match self {
            Self::Session(answer) => answer.end(Ok(session)),
            Self::Reply(_) | Self::Stale(_) | Self::Order(_) => {
                unreachable!("the request did not open a session")
            }
        }
    }

    fn carried(self, carried: Carried) {
        match self {
            Self::Order(answer) => answer.end(Ok(carried)),
            Self::Reply(_) | Self::Stale(_) | Self::Session(_) => {
                unreachable!("the request was not an administrative one")
            }
        }
    }
}

impl<S: StateMachine, F: Front<S>> ReplicaThread<S, F> {
    pub(super) fn reply(&mut self, request: RequestId, result: Result<S::Reply, RequestError>) {
        if let Err(error) = &result {
            if let Some(error) = self.no_majority_left(request, error) {
                return self.fail(request, error);
            }
            self.note_failed(request, &ClientError::Request(*error));
        }
        match (self.state.answers.remove(request), result) {
            (Some(waiter), Ok(reply)) => waiter.reply(reply),
            (Some(waiter), Err(error)) => waiter.fail(error.into()),
            (None, Err(error)) => match self.explain_change(&error) {
                Some(explained) => self.front.refuse_change(request, error.into(), &explained),
                None => self.front.reply(request, Err(error.into())),
            },
            (None, Ok(reply)) => self.front.reply(request, Ok(reply)),
        }
    }

    /// Sends an error to the client, for any type of request.
    pub(super) fn fail(&mut self, request: RequestId, error: ClientError) {
        self.note_failed(request, &error);
        match self.state.answers.remove(request) {
            Some(waiter) => waiter.fail(error),
            None => self.front.reply(request, Err(error)),
        }
    }

    /// Answers a stale query.
    pub(super) fn reply_stale(&mut self, request: RequestId, stale: Stale<S::Reply>) {
        if self.replica.is_wrong() {
            return self.fail(
                request,
                RequestError::Rejected(Rejection::WrongState).into(),
            );
        }
        match self.state.answers.remove(request) {
            Some(waiter) => waiter.stale(stale),
            None => self.front.reply_stale(request, stale),
        }
    }

    pub(super) fn registered(&mut self, request: RequestId, session: SessionId) {
        match self.state.answers.remove(request) {
            Some(waiter) => waiter.session(session),
            None => self.front.registered(request, session),
        }
    }

    /// Sends the result of an administrative request.
    pub(super) fn answer_order(
        &mut self,
        request: RequestId,
        result: Result<Carried, ClientError>,
    ) {
        self.state.address_changes.remove(&request);
        match &result {
            Ok(carried) => self.note_done(request, carried),
            Err(error) => self.note_failed(request, error),
        }
        match (self.state.answers.remove(request), result) {
            (Some(waiter), Ok(carried)) => waiter.carried(carried),
            (Some(waiter), Err(error)) => waiter.fail(error),
            (None, result) => self.front.done(request, result),
        }
    }
}
