//! Blocking connections from clients to servers, by name and with optional encryption.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use crate::address::parse_address;
use crate::net::dns::{Names, TimeLimit};
use crate::net::stream::Stream;
use crate::net::tls::client_session;

/// Connects to the first address of a name that accepts a connection.
///
/// # Errors
///
/// If none accepts one in time. `timeout` applies to all addresses together, and the first lookup of
/// a name may take longer.
pub fn dial_plain(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    Names::of_system().reach(&parsed(address)?, timeout.into(), |address, timeout| {
        open(&address, timeout)
    })
}

/// Connects to a server. With `ca`, a file of certificates, the server must present a certificate that is signed by one
/// of them and valid for its host name; at a loopback address, that of any node is valid. If the name has several addresses,
/// one of them has to be right.
///
/// # Errors
///
/// If no connection is made in time, or the file or the certificate is invalid.
pub fn dial(address: &str, ca: Option<&Path>, timeout: TimeLimit) -> io::Result<Stream<TcpStream>> {
    let address = parsed(address)?;
    let ca = ca.map(Path::to_path_buf);
    let name = host(&address).to_string();
    Names::of_system().reach(&address, timeout, move |address, timeout| {
        let session = ca.as_deref().map(|ca| client_session(ca, &name));
        let session = session.transpose()?;
        let socket = open(&address, timeout)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let mut stream = Stream::new(socket, session);
        // Complete the handshake first, so that its errors cannot be mistaken for a lost request.
        stream.shake_hands()?;
        io::Result::Ok(stream)
    })
}

fn open(address: &SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(address, timeout)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn parsed(address: &str) -> io::Result<String> {
    parse_address(address).map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))
}

/// Returns the host of an address, without the port.
fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    // The names in certificates have no trailing dot.
    host.trim_start_matches('[').trim_end_matches([']', '.'])
}

#[cfg(test)]
mod tests {
    use super::host;

    #[test]
    fn the_host_of_an_address_excludes_the_port() {
        assert_eq!(host("db1.example:6379"), "db1.example");
        assert_eq!(host("db1.example.:6379"), "db1.example");
        assert_eq!(host("127.0.0.1:6379"), "127.0.0.1");
        assert_eq!(host("[::1]:6379"), "::1");
    }
}
