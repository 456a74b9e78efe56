//! The client port of a server or host: a thread with its own sockets, on top of the in-process [`AsyncClient`].
//!
//! Invariant: the thread that drives the server only passes results on; encoding and sockets cost it no time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};
use raft_core::replica::{MachineFailure, StateMachine};
use raft_core::{GroupId, NodeId, Span, Time};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::{error, warn};

use super::connection::{Connection, Outcome, Stage, Taken, answer};
use super::polls::Polls;
use crate::base::clock;
use crate::base::inbox::Wakeup;
use crate::base::log_limit::LogLimit;
use crate::base::threads::spawn;
use crate::host::handle::HostHandle;
use crate::net::client_memory::Budget;
use crate::net::listener::{accept, listen};
use crate::net::socket_options::prepare_client;
use crate::net::stream::Security;
use crate::remote::framed::Framed;
use crate::remote::options::ClientPort;
use crate::remote::protocol::{Answer, Hello, Received, Refusal, Terms, Welcome, put_frame};
use crate::server::client::futures::AsyncClient;
use crate::server::ports::{Counts, Open, Ports};
use crate::types::error::{ClientError, StartError};
use crate::types::retry::Failure;
use crate::types::roster::Roster;

const WAKER: Token = Token(0);
const LISTENER: Token = Token(1);
const FIRST_CONNECTION: usize = 2;
/// The key of a server's replica among the targets.
pub(super) const SERVER: Token = Token(0);

/// The number of messages that are taken from a connection before others get their turn.
const TURN_MESSAGES: usize = 256;
/// The number of connections of strangers beside those of clients. The oldest of them makes room for another.
const STRANGERS_MAX: usize = 256;
/// Pause after `accept` failed, usually because there are too many open files.
const PAUSE: Span = Span::from_millis(200);
/// The largest limit for requests. No larger command can be replicated.
const REQUEST_BYTES_MAX: u64 = 256 << 20;
const SCRATCH_BYTES: usize = 64 << 10;
/// The memory for clients besides the largest request.
const SPARE_BYTES: usize = 64 << 10;
/// The unsent output of a connection from which no more events are added to it.
const EVENT_OUTPUT_BYTES: usize = 256 << 10;
/// The number of members whose addresses always fit into a welcome.
const WELCOME_MEMBERS_MAX: usize = 60;

/// The result of a request for the thread of the port, after its connection, its id and its size.
pub(super) type Done<R> = (Token, u64, usize, Result<Outcome<R>, ClientError>);

/// The owner of a port.
pub(super) enum Owner<S: StateMachine> {
    Server(AsyncClient<S>),
    Host(HostHandle<S>),
}

/// A replica that gets requests.
pub(super) struct Target<S: StateMachine> {
    pub(super) client: AsyncClient<S>,
    pub(super) polls: Polls,
}

pub(super) struct Port<S: StateMachine> {
    pub(super) options: ClientPort,
    owner: Owner<S>,
    pub(super) node: NodeId,
    /// The replica of a server, or those of a host by the token of each connection.
    pub(super) targets: BTreeMap<Token, Target<S>>,
    security: Security,
    poll: Poll,
    listener: TcpListener,
    /// When to accept connections, unless there are none.
    accept_at: Option<Time>,
    pub(super) wakeup: Arc<Wakeup>,
    results: Receiver<Done<S::Reply>>,
    /// For the completions of requests.
    pub(super) to_results: Sender<Done<S::Reply>>,
    connections: BTreeMap<Token, Connection>,
    next_token: usize,
    /// Connections that may have work to do.
    ready: BTreeSet<Token>,
    budget: Budget,
    /// Connections that wait for memory.
    without_memory: BTreeSet<Token>,
    /// Whether connections have released memory since these began to wait.
    has_freed: bool,
    /// The use and the limit of memory in the counters.
    published: [u64; 2],
    /// A client whose server has to be woken for requests. One wake-up serves all replicas of a host.
    pub(super) to_wake: Option<AsyncClient<S>>,
    /// No connection ends on its own before this time.
    look_at: Time,
    /// Whether the state machine has encoded any reply; `None` before the first one.
    pub(super) encodes: Option<bool>,
    refusals: LogLimit,
    pub(super) counts: Arc<Counts>,
    scratch: Vec<u8>,
    pub(super) now: Time,
}

impl<S> Port<S>
where
    S: StateMachine<Command: Send, Reply: Send> + Send + 'static,
    S::Query: Serialize + DeserializeOwned + Send,
{
    /// Opens a port, starts its thread, and returns its address. The port closes with `ports`.
    pub(super) fn start(
        mut options: ClientPort,
        node: NodeId,
        owner: Owner<S>,
        counts: Arc<Counts>,
        ports: &Ports,
    ) -> Result<SocketAddr, StartError> {
        if options.password.is_some() || options.admin_password.is_some() {
            ports.warn_of_open_peer_port();
        }
        counts.exist.store(true, Ordering::Relaxed);
        let invalid = |why| io::Error::new(ErrorKind::InvalidInput, why);
        let checked = options.check().map_err(invalid);
        checked.map_err(StartError::system("cannot open the client port"))?;
        let mut listener = listen(options.listen, "clients")?;
        let system = StartError::system("cannot poll the client port");
        let poll = Poll::new().map_err(system)?;
        let registry = poll.registry();
        let wakeup = Wakeup::new(registry, WAKER).map_err(system)?;
        registry
            .register(&mut listener, LISTENER, Interest::READABLE)
            .map_err(system)?;
        // Without any, clients would wait until their deadlines.
        options.requests_max = options.requests_max.max(1);
        options.request_bytes_max = options.request_bytes_max.min(REQUEST_BYTES_MAX);
        let request_bytes_max = usize::try_from(options.request_bytes_max).unwrap_or(usize::MAX);
        let memory = options.memory_bytes_max;
        let memory = memory.max(request_bytes_max.saturating_add(SPARE_BYTES));
        let (to_results, results) = unbounded();
        let address = listener.local_addr().map_err(system)?;
        let mut targets = BTreeMap::new();
        if let Owner::Server(client) = &owner {
            let polls = Polls::new(client.subscribe().map_err(system)?, &wakeup);
            client.advertise(options.advertised(address));
            let client = client.clone();
            targets.insert(SERVER, Target { client, polls });
        }
        let port = Self {
            options,
            counts,
            owner,
            node,
            targets,
            security: ports.security.clone(),
            poll,
            listener,
            accept_at: Some(Time(0)),
            wakeup,
            results,
            to_results,
            connections: BTreeMap::new(),
            next_token: FIRST_CONNECTION,
            ready: BTreeSet::new(),
            budget: Budget::new(memory),
            without_memory: BTreeSet::new(),
            has_freed: false,
            published: [0; 2],
            to_wake: None,
            look_at: Time(u64::MAX),
            encodes: None,
            refusals: LogLimit::default(),
            scratch: vec![0; SCRATCH_BYTES],
            now: clock::now(),
        };
        let system = StartError::system("cannot start the thread of the client port");
        let stopping = Arc::new(AtomicBool::new(false));
        let (wakeup, flag) = (Arc::clone(&port.wakeup), Arc::clone(&stopping));
        let thread = spawn("raft-clients", move || port.run(&flag)).map_err(system)?;
        ports.add(Open {
            stopping,
            wakeup,
            thread,
        });
        Ok(address)
    }

    /// Serves clients until `stopping` is set, which happens after the server has completed all requests.
    fn run(mut self, stopping: &AtomicBool) {
        let mut events = Events::with_capacity(1_024);
        loop {
            self.wakeup.clear();
            let is_last = stopping.load(Ordering::SeqCst);
            self.now = clock::now();
            for event in &events {
                if event.token() == LISTENER {
                    self.accept_at = Some(Time(0));
                } else if let Some(connection) = self.connections.get_mut(&event.token()) {
                    connection.stream.on_ready(event);
                    self.ready.insert(event.token());
                }
            }
            while let Err(panic) = MachineFailure::catch("Reply::drop", || self.take_results()) {
                error!("cannot drop the reply to a remote client: {panic}");
            }
            self.accept();
            let targets = self.targets.iter();
            let due = targets.filter(|(_, it)| it.polls.is_due(self.now));
            for key in due.map(|(key, _)| *key).collect::<Vec<_>>() {
                self.answer_polls(key);
            }
            for token in core::mem::take(&mut self.ready) {
                self.serve(token);
            }
            if let Some(client) = self.to_wake.take() {
                client.notify();
            }
            self.end_overdue();
            if is_last {
                return;
            }
            self.end_excessive();
            if core::mem::take(&mut self.has_freed) {
                self.ready.append(&mut self.without_memory);
                for target in self.targets.values_mut().filter(|it| it.polls.lacks_room) {
                    target.polls.look_at = Some(Time(0));
                }
            }
            self.counts
                .occupied(&mut self.published, self.budget.in_use());
            if let Err(error) = self.wait(&mut events)
                && error.kind() != ErrorKind::Interrupted
            {
                error!(%error, "polling the client port failed");
            }
        }
    }

    fn wait(&mut self, events: &mut Events) -> io::Result<()> {
        let polls = || self.targets.values().map(|target| &target.polls);
        let dues = [
            Some(self.look_at),
            self.accept_at,
            self.budget.next_check(),
            polls().filter_map(|it| it.look_at).min(),
        ];
        let due = dues.into_iter().flatten().min().unwrap_or(self.look_at);
        let has_work =
            !self.ready.is_empty() || polls().any(|it| it.is_due(self.now)) || due <= self.now;
        let timeout = if has_work || !self.wakeup.sleep() {
            Some(Duration::ZERO)
        } else if due == Time(u64::MAX) {
            None
        } else {
            // The poller counts in milliseconds, and must not wake up too early again and again.
            Some(clock::until(due) + Duration::from_millis(1))
        };
        self.poll.poll(events, timeout)
    }

    fn accept(&mut self) {
        while self.accept_at.is_some_and(|at| at <= self.now) {
            match accept(&self.listener) {
                Ok(Some((socket, from))) => {
                    if let Err(error) = self.set_up(socket, from) {
                        warn!(client = %from, %error, "cannot set up a client connection");
                    }
                }
                Ok(None) => self.accept_at = None,
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if (self.refusals).allows(None, error.to_string(), self.now) {
                        warn!(%error, "cannot accept a client; trying again");
                    }
                    self.accept_at = Some(self.now + PAUSE);
                }
            }
        }
    }

    fn set_up(&mut self, socket: TcpStream, from: SocketAddr) -> io::Result<()> {
        prepare_client(&socket)?;
        let token = Token(self.next_token);
        let stream = self.security.accept_client(socket)?;
        let stream = Framed::new(stream, self.poll.registry(), token)?;
        self.next_token += 1;
        self.make_room();
        let mut connection = Connection::new(stream, from, &self.options, self.now);
        if let Owner::Host(_) = self.owner {
            connection.target = token;
        }
        let ends_at = connection.ends_at(&self.options, self.now);
        self.look_at = self.look_at.min(ends_at);
        self.connections.insert(token, connection);
        self.ready.insert(token);
        Ok(())
    }

    /// Ends the oldest connection of a stranger if there are too many connections.
    fn make_room(&mut self) {
        if self.connections.len() < self.options.clients_max.saturating_add(STRANGERS_MAX) {
            return;
        }
        // Tokens ascend with time.
        let mut connections = self.connections.iter();
        let oldest = connections.find(|(_, it)| it.stage != Stage::Client);
        if let Some(oldest) = oldest.map(|(token, _)| *token) {
            self.end(oldest);
        }
    }

    /// Reads and passes on requests of a client, and writes its answers.
    fn serve(&mut self, token: Token) {
        let Some(mut connection) = self.connections.remove(&token) else {
            return;
        };
        self.has_freed |= connection.count(&mut self.budget, self.now);
        let (mut is_in_use, mut is_full) = (true, false);
        let mut taken = 0;
        while taken < TURN_MESSAGES && !matches!(connection.stage, Stage::Refused { .. }) {
            taken += 1;
            let message = connection.take(&self.options, &mut self.scratch, self.now);
            let handled = match message {
                Ok(Taken::Message(Received::Hello(hello))) => self.admit(&mut connection, &hello),
                Ok(Taken::Message(Received::Request(id, request))) => {
                    self.pass_on(token, &mut connection, id, request);
                    Ok(())
                }
                Ok(Taken::Nothing) => break,
                Ok(Taken::Full) => {
                    is_full = true;
                    break;
                }
                Ok(Taken::NoMemory(needed)) => {
                    self.budget.lack(needed, self.now);
                    self.without_memory.insert(token);
                    break;
                }
                Ok(Taken::End) => {
                    is_in_use = false;
                    break;
                }
                Err(refusal) => Err(refusal),
            };
            if let Err(refusal) = handled {
                self.refuse(&mut connection, &refusal);
            }
        }
        is_in_use &= connection.flush(self.now).is_ok();
        self.has_freed |= connection.count(&mut self.budget, self.now);
        let has_more = match connection.stage {
            Stage::Refused { .. } => connection.discard(&mut self.scratch),
            // Sent answers make room.
            Stage::Stranger { .. } | Stage::Client => {
                taken == TURN_MESSAGES || is_full && connection.has_room(&self.options)
            }
        };
        if has_more {
            self.ready.insert(token);
        }
        is_in_use &= !connection.stream.has_ended;
        self.connections.insert(token, connection);
        if !is_in_use {
            self.end(token);
        }
    }

    fn admit(&mut self, connection: &mut Connection, hello: &Hello) -> Result<(), Refusal> {
        let is_admin = self.options.is_admin(&hello.password);
        connection.admin_password = is_admin.then(|| hello.password.clone());
        if let Some(password) = &self.options.password
            && !password.is(&hello.password)
            && !is_admin
        {
            return Err(if hello.password.is_empty() {
                Refusal::NoPassword
            } else {
                Refusal::WrongPassword
            });
        }
        let is_client = |other: &&Connection| other.stage == Stage::Client;
        if self.connections.values().filter(is_client).count() >= self.options.clients_max {
            return Err(Refusal::Full(self.options.clients_max));
        }
        self.bind(connection.target, hello.group)?;
        connection.stage = Stage::Client;
        self.counts.connected();
        let mut roster = Roster::clone(&self.targets[&connection.target].polls.roster);
        roster.members.truncate(WELCOME_MEMBERS_MAX);
        connection.cluster = roster.cluster;
        let terms = Terms {
            member: Some((self.node, roster, hello.group)),
            request_bytes_max: self.options.request_bytes_max,
            requests_max: self.options.requests_max,
        };
        let welcome = Welcome::Accepted(terms);
        put_frame(&mut connection.stream.output, |out| welcome.put(out));
        Ok(())
    }

    /// Finds the replica for a new client, and keeps it under this key.
    fn bind(&mut self, key: Token, group: Option<GroupId>) -> Result<(), Refusal> {
        let client = match (&self.owner, group) {
            (Owner::Server(_), None) => return Ok(()),
            (Owner::Server(_), Some(_)) => return Err(Refusal::NoHost),
            (Owner::Host(_), None) => return Err(Refusal::NoGroup),
            (Owner::Host(host), Some(group)) => host.client(group),
        };
        let refusal = |error: &dyn ToString| Refusal::NoReplica(error.to_string());
        let client = client.map_err(|error| refusal(&error))?.to_async();
        let subscription = client.subscribe().map_err(|error| refusal(&error))?;
        if subscription.state().has_stopped {
            return Err(Refusal::Stopped);
        }
        let polls = Polls::new(subscription, &self.wakeup);
        self.targets.insert(key, Target { client, polls });
        Ok(())
    }

    /// Ends the connection of a client with a reason.
    fn dismiss(&mut self, token: Token, refusal: &Refusal) {
        if let Some(mut connection) = self.connections.remove(&token) {
            if connection.stage == Stage::Client {
                self.refuse(&mut connection, refusal);
            }
            self.connections.insert(token, connection);
            self.ready.insert(token);
        }
    }

    fn refuse(&mut self, connection: &mut Connection, refusal: &Refusal) {
        self.counts.refused();
        let (client, why) = (connection.from, refusal.to_string());
        if self.refusals.allows(Some(client.ip()), why, self.now) {
            warn!(%client, "refused a client: {refusal}");
        }
        if connection.stage == Stage::Client {
            self.counts.disconnected();
        }
        connection.refuse(refusal, self.now);
        let ends_at = connection.ends_at(&self.options, self.now);
        self.look_at = self.look_at.min(ends_at);
    }

    fn take_results(&mut self) {
        let mut left = BTreeSet::new();
        while let Ok((token, id, bytes, result)) = self.results.try_recv() {
            // The client may have disconnected.
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.answered(bytes);
                if connection.follow_cluster(&result) {
                    left.insert(token);
                    let why = Refusal::LeftCluster.to_string();
                    if connection.stage == Stage::Client {
                        connection.answer(id, &Answer::Failed(Failure::NotDone, why));
                    }
                } else if connection.stage == Stage::Client {
                    let roster = &self.targets[&connection.target].polls.roster;
                    let answer = answer::<S>(result, &mut self.encodes, roster);
                    connection.answer(id, &answer);
                }
                self.ready.insert(token);
            }
        }
        // These clients connect again, and learn the node's new cluster.
        for token in left {
            self.dismiss(token, &Refusal::LeftCluster);
        }
    }

    /// Answers the polls for a replica that have news, as far as there is memory.
    fn answer_polls(&mut self, key: Token) {
        let Some(Target { polls, .. }) = self.targets.get_mut(&key) else {
            return;
        };
        for mut poll in polls.take_due(self.now) {
            let Some(connection) = self.connections.get_mut(&poll.token) else {
                continue;
            };
            let has_room =
                connection.stream.output.len() < EVENT_OUTPUT_BYTES && self.budget.share() > 0;
            let Some(answer) = polls.answer(&mut poll, has_room, self.now) else {
                polls.park(poll);
                continue;
            };
            connection.poll_bytes -= poll.bytes();
            if connection.stage == Stage::Client {
                connection.answer(poll.id, &answer);
            }
            self.has_freed |= connection.count(&mut self.budget, self.now);
            self.ready.insert(poll.token);
        }
        // The client of a host connects again: to another host, or to a later replica here.
        if key != SERVER && polls.subscription.state().has_stopped {
            self.dismiss(key, &Refusal::Stopped);
        }
    }

    fn end(&mut self, token: Token) {
        if let Some(mut connection) = self.connections.remove(&token) {
            self.targets.remove(&token);
            if connection.poll_bytes > 0
                && let Some(target) = self.targets.get_mut(&SERVER)
            {
                target.polls.parked.retain(|poll| poll.token != token);
            }
            connection.stream.close(self.poll.registry());
            self.budget.release(connection.counted);
            self.without_memory.remove(&token);
            self.has_freed = true;
            if connection.stage == Stage::Client {
                self.counts.disconnected();
            }
        }
    }

    /// Ends the connections of clients that do not read, or that occupy too much memory.
    fn end_excessive(&mut self) {
        if !self.budget.is_due(self.now) {
            return;
        }
        if self.without_memory.is_empty() {
            self.budget.lack_nothing();
        }
        let clients = self.connections.iter();
        let clients = clients.filter(|(_, connection)| connection.stage == Stage::Client);
        let uses = clients.map(|(token, connection)| (*token, connection.usage(self.now)));
        let uses: Vec<_> = uses.collect();
        for (token, excess) in self.budget.over(self.now, &uses) {
            self.dismiss(token, &excess.into());
        }
        // The next check follows if one of them still does not read, or still has no memory.
        let unread = uses.iter().filter(|(_, used)| used.unread.is_some());
        self.ready.extend(unread.map(|(token, _)| *token));
        self.ready.append(&mut self.without_memory);
    }

    /// Ends connections whose time is over.
    fn end_overdue(&mut self) {
        if self.now < self.look_at {
            return;
        }
        self.look_at = Time(u64::MAX);
        let mut overdue = Vec::new();
        for (token, connection) in &self.connections {
            let ends_at = connection.ends_at(&self.options, self.now);
            if ends_at <= self.now {
                overdue.push(*token);
            } else {
                self.look_at = self.look_at.min(ends_at);
            }
        }
        for token in overdue {
            self.end(token);
        }
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
