//! Hellos, welcomes, requests and answers. The [parent module](super) has their layout.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};

use super::calls::{self, MemberList};
use super::frame::{FrameError, frame};
use super::wrong_protocol::refuse_http;
use crate::codec::UPGRADE_ADVICE;
use crate::remote::retry::Failure;
use crate::replica::{Sequence, Serial, SessionId};
use crate::{ClusterId, Consistency, EntryId, GroupId, Index, NodeId, Span, Term};

/// The first bytes of each hello, welcome and refusal.
pub(super) const MAGIC: [u8; 8] = *b"raft-cli";
/// The major version of the format. Both ends must have the same one.
pub(crate) const MAJOR: u16 = 1;
/// The latest minor version of the format.
pub(crate) const MINOR: u16 = 6;
/// The lowest minor version that the other end may have: that of the last release.
const MINOR_MIN: u16 = 5;
/// The first minor version in which a server answers a hello that asks for its cluster.
const MINOR_WITH_QUESTION: u16 = 6;
/// The id of a ping, and of its answer.
pub(crate) const PING: u64 = 0;

/// The longest hello or welcome: a hello with the longest password and a group.
pub(crate) const HELLO_BYTES_MAX: u64 = 24 + u16::MAX as u64;
/// The length of a request besides its command or query, at most: id (8), kind, group and cluster (25), kind and serial number (33).
pub(crate) const REQUEST_HEADER_BYTES: u64 = 66;
/// The longest answer.
pub(crate) const ANSWER_BYTES_MAX: u64 = 1 << 30;
/// The longest reply that a server sends. The answer around it stays well below the limit of clients.
const REPLY_BYTES_MAX: u64 = ANSWER_BYTES_MAX / 2;

/// The code in a welcome. A refusal has the code of its failure in that place.
const ACCEPTED: u8 = 0;
/// The code in the answer to a hello that asks for the cluster.
const CLUSTER: u8 = 1;

/// The byte that tells the kind of a request.
mod request_kind {
    pub(super) const REGISTER: u8 = 0;
    pub(super) const COMMAND: u8 = 1;
    pub(super) const QUERY: u8 = 2;
    pub(super) const END: u8 = 3;
    pub(super) const CALL: u8 = 4;
    pub(super) const WITHDRAW: u8 = 5;
    pub(super) const IN_GROUP: u8 = 6;
}

/// The byte that tells the kind of an answer. The kinds from 2 to 7 are the codes of failures.
mod answer_kind {
    pub(super) const REPLY: u8 = 0;
    pub(super) const REGISTERED: u8 = 1;
    pub(super) const OTHER_CLUSTER: u8 = 8;
    pub(super) const WITHDRAWN: u8 = 9;
}

/// The first message of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) password: Bytes,
    pub(crate) group: Option<GroupId>,
    /// Whether it only asks for the cluster. Another hello, with the password, follows the answer.
    pub(crate) asks_cluster: bool,
}

/// The first message of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Welcome {
    Accepted(Terms),
    /// The answer to [`Hello::asks_cluster`]: the cluster of a server, or the cluster of hosts.
    Cluster(ClusterId),
    Refused {
        failure: Failure,
        why: String,
    },
}

/// The limits of a server for one connection, and its place in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    /// The longest command or query.
    pub(crate) request_bytes_max: u64,
    /// The number of requests that may be without an answer, besides polls.
    pub(crate) requests_max: u32,
    /// The size of these requests from which no more are read.
    pub(crate) waiting_bytes_max: u64,
    pub(crate) node: NodeId,
    /// Empty at a host, and at a server that is still starting.
    pub(crate) roster: MemberList,
    /// At a host, the group of the hello.
    pub(crate) group: Option<GroupId>,
    /// At a host, its cluster of hosts.
    pub(crate) host_cluster: Option<ClusterId>,
}

/// A message of a client after its hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Begins a session.
    Register,
    Command(Serial, Bytes),
    Query(Consistency, Bytes),
    /// Ends a session.
    End(SessionId),
    /// An encoded [`calls::Call`], and the bytes after it.
    Call(Bytes),
    /// Withdraws a request that the port has had for at least this long.
    Withdraw(Span),
    /// A request to one group of a host. With [`ClusterId::NONE`], the group may belong to any cluster.
    InGroup(GroupId, ClusterId, Box<Self>),
    /// A request of a later minor version, with its kind.
    Other(u8),
}

/// A message of a server after its welcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Reply(Bytes),
    Registered(SessionId),
    Failed(Failure, String),
    /// The group belongs to another cluster than the request names. The request had no effect.
    OtherCluster,
    /// The result of a withdrawal. The request still gets its own answer.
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
    Foreign(Protocol),
    #[error("this port is not encrypted: connect without an authority")]
    Encrypted,
    #[error("this port is encrypted, or the certificate is refused: {0}")]
    Tls(String),
    #[error("the other end has format {major}.{minor}, expected {MAJOR}.x: run the same version")]
    Version { major: u16, minor: u16 },
    #[error(
        "the {sender} has format {MAJOR}.{minor}, expected at least {MAJOR}.{MINOR_MIN}: {UPGRADE_ADVICE}"
    )]
    Outdated { sender: &'static str, minor: u16 },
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
    #[error(
        "this port belongs to a server, which has no groups: unset `RemoteOptions::group`, or use \
         `raft-hosts server`"
    )]
    NoHost,
    /// The replica of a server has halted.
    #[error("{0}")]
    NoReplica(String),
    #[error("the password of this connection is no longer valid")]
    RemovedPassword,
    #[error("the node has left the cluster to which it belonged when the client connected")]
    LeftCluster,
    #[error("the server is full: its limit for clients is {0}")]
    Full(usize),
    #[error(
        "the server is full: with {0} clients, it has too few open files left; raise its limit (`ulimit -n`, or LimitNOFILE= of systemd)"
    )]
    NoDescriptors(usize),
    /// The port's memory budget ends the connection: its answers stay unread, or others need its memory. This is no breach of the
    /// [`Terms`]. A request that is too long gets `Frame`, and with too many requests the port only stops reading.
    #[error("{0}")]
    Excess(String),
}

/// The protocol of a program that has connected to a client port by mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Protocol {
    #[error("an HTTP request")]
    Http,
    #[error("the first message of a node: nodes connect to each other's peer port")]
    Peer,
    #[error("another protocol")]
    Other,
}

impl From<TryGetError> for Refusal {
    fn from(_: TryGetError) -> Self {
        Self::Malformed
    }
}

impl Refusal {
    /// Returns the last bytes of a refused connection, in a form that the client probably understands.
    ///
    /// The code of the failure counts only in place of a welcome. After the welcome, a client takes only the text, and the outcome of
    /// its requests without an answer is unknown.
    pub(crate) fn answer(&self) -> BytesMut {
        let sentence = self.to_string();
        let failure = match self {
            Self::Foreign(Protocol::Http) => return refuse_http(&sentence).as_bytes().into(),
            Self::Foreign(Protocol::Peer) => {
                return frame(|out| out.put_slice(sentence.as_bytes()));
            }
            // The store `raft-kv` serves Redis clients, so one may come here by mistake. This is an error in their protocol, and readable
            // text for any other program.
            Self::Foreign(Protocol::Other) => {
                return format!("-ERR {sentence}\r\n").as_bytes().into();
            }
            // A later connection to this server may succeed.
            Self::Full(_)
            | Self::NoDescriptors(_)
            | Self::LeftCluster
            | Self::Frame(_)
            | Self::Malformed
            | Self::Excess(_) => Failure::NotDone,
            // These last until a setting changes, or until the server has a working replica.
            Self::Encrypted
            | Self::Tls(_)
            | Self::Version { .. }
            | Self::Outdated { .. }
            | Self::WrongPassword
            | Self::NoPassword
            | Self::NoGroup
            | Self::NoHost
            | Self::NoReplica(_)
            | Self::RemovedPassword => Failure::NotHere,
        };
        let refused = Welcome::Refused {
            failure,
            why: sentence,
        };
        frame(|out| refused.put(out))
    }
}

/// Appends the magic and the version.
fn put_prefix(out: &mut BytesMut) {
    out.put_slice(&MAGIC);
    out.put_u16_le(MAJOR);
    out.put_u16_le(MINOR);
}

/// Removes the magic and the version, and returns the minor version. Refuses another magic or major
/// version, and an outdated minor one.
fn take_prefix(body: &mut Bytes, sender: &'static str) -> Result<u16, Refusal> {
    if !body.starts_with(&MAGIC) {
        return Err(Refusal::Foreign(Protocol::Other));
    }
    body.advance(MAGIC.len());
    let major = body.try_get_u16_le()?;
    let minor = body.try_get_u16_le()?;
    if major != MAJOR {
        return Err(Refusal::Version { major, minor });
    }
    if minor < MINOR_MIN {
        return Err(Refusal::Outdated { sender, minor });
    }
    Ok(minor)
}

fn put_session(SessionId(session): SessionId, out: &mut BytesMut) {
    out.put_u64_le(session.term.0);
    out.put_u64_le(session.index.0);
}

fn take_session(body: &mut Bytes) -> Result<SessionId, TryGetError> {
    let term = Term(body.try_get_u64_le()?);
    let index = Index(body.try_get_u64_le()?);
    Ok(SessionId(EntryId { term, index }))
}

fn text(body: &Bytes) -> String {
    String::from_utf8_lossy(body).into_owned()
}

/// Returns the byte that stands for a failure in an answer or a refusal.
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

/// Returns the failure for which a byte stands: the inverse of [`code`].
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
    /// Appends the body of the hello's frame.
    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_prefix(out);
        // A longer password than fits is refused by the server.
        let password = &self.password[..self.password.len().min(u16::MAX.into())];
        out.put_u16_le(u16::try_from(password.len()).unwrap_or(u16::MAX));
        out.put_slice(password);
        // Without a group or a question, the hello ends here.
        if self.asks_cluster {
            out.put_slice(&calls::encode(&(self.group, true), &[]));
        } else if self.group.is_some() {
            out.put_slice(&calls::encode(&self.group, &[]));
        }
    }

    /// Decodes the body of a client's first frame. Ignores further fields, which a later minor version may append.
    pub(crate) fn decode(mut body: Bytes) -> Result<Self, Refusal> {
        take_prefix(&mut body, "client")?;
        let length = usize::from(body.try_get_u16_le()?);
        if body.len() < length {
            return Err(Refusal::Malformed);
        }
        Ok(Self {
            password: body.split_to(length),
            group: calls::take::<Option<GroupId>>(&mut body).flatten(),
            asks_cluster: calls::take(&mut body).unwrap_or(false),
        })
    }
}

impl Terms {
    /// Appends the fields of a welcome after its code.
    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.request_bytes_max);
        out.put_u32_le(self.requests_max);
        out.put_slice(&calls::encode(&(self.node, &self.roster), &[]));
        out.put_slice(&calls::encode(&(self.group, self.waiting_bytes_max), &[]));
        if let Some(cluster) = &self.host_cluster {
            out.put_slice(&calls::encode(cluster, &[]));
        }
    }

    /// Decodes the fields of a welcome after its code.
    fn decode(mut body: Bytes) -> Result<Self, Refusal> {
        let request_bytes_max = body.try_get_u64_le()?;
        let requests_max = body.try_get_u32_le()?;
        let (node, roster) = calls::take(&mut body).ok_or(Refusal::Malformed)?;
        let (group, waiting_bytes_max) = calls::take(&mut body).ok_or(Refusal::Malformed)?;
        Ok(Self {
            request_bytes_max,
            requests_max,
            waiting_bytes_max,
            node,
            roster,
            group,
            host_cluster: calls::take(&mut body),
        })
    }
}

impl Welcome {
    /// Returns whether a message of a server is a refusal instead of an answer, whose id is never that large.
    pub(crate) fn is_one(body: &[u8]) -> bool {
        body.starts_with(&MAGIC)
    }

    /// Returns whether the server that has sent this body knows [`Hello::asks_cluster`].
    pub(crate) fn knows_question(mut body: Bytes) -> bool {
        take_prefix(&mut body, "server").is_ok_and(|minor| minor >= MINOR_WITH_QUESTION)
    }

    /// Appends the body of the welcome's frame.
    pub(crate) fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Accepted(terms) => {
                put_prefix(out);
                out.put_u8(ACCEPTED);
                terms.put(out);
            }
            Self::Cluster(cluster) => {
                put_prefix(out);
                out.put_u8(CLUSTER);
                out.put_u128_le(cluster.0);
            }
            Self::Refused { failure, why } => {
                put_prefix(out);
                out.put_u8(code(*failure));
                out.put_slice(why.as_bytes());
            }
        }
    }

    /// Decodes the body of a frame. An error means that it is no valid welcome; a server's refusal is `Ok(Self::Refused)`.
    pub(crate) fn decode(mut body: Bytes) -> Result<Self, Refusal> {
        take_prefix(&mut body, "server")?;
        match body.try_get_u8()? {
            ACCEPTED => Terms::decode(body).map(Self::Accepted),
            CLUSTER => Ok(Self::Cluster(ClusterId(body.try_get_u128_le()?))),
            code => Ok(Self::Refused {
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

    /// Appends the body of the request's frame.
    pub(crate) fn put(&self, id: u64, out: &mut BytesMut) {
        out.put_u64_le(id);
        self.put_fields(out);
    }

    /// Appends the kind and the fields of the request, without an id.
    fn put_fields(&self, out: &mut BytesMut) {
        match self {
            Self::Register => out.put_u8(request_kind::REGISTER),
            Self::Command(serial, command) => {
                out.put_u8(request_kind::COMMAND);
                put_session(serial.session, out);
                out.put_u64_le(serial.sequence.0);
                out.put_u64_le(serial.lowest.0);
                out.put_slice(command);
            }
            Self::Query(consistency, query) => {
                out.put_u8(request_kind::QUERY);
                out.put_u8(match consistency {
                    Consistency::Linearizable => 0,
                    Consistency::Lease => 1,
                });
                out.put_slice(query);
            }
            Self::End(session) => {
                out.put_u8(request_kind::END);
                put_session(*session, out);
            }
            Self::Call(call) => {
                out.put_u8(request_kind::CALL);
                out.put_slice(call);
            }
            Self::Withdraw(age) => {
                out.put_u8(request_kind::WITHDRAW);
                out.put_u64_le(age.0);
            }
            Self::InGroup(group, cluster, request) => {
                out.put_u8(request_kind::IN_GROUP);
                out.put_u64_le(group.0);
                out.put_u128_le(cluster.0);
                request.put_fields(out);
            }
            Self::Other(kind) => out.put_u8(*kind),
        }
    }

    /// Decodes the body of a frame into the id and the request.
    pub(crate) fn decode(mut body: Bytes) -> Result<(u64, Self), Refusal> {
        let id = body.try_get_u64_le()?;
        let request = match body.try_get_u8()? {
            request_kind::WITHDRAW => Self::Withdraw(Span(body.try_get_u64_le()?)),
            request_kind::IN_GROUP => {
                let group = GroupId(body.try_get_u64_le()?);
                let cluster = ClusterId(body.try_get_u128_le()?);
                // Requests to groups do not nest. Otherwise one frame could overflow the stack.
                let request = Self::decode_fields(body.try_get_u8()?, body)?;
                Self::InGroup(group, cluster, Box::new(request))
            }
            kind => Self::decode_fields(kind, body)?,
        };
        Ok((id, request))
    }

    /// Decodes a request for a replica. Any other kind becomes [`Request::Other`], which a port refuses without closing the connection.
    fn decode_fields(kind: u8, mut body: Bytes) -> Result<Self, Refusal> {
        Ok(match kind {
            request_kind::REGISTER => Self::Register,
            request_kind::COMMAND => {
                let serial = Serial {
                    session: take_session(&mut body)?,
                    sequence: Sequence(body.try_get_u64_le()?),
                    lowest: Sequence(body.try_get_u64_le()?),
                };
                Self::Command(serial, body)
            }
            request_kind::QUERY => {
                let consistency = match body.try_get_u8()? {
                    0 => Consistency::Linearizable,
                    1 => Consistency::Lease,
                    _ => return Err(Refusal::Malformed),
                };
                Self::Query(consistency, body)
            }
            request_kind::END => Self::End(take_session(&mut body)?),
            request_kind::CALL => Self::Call(body),
            kind => Self::Other(kind),
        })
    }
}

impl Answer {
    /// Returns the answer with a reply, or with `failure` if that is too long.
    pub(crate) fn reply(reply: Bytes, failure: Failure) -> Self {
        if reply.len() as u64 <= REPLY_BYTES_MAX {
            return Self::Reply(reply);
        }
        let why = format!("a reply of {} bytes is too long to be sent", reply.len());
        Self::Failed(failure, why)
    }

    /// Appends the body of the answer's frame. `id` is that of the request.
    pub(crate) fn put(&self, id: u64, out: &mut BytesMut) {
        out.put_u64_le(id);
        match self {
            Self::Reply(reply) => {
                out.put_u8(answer_kind::REPLY);
                out.put_slice(reply);
            }
            Self::Registered(session) => {
                out.put_u8(answer_kind::REGISTERED);
                put_session(*session, out);
            }
            Self::OtherCluster => out.put_u8(answer_kind::OTHER_CLUSTER),
            Self::Withdrawn(withdrawal) => {
                out.put_slice(&[answer_kind::WITHDRAWN, *withdrawal as u8])
            }
            Self::Failed(failure, why) => {
                out.put_u8(code(*failure));
                out.put_slice(why.as_bytes());
            }
        }
    }

    /// Decodes the body of a frame into the id of a request and its answer.
    pub(crate) fn decode(mut body: Bytes) -> Result<(u64, Self), Refusal> {
        let id = body.try_get_u64_le()?;
        let answer = match body.try_get_u8()? {
            answer_kind::REPLY => Self::Reply(body),
            answer_kind::REGISTERED => Self::Registered(take_session(&mut body)?),
            answer_kind::OTHER_CLUSTER => Self::OtherCluster,
            answer_kind::WITHDRAWN => Self::Withdrawn(match body.try_get_u8()? {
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
