//! Connections with or without TLS, over blocking and non-blocking sockets.

use std::io::{self, ErrorKind, IoSlice, Read, Write};

use raft_core::NodeId;

use crate::net::tls::TlsSession;

/// Performs an operation on a non-blocking socket, again if a signal interrupts it. Returns `None` if it would block.
pub(crate) fn non_blocking<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<Option<T>> {
    loop {
        match call() {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
            result => return result.map(Some),
        }
    }
}

/// A socket, and its TLS session if it has one.
#[derive(Debug)]
pub struct Stream<S> {
    socket: S,
    session: Option<TlsSession>,
}

impl<S> Stream<S> {
    pub(crate) const fn new(socket: S, session: Option<TlsSession>) -> Self {
        Self { socket, session }
    }

    /// Sets the session of a connection from which nothing has been read yet.
    pub(crate) fn begin(&mut self, session: Option<TlsSession>) {
        self.session = session;
    }

    /// Replaces the socket by another form of it.
    pub(crate) fn map<T>(self, change: impl FnOnce(S) -> io::Result<T>) -> io::Result<Stream<T>> {
        let socket = change(self.socket)?;
        let session = self.session;
        Ok(Stream { socket, session })
    }

    /// Returns the socket. Reading or writing it would bypass TLS.
    pub const fn socket(&self) -> &S {
        &self.socket
    }

    /// Returns the socket, to register it with a poller.
    pub const fn socket_mut(&mut self) -> &mut S {
        &mut self.socket
    }

    /// Returns whether the connection uses TLS. If so, a short read does not mean that the socket is drained.
    pub const fn is_encrypted(&self) -> bool {
        self.session.is_some()
    }

    /// Returns whether the remote end has to prove the secret of the cluster.
    pub(crate) fn needs_secret(&self) -> bool {
        self.session.as_ref().is_some_and(TlsSession::needs_secret)
    }

    /// Returns whether the remote end turned out not to use TLS, although this end does.
    pub fn found_plain_data(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(TlsSession::found_plain_data)
    }

    /// Returns whether the remote end refused the connection, usually because of the certificate of this end.
    pub(crate) fn was_refused(&self) -> bool {
        self.session.as_ref().is_some_and(TlsSession::was_refused)
    }

    /// Returns whether the TLS handshake is in progress.
    pub fn is_shaking_hands(&self) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(TlsSession::is_shaking_hands)
    }

    /// Returns whether written data still waits for the socket.
    pub fn has_unsent(&self) -> bool {
        self.session.as_ref().is_some_and(TlsSession::has_unsent)
    }

    /// Checks that the certificate of the remote end belongs to `node`. Always succeeds without certificates.
    pub(crate) fn check_node(&self, node: NodeId) -> io::Result<()> {
        match &self.session {
            Some(session) => session.check_node(node),
            None => Ok(()),
        }
    }
}

impl<S: Read + Write> Read for Stream<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.session {
            Some(session) => session.read(&mut self.socket, buffer),
            None => self.socket.read(buffer),
        }
    }
}

impl<S: Write> Write for Stream<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.session {
            Some(session) => session.write(&mut self.socket, &[IoSlice::new(bytes)]),
            None => self.socket.write(bytes),
        }
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.session {
            Some(session) => session.write(&mut self.socket, parts),
            None => self.socket.write_vectored(parts),
        }
    }

    /// Sends buffered data. After `WouldBlock`, flush again when the socket is writable.
    fn flush(&mut self) -> io::Result<()> {
        match &mut self.session {
            Some(session) => session.send(&mut self.socket),
            None => self.socket.flush(),
        }
    }
}

impl<S: Read + Write> Stream<S> {
    /// Reads once from a non-blocking socket. Returns `None` if nothing has arrived, and zero at the end of the stream.
    ///
    /// # Errors
    ///
    /// Those of the socket and of TLS.
    pub fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        non_blocking(|| self.read(buffer))
    }

    /// Completes the TLS handshake on a blocking socket.
    pub(crate) fn shake_hands(&mut self) -> io::Result<()> {
        match &mut self.session {
            Some(session) => session.shake_hands(&mut self.socket),
            None => Ok(()),
        }
    }
}

impl<S> Stream<S>
where
    Self: Write,
{
    /// Sends `close_notify`, so that the remote end can tell a regular end from a truncated stream.
    pub fn say_goodbye(&mut self) {
        if let Some(session) = &mut self.session {
            session.say_goodbye();
            let _ = self.flush();
        }
    }
}
