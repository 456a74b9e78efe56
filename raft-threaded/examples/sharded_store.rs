//! A sharded store: each shard is a Raft group, and each process is a `Host` with replicas of many groups.
//!
//! ```text
//! cargo run -p raft-threaded --example sharded_store
//! ```
//!
//! The program starts itself as three hosts, creates the shards and stores keys. Then it adds a fourth host, moves
//! replicas to it, balances the leaders, and reads all keys again.
//!
//! The library replicates each group. The program decides which group has a key, and which hosts have a group. Here the
//! parent process decides both, and sends its orders to the hosts as lines of JSON.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::thread;
use std::time::Duration;

use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
use raft_core::{ClusterId, GroupId, NodeId, RoleKind};
use raft_threaded::{Force, Host, HostOptions, init_host};
use serde::{Deserialize, Serialize};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Groups are never split, so a store begins with many more shards than hosts.
const SHARDS: u64 = 24;
const KEYS: u64 = 200;
/// Hosts refuse peers of another cluster. A real deployment draws its id at random.
const CLUSTER: ClusterId = ClusterId(0x5eed);
const PATIENCE: Duration = Duration::from_secs(30);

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
    GroupId(1 + u64::from(crc32fast::hash(key.as_bytes())) % SHARDS)
}

/// An order of the parent to a host.
#[derive(Debug, Serialize, Deserialize)]
enum Order {
    SetHosts(BTreeMap<NodeId, String>),
    Create(BTreeMap<GroupId, Vec<NodeId>>),
    Put(String, String),
    Get(String),
    Attach(GroupId, NodeId),
    Detach(GroupId, NodeId),
    Delete(GroupId),
    Lead(GroupId),
    Count,
}

/// The program of a child process: runs a host until the input ends.
fn serve(node: NodeId, address: &str, data: &Path) -> Result<()> {
    init_host(node, CLUSTER, data)?;
    let options = HostOptions::new(data, address.parse()?, [(node, address.to_string())]);
    // The host calls this for each replica that it creates or opens. `None` would refuse the group.
    let host = Host::start(options, |_group| Some(Simple(Shard::default())))?;
    for line in io::stdin().lines() {
        let answer = obey(&host, serde_json::from_str(&line?)?);
        let answer = answer.map_err(|error| error.to_string());
        println!("{}", serde_json::to_string(&answer)?);
    }
    Ok(host.shutdown()?)
}

fn obey(host: &Host<Simple<Shard>>, order: Order) -> Result<Option<String>> {
    match order {
        Order::SetHosts(addresses) => host.set_hosts(addresses)?,
        Order::Create(groups) => host.create_all(groups)?,
        // Each group has the same `Client` as a single server. Any replica accepts a request.
        Order::Put(key, value) => {
            let mut session = host.client(shard_of(&key))?.session(PATIENCE);
            return Ok(session.propose(&Described((key, value)))?);
        }
        Order::Get(key) => return Ok(host.client(shard_of(&key))?.query(Described(key))?),
        Order::Attach(group, node) => host.attach(group, node)?,
        Order::Detach(group, node) => host.detach(group, node)?,
        // This fails until the replica has learned of its removal.
        Order::Delete(group) => host.delete(group, Force::No)?,
        Order::Lead(group) => {
            let client = host.client(group)?;
            if !client.status().is_some_and(|status| status.is_leader()) {
                client.campaign()?;
            }
        }
        Order::Count => {
            let roles: Vec<RoleKind> = host.groups().map(|group| group.role).collect();
            let leaders = roles.iter().filter(|role| **role == RoleKind::Leader);
            let (replicas, leaders) = (roles.len(), leaders.count());
            return Ok(Some(format!("{replicas:2} replicas, {leaders:2} leaders")));
        }
    }
    Ok(None)
}

/// A child process. It is killed when this value is dropped, and ends by itself if the parent is killed.
struct Process {
    child: Child,
    orders: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl Drop for Process {
    fn drop(&mut self) {
        // This fails if the process has ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The parent's view of the store. A real store would keep `addresses` and `placement` in a group of their own.
#[derive(Default)]
struct Store {
    processes: BTreeMap<NodeId, Process>,
    addresses: BTreeMap<NodeId, String>,
    /// The hosts of each shard.
    placement: BTreeMap<GroupId, Vec<NodeId>>,
}

impl Store {
    /// Sends an order to a host. Repeats it after an error, because a group refuses requests while it elects a leader.
    fn ask(&mut self, node: NodeId, order: &Order) -> Result<Option<String>> {
        let process = self.processes.get_mut(&node).ok_or("no such host")?;
        let mut failures = 0;
        loop {
            writeln!(process.orders, "{}", serde_json::to_string(order)?)?;
            let mut line = String::new();
            process.answers.read_line(&mut line)?;
            match serde_json::from_str::<std::result::Result<_, String>>(&line)? {
                Ok(answer) => return Ok(answer),
                Err(_) if failures < 100 => failures += 1,
                Err(error) => return Err(format!("host {node}, {order:?}: {error}").into()),
            }
            thread::park_timeout(Duration::from_millis(100));
        }
    }

    /// Starts a host without replicas, and gives all hosts the new list of addresses.
    fn add_host(&mut self, node: NodeId, folder: &Path) -> Result<()> {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
        let mut child = Command::new(std::env::current_exe()?)
            .args([&node.to_string(), &address])
            .arg(folder.join(format!("host-{node}")))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let process = Process {
            orders: child.stdin.take().ok_or("expected a pipe")?,
            answers: BufReader::new(child.stdout.take().ok_or("expected a pipe")?),
            child,
        };
        self.processes.insert(node, process);
        self.addresses.insert(node, address);
        for node in self.addresses.clone().into_keys() {
            self.ask(node, &Order::SetHosts(self.addresses.clone()))?;
        }
        Ok(())
    }

    /// Returns a host with the shard of a key. The last one is the newest, so reads show that a move has copied the data.
    fn route(&self, key: &str) -> Result<NodeId> {
        let hosts = &self.placement[&shard_of(key)];
        Ok(*hosts.last().ok_or("expected a host")?)
    }

    /// Moves a replica. The new one is added first, so the shard always has at least three copies.
    fn move_replica(&mut self, group: GroupId, from: NodeId, to: NodeId) -> Result<()> {
        let mut hosts = self.placement[&group].clone();
        hosts.retain(|host| *host != from);
        self.ask(hosts[0], &Order::Attach(group, to))?;
        self.ask(hosts[0], &Order::Detach(group, from))?;
        self.ask(from, &Order::Delete(group))?;
        hosts.push(to);
        self.placement.insert(group, hosts);
        Ok(())
    }

    /// Gives the leadership of each shard to the one of its hosts that has been given the fewest so far.
    fn balance_leaders(&mut self) -> Result<()> {
        let mut leaders: BTreeMap<NodeId, u64> = BTreeMap::new();
        for (group, hosts) in self.placement.clone() {
            let least = hosts.into_iter().min_by_key(|host| leaders.get(host));
            let least = least.ok_or("expected a host")?;
            self.ask(least, &Order::Lead(group))?;
            *leaders.entry(least).or_default() += 1;
        }
        Ok(())
    }

    fn print(&mut self, title: &str) -> Result<()> {
        println!("{title}:");
        for node in self.addresses.clone().into_keys() {
            let counts = self.ask(node, &Order::Count)?.unwrap_or_default();
            println!("  host {node}: {counts}");
        }
        Ok(())
    }
}

fn main() -> Result<()> {
    if let [_, node, address, data] = &std::env::args().collect::<Vec<_>>()[..] {
        return serve(NodeId(node.parse()?), address, Path::new(data));
    }
    // The folder is declared first, so it is removed after the processes have ended.
    let folder = tempfile::tempdir()?;
    let mut store = Store::default();
    let (first, fourth) = ([1, 2, 3].map(NodeId), NodeId(4));
    for node in first {
        store.add_host(node, folder.path())?;
    }
    let shards = (1..=SHARDS).map(GroupId);
    store.placement = shards.clone().map(|it| (it, first.to_vec())).collect();
    store.ask(first[0], &Order::Create(store.placement.clone()))?;

    let pairs = (1..=KEYS).map(|number| (format!("key-{number}"), format!("value-{number}")));
    for (key, value) in pairs.clone() {
        store.ask(store.route(&key)?, &Order::Put(key, value))?;
    }
    store.print(&format!("{KEYS} keys in {SHARDS} shards on three hosts"))?;

    // Of every four shards, three move a replica to the new host, each from another old one.
    store.add_host(fourth, folder.path())?;
    let donors = first.map(Some).into_iter().chain([None]).cycle();
    for (group, donor) in shards.zip(donors) {
        if let Some(donor) = donor {
            store.move_replica(group, donor, fourth)?;
        }
    }
    store.print("after moving replicas to a fourth host")?;
    store.balance_leaders()?;
    store.print("after balancing the leaders")?;

    for (key, value) in pairs {
        let found = store.ask(store.route(&key)?, &Order::Get(key.clone()))?;
        assert_eq!(found, Some(value), "{key} has its value");
    }
    println!("all {KEYS} keys are still there");
    Ok(())
}
