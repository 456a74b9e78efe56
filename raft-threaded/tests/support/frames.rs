//! The first frame of a connection between peers, for proxies.

use std::io::{self, Read};
use std::net::TcpStream;

/// Length and checksum at the beginning of the first frame.
pub const HEADER_BYTES: usize = 8;
/// Fields before the first message of a connection: magic, version in two parts, codec.
pub const PREFIX_BYTES: usize = 13;

/// Reads the first frame of a connection, with its header.
pub fn first_frame(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; HEADER_BYTES];
    from.read_exact(&mut frame)?;
    let length = u32::from_le_bytes([frame[0], frame[1], frame[2], frame[3]]);
    frame.resize(HEADER_BYTES + length as usize, 0);
    from.read_exact(&mut frame[HEADER_BYTES..])?;
    Ok(frame)
}
