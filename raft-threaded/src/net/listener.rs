//! Listening sockets: binding, and accepting without blocking.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::ops::{Deref, DerefMut};

use mio::net::{TcpListener, TcpStream};
use socket2::SockRef;

use crate::error::StartError;
use crate::net::stream::non_blocking;

/// A listening socket that frees its port when it is dropped.
///
/// Closing it is not enough. A process that another thread starts has a copy of the socket until its `exec`, and a server
/// that is restarted meanwhile would find its port in use.
#[derive(Debug)]
pub struct Listener(TcpListener);

impl Listener {
    /// Accepts a connection, if one waits. The poller reports the listener again only after this
    /// has returned `None`.
    ///
    /// # Errors
    ///
    /// Those of the system, such as a lack of descriptors. The caller has to try again by itself.
    pub fn accept(&self) -> io::Result<Option<(TcpStream, SocketAddr)>> {
        non_blocking(|| self.0.accept())
    }
}

#[cfg(test)]
impl From<std::net::TcpListener> for Listener {
    fn from(listener: std::net::TcpListener) -> Self {
        Self(TcpListener::from_std(listener))
    }
}

impl Deref for Listener {
    type Target = TcpListener;

    fn deref(&self) -> &TcpListener {
        &self.0
    }
}

impl DerefMut for Listener {
    fn deref_mut(&mut self) -> &mut TcpListener {
        &mut self.0
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // On Linux, all copies stop listening. macOS refuses the call, and frees the port when the last copy is closed.
        let _ = SockRef::from(&self.0).shutdown(Shutdown::Both);
    }
}

/// Binds a listener, or returns an error that names the address and its purpose.
pub(crate) fn listen(address: SocketAddr, purpose: &'static str) -> Result<Listener, StartError> {
    TcpListener::bind(address)
        .map(Listener)
        .map_err(|error| StartError::Listen {
            address,
            purpose,
            error,
        })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::fd::AsFd;

    use super::listen;

    /// Regression: a host could not restart while another thread started a process.
    #[test]
    fn a_copy_of_a_dropped_listener_does_not_keep_its_port() {
        let listener = listen(([127, 0, 0, 1], 0).into(), "peers").unwrap();
        let address = listener.local_addr().unwrap();
        let _copy = listener.as_fd().try_clone_to_owned().unwrap();
        assert!(listen(address, "peers").is_err());
        drop(listener);
        listen(address, "peers").unwrap();
    }
}
