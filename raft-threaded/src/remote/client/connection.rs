//! A client's connection to one server.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mio::{Registry, Token};
use raft_core::{ClusterId, NodeId, Time};

use crate::base::clock::{self, span};
use crate::net::dial::dial;
use crate::net::dns::TimeLimit;
use crate::net::frame::take_frame;
use crate::net::password::Password;
use crate::net::socket_options::{give_up, keep_alive};
use crate::net::stream::Stream;
use crate::remote::framed::Framed;
use crate::remote::options::RemoteOptions;
use crate::remote::protocol::{
    ANSWER_BYTES_MAX, Answer, HELLO_BYTES_MAX, Hello, Refusal, Terms, Welcome, frame,
};
use crate::types::retry::Failure;

/// A server, the connection to it, and the requests for it.
#[derive(Debug, Default)]
pub(super) struct Node {
    pub(crate) address: String,
    /// The node that answered there last, if it told its id.
    pub(super) id: Option<NodeId>,
    /// Whether the last attempt to connect has failed.
    pub(super) is_unreachable: bool,
    pub(super) link: Link,
    /// Requests that wait for the connection, or for the answers to others.
    pub(super) queue: VecDeque<u64>,
    /// Connections that were silent for too long. They get no more requests, but may still deliver replies.
    pub(super) silent: Vec<Open>,
    /// The latest failure of the server, unless it has replied since.
    pub(super) failed: Option<Failed>,
}

#[derive(Debug, Default)]
pub(super) enum Link {
    #[default]
    Idle,
    /// Another thread connects.
    Connecting,
    Open(Box<Open>),
}

impl Node {
    pub(super) fn at(address: &str) -> Self {
        Self {
            address: address.to_string(),
            ..Self::default()
        }
    }

    /// Returns whether the server has a connection, and no request.
    pub(super) fn is_unused(&self) -> bool {
        matches!(&self.link, Link::Open(open) if open.sent.is_empty()) && self.queue.is_empty()
    }

    /// Returns whether queued requests can be sent, or need a connection.
    pub(super) fn can_send(&self) -> bool {
        let can_send = match &self.link {
            Link::Idle => true,
            Link::Connecting => false,
            Link::Open(open) => open.has_room(),
        };
        can_send && !self.queue.is_empty()
    }
}

impl Link {
    /// Returns until when to wait for the rest of a large message that is on its way, in either direction.
    pub(super) fn moves_until(&self, patience: Duration) -> Time {
        match self {
            Self::Open(open) if !open.stream.is_flushed() || !open.input.is_empty() => {
                open.moved + span(patience)
            }
            Self::Open(_) | Self::Idle | Self::Connecting => Time(0),
        }
    }
}

/// An open connection.
#[derive(Debug)]
pub(crate) struct Open {
    pub(crate) stream: Framed,
    input: BytesMut,
    pub(super) terms: Box<Terms>,
    /// The cluster of the server, once it has named one. The server ends the connection if that changes.
    pub(super) cluster: ClusterId,
    /// The requests without an answer, by the number of their attempt.
    pub(crate) sent: BTreeMap<u64, u64>,
    /// The polls among these attempts, which do not count for the server's limit.
    pub(super) polls: BTreeSet<u64>,
    /// The attempts that ask for the cluster, in place of their request.
    pub(super) cluster_questions: BTreeSet<u64>,
    /// When anything was last received.
    pub(super) heard: Time,
    /// When anything was last received or sent.
    moved: Time,
}

/// A connection that a server has accepted.
#[derive(Debug)]
pub(crate) struct Accepted {
    stream: Stream<TcpStream>,
    pub(super) terms: Terms,
}

/// A failed attempt.
#[derive(Clone, Debug)]
pub(crate) struct Failed(pub(super) Failure, pub(super) Cause);

/// Why an attempt failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Cause {
    #[error("no answer came in time")]
    Silence,
    /// The connection failed, or could not be opened.
    #[error("{0}")]
    Broken(String),
    /// The answer of a server, or a setting, rules the request out.
    #[error("{0}")]
    Refusal(String),
    /// The request is for this node, and the server is another one.
    #[error(
        "cannot reach node {0}, which has to be a member with a client port, or be named in the options"
    )]
    OtherNode(NodeId),
    /// The request is bound to a cluster, and the server belongs to another one.
    #[error("the request is for cluster {expected}, and the server belongs to cluster {found}")]
    OtherCluster {
        expected: ClusterId,
        found: ClusterId,
    },
}

impl Failed {
    /// Returns how much the error helps the user: wrong settings most, then other answers of servers.
    pub(super) fn weight(&self) -> (bool, bool) {
        let is_refusal = matches!(self.1, Cause::Refusal(_) | Cause::OtherCluster { .. });
        (self.0 == Failure::NotHere, is_refusal)
    }
}

/// Unsent output from which no more requests are added to it.
const OUTPUT_BYTES_MAX: usize = 256 << 10;

impl From<io::Error> for Failed {
    fn from(error: io::Error) -> Self {
        use ErrorKind::{InvalidData, InvalidInput, TimedOut, Unsupported, WouldBlock};
        if matches!(error.kind(), WouldBlock | TimedOut) {
            Self(Failure::NotDone, Cause::Silence)
        } else if matches!(error.kind(), InvalidData | InvalidInput | Unsupported) {
            // Certificates, and other settings of the client or the server.
            Self(Failure::NotHere, Cause::Refusal(error.to_string()))
        } else {
            Self(Failure::NotDone, Cause::Broken(error.to_string()))
        }
    }
}

/// Connects to a server and introduces the client. Blocks for about the patience in the options.
pub(crate) fn connect(address: &str, options: &RemoteOptions) -> Result<Accepted, Failed> {
    let within = TimeLimit::strict(options.patience);
    #[cfg(feature = "tls")]
    let ca = options.tls_ca.as_deref();
    #[cfg(not(feature = "tls"))]
    let ca = None;
    let mut stream = dial(address, ca, within)?;
    let mut hello =
        Hello::new((options.password.as_ref()).map_or_else(Bytes::new, Password::first));
    hello.group = options.group;
    let frame = frame(|out| hello.put(out));
    stream.write_all(&frame)?;
    stream.flush()?;
    let terms = welcome(&mut stream)?;
    // An older server ignores the group, and would apply the commands to its own state.
    if terms.member.as_ref().and_then(|(.., group)| *group) != options.group {
        let why = Refusal::NoHost.to_string();
        return Err(Failed(Failure::NotHere, Cause::Refusal(why)));
    }
    Ok(Accepted { stream, terms })
}

/// Reads the first message of a server.
fn welcome(stream: &mut Stream<TcpStream>) -> Result<Terms, Failed> {
    let mut input = BytesMut::new();
    let mut chunk = [0; 512];
    let body = loop {
        if let Some(body) = take_frame(&mut input, HELLO_BYTES_MAX).map_err(|_| foreign(&input))? {
            break body;
        }
        match stream.read(&mut chunk)? {
            0 => return Err(foreign(&input)),
            count => input.extend_from_slice(&chunk[..count]),
        }
    };
    match Welcome::decode(body) {
        Ok(Welcome::Accepted(terms)) => Ok(terms),
        Ok(Welcome::Refused(failure, why)) => Err(Failed(failure, Cause::Refusal(why))),
        Err(error) => Err(Failed(Failure::NotHere, Cause::Refusal(error.to_string()))),
    }
}

/// Describes a server that does not answer like a client port.
fn foreign(answer: &[u8]) -> Failed {
    let line = answer.split(|byte| byte.is_ascii_control()).next();
    let line = String::from_utf8_lossy(line.unwrap_or_default()).into_owned();
    if line.is_empty() {
        // It may be starting or stopping.
        let why = "the connection was closed without an answer".to_string();
        return Failed(Failure::NotDone, Cause::Broken(why));
    }
    let line: String = line.chars().take(200).collect();
    let why = format!("this is not a port for `RemoteClient`: it answered '{line}'");
    Failed(Failure::NotHere, Cause::Refusal(why))
}

impl Open {
    /// Continues with an accepted connection, without blocking.
    pub(crate) fn new(
        accepted: Accepted,
        registry: &Registry,
        token: Token,
        patience: Duration,
    ) -> io::Result<Self> {
        let Accepted { stream, terms } = accepted;
        let stream = stream.map(|socket| {
            socket.set_nonblocking(true)?;
            let socket = mio::net::TcpStream::from_std(socket);
            // A machine that disappeared must not look like one that has nothing to say.
            // The system counts in seconds, and only up to some hours.
            let patience = patience.clamp(Duration::from_secs(1), Duration::from_secs(3_600));
            keep_alive(&socket, patience, patience)?;
            give_up(&socket, patience * 3)?;
            io::Result::Ok(socket)
        })?;
        Ok(Self {
            stream: Framed::new(stream, registry, token)?,
            input: BytesMut::new(),
            cluster: terms.cluster(),
            terms: terms.into(),
            sent: BTreeMap::new(),
            polls: BTreeSet::new(),
            cluster_questions: BTreeSet::new(),
            heard: clock::now(),
            moved: clock::now(),
        })
    }

    /// Returns whether another request can be sent now.
    pub(crate) fn has_room(&self) -> bool {
        self.sent.len() - self.polls.len() < self.terms.requests_max as usize
            && self.stream.output.len() < OUTPUT_BYTES_MAX
    }

    /// Returns whether the server has not named its cluster, but can be asked for it: a host, or a server that has just
    /// started. One before format 1.2 cannot.
    pub(super) fn owes_cluster(&self) -> bool {
        self.cluster == ClusterId::NONE && self.terms.member.is_some()
    }

    pub(crate) fn flush(&mut self, now: Time) -> io::Result<()> {
        if self.stream.flush()? > 0 {
            self.moved = now;
        }
        Ok(())
    }

    /// Returns the next answer. `None` means that no complete one has arrived.
    pub(super) fn receive(
        &mut self,
        scratch: &mut [u8],
        now: Time,
    ) -> io::Result<Option<(u64, Answer)>> {
        let invalid = |error: &dyn std::error::Error| {
            let why = format!("the server sent an invalid answer: {error}");
            io::Error::new(ErrorKind::InvalidData, why)
        };
        loop {
            match take_frame(&mut self.input, ANSWER_BYTES_MAX) {
                Ok(Some(body)) if Welcome::is_one(&body) => {
                    // The server says why it ends the connection.
                    let refusal = Welcome::decode(body).map_err(|error| invalid(&error))?;
                    return Err(io::Error::other(match refusal {
                        Welcome::Refused(_, why) => why,
                        Welcome::Accepted(_) => "the server began again".to_string(),
                    }));
                }
                Ok(Some(body)) => {
                    let answer = Answer::decode(body).map_err(|error| invalid(&error))?;
                    return Ok(Some(answer));
                }
                Ok(None) if !self.stream.is_readable() => return Ok(None),
                Ok(None) => {}
                Err(error) => return Err(invalid(&error)),
            }
            if self.stream.read(scratch, &mut self.input)? > 0 {
                (self.heard, self.moved) = (now, now);
            }
        }
    }
}
