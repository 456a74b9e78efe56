//! Who may connect: the rule for ports, and the protection of connections between nodes.
//!
//! Invariants: nothing beyond loopback is open to strangers, unless the network was declared trusted.
//! A node dials in exactly one way, so a failed handshake never leads to a weaker one.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};

use raft_core::NodeId;
use raft_core::collections::VecMap;
use raft_core::remote::internal::is_tls;
use tracing::warn;

use crate::error::StartError;
use crate::error::advice::Advised;
use crate::mutex::lock;
use crate::net::password::Password;
use crate::net::stream::Stream;
use crate::net::tls::{Keys, Secret, SecretKey, SecretRound, TlsOptions, TlsSession};
use crate::status::CertificateStatus;

/// The options of a server or host that concern its peers.
#[derive(Clone, Copy)]
pub(crate) struct Credentials<'a> {
    pub(crate) tls: Option<&'a TlsOptions>,
    pub(crate) secret: Option<&'a Secret>,
    pub(crate) trusts_network: bool,
}

/// The protection of the connections of a node; none by default.
#[derive(Clone, Default)]
pub(crate) struct Security {
    /// The certificates for client ports.
    pub(super) keys: Option<Arc<Keys>>,
    /// The only protection of connections with peers, or the old one during a change.
    protection: Protection,
    secret: Option<Secret>,
    trusts_network: bool,
    /// The latest address of each peer.
    peers: Arc<Mutex<VecMap<NodeId, SocketAddr>>>,
}

/// The way in which two nodes authenticate each other.
#[derive(Clone, Default)]
pub(crate) enum Protection {
    #[default]
    Plain,
    Certificates(Arc<Keys>),
    Secret(Arc<SecretKey>),
}

impl<'a> Credentials<'a> {
    pub(crate) const fn plain(trusts_network: bool) -> Self {
        Self {
            tls: None,
            secret: None,
            trusts_network,
        }
    }

    /// Returns the secret for peers, or the old one during a change. If there is none, they use the
    /// certificates or plain connections.
    fn established_key(self) -> Option<&'a Arc<SecretKey>> {
        let secret = self.secret?;
        match secret.round {
            SecretRound::Accept | SecretRound::Dial => secret.old.as_ref(),
            SecretRound::Require => Some(&secret.key),
        }
    }

    /// Refuses a port for peers that would admit strangers.
    pub(crate) fn check_peer_port(self, address: SocketAddr) -> Result<(), StartError> {
        let is_protected = self.established_key().is_some() || self.tls.is_some();
        if is_protected || is_loopback(address) || self.trusts_network {
            return Ok(());
        }
        Err(StartError::OpenPeerPort { address })
    }

    /// Loads the certificates for a node that reaches its peers by TCP. Only they need its id.
    pub(crate) fn load(
        self,
        node: impl FnOnce() -> Result<NodeId, StartError>,
    ) -> Result<Security, StartError> {
        let key = self.established_key();
        let certifies_node = key.is_none() && self.tls.is_some();
        let keys = self.keys(certifies_node.then(node).transpose()?)?;
        let protection = match (key, &keys) {
            (Some(key), _) => Protection::Secret(Arc::clone(key)),
            (None, Some(keys)) => Protection::Certificates(Arc::clone(keys)),
            (None, None) => Protection::Plain,
        };
        let security = Security {
            keys,
            protection,
            secret: self.secret.cloned(),
            trusts_network: self.trusts_network,
            peers: Arc::default(),
        };
        if security.new_secret().is_some() {
            warn!(
                round = security.secret_round(),
                "peers without the new secret are accepted until the round that requires it"
            );
        }
        Ok(security)
    }

    /// Loads the certificates for the client ports of a node with a custom transport.
    pub(crate) fn load_for_clients(self) -> Result<Security, StartError> {
        if self.secret.is_some() {
            return Err(StartError::SecretWithTransport);
        }
        Ok(Security {
            keys: self.keys(None)?,
            ..Security::default()
        })
    }

    fn keys(self, node: Option<NodeId>) -> Result<Option<Arc<Keys>>, StartError> {
        let keys = self.tls.map(|tls| tls.keys(node)).transpose()?;
        Ok(keys.map(Arc::new))
    }
}

/// Refuses a port for clients that would admit strangers. Certificates do not help: they
/// authenticate only the server.
pub(crate) fn check_client_port(
    address: SocketAddr,
    password: Option<&Password>,
    trusts_network: bool,
) -> Result<(), StartError> {
    if password.is_some() || is_loopback(address) || trusts_network {
        return Ok(());
    }
    Err(StartError::OpenClientPort { address })
}

/// Refuses a password with which a client could act as a node, now and after changes of its file.
pub(crate) fn check_password(
    password: Option<&Password>,
    secret: Option<&Secret>,
) -> Result<(), StartError> {
    if let (Some(password), Some(secret)) = (password, secret)
        && !secret.texts().all(|text| password.exclude(text))
    {
        return Err(StartError::SecretIsPassword);
    }
    Ok(())
}

const fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Security").finish_non_exhaustive()
    }
}

impl Security {
    pub(crate) const fn accepts_plain_peers(&self) -> bool {
        matches!(self.protection, Protection::Plain)
    }

    pub(crate) const fn secret(&self) -> Option<&Secret> {
        self.secret.as_ref()
    }

    /// Returns the name of the round, if the node has a secret.
    pub(crate) fn secret_round(&self) -> Option<&'static str> {
        self.secret().map(|secret| match secret.round {
            SecretRound::Accept => "accept",
            SecretRound::Dial => "dial",
            SecretRound::Require => "require",
        })
    }

    /// Returns the status of the certificates, if there are any.
    pub(crate) fn certificates(&self) -> Option<CertificateStatus> {
        self.keys.as_deref().map(Keys::status)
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
        let session = self.session_with(address, |keys| keys.dial(node))?;
        Ok(Stream::new(socket, session))
    }

    /// Wraps a connection to an unknown node, which must authenticate as any node.
    pub(crate) fn inquire(&self, socket: TcpStream) -> io::Result<Stream<TcpStream>> {
        let session = self.session_with(socket.peer_addr()?, Keys::inquire)?;
        Ok(Stream::new(socket, session))
    }

    /// Returns the protection for a connection from a peer that begins with these bytes; `None` if
    /// there are too few to tell.
    pub(crate) fn protection_for(&self, first: &[u8]) -> Option<Protection> {
        let Some(new) = self.new_secret() else {
            return Some(self.protection.clone());
        };
        // A dialer with a third secret is told so by the handshake.
        let is_new = new.key.is_asked_for(first)? || (self.accepts_plain_peers() && is_tls(first));
        if is_new {
            Some(Protection::Secret(Arc::clone(&new.key)))
        } else {
            Some(self.protection.clone())
        }
    }

    /// Wraps a connection from a client, which need not authenticate.
    pub(crate) fn accept_client<S>(&self, socket: S) -> io::Result<Stream<S>> {
        let session = self.keys.as_deref().map(Keys::accept_client).transpose()?;
        Ok(Stream::new(socket, session))
    }

    /// Returns the secret that is being introduced, if any.
    fn new_secret(&self) -> Option<&Secret> {
        self.secret()
            .filter(|secret| secret.round != SecretRound::Require)
    }

    fn session_with(
        &self,
        address: SocketAddr,
        certified: impl FnOnce(&Keys) -> io::Result<TlsSession>,
    ) -> io::Result<Option<TlsSession>> {
        if let Some(new) = self.new_secret()
            && new.round == SecretRound::Dial
        {
            return new.key.dial().map(Some);
        }
        // A connection to the unspecified address reaches this machine.
        let is_here = is_loopback(address) || address.ip().is_unspecified();
        match &self.protection {
            Protection::Secret(key) => key.dial().map(Some),
            Protection::Certificates(keys) => certified(keys).map(Some),
            Protection::Plain if is_here || self.trusts_network => Ok(None),
            // A node that listens on loopback can still be given the address of another machine.
            Protection::Plain => Err(io::Error::new(
                ErrorKind::PermissionDenied,
                format!(
                    "any machine at {address} would get the data: give all nodes the same secret \
                     ({}), or declare the network trusted ({})",
                    Advised::Secret,
                    Advised::TrustNetwork
                ),
            )),
        }
    }
}

impl Protection {
    /// Returns the session for a connection from a peer, if it needs one.
    pub(crate) fn accept(&self) -> io::Result<Option<TlsSession>> {
        match self {
            Self::Plain => Ok(None),
            Self::Certificates(keys) => keys.accept_peer().map(Some),
            Self::Secret(key) => key.accept().map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a node that listened on loopback sent its log to whoever had a peer's address.
    #[test]
    fn plain_connections_leave_this_machine_only_in_a_trusted_network() {
        let dials = |trusts_network, address: &str| {
            let security = Credentials::plain(trusts_network).load(|| Ok(NodeId(1)));
            let address = address.parse().unwrap();
            security.unwrap().dial((), NodeId(2), address).is_ok()
        };
        for here in [
            "127.0.0.1:1",
            "127.1.2.3:1",
            "[::1]:1",
            "[::ffff:127.0.0.1]:1",
        ] {
            assert!(dials(false, here), "{here}");
        }
        for there in ["192.0.2.1:1", "[2001:db8::1]:1", "[::ffff:192.0.2.1]:1"] {
            assert!(!dials(false, there) && dials(true, there), "{there}");
        }
    }
}
