//! Asks for the identity of the node at an address, on a thread that may block.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_core::Time;
use raft_core::codec::greeting::{self, GreetingError};
use raft_core::engine::{self, REPORT_BYTES_MAX};

use crate::net::dns::{Names, TimeLimit};
use crate::net::frame::{FrameError, small_frame, take_frame};
use crate::net::security::Security;
use crate::net::stream::Stream;
use crate::os::clock;
use crate::threads::channel::unbounded;
use crate::transport::handshake::{Introduction, Opening};
use crate::transport::{Inquiry, Reported};

/// Maximum length of an answer, which may also be the text of an error.
const ANSWER_BYTES_MAX: u64 = 4 << 10;

/// Reasons why the identity is not known.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// No connection, or no answer.
    #[error(transparent)]
    Io(io::Error),
    /// The answer is not from a peer, or the peer rejected the request.
    #[error("{0}")]
    Strange(String),
    /// Only one end uses TLS, or one of them refuses the other's certificate.
    #[error("{0}")]
    Untrusted(String),
}

impl From<io::Error> for AskError {
    fn from(error: io::Error) -> Self {
        if error.kind() == ErrorKind::InvalidData {
            Self::Untrusted(error.to_string())
        } else {
            Self::Io(error)
        }
    }
}

impl From<AskError> for engine::AskError {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Io(error) => Self::Silent(error.to_string()),
            AskError::Strange(text) => Self::NotAPeer(text),
            AskError::Untrusted(text) => Self::Untrusted(text),
        }
    }
}

impl From<FrameError> for AskError {
    fn from(_: FrameError) -> Self {
        Self::Strange(not_a_peer())
    }
}

/// Describes a service that answers in another protocol.
pub(super) fn not_a_peer() -> String {
    elsewhere("is not a raft peer")
}

/// Describes a service that accepts the connection and does not answer.
fn silent() -> String {
    elsewhere("did not identify itself") + ", or try again if the node is still starting"
}

fn elsewhere(found: &str) -> String {
    format!(
        "the service at this address {found}; give the address at which the node listens for peers"
    )
}

/// Asks at the addresses of a name until a node answers.
pub(super) struct AskOverTcp {
    pub(super) names: Names,
    pub(super) security: Security,
}

impl Inquiry for AskOverTcp {
    fn who_is(&self, address: &str, timeout: Duration) -> Result<Introduction, AskError> {
        self.ask_with(address, timeout.into(), ask)
    }

    fn report_of(&self, address: &str, timeout: Duration) -> Result<Reported, AskError> {
        // A round waits for all nodes, so a slow lookup would outdate the answers of the others.
        let limit = TimeLimit::strict(timeout);
        self.ask_with(address, limit, |stream, security, timeout| {
            let mut answer = Answer::request(stream, security, timeout)?;
            Ok((answer.introduction()?, answer.frame(REPORT_BYTES_MAX)?))
        })
    }
}

impl AskOverTcp {
    fn ask_with<T: Send + 'static>(
        &self,
        address: &str,
        limit: TimeLimit,
        ask: fn(TcpStream, &Security, Duration) -> Result<T, AskError>,
    ) -> Result<T, AskError> {
        let security = self.security.clone();
        let (attempts, tried) = unbounded();
        let answer = self.names.reach(address, limit, move |address, timeout| {
            // An attempt may outlast the question.
            let _ = attempts.send(address);
            let stream = TcpStream::connect_timeout(&address, timeout)?;
            ask(stream, &security, timeout)
        });
        match answer {
            Err(AskError::Io(error)) => {
                let tried = tried.try_iter().collect();
                Err(AskError::Io(with_attempts(error, address, &tried)))
            }
            answer => answer,
        }
    }
}

/// Adds the IP addresses of a name to the error for it.
fn with_attempts(error: io::Error, name: &str, tried: &BTreeSet<SocketAddr>) -> io::Error {
    if tried.is_empty() {
        return error;
    }
    let mut text = error.to_string();
    if name.parse::<SocketAddr>().is_err() {
        let addresses: Vec<String> = tried.iter().map(ToString::to_string).collect();
        text = format!("{text} at {}", addresses.join(", "));
    }
    if error.kind() == ErrorKind::ConnectionRefused && tried.iter().all(SocketAddr::is_ipv6) {
        text.push_str(", and a node that listens on 0.0.0.0 accepts no IPv6");
    }
    io::Error::new(error.kind(), text)
}

/// Asks for the identity of the node at the other end.
pub(crate) fn ask(
    stream: TcpStream,
    security: &Security,
    timeout: Duration,
) -> Result<Introduction, AskError> {
    Answer::request(stream, security, timeout)?.introduction()
}

/// The answer of a node while it arrives: its introduction, and then its report, if it has one.
struct Answer {
    stream: Stream<TcpStream>,
    buffer: BytesMut,
    until: Time,
}

impl Answer {
    fn request(
        stream: TcpStream,
        security: &Security,
        timeout: Duration,
    ) -> Result<Self, AskError> {
        let until = clock::after(timeout);
        stream.set_write_timeout(Some(timeout))?;
        let mut stream = security.inquire(stream)?;
        stream.write_all(&small_frame(&Opening::WhoAreYou.encode()))?;
        let buffer = BytesMut::new();
        Ok(Self {
            stream,
            buffer,
            until,
        })
    }

    fn introduction(&mut self) -> Result<Introduction, AskError> {
        let answer = self.frame(ANSWER_BYTES_MAX)?;
        let closed = "the service at this address closed the connection without an answer";
        let answer = answer.ok_or_else(|| io::Error::new(ErrorKind::UnexpectedEof, closed))?;
        match greeting::decode::<Introduction>(&answer) {
            Ok(introduction) => {
                let node = introduction.identity.member.node;
                let checked = self.stream.check_node(node);
                checked.map_err(|error| AskError::Untrusted(error.to_string()))?;
                Ok(introduction)
            }
            // The answer is a peer's reason for rejecting the request.
            Err(GreetingError::NotAPeer) => {
                let sentence = String::from_utf8_lossy(&answer).into_owned();
                Err(AskError::Strange(sentence))
            }
            Err(error) => Err(AskError::Strange(error.to_string())),
        }
    }

    /// Returns the next frame, or `None` at the end of the connection.
    fn frame(&mut self, bytes_max: u64) -> Result<Option<Bytes>, AskError> {
        let mut chunk = [0; 512];
        loop {
            if let Some(frame) = take_frame(&mut self.buffer, bytes_max)? {
                return Ok(Some(frame));
            }
            // Sockets do not accept a timeout of zero.
            let left = clock::until(self.until).max(Duration::from_millis(1));
            self.stream.socket().set_read_timeout(Some(left))?;
            let read = self.stream.read(&mut chunk).map_err(|error| {
                // A client port waits for the rest of a request that it does not understand. A node that is starting listens
                // before it answers.
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) {
                    AskError::Strange(silent())
                } else {
                    error.into()
                }
            });
            match read? {
                0 => return Ok(None),
                count => self.buffer.extend_from_slice(&chunk[..count]),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::thread::{self, JoinHandle};

    use super::*;
    use crate::mutex::lock;
    use crate::net::resolver::LookupError;
    use crate::transport::fixtures::{identity, introduction, listener, member};

    /// Answers one connection with these bytes.
    fn answering(answer: Vec<u8>) -> (SocketAddr, JoinHandle<()>) {
        let (listener, address) = listener();
        let work = move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.write_all(&answer).unwrap();
            let _ = stream.read(&mut [0; 64]);
        };
        let thread = thread::Builder::new().spawn(work).unwrap();
        (address, thread)
    }

    /// Regression: the name server did not answer for one listed node, so each round of questions
    /// took 12 s. The answers of all other nodes were then too old, and no disk was replaced.
    #[test]
    fn the_time_limit_for_a_report_includes_the_lookup_of_the_name() {
        let (_test_runs, test_ends) = unbounded::<()>();
        let test_ends = Mutex::new(test_ends);
        let inquiry = AskOverTcp {
            names: Names::new(move |_| {
                let _ = lock(&test_ends).recv_timeout(Duration::from_secs(10));
                Err(LookupError::Failed("the lookup has ended".to_string()))
            }),
            security: Security::default(),
        };
        let asked = inquiry.report_of("db3:7103", Duration::from_millis(10));
        let error = asked.unwrap_err().to_string();
        assert_eq!(error, "the name server does not answer");
    }

    #[test]
    fn a_refusal_names_the_addresses_of_a_name_and_the_lack_of_ipv4() {
        let explained = |name, tried: &[&str]| {
            let tried = tried.iter().map(|address| address.parse().unwrap());
            let refused = ErrorKind::ConnectionRefused.into();
            with_attempts(refused, name, &tried.collect()).to_string()
        };
        assert_eq!(
            explained("10.0.0.3:1", &["10.0.0.3:1"]),
            "connection refused"
        );
        assert_eq!(
            explained("db3:1", &["[::1]:1", "10.0.0.3:1"]),
            "connection refused at 10.0.0.3:1, [::1]:1"
        );
        assert_eq!(
            explained("db3:1", &["[::1]:1"]),
            "connection refused at [::1]:1, and a node that listens on 0.0.0.0 accepts no IPv6"
        );
    }

    #[test]
    fn an_error_names_the_address_that_was_tried() {
        let (listener, address) = listener();
        drop(listener);
        let inquiry = AskOverTcp {
            names: Names::new(move |_| Ok(vec![address])),
            security: Security::default(),
        };
        let asked = inquiry.report_of("db3:7103", Duration::from_secs(60));
        let error = asked.unwrap_err().to_string();
        assert!(error.ends_with(&format!(" at {address}")), "{error}");
    }

    #[test]
    fn a_node_is_found_at_any_address_of_its_name() {
        let introduction = introduction(identity(3));
        let (other, first) = answering(b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec());
        let (node, second) = answering(small_frame(&greeting::encode(&introduction)).to_vec());
        let inquiry = AskOverTcp {
            names: Names::new(move |_| Ok(vec![other, node])),
            security: Security::default(),
        };
        let found = inquiry.who_is("db3:7103", Duration::from_secs(60)).unwrap();
        assert_eq!(found.identity.member, member(3));
        first.join().unwrap();
        second.join().unwrap();
    }
}
