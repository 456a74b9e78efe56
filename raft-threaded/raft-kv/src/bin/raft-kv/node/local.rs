//! `raft-kv local`: runs a whole cluster on this machine, one process for each node.

use std::ffi::{OsStr, OsString};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use raft_threaded::os::private_files;
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::local_layout::{Layout, NODES_MAX, PORT_MAX, agree, make, read_layout, wanted};
use crate::args::{self, counted, paths};
use crate::clock::sleep;
use crate::failure::Failure;
use crate::request::ask_status;

/// Arguments of `local`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each node is a process of its own that logs to DIR/node-N.log. The command prints changes of leadership and nodes that
exit. Ctrl-C stops all nodes. The same command starts them again with all their data.

Examples:
  raft-kv local
  raft-kv local --nodes 5 --restart --dir /tmp/five --base-port 7200
  raft-kv local --spare 2")]
pub(crate) struct Arguments {
    /// The number of nodes, 1 to 9; fixed when --dir is created [default: 3].
    #[arg(long, value_name = "N", value_parser = args::number(1..=NODES_MAX))]
    pub(super) nodes: Option<u16>,
    /// The folder for the nodes' data; created if it does not exist.
    #[arg(long, value_name = "DIR", value_parser = paths::folder(), default_value = "raft-kv-data")]
    pub(super) dir: PathBuf,
    /// Node i serves clients on port P+i and peers on port P+100+i; fixed when --dir is created [default: 7000].
    #[arg(long, value_name = "P", value_parser = args::number(1..=PORT_MAX))]
    pub(super) base_port: Option<u16>,
    /// The number of additional nodes that wait to be attached, at most 9 together with --nodes; fixed when --dir is
    /// created [default: 0].
    #[arg(long, value_name = "N", value_parser = args::number(0..=NODES_MAX - 1))]
    pub(super) spare: Option<u16>,
    /// Restart nodes that exit.
    #[arg(long)]
    restart: bool,
}

/// The minimum number of checks between two starts of a node, to prevent a busy loop of failing starts.
const CHECKS_BETWEEN_STARTS: u32 = 10;
/// The interval between checks of the nodes.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The number of checks during which a node may stop before it is killed.
const STOP_CHECKS: u32 = 50;

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let dir = &arguments.dir;
    let found = read_layout(dir)?;
    let layout = match found {
        Some(layout) => agree(arguments, layout)?,
        None => wanted(arguments)?,
    };
    // Check the ports first: a folder keeps them once it is created.
    check_ports(layout)?;
    if found.is_none() {
        make(dir, layout)?;
    }
    // From here on, a signal stops the nodes cleanly instead of ending this process.
    let signals = listen_for_signals()?;
    let mut cluster = Cluster {
        dir: dir.clone(),
        layout,
        restart: arguments.restart,
        nodes: Vec::new(),
        leader: None,
    };
    for id in 1..=layout.all() {
        if let Some(warning) = private_files::warning(&Layout::data(dir, id)) {
            eprintln!("warning: {warning}");
        }
        let child = Some(cluster.start(id)?);
        let looks = 0;
        cluster.nodes.push(Node { id, child, looks });
    }
    cluster.introduce();
    let ended = cluster.watch(&signals);
    cluster.stop();
    ended
}

fn check_ports(layout: Layout) -> Result<(), Failure> {
    for node in 1..=layout.all() {
        for port in [layout.client_port(node), layout.peer_port(node)] {
            if let Err(error) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
                return Err(format!(
                    "port {port} of node {node} cannot be used: {error}; stop what listens there, or \
                     give another --base-port with a --dir of its own"
                )
                .into());
            }
        }
    }
    Ok(())
}

fn listen_for_signals() -> Result<Receiver<i32>, Failure> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let (sender, receiver) = crossbeam_channel::bounded(4);
    let thread = std::thread::Builder::new().name("signals".to_string());
    thread.spawn(move || signals.forever().try_for_each(|signal| sender.send(signal)))?;
    Ok(receiver)
}

struct Cluster {
    dir: PathBuf,
    layout: Layout,
    restart: bool,
    nodes: Vec<Node>,
    /// The term and the id of the leader that was printed last.
    leader: Option<(u64, u64)>,
}

struct Node {
    id: u16,
    child: Option<Child>,
    /// The number of checks since the node started or exited.
    looks: u32,
}

impl Node {
    fn is_running(&mut self) -> bool {
        let child = self.child.as_mut();
        child.is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }
}

impl Cluster {
    /// Returns the arguments that start a node, which people can type, too.
    fn words(&self, node: u16) -> Vec<OsString> {
        // A spare node creates its folder at its first start.
        let join = (node > self.layout.nodes).then(|| "--join".into());
        let mut data = OsString::from("--data=");
        data.push(Layout::data(&self.dir, node));
        let words = [
            format!("--id={node}").into(),
            data,
            format!("--peer-addr=127.0.0.1:{}", self.layout.peer_port(node)).into(),
            format!("--client-addr=127.0.0.1:{}", self.layout.client_port(node)).into(),
        ];
        let serve = core::iter::once("serve".into());
        serve.chain(join).chain(words).collect()
    }

    fn log(&self, node: u16) -> PathBuf {
        self.dir.join(format!("node-{node}.log"))
    }

    fn start(&self, node: u16) -> Result<Child, Failure> {
        let file = self.log(node);
        let log = private_files::options()
            .create(true)
            .append(true)
            .open(&file);
        let log = log.map_err(|error| format!("cannot write {}: {error}", file.display()))?;
        let child = Command::new(std::env::current_exe()?)
            .args(self.words(node))
            .arg("--stop-with-stdin")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C must reach only this process, which then stops the nodes.
            .process_group(0)
            .spawn()?;
        Ok(child)
    }

    fn introduce(&self) {
        let nodes = counted(self.nodes.len(), "node");
        println!("{nodes}, data and logs in {}", self.dir.display());
        for node in &self.nodes {
            let process = node.child.as_ref().map_or(0, Child::id);
            let port = self.layout.client_port(node.id);
            println!("  node {}  127.0.0.1:{port}  process {process}", node.id);
        }
        let first = self.layout.client_port(1);
        let last = self.layout.client_port(self.layout.nodes);
        for spare in self.layout.nodes + 1..=self.layout.all() {
            let port = self.layout.peer_port(spare);
            println!("Node {spare} is a spare. To attach it, unless it is a member already:");
            println!("  raft-kv attach --to 127.0.0.1:{first} {spare}=127.0.0.1:{port}");
        }
        println!("Try, in another terminal:");
        println!("  redis-cli -p {first} set greeting hello");
        println!("  redis-cli -p {last} get greeting");
        println!("Kill the leader with kill -9 and go on writing. Ctrl-C stops everything.");
    }

    /// Prints changes until a signal arrives or no node is left.
    fn watch(&mut self, signals: &Receiver<i32>) -> Result<(), Failure> {
        loop {
            match signals.recv_timeout(CHECK_INTERVAL) {
                Ok(_) => {
                    println!("Stopping.");
                    return Ok(());
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
                Err(RecvTimeoutError::Timeout) => {}
            }
            self.look_after_processes()?;
            if !self.restart && self.nodes.iter().all(|node| node.child.is_none()) {
                let dir = self.dir.display();
                return Err(format!("no node is left; the logs {dir}/node-*.log say why").into());
            }
            self.look_for_leader();
        }
    }

    fn look_after_processes(&mut self) -> Result<(), Failure> {
        for place in 0..self.nodes.len() {
            let id = self.nodes[place].id;
            self.nodes[place].looks += 1;
            let Some(child) = &mut self.nodes[place].child else {
                if self.restart && self.nodes[place].looks >= CHECKS_BETWEEN_STARTS {
                    let child = self.start(id)?;
                    println!("node {id} started again, process {}", child.id());
                    self.nodes[place].child = Some(child);
                }
                continue;
            };
            let Some(status) = child.try_wait()? else {
                continue;
            };
            self.nodes[place].child = None;
            self.nodes[place].looks = 0;
            let log = self.log(id);
            println!("node {id} ended: {status}; its log is {}", log.display());
            if !self.restart {
                let words = self.words(id).join(OsStr::new(" "));
                println!("  to start it again: raft-kv {}", words.display());
            }
        }
        Ok(())
    }

    fn look_for_leader(&mut self) {
        let leaders = (1..=self.layout.all()).filter_map(|node| {
            let address = format!("127.0.0.1:{}", self.layout.client_port(node));
            let json = ask_status(&address, CHECK_INTERVAL).ok()?;
            let status: serde_json::Value = serde_json::from_str(&json).ok()?;
            let leader = (status["term"].as_u64()?, status["id"].as_u64()?);
            (status["role"] == "leader").then_some(leader)
        });
        let found = leaders.max();
        if found == self.leader {
            return;
        }
        match found {
            Some((term, id)) => println!("node {id} leads, term {term}"),
            None => println!("no leader"),
        }
        self.leader = found;
    }

    /// Stops all nodes, and kills those that take too long.
    fn stop(&mut self) {
        for child in self.nodes.iter().flat_map(|node| &node.child) {
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
        }
        for _ in 0..STOP_CHECKS {
            if !self.nodes.iter_mut().any(Node::is_running) {
                return;
            }
            sleep(CHECK_INTERVAL / 4);
        }
        for node in &mut self.nodes {
            if let Some(child) = &mut node.child {
                println!("node {} did not stop; killed", node.id);
                let _ = child.kill();
                let _ = child.wait();
            }
        }
    }
}
