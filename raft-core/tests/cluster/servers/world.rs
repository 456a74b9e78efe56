//! Servers on simulated time. Messages on one link keep their order, as on a connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::replica::{
    Applied, Output, Replica, ReplicaOptions, RequestError, Serde, StateMachine, Task,
};
use raft_core::wal::{LaneEvent, LogLane, LogTask, SnapshotStore, Wal, WalOptions};
use raft_core::{
    Action, Bytes, ClusterId, Configuration, Envelope, Event, GroupId, Identity, Input, Member,
    NodeId, Observation, Options, RequestId, RoleKind, Span, StorageId, Term, Time,
};
use raft_sim::MemoryDisk;

/// The pause before a lane tries a full disk again.
const RETRY: Span = Span::from_millis(200);

/// Counts its commands, and replies with the count. Its image has `padding` further bytes.
pub(super) struct Tally {
    pub(super) count: u64,
    /// Each reply holds a copy, so that a test can count those that exist.
    pub(super) token: Arc<()>,
    padding: usize,
}

impl StateMachine for Tally {
    type Command = Bytes;
    type Query = ();
    type Reply = (u64, Arc<()>);
    type Image = Serde<(u64, String)>;

    fn apply(&mut self, _: Applied<Bytes>) -> Self::Reply {
        self.count += 1;
        self.query(&())
    }

    fn query(&self, (): &()) -> Self::Reply {
        (self.count, self.token.clone())
    }

    fn image(&self) -> Self::Image {
        Serde((self.count, "x".repeat(self.padding)))
    }

    fn restore(&mut self, image: Self::Image) {
        (self.count, _) = image.0;
    }

    fn encode_reply(_: &(u64, Arc<()>)) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<(u64, Arc<()>)> {
        None
    }
}

struct Process {
    replica: Replica<Tally>,
    lane: LogLane<MemoryDisk>,
    snapshots: SnapshotStore<MemoryDisk>,
    task: Option<Task<Tally>>,
    /// The end of the sync in progress, and its events.
    syncing: Option<(Time, Vec<LaneEvent>)>,
    retry_at: Time,
}

pub(super) struct Server {
    pub(super) disk: MemoryDisk,
    process: Option<Process>,
    pub(super) options: Options,
    pub(super) sync: Span,
    /// It applies to messages in both directions.
    pub(super) delay: Span,
}

pub(super) struct World {
    pub(super) now: Time,
    pub(super) wal: WalOptions,
    pub(super) servers: Vec<Server>,
    /// Whether the replicas that start leave the calls of their state machines to tasks.
    pub(super) defers_calls: bool,
    /// Whether those tasks wait.
    pub(super) pauses_tasks: bool,
    /// The results of requests, with their times.
    pub(super) replies: BTreeMap<RequestId, (Time, Result<u64, RequestError>)>,
    pub(super) leaders: BTreeMap<Term, usize>,
    is_lost: Box<dyn FnMut(&Envelope) -> bool>,
    image_padding: usize,
    wire: BTreeMap<(Time, u64), Box<Envelope>>,
    counter: u64,
}

pub(super) const fn member(server: usize) -> Member {
    Member {
        node: NodeId(server as u64 + 1),
        store: StorageId(server as u128 + 0xa1),
    }
}

pub(super) fn server_of(member: Member) -> usize {
    usize::try_from(member.node.0).unwrap() - 1
}

impl Process {
    /// Passes on the results of a sync that has ended, and runs the timers.
    fn advance(&mut self, at: Time) {
        let ended = self.syncing.take_if(|(end, _)| *end <= at);
        for event in ended.into_iter().flat_map(|(_, events)| events) {
            self.replica.complete(at, event);
        }
        if self.replica.next_deadline().is_some_and(|due| due <= at) {
            let input = Input::Tick;
            self.replica.handle(Event { at, input });
        }
    }

    fn begin_sync(&mut self, at: Time, takes: Span) {
        let lane = &mut self.lane;
        let has_chores = (lane.is_delayed() || !lane.is_prepared()) && self.retry_at <= at;
        if self.syncing.is_some() || !(lane.has_work() || has_chores) {
            return;
        }
        let mut events = Vec::new();
        lane.sync(&mut events).unwrap();
        while !lane.is_prepared() {
            lane.maintain(&mut events).unwrap();
            if lane.is_delayed() {
                break;
            }
        }
        self.syncing = Some((at + takes, events));
        self.retry_at = at + RETRY;
    }

    fn next_deadline(&self) -> Option<Time> {
        let synced = self.syncing.as_ref().map(|(end, _)| *end);
        self.replica.next_deadline().into_iter().chain(synced).min()
    }
}

impl World {
    /// Starts a cluster with default options, which server 0 leads.
    pub(super) fn new(voters: usize) -> Self {
        Self::with(voters, Options::default(), 64 << 10, 0)
    }

    pub(super) fn with(
        voters: usize,
        options: Options,
        segment_bytes: u64,
        image_padding: usize,
    ) -> Self {
        let mut world = Self {
            now: Time(0),
            wal: WalOptions {
                segment_bytes,
                ..WalOptions::default()
            },
            servers: Vec::new(),
            defers_calls: false,
            pauses_tasks: false,
            replies: BTreeMap::new(),
            leaders: BTreeMap::new(),
            is_lost: Box::new(|_| false),
            image_padding,
            wire: BTreeMap::new(),
            counter: 0,
        };
        let configuration = Configuration::of_voters((0..voters).map(member));
        for server in 0..voters {
            let mut disk = MemoryDisk::new();
            let identity = Identity {
                group: GroupId(0),
                cluster: ClusterId(1),
                member: member(server),
            };
            Wal::create(&mut disk, identity, &configuration).unwrap();
            world.servers.push(Server {
                disk,
                process: None,
                options,
                sync: Span::from_millis(1),
                delay: Span(250_000),
            });
            world.start(server);
        }
        world.tell(0, |_| Input::Campaign);
        world.run(200);
        world
    }

    pub(super) fn kill(&mut self, server: usize) {
        self.servers[server].process = None;
    }

    /// Starts a server, or restarts it.
    pub(super) fn start(&mut self, server: usize) {
        self.kill(server);
        let Server { disk, options, .. } = &self.servers[server];
        let (wal, restored) = Wal::recover(disk.clone(), self.wal).unwrap();
        let machine = Tally {
            count: 0,
            token: Arc::default(),
            padding: self.image_padding,
        };
        // The high half differs at each start, and leaves the election timeouts as they are.
        let seed = u128::from(self.now.0) << 64;
        let options = ReplicaOptions {
            applies_from_memory: true,
            defers_calls: self.defers_calls,
            contains_panics: false,
            ..(*options).into()
        };
        let replica = Replica::new(self.now, options, restored, machine, seed).unwrap();
        self.servers[server].process = Some(Process {
            replica,
            lane: LogLane::new(wal),
            snapshots: SnapshotStore::open(disk.clone()).unwrap(),
            task: None,
            syncing: None,
            retry_at: Time(0),
        });
        self.settle(server);
    }

    /// Lets another program take all free space.
    pub(super) fn fill(&self, server: usize) {
        let disk = &self.servers[server].disk;
        disk.set_capacity(Some(disk.used()));
    }

    pub(super) fn lose(&mut self, is_lost: impl FnMut(&Envelope) -> bool + 'static) {
        self.is_lost = Box::new(is_lost);
    }

    pub(super) fn replica(&self, server: usize) -> &Replica<Tally> {
        &self.servers[server].process.as_ref().unwrap().replica
    }

    /// Returns the leader of the latest term that has had one.
    pub(super) fn leader(&self) -> usize {
        *self.leaders.values().next_back().unwrap()
    }

    pub(super) fn ask(
        &mut self,
        server: usize,
        call: impl FnOnce(&mut Replica<Tally>, Time, RequestId),
    ) -> RequestId {
        self.counter += 1;
        let request = RequestId(self.counter);
        if let Some(process) = &mut self.servers[server].process {
            call(&mut process.replica, self.now, request);
            self.settle(server);
        }
        request
    }

    pub(super) fn tell(&mut self, server: usize, input: impl FnOnce(RequestId) -> Input) {
        self.ask(server, |replica, at, request| {
            let input = input(request);
            replica.handle(Event { at, input });
        });
    }

    pub(super) fn write(&mut self, server: usize, bytes: usize) -> RequestId {
        self.ask(server, |replica, at, request| {
            replica.propose(at, request, &vec![7; bytes].into());
        })
    }

    /// Returns the reply to a request, if it has succeeded.
    pub(super) fn reply(&self, request: RequestId) -> Option<u64> {
        self.replies.get(&request)?.1.as_ref().ok().copied()
    }

    pub(super) fn run(&mut self, millis: u64) {
        let end = self.now + Span::from_millis(millis);
        loop {
            let timers =
                self.servers.iter().enumerate().filter_map(|(at, server)| {
                    Some((server.process.as_ref()?.next_deadline()?, at))
                });
            let (due, server) = timers.min().unwrap_or((Time(u64::MAX), 0));
            let arrival = self.wire.keys().next().map_or(Time(u64::MAX), |key| key.0);
            if due.min(arrival) > end {
                break;
            }
            self.now = self.now.max(due.min(arrival));
            if arrival <= due {
                let (_, envelope) = self.wire.pop_first().unwrap();
                self.tell(server_of(envelope.to), |_| Input::Receive(envelope));
            } else {
                self.settle(server);
            }
        }
        self.now = end;
    }

    fn send(&mut self, from: usize, envelope: Box<Envelope>) {
        if let Some(receiver) = self.servers.get(server_of(envelope.to))
            && !(self.is_lost)(&envelope)
        {
            let arrival = self.now + self.servers[from].delay + receiver.delay;
            self.counter += 1;
            self.wire.insert((arrival, self.counter), envelope);
        }
    }

    /// Does all work of a server that is due.
    fn settle(&mut self, server: usize) {
        let Some(mut process) = self.servers[server].process.take() else {
            return;
        };
        process.advance(self.now);
        loop {
            let mut outputs = Vec::new();
            process.replica.drain(&mut outputs);
            if let Some(task) = process.task.take_if(|_| !self.pauses_tasks) {
                process.replica.complete(self.now, task.run());
            } else if outputs.is_empty() {
                break;
            }
            for output in outputs {
                self.perform(server, &mut process, output);
            }
        }
        process.begin_sync(self.now, self.servers[server].sync);
        self.servers[server].process = Some(process);
    }

    fn perform(&mut self, server: usize, process: &mut Process, output: Output<Tally>) {
        let at = self.now;
        match output {
            Output::Action(Action::Send(envelope)) => self.send(server, envelope),
            Output::Action(Action::Persist(write)) => process.lane.push(LogTask::Persist(write)),
            Output::Action(Action::CompactLog(log)) => process.lane.push(LogTask::Compact(log)),
            Output::Action(Action::ReadLog(read)) => {
                assert!(read.to <= process.replica.status().durable);
                let input = Input::LogRead {
                    ticket: read.ticket,
                    outcome: process.lane.wal_mut().read(&read),
                };
                process.replica.handle(Event { at, input });
            }
            Output::Action(Action::Observed(Observation::Role {
                term,
                role: RoleKind::Leader,
            })) => assert_eq!(self.leaders.insert(term, server), None),
            Output::Action(Action::Halt(reason)) => panic!("server {server} halts: {reason}"),
            Output::Reply { request, result } => {
                let count = result.map(|(count, _)| count);
                self.replies.insert(request, (at, count));
            }
            Output::Job(job) => process
                .replica
                .complete(at, job.run(&mut process.snapshots)),
            Output::Call(task) => process.task = Some(task),
            _ => {}
        }
    }
}
