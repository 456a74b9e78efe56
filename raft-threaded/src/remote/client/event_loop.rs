//! The thread of a client: sends requests to one server after another until they are answered.
//!
//! Read first: [`crate::types::retry`], which decides about the next attempt.
//!
//! Invariant: each request ends once, at the latest at its deadline. A command keeps its serial number until then.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TryRecvError, unbounded};
use mio::{Events, Poll, Registry, Token};
use raft_core::replica::{MachineFailure, Position, Serial, WatchRefusal};
use raft_core::{Bytes, NodeId, Span, Time};
use tracing::error;

use super::connection::{Accepted, Cause, Failed, Link, Open, connect};
use super::handle::{Counts, Done, Submission, Task};
use super::servers::Servers;
use super::sessions::Sessions;
use crate::base::clock::{self, span};
use crate::base::inbox::Wakeup;
use crate::remote::calls::{Call, WAIT_MAX, encode, take};
use crate::remote::options::RemoteOptions;
use crate::remote::protocol::{Answer, Request, Terms, put_frame};
use crate::types::remote_error::RemoteError;
use crate::types::retry::{Attempts, Failure};
use crate::types::roster::Roster;

pub(crate) const WAKER: Token = Token(0);
const FIRST_NODE: usize = 1;
/// The length of the serial number of a command, which a call may use besides the limit for requests.
const SERIAL_BYTES: usize = 32;
const SCRATCH_BYTES: usize = 64 << 10;
/// The number of silent connections to one server that are kept for late replies.
const SILENT_MAX: usize = 4;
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
                for session in sessions {
                    self.begin(Task::End(session), END_TIMEOUT, None);
                }
                continue;
            }
            match poll.poll(&mut events, self.time_to_wait()) {
                Err(error) if error.kind() != ErrorKind::Interrupted => {
                    error!(%error, "polling failed");
                }
                Ok(()) | Err(_) => {}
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
                Ok((task, timeout, done)) => self.begin(task, timeout, Some(done)),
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

    fn begin(&mut self, task: Task, timeout: Duration, done: Option<Done>) {
        let id = self.insert(task, timeout, done);
        self.advance(id);
    }

    /// Polls for other members than those with this checksum, after a pause.
    fn follow(&mut self, known: u32, pause: Span) {
        self.is_following = true;
        if !self.is_closing {
            let wait = span(self.options.patience * 5).min(WAIT_MAX);
            let id = self.insert(
                Task::Call(Call::Roster { known, wait }, Bytes::new()),
                Duration::MAX,
                None,
            );
            self.set_due(id, self.now + pause);
        }
    }

    /// Adds a request that is paused, and returns its id.
    fn insert(&mut self, task: Task, timeout: Duration, done: Option<Done>) -> u64 {
        let attempts = task.attempts(timeout);
        let until = attempts.until();
        self.next_id += 1;
        let ask = Ask {
            task,
            timeout,
            done,
            serial: None,
            attempts,
            unanswered: 0,
            lost: None,
            stage: Stage::Paused,
            server: self.server,
            tried: BTreeSet::new(),
            may_succeed: false,
            refusal: None,
            gap: (BTreeSet::new(), None),
            due: until,
        };
        self.timers.insert((until, self.next_id));
        self.asks.insert(self.next_id, ask);
        self.next_id
    }

    /// Prepares the next attempt at a request. [`Driver::send`] sends it.
    fn advance(&mut self, id: u64) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        if matches!(ask.task, Task::Command(_)) && ask.serial.is_none() {
            ask.stage = Stage::NoSession;
            self.without_session.push_back(id);
            self.has_room = true;
        } else {
            ask.stage = Stage::Queued;
            self.nodes[ask.server].queue.push_back(id);
        }
        let until = ask.attempts.until();
        self.set_due(id, until);
    }

    /// Lets commands continue that wait for a session. Opens another one if all are full.
    fn use_sessions(&mut self) {
        self.has_room = false;
        while let Some(id) = self.without_session.front().copied() {
            // It may have reached its deadline.
            if let Some(ask) = self.asks.get_mut(&id) {
                ask.serial = self.sessions.begin();
                if ask.serial.is_none() {
                    let timeout = ask.timeout;
                    if self.sessions.may_open() {
                        self.sessions.is_opening = true;
                        self.begin(Task::Register, timeout, None);
                    }
                    return;
                }
                self.advance(id);
            }
            self.without_session.pop_front();
        }
    }

    fn set_due(&mut self, id: u64, due: Time) {
        if let Some(ask) = self.asks.get_mut(&id) {
            self.timers.remove(&(ask.due, id));
            ask.due = due;
            self.timers.insert((due, id));
        }
    }

    /// Sends queued requests to a server, up to its limit. Connects first if necessary.
    fn send(&mut self, server: usize) {
        let node = &mut self.nodes[server];
        let Link::Open(open) = &mut node.link else {
            return self.connect(server);
        };
        let mut sent = Vec::new();
        let mut refused = Vec::new();
        while open.has_room()
            && let Some(id) = node.queue.pop_front()
        {
            // It may have reached its deadline.
            let Some(ask) = self.asks.get_mut(&id) else {
                continue;
            };
            let mut wait = span(self.options.patience);
            let (request, bytes) = match &ask.task {
                Task::Call(call, rest) => {
                    if let Some(why) = unfit(call, &open.terms) {
                        refused.push((id, Failed(Failure::NotHere, Cause::Refusal(why))));
                        continue;
                    }
                    wait = Span(wait.0.saturating_add(call.wait().0));
                    let call = encode(call, rest);
                    let bytes = call.len().saturating_sub(SERIAL_BYTES);
                    (Request::Call(call), bytes)
                }
                Task::Register => (Request::Register, 0),
                Task::End(session) => (Request::End(*session), 0),
                Task::Query(consistency, query) => {
                    (Request::Query(*consistency, query.clone()), query.len())
                }
                Task::Command(command) => {
                    let Some(serial) = ask.serial else {
                        unreachable!("a command has a serial number before it is queued");
                    };
                    let serial = self.sessions.again(serial);
                    (Request::Command(serial, command.clone()), command.len())
                }
            };
            let limit = open.terms.request_bytes_max;
            if bytes as u64 > limit {
                let why =
                    format!("a request of {bytes} bytes exceeds the server's limit of {limit}");
                refused.push((id, Failed(Failure::Refused, Cause::Refusal(why))));
                continue;
            }
            self.next_attempt += 1;
            let attempt = self.next_attempt;
            put_frame(&mut open.stream.output, |out| request.put(attempt, out));
            open.sent.insert(attempt, id);
            open.polls.extend(ask.task.is_poll().then_some(attempt));
            ask.unanswered += 1;
            ask.stage = Stage::Sent(attempt, self.now);
            sent.push((id, (self.now + wait).min(ask.attempts.until())));
        }
        for (id, due) in sent {
            self.set_due(id, due);
        }
        for (id, failed) in refused {
            self.failed(id, failed);
        }
    }

    /// Connects to a server on another thread, which may block.
    fn connect(&mut self, server: usize) {
        let node = &mut self.nodes[server];
        node.link = Link::Connecting;
        let address = node.address.clone();
        let (options, wakeup) = (Arc::clone(&self.options), Arc::clone(&self.wakeup));
        let connected = self.connected.0.clone();
        let started = thread::Builder::new()
            .name("raft-connect".to_string())
            .spawn(move || {
                let result = connect(&address, &options);
                // The driver may have ended.
                let _ = connected.send((server, result));
                wakeup.notify();
            });
        if let Err(error) = started {
            // It is handled later, because the caller may be handling another failure.
            let failed = Err(Failed::from(error));
            let _ = self.connected.0.send((server, failed));
            self.wakeup.notify();
        }
    }

    fn connected(&mut self, server: usize, result: Result<Accepted, Failed>) {
        let token = Token(FIRST_NODE + server);
        let open = result.and_then(|accepted| {
            let cluster = accepted
                .terms
                .member
                .as_ref()
                .map(|(_, roster)| roster.cluster);
            if let Some(why) = self.nodes.refusal(server, cluster) {
                return Err(Failed(Failure::NotHere, Cause::Broken(why)));
            }
            Open::new(accepted, &self.registry, token, self.options.patience).map_err(Failed::from)
        });
        self.nodes[server].is_unreachable = open.is_err();
        match open {
            Ok(open) => {
                let member = open.terms.member.clone();
                self.nodes[server].id = member.as_ref().map(|(node, _)| *node);
                self.nodes[server].link = Link::Open(open);
                if let Some((_, mut roster)) = member.filter(|_| self.options.follows_members) {
                    // It may be incomplete, or older than the reply to the last poll.
                    roster.is_current = false;
                    self.nodes.learn(roster);
                    if !self.is_following {
                        self.follow(0, Span(0));
                    }
                }
            }
            Err(failed) => {
                self.nodes[server].link = Link::Idle;
                self.fail_queued(server, &failed);
            }
        }
    }

    fn fail_queued(&mut self, server: usize, failed: &Failed) {
        for id in core::mem::take(&mut self.nodes[server].queue) {
            self.failed(id, failed.clone());
        }
    }

    /// Handles the answers of a server, and closes the silent connections for which no request waits.
    fn receive(&mut self, server: usize) {
        let mut link = core::mem::replace(&mut self.nodes[server].link, Link::Idle);
        let received = match &mut link {
            Link::Open(open) => self.take_answers(server, open),
            Link::Idle | Link::Connecting => Ok(()),
        };
        self.nodes[server].link = link;
        if let Err(why) = received {
            self.disconnect(server, &Cause::Broken(why));
        }
        for mut open in core::mem::take(&mut self.nodes[server].silent) {
            let ended = self.take_answers(server, &mut open).err();
            self.retire(server, open, &ended.map_or(Cause::Silence, Cause::Broken));
        }
    }

    /// Handles the answers on a connection. Returns why it has ended, if so.
    fn take_answers(&mut self, server: usize, open: &mut Open) -> Result<(), String> {
        loop {
            match open.receive(&mut self.scratch, self.now) {
                Ok(Some((attempt, answer))) => {
                    open.polls.remove(&attempt);
                    // The request may have reached its deadline, or been sent to another server.
                    if let Some(id) = open.sent.remove(&attempt) {
                        self.answered(server, id, attempt, answer);
                    }
                }
                Ok(None) if open.stream.has_ended => return Err("the connection was closed".into()),
                Ok(None) => return Ok(()),
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    fn answered(&mut self, server: usize, id: u64, attempt: u64, answer: Answer) {
        let task = self.asks.get(&id).map(|ask| &ask.task);
        if !matches!(answer, Answer::Failed(..)) && !task.is_some_and(Task::is_roster) {
            self.nodes[server].failed = None;
        }
        match self.screen(server, id, answer) {
            // This is the result even if the request was sent to another server since.
            Answer::Reply(reply) => self.end(id, Ok(reply)),
            Answer::Registered(session) => {
                self.sessions.opened(session);
                self.end(id, Ok(Bytes::new()));
            }
            Answer::Failed(failure, why) => {
                if self.is_latest(id, attempt) {
                    self.failed(id, Failed(failure, Cause::Refusal(why)));
                }
                self.attempt_over(id);
            }
        }
    }

    /// Turns the reply to a poll into a failed attempt if the server lacks the events, or may lack the present members.
    fn screen(&mut self, server: usize, id: u64, answer: Answer) -> Answer {
        let (Some(ask), Answer::Reply(reply)) = (self.asks.get_mut(&id), &answer) else {
            return answer;
        };
        if ask.task.is_roster()
            && let Some(roster) = take::<Roster>(&mut reply.clone())
            && !roster.is_current
        {
            self.nodes.learn(roster);
            return Answer::Failed(Failure::NotDone, WatchRefusal::CutOff.to_string());
        }
        if matches!(ask.task, Task::Call(Call::Events { .. }, _))
            && let Some(Err(refusal)) = take::<Result<Position, WatchRefusal>>(&mut reply.clone())
        {
            let (nodes, kept) = &mut ask.gap;
            nodes.extend(self.nodes[server].id);
            // An address from the options may belong to another cluster by now.
            if kept.is_none() || matches!(refusal, WatchRefusal::Behind { .. }) {
                *kept = Some(reply.clone());
            }
            let failure = if self.nodes.are_all(nodes) {
                Failure::Refused
            } else {
                Failure::NotHere
            };
            return Answer::Failed(failure, refusal.to_string());
        }
        answer
    }

    /// Notes that an attempt will bring no reply. The reply is lost if that was the last hope for it.
    fn attempt_over(&mut self, id: u64) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        ask.unanswered -= 1;
        if let Some(why) = ask.lost.take_if(|_| ask.unanswered == 0) {
            self.end(id, Err(RemoteError::ReplyLost(why)));
        }
    }

    /// Returns whether a request waits for the outcome of this attempt.
    fn is_latest(&self, id: u64, attempt: u64) -> bool {
        let stage = self.asks.get(&id).map(|ask| ask.stage);
        matches!(stage, Some(Stage::Sent(sent, _)) if sent == attempt)
    }

    /// Closes a connection, unless it may still deliver a reply: the server may only be slow, and sends a large reply once.
    fn retire(&mut self, server: usize, mut open: Open, cause: &Cause) {
        let is_awaited = open.sent.values().any(|id| self.asks.contains_key(id));
        if *cause == Cause::Silence && is_awaited && self.nodes[server].silent.len() < SILENT_MAX {
            return self.nodes[server].silent.push(open);
        }
        open.stream.close(&self.registry);
        open.sent.into_values().for_each(|id| self.attempt_over(id));
    }

    /// Stops using a connection. The outcome of the requests on it is unknown.
    fn disconnect(&mut self, server: usize, cause: &Cause) {
        let node = &mut self.nodes[server];
        let Link::Open(open) = core::mem::replace(&mut node.link, Link::Idle) else {
            return;
        };
        for (&attempt, &id) in &open.sent {
            if self.is_latest(id, attempt) {
                self.failed(id, Failed(Failure::Unknown, cause.clone()));
            }
        }
        self.fail_queued(server, &Failed(Failure::NotDone, cause.clone()));
        self.retire(server, open, cause);
    }

    fn flush(&mut self, server: usize) {
        if let Link::Open(open) = &mut self.nodes[server].link
            && let Err(error) = open.flush(self.now)
        {
            self.disconnect(server, &Cause::Broken(error.to_string()));
        }
    }

    /// Handles requests whose time has come.
    fn take_due(&mut self) {
        while let Some((due, id)) = self.timers.first().copied()
            && due <= self.now
        {
            let Some(ask) = self.asks.get(&id) else {
                unreachable!("a timer belongs to a request");
            };
            let server = ask.server;
            match ask.stage {
                Stage::Paused if self.now < ask.attempts.until() => self.advance(id),
                Stage::Sent(_, at) => {
                    let until = ask.attempts.until();
                    let later = self.nodes[server].link.moves_until(self.options.patience);
                    if self.now < later.min(until) {
                        self.set_due(id, later.min(until));
                        continue;
                    }
                    self.failed(id, Failed(Failure::Unknown, Cause::Silence));
                    if let Link::Open(open) = &self.nodes[server].link
                        && open.heard <= at
                    {
                        self.disconnect(server, &Cause::Silence);
                    }
                }
                Stage::Executed => {
                    let why = ask.lost.clone().unwrap_or_default();
                    self.end(id, Err(RemoteError::ReplyLost(why)));
                }
                Stage::Paused | Stage::Queued | Stage::NoSession => {
                    self.end_unless_again(id, Failure::NotDone, &self.cause(id));
                }
            }
        }
    }

    /// Returns the most useful of the servers' latest errors, after the refusal of the request itself. Among equal ones, it
    /// prefers that of the request's server.
    fn cause(&self, id: u64) -> String {
        let ask = &self.asks[&id];
        let nodes = self
            .nodes
            .after(ask.server)
            .map(|server| &self.nodes[server]);
        let failures = nodes.filter_map(|node| Some((&node.address, node.failed.as_ref()?)));
        let worst = failures.max_by_key(|(_, failed)| failed.weight());
        let worst = worst.map(|(address, Failed(_, cause))| format!("{address}: {cause}"));
        let causes = ask.refusal.clone().into_iter().chain(worst);
        causes
            .reduce(|own, other| format!("{own}; {other}"))
            .unwrap_or_else(|| Cause::Silence.to_string())
    }

    /// Handles a failed attempt.
    fn failed(&mut self, id: u64, failed: Failed) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        let (mut failure, server) = (failed.0, ask.server);
        let mut why = format!("{}: {}", self.nodes[server].address, failed.1);
        match failure {
            Failure::ReplyLost => {
                (ask.stage, ask.lost) = (Stage::Executed, Some(why));
                let until = ask.attempts.until();
                return self.set_due(id, until);
            }
            Failure::SessionEnded => {
                if let Some(serial) = ask.serial.take() {
                    self.sessions.ended(serial.session);
                }
            }
            Failure::Refused => {}
            Failure::NotDone | Failure::NotHere | Failure::Unknown | Failure::Stopped => {
                ask.may_succeed =
                    failure != Failure::NotHere || ask.may_succeed && !ask.tried.is_empty();
                // Another server may be better, also for new requests.
                ask.server = self.nodes.next(server, &mut ask.tried);
                ask.attempts.nodes = self.nodes.after(server).count();
                // The poll for the members tries unreachable servers without end. Stale reads must not wait for them.
                let is_probe = ask.task.is_roster() && self.nodes[ask.server].is_unreachable;
                if self.server == server && !is_probe {
                    self.server = ask.server;
                }
                if failure == Failure::NotHere && matches!(ask.task, Task::Call(..)) {
                    ask.refusal = Some(why);
                } else {
                    self.nodes[server].failed = Some(failed);
                }
                // The order differs between rounds, so only a whole round of refusals may end the request.
                if failure == Failure::NotHere && ask.may_succeed {
                    failure = Failure::NotDone;
                }
                why = self.cause(id);
            }
        }
        self.end_unless_again(id, failure, &why);
    }

    fn end_unless_again(&mut self, id: u64, failure: Failure, why: &str) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        let next = ask.attempts.failed(failure, self.now);
        match RemoteError::unless_again(next, failure, ask.timeout, why) {
            Ok(mut pause) => {
                if !ask.task.is_roster() {
                    self.counts.retried();
                } else if !pause.is_zero() {
                    // The client may be idle, and all servers down for long.
                    pause = self.options.patience / 2;
                }
                ask.stage = Stage::Paused;
                let due = self.now + span(pause);
                self.set_due(id, due);
            }
            Err(error) => self.end(id, Err(error)),
        }
    }

    fn end(&mut self, id: u64, result: Result<Bytes, RemoteError>) {
        let Some(ask) = self.asks.remove(&id) else {
            return;
        };
        self.timers.remove(&(ask.due, id));
        if let Some(serial) = ask.serial {
            self.sessions.answered(serial);
        }
        match ask.done {
            Some(done) => {
                if !ask.task.is_poll() {
                    self.counts.ended();
                }
                let result = result.or_else(|error| ask.gap.1.ok_or(error));
                if let Err(panic) = MachineFailure::catch("callback", || done(result)) {
                    error!("cannot pass a result to a client: {panic}");
                }
            }
            None if matches!(ask.task, Task::End(_)) => {}
            None if ask.task.is_roster() => self.roster_arrived(result.unwrap_or_default()),
            None => self.session_opened(result.err()),
        }
        self.has_room = !self.without_session.is_empty();
    }

    /// Learns the members from a reply, and polls again. After a refusal by all servers, the reply is empty.
    fn roster_arrived(&mut self, mut reply: Bytes) {
        let checksum = crc32fast::hash(&reply);
        let Some(roster) = take(&mut reply) else {
            return self.follow(0, span(self.options.patience));
        };
        self.nodes.learn(roster);
        // Connections that earlier attempts have left occupy places at their servers.
        for server in 0..self.nodes.len() {
            if server != self.server && self.nodes[server].is_unused() {
                self.disconnect(server, &Cause::Silence);
            }
        }
        self.follow(checksum, Span(0));
    }

    /// Continues after a session was opened, or could not be.
    fn session_opened(&mut self, error: Option<RemoteError>) {
        self.sessions.is_opening = false;
        if let Some(error @ RemoteError::Refused(_)) = error {
            // The servers would refuse the commands, too.
            for id in core::mem::take(&mut self.without_session) {
                self.end(id, Err(error.clone()));
            }
        }
    }
}

/// Returns why a server cannot take a call, if so.
fn unfit(call: &Call, terms: &Terms) -> Option<String> {
    let Some((found, _)) = &terms.member else {
        return Some(
            "the server runs an earlier release of this library, which lacks this call: upgrade it"
                .to_string(),
        );
    };
    let Call::Order(Some(expected), _) = call else {
        return None;
    };
    (expected != found).then(|| format!("expected node {expected}, found node {found}"))
}
