//! Requests that begin, use and end the sessions of clients.
//!
//! The sessions themselves are part of every snapshot: see `crate::state::sessions`.

use bytes::Bytes;

use crate::action::Rejection;
use crate::event::{Event, Input};
use crate::membership::versions::SESSION_ENDS;
use crate::primitives::{ClusterId, RequestId, Term, Time};
use crate::replica::{Output, Replica, RequestError, StateMachine};
use crate::state::sessions::client::{Serial, SessionId};
use crate::state::sessions::table::{SerialRefusal, Sessions, room_for_window};

use super::encoding::{IN_SESSION_BYTES, PLAIN_BYTES, ReplicatedRequest};
use super::mark::Mark;

/// A request of this replica whose result the sessions may contain. It is needed if the entry is applied before this
/// node knows that it belongs to the request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SessionRequest {
    Register(Mark),
    End(SessionId),
    Command(Serial),
}

/// The session or term to which a command is bound.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    Nowhere,
    Session(Serial),
    Term(Term),
}

impl From<SerialRefusal> for RequestError {
    fn from(refusal: SerialRefusal) -> Self {
        match refusal {
            SerialRefusal::SessionExpired => Self::SessionExpired,
            SerialRefusal::SequencePassed { lowest } => Self::SequencePassed { lowest },
        }
    }
}

impl Bound {
    /// Returns the size of the header before the command in its request.
    pub(crate) const fn header_bytes(self) -> usize {
        match self {
            Self::Session(_) => PLAIN_BYTES + IN_SESSION_BYTES,
            Self::Nowhere | Self::Term(_) => PLAIN_BYTES,
        }
    }
}

/// The effect of an entry, or the reason why the client gets no reply.
pub(crate) type Executed<R> = Result<Effect<R>, RequestError>;

/// The effect of an entry, for the client that requested it.
#[derive(Debug)]
pub(crate) enum Effect<R> {
    Reply(R),
    Registered(SessionId),
}

impl<S: StateMachine> Output<S> {
    pub(crate) fn of(request: RequestId, result: Executed<S::Reply>) -> Self {
        let result = match result {
            Ok(Effect::Registered(session)) => return Self::Registered { request, session },
            Ok(Effect::Reply(reply)) => Ok(reply),
            Err(error) => Err(error),
        };
        Self::Reply { request, result }
    }

    /// Returns the reply to a request that has failed.
    pub(crate) fn failed(request: RequestId, error: impl Into<RequestError>) -> Self {
        Self::of(request, Err(error.into()))
    }
}

impl<S: StateMachine> Replica<S> {
    /// Begins a session. Commands sent in it with [`Replica::propose_in`] take effect once, even if they are sent
    /// several times or to several nodes (dissertation §6.3).
    ///
    /// A later [`Replica::drain`] returns [`Output::Registered`] or an error. If there is no answer, simply register
    /// again: an unused session ends automatically.
    ///
    /// The request contains this node's `Options::sessions_max` and `Options::session_reply_bytes_max`, so that nodes
    /// with other options apply the same limits.
    pub fn register(&mut self, at: Time, request: RequestId) {
        if !self.takes_id(request) {
            return;
        }
        if self.identity().cluster == ClusterId::NONE {
            // The request could wait, and would then name no cluster.
            return self.refuse(at, request, Rejection::NotLeader { leader: None }.into());
        }
        // Every member knows marks, so they need no agreement.
        let mark = Mark::of(self.identity());
        self.requests
            .in_sessions
            .insert(request, SessionRequest::Register(mark));
        let register = ReplicatedRequest::Register {
            sessions_max: self.options.sessions_max,
            reply_bytes_max: room_for_window(self.options.session_reply_bytes_max),
        };
        let command = mark.to_command(&register);
        self.propose_encoded(at, request, command, Bound::Nowhere);
    }

    /// Ends a session that its client no longer needs, and frees its replies. A later [`Replica::drain`] returns
    /// [`Output::Registered`] or an error. The request can be repeated. An id that no session can
    /// have may be refused with [`RequestError::SessionExpired`].
    ///
    /// In a cluster of an earlier release that has not enabled this kind of entry yet, the call returns
    /// `false` and has no output, and the session ends after `Options::session_timeout`.
    pub fn end_session(&mut self, at: Time, request: RequestId, session: SessionId) -> bool {
        let is_agreed = self.agreed.versions.records >= SESSION_ENDS;
        if is_agreed && self.takes_id(request) {
            if session.is_initial_mark() {
                self.refuse(at, request, RequestError::SessionExpired);
            } else {
                self.requests
                    .in_sessions
                    .insert(request, SessionRequest::End(session));
                self.propose_encoded(at, request, session.to_ending(), Bound::Nowhere);
            }
        }
        is_agreed
    }

    /// Replicates a command in a session. A later [`Replica::drain`] returns its reply.
    ///
    /// A command that was sent before with the same session and sequence is not executed again, and returns the same
    /// reply. Never use a sequence for two different commands. After an error with an unknown outcome
    /// ([`RequestError::Unknown`], [`RequestError::ReplyLost`]), send the command again to learn the outcome.
    ///
    /// A session without a command for `Options::session_timeout` ends. If there are too many sessions, the longest
    /// inactive one ends. The error is then [`RequestError::SessionExpired`], and it is not possible any more to find
    /// out whether earlier attempts took effect.
    pub fn propose_in(
        &mut self,
        at: Time,
        request: RequestId,
        serial: Serial,
        command: &S::Command,
    ) {
        if !self.takes_id(request) {
            return;
        }
        match serial.refusal() {
            Some(error) => self.refuse(at, request, error),
            None => self.submit(at, request, command, Bound::Session(serial)),
        }
    }

    /// Passes a command to the node that replicas can apply.
    pub(crate) fn propose_encoded(
        &mut self,
        at: Time,
        request: RequestId,
        command: Bytes,
        bound: Bound,
    ) {
        if self.is_unknown_to_a_member(&command) {
            return self.refuse(at, request, Rejection::CommandUnknown.into());
        }
        if let Bound::Session(serial) = bound {
            self.requests
                .in_sessions
                .insert(request, SessionRequest::Command(serial));
        }
        let input = match bound {
            Bound::Term(term) => Input::ProposeInTerm {
                request,
                term,
                command,
            },
            Bound::Nowhere | Bound::Session(_) => Input::Propose { request, command },
        };
        self.now = self.now.max(at);
        self.node.handle(Event { at, input });
    }

    /// Returns the client sessions as of the last applied entry.
    ///
    /// # Panics
    ///
    /// While a [`Task`](crate::replica::Task) has the state machine.
    pub const fn sessions(&self) -> &Sessions {
        &self.executor().sessions
    }
}
