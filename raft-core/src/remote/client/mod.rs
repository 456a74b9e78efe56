//! A client: sends requests to one server after another until they are answered.
//!
//! Read first: [`attempts`] for the course of a request. [`links`] opens and closes connections, [`traffic`] uses them,
//! [`overdue`] decides about requests without an answer, [`ranking`] chooses among hosts, and
//! [`polls`] has what is special about events and members. [`identity`] keeps requests from other
//! clusters.
//!
//! A *server* is a node with one replica, and a *host* has replicas of many groups. Fields named `server` are indexes into the list of a
//! group, whichever kind it has. A *poll* is a request for events or members, which the server keeps until it has news.
//!
//! Invariant: each request ends once, at the latest at its deadline. A command keeps its serial number until then. A request
//! that is bound to a cluster is sent to no server that names another one.

mod attempts;
mod discovery;
pub(super) mod error;
mod greeting;
mod identity;
pub(super) mod interface;
pub(super) mod job;
mod link;
mod links;
mod overdue;
mod pacing;
mod polls;
mod ranking;
mod servers;
mod sessions;
pub(super) mod task;
mod traffic;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

use self::error::TaskError;
use self::identity::Homes;
use self::interface::{ClientInput, ClientOptions, ClientOutput};
use self::link::Link;
use self::links::Host;
use self::pacing::Pacing;
use self::polls::Gap;
use self::ranking::Route;
use self::servers::Servers;
use self::sessions::{SessionKey, Sessions};
use self::task::{Kind, Task};
use crate::remote::format::calls::{Call, WAIT_MAX};
use crate::remote::link_id::LinkId;
use crate::remote::retry::Attempts;
use crate::remote::timers::Timers;
use crate::replica::Serial;
use crate::{ClusterId, GroupId, RequestId, Span, Time};

/// The time for ending a session. If that fails, the session expires.
const END_TIMEOUT: Span = Span::from_millis(5_000);
/// The time without requests after which a group is forgotten. By default, its sessions have expired by then.
const FORGET_AFTER: Span = Span::from_millis(3_600_000);

/// A client of one cluster of servers, or of all groups of a cluster of hosts. See the [module](crate::remote) for the contract.
///
/// It has one link to each host. It does not limit the number of requests.
#[derive(Debug)]
pub struct Client {
    options: ClientOptions,
    now: Time,
    random: ChaCha8Rng,
    /// The state of each group; under `None` that of a cluster of servers.
    groups: BTreeMap<Option<GroupId>, Group>,
    /// The earliest time of the next search for unused groups.
    forget_at: Time,
    /// The host at each address in the options, and then those that were learned.
    hosts: Vec<Host>,
    /// The earliest time of the next probes of silent hosts.
    probe_at: Time,
    /// The cluster of these hosts, once the options or a welcome have named it.
    host_cluster: Option<ClusterId>,
    homes: Homes,
    /// Whether new links may ask for the cluster: not after a welcome in format 1.5, whose servers
    /// count the question as a refused client.
    may_ask_cluster: bool,
    links: BTreeMap<LinkId, Box<Link>>,
    /// The deadlines of the links without a welcome.
    opening: Timers<LinkId>,
    /// Links that may have something to send.
    sending: BTreeSet<LinkId>,
    /// Links that were silent for too long. They get no more requests, but may still deliver replies.
    silent: Vec<LinkId>,
    /// The requests that have not ended.
    asks: BTreeMap<RequestId, Box<Ask>>,
    /// The number of these that the caller has made.
    awaited: usize,
    /// One timer for each request.
    timers: Timers<RequestId>,
    /// Groups whose sessions may have room for commands that wait.
    with_room: BTreeSet<Option<GroupId>>,
    /// The last number of a request or an attempt.
    last_number: u64,
    /// The last number of a link. Links have their own, which grow slowly: a driver may have only 32 bits for them.
    last_link: u64,
    retries: u64,
    pacing: Pacing,
    is_closing: bool,
    outputs: Vec<ClientOutput>,
}

/// The client's state for one group of hosts, or for a cluster of servers.
#[derive(Debug)]
struct Group {
    servers: Servers,
    /// The index of the server for new requests.
    server: usize,
    /// Whether any server has replied to a request.
    has_reply: bool,
    sessions: Sessions,
    /// Commands that wait for a session with room for them.
    without_session: VecDeque<RequestId>,
    /// Whether a poll for the members is under way.
    is_following: bool,
    /// The earliest time of the next search for a server that has a leader.
    search_at: Time,
    /// The number of its requests.
    asks: usize,
    /// When its last request ended.
    used: Time,
}

/// A request in progress, with all its attempts.
#[derive(Debug)]
struct Ask {
    kind: Kind,
    group: Option<GroupId>,
    owner: Owner,
    timeout: Span,
    /// The serial number of a command, once it has a place in a session.
    serial: Option<Serial>,
    /// The cluster to which it is bound: by its session, its caller, or its first attempt. Otherwise [`ClusterId::NONE`].
    cluster: ClusterId,
    /// The link on which its next attempt needs no further question for the cluster.
    checked_at: Option<LinkId>,
    attempts: Attempts,
    /// The time after which the next attempt is withdrawn.
    patience: Span,
    /// The number of attempts whose answer may still arrive.
    unanswered: u32,
    /// The report that the reply was not kept. It is the result unless an earlier attempt has the reply.
    lost: Option<String>,
    /// Whether it is a query that a withdrawal has found executing. That attempt is its last one.
    has_hung: bool,
    stage: Stage,
    route: Route,
    /// The index of the server to ask.
    server: usize,
    /// The servers that have failed in this round.
    tried: BTreeSet<usize>,
    /// Whether one of them may take the request later.
    may_succeed: bool,
    /// The latest obstacle that says nothing about other requests to that server.
    refusal: Option<String>,
    /// For a poll: the refusals of servers that lack its events.
    gap: Option<Box<Gap>>,
    /// When something has to happen even without an answer.
    due: Time,
}

/// Who gets the result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Caller,
    /// The opening or the end of a session.
    Sessions,
    /// The poll that follows the members.
    Members,
    /// The search for a server that has a leader.
    Search,
}

/// The event for which a request waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waits for a session with room for another command.
    NoSession,
    /// Waits before the next attempt.
    Paused,
    /// Waits in a queue of this link.
    Queued(LinkId),
    /// Waits for the answer to its latest attempt.
    Sent(Sent),
    /// Took effect, and waits for the answers to earlier attempts.
    Executed,
}

/// The latest attempt at a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sent {
    link: LinkId,
    /// The number of the attempt, which is its id on the link.
    attempt: u64,
    /// When the attempt is withdrawn or given up.
    overdue: Time,
    /// Whether it only asks the server for its cluster.
    asks_cluster: bool,
    /// Whether a withdrawal is under way, or has failed.
    is_withdrawn: bool,
}

impl Client {
    /// Creates a client, which connects when it has a request. Give each client another seed: it spreads their retries.
    ///
    /// # Errors
    ///
    /// If the options allow no request.
    pub fn new(options: ClientOptions, seed: u64) -> Result<Self, TaskError> {
        if options.nodes.is_empty() {
            return Err(TaskError::Refused("there is no server to ask".into()));
        }
        if options.patience == Span(0) {
            return Err(TaskError::Refused("`patience` must be above zero".into()));
        }
        Ok(Self {
            hosts: options.nodes.iter().cloned().map(Host::at).collect(),
            probe_at: Time::NEVER,
            host_cluster: options.host_cluster,
            homes: Homes::new(options.follows_recovery),
            may_ask_cluster: true,
            options,
            now: Time(0),
            random: ChaCha8Rng::seed_from_u64(seed),
            groups: BTreeMap::new(),
            forget_at: Time(0),
            links: BTreeMap::new(),
            opening: Timers::default(),
            sending: BTreeSet::new(),
            silent: Vec::new(),
            asks: BTreeMap::new(),
            awaited: 0,
            timers: Timers::default(),
            with_room: BTreeSet::new(),
            last_number: 0,
            last_link: 0,
            retries: 0,
            pacing: Pacing::default(),
            is_closing: false,
            outputs: Vec::new(),
        })
    }

    /// Starts a request to a group of hosts, or with `None` to servers. Requests in flight take effect in any order.
    pub fn ask(
        &mut self,
        at: Time,
        group: Option<GroupId>,
        mut task: Task,
        timeout: Span,
    ) -> RequestId {
        self.now = self.now.max(at);
        // The server keeps a poll for this long if it has no events.
        if let Kind::Call(Call::Events { wait, .. }, _) = &mut task.kind {
            *wait = self.half_patience().min(WAIT_MAX);
        }
        self.add_group(group);
        // A cluster of servers has no hosts.
        if group.is_some() {
            self.probe_silent_hosts(group);
            self.choose_host(group);
        }
        self.awaited += 1;
        self.begin(group, task, timeout, Owner::Caller)
    }

    /// Handles an input. Its effects follow with the next drain.
    pub fn handle(&mut self, at: Time, input: ClientInput<'_>) {
        self.now = self.now.max(at);
        match input {
            ClientInput::Connected(link, password) => self.connected(link, password),
            ClientInput::Received(link, bytes) => self.received(link, bytes),
            ClientInput::Written(link, count) => self.written(link, count),
            ClientInput::Closed(link, error) => self.closed(link, error),
            ClientInput::Tick => {}
        }
    }

    /// Appends all pending work for the driver to `outputs`.
    pub fn drain(&mut self, outputs: &mut Vec<ClientOutput>) {
        // Each step can cause work for an earlier one: a request that cannot be sent fails, and its next attempt may be due at once.
        loop {
            self.run_timers();
            while let Some(group) = self.with_room.pop_first() {
                self.use_sessions(group);
            }
            while let Some(link) = self.sending.pop_first() {
                self.send(link);
            }
            if self.is_closing && self.awaited == 0 {
                self.end_sessions();
            }
            if !self.has_work() {
                break;
            }
        }
        self.close_unneeded_links();
        outputs.append(&mut self.outputs);
    }

    /// Returns when to give [`ClientInput::Tick`] and drain. That is at once after an input that was not drained.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        if self.has_work() || !self.outputs.is_empty() {
            return Some(self.now);
        }
        self.next_timer()
    }

    /// Returns the bytes to write to a link.
    #[must_use]
    pub fn unsent(&self, link: LinkId) -> &[u8] {
        self.links.get(&link).map_or(&[], |link| &link.output.bytes)
    }

    /// Returns the number of retries so far.
    #[must_use]
    pub const fn retries(&self) -> u64 {
        self.retries
    }

    /// Ends the polls at once, and the sessions after the other requests. Drive the client until it [is closed](Client::is_closed).
    pub fn close(&mut self) {
        self.is_closing = true;
        self.end_all(Kind::is_poll);
    }

    /// Returns whether the last drain has completed [`Client::close`]. The links can then be dropped.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closing
            && self.asks.is_empty()
            && self.groups.values().all(|group| group.sessions.is_empty())
    }

    /// Returns the earliest deadline of any request or link, unless there is none or it never comes.
    fn next_timer(&self) -> Option<Time> {
        let request = self.timers.next_deadline().unwrap_or(Time::NEVER);
        let link = self.opening.next_deadline().unwrap_or(Time::NEVER);
        let earliest = request.min(link);
        (earliest != Time::NEVER).then_some(earliest)
    }

    /// Returns whether a drain has anything to do now: to send, to give sessions to commands, or to run a timer.
    fn has_work(&self) -> bool {
        !self.sending.is_empty()
            || !self.with_room.is_empty()
            || self.next_timer().is_some_and(|due| due <= self.now)
    }

    /// Returns half the patience, rounded up so that it is never zero.
    const fn half_patience(&self) -> Span {
        Span(self.options.patience.0.div_ceil(2))
    }

    /// Returns a new number for a request or an attempt. The first is 1, because 0 is the id of pings.
    const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Creates the state of a group with its first request. Only new groups take more memory, so unused ones are forgotten here.
    fn add_group(&mut self, key: Option<GroupId>) {
        if self.groups.contains_key(&key) {
            return;
        }
        self.forget_groups();

        let mut servers = Servers::new(&self.options.nodes);
        // A group of hosts also gets the hosts that the client has learned, at the same indexes. A forgotten one, which no host
        // names any more, keeps its index but is not asked.
        if key.is_some() {
            for (index, host) in self.hosts.iter().enumerate().skip(self.options.nodes.len()) {
                servers.set_host(index, &host.address, host.is_forgotten);
            }
        }
        // This may choose a forgotten or dead host. `choose_host` moves on from it before the request begins.
        let first_server = match key {
            Some(group) if self.options.spreads_groups => group.0 % servers.len() as u64,
            Some(_) | None => 0,
        };

        let group = Group {
            server: usize::try_from(first_server).unwrap_or(0),
            servers,
            has_reply: false,
            sessions: Sessions::default(),
            without_session: VecDeque::new(),
            is_following: false,
            search_at: Time(0),
            asks: 0,
            used: self.now,
        };
        self.groups.insert(key, group);
    }

    /// Forgets the groups that were not used for [`FORGET_AFTER`], which may have been deleted. Looks for them only once in that time.
    fn forget_groups(&mut self) {
        if self.now < self.forget_at {
            return;
        }
        self.forget_at = self.now + FORGET_AFTER;

        let mut unused = Vec::new();
        for (key, group) in &self.groups {
            let is_idle = group.asks == 0 && group.used + FORGET_AFTER <= self.now;
            // A late answer needs its group, even if its request has ended.
            if is_idle && !self.expects_answers(*key) {
                unused.push(*key);
            }
        }
        for key in unused {
            self.groups.remove(&key);
            for link in self.links.values_mut() {
                link.channels.remove(&key);
            }
        }
    }

    /// Returns whether any link has an attempt of this group without an answer.
    fn expects_answers(&self, key: Option<GroupId>) -> bool {
        let mut channels = self
            .links
            .values()
            .filter_map(|link| link.channels.get(&key));
        channels.any(|channel| channel.attempts > 0)
    }

    /// Takes the last step of closing, after the caller's requests have ended: gives up the client's own requests, and asks the
    /// servers to end all sessions.
    fn end_sessions(&mut self) {
        // Each drain comes here, and must not give up the requests that an earlier one has begun.
        let is_under_way = self
            .asks
            .values()
            .any(|ask| matches!(ask.kind, Kind::End(_)));
        if is_under_way {
            return;
        }
        self.end_all(|_| true);

        for key in Vec::from_iter(self.groups.keys().copied()) {
            for SessionKey { cluster, session } in group_of(&mut self.groups, key).sessions.take() {
                let task = Task::new(Kind::End(session)).only_in(cluster);
                self.begin(key, task, END_TIMEOUT, Owner::Sessions);
            }
        }
    }

    /// Ends all requests of the chosen kinds as not done, because the client is closing.
    fn end_all(&mut self, is_chosen: fn(&Kind) -> bool) {
        let chosen = self.asks.iter().filter(|(_, ask)| is_chosen(&ask.kind));
        for id in Vec::from_iter(chosen.map(|(id, _)| *id)) {
            self.end(id, Err(TaskError::NotDone("the client is closing".into())));
        }
    }
}

/// Returns the group of a request or a channel.
fn group_of(groups: &mut BTreeMap<Option<GroupId>, Group>, key: Option<GroupId>) -> &mut Group {
    groups
        .get_mut(&key)
        .expect("a group stays while it has requests or channels")
}
