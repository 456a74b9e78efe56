//! A non-blocking connection and its readiness, for ports and clients.
//!
//! This code runs on the thread of the port or client that owns the socket. A link is one connection, as the sans-IO port or client
//! numbers it.

use std::collections::BTreeMap;
use std::io::{self, Write};

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use raft_core::remote::LinkId;

use crate::net::stream::{Stream, non_blocking};

/// The most bytes that are read from a connection before others get their turn.
pub(super) const READ_BYTES: usize = 64 << 10;
/// The number of tokens for links. The token of a link is its number modulo this, which matters only with 32 bits.
const LINK_TOKENS: usize = usize::MAX - 2;
pub(super) const LISTENER: Token = Token(LINK_TOKENS);
pub(super) const WAKER: Token = Token(LINK_TOKENS + 1);

/// A connection in a poller. The poller reports only changes, so the socket counts as ready until a call would block.
#[derive(Debug)]
pub(super) struct Socket {
    stream: Stream<TcpStream>,
    pub(super) is_readable: bool,
    is_writable: bool,
    /// Whether to close the sending side once TLS has written everything.
    pub(super) is_finishing: bool,
}

/// Returns the links that have the token of an event, up to the newest open one. With 32 bits there can be several. The event then
/// counts for all of them, which costs the others only a call that would block.
pub(super) fn links_of<T>(
    event: &Event,
    open: &BTreeMap<LinkId, T>,
) -> impl Iterator<Item = LinkId> + use<T> {
    let newest = open.last_key_value().map_or(0, |(link, _)| link.0);
    links_with(event.token(), LINK_TOKENS, LinkId(newest))
}

/// Returns the token of a link, if there are so many tokens.
fn token_of(link: LinkId, tokens: usize) -> Token {
    Token(usize::try_from(link.0 % tokens as u64).expect("a remainder is below its divisor"))
}

/// Returns the links up to `newest` that have a token, if there are so many tokens.
fn links_with(token: Token, tokens: usize, newest: LinkId) -> impl Iterator<Item = LinkId> {
    (token.0 as u64..=newest.0).step_by(tokens).map(LinkId)
}

impl Socket {
    /// Registers a connection with the poller, under the token of its link.
    pub(super) fn new(
        mut stream: Stream<TcpStream>,
        registry: &Registry,
        link: LinkId,
    ) -> io::Result<Self> {
        registry.register(
            stream.socket_mut(),
            token_of(link, LINK_TOKENS),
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

#[cfg(test)]
mod tests {
    use super::*;

    /// With 32 bits, a client or port could open no connection once the numbers of its links had passed the largest token.
    #[test]
    fn a_link_is_found_after_the_tokens_have_wrapped() {
        const TOKENS: usize = u32::MAX as usize - 2;
        let newest = LinkId(2 * TOKENS as u64 + 9);
        for link in [1, TOKENS as u64 - 1, TOKENS as u64, 1 << 32, newest.0].map(LinkId) {
            let token = token_of(link, TOKENS);
            assert!(token.0 < TOKENS);
            let found = Vec::from_iter(links_with(token, TOKENS, newest));
            assert!(found.contains(&link) && found.len() <= 3, "{found:?}");
        }
    }
}
