//! The driver of one replica, and its state machine. It has no clock and no network, so tokio and the test both run it.

use std::collections::VecDeque;

use raft_core::replica::{Applied, Output, Replica, Serde, StateMachine, TableSnapshots};
use raft_core::{Action, Bytes, Envelope, Event, HaltReason, Input, Options, RequestId, Time};
use redb::Database;

use crate::store::{Result, Store};

/// The replicated state: a list of commands. Each reply is its length.
#[derive(Default)]
pub(crate) struct List(pub(crate) Vec<Bytes>);

impl StateMachine for List {
    type Command = Bytes;
    type Query = ();
    type Reply = usize;
    type Image = Serde<Vec<Vec<u8>>>;

    fn apply(&mut self, entry: Applied<Bytes>) -> usize {
        self.0.push(entry.command);
        self.0.len()
    }

    fn query(&self, (): &()) -> usize {
        self.0.len()
    }

    fn image(&self) -> Self::Image {
        Serde(self.0.iter().map(|command| command.to_vec()).collect())
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image.0.into_iter().map(Bytes::from).collect();
    }

    fn encode_reply(reply: &usize) -> Option<Bytes> {
        Some(raft_core::replica::encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<usize> {
        raft_core::replica::decode_reply(bytes)
    }
}

/// The result of a step.
pub(crate) enum Step {
    Idle,
    Worked,
    Send(Envelope),
    /// The answer to a request, or `None` if it failed or its outcome is unknown. Requests to the node itself have 0.
    Answer(RequestId, Option<usize>),
    Halted(HaltReason),
}

pub(crate) struct Driver {
    pub(crate) replica: Replica<List>,
    store: Store,
    snapshots: TableSnapshots,
    outputs: VecDeque<Output<List>>,
}

impl Driver {
    pub(crate) fn start(
        at: Time,
        options: Options,
        database: Database,
        seed: u128,
    ) -> Result<Self> {
        let (store, restored) = Store::open(database, options.tail_bytes_max)?;
        Ok(Self {
            replica: Replica::new(at, options, restored, List::default(), seed)?,
            store,
            snapshots: TableSnapshots::default(),
            outputs: VecDeque::new(),
        })
    }

    /// Carries out the next output. After an error the contents of the database are unknown: drop the driver.
    pub(crate) fn step(&mut self, at: Time) -> Result<Step> {
        if self.outputs.is_empty() {
            let mut outputs = Vec::new();
            self.replica.drain(&mut outputs);
            self.outputs = outputs.into();
        }
        Ok(match self.outputs.pop_front() {
            None => Step::Idle,
            Some(Output::Action(action)) => self.act(at, action)?,
            Some(Output::Reply { request, result }) => Step::Answer(request, result.ok()),
            Some(Output::Done { request, .. }) => Step::Answer(request, Some(0)),
            Some(other) => {
                if let Some(job) = other.into_snapshot_job() {
                    let done = self.snapshots.run(job, &mut self.store)?;
                    self.replica.snapshot_done(at, done);
                }
                Step::Worked
            }
        })
    }

    fn act(&mut self, at: Time, action: Action) -> Result<Step> {
        let input = match action {
            Action::Send(envelope) => return Ok(Step::Send(*envelope)),
            Action::Halt(reason) => return Ok(Step::Halted(reason)),
            Action::CompactLog(log) => return self.store.compact(&log).map(|()| Step::Worked),
            Action::Persist(write) => self.store.persist(&write).map(|()| write.persisted())?,
            Action::Wipe { store } => self.store.wipe(store).map(|()| Input::Wiped { store })?,
            Action::ReadLog(read) => Input::LogRead {
                ticket: read.ticket,
                outcome: self.store.read(&read)?,
            },
            // Observations and alerts, for logs and metrics.
            _ => return Ok(Step::Worked),
        };
        self.replica.handle(Event { at, input });
        Ok(Step::Worked)
    }
}
