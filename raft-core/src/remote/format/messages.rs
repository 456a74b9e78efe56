//! Hellos, welcomes, requests and answers. The [parent module](super) has their layout.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};

use super::calls::{self, CALLS_MINOR, Roster};
use super::frame::{FrameError, frame};
use super::wrong_protocol::refuse_http;
use crate::remote::retry::Failure;
use crate::replica::{Sequence, Serial, SessionId};
use crate::{ClusterId, Consistency, EntryId, GroupId, Index, NodeId, Span, Term};

pub(super) const MAGIC: [u8; 8] = *b"raft-cli";
/// The major and the minor version of the format.
pub(crate) const VERSION: (u16, u16) = (1, 4);
/// The minor version in which requests can be withdrawn, and name their groups.
pub(crate) const WITHDRAW_MINOR: u16 = 4;
/// The id of a ping, and of its answer.
pub(crate) const PING: u64 = 0;
/// The words by which clients recognize that a host of any version does not have their group.
pub(crate) const NO_REPLICA: &str = "this host has no replica of group";

/// The longest hello or welcome: a hello with the longest password and a group.
pub(crate) const HELLO_BYTES_MAX: u64 = 24 + u16::MAX as u64;
/// The length of a request besides its command or query.
pub(crate) const REQUEST_HEADER_BYTES: u64 = 66;
/// The longest answer.
pub(crate) const ANSWER_BYTES_MAX: u64 = 1 << 30;

/// The first message of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The client's minor version.
    pub(crate) minor: u16,
    pub(crate) password: Bytes,
    pub(crate) group: Option<GroupId>,
}

/// The first message of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Welcome {
    Accepted(Terms),
    Refused {
        minor: u16,
        failure: Failure,
        why: String,
    },
}

/// The limits of a server for one connection, and its place in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    /// The minor version of the connection.
    pub(crate) minor: u16,
    /// The longest command or query.
    pub(crate) request_bytes_max: u64,
    /// The number of requests that may be without an answer, besides polls.
    pub(crate) requests_max: u32,
    /// The size of these requests from which no more are read.
    pub(crate) waiting_bytes_max: u64,
    /// The node, its members and, at a host, their group; `None` for a server before 1.2, which knows no calls.
    pub(crate) member: Option<(NodeId, Roster, Option<GroupId>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Register,
    Command(Serial, Bytes),
    Query(Consistency, Bytes),
    End(SessionId),
    Call(Bytes),
    /// Withdraws a request that the port has had for at least this long.
    Withdraw(Span),
    InGroup(GroupId, ClusterId, Box<Self>),
    /// A request of a later minor version.
    Other(u8),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Reply(Bytes),
    Registered(SessionId),
    Failed(Failure, String),
    OtherCluster,
    Withdrawn(Withdrawal),
}

/// The state of a request that its client has tried to withdraw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Withdrawal {
    /// The program's code does not have it, and will not get it from this port. A command may still be applied.
    Released = 0,
    /// The program's code has it, and would probably hang on any other node, too.
    Executing = 1,
    /// It has only just arrived, or waits for the client to read earlier answers.
    Delayed = 2,
}

/// The reason why a server ends a client's connection, in words for both.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("this port is for `RemoteClient`, and received {0}")]
    Foreign(&'static str),
    #[error("this port is not encrypted: connect without an authority")]
    Encrypted,
    #[error("this port is encrypted, or the certificate is refused: {0}")]
    Tls(String),
    #[error("the other end has format {}.{}, expected {}.x: run the same version", .0.0, .0.1, VERSION.0)]
    Version((u16, u16)),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("a message is incomplete or has an invalid field")]
    Malformed,
    #[error("the password is wrong")]
    WrongPassword,
    #[error("a password is required")]
    NoPassword,
    #[error("this port belongs to a host of many groups: name one in `RemoteOptions::group`")]
    NoGroup,
    #[error("this port belongs to a server, which has no groups: unset `RemoteOptions::group`")]
    NoHost,
    #[error("{0}")]
    NoReplica(String),
    #[error("the password of this connection is no longer valid")]
    RemovedPassword,
    #[error("the node has left the cluster to which it belonged when the client connected")]
    LeftCluster,
    #[error("the server is full: its limit for clients is {0}")]
    Full(usize),
    #[error("{0}")]
    Excess(String),
}

impl From<TryGetError> for Refusal {
    fn from(_: TryGetError) -> Self {
        Self::Malformed
    }
}

impl Refusal {
    /// Returns the bytes that tell the client, in a form that it probably understands.
    pub(crate) fn answer(&self, minor: u16) -> BytesMut {
        let sentence = self.to_string();
        let failure = match self {
            Self::Foreign(HTTP) => return refuse_http(&sentence).as_bytes().into(),
            Self::Foreign(PEER) => return frame(|out| out.put_slice(sentence.as_bytes())),
            Self::Foreign(_) => return format!("-ERR {sentence}\r\n").as_bytes().into(),
            Self::Full(_)
            | Self::LeftCluster
            | Self::Frame(_)
            | Self::Malformed
            | Self::Excess(_) => Failure::NotDone,
            Self::Encrypted
            | Self::Tls(_)
            | Self::Version(_)
            | Self::WrongPassword
            | Self::NoPassword
            | Self::NoGroup
            | Self::NoHost
            | Self::NoReplica(_)
            | Self::RemovedPassword => Failure::NotHere,
        };
        frame(|out| {
            Welcome::Refused {
                minor,
                failure,
                why: sentence,
            }
            .put(out)
        })
    }
}

pub(super) const HTTP: &str = "an HTTP request";
pub(super) const PEER: &str =
    "the first message of a node: nodes connect to each other's peer port";
pub(super) const OTHER: &str = "another protocol";

/// Returns the minor version of a hello or welcome, if `latest` is the latest that may be used.
pub(crate) const fn minor_for(latest: u16, group: Option<GroupId>) -> u16 {
    match group {
        None if latest < WITHDRAW_MINOR => CALLS_MINOR,
        Some(_) | None => latest,
    }
}

/// Appends the magic and the version.
fn put_prefix(minor: u16, out: &mut BytesMut) {
    out.put_slice(&MAGIC);
    out.put_u16_le(VERSION.0);
    out.put_u16_le(minor);
}

/// Removes the magic and the version, and returns the minor version.
fn take_prefix(body: &mut Bytes) -> Result<u16, Refusal> {
    if !body.starts_with(&MAGIC) {
        return Err(Refusal::Foreign(OTHER));
    }
    body.advance(MAGIC.len());
    let version = (body.try_get_u16_le()?, body.try_get_u16_le()?);
    if version.0 == VERSION.0 {
        Ok(version.1)
    } else {
        Err(Refusal::Version(version))
    }
}

fn put_session(SessionId(session): SessionId, out: &mut BytesMut) {
    out.put_u64_le(session.term.0);
    out.put_u64_le(session.index.0);
}

fn take_session(body: &mut Bytes) -> Result<SessionId, TryGetError> {
    let (term, index) = (Term(body.try_get_u64_le()?), Index(body.try_get_u64_le()?));
    Ok(SessionId(EntryId { term, index }))
}

fn text(body: &Bytes) -> String {
    String::from_utf8_lossy(body).into_owned()
}

const fn code(failure: Failure) -> u8 {
    match failure {
        Failure::NotDone => 2,
        Failure::NotHere => 3,
        // To a client in another process, a server that stopped is one of several.
        Failure::Unknown | Failure::Stopped => 4,
        Failure::SessionEnded => 5,
        Failure::ReplyLost => 6,
        Failure::Refused => 7,
    }
}

pub(super) const fn failure(code: u8) -> Result<Failure, Refusal> {
    Ok(match code {
        2 => Failure::NotDone,
        3 => Failure::NotHere,
        4 => Failure::Unknown,
        5 => Failure::SessionEnded,
        6 => Failure::ReplyLost,
        7 => Failure::Refused,
        _ => return Err(Refusal::Malformed),
    })
}

impl Hello {
    /// Returns the hello of a client with format 1.2.
    pub(crate) const fn new(password: Bytes) -> Self {
        Self {
            minor: CALLS_MINOR,
            password,
            group: None,
        }
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_prefix(self.minor, out);
        // A longer password than fits is refused by the server.
        let password = &self.password[..self.password.len().min(u16::MAX.into())];
        out.put_u16_le(u16::try_from(password.len()).unwrap_or(u16::MAX));
        out.put_slice(password);
        out.extend(self.group.map(|_| calls::encode(&self.group, &[])));
    }

    pub(crate) fn decode(mut body: Bytes) -> Result<Self, Refusal> {
        let minor = take_prefix(&mut body)?;
        let length = usize::from(body.try_get_u16_le()?);
        if body.len() < length {
            return Err(Refusal::Malformed);
        }
        Ok(Self {
            minor,
            password: body.split_to(length),
            group: calls::take(&mut body).flatten(),
        })
    }
}

impl Terms {
    fn decode(minor: u16, mut body: Bytes) -> Result<Self, Refusal> {
        let request_bytes_max = body.try_get_u64_le()?;
        let requests_max = body.try_get_u32_le()?;
        let member = calls::take(&mut body).filter(|_| minor >= CALLS_MINOR);
        let member = member.map(|(node, roster)| (node, roster, calls::take(&mut body).flatten()));
        let waiting_bytes_max =
            calls::take(&mut body).filter(|_| minor >= WITHDRAW_MINOR && member.is_some());
        Ok(Self {
            minor,
            request_bytes_max,
            requests_max,
            waiting_bytes_max: waiting_bytes_max.unwrap_or(u64::MAX),
            member,
        })
    }

    /// Returns the node, if the welcome names it.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.member.as_ref().map(|(node, ..)| *node)
    }

    pub(crate) fn group(&self) -> Option<GroupId> {
        self.member.as_ref().and_then(|(.., group)| *group)
    }

    /// Returns the cluster that the welcome names, or [`ClusterId::NONE`].
    pub(crate) fn cluster(&self) -> ClusterId {
        let member = self.member.as_ref();
        member.map_or(ClusterId::NONE, |(_, roster, _)| roster.cluster)
    }
}

impl Welcome {
    /// Returns whether a message of a server is a refusal instead of an answer, whose id is never that large.
    pub(crate) fn is_one(body: &[u8]) -> bool {
        body.starts_with(&MAGIC)
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Accepted(terms) => {
                put_prefix(terms.minor, out);
                out.put_u8(0);
                out.put_u64_le(terms.request_bytes_max);
                out.put_u32_le(terms.requests_max);
                if let Some((node, roster, group)) = &terms.member {
                    out.put_slice(&calls::encode(&(node, roster), &[]));
                    if terms.minor >= WITHDRAW_MINOR {
                        out.put_slice(&calls::encode(&(group, terms.waiting_bytes_max), &[]));
                    } else {
                        out.extend(group.map(|_| calls::encode(group, &[])));
                    }
                }
            }
            Self::Refused {
                minor,
                failure,
                why,
            } => {
                put_prefix(*minor, out);
                out.put_u8(code(*failure));
                out.put_slice(why.as_bytes());
            }
        }
    }

    pub(crate) fn decode(mut body: Bytes) -> Result<Self, Refusal> {
        let minor = take_prefix(&mut body)?;
        match body.try_get_u8()? {
            0 => Terms::decode(minor, body).map(Self::Accepted),
            code => Ok(Self::Refused {
                minor,
                failure: failure(code)?,
                why: text(&body),
            }),
        }
    }
}

impl Request {
    /// Returns the size that counts for the limit on requests without an answer.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Command(_, bytes) | Self::Query(_, bytes) | Self::Call(bytes) => bytes.len(),
            Self::InGroup(.., request) => request.bytes(),
            Self::Register | Self::End(_) | Self::Withdraw(_) | Self::Other(_) => 0,
        }
    }

    pub(crate) fn put(&self, id: u64, out: &mut BytesMut) {
        out.put_u64_le(id);
        self.put_fields(out);
    }

    fn put_fields(&self, out: &mut BytesMut) {
        match self {
            Self::Register => out.put_u8(0),
            Self::Command(serial, command) => {
                out.put_u8(1);
                put_session(serial.session, out);
                out.put_u64_le(serial.sequence.0);
                out.put_u64_le(serial.lowest.0);
                out.put_slice(command);
            }
            Self::Query(consistency, query) => {
                out.put_u8(2);
                out.put_u8(match consistency {
                    Consistency::Linearizable => 0,
                    Consistency::Lease => 1,
                });
                out.put_slice(query);
            }
            Self::End(session) => {
                out.put_u8(3);
                put_session(*session, out);
            }
            Self::Call(call) => {
                out.put_u8(4);
                out.put_slice(call);
            }
            Self::Withdraw(age) => {
                out.put_u8(5);
                out.put_u64_le(age.0);
            }
            Self::InGroup(group, cluster, request) => {
                out.put_u8(6);
                out.put_u64_le(group.0);
                out.put_u128_le(cluster.0);
                request.put_fields(out);
            }
            Self::Other(kind) => out.put_u8(*kind),
        }
    }

    pub(crate) fn decode(mut body: Bytes) -> Result<(u64, Self), Refusal> {
        let id = body.try_get_u64_le()?;
        let request = match body.try_get_u8()? {
            5 => Self::Withdraw(Span(body.try_get_u64_le()?)),
            6 => {
                let group = GroupId(body.try_get_u64_le()?);
                let cluster = ClusterId(body.try_get_u128_le()?);
                let request = Self::decode_fields(body.try_get_u8()?, body)?;
                Self::InGroup(group, cluster, Box::new(request))
            }
            kind => Self::decode_fields(kind, body)?,
        };
        Ok((id, request))
    }

    /// Decodes a request for a replica.
    fn decode_fields(kind: u8, mut body: Bytes) -> Result<Self, Refusal> {
        Ok(match kind {
            0 => Self::Register,
            1 => {
                let serial = Serial {
                    session: take_session(&mut body)?,
                    sequence: Sequence(body.try_get_u64_le()?),
                    lowest: Sequence(body.try_get_u64_le()?),
                };
                Self::Command(serial, body)
            }
            2 => {
                let consistency = match body.try_get_u8()? {
                    0 => Consistency::Linearizable,
                    1 => Consistency::Lease,
                    _ => return Err(Refusal::Malformed),
                };
                Self::Query(consistency, body)
            }
            3 => Self::End(take_session(&mut body)?),
            4 => Self::Call(body),
            kind => Self::Other(kind),
        })
    }
}

impl Answer {
    /// Returns the answer with a reply, or with `failure` if that is too long.
    pub(crate) fn reply(reply: Bytes, failure: Failure) -> Self {
        if reply.len() as u64 <= ANSWER_BYTES_MAX / 2 {
            return Self::Reply(reply);
        }
        let why = format!("a reply of {} bytes is too long to be sent", reply.len());
        Self::Failed(failure, why)
    }

    pub(crate) fn put(&self, id: u64, out: &mut BytesMut) {
        out.put_u64_le(id);
        match self {
            Self::Reply(reply) => {
                out.put_u8(0);
                out.put_slice(reply);
            }
            Self::Registered(session) => {
                out.put_u8(1);
                put_session(*session, out);
            }
            Self::OtherCluster => out.put_u8(8),
            Self::Withdrawn(withdrawal) => out.put_slice(&[9, *withdrawal as u8]),
            Self::Failed(failure, why) => {
                out.put_u8(code(*failure));
                out.put_slice(why.as_bytes());
            }
        }
    }

    pub(crate) fn decode(mut body: Bytes) -> Result<(u64, Self), Refusal> {
        let id = body.try_get_u64_le()?;
        let answer = match body.try_get_u8()? {
            0 => Self::Reply(body),
            1 => Self::Registered(take_session(&mut body)?),
            8 => Self::OtherCluster,
            9 => Self::Withdrawn(match body.try_get_u8()? {
                0 => Withdrawal::Released,
                1 => Withdrawal::Executing,
                2 => Withdrawal::Delayed,
                _ => return Err(Refusal::Malformed),
            }),
            code => Self::Failed(failure(code)?, text(&body)),
        };
        Ok((id, answer))
    }
}
