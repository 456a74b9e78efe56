//! 10,000 Raft groups on three hosts: they are silent while idle, and elect new leaders when a host is lost.
//!
//! `cargo run --release -p raft-core --example many_groups`
//!
//! All hosts run in one thread on simulated time. A packet and a write take 1 ms each, and computing takes none. The logs are
//! in memory. For a real host, keep `Host::turn` and replace the clock, the network and `Store`.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "outputs may be added; this driver needs only some"
)]

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Instant;

use raft_core::groups::{Groups, GroupsInput, GroupsOptions, GroupsOutput, Packet, ReplicaId};
use raft_core::replica::{Applied, Described, Output, Replica, StateMachine};
use raft_core::{
    Action, Bytes, Configuration, Entry, GroupId, Identity, Input, NodeId, Observation, Options,
    RequestId, RoleKind, Span, StoreState, Time,
};

const GROUPS: u64 = 10_000;
const HOSTS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// The state machine of each group.
struct Counter(u64);

impl StateMachine for Counter {
    type Command = Described<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Described<u64>;

    fn apply(&mut self, entry: Applied<Described<u64>>) -> u64 {
        self.0 += entry.command.0;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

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

/// The log of one replica.
struct Store {
    state: StoreState,
    entries: BTreeMap<u64, Entry>,
}

/// The counts of all hosts in one phase.
#[derive(Default)]
struct Counts {
    pulses: u64,
    /// All other packets.
    messages: u64,
    writes: u64,
    /// Requests that have succeeded.
    done: u64,
    /// The latest winner of an election in each group that has had one.
    elected: BTreeMap<GroupId, NodeId>,
}

struct Host {
    groups: Groups<Counter>,
    /// Shared by all replicas.
    options: Arc<Options>,
    stores: BTreeMap<GroupId, Store>,
    /// Packets, requests and completions for the next turn.
    inbox: Vec<GroupsInput<Counter>>,
}

/// Returns a new random number, which each start needs. The keys of a `RandomState` are random.
fn draw_seed() -> u128 {
    RandomState::new().hash_one(()).into()
}

impl Host {
    fn new(node: NodeId) -> Self {
        let groups = Groups::new(Time(0), node, GroupsOptions::default(), draw_seed());
        let mut groups = groups.expect("the default options are legal");
        groups.set_hosts(&HOSTS);
        Self {
            groups,
            options: Arc::default(),
            stores: BTreeMap::new(),
            inbox: Vec::new(),
        }
    }

    /// Handles all inputs that have arrived, and carries out the work that is due.
    fn turn(&mut self, now: Time, network: &mut Vec<Packet>, counts: &mut Counts) {
        self.groups.handle(now, GroupsInput::Tick);
        for input in self.inbox.drain(..) {
            self.groups.handle(now, input);
        }
        let mut outputs = Vec::new();
        while self.groups.next_deadline() <= now {
            self.groups.drain(&mut outputs);
            for output in outputs.drain(..) {
                match output {
                    GroupsOutput::Send(packet) => network.push(packet),
                    GroupsOutput::Replica(id, output) => self.carry_out(id, output, counts),
                    GroupsOutput::CreateStore(identity) => self.create_store(now, identity),
                    GroupsOutput::Done { result, .. } => {
                        result.expect("all hosts run");
                        counts.done += 1;
                    }
                    GroupsOutput::Drained(_) => {}
                    // With `TableSnapshots` or a `SnapshotStore`, this driver could compact logs and attach hosts.
                    _ => unreachable!("nothing here takes snapshots or deletes replicas"),
                }
            }
        }
    }

    fn create_store(&mut self, now: Time, identity: Identity) {
        let mut state = StoreState::new(identity, Configuration::default());
        let restored = state.start([], 0).expect("the log is empty");
        let replica = Replica::new(now, self.options.clone(), restored, Counter(0), draw_seed());
        let replica = replica.expect("the default options are legal");
        self.groups.insert(now, replica).expect("it was asked for");
        let entries = BTreeMap::new();
        self.stores.insert(identity.group, Store { state, entries });
    }

    /// Carries out an output of one replica.
    fn carry_out(&mut self, id: ReplicaId, output: Output<Counter>, counts: &mut Counts) {
        let store = self.stores.get_mut(&id.group).expect("it is never deleted");
        match output {
            Output::Action(Action::Persist(write)) => {
                if let Some(replaced) = store.state.persist(&write) {
                    store.entries.split_off(&replaced.start);
                }
                let entries = write
                    .entries
                    .iter()
                    .map(|entry| (entry.id.index.0, entry.clone()));
                store.entries.extend(entries);
                counts.writes += 1;
                // A real host reports this after one sync for the writes of all groups.
                self.inbox.push(GroupsInput::Replica(id, write.persisted()));
            }
            // An idle replica keeps no entries in memory.
            Output::Action(Action::ReadLog(read)) => {
                let stored = store
                    .entries
                    .range(read.from.0..)
                    .map(|indexed| indexed.1.clone());
                let (ticket, outcome) = (read.ticket, store.state.read(&read, stored));
                let input = Input::LogRead { ticket, outcome };
                self.inbox.push(GroupsInput::Replica(id, input));
            }
            Output::Action(Action::Observed(Observation::Leader {
                leader: Some(leader),
                ..
            })) if leader.store == id.store => {
                counts.elected.insert(id.group, leader.node);
            }
            Output::Action(Action::Halt(reason)) => panic!("group {}: {reason}", id.group),
            Output::Reply { result, .. } => {
                result.expect("the group has a leader");
                counts.done += 1;
            }
            _ => {}
        }
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica<Counter>> {
        self.groups.ids().filter_map(|id| self.groups.replica(id))
    }
}

struct Cluster {
    now: Time,
    hosts: BTreeMap<NodeId, Host>,
}

impl Cluster {
    /// Runs one phase until `is_over`, which also gets its simulated milliseconds. Prints and returns its cost.
    fn run(&mut self, name: &str, is_over: impl Fn(&Counts, u64) -> bool) -> (Counts, u64) {
        #[expect(clippy::disallowed_methods, reason = "the real time is only printed")]
        let begun = Instant::now();
        let (mut counts, mut millis, mut network) = (Counts::default(), 0, Vec::new());
        while !is_over(&counts, millis) {
            assert!(millis < 10_000, "this phase does not end: {name}");
            (self.now, millis) = (self.now + Span::from_millis(1), millis + 1);
            for host in self.hosts.values_mut() {
                host.turn(self.now, &mut network, &mut counts);
            }
            for packet in network.drain(..) {
                counts.pulses += u64::from(packet.is_pulse());
                counts.messages += u64::from(!packet.is_pulse());
                if let Some(host) = self.hosts.get_mut(&packet.to()) {
                    host.inbox.push(GroupsInput::Receive(packet));
                }
            }
        }
        let (pulses, messages, writes) = (counts.pulses, counts.messages, counts.writes);
        let real = begun.elapsed().as_millis();
        println!("{name:<22}{millis:>13}{pulses:>8}{messages:>10}{writes:>8}{real:>9}");
        (counts, millis)
    }

    fn first_host(&mut self) -> &mut Host {
        self.hosts.get_mut(&HOSTS[0]).expect("it is never lost")
    }

    /// Returns the number of groups that a host leads.
    fn leaders_on(&self, host: NodeId) -> u64 {
        let roles = self.hosts[&host]
            .replicas()
            .map(|replica| replica.status().role);
        roles.filter(|role| *role == RoleKind::Leader).count() as u64
    }

    /// Lets the groups settle, and checks that only pulses follow.
    fn go_idle(&mut self) {
        self.run("settle", |_, millis| millis == 2_000);
        let (idle, _) = self.run("stay idle", |_, millis| millis == 5_000);
        assert_eq!((idle.messages, idle.writes), (0, 0));
    }
}

fn main() {
    let hosts = HOSTS.map(|node| (node, Host::new(node))).into();
    let mut cluster = Cluster {
        now: Time(0),
        hosts,
    };
    println!("phase                  simulated ms  pulses  messages  writes  real ms");

    let creations = (0..GROUPS).map(|number| GroupsInput::Create {
        request: RequestId(number),
        group: GroupId(number),
        hosts: HOSTS.to_vec(),
    });
    cluster.first_host().inbox.extend(creations);
    cluster.run("create groups", |counts, _| counts.done == GROUPS);
    let all_are_led = |counts: &Counts, _| counts.elected.len() as u64 == GROUPS;
    cluster.run("elect leaders", all_are_led);

    // Any replica accepts a command, and forwards it to its leader.
    let (now, groups) = (cluster.now, &mut cluster.first_host().groups);
    for id in groups.ids().collect::<Vec<_>>() {
        let replica = groups.replica_mut(id).expect("it was just listed");
        replica.propose(now, RequestId(1), &Described(1));
    }
    cluster.run("write to each group", |counts, _| counts.done == GROUPS);
    cluster.go_idle();

    // Nobody tells the other hosts: they only miss its pulses.
    let lost = cluster.leaders_on(HOSTS[2]);
    cluster.hosts.remove(&HOSTS[2]);
    let (failover, millis) = cluster.run("lose host 3", |counts, _| {
        counts.elected.len() as u64 == lost
    });
    let leaders = [HOSTS[0], HOSTS[1]].map(|host| cluster.leaders_on(host));
    cluster.go_idle();

    let each = failover.messages / lost;
    println!("\nHost 3 led {lost} of {GROUPS} groups. All had leaders again after {millis} ms.");
    println!("That took {each} messages for each election, including heartbeats.");
    println!("Hosts 1 and 2 lead {leaders:?} groups.");
    assert!(millis <= 2_000 && leaders.iter().sum::<u64>() == GROUPS);
    assert!(leaders.iter().all(|led| *led > GROUPS * 45 / 100));
    let mut replicas = cluster.hosts.values().flat_map(Host::replicas);
    assert!(replicas.all(|replica| replica.machine().is_ok_and(|counter| counter.0 == 1)));
}
