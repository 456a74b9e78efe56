//! The key-value server: a node with a port for Redis clients.

use std::net::SocketAddr;

use raft_core::Identity;
use raft_threaded::net::Endpoint;
use raft_threaded::{Server, ServerOptions, ServerStatus, StartError, StopError};

use crate::port::connection::access::Access;
use crate::port::{ClientLimits, RespFront};
use crate::store::KvStore;

/// The options of a key-value server.
#[derive(Clone, Debug)]
pub struct KvOptions {
    /// The options of the node.
    pub server: ServerOptions,
    /// The address to listen on for clients.
    pub clients: SocketAddr,
    /// The maximum number of connected clients. Each needs a file descriptor; the log and the peers need some, too.
    ///
    /// `raft-kv serve` uses 10,000, or the process's limit of open files minus 512 if that is lower.
    pub clients_max: usize,
    /// The access rules for clients.
    pub access: Access,
}

impl KvOptions {
    /// Checks that neither port admits strangers, as the start does.
    ///
    /// # Errors
    ///
    /// If a port beyond loopback is unprotected and its network is not trusted, or if a password is
    /// the secret.
    pub fn check_ports(&self) -> Result<(), StartError> {
        self.server.check_ports(&self.endpoint())
    }

    fn endpoint(&self) -> Endpoint {
        Endpoint {
            address: self.clients,
            password: self.access.password.clone(),
            trusts_network: self.access.trusts_network,
        }
    }
}

/// A running node of a replicated key-value store.
#[derive(Debug)]
pub struct KvServer {
    server: Server<KvStore>,
}

impl KvServer {
    /// Starts the server. It accepts commands immediately, and executes them once there is a leader.
    /// It refuses scripts; see [`ClientLimits::scripts`].
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Server::start`] and [`KvOptions::check_ports`], or an error if the
    /// client address is in use.
    pub fn start(options: KvOptions) -> Result<Self, StartError> {
        Self::start_with(options, &ClientLimits::default())
    }

    /// Does the same with other limits for clients.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Self::start`].
    pub fn start_with(options: KvOptions, limits: &ClientLimits) -> Result<Self, StartError> {
        options.check_ports()?;
        let listener = options.endpoint().listen()?;
        let server = options.server;
        let access = options.access;
        let of_node = (server.node.request_timeout, server.log.segment_bytes);
        let front = RespFront::new(listener, access, options.clients_max, limits, of_node);
        let server = Server::start_with_front(server, KvStore::default(), front)?;
        Ok(Self { server })
    }

    /// Returns the identity of the node, as stored in its data folder.
    #[must_use]
    pub const fn identity(&self) -> Identity {
        self.server.identity()
    }

    /// Returns a function that stops the server, as [`Server::stopper`] does.
    pub fn stopper(&self) -> Box<dyn Fn() + Send> {
        self.server.stopper()
    }

    /// Returns the status of the server, or `None` once it has stopped.
    #[must_use]
    pub fn status(&self) -> Option<ServerStatus> {
        self.server.status()
    }

    /// Waits until the server stops, by its stopper or because of an error.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped the server.
    pub fn wait(&self) -> Result<(), StopError> {
        self.server.wait()
    }
}
