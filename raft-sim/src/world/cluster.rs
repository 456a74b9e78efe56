//! A cluster on virtual time: schedules events, and simulates the network.
//!
//! Invariant: the same seed and the same calls give the same run, event by event.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};

use raft_core::collections::IdMap;
use raft_core::groups::Packet;
use raft_core::replica::{
    Replica, ReplicaInput, RequestError, SessionId, Setting, SnapshotRefusal,
};
use raft_core::wal::RecoveryError;
use raft_core::{
    Alert, Boot, Bytes, EntryId, Envelope, GroupId, HaltReason, Index, NodeId, Options, Outcome,
    RequestId, Span, Status, Time,
};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use super::capacity::Capacity;
use super::event_loop::{Scheduled, Timing};
use super::group::Group;
use super::network::{Links, Network};
use super::procedures::Ending;
use super::sessions::Heard;
use super::setup::Setup;
use super::state::World;
use super::state_costs::StateCosts;
use crate::disk::MemoryDisk;
use crate::events::recorder::Recorder;
use crate::events::step::{Sent, Step};
use crate::events::trace::{Fate, Happening, Trace};
use crate::judge::Violation;
use crate::workload::machine::{Machine, OpId, Watched, place};

/// A cluster whose members all run in this process, on the current thread.
///
/// An invariant checker observes all nodes. If a node breaks an invariant of Raft, the cluster panics with a
/// description.
pub struct Cluster<S: Machine> {
    pub(crate) world: Box<World<S>>,
    /// The first group that has broken an invariant, once another one was selected.
    pub(crate) broken: Option<GroupId>,
    pub(super) rng: ChaCha8Rng,
    pub(crate) network: Network,
    pub(super) queue: BinaryHeap<Reverse<Scheduled>>,
    pub(super) scheduled: u64,
    pub(super) flights: Vec<Option<Flight>>,
    pub(super) free: Vec<u32>,
    pub(crate) links: Links,
    /// The delay of messages on a link that healed.
    pub(crate) healthy_delay: Span,
    pub(super) timings: Vec<Timing>,
    pub(crate) state_costs: StateCosts,
    /// When the last work ends that has begun with such a cost.
    pub(super) costly_work_ends: Time,
    /// The speeds of each machine, if they are limited. Of the network, only `delay_min` then applies to packets.
    pub(super) capacities: Vec<Capacity>,
    /// A host that the others do not list when they start, as if it had been added later.
    pub(crate) unlisted: Option<NodeId>,
    /// Messages that may arrive again much later.
    pub(super) old: Vec<Flight>,
    /// Copies of the packets between hosts, apart from pulses.
    pub(super) calls: Vec<Flight>,
    /// Selects the messages that do not travel, but wait in `held`.
    pub(super) is_held: Option<Selection>,
    pub(super) held: Vec<Flight>,
    /// The questions and answers in transit, by their numbers.
    pub(super) letters: IdMap<u64, Bytes>,
    /// The share of them that is late.
    pub(crate) late_letters_percent: u64,
    pub(crate) last_op: OpId,
    pub(super) replies: IdMap<RequestId, Result<S::Reply, RequestError>>,
    pub(super) ordered: IdMap<RequestId, Result<Outcome, RequestError>>,
    /// The results of procedures.
    pub(crate) endings: IdMap<RequestId, Ending>,
    pub(super) snapshots: IdMap<RequestId, Result<EntryId, SnapshotRefusal>>,
    /// Registered sessions, by the request that registered each.
    pub(super) session_of: IdMap<RequestId, SessionId>,
    /// Whether replies are kept for the caller.
    pub(crate) keeps_replies: bool,
    /// Whether replies are passed to the simulated clients.
    pub(crate) listens: bool,
    pub(crate) heard: Vec<(OpId, Heard)>,
    pub(super) hash: u64,
    pub(super) events: u64,
    pub(crate) odd: OddCounts,
    pub(crate) recorder: Option<Recorder>,
}

/// Numbers of rare events in the network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OddCounts {
    pub(crate) lost: u64,
    pub(crate) cut: u64,
    pub(crate) repeated: u64,
    pub(crate) old: u64,
    pub(crate) flipped: u64,
    pub(crate) stray: u64,
    pub(crate) unreachable: u64,
    pub(crate) down: u64,
    /// Calls of state machines that may take long.
    pub(crate) slow_calls: u64,
    /// Work on a large state, and the snapshots that have failed at its end.
    pub(crate) costly_work: u64,
    pub(crate) failed_images: u64,
}

/// A choice of messages.
pub(super) type Selection =
    Box<dyn Fn(&Envelope) -> bool + Send + Sync + RefUnwindSafe + UnwindSafe>;

/// A message in transit.
#[derive(Clone)]
pub(super) struct Flight {
    pub(super) packet: Packet,
    pub(super) to: NodeId,
    pub(super) sent: Time,
    /// The bytes in which an endpoint has sent it, with the address of its sender.
    pub(super) letter: Option<Bytes>,
    /// The name of the message in a recorded schedule.
    pub(super) name: Option<Sent>,
}

/// The longest virtual time that [`Cluster::run_until`] waits, in nanoseconds.
const PATIENCE: Span = Span(60_000_000_000);

impl<S: Machine + Default + 'static> Cluster<S> {
    /// Creates a cluster of `nodes` voters. All of them run, and none is the leader yet.
    ///
    /// # Panics
    ///
    /// If a log cannot be created in memory, which is a bug.
    #[must_use]
    pub fn new(nodes: u64, seed: u64, network: Network) -> Self {
        Self::with_options(nodes, seed, network, Options::default())
    }

    /// Creates a cluster with the given options.
    ///
    /// # Panics
    ///
    /// If the options are invalid.
    #[must_use]
    pub fn with_options(nodes: u64, seed: u64, network: Network, options: Options) -> Self {
        Self::with_spares(nodes, 0, seed, network, options)
    }

    /// Creates a cluster with additional servers that are not members yet. Their numbers follow those of the voters.
    /// They join with [`crate::AdminCommand::Add`] or [`crate::AdminCommand::Learner`].
    ///
    /// # Panics
    ///
    /// If the options are invalid.
    #[must_use]
    pub fn with_spares(
        nodes: u64,
        spares: u64,
        seed: u64,
        network: Network,
        options: Options,
    ) -> Self {
        let mut setup = Setup::plain(nodes, spares, options);
        setup.seed = seed;
        let mut cluster = Self::stopped(setup, network);
        for node in cluster.nodes() {
            cluster.start(node).expect("a new log opens");
        }
        cluster
    }
}

impl<S: Machine> Cluster<S> {
    /// Creates a cluster of which no node runs yet.
    pub(crate) fn stopped(setup: Setup<S>, network: Network) -> Self {
        let nodes = usize::try_from(setup.servers()).unwrap_or(usize::MAX);
        Self {
            unlisted: None,
            broken: None,
            endings: IdMap::new(),
            rng: ChaCha8Rng::seed_from_u64(setup.seed),
            world: Box::new(World::new(setup)),
            network,
            queue: BinaryHeap::new(),
            scheduled: 0,
            flights: Vec::new(),
            free: Vec::new(),
            links: Links::new(nodes),
            healthy_delay: Span(500_000),
            timings: vec![Timing::new(); nodes],
            state_costs: StateCosts::default(),
            costly_work_ends: Time(0),
            capacities: Vec::new(),
            old: Vec::new(),
            calls: Vec::new(),
            is_held: None,
            held: Vec::new(),
            letters: IdMap::new(),
            late_letters_percent: 0,
            last_op: 0,
            replies: IdMap::new(),
            ordered: IdMap::new(),
            snapshots: IdMap::new(),
            session_of: IdMap::new(),
            keeps_replies: true,
            listens: false,
            heard: Vec::new(),
            hash: 0,
            events: 0,
            odd: OddCounts::default(),
            recorder: None,
        }
    }

    /// Starts a node from the contents of its disk.
    ///
    /// # Errors
    ///
    /// If its log cannot be recovered.
    ///
    /// # Panics
    ///
    /// If the node is already running, or the recovered state contradicts itself.
    pub fn start(&mut self, node: NodeId) -> Result<(), RecoveryError> {
        self.record(|| Step::Start { node });
        let at = self.local(node);
        self.world.start(at, node)?;
        self.collect(node);
        Ok(())
    }

    /// Returns a node's disk, whether or not the node runs.
    #[must_use]
    pub fn disk(&self, node: NodeId) -> MemoryDisk {
        self.world.server(node).disk.clone()
    }

    /// Returns all nodes, running or not.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        self.world.nodes().collect()
    }

    /// Returns whether the node runs.
    #[must_use]
    pub fn is_running(&self, node: NodeId) -> bool {
        self.world.server(node).process.is_some()
    }

    /// Lets the replicas compare their states at this interval, if the state machine has a
    /// [canonical image](raft_core::replica::StateMachine::canonical_image). [`Cluster::alerts`] has the differences.
    pub fn compare_states(&mut self, interval: Span) {
        self.world.setup.compare_interval = interval;
        for node in self.nodes() {
            let at = self.local(node);
            if let Some(replica) = self.world.replica_mut(node) {
                replica.report(at, ReplicaInput::Set(Setting::CompareInterval(interval)));
            }
            self.collect(node);
        }
    }

    /// Returns the reason why the node halted, if it did.
    #[must_use]
    pub fn halted(&self, node: NodeId) -> Option<HaltReason> {
        self.world.server(node).halted
    }

    /// Returns a number below `bound` from the run's random generator, for tests that draw their own faults.
    pub fn draw(&mut self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }

    /// Returns the virtual time.
    #[must_use]
    pub const fn now(&self) -> Time {
        self.world.now
    }

    /// Returns the status of a running node.
    ///
    /// # Panics
    ///
    /// If it does not run.
    #[must_use]
    pub fn status(&self, node: NodeId) -> Status<'_> {
        self.replica(node).status()
    }

    /// Returns the state machine of a running node.
    ///
    /// # Panics
    ///
    /// If it does not run.
    #[must_use]
    pub fn machine(&self, node: NodeId) -> &S {
        &self.replica(node).unchecked_machine().machine
    }

    pub(super) fn replica(&self, node: NodeId) -> &Replica<Watched<S>> {
        let replica = self.world.replica(node);
        replica.unwrap_or_else(|| panic!("node {node} does not run"))
    }

    /// Returns the running leader of the highest term, if there is one.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.world.leader().map(|(node, _)| node)
    }

    /// Returns the alerts that nodes raised so far.
    #[must_use]
    pub fn alerts(&self) -> &[(NodeId, Alert)] {
        &self.world.group.alerts
    }

    /// Returns the first violation of an invariant, if there is one.
    #[must_use]
    pub fn violation(&self) -> Option<&Violation> {
        let group = self.broken.unwrap_or(self.world.group.id);
        self.group(Some(group)).judge.violation()
    }

    /// Returns the number of events so far, such as delivered messages, timers and syncs.
    #[must_use]
    pub const fn events(&self) -> u64 {
        self.events
    }

    /// Returns a hash of all events and their times.
    #[must_use]
    pub const fn trace_hash(&self) -> u64 {
        self.hash
    }

    /// Returns the trace, if tracing is on.
    #[must_use]
    pub fn trace(&self) -> Option<&Trace> {
        self.world.group.trace.as_ref()
    }

    /// Starts to record a trace.
    pub fn start_trace(&mut self) {
        self.world.group.all.iter_mut().for_each(Group::start_trace);
    }

    /// Runs until a node is the leader, and returns it.
    ///
    /// # Panics
    ///
    /// If there is none within a virtual minute.
    pub fn elect(&mut self) -> NodeId {
        self.run_until(|cluster| cluster.leader().is_some());
        self.leader().expect("there was a leader just now")
    }

    /// Runs until a condition holds.
    ///
    /// # Panics
    ///
    /// If it does not hold within a virtual minute, or an invariant of Raft is broken.
    pub fn run_until(&mut self, mut holds: impl FnMut(&Self) -> bool) {
        let end = self.now() + PATIENCE;
        while !holds(self) {
            assert!(
                self.now() < end && self.advance(),
                "the condition did not hold within a virtual minute: {self:?}"
            );
        }
    }

    /// Runs for a span of virtual time.
    ///
    /// # Panics
    ///
    /// If an invariant of Raft is broken.
    pub fn run_for(&mut self, span: Span) {
        let end = self.now() + span;
        while self.next_event().is_some_and(|at| at <= end) {
            self.advance();
        }
        self.world.now = end;
    }

    /// Executes the next event. Returns false if there is none.
    ///
    /// # Panics
    ///
    /// If an invariant of Raft is broken.
    pub fn advance(&mut self) -> bool {
        let happened = self.step();
        if let Some(violation) = self.violation() {
            panic!("{violation}\n{self:?}");
        }
        happened
    }

    pub(super) fn timing(&self, node: NodeId) -> &Timing {
        &self.timings[place(node)]
    }

    pub(super) fn timing_mut(&mut self, node: NodeId) -> &mut Timing {
        &mut self.timings[place(node)]
    }

    pub(crate) fn local(&self, node: NodeId) -> Time {
        self.timing(node).clock.at(self.now())
    }

    pub(super) fn boot(&self, node: NodeId) -> Option<Boot> {
        self.world.process(node).map(|process| process.boot)
    }

    pub(super) fn trace_message(&mut self, flight: &Flight, fate: Option<Fate>) {
        let to = flight.to;
        let runs = self.is_running(flight.to);
        let fate = fate.unwrap_or(if runs { Fate::Delivered } else { Fate::Nobody });
        if let Packet::Group(envelope) = &flight.packet {
            self.world
                .note(|| Happening::message(envelope, to, flight.sent, fate));
        }
    }

    pub(super) fn record(&mut self, step: impl FnOnce() -> Step) {
        if self.recorder.is_none() {
            return;
        }
        let step = step();
        let at = self.local(step.node());
        if let Some(recorder) = &mut self.recorder {
            recorder.note(step, at);
        }
    }

    /// Returns the highest commit index of the running nodes.
    #[must_use]
    pub fn commit_index(&self) -> Index {
        self.world.commit_index()
    }
}

impl<S: Machine> fmt::Debug for Cluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cluster at {:?}", self.now())?;
        for server in self.world.servers() {
            let node = server.member.node;
            match self.world.status(node) {
                Some(status) => writeln!(
                    f,
                    "  node {node}: {} term {} commit {} last {:?} durable {}",
                    status.role.as_str(),
                    status.term,
                    status.commit_index,
                    status.last,
                    status.durable
                )?,
                None => writeln!(f, "  node {node}: down, halted {:?}", server.halted)?,
            }
        }
        Ok(())
    }
}
