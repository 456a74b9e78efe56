//! Connections with or without TLS, over blocking and non-blocking sockets.

use std::fmt;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use raft_core::NodeId;
use raft_core::collections::VecMap;

use crate::base::mutex::lock;
use crate::net::tls::{Keys, Session};
use crate::types::status::CertificateStatus;

/// The TLS keys for connections; none by default.
#[derive(Clone, Default)]
pub(crate) struct Security {
    keys: Option<Arc<Keys>>,
    /// The latest address of each peer.
    peers: Arc<Mutex<VecMap<NodeId, SocketAddr>>>,
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.keys.is_some() { "Tls" } else { "None" };
        f.write_str(kind)
    }
}

#[cfg(feature = "tls")]
impl From<Keys> for Security {
    fn from(keys: Keys) -> Self {
        Self {
            keys: Some(Arc::new(keys)),
            peers: Arc::default(),
        }
    }
}

impl Security {
    pub(crate) const fn encrypts(&self) -> bool {
        self.keys.is_some()
    }

    /// Returns the status of the certificates, if there are any.
    pub(crate) fn certificates(&self) -> Option<CertificateStatus> {
        self.keys.as_deref().map(Keys::status)
    }

    fn wrap<S>(
        &self,
        socket: S,
        session: impl FnOnce(&Keys) -> io::Result<Session>,
    ) -> io::Result<Stream<S>> {
        let session = self.keys.as_deref().map(session).transpose()?;
        Ok(Stream { socket, session })
    }

    /// Returns the latest address of each peer.
    pub(crate) fn peers(&self) -> Vec<SocketAddr> {
        lock(&self.peers).values().copied().collect()
    }

    /// Forgets the address of a peer, because its name no longer has it.
    pub(crate) fn forget_peer(&self, node: NodeId) {
        lock(&self.peers).remove(&node);
    }

    /// Wraps a connection to a node, which must authenticate as `node`.
    pub(crate) fn dial<S>(
        &self,
        socket: S,
        node: NodeId,
        address: SocketAddr,
    ) -> io::Result<Stream<S>> {
        lock(&self.peers).insert(node, address);
        self.wrap(socket, |keys| keys.dial(node))
    }

    /// Wraps a connection to an unknown node, which must authenticate as any node.
    pub(crate) fn inquire<S>(&self, socket: S) -> io::Result<Stream<S>> {
        self.wrap(socket, Keys::inquire)
    }

    /// Wraps a connection from a peer, which must authenticate as a node.
    pub(crate) fn accept_peer<S>(&self, socket: S) -> io::Result<Stream<S>> {
        self.wrap(socket, Keys::accept_peer)
    }

    /// Wraps a connection from a client, which need not authenticate.
    pub(crate) fn accept_client<S>(&self, socket: S) -> io::Result<Stream<S>> {
        self.wrap(socket, Keys::accept_client)
    }
}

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
pub(crate) struct Stream<S> {
    socket: S,
    session: Option<Session>,
}

impl<S> Stream<S> {
    pub(crate) const fn new(socket: S, session: Option<Session>) -> Self {
        Self { socket, session }
    }

    /// Replaces the socket by another form of it.
    pub(crate) fn map<T>(self, change: impl FnOnce(S) -> io::Result<T>) -> io::Result<Stream<T>> {
        let socket = change(self.socket)?;
        let session = self.session;
        Ok(Stream { socket, session })
    }

    pub(crate) const fn socket(&self) -> &S {
        &self.socket
    }

    pub(crate) const fn socket_mut(&mut self) -> &mut S {
        &mut self.socket
    }

    /// Returns whether the connection uses TLS. If so, a short read does not mean that the socket is drained.
    pub(crate) const fn is_encrypted(&self) -> bool {
        self.session.is_some()
    }

    /// Returns whether the remote end turned out not to use TLS, although this end does.
    pub(crate) fn found_plain_data(&self) -> bool {
        self.session.as_ref().is_some_and(Session::found_plain_data)
    }

    /// Returns whether the remote end refused the connection, usually because of the certificate of this end.
    pub(crate) fn was_refused(&self) -> bool {
        self.session.as_ref().is_some_and(Session::was_refused)
    }

    /// Returns whether the TLS handshake is in progress.
    pub(crate) fn is_shaking_hands(&self) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(Session::is_shaking_hands)
    }

    /// Returns whether written data still waits for the socket.
    pub(crate) fn has_unsent(&self) -> bool {
        self.session.as_ref().is_some_and(Session::has_unsent)
    }

    /// Checks that the certificate of the remote end belongs to `node`. Always succeeds without TLS.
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
    pub(crate) fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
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
    pub(crate) fn say_goodbye(&mut self) {
        if let Some(session) = &mut self.session {
            session.say_goodbye();
            let _ = self.flush();
        }
    }
}
