//! The interface between the main loop and its replicas.

use std::any::Any;

use bytes::Bytes;
use mio::Registry;
use mio::event::Event;
use raft_core::engine::AskError;
use raft_core::{Envelope, Input, Member, Refusal, Span, Status, Time};

use crate::error::StopError;
use crate::os::clock;
use crate::runtime::report::recorder::Recorder;
use crate::runtime::report::{ProcessStatus, View};
use crate::runtime::resources::Resources;
use crate::status::log_stats::LogStats;
use crate::storage::log::writer::{LogEvent, LogJob};
use crate::threads::channel::Sender;
use crate::transport::{PeerTransport, Reported, TransportEvent};

/// A state machine with its calls, and later with their results. Only the [`LocalReplicas`] that made it know the type.
pub(crate) trait AnyJob: Any + Send {
    /// Makes the calls, which take as long as the program's code does.
    fn run(&mut self);
}

pub(crate) type Job = Box<dyn AnyJob>;

/// The result of a transfer of leadership before a stop.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HandOver {
    Done,
    /// The leader knows of no follower that could lead.
    NoFollower,
    /// There was no leadership, or it could not be transferred.
    Nothing,
}

/// The resources that the main loop lends to its replicas.
pub(crate) struct Io {
    pub(crate) now: Time,
    /// For registering sockets with the poller.
    pub(crate) registry: Registry,
    pub(crate) transport: Box<dyn PeerTransport>,
    pub(crate) transport_events: Vec<TransportEvent>,
    /// Jobs for the log, passed on after messages were sent.
    pub(crate) log_jobs: Vec<LogJob>,
    pub(crate) log_stats: LogStats,
    pub(crate) resources: Resources,
    pub(crate) recorder: Recorder,
    pub(crate) stopping: Option<Result<(), StopError>>,
    /// Once a planned stop was asked for: the time for the transfer of leadership.
    pub(crate) hand_over_limit: Option<Span>,
    /// Whether a planned stop has come so far that new requests are refused.
    pub(crate) refuses_requests: bool,
    pub(crate) request_timeout: Span,
    /// Whether another thread would drive on during a slow job.
    pub(crate) has_standby: bool,
}

impl Io {
    pub(crate) fn new(
        registry: Registry,
        transport: Box<dyn PeerTransport>,
        resources: Resources,
        request_timeout: Span,
    ) -> Self {
        Self {
            recorder: Recorder::default(),
            now: clock::now(),
            registry,
            transport,
            transport_events: Vec::new(),
            log_jobs: Vec::new(),
            log_stats: LogStats::default(),
            resources,
            stopping: None,
            hand_over_limit: None,
            refuses_requests: false,
            request_timeout,
            has_standby: false,
        }
    }

    /// A lease only counts at a time after the arrival of its read. The thread may have been paused since it last read the clock, and
    /// another node may have become leader.
    pub(crate) fn read_clock_for_lease(&mut self) {
        self.now = clock::now();
    }

    /// Stops after this round. The first result is kept.
    pub(crate) fn stop(&mut self, result: Result<(), StopError>) {
        self.stopping.get_or_insert(result);
    }

    /// Begins a planned stop, unless one is in progress. The transfer of leadership may take
    /// `limit`, by default the request timeout.
    pub(crate) fn plan_stop(&mut self, limit: Option<Span>) {
        let limit = limit.unwrap_or(self.request_timeout);
        self.hand_over_limit.get_or_insert(limit);
    }

    /// Returns the part of a status that belongs to the process. `needed_bytes` must be free before a full disk accepts writes.
    pub(crate) fn status(&self, needed_bytes: Option<u64>) -> ProcessStatus<'_> {
        ProcessStatus {
            transport: &*self.transport,
            log: self.log_stats,
            measured: self.resources.latest(needed_bytes),
        }
    }

    /// Returns what reports about a node need.
    pub(crate) fn view<'a>(&'a self, status: Status<'a>) -> View<'a> {
        View {
            status,
            transport: &*self.transport,
            now: self.now,
        }
    }
}

/// The replica of a server, or all replicas of a host, with any state machine.
pub(crate) trait LocalReplicas: Send {
    /// Handles an event of a client's socket.
    fn on_ready(&mut self, _event: &Event, _registry: &Registry) {}
    fn input(&mut self, now: Time, input: Input);
    /// Handles a message of a peer.
    fn receive(&mut self, now: Time, envelope: Box<Envelope>);
    /// Handles a message for the front, or for the host.
    fn receive_opaque(&mut self, now: Time, from: Member, message: Bytes);
    /// Handles the answer to a question of a server for the identity of a node.
    fn answered(&mut self, _io: &Io, _question: u64, _answer: Result<Reported, AskError>) {}
    fn on_log_event(&mut self, io: &mut Io, event: LogEvent);
    /// Counts a message that the transport has refused.
    fn count_refused(&mut self, refusal: Refusal);
    /// Passes its own input to the replica, and runs its timers. Returns true if more calls of clients may be waiting.
    fn take_input(&mut self, io: &mut Io) -> bool;
    /// Passes the requests of its front to the replica.
    fn take_requests(&mut self, io: &mut Io);
    /// Lets a host serve the replicas that have inputs. It is called again after each job that it returns.
    fn serve_inputs(&mut self, _io: &mut Io) -> Option<Job> {
        None
    }

    /// Carries out the outputs of the replica. Returns true if there were any.
    fn carry_out(&mut self, io: &mut Io) -> bool;
    /// Returns the calls of a server's state machine that are due, unless earlier ones are running.
    fn next_job(&mut self) -> Option<Job> {
        None
    }
    fn take_back(&mut self, io: &mut Io, done: Job);
    /// Writes replies at the end of the turn that began at `start`. Returns true if requests are left.
    fn end_turn(&mut self, io: &mut Io, start: Time) -> bool;
    fn next_deadline(&self, now: Time) -> Option<Time>;
    /// Begins to give all leadership to other nodes, for at most `limit`.
    fn hand_over(&mut self, io: &mut Io, limit: Span, done: Sender<HandOver>);
    /// Lets the requests with retries end by this time, and then ends their sessions. Returns
    /// whether there are any.
    fn close_retries(&mut self, now: Time, deadline: Time) -> bool;
    /// Returns whether a client waits for a request that was accepted.
    fn has_requests(&self) -> bool;
    /// Refuses the calls that were sent but not taken, and all later ones, as those of a planned stop.
    fn refuse_queued_calls(&mut self);
    /// Saves a recording after a panic.
    fn record_panic(&mut self, _io: &Io) {}
}
