//! A simulated server, or a host's part in one group: a disk, and a process while it runs.
//!
//! The process of a server runs an [`Engine`], as in production. A host runs its replicas itself.

use raft_core::engine::Engine;
use raft_core::groups::{GroupsInput, ReplicaId};
use raft_core::replica::Task;
use raft_core::{Boot, ClusterId, Configuration, EntryId, HaltReason, Index, Member, NodeId, Time};

use super::forming::{Listing, Networking};
use super::log_lane::create;
use super::log_thread::LogThread;
use super::programs::Installation;
use super::setup::Setup;
use super::shared_log::Presence;
use super::snapshot_lane::SnapshotLane;
use crate::disk::MemoryDisk;
use crate::events::order::member;
use crate::events::step::Death;
use crate::workload::machine::{Machine, Watched};

/// A machine's store of one group, with its disk and its process.
pub(crate) struct Server<S: Machine> {
    pub(crate) member: Member,
    pub(crate) disk: MemoryDisk,
    /// The folder of the state machine's own store.
    pub(super) machine_disk: MemoryDisk,
    /// Whether the shared log of its host has its store.
    pub(super) presence: Presence,
    pub(crate) process: Option<Process<S>>,
    pub(crate) halted: Option<HaltReason>,
    pub(crate) death: Option<Death>,
    /// How often a new store was requested.
    pub(crate) changes: u32,
    pub(crate) program: Installation,
    /// The seed of the node's election timeouts, if it differs from that of the options.
    pub(crate) seed: Option<u64>,
    /// The number of messages that it has sent.
    pub(crate) sent: u64,
    /// Its address and its list of peers, in runs whose nodes form their cluster themselves.
    pub(crate) listing: Option<Listing>,
    /// Completions for a deleted replica, which arrive once it has a successor.
    pub(super) late: Vec<GroupsInput<Watched<S>>>,
}

/// The place of a replica.
pub(super) enum Owner<S: Machine> {
    Process(Box<Engine<Watched<S>>>),
    Host(ReplicaId),
}

/// A running process of a server, or the part of a host's process that serves one replica.
pub(crate) struct Process<S: Machine> {
    pub(super) owner: Owner<S>,
    /// The kinds of work whose ends are scheduled, as bits.
    pub(super) scheduled: u8,
    /// Whether its lanes and its state machine hang.
    pub(crate) is_stuck: bool,
    /// The nodes that attachments ask for their identity with the next drain, without addresses.
    pub(super) joiners: Vec<NodeId>,
    /// `None` unless the node has a list of peers.
    pub(super) networking: Option<Box<Networking>>,
    /// The time of the latest input, on the clock of the node.
    pub(super) now: Time,
    /// The call of the state machine that is under way.
    pub(super) call: Option<Task<Watched<S>>>,
    /// The snapshot that the state machine restores with a later call, and the hash of its image.
    pub(super) restoring: Option<(EntryId, u64)>,
    /// The last entry whose effect came from the machine's own store or from a snapshot.
    pub(super) since: Index,
    /// The end of the backlog after the start or a restore, until the call that replays it begins.
    pub(super) replays_to: Option<Index>,
    pub(crate) boot: Boot,
    /// Its own log. With a shared one, it gets no work.
    pub(crate) log: LogThread,
    /// Inputs since its last actions.
    pub(crate) inputs: usize,
    pub(crate) snapshots: SnapshotLane<S>,
}

impl<S: Machine> Server<S> {
    /// Creates a node's server as it is before the first step. On a host, it has no store yet.
    pub(super) fn initial(setup: &Setup<S>, node: NodeId) -> Self {
        let member = member(node, 0);
        let mut disk = MemoryDisk::with(setup.disk_traits);
        if setup.hosting.is_none() {
            let (cluster, configuration) = match setup.first_configuration() {
                Some(first) if first.is_voter(member) => (setup.cluster, first),
                // A store that is not a member yet belongs to no cluster, and receives a snapshot.
                Some(_) | None => (ClusterId::NONE, Configuration::default()),
            };
            create(&mut disk, member, cluster, &configuration)
                .expect("a log can be created on an empty disk");
        }
        Self {
            member,
            disk,
            machine_disk: MemoryDisk::new(),
            presence: Presence::Absent,
            process: None,
            halted: None,
            death: None,
            changes: 0,
            program: Installation {
                version: setup.program,
                since: Time(0),
                holds_versions: false,
            },
            seed: None,
            sent: 0,
            listing: None,
            late: Vec::new(),
        }
    }

    pub(super) fn runs_old_program(&self, setup: &Setup<S>) -> bool {
        setup.old_version.is_some() && self.program.version == setup.old_version
    }

    /// Whether it has a store, or the shared log of its host may have one.
    pub(super) fn has_store(&self) -> bool {
        self.presence != Presence::Absent || !self.disk.names().is_empty()
    }
}

impl<S: Machine> Process<S> {
    pub(super) fn new(
        owner: Owner<S>,
        log: LogThread,
        snapshots: SnapshotLane<S>,
        (boot, since): (Boot, Index),
    ) -> Self {
        Self {
            owner,
            scheduled: 0,
            is_stuck: false,
            since,
            joiners: Vec::new(),
            networking: None,
            now: Time(0),
            call: None,
            restoring: None,
            replays_to: None,
            boot,
            log,
            inputs: 0,
            snapshots,
        }
    }
}
