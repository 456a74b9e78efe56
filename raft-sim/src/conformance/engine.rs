//! The conformance test for a driver of an [`Engine`], and for its storage.
//!
//! It has the faults and checks of [the other test](super), with all its capabilities. The
//! test passes messages and requests to the engine itself. Your [`Driver`] does the rest: it ticks,
//! drains, steps the log, and runs jobs. A report names the broken duty as
//! `raft-core/docs/engine.md` does. `raft-sim/examples/redb_log` has a driver under test.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

use raft_core::engine::{Engine, EngineOptions, OpenError, Output, PeerOutput};
use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, Event, Input, NodeId, Options, RequestId, Restored, Status, Time};

use super::{Capability, ContractViolation, DiskFaults, Out, Runtime, advice};

/// A driver under test, with the storage of one node.
pub trait Driver {
    /// Opens the storage, and passes the other arguments to [`Engine::open`] unchanged.
    ///
    /// # Errors
    ///
    /// That of the engine or the storage.
    fn start(
        &mut self,
        at: Time,
        options: EngineOptions,
        machine: Commands,
        seed: u128,
    ) -> Result<(), OpenError>;

    /// Returns the engine, also after it has halted.
    fn engine(&self) -> &Engine<Commands>;

    /// Returns the engine for an input.
    fn engine_mut(&mut self) -> &mut Engine<Commands>;

    /// Returns the time at which the engine or its log worker next has work.
    fn next_deadline(&self) -> Option<Time>;

    /// Does some of the work that is due: a tick, a drain, a step of the log, or a job. It appends
    /// the outputs for peers and clients to `rest`. Returns false if there was nothing to do.
    ///
    /// The power can fail after each call, so short steps test more.
    fn step(&mut self, at: Time, rest: &mut Vec<Output<Commands>>) -> bool;

    /// Drops the engine and its log worker without closing them. The storage loses what was not
    /// synced, or the part of it that `pattern` selects.
    fn lose_power(&mut self, pattern: u64);

    /// Receives the source of [disk errors](super#disk-errors), before the first start.
    fn set_disk_faults(&mut self, faults: DiskFaults);
}

/// The state machine of the test: a list of all commands.
#[derive(Debug, Default)]
pub struct Commands(#[doc(hidden)] pub Vec<Bytes>);

impl StateMachine for Commands {
    type Command = Bytes;
    type Query = ();
    /// The number of commands, for a query.
    type Reply = Option<usize>;
    type Image = Serde<Vec<Vec<u8>>>;

    fn apply(&mut self, entry: Applied<Bytes>) -> Self::Reply {
        self.0.push(entry.command);
        None
    }

    fn query(&self, (): &()) -> Self::Reply {
        Some(self.0.len())
    }

    fn image(&self) -> Self::Image {
        Serde(self.0.iter().map(|command| command.to_vec()).collect())
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image.0.into_iter().map(Bytes::from).collect();
    }

    fn encode_reply(_: &Self::Reply) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<Self::Reply> {
        None
    }
}

/// Runs a cluster for each seed. `new` creates the driver of a node, with an empty storage.
///
/// # Errors
///
/// The first mistake of a driver or its storage.
pub fn run<D: Driver>(
    seeds: Range<u64>,
    mut new: impl FnMut(NodeId) -> D,
) -> Result<(), ContractViolation> {
    let overdue = Rc::new(Cell::new(None));
    let tested = |node| Tested {
        overdue: overdue.clone(),
        idle_steps: 0,
        driver: new(node),
        options: Options::default(),
    };
    match super::untested(seeds, tested) {
        Ok(_) => Ok(()),
        Err(mistake) => Err(ContractViolation {
            text: advice::for_engine(&mistake.text, overdue.get()),
            ..mistake
        }),
    }
}

struct Tested<D> {
    driver: D,
    options: Options,
    /// The steps in a row that have left a deadline due, and have done nothing.
    idle_steps: u64,
    /// The duty that explains a deadline that never advances.
    overdue: Rc<Cell<Option<&'static str>>>,
}

/// After this many such steps, the run is about to fail.
const IDLE_STEPS_MAX: u64 = 100;

impl<D: Driver> Tested<D> {
    /// Finds out whether a deadline stays due for lack of a step of the log, a tick or a drain.
    fn watch_deadline(&mut self, at: Time, has_worked: bool) {
        let is_due = |deadline: Option<Time>| deadline.is_some_and(|due| due <= at);
        let is_stuck = !has_worked && is_due(self.driver.next_deadline());
        self.idle_steps = if is_stuck { self.idle_steps + 1 } else { 0 };
        if self.idle_steps != IDLE_STEPS_MAX {
            return;
        }
        let engine = self.driver.engine_mut();
        let mut outputs = Vec::new();
        let duty = if is_due(engine.next_deadline()) {
            engine.drain(&mut outputs);
            if outputs.is_empty() {
                advice::SEND_TICKS
            } else {
                advice::DRAIN_ENGINE
            }
        } else {
            advice::STEP_LOG
        };
        self.overdue.set(self.overdue.get().or(Some(duty)));
    }
}

impl<D: Driver> Runtime for Tested<D> {
    fn parts(&self) -> &[Capability] {
        Capability::ALL_WITH_READS
    }

    fn configure(&mut self, options: Options) {
        self.options = options;
    }

    fn set_disk_faults(&mut self, faults: DiskFaults) {
        self.driver.set_disk_faults(faults);
    }

    fn start(&mut self, at: Time, new: &Restored, seed: u128) -> Result<(), String> {
        let mut options = EngineOptions::new(new.identity.member.node, None);
        options.replica = self.options.into();
        options.first_store = Some((new.identity, new.configuration.clone()));
        options.expected_seed = Some(seed);
        let started = self.driver.start(at, options, Commands::default(), seed);
        started.map_err(|error| error.to_string())
    }

    fn status(&self) -> Status<'_> {
        self.driver.engine().replica().status()
    }

    fn next_deadline(&self) -> Option<Time> {
        self.driver.next_deadline()
    }

    fn handle(&mut self, event: Event) {
        // Ticks are a duty of the driver.
        if !matches!(event.input, Input::Tick) {
            self.driver.engine_mut().handle(event);
        }
    }

    fn propose(&mut self, at: Time, request: RequestId, command: Bytes) {
        let replica = self.driver.engine_mut().replica_mut();
        replica.propose(at, request, &command);
    }

    fn begin_client_read(&mut self, at: Time, request: RequestId) {
        let replica = self.driver.engine_mut().replica_mut();
        replica.query(at, request, ());
    }

    fn take_snapshot(&mut self, at: Time) {
        let replica = self.driver.engine_mut().replica_mut();
        replica.snapshot(at, RequestId(0));
    }

    fn step(&mut self, at: Time, out: &mut Out) -> bool {
        let mut rest = Vec::new();
        let has_worked = self.driver.step(at, &mut rest);
        self.watch_deadline(at, has_worked);
        for output in rest {
            if let Output::Peer(PeerOutput::Send(envelope)) = output {
                out.send(*envelope);
            } else if let Output::Reply { request, result } = output {
                match result {
                    Ok(Some(commands)) => out.answer(request, commands),
                    Ok(None) => out.acknowledge(request),
                    Err(_) => {}
                }
            }
        }
        has_worked
    }

    fn applied(&self) -> &[Bytes] {
        &self.driver.engine().replica().unchecked_machine().0
    }

    fn lose_power(&mut self, pattern: u64) {
        self.driver.lose_power(pattern);
    }
}
