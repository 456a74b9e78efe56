//! Listening sockets: binding, and accepting without blocking.

use std::io;
use std::net::SocketAddr;

use mio::net::{TcpListener, TcpStream};

use crate::net::stream::non_blocking;
use crate::types::error::StartError;

/// Binds a listener, or returns an error that names the address and its purpose.
pub(crate) fn listen(
    address: SocketAddr,
    purpose: &'static str,
) -> Result<TcpListener, StartError> {
    TcpListener::bind(address).map_err(|error| StartError::Listen {
        address,
        purpose,
        error,
    })
}

/// Accepts a connection, if one waits. The poller reports the listener again only after this has returned `None`, so
/// the caller has to retry after an error.
pub(crate) fn accept(listener: &TcpListener) -> io::Result<Option<(TcpStream, SocketAddr)>> {
    non_blocking(|| listener.accept())
}
