//! One process: a replica with its log and its formation, from a start to the next crash.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use raft_core::replica::{
    Applied, Formation, HealthIssue, Output, Replica, Serde, SnapshotDone, StateMachine,
};
use raft_core::wal::{SnapshotStore, Wal, WalOptions};
use raft_core::{Action, Bytes, ClusterId, Event, Input, Member, NodeId, Options, PeerList, Time};

use super::seconds;
use crate::base::disk::MemoryDisk;

/// The error of a disk whose power has failed.
pub(super) type Crash = Box<dyn Error>;

/// The replicated state: the numbers that were written.
#[derive(Debug, Default)]
pub(super) struct Numbers(pub(super) BTreeSet<u64>);

impl StateMachine for Numbers {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<Vec<u64>>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.0.insert(entry.command.0);
        entry.command.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0.len() as u64
    }

    fn image(&self) -> Self::Image {
        Serde(self.0.iter().copied().collect())
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image.0.into_iter().collect();
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

pub(super) fn log_options() -> WalOptions {
    WalOptions {
        segment_bytes: 64 << 10,
        ..WalOptions::default()
    }
}

/// The questions of a round, while their answers arrive.
pub(super) struct OpenRound {
    /// Unique in a run, so that no answer reaches a later round or process.
    pub(super) id: u64,
    pub(super) asked: usize,
    pub(super) answers: Vec<(NodeId, Vec<u8>)>,
    /// Whether one of them comes from a node with a cluster.
    pub(super) has_member: bool,
    pub(super) until: Time,
}

pub(super) struct Server {
    pub(super) replica: Replica<Numbers>,
    pub(super) formation: Formation,
    pub(super) snapshots: SnapshotStore<MemoryDisk>,
    log: Wal<MemoryDisk>,
    pub(super) round: Option<OpenRound>,
    /// Whether a round of this process has ended with the answer of a node with a cluster.
    pub(super) has_met_member: bool,
    /// A record of the formation, and the time at which the disk gets to it.
    pub(super) storing: Option<(Time, Vec<u8>)>,
    /// The addresses from the configuration and the list.
    pub(super) addresses: BTreeMap<Member, String>,
    /// The addresses that peers have sent with their messages.
    pub(super) told: BTreeMap<Member, String>,
}

impl Server {
    pub(super) fn start(
        now: Time,
        disk: &MemoryDisk,
        list: PeerList,
        seed: u64,
    ) -> Result<Self, Crash> {
        let (log, restored) = Wal::recover(disk.clone(), log_options())?;
        let mut options = Options::default();
        options.heartbeat_interval = options.heartbeat_interval.times(2);
        let mut snapshots = SnapshotStore::open(disk.clone())?;
        let stored = snapshots.stored_formation()?;
        let replica = Replica::new(now, options, restored, Numbers::default(), seed.into())?;
        let status = replica.status();
        let versions = replica.known_versions();
        let formation = Formation::new(list, &options, &status, versions, stored.as_deref())?;
        Ok(Self {
            addresses: formation.addresses(&status).addresses,
            replica,
            formation,
            snapshots,
            log,
            round: None,
            has_met_member: false,
            storing: None,
            told: BTreeMap::new(),
        })
    }

    pub(super) fn input(&mut self, at: Time, input: Input) {
        self.replica.handle(Event { at, input });
    }

    pub(super) fn troubles(&self, now: Time) -> Vec<HealthIssue> {
        self.replica.troubles(now, seconds(120))
    }

    /// Returns whether a probe finds the node ready. It is up to date, as a read would prove.
    pub(super) fn is_ready(&self, now: Time) -> bool {
        let is_warning = |trouble: &HealthIssue| {
            matches!(
                trouble,
                HealthIssue::Lagging(_)
                    | HealthIssue::SnapshotsFail
                    | HealthIssue::SlowLinks
                    | HealthIssue::AwaitsVoters(_)
            )
        };
        self.troubles(now).iter().all(is_warning) && self.replica.staleness(now).is_some()
    }

    /// Returns whether the node has a cluster or has met one, and has nothing left to store. This
    /// does not ask the formation, which may have overlooked the cluster.
    pub(super) fn knows_cluster(&self) -> bool {
        let has_cluster = self.replica.identity().cluster != ClusterId::NONE;
        (has_cluster || self.has_met_member) && self.storing.is_none()
    }

    /// Does the replica's work on the disk, and adds its other outputs to `rest`.
    pub(super) fn settle(
        &mut self,
        now: Time,
        rest: &mut Vec<Output<Numbers>>,
    ) -> Result<(), Crash> {
        let mut outputs = Vec::new();
        loop {
            self.replica.drain(&mut outputs);
            while self.replica.poll_notification().is_some() {}
            if outputs.is_empty() {
                return Ok(());
            }
            for output in outputs.drain(..) {
                rest.extend(self.carry_out(now, output)?);
            }
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others need no disk")]
    fn carry_out(
        &mut self,
        now: Time,
        output: Output<Numbers>,
    ) -> Result<Option<Output<Numbers>>, Crash> {
        match output {
            Output::Action(Action::Persist(persist)) => {
                self.log.append(&persist)?;
                self.log.sync()?;
                self.input(now, persist.persisted());
            }
            Output::Action(Action::CompactLog(compact)) => {
                self.log.compact(&compact)?;
            }
            Output::Action(Action::ReadLog(read)) => {
                let ticket = read.ticket;
                let outcome = self.log.read(&read);
                self.input(now, Input::LogRead { ticket, outcome });
            }
            Output::Action(_)
            | Output::Reply { .. }
            | Output::Done { .. }
            | Output::Snapshot { .. } => {
                return Ok(Some(output));
            }
            other => {
                let job = other
                    .into_snapshot_job()
                    .expect("the other outputs are snapshot jobs");
                match job.run(&mut self.snapshots) {
                    SnapshotDone::Restored(_, Err(error)) => return Err(error.into()),
                    done => self.replica.snapshot_done(now, done),
                }
            }
        }
        Ok(None)
    }
}
