//! A disk with little more space than two copies of the state: log and snapshots share it, and writes continue.

#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test may panic, and handles only the cases that it checks"
)]

use std::collections::{BTreeMap, VecDeque};

use raft_core::replica::{Applied, Image, Output, Replica, Serde, SnapshotJob, StateMachine};
use raft_core::wal::{DiskError, LaneEvent, LogTask, SnapshotStore, Wal, WalOptions};
use raft_core::{
    Action, Bytes, ClusterId, Configuration, Event, GroupId, Identity, Input, Member, NodeId,
    Options, RequestId, RoleKind, Span, StorageId, Time,
};
use raft_sim::MemoryDisk;

use crate::sizes::sized;

/// All sizes are a thousandth of those on a small machine with segments of 32 MiB and values of 1 MiB.
const KIB: u64 = 1 << 10;
const SEGMENT: u64 = 32 * KIB;

/// A map from keys to values. They are strings, which serde copies whole, and not byte by byte.
#[derive(Default)]
struct Values(BTreeMap<u64, String>);

impl StateMachine for Values {
    type Command = Serde<(u64, String)>;
    type Query = ();
    type Reply = ();

    fn apply(&mut self, entry: Applied<Self::Command>) {
        let Serde((key, value)) = entry.command;
        self.0.insert(key, value);
    }

    fn query(&self, (): &()) {}

    type Image = Serde<BTreeMap<u64, String>>;

    fn image(&self) -> Self::Image {
        Serde(self.0.clone())
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image.0;
    }

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

/// A server whose log writes wait while the disk is full.
struct Server {
    replica: Replica<Values>,
    log: Wal<MemoryDisk>,
    snapshots: SnapshotStore<MemoryDisk>,
    now: Time,
    waiting: VecDeque<LogTask>,
    answered: bool,
}

impl Server {
    fn start(disk: &MemoryDisk) -> Self {
        let options = WalOptions {
            segment_bytes: SEGMENT,
            ..WalOptions::default()
        };
        let (log, restored) = Wal::recover(disk.clone(), options).unwrap();
        let options = Options {
            snapshot_log_bytes: 64 * KIB,
            compact_keep_bytes: 16 * KIB,
            compact_wait_bytes_max: 256 * KIB,
            ..Options::default()
        };
        let mut server = Self {
            replica: Replica::new(Time(0), options, restored, Values::default(), 0).unwrap(),
            log,
            snapshots: SnapshotStore::open(disk.clone()).unwrap(),
            now: Time(0),
            waiting: VecDeque::new(),
            answered: false,
        };
        while server.replica.status().role != RoleKind::Leader {
            server.now = server.replica.next_deadline().unwrap();
            server.tell(Input::Tick);
        }
        server
    }

    fn tell(&mut self, input: Input) {
        let at = self.now;
        self.replica.handle(Event { at, input });
        self.settle();
    }

    fn settle(&mut self) {
        let mut outputs = Vec::new();
        loop {
            self.replica.drain(&mut outputs);
            let is_quiet = outputs.is_empty();
            for output in outputs.drain(..) {
                self.carry_out(output);
            }
            if !self.write() && is_quiet {
                return;
            }
        }
    }

    /// Performs the pending log writes that fit on the disk; returns whether it wrote any.
    fn write(&mut self) -> bool {
        let mut done = None;
        while !self.waiting.is_empty() {
            match self.log.perform(&self.waiting) {
                Err(DiskError::Full { .. }) => break,
                performed => performed.unwrap(),
            }
            if let Some(LogTask::Persist(persist)) = self.waiting.pop_front() {
                done = Some(Input::Persisted {
                    store: persist.store,
                    boot: persist.boot,
                    id: persist.id,
                });
            }
        }
        while match self.log.maintain() {
            Ok(more) => more,
            Err(DiskError::Full { .. }) => {
                self.replica.complete(self.now, LaneEvent::RunningOut);
                false
            }
            Err(error) => panic!("{error}"),
        } {}
        let Some(input) = done else {
            return false;
        };
        self.log.sync().unwrap();
        let at = self.now;
        self.replica.handle(Event { at, input });
        true
    }

    fn carry_out(&mut self, output: Output<Values>) {
        match output {
            Output::Action(Action::Persist(persist)) => {
                self.waiting.push_back(LogTask::Persist(persist));
            }
            Output::Action(Action::CompactLog(compact)) => {
                self.waiting.push_back(LogTask::Compact(compact));
            }
            Output::Reply { result, .. } => {
                result.unwrap();
                self.answered = true;
            }
            Output::Job(SnapshotJob::Take(snapshot, image)) => {
                let taken = self
                    .snapshots
                    .take(&snapshot, &mut |sink| image.write(sink));
                taken.unwrap();
                let (at, input) = (self.now, Input::SnapshotTaken { snapshot });
                self.replica.handle(Event { at, input });
            }
            Output::Job(SnapshotJob::Retain(keep)) => self.snapshots.retain(&keep).unwrap(),
            _ => {}
        }
    }

    fn set(&mut self, number: u64, keys: u64) {
        self.now = self.now + Span::from_millis(1_200);
        let value = "e".repeat(usize::try_from(KIB).unwrap());
        let command = Serde((number % keys, value));
        self.replica.propose(self.now, RequestId(number), &command);
        self.settle();
        assert!(core::mem::take(&mut self.answered), "write {number}");
    }
}

/// Regression: the file of the next segment took the space needed by the next snapshot. The log was never compacted,
/// and after a few hundred writes the server accepted no more.
#[test]
fn a_disk_for_two_states_and_four_segments_keeps_accepting_writes() {
    for keys in [25, 100] {
        let mut disk = MemoryDisk::new();
        let member = Member {
            node: NodeId(1),
            store: StorageId(0xa1),
        };
        let identity = Identity {
            group: GroupId(0),
            cluster: ClusterId(0xc1),
            member,
        };
        Wal::create(&mut disk, identity, &Configuration::of_voters([member])).unwrap();
        disk.set_capacity(Some(2 * keys * (KIB + 64) + 4 * SEGMENT));
        let mut server = Server::start(&disk);
        for number in 1..=sized(1_000, 3_000) {
            server.set(number, keys);
        }
    }
}
