//! The main loop of a server or a host, with the parts that it has once: poller, transport and log.
//!
//! Each round collects the input that has arrived, passes it to the replica, drains its actions once, and writes once
//! to each connection. The work for clients has limits, so that heartbeats are sent in time.
//!
//! A round batches proposals and syncs (group commit). Messages are sent before the log thread
//! starts to write, so that followers sync in parallel with the leader.

pub(crate) mod io;
mod planned_stop;
pub(crate) mod shared;
mod standby;
pub(crate) mod stopper;
pub(crate) mod threads;

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use mio::{Events, Poll, Registry, Token};
use raft_core::replica::MachineFailure;
use raft_core::{Input, Member, Time};
use tracing::{error, warn};

use self::io::{Io, Job, LocalReplicas};
use self::planned_stop::PlannedStop;
use self::stopper::{StopRequests, Stopper};
use crate::error::{StartError, StopError};
use crate::net::dns::{Found, Names};
use crate::os::clock;
use crate::runtime::front::TOKEN_MAX;
use crate::storage::log::LogWriter;
use crate::storage::log::writer::{LogEvent, LogJob};
use crate::threads::inbox::{Inbox, Outlet, Wakeup, inbox};
use crate::threads::spawn;
use crate::transport::TransportEvent;

/// The poller token of the waker. A front has the low ones, which its author would try first.
const WAKER: Token = Token(TOKEN_MAX + 1);
/// Capacity of the queue of results from the log thread: more than the writes and reads that a node has in flight.
pub(crate) const LOG_EVENTS_WAITING: usize = 1_024;
/// The poller tokens of the transport.
pub(crate) const TCP_TOKENS: core::ops::Range<usize> = TOKEN_MAX + 2..usize::MAX;

/// Maximum number of times per round that follow-up actions are carried out before sockets are polled again.
const SETTLE_ROUNDS: usize = 8;
/// Capacity of the queue of lookups that have ended. Their threads wait while it is full.
const LOOKUPS_WAITING: usize = 64;

/// The time limit for the answer of a node to the question for its identity.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(3);

const PANICKED: StopError = StopError::Panicked { thread: "replica" };

/// Drops a server, and with it the state machine. Returns its result, which is a panic of the drop if it had no error.
fn dispose<T>(server: T, result: Result<(), StopError>) -> Result<(), StopError> {
    let dropped = MachineFailure::catch("StateMachine::drop", || drop(server));
    result.and(dropped.map_err(StopError::Machine))
}

/// Waits for events. A failure is only logged: the next turn checks the inboxes anyway.
fn wait(poll: &mut Poll, events: &mut Events, timeout: Option<Duration>) {
    match poll.poll(events, timeout) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::Interrupted => {}
        Err(error) => error!(%error, "polling failed"),
    }
}

/// Keeps a flag set until it is dropped.
struct Raised<'a>(&'a AtomicBool);

impl<'a> Raised<'a> {
    fn new(flag: &'a AtomicBool) -> Self {
        flag.store(true, Ordering::Relaxed);
        Self(flag)
    }
}

impl Drop for Raised<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// How far a turn has come.
enum Turn {
    /// The state machine has to be called. Then the turn goes on: see [`MainLoop::take_back`] and [`MainLoop::settle`].
    Call(Job),
    Over(Next),
}

/// The next step after a turn.
#[derive(Debug)]
pub(crate) enum Next {
    /// Run another turn immediately.
    Now,
    /// Run another turn when input arrives, or at the given time.
    Later(Option<Time>),
    /// Stop with this result.
    End(Result<(), StopError>),
}

/// The result of a search for a member, on another thread.
enum Lookup {
    /// A name was resolved.
    Resolved(Member, String, Found),
    /// The member has identified itself at this address.
    Identified(Member, String),
}

/// Shows that a main loop has ended. It is set before the pending requests are dropped, while the result is sent only afterwards.
#[derive(Clone, Default)]
pub(crate) struct StopFlag(Arc<AtomicBool>);

impl StopFlag {
    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

/// The state that the driving thread owns.
pub(crate) struct MainLoop {
    io: Io,
    log: Box<dyn LogWriter>,
    log_events: Inbox<LogEvent>,
    lookups: (Outlet<Lookup>, Inbox<Lookup>),
    replicas: Box<dyn LocalReplicas>,
    /// The start of the present turn.
    start: Time,
    /// Whether more calls of clients may be waiting.
    more_calls: bool,
    /// How often actions were carried out in the present turn.
    rounds: usize,
    stop_requests: StopRequests,
    planned_stop: Option<PlannedStop>,
    stopped: StopFlag,
}

impl MainLoop {
    pub(crate) fn new(
        io: Io,
        (log, log_events): (Box<dyn LogWriter>, Inbox<LogEvent>),
        replicas: Box<dyn LocalReplicas>,
        wakeup: &Arc<Wakeup>,
    ) -> Self {
        Self {
            start: io.now,
            io,
            log,
            log_events,
            lookups: inbox(LOOKUPS_WAITING, wakeup),
            replicas,
            more_calls: false,
            rounds: 0,
            stop_requests: StopRequests::new(wakeup),
            planned_stop: None,
            stopped: StopFlag::default(),
        }
    }

    pub(crate) fn stopper(&self) -> Stopper {
        self.stop_requests.stopper.clone()
    }

    pub(crate) fn stop_flag(&self) -> StopFlag {
        self.stopped.clone()
    }

    /// Runs one round: collects input, passes it to the replicas, and carries out the resulting actions.
    fn turn(&mut self, events: &Events) -> Turn {
        self.read_sockets(events);
        self.start = clock::now();
        self.io.now = self.start;
        self.pass_log_events();
        self.pass_transport_events();
        while let Some(lookup) = self.lookups.1.take() {
            self.on_lookup(lookup);
        }
        self.stop_requests.pass_to(&mut self.io);
        self.more_calls = self.replicas.take_input(&mut self.io);
        self.rounds = 0;
        self.settle()
    }

    /// Takes the state machine back, with the results of its calls.
    fn take_back(&mut self, done: Job) {
        self.io.now = clock::now();
        self.replicas.take_back(&mut self.io, done);
    }

    /// Goes on with a turn during a call of the state machine.
    fn resume(&mut self) -> Turn {
        self.io.now = clock::now();
        self.settle()
    }

    /// Carries out the actions of the replicas until there are none left, until the state machine has to be called, or until
    /// the limit of [`SETTLE_ROUNDS`].
    fn settle(&mut self) -> Turn {
        let mut quiet = false;
        while !quiet && self.rounds < SETTLE_ROUNDS {
            if let Some(job) = self.replicas.serve_inputs(&mut self.io) {
                return Turn::Call(job);
            }
            self.rounds += 1;
            let io = &mut self.io;
            quiet = !self.replicas.carry_out(io);
            io.transport
                .flush(io.now, &io.registry, &mut io.transport_events);
            // Write after sending messages, so that followers sync in parallel with the leader.
            self.pass_log_jobs();
            self.pass_transport_events();
            self.log.work();
            quiet &= !self.pass_log_events();
            if let Some(job) = self.replicas.next_job() {
                return Turn::Call(job);
            }
            if !quiet {
                // A client may already have sent its next command after a reply.
                self.replicas.take_requests(&mut self.io);
            }
        }
        Turn::Over(self.end_turn(quiet))
    }

    /// Ends a turn in which nothing is left to do, or for which there is no more time.
    fn end_turn(&mut self, quiet: bool) -> Next {
        // It comes first, because the replicas write their last replies in the turn that stops them.
        let has_next_step = self.advance_stop();
        let has_work = self.replicas.end_turn(&mut self.io, self.start) || has_next_step;
        if let Some(result) = self.io.stopping.take() {
            // The log thread ends when `self.log` is dropped. Tell it to close the log first.
            self.log.ask(LogJob::Close);
            return Next::End(result);
        }
        if !quiet || self.more_calls || has_work {
            return Next::Now;
        }
        let due = self.replicas.next_deadline(self.io.now).into_iter();
        let due = due.chain(self.planned_stop.as_ref().map(PlannedStop::next_deadline));
        Next::Later(due.chain(self.io.transport.next_deadline()).min())
    }

    /// Goes on with a planned stop, if there is one. Returns whether its next step has begun.
    fn advance_stop(&mut self) -> bool {
        let Some(limit) = self.io.hand_over_limit else {
            return false;
        };
        let stop = self
            .planned_stop
            .get_or_insert_with(|| PlannedStop::new(&self.io));
        stop.advance(&mut *self.replicas, &mut self.io, limit, self.more_calls)
    }

    /// Processes readiness events and reads from the transport. Nothing is passed to the replica yet.
    fn read_sockets(&mut self, events: &Events) {
        let now = clock::now();
        let io = &mut self.io;
        let registry = &io.registry;
        let found = &mut io.transport_events;
        // The inboxes are always checked.
        for event in events.iter().filter(|event| event.token() != WAKER) {
            if io.transport.owns(event.token()) {
                io.transport.on_ready(event, now, registry, found);
            } else {
                self.replicas.on_ready(event, registry);
            }
        }
        io.transport.receive(now, registry, found);
        io.transport.tick(clock::now(), registry, found);
    }

    /// Passes events of the log to the replicas. Returns true if there were any.
    fn pass_log_events(&mut self) -> bool {
        let mut found = false;
        while let Some(event) = self.log_events.take() {
            if !core::mem::replace(&mut found, true) {
                // Read the clock after receiving the event, never before.
                self.io.now = clock::now();
            }
            self.replicas.on_log_event(&mut self.io, event);
        }
        found
    }

    fn pass_transport_events(&mut self) {
        let now = self.io.now;
        let mut found = core::mem::take(&mut self.io.transport_events);
        for event in found.drain(..) {
            match event {
                TransportEvent::Received(envelope) => self.replicas.receive(now, envelope),
                TransportEvent::Opaque(from, message) => {
                    self.replicas.receive_opaque(now, from, message)
                }
                TransportEvent::Unreachable(peer) => {
                    self.replicas.input(now, Input::PeerUnreachable { peer })
                }
                TransportEvent::Down(peer) => self.replicas.input(now, Input::PeerDown { peer }),
                TransportEvent::Refused(refusal) => self.replicas.count_refused(refusal),
                TransportEvent::Answered(question, answer) => {
                    self.replicas.answered(&self.io, question, Ok(*answer))
                }
                TransportEvent::Resolve(member, name) => self.resolve(member, name),
                TransportEvent::Identify(member, address) => self.identify(member, address),
            }
        }
        self.io.transport_events = found;
    }

    fn pass_log_jobs(&mut self) {
        // The queue is bounded by the node, which limits its writes in flight and reads once for each peer.
        let is_open = self.io.log_jobs.drain(..).all(|job| self.log.ask(job));
        if !is_open && self.io.stopping.is_none() {
            // The log thread has ended. Its last event may contain the reason.
            while let Some(event) = self.log_events.take() {
                if let LogEvent::Failed(error) = event {
                    self.io.stop(Err(StopError::Log(error)));
                }
            }
            self.io.stop(Err(StopError::Panicked { thread: "log" }));
        }
    }

    /// Looks up the name of a peer.
    fn resolve(&mut self, member: Member, name: String) {
        let outlet = self.lookups.0.clone();
        let wanted = name.clone();
        let asked = Names::of_system().look_up(&name, move |addresses| {
            outlet.send(Lookup::Resolved(member, wanted, addresses));
        });
        if let Err(error) = asked {
            self.on_lookup(Lookup::Resolved(member, name, Err(error)));
        }
    }

    /// Asks the node at an address whether it is the member.
    fn identify(&self, member: Member, address: String) {
        let outlet = self.lookups.0.clone();
        let Some(inquiry) = self.io.transport.inquiry() else {
            return;
        };
        let spawned = spawn("raft-asking", move || {
            let found = inquiry.who_is(&address, IDENTIFY_TIMEOUT);
            if found.is_ok_and(|found| found.identity.member == member) {
                outlet.send(Lookup::Identified(member, address));
            }
        });
        if let Err(error) = spawned {
            warn!(%error, "cannot start a thread to ask another node for its identity");
        }
    }

    fn on_lookup(&mut self, lookup: Lookup) {
        let io = &mut self.io;
        match lookup {
            Lookup::Resolved(member, name, found) => {
                (io.transport).resolved((member, &name), &found, io.now, &io.registry)
            }
            Lookup::Identified(member, at) => io.transport.found(member, &at, io.now),
        }
    }
}

impl Drop for MainLoop {
    fn drop(&mut self) {
        self.stopped.0.store(true, Ordering::SeqCst);
        if thread::panicking() {
            // The last call in the recording is the one that panicked.
            self.replicas.record_panic(&self.io);
        }
    }
}

/// Creates a poller, its registry for sockets, and its waker.
pub(crate) fn poller() -> Result<(Poll, Registry, Arc<Wakeup>), StartError> {
    let system = StartError::system("cannot create a poller");
    let poll = Poll::new().map_err(system)?;
    let registry = poll.registry().try_clone().map_err(system)?;
    let wakeup =
        Wakeup::new(&registry, WAKER).map_err(StartError::system("cannot create a waker"))?;
    Ok((poll, registry, wakeup))
}
