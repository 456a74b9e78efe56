//! Blocking connections from clients to servers, by name and with optional encryption.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use crate::net::dns::{Names, Patience};
use crate::net::stream::Wire;
use crate::net::tls::client_session;
use crate::types::address::parse_address;

/// Connects to the first address of a name that accepts a connection.
pub(crate) fn dial_plain(address: &str, patience: Duration) -> io::Result<TcpStream> {
    Names::of_system().reach(&parsed(address)?, patience.into(), |address, patience| {
        open(&address, patience)
    })
}

/// Connects to a server. With `ca`, a file of certificates, the server must present a certificate that is signed by one
/// of them and valid for its host name; at a loopback address, that of any node is valid. If the name has several addresses,
/// one of them has to be right.
pub(crate) fn dial(
    address: &str,
    ca: Option<&Path>,
    patience: Patience,
) -> io::Result<Wire<TcpStream>> {
    let address = parsed(address)?;
    let (ca, name) = (ca.map(Path::to_path_buf), host(&address).to_string());
    Names::of_system().reach(&address, patience, move |address, patience| {
        let session = ca.as_deref().map(|ca| client_session(ca, &name));
        let session = session.transpose()?;
        let stream = open(&address, patience)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))?;
        let mut wire = Wire::new(stream, session);
        // Complete the handshake first, so that its errors cannot be mistaken for a lost request.
        wire.shake_hands()?;
        io::Result::Ok(wire)
    })
}

fn open(address: &SocketAddr, patience: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(address, patience)?;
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
