//! A blocking client that sends single requests to a node.

mod error_text;
pub(crate) mod target;

use std::io::{self, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use raft_kv::resp::{Link, Reply, ReplyError, read_reply, write_request};

use self::error_text::for_people;
use super::args::environment::variable;
use super::args::paths;

/// The time limit for connecting.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for a status.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The errors of a connection that the other side closed.
const ENDED: [ErrorKind; 4] = [
    ErrorKind::UnexpectedEof,
    ErrorKind::ConnectionReset,
    ErrorKind::ConnectionAborted,
    ErrorKind::BrokenPipe,
];

const CLOSED: &str = "the node closed the connection: it is stopping or restarting, all its places for clients are taken, or \
                      this is not its port for clients";

/// The reason why there is no reply.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    /// No request was sent.
    #[error("{}", not_asked(.0))]
    NotAsked(io::Error),
    /// The request was sent, and no reply arrived.
    #[error("no answer: {0}")]
    NotAnswered(io::Error),
    /// The node replied with an error, whose first word is its kind.
    #[error("{}", for_people(.0))]
    Refused(String),
    /// The reply is not valid RESP, or not the expected one.
    #[error("unexpected reply {0:?}; is a raft-kv node listening for clients there?")]
    Nonsense(String),
}

/// Describes a failed connection, with a question for the case that nothing, or something else, listens at the address.
fn not_asked(error: &io::Error) -> String {
    if error.kind() == ErrorKind::WouldBlock {
        // The operating system reports a timeout of the handshake as "temporarily unavailable".
        "no answer in time; the process may be paused, or its machine overloaded".to_string()
    } else if ENDED.contains(&error.kind()) {
        CLOSED.to_string()
    } else if error.raw_os_error().is_some() || error.kind() == ErrorKind::ConnectionRefused {
        format!("{error}; is a raft-kv node listening for clients there?")
    } else {
        // A name, a file or the handshake of the encryption is wrong, and the error says why.
        error.to_string()
    }
}

/// The environment variable with the password, the same as for redis-cli: other users can see arguments.
pub(super) const PASSWORD: &str = "REDISCLI_AUTH";

/// The environment variable with the file of the authority's certificates, for nodes that encrypt.
pub(super) const TLS_CA: &str = "RAFT_KV_TLS_CA";

/// Sends a request to a node's client address, and waits for its reply up to `timeout`.
pub(super) fn call(address: &str, words: &[String], timeout: Duration) -> Result<Reply, CallError> {
    ask(&mut connect(address, timeout)?, words, timeout)
}

/// Connects to a node's client address, for several requests.
pub(super) fn connect(address: &str, timeout: Duration) -> Result<Link, CallError> {
    let ca = variable(TLS_CA).map(PathBuf::from).map(paths::to_read);
    let connected = Link::connect(address, ca.as_deref(), CONNECT_TIMEOUT.min(timeout));
    let mut link = connected.map_err(CallError::NotAsked)?;
    authenticate(|words| link.call(words, timeout)).map_err(|error| match error {
        // The request itself was not sent.
        CallError::NotAnswered(error) => CallError::NotAsked(error),
        error @ (CallError::NotAsked(_) | CallError::Refused(_) | CallError::Nonsense(_)) => error,
    })?;
    Ok(link)
}

/// Sends a request on a connection, and waits for its reply up to `timeout`.
pub(super) fn ask(
    link: &mut Link,
    words: &[String],
    timeout: Duration,
) -> Result<Reply, CallError> {
    answer(link.call(words, timeout))
}

/// Sends `AUTH` with `call`, if there is a password.
fn authenticate(call: impl FnOnce(&[&[u8]]) -> Result<Reply, ReplyError>) -> Result<(), CallError> {
    if std::env::var_os(PASSWORD).is_none() {
        return Ok(());
    }
    let password = variable(PASSWORD).unwrap_or_default();
    if password.as_bytes().trim_ascii().is_empty() {
        let why = format!("{PASSWORD} is empty: set it to the password, or unset it");
        return Err(CallError::Refused(why));
    }
    match answer(call(&[b"AUTH", password.as_bytes()])) {
        // A server without a password refuses AUTH; that is no reason to fail.
        Err(CallError::Refused(error)) if error.starts_with("ERR AUTH") => Ok(()),
        reply => reply.map(drop),
    }
}

/// Sends the password, if there is one, on a connection whose replies are then parsed elsewhere.
pub(super) fn send_password(mut stream: &TcpStream) -> Result<(), CallError> {
    authenticate(|words| {
        let mut request = Vec::new();
        write_request(words, &mut request);
        stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        stream.write_all(&request)?;
        // The buffer holds no further bytes: this request is the only one so far.
        read_reply(&mut BufReader::new(stream))
    })
}

/// Returns a request that a node answers only when it has applied every write that was acknowledged before.
pub(super) fn confirming_read() -> [String; 2] {
    ["EXISTS".to_string(), String::new()]
}

/// Requests a node's status, which is JSON.
pub(super) fn ask_status(address: &str, timeout: Duration) -> Result<String, CallError> {
    text(call(address, &["RAFT.STATUS".to_string()], timeout)?)
}

fn answer(reply: Result<Reply, ReplyError>) -> Result<Reply, CallError> {
    match reply {
        Ok(Reply::Error(error)) => Err(CallError::Refused(error)),
        Ok(reply) => Ok(reply),
        Err(ReplyError::Io(error)) => Err(not_answered(error)),
        Err(ReplyError::Malformed(answer)) => Err(CallError::Nonsense(answer)),
    }
}

/// Returns the text of a reply that must be a string.
pub(super) fn text(answer: Reply) -> Result<String, CallError> {
    if let Reply::Bulk(text) = &answer
        && let Ok(text) = core::str::from_utf8(text)
    {
        Ok(text.to_string())
    } else {
        Err(CallError::Nonsense(format!("{answer:?}")))
    }
}

/// Returns the number at an index of an array.
pub(super) fn number_at(answer: &Reply, place: usize) -> Option<u64> {
    if let Reply::Array(answers) = answer
        && let Some(Reply::Integer(number)) = answers.get(place)
    {
        u64::try_from(*number).ok()
    } else {
        None
    }
}

fn not_answered(error: io::Error) -> CallError {
    if error.kind() == ErrorKind::PermissionDenied {
        // The handshake of the encryption failed at the other end, which reads no request before it.
        return CallError::NotAsked(error);
    }
    CallError::NotAnswered(if error.kind() == ErrorKind::WouldBlock {
        // The operating system reports a timeout as "temporarily unavailable".
        ErrorKind::TimedOut.into()
    } else if ENDED.contains(&error.kind()) {
        io::Error::new(error.kind(), CLOSED)
    } else {
        error
    })
}
