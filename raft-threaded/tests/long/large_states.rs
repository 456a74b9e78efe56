//! Servers and hosts whose states take long to load, or cannot be loaded.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, RwLock};
use std::thread;
use std::time::Duration;

use raft_core::replica::{
    Applied, Image, ImageError, Serde, Sink, Source, StateMachine, decode_reply, encode_reply,
};
use raft_core::{Bytes, ClusterId, GroupId, NodeId, Span};
use raft_threaded::{
    Client, HealthIssue, Host, HostOptions, InitialMember, Joiner, MemberRole, Server, init,
    init_host, init_joiner,
};
use tempfile::TempDir;

use crate::support::{eventually, free_port, kill_host, server_options};

const PATIENCE: Duration = Duration::from_secs(60);
const GROUP: GroupId = GroupId(0);

/// `Image::read` has no context, so each test has a switch here, and its images say which.
static LACKS_SPACE: [AtomicBool; 3] = [const { AtomicBool::new(false) }; 3];
/// The switch that stays off.
const SOUND: usize = 0;

/// The switches that a test shares with its state machines.
#[derive(Default)]
struct Costs {
    switch: usize,
    /// Calls of `restore` and `apply` wait while the test holds this lock.
    restore: RwLock<()>,
    replay: RwLock<()>,
    /// The host whose `apply` waits.
    replaying: AtomicU64,
    restore_panics: AtomicBool,
}

struct Count {
    count: u64,
    host: u64,
    costs: Arc<Costs>,
}

/// An image that is read into a store of its own, as a database would be.
struct Stored(Serde<(usize, u64)>);

impl Image for Stored {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        self.0.write(sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let image = Serde::<(usize, u64)>::read(source)?;
        if LACKS_SPACE[image.0.0].load(SeqCst) {
            return Err(ImageError::Disk("the database has no space".into()));
        }
        Ok(Self(image))
    }
}

impl StateMachine for Count {
    type Command = Serde<()>;
    type Query = ();
    type Reply = u64;
    type Image = Stored;

    fn apply(&mut self, _: Applied<Serde<()>>) -> u64 {
        if self.costs.replaying.load(SeqCst) == self.host {
            drop(self.costs.replay.read());
        }
        self.count += 1;
        self.count
    }

    fn query(&self, (): &()) -> u64 {
        self.count
    }

    fn image(&self) -> Stored {
        Stored(Serde((self.costs.switch, self.count)))
    }

    fn restore(&mut self, image: Stored) {
        drop(self.costs.restore.read());
        assert!(!self.costs.restore_panics.load(SeqCst), "a planned panic");
        self.count = image.0.0.1;
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Some(encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        decode_reply(bytes)
    }
}

fn costs(switch: usize) -> Arc<Costs> {
    Arc::new(Costs {
        switch,
        ..Costs::default()
    })
}

fn machine(host: u64, costs: &Arc<Costs>) -> Count {
    Count {
        count: 0,
        host,
        costs: Arc::clone(costs),
    }
}

fn write(client: &Client<Count>) -> u64 {
    client.with_timeout(PATIENCE).propose(Serde(())).unwrap()
}

fn ids<const N: usize>(hosts: [u64; N]) -> Vec<NodeId> {
    hosts.map(NodeId).to_vec()
}

/// Regression: `attach` succeeded, both new voters halted, and the cluster had lost its majority.
#[test]
fn servers_that_cannot_restore_do_not_become_voters_until_they_can() {
    const SWITCH: usize = 1;
    let folder = tempfile::tempdir().unwrap();
    let seats = [1, 2, 3].map(|node| InitialMember {
        node: NodeId(node),
        data: folder.path().join(node.to_string()),
        address: format!("127.0.0.1:{}", free_port()),
    });
    init(&seats[..1]).unwrap();
    let mut joiners = Vec::new();
    for seat in &seats[1..] {
        init_joiner(seat.node, &seat.data).unwrap();
        joiners.push(Joiner {
            node: seat.node,
            address: seat.address.clone(),
            part: MemberRole::Voter,
        });
    }
    let servers = seats.map(|seat| {
        let mut options = server_options(&seat.data, seat.address.parse().unwrap());
        options.node.election_timeout = Span::from_millis(1_000);
        options.node.catch_up_timeout = Span::from_millis(2_000);
        Server::start(options, machine(seat.node.0, &costs(SWITCH))).unwrap()
    });
    let client = servers[0].client();
    write(&client);

    LACKS_SPACE[SWITCH].store(true, SeqCst);
    let refusal = client.attach(joiners.clone()).unwrap_err().to_string();
    assert!(refusal.contains("nothing was changed"), "{refusal}");
    assert_eq!(write(&client), 2);
    let failure = servers[1].status().unwrap().snapshot_failure.unwrap();
    assert!(failure.contains("the database has no space"), "{failure}");

    LACKS_SPACE[SWITCH].store(false, SeqCst);
    eventually("the attachment", || client.attach(joiners.clone()).ok());
    assert_eq!(write(&servers[2].client()), 3);
}

/// Hosts with one group on the first three.
struct Hosts {
    running: BTreeMap<u64, Host<Count>>,
    options: BTreeMap<u64, HostOptions>,
    costs: Arc<Costs>,
    _folder: TempDir,
}

impl Hosts {
    fn new(count: u64, switch: usize) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let address = |host| (NodeId(host), format!("127.0.0.1:{}", free_port()));
        let addresses = Vec::from_iter((1..=count).map(address));
        let options = addresses.iter().map(|(node, address)| {
            let data = folder.path().join(node.to_string());
            init_host(*node, ClusterId(7), &data).unwrap();
            let mut options = HostOptions::new(data, address.parse().unwrap(), addresses.clone());
            options.log.segment_bytes = 1 << 20;
            options.node.request_timeout = Span::from_millis(2_000);
            options.node.catch_up_timeout = Span::from_millis(2_000);
            (node.0, options)
        });
        let mut hosts = Self {
            running: BTreeMap::new(),
            options: options.collect(),
            costs: costs(switch),
            _folder: folder,
        };
        (1..=count).for_each(|host| hosts.start(host));
        hosts.running[&1].create(GROUP, &ids([1, 2, 3])).unwrap();
        hosts.write(1);
        hosts
    }

    fn start(&mut self, host: u64) {
        let costs = Arc::clone(&self.costs);
        let started = Host::start(self.options[&host].clone(), move |_| {
            Some(machine(host, &costs))
        });
        self.running.insert(host, started.unwrap());
    }

    fn write(&self, host: u64) -> u64 {
        write(&self.running[&host].client(GROUP).unwrap())
    }

    fn await_trouble(&self, host: u64, is_expected: fn(&HealthIssue) -> bool) {
        eventually("the trouble", || {
            self.running[&host]
                .groups()
                .next()?
                .trouble
                .filter(is_expected)
        });
    }
}

/// Regression: the next host was allowed to stop while this one had applied nothing.
#[test]
fn a_rolling_restart_waits_for_the_replay() {
    let mut hosts = Hosts::new(3, SOUND);
    kill_host(hosts.running.remove(&1).unwrap());
    hosts.write(2);
    let costs = Arc::clone(&hosts.costs);
    let replay = costs.replay.write();
    costs.replaying.store(1, SeqCst);
    hosts.start(1);
    hosts.await_trouble(1, |trouble| *trouble == HealthIssue::Loading);

    let admin = hosts.running[&3].admin();
    assert!(admin.check_stop(NodeId(2)).is_err());
    drop(replay);
    eventually("the approval", || admin.check_stop(NodeId(2)).ok());
}

/// Regression: the group had no leader for as long as the restores took.
#[test]
fn a_move_waits_for_a_restore_that_outlasts_all_timeouts() {
    let hosts = Hosts::new(6, SOUND);
    let admin = hosts.running[&1].admin();
    thread::scope(|scope| {
        let restore = hosts.costs.restore.write();
        let moving = scope.spawn(|| admin.set_group_hosts(GROUP, &ids([4, 5, 6])));
        hosts.await_trouble(4, |trouble| *trouble == HealthIssue::Loading);
        for _ in 0..8 {
            crossbeam_channel::after(Duration::from_secs(1))
                .recv()
                .unwrap();
            hosts.write(1);
        }
        assert!(!moving.is_finished());
        drop(restore);
        moving.join().unwrap().unwrap();
    });
    assert_eq!(hosts.write(4), 10);
}

/// Regression: the move succeeded, and deleted two sound replicas.
#[test]
fn a_move_to_hosts_whose_programs_cannot_restore_keeps_the_group() {
    let hosts = Hosts::new(5, SOUND);
    hosts.costs.restore_panics.store(true, SeqCst);
    let admin = hosts.running[&1].admin();
    admin.set_group_hosts(GROUP, &ids([1, 4, 5])).unwrap_err();
    assert_eq!([2, 3].map(|host| hosts.write(host)), [2, 3]);
}

#[test]
fn a_move_to_a_host_without_space_names_the_cause_and_can_be_repeated() {
    const SWITCH: usize = 2;
    let hosts = Hosts::new(4, SWITCH);
    LACKS_SPACE[SWITCH].store(true, SeqCst);
    let admin = hosts.running[&1].admin();
    thread::scope(|scope| {
        let moving = scope.spawn(|| admin.set_group_hosts(GROUP, &ids([1, 2, 4])));
        hosts.await_trouble(4, |trouble| {
            matches!(trouble, HealthIssue::RestoreFails(why) if why.contains("has no space"))
        });
        moving.join().unwrap().unwrap_err();
    });
    assert_eq!(hosts.write(3), 2);

    LACKS_SPACE[SWITCH].store(false, SeqCst);
    eventually("the move", || {
        admin.set_group_hosts(GROUP, &ids([1, 2, 4])).ok()
    });
    assert_eq!(hosts.write(4), 3);
}
