//! The requests that a port passes on, their translation into calls of a replica, and the way back.
//!
//! A driver takes each work through `decode` and `submit`, the output of the replica through `Receipt::respond`, and the response
//! through `encode`. It then gives that to the port as `PortInput::Done`.
//!
//! Invariant: work that is bound to a cluster has no effect in another one, and the log gets the bytes of the client.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt::Display;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::remote::format::calls::{AdminRequest, encode};
use crate::remote::format::messages::Answer;
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::replica::{
    CancelToken, Cancellable, Command, MachineFailure, Output, Position, Replica, Serial,
    SessionId, StateMachine, decode_reply,
};
use crate::{ClusterId, Consistency, Event, GroupId, Input, Outcome, RequestId, Span, Time};

/// Names a [`Work`] until the port has its [`Response`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkId {
    pub(super) link: LinkId,
    pub(super) request: u64,
}

/// A request of a client for a replica. `Q` is the type of queries, once they are [decoded](Work::decode).
#[derive(Clone, Debug)]
#[must_use = "the port waits for a response"]
pub struct Work<Q = Bytes> {
    pub(super) id: WorkId,
    pub(super) group: Option<GroupId>,
    pub(super) cluster: ClusterId,
    pub(super) operation: Operation<Q>,
    pub(super) token: CancelToken,
}

/// The content of a [`Work`].
#[derive(Clone, Debug)]
pub(super) enum Operation<Q = Bytes> {
    Register,
    End(SessionId),
    Command(Serial, Bytes),
    Query(Read, Q),
    Position,
    Order(AdminRequest),
}

/// The kind of a query.
#[derive(Clone, Copy, Debug)]
pub(super) enum Read {
    Plain(Consistency),
    WithPosition,
    Stale,
}

/// Turns the output that ends a submitted request into its response.
#[derive(Clone, Copy, Debug)]
#[must_use = "the port waits for a response"]
pub struct Receipt(Expected);

/// The kind of the submitted request, as far as its response depends on it.
#[derive(Clone, Copy, Debug)]
enum Expected {
    /// A command, a new session, a position or a snapshot: the output says all.
    Any,
    /// The end of a session, whose output looks like that of a new one.
    End,
    Query,
    QueryWithPosition,
    /// The state had this age at this time, and only gets newer.
    Stale(Option<Span>, Time),
}

/// The result of a [`Work`]. `R` is the type of replies, until they are [encoded](Response::encode).
#[derive(Clone, Debug)]
pub struct Response<R = Bytes>(pub(super) Content<R>);

#[derive(Clone, Debug)]
pub(super) enum Content<R> {
    /// A reply of the state machine, the bytes before it, and what it means if it cannot be sent.
    Reply {
        prefix: Bytes,
        reply: R,
        loss: Failure,
    },
    /// The state machine has not encoded its reply, with the meaning of that loss.
    NoEncoding(Failure),
    Position(Position),
    /// An answer that is ready to be sent.
    Other(Answer),
}

impl WorkId {
    /// Returns the connection of the client.
    #[must_use]
    pub const fn link(self) -> LinkId {
        self.link
    }
}

impl Work {
    /// Decodes a query with `serde`, and checks that this program can read a command.
    ///
    /// # Errors
    ///
    /// The response to bytes of another type.
    pub fn decode<S: StateMachine<Query: Serialize + DeserializeOwned>>(
        self,
    ) -> Result<Work<S::Query>, Response> {
        self.decode_with::<S>(decode_reply)
    }

    /// Does the same with another decoder for queries.
    ///
    /// # Errors
    ///
    /// As [`Work::decode`].
    pub fn decode_with<S: StateMachine>(
        self,
        decode: impl FnOnce(&Bytes) -> Option<S::Query>,
    ) -> Result<Work<S::Query>, Response> {
        let operation = match self.operation {
            Operation::Command(serial, bytes) => {
                // The replica checks the bytes too, but its error cannot name the cause.
                let decoded = MachineFailure::catch("Command::decode", || {
                    S::Command::decode(&bytes).map(drop)
                });
                match decoded {
                    // The log gets the client's bytes, not the decoded command.
                    Ok(Ok(())) => Operation::Command(serial, bytes),
                    Ok(Err(error)) => return Err(unreadable("command", error)),
                    Err(panic) => return Err(Response::failed(Failure::Refused, panic)),
                }
            }
            Operation::Query(read, bytes) => {
                match MachineFailure::catch("Query::deserialize", || decode(&bytes)) {
                    Ok(Some(query)) => Operation::Query(read, query),
                    Ok(None) => {
                        let why = "it is of another type, or does not survive its encoding";
                        return Err(unreadable("query", why));
                    }
                    Err(panic) => return Err(Response::failed(Failure::Refused, panic)),
                }
            }
            Operation::Register => Operation::Register,
            Operation::End(session) => Operation::End(session),
            Operation::Position => Operation::Position,
            Operation::Order(order) => Operation::Order(order),
        };
        Ok(Work {
            id: self.id,
            group: self.group,
            cluster: self.cluster,
            operation,
            token: self.token,
        })
    }
}

impl<Q> Work<Q> {
    /// Returns the id with which the port expects the response.
    #[must_use]
    pub const fn id(&self) -> WorkId {
        self.id
    }

    /// Returns the group, if the port belongs to a host.
    #[must_use]
    pub const fn group(&self) -> Option<GroupId> {
        self.group
    }

    /// Returns the only cluster that may carry it out, if it is bound to one.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        Some(self.cluster).filter(|cluster| *cluster != ClusterId::NONE)
    }

    /// Returns the order, if it is one. The port has checked the administrator's password.
    #[must_use]
    pub const fn order(&self) -> Option<&AdminRequest> {
        if let Operation::Order(order) = &self.operation {
            Some(order)
        } else {
            None
        }
    }

    /// Returns whether it is a command, or begins or ends a session.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        matches!(
            self.operation,
            Operation::Register | Operation::End(_) | Operation::Command(..)
        )
    }

    /// Calls a function while the request counts as executing. The simulator's calls take no time otherwise.
    #[doc(hidden)]
    pub fn while_executing<T>(works: &[Self], call: impl FnOnce() -> T) -> T {
        let _running = alloc::vec::Vec::from_iter(works.iter().map(|work| work.token.run()));
        call()
    }

    /// Passes the work to a replica as `request`. Give the output that ends this request to the receipt.
    ///
    /// Of the orders, it carries out only [`AdminRequest::Snapshot`]. The others need a driver.
    ///
    /// # Errors
    ///
    /// The response, if the replica has nothing to do.
    pub fn submit<S: StateMachine<Query = Q>>(
        self,
        at: Time,
        request: RequestId,
        replica: &mut Replica<S>,
    ) -> Result<Receipt, Response<S::Reply>> {
        // The ids of sessions and the indexes of entries have another meaning in another cluster.
        if let Some(cluster) = self.cluster()
            && cluster != replica.identity().cluster
        {
            return Err(Response::other_cluster());
        }
        match self.operation {
            Operation::Register => replica.register(at, request),
            Operation::End(session) => {
                let is_sent = replica.end_session(at, request, session);
                if is_sent {
                    return Ok(Receipt(Expected::End));
                }
                // The members have not agreed on a release that can end sessions. No output follows, and the session expires.
                return Err(Response::empty());
            }
            Operation::Command(serial, bytes) => {
                replica.propose_cancellable(at, request, serial, &bytes, self.token)
            }
            Operation::Query(read, query) => {
                let token = Some(self.token);
                return Ok(read.submit(at, request, Cancellable::new(query, token), replica));
            }
            Operation::Position => {
                let consistency = Consistency::Linearizable;
                let input = Input::Read {
                    request,
                    consistency,
                };
                replica.handle(Event { at, input });
            }
            Operation::Order(AdminRequest::Snapshot) => replica.snapshot(at, request),
            Operation::Order(_) => {
                return Err(Response::failed(
                    Failure::NotHere,
                    "this server does not carry out such orders",
                ));
            }
        }
        Ok(Receipt(Expected::Any))
    }
}

impl Read {
    /// Passes a query to a replica in the way that its kind needs.
    fn submit<S: StateMachine>(
        self,
        at: Time,
        request: RequestId,
        query: Cancellable<S::Query>,
        replica: &mut Replica<S>,
    ) -> Receipt {
        Receipt(match self {
            Self::Plain(consistency) => {
                replica.query_cancellable(at, request, consistency, query);
                Expected::Query
            }
            Self::WithPosition => {
                replica.query_cancellable(at, request, Consistency::Linearizable, query);
                Expected::QueryWithPosition
            }
            Self::Stale => {
                replica.query_applied(at, request, query);
                Expected::Stale(replica.staleness(at), at)
            }
        })
    }
}

impl Receipt {
    /// Returns the response for an output of the replica's last drain.
    ///
    /// # Panics
    ///
    /// If the output does not end the request of this receipt.
    pub fn respond<S: StateMachine>(
        self,
        at: Time,
        replica: &Replica<S>,
        output: Output<S>,
    ) -> Response<S::Reply> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the others end no work")]
        match output {
            Output::Reply {
                request,
                result: Ok(reply),
            } => {
                let prefix = self.prefix(at, request, replica);
                // If the reply cannot be sent, a command has taken effect all the same. A query has none.
                let loss = if matches!(self.0, Expected::Any) {
                    Failure::ReplyLost
                } else {
                    Failure::Refused
                };
                Response(Content::Reply {
                    prefix,
                    reply,
                    loss,
                })
            }
            Output::Reply {
                result: Err(error), ..
            } => Response::failed(Failure::of(&error), error),
            Output::Registered { .. } if matches!(self.0, Expected::End) => Response::empty(),
            Output::Registered { session, .. } => {
                Response(Content::Other(Answer::Registered(session)))
            }
            Output::Done {
                outcome: Outcome::ReadReady(index),
                ..
            } => Response(Content::Position(Position::after(
                replica.identity(),
                index,
            ))),
            Output::Snapshot { result: Ok(id), .. } => Response::value(&id, &[]),
            Output::Snapshot {
                result: Err(refusal),
                ..
            } => Response::failed(Failure::Refused, refusal),
            other => panic!("expected the output that ends a request, found {other:?}"),
        }
    }

    /// Returns the encoded value before the reply to a query: the position or the age of the state. Other replies have none.
    fn prefix<S: StateMachine>(self, at: Time, request: RequestId, replica: &Replica<S>) -> Bytes {
        match self.0 {
            Expected::QueryWithPosition => {
                let position = replica
                    .position_of(request)
                    .expect("the last drain has answered the query");
                encode(&position, &[])
            }
            Expected::Stale(age_then, submitted) => {
                // The state is at most as much older as the time that has passed since.
                let age_now = age_then.map(|age| (at + age) - submitted);
                encode(&age_now, &[])
            }
            Expected::Any | Expected::End | Expected::Query => Bytes::new(),
        }
    }
}

impl<R> Response<R> {
    /// Returns the response to work that has failed.
    pub fn failed(failure: Failure, why: impl Display) -> Self {
        Self(Content::Other(Answer::Failed(failure, why.to_string())))
    }

    /// Returns the response to an [`AdminRequest`]: a value, followed by bytes.
    pub fn value(value: &impl Serialize, rest: &[u8]) -> Self {
        Self(Content::Other(Answer::reply(
            encode(value, rest),
            Failure::Refused,
        )))
    }

    /// Returns the response of a node that does not belong to the [cluster](Work::cluster) of the work.
    #[must_use]
    pub const fn other_cluster() -> Self {
        Self(Content::Other(Answer::OtherCluster))
    }

    /// Encodes the reply of the state machine, if there is one. This can be done on any thread.
    #[must_use]
    pub fn encode<S: StateMachine<Reply = R>>(self) -> Response {
        self.encode_with(S::encode_reply)
    }

    /// Does the same with another encoder.
    #[must_use]
    pub fn encode_with(self, encode: impl FnOnce(&R) -> Option<Bytes>) -> Response {
        Response(match self.0 {
            Content::Reply {
                prefix,
                reply,
                loss,
            } => {
                match MachineFailure::catch("StateMachine::encode_reply", move || encode(&reply)) {
                    Ok(Some(reply)) => Content::Reply {
                        prefix,
                        reply,
                        loss,
                    },
                    Ok(None) => Content::NoEncoding(loss),
                    Err(panic) => return Response::failed(loss, panic),
                }
            }
            Content::NoEncoding(loss) => Content::NoEncoding(loss),
            Content::Position(position) => Content::Position(position),
            Content::Other(answer) => Content::Other(answer),
        })
    }

    /// Returns a reply without bytes, which confirms the end of a session.
    fn empty() -> Self {
        Self(Content::Other(Answer::Reply(Bytes::new())))
    }
}

/// The reason if the state machine encodes no reply.
pub(super) const NO_ENCODING: &str =
    "`StateMachine::encode_reply` has returned `None`; remote clients need it for every reply";

impl Response {
    /// Returns the answer for the client. A reply that is too long, or has no encoding, becomes a failure.
    pub(super) fn into_answer(self) -> Answer {
        match self.0 {
            Content::Reply {
                prefix,
                reply,
                loss,
            } if prefix.is_empty() => Answer::reply(reply, loss),
            Content::Reply {
                prefix,
                reply,
                loss,
            } => Answer::reply([prefix, reply].concat().into(), loss),
            Content::NoEncoding(loss) => Answer::Failed(loss, String::from(NO_ENCODING)),
            Content::Position(position) => Answer::Reply(encode(&position, &[])),
            Content::Other(answer) => answer,
        }
    }
}

/// Returns the response to a command or query that this program cannot decode.
fn unreadable(what: &str, error: impl Display) -> Response {
    let why = format!(
        "the server's program cannot read the {what}: {error}; run the same version on clients and servers"
    );
    Response::failed(Failure::Refused, why)
}
