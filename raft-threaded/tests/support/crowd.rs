//! Connections that occupy a port.

use std::io::Write;
use std::net::TcpStream;

/// Opens connections that send these bytes, and read nothing.
pub fn crowd(port: u16, count: usize, bytes: &[u8]) -> Vec<TcpStream> {
    let connect = |_| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        // It may be evicted already.
        let _ = stream.write_all(bytes);
        stream
    };
    (0..count).map(connect).collect()
}
