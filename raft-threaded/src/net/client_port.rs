//! The parts of a port for clients: who may connect, and the encryption of their connections.

use std::io;
use std::net::SocketAddr;

use mio::net::TcpStream;

use crate::error::StartError;
use crate::net::listener::{Listener, listen};
use crate::net::password::Password;
use crate::net::security::{Security, check_client_port};
use crate::net::socket_options::prepare_client;
use crate::net::stream::Stream;

/// The address of a port for clients, and whom it admits.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The address to listen on.
    pub address: SocketAddr,
    /// The password that clients must send. The protocol has to ask for it, and to check it with
    /// [`Password::is`]. When [`Password::changes`] grows, it should end the connections whose
    /// password was removed.
    ///
    /// Default: none. Beyond loopback, the port then needs `trusts_network`.
    pub password: Option<Password>,
    /// Allows a port beyond loopback without a password. Every machine that reaches it can then read
    /// and write.
    ///
    /// Default: false.
    pub trusts_network: bool,
}

impl Endpoint {
    /// Creates an endpoint without a password.
    #[must_use]
    pub const fn new(address: SocketAddr) -> Self {
        Self {
            address,
            password: None,
            trusts_network: false,
        }
    }

    /// Binds the address.
    ///
    /// # Errors
    ///
    /// If the address is in use, or the port would admit strangers.
    pub fn listen(&self) -> Result<Listener, StartError> {
        check_client_port(self.address, self.password.as_ref(), self.trusts_network)?;
        listen(self.address, "clients")
    }
}

/// Prepares the connections of clients, with the certificates of a server if it has any.
/// [`Front::start`](crate::front::Front::start) gets that of its server.
#[derive(Clone, Debug)]
pub struct Acceptor(pub(crate) Security);

impl Acceptor {
    /// Creates one that never encrypts, whatever the options of the server say.
    #[must_use]
    pub fn without_tls() -> Self {
        Self(Security::default())
    }

    /// Returns whether connections use TLS.
    #[must_use]
    pub const fn encrypts(&self) -> bool {
        self.0.keys.is_some()
    }

    /// Turns on `TCP_NODELAY` and keepalive for a new connection, and wraps it. Reads and writes
    /// then drive the TLS handshake, if there is one.
    ///
    /// # Errors
    ///
    /// If the system refuses an option.
    pub fn accept(&self, socket: TcpStream) -> io::Result<Stream<TcpStream>> {
        prepare_client(&socket)?;
        self.0.accept_client(socket)
    }
}
