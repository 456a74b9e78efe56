//! A conformance test for runtimes: your own driver of a [`Node`](raft_core::Node) or
//! [`Replica`](raft_core::replica::Replica), with your own storage. [`engine`] tests the driver of an engine, and
//! [`groups`] that of a host with many groups.
//!
//! [`check`] runs clusters of three of your nodes in virtual time. It delays, loses, repeats and reorders messages, cuts
//! nodes off, fails disks, and cuts the power between any two steps of a driver. Each start is compared with the state that the node
//! had been told was durable, and each log with the entries that leaders have sent. The test finds, among other mistakes:
//!
//! - a write that is reported as durable before it is, is not atomic, or is out of order;
//! - a term, vote, promise, boot number, identity, configuration, snapshot or entry that a start forgets;
//! - a storage that changes binary, empty or long commands, cuts terms or ids, or sorts its keys as text;
//! - an entry that is applied twice or not at all, or that stays after it was replaced;
//! - a read that is answered without asking the node, or before the index of `ReadReady` is applied;
//! - an action that is not carried out, or whose completion is not reported;
//! - a [disk error](#disk-errors) that is dropped, or a failed sync that is repeated;
//! - a panic, and a [`Runtime::step`] that never runs out of work.
//!
//! Snapshots, membership and the other [capabilities](Capability) are tested if [`Runtime::parts`] lists them, and [`untested`] returns those
//! that were not. `raft-sim/examples/own_runtime.rs` is a small driver under test.
//!
//! A report has the evidence, and names the broken duty as the checklist in
//! `raft-core/docs/driving.md` does. The [manual](crate::guide::programs#your-own-runtime) lists the
//! duties that the test cannot observe. Virtual time cannot test how you read the clock:
//! [`check_clock`] does. Disks do not roll back, and a call that never returns blocks the test.
//!
//! # Disk errors
//!
//! Implement [`Runtime::set_disk_faults`]. If the storage is on a [`MemoryDisk`](crate::MemoryDisk), call
//! its `set_faults`. Any other storage calls the methods of [`DiskFaults`] before its operations.
//!
//! | error | a correct driver |
//! | --- | --- |
//! | sync of the log | reports `StorageFailed`, and none of the unsynced writes |
//! | write of the log | does the same, or repeats the write if nothing was lost |
//! | full disk | reports `StorageFull`, repeats the writes in later steps, then reports `StorageAvailable` |
//! | write of a snapshot | repeats it, passes the error to its replica, or reports `StorageFailed` |
//! | read of the log or a snapshot | repeats it, reports the damage or `StorageFailed`, or fails its start |
//!
//! A node that halts after an error loses its power, and starts again. If your driver ends at an
//! error by itself, pass `StorageFailed` to the node in [`Runtime::step`]: a panic fails the test.
//!
//! # Reads
//!
//! List [`Capability::Reads`], or [`Capability::ALL_WITH_READS`]. A read asks for the number of applied commands.
//!
//! | driver of a | in [`Runtime::begin_client_read`] | call [`Out::answer`] |
//! | --- | --- | --- |
//! | `Node` | the default passes `Input::Read` to `handle` | once the index of `Outcome::ReadReady` is applied |
//! | `Replica` | call `Replica::query` | with the `Output::Reply` of the query |
//!
//! Do not answer a read that fails. The test reads at leaders and followers that are cut off, are behind, or have just
//! started. An answer has to count every command that any node had applied when the read began, and a node that is cut off
//! must not answer. Reads with a lease are not tested.

mod advice;
mod clients;
mod cluster;
mod diagnosis;
mod disk_errors;
mod durable;
pub mod engine;
pub mod groups;
mod ledger;
mod observations;
mod plan;
mod process;
mod reads;
mod server;
mod stores;

use std::fmt;
use std::io::{Write, stderr};
use std::ops::Range;
use std::time::{Duration, Instant};

use raft_core::{
    Bytes, Consistency, Envelope, Event, Input, NodeId, Options, RequestId, Restored, SnapshotMeta,
    Status, Time,
};

use self::cluster::{Cluster, NODES};
use self::process::{LastCall, Process, Subject};
use self::server::Server;
pub use crate::disk::DiskFaults;
use crate::panics;

/// A runtime under test: the driver of one node, and its storage.
///
/// The nodes use the election timeout of [`Options::default`], or a shorter one.
pub trait Runtime {
    /// Starts the node with the contents of its storage. If the storage is empty, the node starts with `new`.
    /// `seed` is for the node. It stands for the randomness of the operating system, and differs at every start.
    ///
    /// # Errors
    ///
    /// A description of the reason why the node cannot start. It fails the test, unless the test has injected an error
    /// into this start. Then the next call is another `start`.
    fn start(&mut self, at: Time, new: &Restored, seed: u128) -> Result<(), String>;

    /// Returns the status of the node, also after it has halted.
    fn status(&self) -> Status<'_>;

    /// Returns the time of the next tick.
    fn next_deadline(&self) -> Option<Time>;

    /// Passes a message, a tick or a request to the node. The resulting work is done in [`Runtime::step`].
    fn handle(&mut self, event: Event);

    /// Proposes a command. By default, this is an input of the node. With a replica, call its `propose`.
    fn propose(&mut self, at: Time, request: RequestId, command: Bytes) {
        let input = Input::Propose { request, command };
        self.handle(Event { at, input });
    }

    /// Begins a linearizable read, which ends with [`Out::answer`] unless it fails. By default, this is an input of the node.
    /// With a replica, call its `query`. [`Capability::Reads`] needs it.
    fn begin_client_read(&mut self, at: Time, request: RequestId) {
        let consistency = Consistency::Linearizable;
        let input = Input::Read {
            request,
            consistency,
        };
        self.handle(Event { at, input });
    }

    /// Does the next step of the pending work, for example one action, one write or one sync. Returns false if there was
    /// nothing to do. The power can fail after each step.
    fn step(&mut self, at: Time, out: &mut Out) -> bool;

    /// Returns all commands that the state machine has applied, in order. They are its state, so snapshots contain them.
    ///
    /// It can be called while a deferred call has the state machine. Keep a copy for that time.
    fn applied(&self) -> &[Bytes];

    /// Cuts the power: the process ends, and the storage loses what was not synced, or a part of it. Use `pattern` to
    /// select the part. The next call is [`Runtime::start`].
    fn lose_power(&mut self, pattern: u64);

    /// Returns the optional parts of the contract that the runtime implements, such as [`Capability::ALL_WITH_READS`]. By
    /// default, none.
    fn parts(&self) -> &[Capability] {
        &[]
    }

    /// Receives the options for all starts, before the first one. Their small limits make a short run reach the
    /// [parts](Runtime::parts) of the runtime.
    fn configure(&mut self, _options: Options) {}

    /// Receives the source of [disk errors](self#disk-errors), before the first start. Pass it to the
    /// storage. By default, the disk never fails.
    fn set_disk_faults(&mut self, _faults: DiskFaults) {}

    /// Begins a snapshot of the applied state, unless there is one. [`Capability::Snapshots`] needs it.
    fn take_snapshot(&mut self, _at: Time) {}

    /// Returns the metadata in the latest `SnapshotTaken` or `SnapshotReceived` that the driver has reported, so that the
    /// test can check transfers. Implement it for [`Capability::Compaction`], unless a replica transfers the snapshots.
    fn reported_snapshot(&self) -> Option<&SnapshotMeta> {
        None
    }
}

/// A part of the contract that a runtime may leave out. See [`Runtime::parts`].
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Capability {
    /// Snapshots are taken, and restored after a start.
    Snapshots,
    /// The log is compacted, and a node that is behind installs a snapshot. Needs `Snapshots`. A driver without a replica
    /// can transfer it with `Body::FetchSnapshot` and `Body::SnapshotChunk`.
    Compaction,
    /// The membership changes, and a start restores the configurations.
    Membership,
    /// A node without a cluster joins one, a node becomes a cluster of one, and a start restores the new identity. Needs
    /// `Snapshots` and their transfer.
    Joining,
    /// A reset erases the store, and gives it a new id.
    Wipe,
    /// Entries that are not in memory are read from the log.
    LogReads,
    /// A start restores the lease promise.
    LeasePromises,
    /// Every node answers linearizable [reads](self#reads).
    Reads,
}

impl Capability {
    /// All parts but [`Capability::Reads`]. A runtime that lists them gets a few reads at the end of a run: its answers are checked,
    /// but it need not give any.
    pub const ALL: &[Self] = Self::ALL_WITH_READS.split_last().expect("it has parts").1;

    /// The parts of [`Capability::ALL`], and [`Capability::Reads`].
    pub const ALL_WITH_READS: &[Self] = &[
        Self::Snapshots,
        Self::Compaction,
        Self::Membership,
        Self::Joining,
        Self::Wipe,
        Self::LogReads,
        Self::LeasePromises,
        Self::Reads,
    ];
}

/// The messages, acknowledgements and answers that a runtime sends in a step.
#[derive(Debug, Default)]
pub struct Out {
    sent: Vec<Envelope>,
    acknowledged: Vec<RequestId>,
    answered: Vec<(RequestId, usize)>,
}

impl Out {
    /// Sends a message to another node.
    pub fn send(&mut self, envelope: Envelope) {
        self.sent.push(envelope);
    }

    /// Tells a client that its command is committed.
    pub fn acknowledge(&mut self, request: RequestId) {
        self.acknowledged.push(request);
    }

    /// Answers a read with the number of commands in the state that it has seen.
    pub fn answer(&mut self, request: RequestId, commands: usize) {
        self.answered.push((request, commands));
    }
}

/// A violation of the driving contract by a runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ContractViolation {
    /// The seed of the run.
    pub seed: u64,
    /// The node, if the mistake concerns one.
    pub node: Option<NodeId>,
    /// A description, with advice.
    pub text: String,
}

impl fmt::Display for ContractViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(node) = self.node {
            write!(f, "node {node} ")?;
        }
        write!(f, "{} (seed {})", self.text, self.seed)
    }
}

impl std::error::Error for ContractViolation {}

/// Runs a cluster for each seed. `new` creates the runtime of a node, with an empty storage. Parts of the contract that
/// were not tested are listed on the standard error stream.
///
/// # Panics
///
/// If a runtime makes a mistake, with its description and the seed.
pub fn check<R: Runtime>(seeds: Range<u64>, mut new: impl FnMut(NodeId) -> R) {
    let mut untested = Capability::ALL_WITH_READS.to_vec();
    check_seeds(seeds, |seed| run_caught(seed, &mut new, &mut untested));
    if !untested.is_empty() {
        let text = format!("these parts were not tested: {untested:?}");
        let advice = "List them in `Runtime::parts`, and use the options of `Runtime::configure`";
        writeln!(stderr(), "{text}. {advice}").ok();
    }
}

/// Runs a cluster for each seed, and returns the parts that no run has reached, whether the runtime lists them or not.
/// Later versions may add parts.
///
/// # Errors
///
/// The first mistake of a runtime.
pub fn untested<R: Runtime>(
    seeds: Range<u64>,
    mut new: impl FnMut(NodeId) -> R,
) -> Result<Vec<Capability>, ContractViolation> {
    let mut untested = Capability::ALL_WITH_READS.to_vec();
    for seed in seeds {
        run_caught(seed, &mut new, &mut untested)?;
    }
    Ok(untested)
}

/// As [`untested`], but returns only parts of [`Capability::ALL`]. So it does not tell whether reads were tested.
///
/// # Errors
///
/// The first mistake of a runtime.
pub fn cover<R: Runtime>(
    seeds: Range<u64>,
    new: impl FnMut(NodeId) -> R,
) -> Result<Vec<Capability>, ContractViolation> {
    let mut untested = untested(seeds, new)?;
    untested.retain(|part| Capability::ALL.contains(part));
    Ok(untested)
}

/// Runs the cluster of one seed.
///
/// # Errors
///
/// The first mistake of a runtime.
pub fn run<R: Runtime>(seed: u64, new: impl FnMut(NodeId) -> R) -> Result<(), ContractViolation> {
    run_caught(seed, new, &mut Vec::new()).map(drop)
}

/// Compares the clock of a runtime with that of the operating system for a twentieth of a second.
///
/// # Panics
///
/// If the clock does not count nanoseconds, like [`Options`]. With another unit, the first election could be due in days.
#[expect(
    clippy::disallowed_methods,
    reason = "a real clock is the subject of this test"
)]
pub fn check_clock(mut clock: impl FnMut() -> Time) {
    let begun = Instant::now();
    let first = clock();
    std::thread::park_timeout(Duration::from_millis(50));
    let last = clock();
    let expected = u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
    let found = (last - first).0;
    assert!(
        (expected / 2..=expected.saturating_mul(2)).contains(&found),
        "the clock advanced by {found} in {expected} ns: expected a clock that counts nanoseconds {}",
        advice::CLOCK
    );
}

/// Runs each seed, and panics at the first mistake. `run` returns the number of disk errors.
fn check_seeds(seeds: Range<u64>, run: impl FnMut(u64) -> Result<u64, ContractViolation>) {
    let errors: Result<u64, _> = seeds.map(run).sum();
    if errors.unwrap_or_else(|mistake| panic!("{mistake}")) == 0 {
        // The test harness hides the output of `eprintln!` if a test passes.
        let advice = "Pass `DiskFaults` to the storage";
        writeln!(stderr(), "disk errors were not tested. {advice}").ok();
    }
}

/// Runs the cluster of one seed, and removes the parts that it has tested. Returns the number of
/// disk errors.
fn run_caught<R: Runtime>(
    seed: u64,
    mut new: impl FnMut(NodeId) -> R,
    untested: &mut Vec<Capability>,
) -> Result<u64, ContractViolation> {
    let create = |node, disk| Server::new(node, new(node), disk, seed);
    attributed(seed, create, |cluster| {
        cluster.run()?;
        for server in &cluster.servers {
            untested.retain(|part| !server.subject.tested.contains(part));
        }
        Ok(())
    })
}

/// Creates a cluster and runs it. Returns the number of disk errors.
///
/// An error or a panic is a mistake of the runtime that was called last. A disk error counts as its
/// cause only if the seed passes without such errors.
fn attributed<S: Subject>(
    seed: u64,
    mut create: impl FnMut(NodeId, DiskFaults) -> S,
    mut run: impl FnMut(&mut Cluster<S>) -> Result<(), String>,
) -> Result<u64, ContractViolation> {
    let mut attempt = |disks: &[DiskFaults; 3], has_disk_errors| {
        let last_call = LastCall::default();
        let mut cluster = None;
        let result = panics::caught(|| {
            let servers = std::array::from_fn(|place| {
                let node = NODES[place];
                last_call.set((Some(node), "new"));
                let subject = create(node, disks[place].clone());
                Process::new(node, subject, disks[place].clone(), last_call.clone())
            });
            run(cluster.insert(Cluster::new(servers, seed, has_disk_errors)))
        });
        let (node, method) = last_call.get();
        // A storage may write when it is dropped.
        disks.iter().for_each(|disk| disk.state().planned = None);
        // Runtimes are dropped apart from the run, because a second panic during the first would abort the process.
        let dropped = panics::caught(|| drop(cluster));
        let is_host = S::GROUPS.len() > 1;
        let result = result.unwrap_or_else(|text| Err(advice::panicked(method, &text, is_host)));
        let result = result.and(dropped.map_err(|text| advice::panicked("drop", &text, is_host)));
        result.map_err(|text| ContractViolation { seed, node, text })
    };
    let disks = Default::default();
    let result = attempt(&disks, true);
    let errors = disks.iter().map(|disk| disk.state().errors).sum();
    let Err(mut mistake) = result else {
        return Ok(errors);
    };
    if errors > 0 {
        attempt(&Default::default(), false)?;
        mistake.text += ". The seed passes without disk errors";
        let place = NODES.iter().position(|node| mistake.node == Some(*node));
        if let Some(failed) = place.and_then(|place| disks[place].state().failed) {
            let cause = disk_errors::cause(failed);
            mistake.text = format!(
                "mishandles a disk error: {cause}. The result: {}",
                mistake.text
            );
        }
    }
    Err(mistake)
}
