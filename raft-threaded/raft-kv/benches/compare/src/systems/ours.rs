//! Three processes of raft-kv, with default settings unless a measurement needs others.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use super::{ANSWER_PATIENCE, NODES, START_PATIENCE, Scene, eventually, free_port, within};
use crate::resp::Client;
use crate::stage::{Process, Stage};
use crate::{Failure, relay};

const INIT_PATIENCE: Duration = Duration::from_secs(60);

/// A cluster with its own data folders.
#[derive(Debug)]
pub(crate) struct Cluster {
    stage: Stage,
    raft_kv: PathBuf,
    /// Additional flags of `raft-kv serve`.
    settings: &'static [&'static str],
    nodes: Vec<Node>,
    /// Declared after the processes, which write to the folder, so that it is dropped later.
    folder: tempfile::TempDir,
}

#[derive(Debug)]
struct Node {
    id: usize,
    peers: u16,
    /// The port to which its peers connect.
    advertised: u16,
    clients: u16,
    process: Option<Process>,
}

impl Cluster {
    /// Starts all nodes and waits until they follow one leader.
    ///
    /// # Errors
    ///
    /// A process ends, or there is no leader for a minute.
    pub(crate) fn start(scene: &Scene) -> Result<Self, Failure> {
        Self::start_with(scene, &[])
    }

    /// Does the same with additional flags of `raft-kv serve`.
    ///
    /// # Errors
    ///
    /// A process ends, or there is no leader for a minute.
    pub(crate) fn start_with(
        scene: &Scene,
        settings: &'static [&'static str],
    ) -> Result<Self, Failure> {
        Self::start_program(scene, &scene.raft_kv, settings)
    }

    /// Does the same with any build of raft-kv.
    ///
    /// # Errors
    ///
    /// A process ends, or there is no leader for a minute.
    pub(crate) fn start_program(
        scene: &Scene,
        raft_kv: &Path,
        settings: &'static [&'static str],
    ) -> Result<Self, Failure> {
        let nodes = (1..=NODES).map(|id| {
            let peers = free_port();
            Ok(Node {
                id,
                peers,
                advertised: relay::to(peers, scene.delay)?,
                clients: free_port(),
                process: None,
            })
        });
        let mut cluster = Self {
            stage: scene.stage.clone(),
            raft_kv: raft_kv.to_path_buf(),
            settings,
            nodes: nodes.collect::<Result<_, Failure>>()?,
            folder: scene.fresh_folder("ours-")?,
        };
        let seats = cluster.nodes.iter().map(Node::seat);
        let mut init = Command::new(&cluster.raft_kv);
        init.arg("init").arg("--dir").arg(cluster.folder.path());
        init.args(seats);
        let log = cluster.folder.path().join("init.log");
        cluster.stage.output(&mut init, log, INIT_PATIENCE)?;
        for node in 0..NODES {
            cluster.start_node(node)?;
        }
        cluster.settle()?;
        Ok(cluster)
    }

    /// Starts a node that is not running.
    ///
    /// # Errors
    ///
    /// The process cannot be started.
    pub(crate) fn start_node(&mut self, node: usize) -> Result<(), Failure> {
        let Node {
            id, peers, clients, ..
        } = self.nodes[node];
        let data = self.data(node);
        let mut serve = Command::new(&self.raft_kv);
        serve
            .args(["serve", "--log=warn", "--stop-with-stdin"])
            .args(self.settings)
            .arg(format!("--id={id}"))
            .arg(format!("--data={}", data.display()))
            .arg(format!("--peer-addr=127.0.0.1:{peers}"))
            .arg(format!("--client-addr=127.0.0.1:{clients}"));
        let process = self.stage.start(&mut serve, data.with_extension("log"))?;
        self.nodes[node].process = Some(process);
        Ok(())
    }

    /// Waits until all nodes have applied the same entries as the leader, and returns the leader.
    ///
    /// # Errors
    ///
    /// A process ends, or the wait takes more than a minute.
    pub(crate) fn settle(&mut self) -> Result<usize, Failure> {
        self.settle_within(START_PATIENCE)
    }

    /// Does the same with another time limit.
    ///
    /// # Errors
    ///
    /// A process ends, or the wait takes too long.
    pub(crate) fn settle_within(&mut self, patience: Duration) -> Result<usize, Failure> {
        let stage = self.stage.clone();
        within(&stage, patience, "a leader that all others follow", || {
            self.check()?;
            let found: Option<Vec<Value>> = self.nodes.iter().map(Node::status).collect();
            Ok(found.and_then(|found| settled(&found)))
        })
    }

    /// # Errors
    ///
    /// A process has ended.
    pub(crate) fn check(&mut self) -> Result<(), Failure> {
        for node in &mut self.nodes {
            node.process.as_mut().map_or(Ok(()), Process::check)?;
        }
        Ok(())
    }

    /// Waits for a leader, regardless of the followers, and returns it.
    ///
    /// # Errors
    ///
    /// A process ends, or there is no leader for a minute.
    pub(crate) fn leader(&mut self) -> Result<usize, Failure> {
        let stage = self.stage.clone();
        eventually(&stage, "a leader", || {
            self.check()?;
            let leads = |node: &Node| {
                node.status()
                    .is_some_and(|status| status["role"] == "leader")
            };
            Ok(self.nodes.iter().position(leads))
        })
    }

    /// Returns the status of a node, if it replies.
    pub(crate) fn status(&self, node: usize) -> Option<Value> {
        self.nodes[node].status()
    }

    /// Returns the data folder of a node.
    pub(crate) fn data(&self, node: usize) -> PathBuf {
        let id = self.nodes[node].id;
        self.folder.path().join(format!("node-{id}"))
    }

    /// Returns the node's id and peer address, in the format of `raft-kv init` and `raft-kv attach`.
    pub(crate) fn seat(&self, node: usize) -> String {
        self.nodes[node].seat()
    }

    pub(crate) fn port(&self, node: usize) -> u16 {
        self.nodes[node].clients
    }

    pub(crate) fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.clients).collect()
    }

    pub(crate) fn process(&self, node: usize) -> Option<&Process> {
        self.nodes[node].process.as_ref()
    }

    /// Kills the process with SIGKILL and waits for its end.
    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node].process = None;
    }

    /// Transfers leadership to another node with `raft-kv transfer`.
    ///
    /// # Errors
    ///
    /// The command is refused or fails.
    pub(crate) fn transfer(&self, from: usize) -> Result<(), Failure> {
        self.order(from, "transfer", &[])
    }

    /// Runs a command of raft-kv on a node and waits for its result.
    ///
    /// # Errors
    ///
    /// The command is refused or fails.
    pub(crate) fn order(&self, node: usize, verb: &str, words: &[&str]) -> Result<(), Failure> {
        let mut order = Command::new(&self.raft_kv);
        let to = format!("127.0.0.1:{}", self.port(node));
        order.args([verb, "--to", &to]).args(words);
        let log = self.folder.path().join(format!("{verb}.log"));
        self.stage.output(&mut order, log, INIT_PATIENCE)?;
        Ok(())
    }
}

impl Node {
    /// Returns the id and peer address, in the format of `raft-kv init`.
    fn seat(&self) -> String {
        format!("{}=127.0.0.1:{}", self.id, self.advertised)
    }

    /// Returns the status of the node, if it replies.
    fn status(&self) -> Option<Value> {
        self.process.as_ref()?;
        let mut client = Client::connect(self.clients, ANSWER_PATIENCE).ok()?;
        let status = client.call(&[b"RAFT.STATUS"]).ok()?;
        serde_json::from_str(&status).ok()
    }
}

/// Returns the leader, if all nodes have its term, leader and applied index.
fn settled(found: &[Value]) -> Option<usize> {
    let leader = found.iter().position(|status| status["role"] == "leader")?;
    let same = |name: &str| {
        let mut values = found.iter().map(|status| &status[name]);
        values.all(|value| *value == found[leader][name])
    };
    let all = ["term", "leader", "applied_index"].into_iter().all(same);
    all.then_some(leader)
}
