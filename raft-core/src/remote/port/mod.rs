//! The port of a server or host: turns the bytes of clients into work, and results and events into bytes.
//!
//! Read first: [`connection`] for the limits of one client. [`requests`] takes its messages, [`replies`] answers them, and
//! [`polls`] keeps those that wait for news.
//!
//! The budget is the memory for all connections, and its `share` is the part that is still free. A topic is a replica whose events and
//! members the port follows. A refused connection stays open for some time, so that its client can read the reason.
//!
//! Invariant: the memory exceeds the budget by at most one request of 64 KiB and one reply for each connection, besides short
//! errors and the replies to commands. Replies that the driver has not passed to the port yet are only estimated.

mod admission;
pub(super) mod budget;
mod connection;
mod encoding;
pub(super) mod interface;
mod polls;
mod replies;
mod requests;
mod throughput;
pub(super) mod work;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use self::budget::Budget;
use self::connection::{Connection, INPUT_BYTES, Stage};
use self::encoding::Encoding;
use self::interface::{Backend, PortInput, PortOptions, PortOutput};
use self::polls::Topics;
use crate::collections::IdMap;
use crate::remote::format::calls::{encode, encode_connectivity};
use crate::remote::format::messages::Refusal;
use crate::remote::link_id::LinkId;
use crate::{Connectivity, NodeId, Time};

/// The number of connections beside those of clients, for strangers: these have not sent a valid hello, or were refused. The oldest of
/// them makes room for another.
const STRANGERS_MAX: usize = 256;
/// The most connections on the reserve of descriptors. Administrators keep at most half of them.
const ON_RESERVE_MAX: usize = 16;
/// The largest limit for requests. No larger command can be replicated.
const REQUEST_BYTES_MAX: u64 = 256 << 20;

/// The server's end of the connections of remote clients. See the [module](crate::remote) for the contract.
#[derive(Debug)]
pub struct Port {
    connections: BTreeMap<LinkId, Box<Connection>>,
    last_link: u64,
    /// Connections that may have work to do.
    ready: BTreeSet<LinkId>,
    /// No timer of a connection expires before this time.
    look_at: Time,
    shared: Shared,
}

/// The state that all connections use.
#[derive(Debug)]
struct Shared {
    options: PortOptions,
    now: Time,
    budget: Budget,
    /// Connections that wait for memory.
    without_memory: IdMap<LinkId, Lack>,
    /// The most memory that has to be left free for any of them.
    wanted_bytes: usize,
    /// Whether memory was released since these began to wait.
    has_freed: bool,
    topics: Topics,
    encoding: Encoding,
    /// The encoded list of the client ports of all hosts; empty on a server.
    hosts: Bytes,
    /// The encoded report of this host's links, if the driver has given one.
    connectivity: Bytes,
    /// The number of connections that were welcomed, and not refused since.
    clients: usize,
    /// The number of those on the reserve of descriptors, all of which are administrators.
    clients_on_reserve: usize,
    /// The number of requests so far, without polls and withdrawals.
    requests: u64,
    outputs: Vec<PortOutput>,
}

/// The need of a connection that waits for memory.
#[derive(Clone, Copy, Debug)]
struct Lack {
    /// The memory that replies to other connections have to leave free for it. Zero if its own requests will free some.
    keep_free: usize,
}

impl Port {
    /// Creates a port without connections.
    #[must_use]
    pub fn new(mut options: PortOptions) -> Self {
        // Without any, clients would wait until their deadlines.
        options.requests_max = options.requests_max.max(1);
        options.request_bytes_max = options.request_bytes_max.min(REQUEST_BYTES_MAX);
        let largest = usize::try_from(options.request_bytes_max).unwrap_or(usize::MAX);
        options.memory_bytes_max = options
            .memory_bytes_max
            .max(largest.saturating_add(INPUT_BYTES));
        Self {
            connections: BTreeMap::new(),
            last_link: 0,
            ready: BTreeSet::new(),
            look_at: Time::NEVER,
            shared: Shared {
                budget: Budget::new(options.memory_bytes_max),
                options,
                now: Time(0),
                without_memory: IdMap::new(),
                wanted_bytes: 0,
                has_freed: false,
                topics: Topics::default(),
                encoding: Encoding::Unproven(IdMap::new()),
                hosts: Bytes::new(),
                connectivity: Bytes::new(),
                clients: 0,
                clients_on_reserve: 0,
                requests: 0,
                outputs: Vec::new(),
            },
        }
    }

    /// Sets the client ports of all hosts, as [`Groups::client_addresses`](crate::groups::Groups::client_addresses) returns them. The
    /// clients of this host learn them with the next drain.
    pub fn set_hosts(&mut self, hosts: &[(NodeId, String)]) {
        let hosts = encode(&hosts, &[]);
        if hosts != self.shared.hosts {
            self.shared.hosts = hosts;
            self.tell_all_of_hosts();
        }
    }

    /// Sets which hosts this one reaches, as [`Groups::connectivity`](crate::groups::Groups::connectivity)
    /// returns it. Clients learn it together with [the ports](Port::set_hosts). They avoid a host
    /// that is cut off, and do not give up a group while a host's port is not known yet.
    ///
    /// Call both methods before the first [`Port::accept`].
    pub fn set_connectivity(&mut self, connectivity: &Connectivity) {
        let connectivity = encode_connectivity(connectivity);
        if connectivity != self.shared.connectivity {
            self.shared.connectivity = connectivity;
            self.tell_all_of_hosts();
        }
    }

    fn tell_all_of_hosts(&mut self) {
        for (link, connection) in &mut self.connections {
            connection.knows_hosts = false;
            self.ready.insert(*link);
        }
    }

    /// Adds a connection that was just accepted.
    pub fn accept(&mut self, at: Time) -> LinkId {
        self.shared.now = self.shared.now.max(at);
        self.make_room();
        self.last_link += 1;
        let link = LinkId(self.last_link);
        self.connections
            .insert(link, Box::new(Connection::new(link, &self.shared)));
        self.ready.insert(link);
        link
    }

    /// Adds a connection whose descriptor is one of the last of the process, which its files and
    /// peers need. Only an administrator is admitted on it, and any other client is told the reason.
    ///
    /// The port keeps at most 16 such connections. Drain it after every few calls, so that it can
    /// close the oldest.
    pub fn accept_on_reserve(&mut self, at: Time) -> LinkId {
        let on_reserve = || {
            self.connections
                .values()
                .filter(|connection| connection.is_on_reserve)
        };
        if on_reserve().count() >= ON_RESERVE_MAX
            && let Some(oldest) = on_reserve().find(|connection| connection.stage != Stage::Client)
        {
            self.close(oldest.link);
        }
        let link = self.accept(at);
        self.change(link, |connection, _| connection.is_on_reserve = true);
        link
    }

    /// Handles an input. Its effects follow with the next drain.
    pub fn handle(&mut self, at: Time, input: PortInput<'_>) {
        self.shared.now = self.shared.now.max(at);
        match input {
            PortInput::Received(link, bytes) => self.change(link, |connection, shared| {
                connection.received(bytes, shared.now)
            }),
            PortInput::Written(link, count) => {
                self.change(link, |connection, shared| connection.written(count, shared))
            }
            PortInput::TlsFailed(link, why) => {
                self.change(link, |connection, shared| {
                    connection.refuse(&Refusal::Tls(why.into()), shared)
                });
            }
            PortInput::Closed(link) => self.remove(link),
            PortInput::Done(id, response) => self.change(id.link, |connection, shared| {
                connection.done(id.request, response, shared)
            }),
            PortInput::Changed(group) => self.shared.topics.changed(group),
            PortInput::Tick => {}
        }
    }

    /// Appends all pending work for the driver to `outputs`.
    pub fn drain(&mut self, backend: &mut impl Backend, outputs: &mut Vec<PortOutput>) {
        self.run_timers(backend);
        self.end_excessive();
        for poll in self.shared.take_due_polls(backend) {
            self.change(poll.link, |connection, shared| {
                connection.resume_poll(poll, shared, backend)
            });
        }

        // The connections that wait for memory try again if any was released.
        if core::mem::take(&mut self.shared.has_freed) {
            self.ready.extend(self.shared.without_memory.keys());
        }
        while let Some(link) = self.ready.pop_first() {
            if let Some(connection) = self.connections.get_mut(&link) {
                connection.serve(&mut self.shared, backend);
                self.look_at = self.look_at.min(connection.next_deadline(&self.shared));
            }
        }
        outputs.append(&mut self.shared.outputs);
    }

    /// Returns when to give [`PortInput::Tick`] and drain. That is at once after an input that was not drained.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let shared = &self.shared;
        let may_get_memory = shared.has_freed && !shared.without_memory.is_empty();
        if !self.ready.is_empty() || may_get_memory {
            return Some(shared.now);
        }
        let budget = shared.budget.next_check().unwrap_or(Time::NEVER);
        let polls = shared.topics.next_deadline().unwrap_or(Time::NEVER);
        let earliest = self.look_at.min(budget).min(polls);
        (earliest != Time::NEVER).then_some(earliest)
    }

    /// Returns how many bytes the driver may read from a connection.
    #[must_use]
    pub fn readable(&self, link: LinkId) -> usize {
        self.connections
            .get(&link)
            .map_or(0, |connection| connection.readable())
    }

    /// Returns the bytes to write to a connection. Report how many were written before any other call.
    #[must_use]
    pub fn unsent(&self, link: LinkId) -> &[u8] {
        self.connections
            .get(&link)
            .map_or(&[], |connection| &connection.output.bytes)
    }

    /// Returns the number of connected clients.
    #[must_use]
    pub const fn clients(&self) -> usize {
        self.shared.clients
    }

    /// Returns the number of requests so far, without those for events and members.
    #[must_use]
    pub const fn requests(&self) -> u64 {
        self.shared.requests
    }

    /// Returns the memory of requests without an answer, and of unread answers.
    #[must_use]
    pub const fn memory_bytes(&self) -> u64 {
        let [used, _limit] = self.shared.budget.in_use();
        used
    }

    /// Returns the options, with the limits that apply.
    #[must_use]
    pub const fn options(&self) -> &PortOptions {
        &self.shared.options
    }

    /// Changes a connection, unless it has ended. Then counts its memory again, and lets the next drain serve it.
    fn change(&mut self, link: LinkId, change: impl FnOnce(&mut Connection, &mut Shared)) {
        if let Some(connection) = self.connections.get_mut(&link) {
            change(connection, &mut self.shared);
            connection.count(&mut self.shared);
            self.ready.insert(link);
        }
    }

    /// Ends the oldest connection of a stranger if there are too many connections.
    fn make_room(&mut self) {
        let connections_max = self
            .shared
            .options
            .clients_max
            .saturating_add(STRANGERS_MAX);
        if self.connections.len() < connections_max {
            return;
        }
        // Ids ascend with time.
        let oldest = self
            .connections
            .values()
            .find(|connection| connection.stage != Stage::Client);
        if let Some(link) = oldest.map(|connection| connection.link) {
            self.close(link);
        }
    }

    /// Removes a connection, and asks the driver to close it.
    fn close(&mut self, link: LinkId) {
        self.remove(link);
        self.shared.outputs.push(PortOutput::Close(link));
    }

    /// Removes a connection with its requests, and releases its memory.
    fn remove(&mut self, link: LinkId) {
        if let Some(mut connection) = self.connections.remove(&link) {
            connection.abandon(&mut self.shared);
            self.shared.budget.release(connection.counted);
            self.shared.has_freed = true;
        }
    }

    /// Refuses the clients that do not read, or that occupy too much memory, if the budget's check is due.
    fn end_excessive(&mut self) {
        let now = self.shared.now;
        if !self.shared.budget.is_due(now) {
            return;
        }
        // No client has to end for a connection that has got its memory meanwhile.
        if self.shared.without_memory.is_empty() {
            self.shared.budget.lack_nothing();
        }

        let clients = self
            .connections
            .values()
            .filter(|connection| connection.stage == Stage::Client);
        let uses =
            Vec::from_iter(clients.map(|connection| (connection.link, connection.usage(now))));
        for (link, excess) in self.shared.budget.over(now, &uses) {
            let refusal = Refusal::Excess(excess.describe("`memory_bytes_max`"));
            self.change(link, |connection, shared| {
                connection.refuse(&refusal, shared)
            });
        }

        // Serving these connections schedules the next check if one of them still does not read, or still has no memory.
        let unread = uses.iter().filter(|(_, used)| used.unread.is_some());
        self.ready.extend(unread.map(|(link, _)| *link));
        self.ready.extend(self.shared.without_memory.keys());
    }

    /// Looks at all connections if any timer may have expired. Closes those whose time is over, lets the drain serve those with another
    /// expired timer, and finds the time of the next look.
    fn run_timers(&mut self, backend: &impl Backend) {
        if self.shared.now < self.look_at {
            return;
        }
        self.look_at = Time::NEVER;
        let mut overdue = Vec::new();
        for (link, connection) in &mut self.connections {
            let due = connection.next_deadline(&self.shared);
            if connection.ends_at(&self.shared) <= self.shared.now {
                overdue.push(*link);
            } else if due <= self.shared.now {
                // The drain adds its next deadline to `look_at` after it has served it.
                connection.check_password_again(&mut self.shared, backend);
                self.ready.insert(*link);
            } else {
                self.look_at = self.look_at.min(due);
            }
        }
        for link in overdue {
            self.close(link);
        }
    }
}

impl Shared {
    /// Returns the unread answers that a connection may have before it gets another reply to a query, or events.
    fn room(&self) -> usize {
        let free = self.budget.share().saturating_sub(self.wanted_bytes);
        free.min(self.options.waiting_bytes_max)
    }

    /// Records whether a connection waits for memory, and how much replies to others have to leave free for it.
    fn set_lack(&mut self, link: LinkId, lack: Option<Lack>) {
        let before = match lack {
            Some(lack) => self.without_memory.insert(link, lack),
            None => self.without_memory.remove(&link),
        };
        // This runs whenever a connection is served, so all are searched only after a change.
        let keep_free = |lack: Option<Lack>| lack.map_or(0, |lack| lack.keep_free);
        if keep_free(before) != keep_free(lack) {
            let amounts = self.without_memory.values().map(|lack| lack.keep_free);
            self.wanted_bytes = amounts.max().unwrap_or(0);
        }
    }
}
