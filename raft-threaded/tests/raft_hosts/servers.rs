//! `raft-hosts server`, with the servers of a program.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, Mutex};

use raft_core::NodeId;
use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
use raft_threaded::{ClientPort, Password, Server, load_backup};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::json_of;
use crate::support::{elect, eventually, free_port, kill, server_options};

/// Adds its commands, each as soon as the lock is free.
struct Sum(u64, Arc<Mutex<()>>);

impl SimpleMachine for Sum {
    type Command = u64;
    type Query = ();
    type Reply = ();
    type Image = u64;

    fn apply(&mut self, entry: Applied<u64>) {
        drop(self.1.lock());
        self.0 += entry.command;
    }
    fn query(&self, (): &()) {}
    fn image(&self) -> u64 {
        self.0
    }
    fn restore(&mut self, image: u64) {
        self.0 = image;
    }
}

struct Cluster {
    servers: BTreeMap<u64, Server<Simple<Sum>>>,
    /// The lock of node 3.
    third: Arc<Mutex<()>>,
    /// The client port of the first node.
    port: SocketAddr,
    folder: TempDir,
}

fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], free_port()).into()
}

impl Cluster {
    /// Returns a cluster with node 1 as its only member.
    fn new() -> Self {
        let mut cluster = Self {
            servers: BTreeMap::new(),
            third: Arc::default(),
            port: free_address(),
            folder: tempfile::tempdir().unwrap(),
        };
        fs::write(cluster.folder.path().join("password"), "admin\n").unwrap();
        let address = cluster.start(1, "one");
        let first = &cluster.servers[&1];
        first.client().init(NodeId(1), address.to_string()).unwrap();
        elect(first);
        cluster
    }

    /// Starts a node on new ports, and returns that for peers.
    fn start(&mut self, node: u64, data: &str) -> SocketAddr {
        let address = free_address();
        let mut options = server_options(&self.folder.path().join(data), address);
        options.id = Some(NodeId(node));
        let lock = if node == 3 {
            Arc::clone(&self.third)
        } else {
            Arc::default()
        };
        let server = Server::start(options, Simple(Sum(0, lock))).unwrap();
        let mut port = ClientPort::new(if node == 1 { self.port } else { free_address() });
        port.admin_password = Some(Password::from_secret("admin").unwrap());
        server.serve_clients(port).unwrap();
        self.servers.insert(node, server);
        address
    }

    #[track_caller]
    fn run(&self, arguments: &str, code: i32) -> Value {
        let mut command = Command::new(env!("CARGO_BIN_EXE_raft-hosts"));
        command.current_dir(self.folder.path());
        command.args(["--password-file", "password"]);
        command.args(arguments.split(' '));
        json_of(command.args(["--to", &self.port.to_string()]), code)
    }

    fn member(&self, node: usize) -> Value {
        self.run("server members", 0)["members"][node - 1].clone()
    }
}

#[test]
fn the_status_of_a_node_without_a_cluster_can_be_read() {
    let mut cluster = Cluster::new();
    kill(cluster.servers.remove(&1).unwrap());
    cluster.start(1, "new disk");
    let error = cluster.run("server status --timeout 1", 1)["error"].to_string();
    assert!(error.contains("`server status NODE`"), "{error}");
    let status = cluster.run("server status 1", 0);
    assert_eq!(status["nodes"][0]["standing"], "waiting");
}

/// Regression: the next node was restarted while this one still replayed its log.
#[test]
fn a_check_fails_while_a_node_has_not_applied_its_log() {
    let mut cluster = Cluster::new();
    let [second, third] = [cluster.start(2, "two"), cluster.start(3, "three")];
    cluster.run(&format!("server attach 2={second},3={third}"), 0);
    let slow = cluster.third.lock().unwrap();
    cluster.servers[&1].client().propose(1).unwrap();
    let problems = cluster.run("server check", 1)["problems"].to_string();
    assert!(
        problems.contains("node 3: it has applied only"),
        "{problems}"
    );
    drop(slow);
    cluster.run("server check --wait 1m", 0);
}

/// Regression: only the troubles told this, which nodes of 0.1.2 do not report.
#[test]
fn a_check_fails_without_a_leader() {
    let mut cluster = Cluster::new();
    let second = cluster.start(2, "two");
    cluster.run(&format!("server attach 2={second}"), 0);
    kill(cluster.servers.remove(&2).unwrap());
    eventually("the end of the leadership", || {
        cluster.servers[&1].status()?.leader.is_none().then_some(())
    });
    let problems = cluster.run("server check --timeout 1", 1)["problems"].to_string();
    assert!(problems.contains("there is no leader"), "{problems}");
}

#[test]
fn a_script_grows_repairs_and_backs_up_a_cluster_of_servers() {
    let mut cluster = Cluster::new();
    cluster.servers[&1].client().propose(5).unwrap();
    let alone = cluster.run("server check --wait 1m", 0);
    assert!(alone["warnings"].to_string().contains("fewer than three"));
    let misdirected = cluster.run("status", 1)["error"].to_string();
    assert!(misdirected.contains("raft-hosts server"), "{misdirected}");

    let second = cluster.start(2, "two");
    let third = cluster.start(3, "three");
    cluster.run(&format!("server attach 2={second}"), 0);
    cluster.run(&format!("server attach 3={third} --learners"), 0);
    assert_eq!(cluster.member(3)["role"], "learner");
    cluster.run("server promote 3", 0);
    assert_eq!(
        cluster.run("server check --wait 1m", 0)["warnings"],
        json!([])
    );
    assert_eq!(cluster.run("server status", 0)["nodes"][2]["id"], 3);

    kill(cluster.servers.remove(&3).unwrap());
    let problems = cluster.run("server check --timeout 1", 1)["problems"].to_string();
    assert!(problems.contains("node 3"), "{problems}");
    cluster.run(&format!("server move 3 {}", free_address()), 1);
    let moved = cluster.start(3, "three");
    cluster.run(&format!("server move 3 {moved}"), 0);
    assert_eq!(cluster.member(3)["address"], moved.to_string());

    kill(cluster.servers.remove(&3).unwrap());
    let empty = cluster.start(3, "new disk");
    cluster.run(&format!("server replace 3 {empty}"), 0);
    cluster.run("server check --wait 1m", 0);
    cluster.run("server backup 3 saved", 0);
    cluster.run("server backup 3 saved", 1);
    let saved = cluster.folder.path().join("saved");
    let (_, image) = load_backup::<Described<u64>>(&saved).unwrap();
    assert_eq!(image.machine().0, 5);

    cluster.run("server agree 1", 1);
    cluster.run("server transfer 2", 0);
    cluster.run("server check --wait 1m", 0);
    assert_eq!(cluster.member(2)["leader"], true);
    cluster.run("server demote 3", 0);
    cluster.run("server detach 3", 0);
    cluster.run("server check --wait 1m", 0);
    assert_eq!(cluster.member(3), Value::Null);
}
