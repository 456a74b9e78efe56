//! One connection of the load: its requests without an answer, and its reconnects.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::thread;

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use raft_threaded::net::dial_plain;

use super::replies::Replies;
use super::requests::Kind;
use crate::request::{CONNECT_TIMEOUT, send_password};

/// The maximum number of unsent bytes; no further request is encoded beyond it.
const OUT_BYTES_MAX: usize = 64 << 10;
/// The shortest and the longest wait before a reconnect; each wait is twice the previous one.
const BACK_OFF_MIN: u64 = 50_000_000;
const BACK_OFF_MAX: u64 = 1_000_000_000;
/// The interval at which the thread of a reconnect is asked for its result.
const RESULT_INTERVAL: u64 = 2_000_000;

/// A request without an answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    /// The time when the request was due.
    pub(super) due: u64,
    pub(super) kind: Kind,
}

#[derive(Debug)]
enum State {
    Open(TcpStream),
    /// Another thread connects, and is asked for its result at this time.
    Opening(Receiver<std::net::TcpStream>, u64),
    /// Waiting to reconnect at this time.
    Closed(u64),
}

/// A connection to one server that reconnects automatically. All times are nanoseconds since the start of the load.
#[derive(Debug)]
pub(super) struct Connection {
    /// The server as the user has named it. Each reconnect looks the name up again.
    pub(super) server: String,
    token: Token,
    state: State,
    /// Requests without an answer, in the order in which they were sent.
    pub(super) sent: VecDeque<Sent>,
    pub(super) replies: Replies,
    /// Encoded requests that are not written yet.
    pub(super) out: Vec<u8>,
    /// The number of consecutive connections that closed without an answer.
    pub(super) failures: u32,
    /// Whether the connection is in the queue of those that can take a request.
    pub(super) queued: bool,
}

impl Connection {
    /// Wraps an open connection.
    pub(super) fn new(
        server: String,
        stream: std::net::TcpStream,
        token: Token,
        registry: &Registry,
    ) -> io::Result<Self> {
        Ok(Self {
            server,
            token,
            state: State::Open(register(stream, token, registry)?),
            sent: VecDeque::new(),
            replies: Replies::default(),
            out: Vec::new(),
            failures: 0,
            queued: false,
        })
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    /// Whether another request may be sent, if at most `pipeline` may be without an answer.
    pub(super) fn has_room(&self, pipeline: usize) -> bool {
        self.is_open() && self.sent.len() < pipeline && self.out.len() < OUT_BYTES_MAX
    }

    /// Writes as much as the socket accepts; the rest follows when the socket is writable again.
    pub(super) fn write(&mut self) -> io::Result<()> {
        let State::Open(stream) = &mut self.state else {
            return Ok(());
        };
        let mut written = 0;
        while written < self.out.len() {
            match stream.write(&self.out[written..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(bytes) => written += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.out.drain(..written);
        Ok(())
    }

    /// Reads once; `None` if nothing has arrived.
    ///
    /// # Errors
    ///
    /// Returns an error if the connection is closed.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let State::Open(stream) = &mut self.state else {
            return Ok(None);
        };
        loop {
            match stream.read(buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => return Ok(Some(bytes)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Closes the connection; requests without an answer remain for the caller.
    pub(super) fn close(&mut self, now: u64) {
        let again = now + back_off(self.failures);
        self.failures = self.failures.saturating_add(1);
        self.state = State::Closed(again);
        self.replies = Replies::default();
        self.out.clear();
    }

    /// Returns the time of the next step of a reconnect; none for an open connection.
    pub(super) fn deadline(&self) -> Option<u64> {
        match self.state {
            State::Open(_) => None,
            State::Opening(_, until) | State::Closed(until) => Some(until),
        }
    }

    /// Starts a reconnect that is due, or takes its result. Returns whether the connection is open.
    pub(super) fn reopen(&mut self, now: u64, registry: &Registry) -> bool {
        match &mut self.state {
            State::Closed(again) if *again <= now => {
                self.state = State::Opening(reconnect(self.server.clone()), now + RESULT_INTERVAL);
            }
            State::Opening(result, ask_at) if *ask_at <= now => match result.try_recv() {
                Ok(stream) => match register(stream, self.token, registry) {
                    Ok(stream) => self.state = State::Open(stream),
                    Err(_) => self.close(now),
                },
                Err(TryRecvError::Empty) => *ask_at = now + RESULT_INTERVAL,
                Err(TryRecvError::Disconnected) => self.close(now),
            },
            State::Open(_) | State::Opening(..) | State::Closed(_) => {}
        }
        self.is_open()
    }
}

/// Connects and logs in on another thread, because both block. After a failure, also of the
/// thread's start, the channel ends without a stream.
fn reconnect(server: String) -> Receiver<std::net::TcpStream> {
    let (opened, result) = mpsc::channel();
    let _ = thread::Builder::new().spawn(move || {
        if let Ok(stream) = dial_plain(&server, CONNECT_TIMEOUT)
            && send_password(&stream).is_ok()
        {
            let _ = opened.send(stream);
        }
    });
    result
}

fn register(
    stream: std::net::TcpStream,
    token: Token,
    registry: &Registry,
) -> io::Result<TcpStream> {
    stream.set_nonblocking(true)?;
    let mut stream = TcpStream::from_std(stream);
    registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
    Ok(stream)
}

/// Returns the wait after this many consecutive failures, in nanoseconds.
fn back_off(failures: u32) -> u64 {
    BACK_OFF_MIN
        .saturating_mul(1_u64.checked_shl(failures).unwrap_or(u64::MAX))
        .min(BACK_OFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconnection_delays_double_up_to_a_maximum() {
        let waits: Vec<u64> = (0..6).map(|n| back_off(n) / 1_000_000).collect();
        assert_eq!(waits, [50, 100, 200, 400, 800, 1_000]);
        assert_eq!(back_off(64), BACK_OFF_MAX);
        assert_eq!(back_off(u32::MAX), BACK_OFF_MAX);
    }
}
