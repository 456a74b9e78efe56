//! The log of a server: its creation and recovery, and the steps of the lane that writes it.

use raft_core::engine::LogResult;
use raft_core::replica::ReplicaInput;
use raft_core::wal::{Disk, DiskError, LaneEvent, RecoveryError, Wal};
use raft_core::{
    ClusterId, Configuration, Entry, EntryId, GroupId, HardState, Identity, Index, Input, Member,
    NodeId, Payload, Persist, PersistId, Term, Time, Versions,
};

use super::log_thread::LogReport;
use super::server::Owner;
use super::state::World;
use crate::disk::{DiskTraits, MemoryDisk};
use crate::events::trace::Happening;
use crate::workload::machine::Machine;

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

/// Returns the input of a node that stands for a report on the disk as a whole.
const fn input_of_space(event: &LaneEvent) -> Option<Input> {
    match event {
        LaneEvent::Full(_) => Some(Input::StorageFull),
        LaneEvent::Available => Some(Input::StorageAvailable),
        LaneEvent::Failed(_) => Some(Input::StorageFailed),
        LaneEvent::Input(_) | LaneEvent::RunningOut | LaneEvent::Warning(_) | _ => None,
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
        let reports = process.log.step(&server.disk);
        if is_scaled && let Owner::Process(engine) = &mut process.owner {
            let bytes = server.disk.clone().free_bytes().unwrap_or(u64::MAX);
            (engine.replica_mut()).report(at, ReplicaInput::FreeDiskBytes(bytes));
        }
        for report in reports {
            if self.is_hosted() {
                self.report_to_host(at, node, report);
            } else {
                self.report_to_engine(at, node, report);
            }
        }
    }

    fn report_to_engine(&mut self, at: Time, node: NodeId, LogReport { done, is_real }: LogReport) {
        match &done.result {
            LogResult::Lane(LaneEvent::Input(input)) => self.check_log_input(node, input, is_real),
            LogResult::Lane(event) => {
                if let Some(input) = input_of_space(event) {
                    self.check_log_input(node, &input, is_real);
                }
            }
            LogResult::Formation(result) => self.note_record(node, result.is_ok()),
            LogResult::Verdict(_) => {}
        }
        self.give_engine(at, node, |engine| engine.complete(at, done));
    }

    /// Passes on a result of a log that a replica of a host has for itself.
    fn report_to_host(&mut self, at: Time, node: NodeId, LogReport { done, is_real }: LogReport) {
        let LogResult::Lane(event) = done.result else {
            unreachable!("a host stores no records with this log");
        };
        if let LaneEvent::Input(input) = event {
            self.on_log_input(at, node, input, is_real);
        } else if let Some(input) = input_of_space(&event) {
            self.on_log_input(at, node, input, is_real);
        } else if let LaneEvent::RunningOut = event
            && let Some(replica) = self.given(node)
        {
            replica.complete(at, event);
        }
    }

    /// Checks a report of a host's log, and passes it on.
    pub(super) fn on_log_input(&mut self, at: Time, node: NodeId, input: Input, is_real: bool) {
        self.check_log_input(node, &input, is_real);
        self.handle(at, node, input);
    }

    /// Checks a report of any log. If the disk lied about a sync, the writes do not count as durable.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a log has few inputs")]
    fn check_log_input(&mut self, node: NodeId, input: &Input, is_real: bool) {
        match *input {
            Input::Persisted { id, .. } if is_real => {
                self.settle_synced(node, id);
                self.group.judge.synced(node, id);
                let index = self.group.judge.durable_index(node);
                self.note(|| Happening::Durable { node, index });
            }
            Input::PersistedAhead { id, .. } if is_real => {
                self.counts.ahead += 1;
                self.group.judge.synced_ahead(node, id);
                self.note(|| Happening::disk(node, input));
            }
            Input::Wiped { store } => self.is_now(node, Member { node, store }),
            Input::StorageFull | Input::StorageAvailable | Input::StorageFailed => {
                self.counts.full += u64::from(matches!(input, Input::StorageFull));
                self.note(|| Happening::disk(node, input));
            }
            _ => {}
        }
    }

    /// Whether a node's log lane has work to do.
    pub(crate) fn lane_is_busy(&self, node: NodeId) -> bool {
        self.process(node)
            .is_some_and(|process| process.log.is_busy())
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
        self.group.judge.written(node, &persist);
    }
}
