//! The messages between a [`RemoteClient`](super::RemoteClient) and the client port of a server or host: format "client 1.3".
//!
//! Both directions are streams of frames: the length of the body and its CRC-32 (`u32` each), then the body. All
//! numbers are little-endian.
//!
//! | body | fields |
//! | --- | --- |
//! | hello, the client's first | magic `raft-cli`, major and minor version (`u16` each), length of the password (`u16`), password; since 1.3 the group |
//! | welcome, the server's first | magic, major and minor version, 0, longest request (`u64`), most requests without an answer (`u32`); since 1.2 the node's id and its roster, as a value of [`super::calls`]; since 1.3 the group |
//! | refusal, instead of it or before the end | magic, major and minor version, code of the failure (`u8`), text in UTF-8 |
//! | request | id (`u64`), kind (`u8`), fields |
//! | answer, in any order | id of the request, kind (`u8`), fields |
//!
//! | request | kind | fields |
//! | --- | --- | --- |
//! | begin a session | 0 | |
//! | command | 1 | session as term and index, sequence, lowest sequence without a reply (`u64` each), encoded command |
//! | query | 2 | consistency (`u8`): 0 linearizable, 1 with a lease; encoded query |
//! | end a session, since 1.1 | 3 | term and index (`u64` each); the answer is an empty reply |
//! | call, since 1.2 | 4 | see [`super::calls`] |
//!
//! | answer | kind | fields |
//! | --- | --- | --- |
//! | reply | 0 | encoded reply |
//! | new session | 1 | term and index (`u64` each) |
//! | failure | 2 to 7, see [`failure`] | text in UTF-8 |
//!
//! The group is an optional value of [`super::calls`]. Only a host and its clients send it; all other messages keep the minor version 2.
//! A client sends no request unless the welcome repeats its group, which that of an older server does not.
//!
//! Another major version is refused. In a later minor version, a hello or welcome may be longer, and there may be more
//! kinds of requests and answers. A server uses only the answers of the client's minor version.
//! An older server ignores the rest of a longer hello, and refuses a request of an unknown kind without ending the
//! connection.
//!
//! Invariant: before a client has sent the password, it learns nothing but the version, and can make the server store
//! no more than a hello.

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use raft_core::replica::{Sequence, Serial, SessionId};
use raft_core::{ClusterId, Consistency, EntryId, GroupId, Index, NodeId, Term};

use crate::net::client_memory::Excess;
use crate::net::frame::{FRAME_HEADER_BYTES, FrameError, first_length, take_frame};
use crate::net::wrong_protocol::{is_http, is_tls, refuse_http};
use crate::remote::calls::{self, CALLS_MINOR};
use crate::types::retry::Failure;
use crate::types::roster::Roster;

const MAGIC: [u8; 8] = *b"raft-cli";
/// The major and the minor version of the format.
pub(super) const VERSION: (u16, u16) = (1, 3);

/// The longest hello or welcome: a hello with the longest password and a group.
pub(super) const HELLO_BYTES_MAX: u64 = 24 + u16::MAX as u64;
/// The length of a request besides its command or query.
pub(super) const REQUEST_HEADER_BYTES: u64 = 41;
/// The longest answer.
pub(super) const ANSWER_BYTES_MAX: u64 = 1 << 30;

/// The first message of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    /// The client's minor version.
    pub(super) minor: u16,
    pub(super) password: Bytes,
    pub(super) group: Option<GroupId>,
}

/// The first message of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Welcome {
    Accepted(Terms),
    Refused(Failure, String),
}

/// The limits of a server for one connection, and its place in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Terms {
    /// The longest command or query.
    pub(super) request_bytes_max: u64,
    /// The number of requests that may be without an answer, besides polls.
    pub(super) requests_max: u32,
    /// The node, its members and, at a host, their group; `None` for a server before 1.2, which knows no calls.
    pub(super) member: Option<(NodeId, Roster, Option<GroupId>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Register,
    Command(Serial, Bytes),
    Query(Consistency, Bytes),
    End(SessionId),
    Call(Bytes),
    /// A request of a later minor version.
    Other(u8),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Reply(Bytes),
    Registered(SessionId),
    Failed(Failure, String),
}

/// The reason why a server ends a client's connection, in words for both.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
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
    #[error("the group's replica on this host was deleted, or has halted")]
    Stopped,
    #[error("the node has left the cluster to which it belonged when the client connected")]
    LeftCluster,
    #[error("the server is full: its limit for clients is {0}")]
    Full(usize),
    #[error("{0}")]
    Excess(#[from] Excess),
}

impl From<TryGetError> for Refusal {
    fn from(_: TryGetError) -> Self {
        Self::Malformed
    }
}

impl Refusal {
    /// Returns the bytes that tell the client, in a form that it probably understands.
    pub(super) fn answer(&self) -> BytesMut {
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
            | Self::Stopped => Failure::NotHere,
        };
        frame(|out| Welcome::Refused(failure, sentence).put(out))
    }
}

const HTTP: &str = "an HTTP request";
const PEER: &str = "the first message of a node: nodes connect to each other's peer port";
const OTHER: &str = "another protocol";

/// Returns the refusal of a stream that cannot begin with a hello.
fn check_start(stream: &[u8]) -> Result<(), Refusal> {
    if is_http(stream) {
        return Err(Refusal::Foreign(HTTP));
    }
    if is_tls(stream) {
        return Err(Refusal::Encrypted);
    }
    let lengths = MAGIC.len() as u64..=HELLO_BYTES_MAX;
    let magic = stream.get(FRAME_HEADER_BYTES..).unwrap_or_default();
    let magic = &magic[..magic.len().min(MAGIC.len())];
    if first_length(stream).is_some_and(|length| !lengths.contains(&length.into())) {
        Err(Refusal::Foreign(OTHER))
    } else if MAGIC.starts_with(magic) {
        Ok(())
    } else if magic.starts_with(b"raft-tcp") {
        Err(Refusal::Foreign(PEER))
    } else if b"raft-tcp".starts_with(magic) {
        Ok(())
    } else {
        Err(Refusal::Foreign(OTHER))
    }
}

/// Returns a frame with the body that `put` appends.
pub(super) fn frame(put: impl FnOnce(&mut BytesMut)) -> BytesMut {
    let mut frame = BytesMut::new();
    put_frame(&mut frame, put);
    frame
}

/// Appends a frame with the body that `put` appends.
pub(super) fn put_frame(out: &mut BytesMut, put: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_bytes(0, FRAME_HEADER_BYTES);
    put(out);
    let (header, body) = out[start..].split_at_mut(FRAME_HEADER_BYTES);
    let length = u32::try_from(body.len());
    let length = length.unwrap_or_else(|_| unreachable!("messages are shorter than 4 GiB"));
    header[..4].copy_from_slice(&length.to_le_bytes());
    header[4..].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
}

/// Appends the magic and the version of a message with or without a group.
fn put_prefix(group: Option<GroupId>, out: &mut BytesMut) {
    out.put_slice(&MAGIC);
    out.put_u16_le(VERSION.0);
    out.put_u16_le(group.map_or(CALLS_MINOR, |_| VERSION.1));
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

const fn failure(code: u8) -> Result<Failure, Refusal> {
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
    /// Returns the hello of a client without a group.
    pub(super) const fn new(password: Bytes) -> Self {
        Self {
            minor: CALLS_MINOR,
            password,
            group: None,
        }
    }

    pub(super) fn put(&self, out: &mut BytesMut) {
        put_prefix(self.group, out);
        // A longer password than fits is refused by the server.
        let password = &self.password[..self.password.len().min(u16::MAX.into())];
        out.put_u16_le(u16::try_from(password.len()).unwrap_or(u16::MAX));
        out.put_slice(password);
        out.extend(self.group.map(|_| calls::encode(&self.group, &[])));
    }

    pub(super) fn decode(mut body: Bytes) -> Result<Self, Refusal> {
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
    /// Returns the cluster that the welcome names, or [`ClusterId::NONE`].
    pub(super) fn cluster(&self) -> ClusterId {
        let member = self.member.as_ref();
        member.map_or(ClusterId::NONE, |(_, roster, _)| roster.cluster)
    }
}

impl Welcome {
    /// Returns whether a message of a server is a refusal instead of an answer, whose id is never that large.
    pub(super) fn is_one(body: &[u8]) -> bool {
        body.starts_with(&MAGIC)
    }

    pub(super) fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Accepted(terms) => {
                put_prefix(terms.member.as_ref().and_then(|(.., group)| *group), out);
                out.put_u8(0);
                out.put_u64_le(terms.request_bytes_max);
                out.put_u32_le(terms.requests_max);
                if let Some((node, roster, group)) = &terms.member {
                    out.put_slice(&calls::encode(&(node, roster), &[]));
                    out.extend(group.map(|_| calls::encode(group, &[])));
                }
            }
            Self::Refused(failure, why) => {
                put_prefix(None, out);
                out.put_u8(code(*failure));
                out.put_slice(why.as_bytes());
            }
        }
    }

    pub(super) fn decode(mut body: Bytes) -> Result<Self, Refusal> {
        let minor = take_prefix(&mut body)?;
        match body.try_get_u8()? {
            0 => Ok(Self::Accepted(Terms {
                request_bytes_max: body.try_get_u64_le()?,
                requests_max: body.try_get_u32_le()?,
                member: calls::take(&mut body)
                    .filter(|_| minor >= CALLS_MINOR)
                    .map(|(node, roster)| (node, roster, calls::take(&mut body).flatten())),
            })),
            code => Ok(Self::Refused(failure(code)?, text(&body))),
        }
    }
}

impl Request {
    pub(super) fn put(&self, id: u64, out: &mut BytesMut) {
        out.put_u64_le(id);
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
            Self::Other(kind) => out.put_u8(*kind),
        }
    }

    pub(super) fn decode(mut body: Bytes) -> Result<(u64, Self), Refusal> {
        let id = body.try_get_u64_le()?;
        let request = match body.try_get_u8()? {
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
        };
        Ok((id, request))
    }
}

impl Answer {
    /// Returns the answer with a reply, or with `failure` if that is too long.
    pub(super) fn reply(reply: Bytes, failure: Failure) -> Self {
        if reply.len() as u64 <= ANSWER_BYTES_MAX / 2 {
            return Self::Reply(reply);
        }
        let why = format!("a reply of {} bytes is too long to be sent", reply.len());
        Self::Failed(failure, why)
    }

    pub(super) fn put(&self, id: u64, out: &mut BytesMut) {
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
            Self::Failed(failure, why) => {
                out.put_u8(code(*failure));
                out.put_slice(why.as_bytes());
            }
        }
    }

    pub(super) fn decode(mut body: Bytes) -> Result<(u64, Self), Refusal> {
        let id = body.try_get_u64_le()?;
        let answer = match body.try_get_u8()? {
            0 => Self::Reply(body),
            1 => Self::Registered(take_session(&mut body)?),
            code => Self::Failed(failure(code)?, text(&body)),
        };
        Ok((id, answer))
    }
}

/// The stream of a client, as a server reads it.
#[derive(Debug)]
pub(super) struct Intake {
    pub(super) buffer: BytesMut,
    /// Whether the hello was taken.
    is_open: bool,
    request_bytes_max: u64,
}

/// A message of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Received {
    Hello(Hello),
    Request(u64, Request),
}

impl Intake {
    pub(super) const fn new(buffer: BytesMut, request_bytes_max: u64) -> Self {
        Self {
            buffer,
            is_open: false,
            request_bytes_max,
        }
    }

    /// Returns the length of the longest frame that can follow, with its header.
    pub(super) const fn frame_bytes_max(&self) -> u64 {
        let body = if self.is_open {
            self.request_bytes_max + REQUEST_HEADER_BYTES
        } else {
            HELLO_BYTES_MAX
        };
        body + FRAME_HEADER_BYTES as u64
    }

    /// Returns the length of the incomplete frame at the start of the buffer; 0 if it is not known yet.
    pub(super) fn begun(&self) -> usize {
        first_length(&self.buffer).map_or(0, |length| FRAME_HEADER_BYTES + length as usize)
    }

    /// Removes the next complete message from the buffer.
    pub(super) fn take(&mut self) -> Result<Option<Received>, Refusal> {
        if !self.is_open {
            check_start(&self.buffer)?;
        }
        let limit = self.frame_bytes_max() - FRAME_HEADER_BYTES as u64;
        let Some(body) = take_frame(&mut self.buffer, limit)? else {
            return Ok(None);
        };
        if self.is_open {
            let (id, request) = Request::decode(body)?;
            return Ok(Some(Received::Request(id, request)));
        }
        self.is_open = true;
        Hello::decode(body).map(|hello| Some(Received::Hello(hello)))
    }
}

#[cfg(test)]
#[path = "protocol_tests.rs"]
mod tests;
