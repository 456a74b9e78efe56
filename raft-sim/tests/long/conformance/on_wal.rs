//! A driver of a replica with the log and the snapshot files of `raft_core`.

use std::collections::VecDeque;
use std::error::Error;

use raft_core::replica::{Output, Replica, Serde, SnapshotJob};
use raft_core::wal::{LaneEvent, LogLane, LogTask, SnapshotStore, Wal, WalOptions};
use raft_core::{Action, Bytes, Event, Input, Options, RequestId, Restored, Status, Time};
use raft_sim::MemoryDisk;
use raft_sim::conformance::engine::Commands;
use raft_sim::conformance::{Capability, DiskFaults, Out, Runtime};

use super::Bug;

pub(super) struct Driver {
    parts: &'static [Capability],
    bug: Bug,
    options: Options,
    disk: MemoryDisk,
    running: Option<Running>,
}

struct Running {
    replica: Replica<Commands>,
    log: LogLane<MemoryDisk>,
    snapshots: SnapshotStore<MemoryDisk>,
    outputs: VecDeque<Output<Commands>>,
    bug: Bug,
    /// A removal of snapshots that a bug has put off.
    late_job: Option<SnapshotJob<Serde<Vec<Vec<u8>>>>>,
}

impl Driver {
    pub(super) fn new(parts: &'static [Capability]) -> Self {
        Self {
            parts,
            bug: Bug::None,
            options: Options::default(),
            disk: MemoryDisk::new(),
            running: None,
        }
    }

    pub(super) fn with_bug(parts: &'static [Capability], bug: Bug) -> Self {
        Self {
            bug,
            ..Self::new(parts)
        }
    }

    fn open(&mut self, at: Time, new: &Restored, seed: u128) -> Result<Running, Box<dyn Error>> {
        if self.disk.names().is_empty() {
            Wal::create(&mut self.disk, new.identity, &new.configuration)?;
        }
        self.disk.set_lying(self.bug == Bug::NeverSyncs);
        let options = WalOptions {
            segment_bytes: 64 << 10,
            ..WalOptions::default()
        };
        let (log, restored) = Wal::recover(self.disk.clone(), options)?;
        Ok(Running {
            replica: Replica::new(at, self.options, restored, Commands::default(), seed)?,
            log: LogLane::new(log),
            snapshots: SnapshotStore::open(self.disk.clone())?,
            outputs: VecDeque::new(),
            bug: self.bug,
            late_job: None,
        })
    }

    fn replica(&self) -> &Replica<Commands> {
        &self.running.as_ref().expect("it was started").replica
    }

    fn running(&mut self) -> &mut Running {
        self.running.as_mut().expect("it was started")
    }
}

impl Running {
    fn carry_out(&mut self, at: Time, output: Output<Commands>, out: &mut Out) {
        match output {
            Output::Action(Action::Send(envelope)) => out.send(*envelope),
            Output::Action(Action::Persist(write)) => self.log.push(LogTask::Persist(write)),
            Output::Action(Action::CompactLog(log)) => self.log.push(LogTask::Compact(log)),
            Output::Action(Action::Wipe { store }) => self.log.push(LogTask::Wipe(store)),
            Output::Action(Action::ReadLog(read)) => {
                let (ticket, outcome) = (read.ticket, self.log.wal_mut().read(&read));
                let input = Input::LogRead { ticket, outcome };
                self.replica.handle(Event { at, input });
            }
            Output::Reply {
                request,
                result: Ok(None),
            } => out.acknowledge(request),
            Output::Reply {
                request,
                result: Ok(Some(commands)),
            } => out.answer(request, commands),
            Output::Job(_) if self.bug == Bug::IgnoresTakeSnapshot => {}
            Output::Job(job @ SnapshotJob::Retain(_)) if self.bug == Bug::RemovesSnapshotsLate => {
                if let Some(late) = self.late_job.replace(job) {
                    late.run(&mut self.snapshots);
                }
            }
            Output::Job(job) => self.replica.complete(at, job.run(&mut self.snapshots)),
            _ => {}
        }
    }

    /// Writes and syncs what has space. Returns whether there was anything to report.
    fn sync(&mut self, at: Time) -> bool {
        let mut events = Vec::new();
        let mut synced = self.log.sync(&mut events);
        if synced.is_ok() && !self.log.is_prepared() && self.bug != Bug::NeverMaintains {
            synced = self.log.maintain(&mut events);
        }
        if synced.is_err() && self.log.wal().has_failed() {
            if self.bug == Bug::DropsSyncError {
                return false;
            }
            events.push(LaneEvent::Input(Input::StorageFailed));
        }
        let has_worked = !events.is_empty() || self.log.has_work();
        for event in events {
            self.replica.complete(at, event);
        }
        has_worked
    }
}

impl Runtime for Driver {
    fn parts(&self) -> &[Capability] {
        self.parts
    }

    fn configure(&mut self, options: Options) {
        self.options = options;
    }

    fn set_disk_faults(&mut self, faults: DiskFaults) {
        self.disk.set_faults(faults);
    }

    fn start(&mut self, at: Time, new: &Restored, seed: u128) -> Result<(), String> {
        self.running = Some(
            self.open(at, new, seed)
                .map_err(|error| error.to_string())?,
        );
        Ok(())
    }

    fn status(&self) -> Status<'_> {
        self.replica().status()
    }

    fn next_deadline(&self) -> Option<Time> {
        self.replica().next_deadline()
    }

    fn handle(&mut self, event: Event) {
        self.running().replica.handle(event);
    }

    fn propose(&mut self, at: Time, request: RequestId, command: Bytes) {
        if self.bug == Bug::ProposesInput {
            let input = Input::Propose { request, command };
            return self.handle(Event { at, input });
        }
        self.running().replica.propose(at, request, &command);
    }

    fn begin_client_read(&mut self, at: Time, request: RequestId) {
        self.running().replica.query(at, request, ());
    }

    fn take_snapshot(&mut self, at: Time) {
        self.running().replica.snapshot(at, RequestId(0));
    }

    fn step(&mut self, at: Time, out: &mut Out) -> bool {
        let running = self.running();
        if let Some(output) = running.outputs.pop_front() {
            running.carry_out(at, output, out);
            // The power can fail between the write and the sync, which reports any lasting error.
            running.log.write().ok();
            return true;
        }
        if running.sync(at) {
            return true;
        }
        let mut outputs = Vec::new();
        running.replica.drain(&mut outputs);
        running.outputs.extend(outputs);
        !running.outputs.is_empty()
    }

    fn applied(&self) -> &[Bytes] {
        &self.replica().unchecked_machine().0
    }

    fn lose_power(&mut self, pattern: u64) {
        self.running = None;
        self.disk.lose_power(pattern);
    }
}
