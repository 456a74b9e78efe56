//! A blocking client connection.

use std::io::{self, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use crate::net::dial::{dial, dial_plain};
use crate::net::dns::TimeLimit;
use crate::net::stream::Stream;

use super::{Reply, ReplyError, read_reply, write_request};

/// A blocking connection to a server that speaks RESP, with optional encryption.
///
/// ```no_run
/// use std::time::Duration;
/// use raft_threaded::resp::{Link, Reply};
///
/// let patience = Duration::from_secs(3);
/// let mut link = Link::connect("127.0.0.1:6379", None, patience)?;
/// assert_eq!(link.call(&["PING"], patience)?, Reply::text("PONG"));
/// # Ok::<(), raft_threaded::resp::ReplyError>(())
/// ```
#[derive(Debug)]
pub struct Link(BufReader<Stream<TcpStream>>);

/// Connects to the first address of a host name that accepts a connection.
///
/// # Errors
///
/// Returns an error if none accepts one in time. `patience` applies to all addresses together. The first lookup of a name
/// may take longer. If the name server does not answer later, the last known addresses are used.
pub fn connect(address: &str, patience: Duration) -> io::Result<TcpStream> {
    dial_plain(address, patience)
}

impl Link {
    /// Connects to a server. With `ca`, a file of certificates, the server must present a certificate that is signed by
    /// one of them and valid for its host name; at a loopback address, that of any node is valid. If the name has several
    /// addresses, one of them has to be right. `patience` applies to all of them together.
    ///
    /// # Errors
    ///
    /// Returns an error if the connection fails or times out, the server's certificate is invalid, or the file is
    /// invalid.
    pub fn connect(address: &str, ca: Option<&Path>, patience: Duration) -> io::Result<Self> {
        Self::connect_within(address, ca, patience.into())
    }

    /// Connects like [`Link::connect`], with another limit for the lookup of the name.
    pub(crate) fn connect_within(
        address: &str,
        ca: Option<&Path>,
        patience: TimeLimit,
    ) -> io::Result<Self> {
        let wire = dial(address, ca, patience)?;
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
        patience: Duration,
    ) -> Result<Reply, ReplyError> {
        let mut request = Vec::new();
        write_request(words, &mut request);
        self.exchange(&request, patience)
    }

    /// Sends an encoded request and waits for its reply.
    pub(crate) fn exchange(
        &mut self,
        request: &[u8],
        patience: Duration,
    ) -> Result<Reply, ReplyError> {
        let wire = self.0.get_mut();
        wire.socket().set_read_timeout(Some(patience))?;
        wire.socket().set_write_timeout(Some(patience))?;
        wire.write_all(request)?;
        wire.flush()?;
        read_reply(&mut self.0)
    }
}
