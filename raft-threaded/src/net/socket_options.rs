//! Socket options of TCP connections.

use std::io;
use std::time::Duration;

use mio::net::TcpStream;

/// The idle time after which TCP keep-alive checks whether a client still exists.
const CLIENT_SILENCE: Duration = Duration::from_secs(60);
/// The interval between these checks.
const CLIENT_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum time without an acknowledgement of sent data. A client that exists but does not read ends earlier.
const CLIENT_UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(150);

/// Sets the options of a connection that a client has opened.
pub(crate) fn prepare_client(stream: &TcpStream) -> io::Result<()> {
    keep_alive(stream, CLIENT_SILENCE, CLIENT_INTERVAL)?;
    give_up(stream, CLIENT_UNACKNOWLEDGED_MAX)?;
    // Answers are written together, so waiting for more would only delay them.
    stream.set_nodelay(true)
}

/// Enables TCP keep-alive, which detects peers that disappeared without closing the connection. Probes start after
/// `silence` and are repeated at each `interval`.
pub(crate) fn keep_alive(
    stream: &TcpStream,
    silence: Duration,
    interval: Duration,
) -> io::Result<()> {
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(silence)
        .with_interval(interval);
    socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Limits how long sent data may stay unacknowledged before the connection is closed.
#[cfg(target_os = "linux")]
pub(crate) fn give_up(stream: &TcpStream, after: Duration) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_user_timeout(Some(after))
}

/// Does nothing: the limit can only be set on Linux.
#[cfg(not(target_os = "linux"))]
pub(crate) fn give_up(_: &TcpStream, _: Duration) -> io::Result<()> {
    Ok(())
}

/// Limits the data that the kernel has accepted but not sent yet. Data in flight does not count, so a long link stays full.
#[cfg(target_os = "linux")]
pub(crate) fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes)
}

/// Does nothing: `socket2` does not offer the limit here.
#[cfg(not(target_os = "linux"))]
pub(crate) fn limit_unsent(_: &TcpStream, _: u32) -> io::Result<()> {
    Ok(())
}
