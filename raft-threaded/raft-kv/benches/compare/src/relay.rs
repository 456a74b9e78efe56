//! A TCP relay that delays all data, as a network between the nodes would.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::channel;
use std::thread::{Builder, sleep};
use std::time::Duration;

use crate::clock::now;
use crate::systems::free_port;

/// Returns a port whose connections lead to `port`, with this delay in each direction. Without a delay, that is `port`.
///
/// The relay listens until this program ends.
///
/// # Errors
///
/// The port cannot be opened, or no thread can be started.
pub(crate) fn to(port: u16, delay: Duration) -> io::Result<u16> {
    if delay.is_zero() {
        return Ok(port);
    }
    let own = free_port();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, own))?;
    spawn(move || {
        for dialer in listener.incoming().flatten() {
            // The node may not have started yet. The dialer tries again.
            let _ = connect(dialer, port, delay);
        }
    })?;
    Ok(own)
}

fn connect(dialer: TcpStream, port: u16, delay: Duration) -> io::Result<()> {
    let node = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    forward(dialer.try_clone()?, node.try_clone()?, delay)?;
    forward(node, dialer, delay)
}

/// Copies one direction. It reads on while earlier data waits, so the delay does not limit the rate.
#[expect(clippy::disallowed_methods, reason = "the delay is its purpose")]
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, receiver) = channel();
    spawn(move || {
        let mut buffer = vec![0; 256 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer)
            && sender
                .send((now() + delay, buffer[..count].to_vec()))
                .is_ok()
        {}
    })?;
    spawn(move || {
        for (due, bytes) in receiver {
            sleep(due.saturating_duration_since(now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    })
}

fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    Builder::new().name("relay".into()).spawn(work).map(drop)
}
