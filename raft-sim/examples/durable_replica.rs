//! A state machine that survives power loss: a driver for a replica with a log and snapshots.
//!
//! `cargo run -p raft-sim --example durable_replica`
//!
//! The disk is the simulator's `MemoryDisk`, which loses unsynced data when the power fails. To use another disk,
//! implement the dozen methods of `raft_core::wal::Disk`; `raft-threaded` implements them for files. This driver does
//! one thing at a time; a production driver would write snapshots on a separate thread, and call
//! `Wal::maintain` between writes.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "actions may be added, and the replica handles some itself"
)]

use std::error::Error;
use std::hash::{BuildHasher, RandomState};

use raft_core::replica::{
    Applied, Described, Output, Replica, RequestError, SnapshotDone, StateMachine,
};
use raft_core::wal::{SnapshotStore, Wal, WalOptions};
use raft_core::{
    Action, Bytes, ClusterId, Configuration, Event, GroupId, Identity, Input, Member, NodeId,
    Options, RequestId, RoleKind, StorageId, Time,
};
use raft_sim::MemoryDisk;

/// The replicated state: a sum.
#[derive(Default)]
struct Sum(u64);

impl StateMachine for Sum {
    type Command = Described<u64>;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, entry: Applied<Described<u64>>) -> u64 {
        self.0 += entry.command.0;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    type Image = Described<u64>;

    fn image(&self) -> Described<u64> {
        Described(self.0)
    }

    fn restore(&mut self, image: Described<u64>) {
        self.0 = image.0;
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Described::encode_reply(reply)
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        Described::decode_reply(bytes)
    }
}

/// A running server, from its start to the next power loss.
struct Server {
    replica: Replica<Sum>,
    log: Wal<MemoryDisk>,
    snapshots: SnapshotStore<MemoryDisk>,
    now: Time,
    /// Reports the last unsynced write once it is synced.
    written: Option<Input>,
    answer: Option<Result<u64, RequestError>>,
}

impl Server {
    /// Recovers the identity, term, vote, log and snapshots from the disk.
    fn start(disk: &MemoryDisk) -> Result<Self, Box<dyn Error>> {
        let (log, restored) = Wal::recover(disk.clone(), WalOptions::default())?;
        let now = Time(0);
        let seed = RandomState::new().hash_one(()).into(); // a new random number at each start
        let mut server = Self {
            replica: Replica::new(now, Options::default(), restored, Sum::default(), seed)?,
            log,
            snapshots: SnapshotStore::open(disk.clone())?,
            now,
            written: None,
            answer: None,
        };
        // As the only voter, the node becomes leader after its first election timeout.
        while server.replica.status().role != RoleKind::Leader {
            server.now = server
                .replica
                .next_deadline()
                .ok_or("the node has no deadline")?;
            server.tell(Input::Tick)?;
        }
        Ok(server)
    }

    /// Passes an input to the replica and carries out all resulting actions.
    fn tell(&mut self, input: Input) -> Result<(), Box<dyn Error>> {
        let at = self.now;
        self.replica.handle(Event { at, input });
        self.settle()
    }

    fn settle(&mut self) -> Result<(), Box<dyn Error>> {
        let mut outputs = Vec::new();
        loop {
            self.replica.drain(&mut outputs);
            // This driver turns on no optional feature, so it only has to log notifications.
            while let Some(notification) = self.replica.poll_notification() {
                eprintln!("{notification:?}");
            }
            // The outputs of a round give the replica further inputs, so it has settled only after a round without any.
            if outputs.is_empty() {
                return Ok(());
            }
            for output in outputs.drain(..) {
                self.carry_out(output)?;
            }
            // One sync covers all writes of this round. Report them as durable only afterwards.
            if let Some(input) = self.sync()? {
                let at = self.now;
                self.replica.handle(Event { at, input });
            }
        }
    }

    fn sync(&mut self) -> Result<Option<Input>, Box<dyn Error>> {
        if self.written.is_some() {
            self.log.sync()?;
        }
        Ok(self.written.take())
    }

    fn carry_out(&mut self, output: Output<Sum>) -> Result<(), Box<dyn Error>> {
        let now = self.now;
        match output {
            Output::Action(action) => self.act(action)?,
            Output::Reply { result, .. } => self.answer = Some(result),
            Output::Done { .. } | Output::Registered { .. } | Output::Snapshot { .. } => {}
            // All other outputs concern snapshot files. A server does this work on another thread.
            other => {
                let job = other.into_snapshot_job().ok_or("not a snapshot job")?;
                match job.run(&mut self.snapshots) {
                    SnapshotDone::Taken(_, Err(error))
                    | SnapshotDone::Restored(_, Err(error))
                    | SnapshotDone::Retained(Err(error)) => return Err(error.into()),
                    done => self.replica.snapshot_done(now, done),
                }
            }
        }
        Ok(())
    }

    fn act(&mut self, action: Action) -> Result<(), Box<dyn Error>> {
        let input = match action {
            Action::Persist(persist) => {
                self.log.append(&persist)?;
                self.written = Some(persist.persisted());
                return Ok(());
            }
            Action::CompactLog(compact) => {
                // `compact` also syncs the earlier writes; `settle` reports them afterwards.
                self.log.compact(&compact)?;
                return Ok(());
            }
            Action::Wipe { store } => {
                self.log.wipe(store)?;
                Input::Wiped { store }
            }
            Action::ReadLog(read) => Input::LogRead {
                ticket: read.ticket,
                outcome: self.log.read(&read),
            },
            Action::Halt(reason) => return Err(reason.into()),
            // There are no other nodes. In a larger cluster, lost messages are resent.
            Action::Send(_) => return Ok(()),
            // For logs and metrics.
            Action::Observed(_) | Action::Alert(_) => return Ok(()),
            other => unreachable!("the replica handles {other:?} itself"),
        };
        let at = self.now;
        self.replica.handle(Event { at, input });
        Ok(())
    }

    fn add(&mut self, number: u64) -> Result<u64, Box<dyn Error>> {
        let at = self.now;
        self.replica
            .propose(at, RequestId(number), &Described(number));
        self.settle()?;
        Ok(self.answer.take().ok_or("no reply")??)
    }
}

fn main() -> Result<(), Box<dyn Error>> {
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
    Wal::create(&mut disk, identity, &Configuration::of_voters([member]))?;

    let mut server = Server::start(&disk)?;
    println!("{}", server.add(2)?);
    let at = server.now;
    server.replica.snapshot(at, RequestId(0));
    server.settle()?;
    println!("{}", server.add(3)?);

    drop(server);
    // Lose everything that was not synced.
    disk.lose_power(0);
    let mut server = Server::start(&disk)?;
    let sum = server.add(4)?;
    println!("{sum} after a power loss");
    assert_eq!(sum, 9);
    Ok(())
}
