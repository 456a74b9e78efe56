//! The thread of a client: sends requests to one server after another until they are answered.
//!
//! Read first: [`attempts`] for the course of a request. [`traffic`] uses the connections, and [`polls`] has what is special
//! about the requests for events and members.
//!
//! Invariant: each request ends once, at the latest at its deadline. A command keeps its serial number until then. A request
//! that is bound to a cluster is sent to no server that names another one.

mod attempts;
mod polls;
mod traffic;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TryRecvError, unbounded};
use mio::{Events, Poll, Registry, Token};
use raft_core::replica::Serial;
use raft_core::{Bytes, ClusterId, NodeId, Span, Time};
use tracing::error;

use super::connection::{Accepted, Failed, Link};
use super::handle::{Counts, Done, Submission, Task};
use super::servers::Servers;
use super::sessions::Sessions;
use crate::base::clock;
use crate::base::inbox::Wakeup;
use crate::remote::options::RemoteOptions;
use crate::types::retry::Attempts;

pub(crate) const WAKER: Token = Token(0);
const FIRST_NODE: usize = 1;
const SCRATCH_BYTES: usize = 64 << 10;
/// The time for ending a session. If that fails, the session expires.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of connecting to the server with an index.
type Connected = (usize, Result<Accepted, Failed>);

struct Ask {
    task: Task,
    timeout: Duration,
    /// `None` for requests of the driver itself.
    done: Option<Done>,
    serial: Option<Serial>,
    /// The cluster to which it is bound: by its session, its caller, or its first attempt. Otherwise [`ClusterId::NONE`].
    cluster: ClusterId,
    /// Whether the latest attempt only asked the server for its cluster.
    has_asked_cluster: bool,
    attempts: Attempts,
    /// The number of attempts whose answer may still arrive.
    unanswered: u32,
    /// The report that the reply was not kept. It is the result unless an earlier attempt has the reply.
    lost: Option<String>,
    stage: Stage,
    /// The index of the server to ask.
    server: usize,
    /// The servers that have failed in this round.
    tried: BTreeSet<usize>,
    /// Whether one of them may take the request later.
    may_succeed: bool,
    /// The latest refusal of a call, which says nothing about other requests to that server.
    refusal: Option<String>,
    /// The nodes that lack the events for this poll, and the reply of one. It is the result unless another node has them.
    gap: (BTreeSet<NodeId>, Option<Bytes>),
    /// When something has to happen even without an answer.
    due: Time,
}

impl Ask {
    /// Returns whether the client has to know the cluster of a server before it sends this request there.
    fn needs_cluster(&self) -> bool {
        let binds = matches!(self.task, Task::Register) || self.task.is_change();
        binds || self.cluster != ClusterId::NONE
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waits for a session with room for another command.
    NoSession,
    /// Waits before the next attempt.
    Paused,
    /// Waits in the queue of a server.
    Queued,
    /// Was sent as the attempt with this number.
    Sent(u64, Time),
    /// Took effect, and waits for the answers to earlier attempts.
    Executed,
}

pub(super) struct Driver {
    options: Arc<RemoteOptions>,
    registry: Registry,
    wakeup: Arc<Wakeup>,
    orders: Receiver<Submission>,
    counts: Arc<Counts>,
    /// For threads that connect.
    connected: (Sender<Connected>, Receiver<Connected>),
    nodes: Servers,
    /// Whether a poll for the members is under way.
    is_following: bool,
    /// The index of the server for new requests.
    server: usize,
    asks: BTreeMap<u64, Ask>,
    timers: BTreeSet<(Time, u64)>,
    sessions: Sessions,
    /// Commands that wait for a session with room for them.
    without_session: VecDeque<u64>,
    /// Whether there may be room since [`Driver::use_sessions`] was last called.
    has_room: bool,
    next_id: u64,
    next_attempt: u64,
    is_closing: bool,
    scratch: Vec<u8>,
    now: Time,
}

impl Driver {
    pub(crate) fn new(
        options: RemoteOptions,
        registry: Registry,
        wakeup: Arc<Wakeup>,
        orders: Receiver<Submission>,
        counts: Arc<Counts>,
    ) -> Self {
        Self {
            nodes: Servers::new(&options.nodes),
            is_following: false,
            options: Arc::new(options),
            registry,
            wakeup,
            orders,
            counts,
            connected: unbounded(),
            server: 0,
            asks: BTreeMap::new(),
            timers: BTreeSet::new(),
            sessions: Sessions::default(),
            without_session: VecDeque::new(),
            has_room: false,
            next_id: 0,
            next_attempt: 0,
            is_closing: false,
            scratch: vec![0; SCRATCH_BYTES],
            now: clock::now(),
        }
    }

    /// Serves the clients until all are dropped and have their replies.
    pub(crate) fn run(mut self, mut poll: Poll) {
        let mut events = Events::with_capacity(64);
        loop {
            self.wakeup.clear();
            self.now = clock::now();
            for event in &events {
                let server = event.token().0.checked_sub(FIRST_NODE);
                let Some(node) = server.and_then(|server| self.nodes.get_mut(server)) else {
                    continue;
                };
                // All connections to a server have the same token.
                if let Link::Open(open) = &mut node.link {
                    open.stream.on_ready(event);
                }
                for open in &mut node.silent {
                    open.stream.on_ready(event);
                }
            }
            while let Ok((server, result)) = self.connected.1.try_recv() {
                self.connected(server, result);
            }
            self.take_orders();
            for server in 0..self.nodes.len() {
                self.receive(server);
            }
            self.take_due();
            self.use_sessions();
            for server in 0..self.nodes.len() {
                while self.nodes[server].can_send() {
                    self.send(server);
                    self.flush(server);
                }
                self.flush(server);
            }
            // Another attempt to open a session, which nobody waits for any more.
            let own = usize::from(self.sessions.is_opening);
            if self.is_closing && self.asks.len() == own {
                let sessions = self.sessions.take();
                if sessions.is_empty() {
                    return;
                }
                for (cluster, session) in sessions {
                    self.begin(Task::End(session), cluster, END_TIMEOUT, None);
                }
                continue;
            }
            if let Err(error) = poll.poll(&mut events, self.time_to_wait())
                && error.kind() != ErrorKind::Interrupted
            {
                error!(%error, "polling failed");
            }
        }
    }

    fn time_to_wait(&self) -> Option<Duration> {
        if self.has_room || !self.wakeup.sleep() {
            return Some(Duration::ZERO);
        }
        let (due, _) = self.timers.first()?;
        Some(match *due - clock::now() {
            Span(0) => Duration::ZERO,
            // The poller counts in milliseconds, and must not wake up too early again and again.
            Span(left) => Duration::from_nanos(left) + Duration::from_millis(1),
        })
    }

    fn take_orders(&mut self) {
        loop {
            match self.orders.try_recv() {
                Ok(order) => self.begin(order.task, order.cluster, order.timeout, Some(order.done)),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => {
                    if !core::mem::replace(&mut self.is_closing, true) {
                        self.asks.retain(|_, ask| !ask.task.is_poll());
                        self.timers.retain(|(_, id)| self.asks.contains_key(id));
                    }
                    return;
                }
            }
        }
    }
}
