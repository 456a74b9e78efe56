//! The requests of a client, and their replies.

use alloc::format;
use alloc::string::{String, ToString};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::TaskError;
use super::ranking::Route;
use crate::codec::typed::refusal_in;
use crate::remote::format::calls::{AdminRequest, Call, take};
use crate::remote::retry::Attempts;
use crate::replica::{Command, MachineFailure, SessionId, StateMachine, encode_reply};
use crate::{ClusterId, Consistency, NodeId, Span, Time};

const INVALID_REPLY: &str = "the server sent an invalid reply";

/// A request for [`Client::ask`](super::Client::ask).
#[derive(Clone, Debug)]
pub struct Task {
    pub(super) kind: Kind,
    /// The only cluster that may get it; [`ClusterId::NONE`] for any.
    pub(super) cluster: ClusterId,
    /// The host to ask first, if the request names none.
    pub(super) preferred: Option<NodeId>,
}

/// The content of a request, already encoded.
#[derive(Clone, Debug)]
pub(crate) enum Kind {
    /// Begin a session, for the client itself.
    Register,
    /// End a session, when the client closes.
    End(SessionId),
    Command(Bytes),
    Query(Consistency, Bytes),
    /// A call, and the bytes that follow it: a query, or the key of a filter.
    Call(Call, Bytes),
}

/// The call with which a client asks a server for its cluster, before it sends a request there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Question {
    /// It needs a leader, so the leftover replica of a former group does not become the home.
    Position,
    /// For the requests that have to work without a leader.
    Roster,
}

/// The encoded reply to a [`Task`]: a value for some tasks, then the reply of the state machine or other bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub(in crate::remote) bytes: Bytes,
    /// Whether its request has taken effect, which holds even if the reply cannot be read.
    pub(in crate::remote) has_effect: bool,
    /// For the request of a job: the host that has answered.
    pub(in crate::remote) host: Option<NodeId>,
    /// For the request of a job: whether another host has better links.
    pub(in crate::remote) has_better_host: bool,
}

impl Task {
    /// A command, which takes effect at most once.
    pub fn command(command: &impl Command) -> Self {
        Self::new(Kind::Command(command.encode()))
    }

    /// A query.
    pub fn query(consistency: Consistency, query: &impl Serialize) -> Self {
        Self::new(Kind::Query(consistency, encode_reply(query)))
    }

    /// A query of the state of one server. The value is the [age](crate::replica::Stale::age) of that state, an `Option<Span>`.
    pub fn query_stale(query: &impl Serialize) -> Self {
        Self::new(Kind::Call(Call::Stale, encode_reply(query)))
    }

    /// A linearizable query. The value is the [`Position`](crate::replica::Position) of the state.
    pub fn query_with_position(query: &impl Serialize) -> Self {
        Self::new(Kind::Call(Call::Read, encode_reply(query)))
    }

    /// The value is a [`Position`](crate::replica::Position) at or after all acknowledged commands.
    #[must_use]
    pub const fn position() -> Self {
        Self::new(Kind::Call(Call::Position, Bytes::new()))
    }

    /// An order of an administrator, for one node or for any.
    #[must_use]
    pub const fn order(node: Option<NodeId>, order: AdminRequest) -> Self {
        Self::new(Kind::Call(Call::Order(node, order), Bytes::new()))
    }

    /// Keeps a query or an order from all other clusters. At hosts, it reaches this one even if
    /// the client has first met another one for the group. A command goes to the cluster of its session.
    #[must_use]
    pub const fn only_in(mut self, cluster: ClusterId) -> Self {
        self.cluster = cluster;
        self
    }

    pub(crate) const fn new(kind: Kind) -> Self {
        Self {
            kind,
            cluster: ClusterId::NONE,
            preferred: None,
        }
    }

    /// Returns what the request needs of its host.
    pub(super) fn route(&self) -> Route {
        let Kind::Call(Call::Order(node, order), _) = &self.kind else {
            return Route::default();
        };
        Route {
            node: node.or(self.preferred),
            is_exclusive: node.is_some(),
            is_call: matches!(order, AdminRequest::Host(_)),
        }
    }
}

impl Kind {
    /// Returns whether the server keeps the request until it has news.
    pub(super) const fn is_poll(&self) -> bool {
        matches!(
            self,
            Self::Call(Call::Events { .. } | Call::Roster { .. }, _)
        )
    }

    /// Returns whether it is a poll for the members.
    pub(super) const fn is_roster(&self) -> bool {
        matches!(self, Self::Call(Call::Roster { .. }, _))
    }

    /// Returns whether the state machine answers it as a query, with any consistency.
    pub(super) const fn is_query(&self) -> bool {
        matches!(
            self,
            Self::Query(..) | Self::Call(Call::Stale | Call::Read, _)
        )
    }

    pub(super) const fn is_command(&self) -> bool {
        matches!(self, Self::Command(_))
    }

    /// Returns whether the request changes the state or the cluster, so that the outcome of each attempt matters.
    pub(super) const fn has_effect(&self) -> bool {
        match self {
            Self::Command(_) => true,
            Self::Call(Call::Order(_, order), _) => order.has_effect(),
            Self::Register | Self::End(_) | Self::Query(..) | Self::Call(..) => false,
        }
    }

    /// Returns whether the request changes the members or their agreement, which no other cluster must do in its place.
    pub(super) const fn is_change(&self) -> bool {
        let Self::Call(Call::Order(_, order), _) = self else {
            return false;
        };
        matches!(
            order,
            AdminRequest::Attach(_)
                | AdminRequest::Change(_)
                | AdminRequest::Replace(..)
                | AdminRequest::Move(..)
                | AdminRequest::AgreeVersion(_)
        )
    }

    /// Returns whether it is an order that a node without a cluster carries out, too: `Init`, or
    /// one that only reads from that node.
    pub(super) const fn works_without_cluster(&self) -> bool {
        let Self::Call(Call::Order(node, order), _) = self else {
            return false;
        };
        matches!(order, AdminRequest::Init(..)) || (node.is_some() && !order.has_effect())
    }

    pub(super) const fn is_status(&self) -> bool {
        matches!(self, Self::Call(Call::Order(_, AdminRequest::Status), _))
    }

    /// Returns how to ask for the cluster of a server before it gets this request. A job belongs to
    /// no group, and the reply to a poll names its cluster, so these need no question.
    pub(super) const fn question(&self) -> Option<Question> {
        let is_job = matches!(self, Self::Call(Call::Order(_, AdminRequest::Host(_)), _));
        if is_job || self.is_poll() {
            None
        } else if self.works_without_cluster() || matches!(self, Self::Call(Call::Stale, _)) {
            Some(Question::Roster)
        } else {
            Some(Question::Position)
        }
    }

    /// Returns how long a server may take, besides the time for an ordinary request.
    /// This has no limit for most orders.
    pub(super) const fn wait(&self) -> Span {
        if let Self::Call(call, _) = self {
            call.wait()
        } else {
            Span(0)
        }
    }

    /// Returns the rules for the attempts at this request, which end at a deadline.
    pub(super) fn attempts(&self, until: Time) -> Attempts {
        // The client sets the true number of servers after each failure.
        let nodes = 1;
        if self.has_effect() {
            Attempts::at_command(nodes, until)
        } else if self.is_poll() {
            // The time for which a server keeps a poll does not count for its timeout.
            Attempts::at_query(nodes, until + self.wait())
        } else {
            Attempts::at_query(nodes, until)
        }
    }
}

impl Reply {
    /// Removes the value that the [`Task`] or [`AdminRequest`] names.
    ///
    /// # Errors
    ///
    /// If the reply does not begin with such a value. An order that [has an effect](AdminRequest::has_effect) has had it all the same.
    pub fn take_value<T: DeserializeOwned>(&mut self) -> Result<T, TaskError> {
        take(&mut self.bytes).ok_or_else(|| self.unreadable(INVALID_REPLY.to_string()))
    }

    /// Decodes the reply of the state machine.
    ///
    /// # Errors
    ///
    /// If the server could not encode it, or this program cannot read it. A command has taken effect all the same.
    pub fn decode<S: StateMachine>(&self) -> Result<S::Reply, TaskError> {
        self.decode_with(S::decode_reply)
    }

    /// Does the same with another decoder.
    ///
    /// # Errors
    ///
    /// As [`Reply::decode`].
    pub fn decode_with<R>(&self, decode: impl FnOnce(&Bytes) -> Option<R>) -> Result<R, TaskError> {
        let decoded = MachineFailure::catch("StateMachine::decode_reply", || decode(&self.bytes));
        let why = match decoded {
            Ok(Some(reply)) => return Ok(reply),
            Ok(None) => self.why_unreadable(),
            Err(panic) => panic.to_string(),
        };
        Err(self.unreadable(why))
    }

    /// Returns the bytes that are left.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Returns the error for this reply if it cannot be read. `Refused` would say that the request had no effect.
    const fn unreadable(&self, why: String) -> TaskError {
        if self.has_effect {
            TaskError::ReplyLost(why)
        } else {
            TaskError::Refused(why)
        }
    }

    /// Explains why the decoder has rejected this reply. A server that could not encode one sends the cause in its place.
    fn why_unreadable(&self) -> String {
        match refusal_in(&self.bytes) {
            Some(cause) => format!("the server could not encode the reply: {cause}"),
            None => "this program cannot read the reply: run the same version on clients and servers, and check that \
                     `StateMachine::decode_reply` reads what `encode_reply` writes for it".to_string(),
        }
    }
}

/// Returns the error for a reply that does not have the format.
pub(crate) fn invalid_reply() -> TaskError {
    TaskError::Refused(INVALID_REPLY.to_string())
}
