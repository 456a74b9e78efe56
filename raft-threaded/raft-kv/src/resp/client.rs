//! The client's side of the protocol: a blocking connection, its requests and its replies.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use raft_threaded::net::{Stream, TimeLimit, dial};

use super::Reply;

/// The maximum length of a line, which is a status or an error.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// The maximum length of a string, above that of any `raft-kv` reply.
const STRING_BYTES_MAX: u64 = 512 << 20;
/// The maximum nesting depth of arrays.
const DEPTH_MAX: u8 = 8;

/// The reason why there is no reply.
#[derive(Debug, thiserror::Error)]
pub enum ReplyError {
    /// The connection failed or was closed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The received data is not a valid reply.
    #[error("invalid reply {0:?}")]
    Malformed(String),
}

/// A blocking connection to a server that speaks RESP, with optional encryption.
///
/// ```no_run
/// use std::time::Duration;
/// use raft_kv::resp::{Link, Reply};
///
/// let timeout = Duration::from_secs(3);
/// let mut link = Link::connect("127.0.0.1:6379", None, timeout)?;
/// assert_eq!(link.call(&["PING"], timeout)?, Reply::text("PONG"));
/// # Ok::<(), raft_kv::resp::ReplyError>(())
/// ```
#[derive(Debug)]
pub struct Link(BufReader<Stream<TcpStream>>);

impl Link {
    /// Connects to a server. With `ca`, a file of certificates, the server must present a certificate that is signed by
    /// one of them and valid for its host name; at a loopback address, that of any node is valid. If the name has several
    /// addresses, one of them has to be right. `timeout` applies to all of them together.
    ///
    /// # Errors
    ///
    /// Returns an error if the connection fails or times out, the server's certificate is invalid, or the file is
    /// invalid.
    pub fn connect(
        address: &str,
        ca: Option<&Path>,
        timeout: impl Into<TimeLimit>,
    ) -> io::Result<Self> {
        let wire = dial(address, ca, timeout.into())?;
        Ok(Self(BufReader::new(wire)))
    }

    /// Sends a command and waits for its reply.
    ///
    /// # Errors
    ///
    /// Returns an error if no reply arrives in time. The connection cannot be used after that, because the reply may
    /// still arrive.
    pub fn call<W: AsRef<[u8]>>(
        &mut self,
        words: &[W],
        timeout: Duration,
    ) -> Result<Reply, ReplyError> {
        let mut request = Vec::new();
        write_request(words, &mut request);
        let wire = self.0.get_mut();
        wire.socket().set_read_timeout(Some(timeout))?;
        wire.socket().set_write_timeout(Some(timeout))?;
        wire.write_all(&request)?;
        wire.flush()?;
        read_reply(&mut self.0)
    }
}

/// Appends a request, which is an array of strings.
///
/// ```
/// let mut request = Vec::new();
/// raft_kv::resp::write_request(&["GET", "a"], &mut request);
/// assert_eq!(request, b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n");
/// ```
pub fn write_request<W: AsRef<[u8]>>(words: &[W], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        let word = word.as_ref();
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// Reads one reply, in either version of the protocol. A status other than `OK` becomes a string.
///
/// ```
/// use raft_kv::resp::{Reply, read_reply};
///
/// let mut answer = &b"*2\r\n:1\r\n$-1\r\n"[..];
/// let reply = read_reply(&mut answer)?;
/// assert_eq!(reply, Reply::Array(vec![Reply::Integer(1), Reply::Null]));
/// # Ok::<(), raft_kv::resp::ReplyError>(())
/// ```
///
/// It returns the contents of a [`Reply::Typed`] without the type.
///
/// # Errors
///
/// Returns an error if the connection fails or is closed, or if the reply is invalid. The connection cannot be used
/// after that.
pub fn read_reply(reader: &mut impl BufRead) -> Result<Reply, ReplyError> {
    read(reader, 0)
}

fn read(reader: &mut impl BufRead, depth: u8) -> Result<Reply, ReplyError> {
    let mut line = Vec::new();
    let ended = || io::Error::from(ErrorKind::UnexpectedEof);
    let mut limited = reader.by_ref().take(LINE_BYTES_MAX);
    limited.read_until(b'\n', &mut line)?;
    if line.pop() != Some(b'\n') {
        return Err(ended().into());
    }
    line.pop_if(|last| *last == b'\r');
    let malformed = || ReplyError::Malformed(String::from_utf8_lossy(&line).into_owned());
    let (sign, text) = line.split_first().ok_or_else(malformed)?;
    let number = || core::str::from_utf8(text).ok()?.parse::<i64>().ok();
    let length = || number().ok_or_else(malformed);
    Ok(match sign {
        b'+' if text == b"OK" => Reply::OK,
        b'+' | b',' | b'(' => Reply::Bulk(Bytes::copy_from_slice(text)),
        b'-' => Reply::Error(String::from_utf8_lossy(text).into_owned()),
        b':' => Reply::Integer(length()?),
        b'#' => Reply::Integer(i64::from(text == b"t")),
        b'_' => Reply::Null,
        b'$' | b'=' => match u64::try_from(length()?) {
            Err(_) => Reply::Null,
            Ok(length) if length > STRING_BYTES_MAX => return Err(malformed()),
            Ok(length) => {
                // Allocate memory for received data only, not for a claimed length.
                let mut bytes = Vec::new();
                reader.by_ref().take(length + 2).read_to_end(&mut bytes)?;
                if bytes.len() as u64 != length + 2 {
                    return Err(ended().into());
                }
                bytes.truncate(bytes.len() - 2);
                // A verbatim string begins with its format, as in `txt:`.
                let start = if *sign == b'=' { bytes.len().min(4) } else { 0 };
                Reply::Bulk(Bytes::from(bytes).slice(start..))
            }
        },
        b'*' | b'~' | b'%' if depth < DEPTH_MAX => match u64::try_from(length()?) {
            Err(_) => Reply::NullArray,
            Ok(length) if *sign != b'%' => {
                let replies = (0..length).map(|_| read(reader, depth + 1));
                Reply::Array(replies.collect::<Result<_, _>>()?)
            }
            Ok(length) => {
                let mut next = || read(reader, depth + 1);
                let pairs = (0..length).map(|_| Ok((next()?, next()?)));
                Reply::Map(pairs.collect::<Result<_, ReplyError>>()?)
            }
        },
        _ => return Err(malformed()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Protocol;

    #[test]
    fn replies_decode_to_themselves_in_both_protocol_versions() {
        let reply = Reply::Array(vec![
            Reply::OK,
            Reply::Error("ERR no".to_string()),
            Reply::Integer(-7),
            Reply::text("a\r\nb"),
            Reply::Array(vec![Reply::Null]),
        ]);
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let mut bytes = Vec::new();
            reply.encode(protocol, &mut bytes);
            assert_eq!(read_reply(&mut &bytes[..]).unwrap(), reply);
            for end in 0..bytes.len() {
                let cut = read_reply(&mut &bytes[..end]);
                assert!(matches!(cut, Err(ReplyError::Io(_))), "{end}: {cut:?}");
            }
        }
    }

    #[test]
    fn malformed_and_deeply_nested_replies_are_refused() {
        let nested = "*1\r\n".repeat(100_000);
        for strange in ["hello\r\n", "$x\r\n", "$99999999999\r\n", &nested] {
            let read = read_reply(&mut strange.as_bytes());
            assert!(matches!(read, Err(ReplyError::Malformed(_))), "{read:?}");
        }
    }
}
