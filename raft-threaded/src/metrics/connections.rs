//! The connections of the port for metrics, all served by one thread without blocking.
//!
//! Invariant: no connection waits for another one. Their number is limited, and old ones make room for new ones.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use raft_core::{Span, Time};
use tracing::warn;

use super::{REQUEST_BYTES_MAX, Report, Responder, Response};
use crate::net::listener::Listener;
use crate::net::stream::non_blocking;
use crate::os::clock;
use crate::threads::inbox::Wakeup;

const CONNECTIONS_MAX: usize = 64;
/// The number of connections that the system queues. A connection beyond it is delayed by a second.
const BACKLOG: i32 = 1_024;
/// Time limit for a connection, from accept to the last byte of the response.
const CONNECTION_TIMEOUT: Span = Span::from_millis(2_000);
/// The time in which a new connection is not evicted, and the longest time between two looks at a connection.
const TICK: Span = Span::from_millis(10);
/// The token of all sockets: there are so few that each round looks at all of them.
const ANY: Token = Token(0);

pub(super) struct Connections {
    listener: Listener,
    poll: Poll,
    /// Oldest first.
    open: Vec<Connection>,
    accept_failed: bool,
}

struct Connection {
    stream: TcpStream,
    since: Time,
    stage: Stage,
    /// The request so far; later the rest of the response.
    bytes: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Receiving,
    /// The response depends on a read that is in progress.
    Waiting,
    Sending,
    /// Input is discarded until the client closes: closing with unread input would destroy the response.
    Draining,
}

impl Connections {
    pub(super) fn new(mut listener: Listener) -> io::Result<Self> {
        socket2::SockRef::from(&*listener).listen(BACKLOG)?;
        let poll = Poll::new()?;
        (poll.registry()).register(&mut *listener, ANY, Interest::READABLE)?;
        Ok(Self {
            listener,
            poll,
            open: Vec::new(),
            accept_failed: false,
        })
    }

    pub(super) fn wakeup(&self) -> io::Result<Arc<Wakeup>> {
        Wakeup::new(self.poll.registry(), ANY)
    }

    pub(super) fn serve(mut self, mut responder: Responder<impl Report>, stopping: &AtomicBool) {
        let mut events = Events::with_capacity(CONNECTIONS_MAX);
        while !stopping.load(Ordering::SeqCst) {
            let is_idle = self.open.is_empty() && !self.accept_failed;
            let timeout = (!is_idle).then_some(Duration::from(TICK));
            // After an interruption, the round only finds nothing to do.
            let _ = self.poll.poll(&mut events, timeout);
            responder.status = None;
            let now = clock::now();
            self.open.retain_mut(|connection| {
                let goes_on = connection.advance(&mut responder).unwrap_or(false);
                goes_on && now < connection.since + CONNECTION_TIMEOUT
            });
            let accepted = self.accept(clock::now());
            // Usually too many open files.
            if let (Err(error), false) = (&accepted, self.accept_failed) {
                warn!(%error, "cannot accept a metrics connection; trying again");
            }
            self.accept_failed = accepted.is_err();
        }
    }

    /// Accepts connections while there is room, or an old connection to evict. One that waits for this server goes last.
    fn accept(&mut self, now: Time) -> io::Result<()> {
        loop {
            let is_full = self.open.len() >= CONNECTIONS_MAX;
            let old = (0..self.open.len()).filter(|at| now >= self.open[*at].since + TICK);
            let evicted = old.min_by_key(|at| self.open[*at].stage == Stage::Waiting);
            if is_full && evicted.is_none() {
                return Ok(());
            }
            let Some((mut stream, _)) = self.listener.accept()? else {
                return Ok(());
            };
            if let Some(at) = evicted.filter(|_| is_full) {
                self.open.remove(at);
            }
            let interest = Interest::READABLE | Interest::WRITABLE;
            self.poll.registry().register(&mut stream, ANY, interest)?;
            self.open.push(Connection {
                stream,
                since: now,
                stage: Stage::Receiving,
                bytes: Vec::new(),
            });
        }
    }
}

impl Connection {
    /// Does what is possible without waiting. Returns whether the connection stays open.
    fn advance(&mut self, responder: &mut Responder<impl Report>) -> io::Result<bool> {
        let mut scratch = [0; REQUEST_BYTES_MAX];
        if let Stage::Receiving | Stage::Draining = self.stage {
            match non_blocking(|| self.stream.read(&mut scratch))? {
                Some(0) => return Ok(false),
                Some(count) if self.stage == Stage::Receiving => {
                    self.bytes.extend_from_slice(&scratch[..count]);
                }
                Some(_) | None => return Ok(true),
            }
        }
        if self.stage != Stage::Sending {
            match responder.respond(&self.bytes) {
                Response::Incomplete => {}
                Response::Later => self.stage = Stage::Waiting,
                Response::Now(response) => (self.stage, self.bytes) = (Stage::Sending, response),
            }
        }
        if self.stage == Stage::Sending {
            let count = non_blocking(|| self.stream.write(&self.bytes))?;
            self.bytes.drain(..count.unwrap_or(0));
            if self.bytes.is_empty() {
                self.stream.shutdown(Shutdown::Write)?;
                self.stage = Stage::Draining;
            }
        }
        Ok(true)
    }
}
