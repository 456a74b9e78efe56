//! A conformance test for hosts: your own driver of [`Groups`], with your own storage.
//!
//! Read first: `raft-core/docs/many-groups.md`. Implement [`Runtime`], and call [`check`] in a test.
//! `raft-sim/examples/own_host.rs` does so for a driver on a `SharedWal`.
//!
//! A run has three hosts and four groups, in virtual time. Packets are lost, late and repeated, and the power fails between
//! any two steps of a driver. A mistake names the seed, the host and the group, and has advice.
//!
//! | the run | finds, among other mistakes |
//! | --- | --- |
//! | creates all groups at once | a store that is inserted before it is durable, or whose key has only a part of the group id |
//! | writes to all groups, and takes snapshots | a write that is reported early or never; a compaction or a snapshot that touches another group |
//! | restarts hosts | a store that is missing or has changed; a missing `restore_hosts`; a seed that is used twice |
//! | injects [disk errors](super#disk-errors) through [`Setup::disk_faults`] | a failed sync after which no replica gets `StorageFailed` |
//! | leaves the groups idle | lost pulses; a missed deadline; a driver that keeps groups awake |
//! | cuts a host off, and reads there | a read that is answered locally; a `ReadLog` that is ignored |
//! | detaches a host, deletes its replica, and attaches it again | a deletion that is not atomic, or is reported early or never |
//! | deletes a group, and creates another with its id | a new store that inherits entries |
//!
//! The driver has to carry out all outputs, including snapshot jobs, and to accept every new store. The test does not see
//! whether a deletion frees all space, or whether a call blocks. Leases, resets, long logs and
//! unusual commands are left to the [test of a single replica](super), so run that on the same storage.

mod host;
mod plan;
mod requests;

use std::ops::Range;

use raft_core::groups::{Groups, GroupsError, GroupsInput, GroupsOptions, Packet, ReplicaId};
use raft_core::replica::StateMachine;
use raft_core::{Bytes, NodeId, Options, RequestId, Time};

use self::host::Host;
use super::cluster::Cluster;
use super::{ContractViolation, DiskFaults, attributed, check_seeds};

/// A runtime under test: the driver of one host, and its storage.
///
/// Requests name a replica that the host has at that time, and their ids differ within a run.
pub trait Runtime {
    /// The state machine of each group. Its state is the list of the commands that it has applied.
    type Machine: StateMachine;

    /// Starts the host: calls [`Groups::new`] and [`Groups::restore_hosts`], and inserts the replicas of all stores.
    ///
    /// # Errors
    ///
    /// A description of the reason why the host cannot start. It fails the test, unless the test has injected an error
    /// into this start. Then the next call is another `start`.
    fn start(&mut self, at: Time, setup: &Setup) -> Result<(), String>;

    /// Returns the replicas of the running host.
    fn groups(&self) -> &Groups<Self::Machine>;

    /// Returns the time of the next tick. Implement it if the driver has timers of its own.
    fn next_deadline(&self) -> Time {
        self.groups().next_deadline()
    }

    /// Passes a packet, a tick or a request to the host. The resulting work is done in [`Runtime::step`].
    fn handle(&mut self, at: Time, input: GroupsInput<Self::Machine>);

    /// Proposes a command at a replica. It ends with [`Out::acknowledge`] unless it fails.
    fn propose(&mut self, at: Time, id: ReplicaId, request: RequestId, command: Bytes);

    /// Begins a linearizable read at a replica. It ends with [`Out::answer`] unless it fails.
    fn begin_client_read(&mut self, at: Time, id: ReplicaId, request: RequestId);

    /// Asks a replica for a snapshot. The test does not need the outcome.
    fn take_snapshot(&mut self, at: Time, id: ReplicaId, request: RequestId);

    /// Does the next step of the pending work, for example one drain, one output or one sync. Returns false if there was
    /// nothing to do. The power can fail after each step.
    fn step(&mut self, at: Time, out: &mut Out) -> bool;

    /// Returns all commands that the state machine of a replica has applied, in order; or `None` while a task has it.
    fn applied(&self, id: ReplicaId) -> Option<&[Bytes]>;

    /// Cuts the power: the process ends, and the storage loses what was not synced, or a part of it. Use `pattern` to
    /// select the part. The next call is [`Runtime::start`].
    fn lose_power(&mut self, pattern: u64);
}

/// The values with which a host starts.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Setup {
    /// The id of this host.
    pub node: NodeId,
    /// All hosts, including this one.
    pub hosts: Vec<NodeId>,
    /// The seed for [`Groups::new`]. It stands for the randomness of the operating system, and differs at every start.
    pub seed: u128,
    /// The options of the host.
    pub host_options: GroupsOptions,
    /// The options of each replica. Their small limits make a short run compact its logs.
    pub replica_options: Options,
    /// The source of [disk errors](super#disk-errors). Pass it to the storage, or its disk never fails.
    pub disk_faults: DiskFaults,
}

/// The packets and outcomes that a runtime sends in a step.
#[derive(Debug, Default)]
pub struct Out {
    sent: Vec<Packet>,
    acknowledged: Vec<RequestId>,
    answered: Vec<(RequestId, usize)>,
    done: Vec<(RequestId, Result<(), GroupsError>)>,
}

impl Out {
    /// Sends a packet to another host.
    pub fn send(&mut self, packet: Packet) {
        self.sent.push(packet);
    }

    /// Tells a client that its command is committed.
    pub fn acknowledge(&mut self, request: RequestId) {
        self.acknowledged.push(request);
    }

    /// Answers a read with the number of commands in the state that it has seen.
    pub fn answer(&mut self, request: RequestId, commands: usize) {
        self.answered.push((request, commands));
    }

    /// Passes on a `GroupsOutput::Done`, whether the request has succeeded or failed.
    pub fn done(&mut self, request: RequestId, result: Result<(), GroupsError>) {
        self.done.push((request, result));
    }
}

/// Runs three hosts for each seed. `new` creates the runtime of a host, with an empty storage.
///
/// # Panics
///
/// If a runtime makes a mistake, with its description and the seed.
pub fn check<R: Runtime>(seeds: Range<u64>, mut new: impl FnMut(NodeId) -> R) {
    check_seeds(seeds, |seed| run_caught(seed, &mut new));
}

/// Runs the hosts of one seed.
///
/// # Errors
///
/// The first mistake of a runtime.
pub fn run<R: Runtime>(seed: u64, new: impl FnMut(NodeId) -> R) -> Result<(), ContractViolation> {
    run_caught(seed, new).map(drop)
}

/// Runs the hosts of one seed, and returns the number of disk errors.
fn run_caught<R: Runtime>(
    seed: u64,
    mut new: impl FnMut(NodeId) -> R,
) -> Result<u64, ContractViolation> {
    let create = |node, disk| Host::new(node, new(node), disk, seed);
    attributed(seed, create, Cluster::<Host<R>>::run)
}
