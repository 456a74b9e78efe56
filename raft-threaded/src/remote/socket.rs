//! A non-blocking connection and its readiness, for ports and clients.
//!
//! This code runs on the thread of the port or client that owns the socket. A link is one connection, as the sans-IO port or client
//! numbers it.

use std::io::{self, Write};

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use raft_core::remote::LinkId;

use crate::net::stream::{Stream, non_blocking};

/// The most bytes that are read from a connection before others get their turn.
pub(super) const READ_BYTES: usize = 64 << 10;
/// Links have their numbers as tokens, which never get so high with 64 bits.
pub(super) const WAKER: Token = Token(usize::MAX - 1);

/// A connection in a poller. The poller reports only changes, so the socket counts as ready until a call would block.
#[derive(Debug)]
pub(super) struct Socket {
    stream: Stream<TcpStream>,
    pub(super) is_readable: bool,
    is_writable: bool,
    /// Whether to close the sending side once TLS has written everything.
    pub(super) is_finishing: bool,
}

/// Returns the link whose socket has caused an event.
pub(super) fn link_of(event: &Event) -> LinkId {
    LinkId(event.token().0 as u64)
}

impl Socket {
    /// Registers a connection with the poller, under the number of its link.
    pub(super) fn new(
        mut stream: Stream<TcpStream>,
        registry: &Registry,
        link: LinkId,
    ) -> io::Result<Self> {
        let token = Token(usize::try_from(link.0).map_err(io::Error::other)?);
        registry.register(
            stream.socket_mut(),
            token,
            Interest::READABLE | Interest::WRITABLE,
        )?;
        // Data may have arrived before the registration.
        Ok(Self {
            stream,
            is_readable: true,
            is_writable: true,
            is_finishing: false,
        })
    }

    /// Notes the readiness that the poller reports. An error or the end counts as ready, so that the next call finds it.
    pub(super) fn on_ready(&mut self, event: &Event) {
        self.is_readable |= event.is_readable() || event.is_read_closed() || event.is_error();
        self.is_writable |= event.is_writable() || event.is_error();
    }

    /// Reads once. Returns `None` if nothing has arrived or the buffer is empty, and zero at the end of the stream. `InvalidData`
    /// means that TLS has failed.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        if !self.is_readable || buffer.is_empty() {
            return Ok(None);
        }
        let count = self.stream.try_read(buffer)?;
        self.is_readable = count.is_some();
        Ok(count)
    }

    /// Writes until all is sent or the socket is full. Returns how many of the bytes were taken; zero is no error, and means that
    /// there were none or that the socket is full. Even without bytes, it sends those that TLS still holds, and closes the sending
    /// side if the socket is finishing and TLS has nothing left.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut written = 0;
        while self.is_writable && (written < bytes.len() || self.stream.has_unsent()) {
            let count = match &bytes[written..] {
                // All bytes were taken, and TLS still holds some of them.
                [] => non_blocking(|| self.stream.flush().map(|()| 0))?,
                rest => non_blocking(|| self.stream.write(rest))?,
            };
            self.is_writable = count.is_some();
            written += count.unwrap_or(0);
        }
        if !self.stream.has_unsent() && core::mem::take(&mut self.is_finishing) {
            self.stream.say_goodbye();
            // The remote end may have closed the connection already.
            let _ = self.stream.socket().shutdown(std::net::Shutdown::Write);
        }
        Ok(written)
    }

    /// Writes a few bytes without encryption, for a client that does not use it. The connection is closed next, so errors are ignored.
    pub(super) fn write_plain(&mut self, bytes: &[u8]) {
        let _ = self.stream.socket_mut().write(bytes);
    }

    pub(super) fn close(mut self, registry: &Registry) {
        let _ = registry.deregister(self.stream.socket_mut());
    }
}
