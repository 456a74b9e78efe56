//! A sharded store: each shard is a Raft group, and each process is a `Host` with replicas of many groups.
//!
//! ```text
//! cargo run -p raft-threaded --example sharded_store
//! ```
//!
//! The program starts itself as four hosts, creates the shards on three of them and stores keys. Then it moves all replicas off
//! the first host, balances the leaders, and reads all keys again.
//!
//! With arguments, it does one of these steps, so that you can operate the hosts with `raft-hosts`:
//! see `docs/operating-hosts.md`. All steps read the password from `$RAFT_HOSTS_PASSWORD_FILE`.
//!
//! The library replicates and moves the groups. The program decides which group has a key, and where a group begins.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
use raft_core::{GroupId, NodeId};
use raft_threaded::{
    ClientPort, Host, HostAdmin, HostOptions, Password, RemoteClient, RemoteHosts, RemoteOptions,
    init_first_host, init_host, parse_nodes,
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Groups are never split, so a store begins with many more shards than hosts.
const SHARDS: u64 = 24;
const KEYS: u64 = 200;
const PASSWORD_FILE: &str = "RAFT_HOSTS_PASSWORD_FILE";
const USAGE: &str = "expected no arguments, or one of: init ID DATA [CLUSTER]; host ID DATA PORT HOSTS; fill PORT; verify PORT";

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

/// Returns the client of the shard that has a key.
fn shard(hosts: &RemoteHosts, key: &str) -> RemoteClient<Simple<Shard>> {
    hosts.group(shard_of(key))
}

/// Runs a host until an administrator stops it. `hosts` has the ids and addresses of all.
fn serve(id: NodeId, data: &Path, port: &str, hosts: &str, password: Password) -> Result<()> {
    let hosts = BTreeMap::from_iter(parse_nodes(hosts)?);
    let listen = hosts
        .get(&id)
        .ok_or("the list of hosts lacks this one")?
        .parse()?;
    let options = HostOptions::new(data, listen, hosts);
    // The host calls this for each replica that it creates or opens. `None` would refuse the group.
    let host = Host::start(options, |_group| Some(Simple(Shard::default())))?;
    let mut port = ClientPort::new(port.parse()?);
    port.admin_password = Some(password);
    host.serve_clients(port)?;
    Ok(host.wait()?)
}

/// Returns a client that learns the ports of the other hosts from this one.
fn connect(port: &str, password: Password) -> Result<RemoteHosts> {
    let mut options = RemoteOptions::new([port]);
    options.password = Some(password);
    Ok(RemoteHosts::new(options)?)
}

fn pairs() -> impl Iterator<Item = (String, String)> {
    (1..=KEYS).map(|number| (format!("key-{number}"), format!("value-{number}")))
}

fn fill(hosts: &RemoteHosts) -> Result<()> {
    for (key, value) in pairs() {
        shard(hosts, &key).propose(&Described((key, value)))?;
    }
    println!("stored {KEYS} keys");
    Ok(())
}

fn verify(hosts: &RemoteHosts) -> Result<()> {
    for (key, value) in pairs() {
        assert_eq!(shard(hosts, &key).query(&Described(key))?, Some(value));
    }
    println!("all {KEYS} keys are still there");
    Ok(())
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

fn use_store(hosts: &RemoteHosts) -> Result<()> {
    let admin = hosts.admin();
    admin.create_all((0..SHARDS).map(|shard| (GroupId(shard), [1, 2, 3].map(NodeId).to_vec())))?;
    fill(hosts)?;
    print(&format!("{SHARDS} shards"), &admin)?;

    admin.drain(NodeId(1), &[NodeId(4)], |report| println!("{report}"))?;
    print("after draining host 1", &admin)?;
    admin.balance_leaders()?;
    print("after balancing the leaders", &admin)?;
    verify(hosts)
}

/// Starts four hosts as child processes, and uses them.
fn demonstrate() -> Result<()> {
    // All listeners are open at once, so their addresses differ.
    let listeners: io::Result<Vec<_>> = (0..8).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    let addresses = listeners?
        .into_iter()
        .map(|listener| Ok(listener.local_addr()?.to_string()));
    let addresses = addresses.collect::<Result<Vec<_>>>()?;
    let (peers, ports) = addresses.split_at(4);

    let list = (1..).zip(peers).map(|(id, peer)| format!("{id}={peer}"));
    let list = Vec::from_iter(list).join(",");

    let folder = tempfile::tempdir()?;
    let password_file = folder.path().join("password");
    std::fs::write(&password_file, "example")?;
    let data_of = |id: u64| folder.path().join(format!("host-{id}"));
    let cluster = init_first_host(NodeId(1), &data_of(1))?;
    for id in 2..=4 {
        init_host(NodeId(id), cluster, &data_of(id))?;
    }

    let mut children = Vec::new();
    for (id, port) in (1..).zip(ports) {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["host", &id.to_string()])
            .arg(data_of(id))
            .args([port, &list]);
        children.push(command.env(PASSWORD_FILE, &password_file).spawn()?);
    }
    let result =
        connect(&ports[0], Password::from_file(password_file)?).and_then(|hosts| use_store(&hosts));
    for mut child in children {
        child.kill()?;
        child.wait()?;
    }
    result
}

fn main() -> Result<()> {
    let password = || -> Result<Password> {
        let file = std::env::var_os(PASSWORD_FILE).ok_or("set RAFT_HOSTS_PASSWORD_FILE")?;
        Ok(Password::from_file(file)?)
    };
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        [] => demonstrate(),
        ["init", id, data] => {
            println!("{}", init_first_host(NodeId(id.parse()?), Path::new(data))?);
            Ok(())
        }
        ["init", id, data, cluster] => {
            let node = NodeId(id.parse()?);
            Ok(init_host(node, cluster.parse()?, Path::new(data))?)
        }
        ["host", id, data, port, hosts] => serve(
            NodeId(id.parse()?),
            Path::new(data),
            port,
            hosts,
            password()?,
        ),
        ["fill", port] => fill(&connect(port, password()?)?),
        ["verify", port] => verify(&connect(port, password()?)?),
        _ => Err(USAGE.into()),
    }
}
