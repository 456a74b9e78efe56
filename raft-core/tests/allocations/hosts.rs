//! Three hosts with many groups in one thread, also for the benchmarks. Packets are moved, not encoded, and disks take no
//! time.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "outputs may be added; healthy hosts need only some"
)]

use raft_core::groups::{Groups, GroupsInput, GroupsOptions, GroupsOutput, Packet, ReplicaId};
use raft_core::replica::{
    Applied, Command, CommandError, Output, Replica, ReplicaOptions, Serde, SnapshotDone,
    SnapshotJob, StateMachine,
};
use raft_core::wal::Chunk;
use raft_core::{
    Action, Bytes, ClusterId, Configuration, EntryId, GroupId, Identity, Input, Member, NodeId,
    RequestId, Restored, Span, StorageId, Time,
};

/// The packets that wait for each host.
pub(crate) type Inboxes<P> = [Vec<P>; 3];

/// The replicas of one host. Groups are numbered from 0.
pub(crate) trait Host {
    type Packet;

    fn receive(&mut self, now: Time, packet: Self::Packet);

    /// Does all work that is due.
    fn work(&mut self, now: Time, inboxes: &mut Inboxes<Self::Packet>);
}

pub(crate) struct Hosts<H: Host> {
    /// The running hosts. Packets for the others are lost.
    pub(crate) hosts: Vec<H>,
    pub(crate) now: Time,
    inboxes: Inboxes<H::Packet>,
}

impl<H: Host> Hosts<H> {
    pub(crate) fn new(host: impl FnMut(u64) -> H) -> Self {
        Self {
            hosts: (1..=3).map(host).collect(),
            now: Time(0),
            inboxes: Inboxes::default(),
        }
    }

    /// Lets the hosts take turns until no packet waits. Each gets all of its packets before it works.
    pub(crate) fn settle(&mut self) {
        loop {
            for (place, host) in self.hosts.iter_mut().enumerate() {
                for packet in self.inboxes[place].drain(..) {
                    host.receive(self.now, packet);
                }
                host.work(self.now, &mut self.inboxes);
            }
            if self.inboxes[..self.hosts.len()].iter().all(Vec::is_empty) {
                return;
            }
        }
    }

    /// Lets a multiple of 5 ms pass.
    pub(crate) fn pass(&mut self, millis: u64) {
        for _ in 0..millis / 5 {
            self.now = self.now + Span::from_millis(5);
            self.settle();
        }
    }
}

/// A command that is copied into its entry.
#[derive(Debug)]
pub(crate) struct Blob(pub(crate) Bytes);

impl Command for Blob {
    fn encode(&self) -> Bytes {
        self.0.clone()
    }

    fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn is_readable(&self, _: &Bytes) -> bool {
        true
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        Ok(Self(bytes.clone()))
    }
}

/// Counts the bytes of its commands, and replies with the size of each.
#[derive(Debug)]
pub(crate) struct Sum {
    bytes: u64,
    version: u32,
}

impl StateMachine for Sum {
    type Command = Blob;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, entry: Applied<Blob>) -> u64 {
        self.apply_encoded(entry.id, &entry.command.0).unwrap_or(0)
    }

    fn apply_encoded(&mut self, _: EntryId, command: &[u8]) -> Option<u64> {
        self.bytes += command.len() as u64;
        Some(command.len() as u64)
    }

    fn commands_version(&self) -> u32 {
        self.version
    }

    fn query(&self, (): &()) -> u64 {
        0
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.bytes)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.bytes = image.0;
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

/// The contents of each host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Setup {
    pub(crate) groups: usize,
    pub(crate) options: ReplicaOptions,
    /// The version of commands that the state machines know.
    pub(crate) version: u32,
}

/// A host of this crate.
pub(crate) struct Ours {
    pub(crate) groups: Groups<Sum>,
    pub(crate) ids: Vec<ReplicaId>,
    outputs: Vec<GroupsOutput<Sum>>,
    requests: u64,
    /// The number of requests without a result. All must succeed.
    pub(crate) pending: u64,
    /// The sum of all replies.
    pub(crate) replied: u64,
    messages: u64,
}

impl Ours {
    fn new(node: u64, setup: &Setup) -> Self {
        let member = |node| Member {
            node: NodeId(node),
            store: StorageId(node.into()),
        };
        let groups = Groups::new(Time(0), NodeId(node), GroupsOptions::default(), 1);
        let mut groups = groups.expect("the default options");
        groups.set_hosts(&[1, 2, 3].map(NodeId));
        let insert = |group| {
            let identity = Identity {
                group: GroupId(group),
                cluster: ClusterId(1),
                member: member(node),
            };
            let restored = Restored::new(identity, Configuration::of_voters((1..=3).map(member)));
            let (bytes, version) = (0, setup.version);
            let options = setup.options.clone();
            let replica = Replica::new(Time(0), options, restored, Sum { bytes, version }, 0);
            let id = groups.insert(Time(0), replica.expect("a new store"));
            id.expect("a new group")
        };
        Self {
            ids: (0..setup.groups as u64).map(insert).collect(),
            groups,
            outputs: Vec::new(),
            requests: 0,
            pending: 0,
            replied: 0,
            messages: 0,
        }
    }

    /// Makes a number of requests to the replica of a group.
    pub(crate) fn ask(
        &mut self,
        group: usize,
        count: u64,
        mut make: impl FnMut(&mut Replica<Sum>, RequestId),
    ) {
        let replica = self.groups.replica_mut(self.ids[group]);
        let replica = replica.expect("no replica is deleted");
        for _ in 0..count {
            self.requests += 1;
            make(replica, RequestId(self.requests));
        }
        self.pending += count;
    }

    /// Returns the result of a snapshot job, without a file.
    fn run(job: SnapshotJob<Serde<u64>>) -> SnapshotDone<Serde<u64>> {
        let (total, bytes) = (1, Bytes::from_static(&[0]));
        match job {
            SnapshotJob::Take(meta, _) => SnapshotDone::Taken(meta, Ok(total)),
            SnapshotJob::Read(read) => SnapshotDone::Read(read, Ok(Chunk { total, bytes })),
            SnapshotJob::Retain(_) => SnapshotDone::Retained(Ok(())),
            other => unreachable!("no replica lags: {other:?}"),
        }
    }
}

impl Host for Ours {
    type Packet = Packet;

    fn receive(&mut self, now: Time, packet: Packet) {
        self.groups.handle(now, GroupsInput::Receive(packet));
    }

    fn work(&mut self, now: Time, inboxes: &mut Inboxes<Packet>) {
        let groups = &mut self.groups;
        groups.handle(now, GroupsInput::Tick);
        while groups.next_deadline() <= now {
            groups.drain(&mut self.outputs);
            for output in self.outputs.drain(..) {
                match output {
                    GroupsOutput::Send(packet) => {
                        self.messages += u64::from(!packet.is_pulse());
                        let to = usize::try_from(packet.to().0 - 1).expect("three hosts");
                        inboxes[to].push(packet);
                    }
                    GroupsOutput::Replica(id, Output::Action(Action::Persist(persist))) => {
                        groups.handle(now, GroupsInput::Replica(id, persist.persisted()));
                    }
                    GroupsOutput::Replica(_, Output::Reply { result, .. }) => {
                        self.replied += result.expect("a request to a healthy group");
                        self.pending -= 1;
                    }
                    GroupsOutput::Replica(
                        _,
                        Output::Done { .. } | Output::Snapshot { result: Ok(_), .. },
                    ) => self.pending -= 1,
                    GroupsOutput::Snapshot(id, job) => {
                        groups.handle(now, GroupsInput::SnapshotDone(id, Self::run(job)));
                    }
                    GroupsOutput::Task(id, task) => {
                        groups.handle(now, GroupsInput::TaskDone(id, Box::new(task.run())));
                    }
                    _ => {}
                }
            }
        }
    }
}

impl Hosts<Ours> {
    /// Returns hosts whose groups are idle. `leader` gives the position of the host that leads a group.
    pub(crate) fn idle(setup: &Setup, leader: impl Fn(usize) -> usize) -> Self {
        let mut hosts = Self::new(|node| Ours::new(node, setup));
        for group in 0..setup.groups {
            let host = &mut hosts.hosts[leader(group)];
            let campaign = GroupsInput::Replica(host.ids[group], Input::Campaign);
            host.groups.handle(Time(0), campaign);
        }
        hosts.settle();
        let is_silent = |_| {
            let before = hosts.messages();
            hosts.pass(500);
            hosts.messages() == before
        };
        assert!((0..20).any(is_silent), "the groups become idle");
        hosts
    }

    /// Returns the number of messages that groups have sent.
    pub(crate) fn messages(&self) -> u64 {
        self.hosts.iter().map(|host| host.messages).sum()
    }
}
