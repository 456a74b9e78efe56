//! A driver of a replica with the log and the snapshot files of `raft_core`.

use std::collections::VecDeque;
use std::error::Error;

use raft_core::replica::{Applied, Output, Replica, Serde, StateMachine};
use raft_core::wal::{SnapshotStore, Wal, WalOptions};
use raft_core::{Action, Bytes, Event, Input, Options, RequestId, Restored, Status, Time};
use raft_sim::MemoryDisk;
use raft_sim::conformance::{Capability, Out, Runtime};

#[derive(Default)]
pub(super) struct Commands(pub(super) Vec<Bytes>);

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

    fn encode_reply(_: &Option<usize>) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<Option<usize>> {
        None
    }
}

pub(super) struct Driver {
    parts: &'static [Capability],
    never_syncs: bool,
    options: Options,
    disk: MemoryDisk,
    running: Option<Running>,
}

struct Running {
    replica: Replica<Commands>,
    log: Wal<MemoryDisk>,
    snapshots: SnapshotStore<MemoryDisk>,
    outputs: VecDeque<Output<Commands>>,
    written: Option<Input>,
}

impl Driver {
    pub(super) fn new(parts: &'static [Capability]) -> Self {
        Self {
            parts,
            never_syncs: false,
            options: Options::default(),
            disk: MemoryDisk::new(),
            running: None,
        }
    }

    /// Returns a driver whose disk ignores all syncs after the creation of the log.
    pub(super) fn without_syncs(parts: &'static [Capability]) -> Self {
        Self {
            never_syncs: true,
            ..Self::new(parts)
        }
    }

    fn open(&mut self, at: Time, new: &Restored, seed: u128) -> Result<Running, Box<dyn Error>> {
        if self.disk.names().is_empty() {
            Wal::create(&mut self.disk, new.identity, &new.configuration)?;
        }
        self.disk.set_lying(self.never_syncs);
        let options = WalOptions {
            segment_bytes: 64 << 10,
            ..WalOptions::default()
        };
        let (log, restored) = Wal::recover(self.disk.clone(), options)?;
        Ok(Running {
            replica: Replica::new(at, self.options, restored, Commands::default(), seed)?,
            log,
            snapshots: SnapshotStore::open(self.disk.clone())?,
            outputs: VecDeque::new(),
            written: None,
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
            Output::Action(Action::Persist(write)) => {
                self.log.append(&write).expect("the disk works");
                self.written = Some(write.persisted());
            }
            Output::Action(Action::CompactLog(log)) => {
                self.log.compact(&log).expect("the disk works")
            }
            Output::Action(Action::Wipe { store }) => {
                self.log.wipe(store).expect("the disk works");
                let input = Input::Wiped { store };
                self.replica.handle(Event { at, input });
            }
            Output::Action(Action::ReadLog(read)) => {
                let (ticket, outcome) = (read.ticket, self.log.read(&read));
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
            other => {
                if let Some(job) = other.into_snapshot_job() {
                    self.replica.snapshot_done(at, job.run(&mut self.snapshots));
                }
            }
        }
    }
}

impl Runtime for Driver {
    fn parts(&self) -> &[Capability] {
        self.parts
    }

    fn configure(&mut self, options: Options) {
        self.options = options;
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
            return true;
        }
        if let Some(input) = running.written.take() {
            running.log.sync().expect("the disk works");
            running.replica.handle(Event { at, input });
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
