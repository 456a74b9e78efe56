//! The load for RESP servers: one thread and one poller for all connections.
//!
//! Invariant: `in_flight` is the number of requests without an answer on all connections.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::time::Duration;

use mio::event::Event;
use mio::{Events, Poll, Token};
use raft_threaded::net::dial_plain;

use super::Arguments;
use super::connection::{Connection, Sent};
use super::meter::{Measured, Meter};
use super::replies::Outcome;
use super::requests::Requests;
use super::timer::Timer;
use crate::clock::now;
use crate::failure::Failure;
use crate::request::{CONNECT_TIMEOUT, send_password};

/// The size of the read buffer.
const READ_BYTES: usize = 64 << 10;
const EVENTS_MAX: usize = 1_024;
const TIMER: Token = Token(usize::MAX);

/// A running load. All times are nanoseconds since its start.
#[derive(Debug)]
pub(super) struct Load {
    poll: Poll,
    timer: Timer,
    meter: Meter,
    pipeline: usize,
    connections: Vec<Connection>,
    /// Connections that can take another request, in the order in which they get one.
    idle: VecDeque<usize>,
    /// Connections that are closed or connecting.
    down: BTreeSet<usize>,
    requests: Requests,
    in_flight: usize,
    buffer: Vec<u8>,
}

impl Load {
    /// Opens all connections.
    pub(super) fn connect(plan: &Arguments, meter: Meter) -> Result<Self, Failure> {
        let poll = Poll::new()?;
        let timer = Timer::new(&poll, TIMER)?;
        let mut connections = Vec::with_capacity(plan.clients);
        let servers = plan.servers();
        // Resolve each name only once for the first connections.
        let mut found = servers.clone();
        for client in 0..plan.clients {
            let server = client % found.len();
            let stream = dial_plain(&found[server], CONNECT_TIMEOUT)
                .map_err(|error| no_connection(plan, client, &error))?;
            found[server] = stream.peer_addr()?.to_string();
            send_password(&stream)?;
            let name = servers[server].clone();
            let connection = Connection::new(name, stream, Token(client), poll.registry())?;
            connections.push(connection);
        }
        Ok(Self {
            poll,
            timer,
            meter,
            pipeline: plan.pipeline,
            connections,
            idle: VecDeque::new(),
            down: BTreeSet::new(),
            requests: Requests::new(plan.mix),
            in_flight: 0,
            buffer: vec![0; READ_BYTES],
        })
    }

    /// Runs the load; returns the results, and the duration of the measured part.
    pub(super) fn run(mut self) -> Measured {
        self.meter.began = now();
        self.go_on()
    }

    /// Runs a load that has started already until its end.
    pub(super) fn go_on(mut self) -> Measured {
        let mut events = Events::with_capacity(EVENTS_MAX);
        for client in 0..self.connections.len() {
            self.queue(client);
        }
        loop {
            self.reopen();
            self.spread();
            let now = self.meter.now();
            let is_done = self.meter.schedule.next_due(now).is_none() && self.in_flight == 0;
            let Some(until) = self.meter.check(now).filter(|_| !is_done) else {
                break;
            };
            let timeout = self.timeout(now, until)?;
            match self.poll.poll(&mut events, timeout) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            for event in &events {
                self.handle(event)?;
            }
        }
        let sent = self
            .connections
            .iter()
            .flat_map(|connection| &connection.sent);
        let is_counted = self.in_flight == sent.clone().count();
        assert!(is_counted, "every request was on a connection");
        Ok(self.meter.finish(sent.map(|sent| sent.due)))
    }

    /// Returns the timeout of the next poll, which ends at `until` or earlier.
    fn timeout(&mut self, now: u64, until: u64) -> io::Result<Option<Duration>> {
        let down = self.down.iter();
        let deadlines = down.filter_map(|client| self.connections[*client].deadline());
        let until = deadlines.fold(until, u64::min);
        let timeout = Duration::from_nanos(until.saturating_sub(now));
        // If no connection can take a request, the next one waits for an answer, not for the timer.
        let due = self.meter.schedule.next_due(now);
        let due = due.filter(|_| self.meter.schedule.is_open() && !self.idle.is_empty());
        let Some(due) = due.filter(|due| *due < until) else {
            return Ok(Some(timeout));
        };
        let sooner = self.timer.set(due, now)?;
        Ok(Some(sooner.unwrap_or(timeout)))
    }

    /// Sends the requests that are due, each on the next connection that can take one.
    fn spread(&mut self) {
        let is_open = self.meter.schedule.is_open();
        let most = if is_open { 1 } else { usize::MAX };
        loop {
            let now = self.meter.now();
            let due = self.meter.schedule.next_due(now);
            if due.is_none_or(|due| due > now) {
                return;
            }
            let Some(client) = self.idle.pop_front() else {
                return;
            };
            self.connections[client].queued = false;
            self.send(client, most);
        }
    }

    /// Sends at most `most` requests that are due on a connection, as far as it can take them.
    fn send(&mut self, client: usize, mut most: usize) {
        loop {
            let now = self.meter.now();
            let connection = &mut self.connections[client];
            let before = self.in_flight;
            while most > 0
                && connection.has_room(self.pipeline)
                && let Some(due) = self.meter.schedule.take(now)
            {
                let kind = self.requests.encode_next(&mut connection.out);
                connection.sent.push_back(Sent { due, kind });
                self.in_flight += 1;
                most -= 1;
            }
            if connection.write().is_err() {
                return self.lose(client);
            }
            if self.in_flight == before || most == 0 {
                break;
            }
        }
        self.queue(client);
    }

    fn queue(&mut self, client: usize) {
        let connection = &mut self.connections[client];
        if !connection.queued && connection.has_room(self.pipeline) {
            connection.queued = true;
            self.idle.push_back(client);
        }
    }

    fn handle(&mut self, event: &Event) -> Result<(), Failure> {
        if event.token() == TIMER {
            self.timer.went_off();
            return Ok(());
        }
        let client = event.token().0;
        if event.is_readable() || event.is_read_closed() || event.is_error() {
            self.receive(client, event.is_read_closed())?;
        }
        self.send(client, usize::MAX);
        Ok(())
    }

    /// Reads from a connection until nothing is left: the poller reports each event only once.
    fn receive(&mut self, client: usize, ended: bool) -> Result<(), Failure> {
        loop {
            let Ok(read) = self.connections[client].read(&mut self.buffer) else {
                self.lose(client);
                return Ok(());
            };
            let Some(bytes) = read else { return Ok(()) };
            self.take_replies(client, bytes)?;
            if bytes < self.buffer.len() && !ended {
                return Ok(());
            }
        }
    }

    fn take_replies(&mut self, client: usize, bytes: usize) -> Result<(), Failure> {
        let now = self.meter.now();
        let connection = &mut self.connections[client];
        let address = &connection.server;
        let mut input = &self.buffer[..bytes];
        loop {
            let outcome = connection.replies.next(&mut input);
            let Some(outcome) = outcome.map_err(|error| format!("{address}: {error}"))? else {
                return Ok(());
            };
            let Some(sent) = connection.sent.pop_front() else {
                // A server that refuses further connections says so before it receives a request.
                if let Outcome::Error(text) = outcome {
                    self.meter.tally.error(text);
                    continue;
                }
                return Err(format!("{address}: unexpected reply without a request").into());
            };
            self.in_flight -= 1;
            connection.failures = 0;
            self.meter.answer(sent.kind, outcome, sent.due, now);
        }
    }

    /// Handles a closed connection; the outcome of its requests is unknown.
    fn lose(&mut self, client: usize) {
        let now = self.meter.now();
        let connection = &mut self.connections[client];
        for sent in connection.sent.drain(..) {
            self.in_flight -= 1;
            self.meter.tally.lost += u64::from(self.meter.schedule.counts(sent.due));
        }
        connection.close(now);
        self.down.insert(client);
    }

    fn reopen(&mut self) {
        if self.down.is_empty() {
            return;
        }
        let now = self.meter.now();
        let registry = self.poll.registry();
        // The poller reports each new stream as writable, and it then gets requests.
        let is_open = |client: &usize| self.connections[*client].reopen(now, registry);
        self.meter.tally.reconnects += self.down.extract_if(.., is_open).count() as u64;
    }
}

fn no_connection(plan: &Arguments, client: usize, error: &io::Error) -> String {
    let servers = plan.servers();
    let to = &servers[client % servers.len()];
    let number = client + 1;
    let all = plan.clients;
    // If some connections succeeded, a server does listen; this side may have reached a limit.
    let question = if client < servers.len() {
        "; does a server listen there?"
    } else {
        ""
    };
    format!("{to}: connection {number} of {all}: {error}{question}")
}
