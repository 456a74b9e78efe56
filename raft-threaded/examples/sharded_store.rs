//! A sharded store: each shard is a Raft group, and each process is a `Host` with replicas of many groups.
//!
//! ```text
//! cargo run -p raft-threaded --example sharded_store
//! ```
//!
//! The program starts itself as four hosts, creates the shards on three of them and stores keys. Then it moves all replicas off
//! the first host, balances the leaders, and reads all keys again.
//!
//! The library replicates and moves the groups. The program decides which group has a key, and where a group begins.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
use raft_core::{ClusterId, GroupId, NodeId};
use raft_threaded::{
    ClientPort, Host, HostAdmin, HostOptions, Password, RemoteHosts, RemoteOptions, init_host,
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Groups are never split, so a store begins with many more shards than hosts.
const SHARDS: u64 = 24;
const KEYS: u64 = 200;
/// A real deployment draws the id of its cluster at random, and reads its password from a file.
const CLUSTER: ClusterId = ClusterId(0x5eed);
const ADMIN_PASSWORD: &str = "example";

/// The state of one shard. It is an ordinary state machine, and knows nothing of the other shards.
#[derive(Default)]
struct Shard(BTreeMap<String, String>);

impl SimpleMachine for Shard {
    type Command = (String, String);
    type Query = String;
    type Reply = Option<String>;
    type Image = BTreeMap<String, String>;

    fn apply(&mut self, entry: Applied<(String, String)>) -> Option<String> {
        let (key, value) = entry.command;
        self.0.insert(key, value)
    }

    fn query(&self, key: &String) -> Option<String> {
        self.0.get(key).cloned()
    }

    fn image(&self) -> Self::Image {
        self.0.clone()
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image;
    }
}

/// Returns the shard of a key. The hash function must never change, so it is not the one of the standard library.
fn shard_of(key: &str) -> GroupId {
    GroupId(u64::from(crc32fast::hash(key.as_bytes())) % SHARDS)
}

/// The program of a child process: runs a host until the parent closes its input.
fn serve(number: usize, data: &Path, port: &str, peers: &[String]) -> Result<()> {
    init_host(NodeId(number as u64), CLUSTER, data)?;
    let hosts = (1..).map(NodeId).zip(peers.to_vec());
    let mut options = HostOptions::new(data, peers[number - 1].parse()?, hosts);
    // The larger a shard, the longer its log between two snapshots.
    options.groups.snapshot_distance_factor = 2;
    // The host calls this for each replica that it creates or opens. `None` would refuse the group.
    let host = Host::start(options, |_group| Some(Simple(Shard::default())))?;
    let mut port = ClientPort::new(port.parse()?);
    port.admin_password = Some(Password::from_secret(ADMIN_PASSWORD)?);
    host.serve_clients(port)?;
    io::stdin().read_to_end(&mut Vec::new())?;
    Ok(host.shutdown()?)
}

fn print(title: &str, admin: &HostAdmin) -> Result<()> {
    println!("{title}:");
    let groups = admin.list()?.groups;
    for host in (1..=4).map(NodeId) {
        let replicas = groups
            .iter()
            .filter(|group| group.stores.contains(&host))
            .count();
        let leaders = groups
            .iter()
            .filter(|group| group.leader == Some(host))
            .count();
        println!("  host {host}: {replicas:2} replicas, {leaders:2} leaders");
    }
    Ok(())
}

fn use_store(ports: &[String]) -> Result<()> {
    // The client learns the ports of the other hosts from the first.
    let mut options = RemoteOptions::new([&ports[0]]);
    options.password = Some(Password::from_secret(ADMIN_PASSWORD)?);
    let hosts = RemoteHosts::new(options)?;
    let admin = hosts.admin();
    let shard = |key: &str| hosts.group::<Simple<Shard>>(shard_of(key));

    admin.create_all((0..SHARDS).map(|shard| (GroupId(shard), [1, 2, 3].map(NodeId).to_vec())))?;
    let pairs = (1..=KEYS).map(|number| (format!("key-{number}"), format!("value-{number}")));
    for (key, value) in pairs.clone() {
        shard(&key).propose(&Described((key, value)))?;
    }
    print(&format!("{KEYS} keys in {SHARDS} shards"), &admin)?;

    admin.drain(NodeId(1), &[NodeId(4)], |report| println!("{report}"))?;
    print("after draining host 1", &admin)?;
    admin.balance_leaders()?;
    print("after balancing the leaders", &admin)?;

    for (key, value) in pairs {
        assert_eq!(shard(&key).query(&Described(key))?, Some(value));
    }
    println!("all {KEYS} keys are still there");
    Ok(())
}

fn main() -> Result<()> {
    if let [_, number, data, port, peers @ ..] = &std::env::args().collect::<Vec<_>>()[..] {
        return serve(number.parse()?, Path::new(data), port, peers);
    }
    // All listeners are open at once, so their addresses differ.
    let listeners: io::Result<Vec<_>> = (0..8).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    let addresses = listeners?
        .into_iter()
        .map(|listener| Ok(listener.local_addr()?.to_string()));
    let addresses = addresses.collect::<Result<Vec<_>>>()?;
    let (peers, ports) = addresses.split_at(4);

    let folder = tempfile::tempdir()?;
    let mut children = Vec::new();
    for (number, port) in (1..).zip(ports) {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg(format!("{number}"))
            .arg(folder.path().join(format!("host-{number}")));
        children.push(
            command
                .arg(port)
                .args(peers)
                .stdin(Stdio::piped())
                .spawn()?,
        );
    }
    let result = use_store(ports);
    for mut child in children {
        // This closes its input first.
        child.wait()?;
    }
    result
}
