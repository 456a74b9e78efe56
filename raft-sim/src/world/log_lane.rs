//! The log of a server: its creation and recovery, and the steps of the lane that writes it.

use raft_core::wal::{DiskError, LaneEvent, RecoveryError, Wal};
use raft_core::{
    ClusterId, Configuration, Entry, EntryId, GroupId, HardState, Identity, Index, Input, Member,
    NodeId, Payload, Persist, PersistId, Term, Time, Versions,
};

use super::server::Owner;
use super::server::Process;
use super::state::World;
use crate::base::disk::{DiskTraits, MemoryDisk};
use crate::events::trace::Happening;
use crate::workload::machine::Machine;
use raft_core::wal::Disk;

/// Creates a store for a member of a cluster, or for a node without one.
pub(super) fn create(
    disk: &mut MemoryDisk,
    member: Member,
    cluster: ClusterId,
    begins: &Configuration,
) -> Result<(), RecoveryError> {
    let identity = Identity {
        group: GroupId(0),
        cluster,
        member,
    };
    Wal::create(disk, identity, begins)
}

/// Recovers a log from a disk that may refuse an operation, and tries again if it does.
pub(super) fn refusing_once<T>(
    disk: &MemoryDisk,
    traits: DiskTraits,
    recover: impl Fn() -> Result<T, RecoveryError>,
) -> Result<T, RecoveryError> {
    disk.set_refusing(traits.refusing);
    let recovered = recover();
    disk.set_refusing(None);
    match recovered {
        Err(RecoveryError::Disk(DiskError::Failed { .. })) => recover(),
        recovered => recovered,
    }
}

impl<S: Machine> World<S> {
    /// Completes the log lane's present work, and starts the waiting work.
    pub(crate) fn lane(&mut self, at: Time, node: NodeId) {
        let is_scaled = self.setup.snapshot_distance_factor > 0;
        let server = self.server_mut(node);
        let Some(process) = &mut server.process else {
            return;
        };
        let done = process.lane_step(&server.disk);
        if is_scaled && let Owner::Process(replica) = &mut process.owner {
            replica.set_free_disk_bytes(server.disk.clone().free_bytes().unwrap_or(u64::MAX));
        }
        for event in done.events {
            self.on_lane_event(at, node, event, done.is_real);
        }
        for (ticket, outcome) in done.read {
            self.handle(at, node, Input::LogRead { ticket, outcome });
        }
        if done.has_failed {
            self.on_log_input(at, node, Input::StorageFailed, false);
        }
    }

    fn on_lane_event(&mut self, at: Time, node: NodeId, event: LaneEvent, is_real: bool) {
        let needs = match event {
            LaneEvent::Input(input) => return self.on_log_input(at, node, input, is_real),
            LaneEvent::RunningOut => {
                return self.given(node).map_or((), |replica| replica.make_room(at));
            }
            LaneEvent::Full(bytes) => Some(bytes),
            LaneEvent::Available => None,
            _ => unreachable!("the simulator does not handle this event"),
        };
        if let Some(process) = self.process_mut(node) {
            let input = process.snapshots.backoff.log_needs(needs);
            self.on_log_input(at, node, input, is_real);
        }
    }

    /// Checks a report of either log, and passes it on. If the disk lied about a sync, the writes do not count as durable.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a log has few inputs")]
    pub(super) fn on_log_input(&mut self, at: Time, node: NodeId, input: Input, is_real: bool) {
        match input {
            Input::Persisted { id, .. } if is_real => {
                self.settle_synced(node, id);
                self.judge.synced(node, id);
                let index = self.judge.durable_index(node);
                self.note(|| Happening::Durable { node, index });
            }
            Input::PersistedAhead { id, .. } if is_real => {
                self.counts.ahead += 1;
                self.judge.synced_ahead(node, id);
                self.note(|| Happening::disk(node, &input));
            }
            Input::Wiped { store } => self.is_now(node, Member { node, store }),
            Input::StorageFull | Input::StorageAvailable | Input::StorageFailed => {
                self.counts.full += u64::from(matches!(input, Input::StorageFull));
                self.note(|| Happening::disk(node, &input));
            }
            _ => {}
        }
        self.handle(at, node, input);
    }

    /// Whether a node's log lane has work to do.
    pub(crate) fn lane_is_busy(&self, node: NodeId) -> bool {
        self.process(node).is_some_and(Process::lane_is_busy)
    }

    /// Writes entries with these terms to a new log.
    pub(crate) fn write_log(&mut self, node: NodeId, terms: &[Term]) {
        let server = self.server(node);
        let (mut wal, restored) =
            Wal::recover(server.disk.clone(), self.setup.wal_options).expect("a new log opens");
        let indexes = (1..).map(Index);
        let entries = terms.iter().zip(indexes).map(|(&term, index)| Entry {
            id: EntryId { term, index },
            // Every log begins with the versions of its cluster.
            payload: match index {
                Index(1) => Payload::Command(Versions::of_program(0).to_command()),
                _ => Payload::Noop,
            },
        });
        let hard_state = HardState {
            term: terms.last().copied().unwrap_or_default(),
            ..HardState::default()
        };
        let persist = Persist {
            snapshot: None,
            identity: None,
            id: PersistId(1),
            store: server.member.store,
            boot: restored.boot,
            hard_state: Some(Box::new(hard_state)),
            entries: entries.collect(),
        };
        wal.append(&persist).expect("the disk has space");
        wal.sync().expect("the sync succeeds");
        self.judge.written(node, &persist);
    }
}
