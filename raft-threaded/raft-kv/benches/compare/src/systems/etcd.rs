//! Three processes of etcd, with default settings unless a measurement needs others.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::{ANSWER_PATIENCE, NODES, Scene, eventually, free_port};
use crate::stage::{Process, Stage};
use crate::{Failure, relay};

/// A cluster with its own data folders.
#[derive(Debug)]
pub(crate) struct Cluster {
    stage: Stage,
    /// Additional flags.
    settings: &'static [&'static str],
    nodes: Vec<Node>,
    /// Declared after the processes, which write to the folder, so that it is dropped later.
    folder: tempfile::TempDir,
}

#[derive(Debug)]
struct Node {
    name: String,
    peers: u16,
    /// The port to which its peers connect.
    advertised: u16,
    clients: u16,
    process: Option<Process>,
}

impl Cluster {
    /// Starts all nodes and waits until they agree on a leader.
    ///
    /// # Errors
    ///
    /// A process ends, or there is no leader for a minute.
    pub(crate) fn start(scene: &Scene) -> Result<Self, Failure> {
        Self::start_with(scene, &[])
    }

    /// Does the same with additional flags.
    ///
    /// # Errors
    ///
    /// A process ends, or there is no leader for a minute.
    pub(crate) fn start_with(
        scene: &Scene,
        settings: &'static [&'static str],
    ) -> Result<Self, Failure> {
        let nodes = (1..=NODES).map(|id| {
            let peers = free_port();
            Ok(Node {
                name: format!("node-{id}"),
                peers,
                advertised: relay::to(peers, scene.delay)?,
                clients: free_port(),
                process: None,
            })
        });
        let mut cluster = Self {
            stage: scene.stage.clone(),
            settings,
            nodes: nodes.collect::<Result<_, Failure>>()?,
            folder: scene.fresh_folder("etcd-")?,
        };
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
        let places = self.nodes.iter().map(|node| {
            let Node {
                name, advertised, ..
            } = node;
            format!("{name}=http://127.0.0.1:{advertised}")
        });
        let places: Vec<String> = places.collect();
        let Node {
            name,
            peers,
            advertised,
            clients,
            ..
        } = &self.nodes[node];
        let data = self.folder.path().join(name);
        let [peers, advertised, clients] =
            [peers, advertised, clients].map(|port| format!("http://127.0.0.1:{port}"));
        let mut serve = Command::new("etcd");
        serve
            .args(["--log-level", "error", "--name", name, "--data-dir"])
            .arg(&data)
            .args(self.settings)
            .args(["--listen-peer-urls", &peers])
            .args(["--initial-advertise-peer-urls", &advertised])
            .args(["--listen-client-urls", &clients])
            .args(["--advertise-client-urls", &clients])
            .args(["--initial-cluster", &places.join(",")]);
        let log = data.with_extension("log");
        let process = self.stage.start(&mut serve, log)?;
        self.nodes[node].process = Some(process);
        Ok(())
    }

    /// Waits until all nodes have the leader's log, and returns the leader.
    ///
    /// # Errors
    ///
    /// A process ends, or the wait takes more than a minute.
    pub(crate) fn settle(&mut self) -> Result<usize, Failure> {
        let stage = self.stage.clone();
        eventually(&stage, "a leader that all of etcd's nodes know", || {
            for node in &mut self.nodes {
                node.process.as_mut().map_or(Ok(()), Process::check)?;
            }
            let found: Option<Vec<Value>> = self.nodes.iter().map(Node::status).collect();
            Ok(found.and_then(|found| settled(&found)))
        })
    }

    pub(crate) fn port(&self, node: usize) -> u16 {
        self.nodes[node].clients
    }

    pub(crate) fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.clients).collect()
    }

    /// Kills the process with SIGKILL and waits for its end.
    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node].process = None;
    }
}

impl Node {
    /// Returns the status of the node, if it replies.
    fn status(&self) -> Option<Value> {
        let client = Client::new(self.clients, ANSWER_PATIENCE);
        client.call("maintenance/status", &json!({})).ok()
    }
}

/// Returns the leader, if all nodes have the same leader, term and last index.
fn settled(found: &[Value]) -> Option<usize> {
    let leader = &found.first()?["leader"];
    let known = leader.as_str().is_some_and(|leader| leader != "0");
    let same = |status: &Value| {
        let names = ["leader", "raftTerm", "raftIndex"];
        names.iter().all(|name| status[*name] == found[0][*name])
    };
    let place = found
        .iter()
        .position(|status| status["header"]["member_id"] == *leader);
    place.filter(|_| known && found.iter().all(same))
}

/// Client for the JSON API of one node.
#[derive(Debug)]
pub(crate) struct Client {
    agent: ureq::Agent,
    port: u16,
}

impl Client {
    pub(crate) fn new(port: u16, patience: Duration) -> Self {
        let agent = ureq::Agent::config_builder()
            .timeout_global(Some(patience))
            .build();
        Self {
            agent: agent.into(),
            port,
        }
    }

    /// # Errors
    ///
    /// No reply arrives in time, or the reply is an error.
    pub(crate) fn call(&self, what: &str, with: &Value) -> Result<Value, ureq::Error> {
        let url = format!("http://127.0.0.1:{}/v3/{what}", self.port);
        self.agent.post(url).send_json(with)?.body_mut().read_json()
    }
}
