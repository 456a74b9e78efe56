//! Three processes of this program, with default options and a key-value state machine that emits each write.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;

use raft_core::NodeId;
use raft_core::replica::{Applied, Described, Filter, Outbox, Simple, SimpleMachine};
use raft_threaded::{
    AsyncRemoteClient, ClientPort, InitialMember, Password, RemoteAdmin, RemoteClient,
    RemoteOptions, RemoteStatus, Server, ServerOptions, Watch,
};

use super::load::{Connect, Subscriber, Writer};
use super::order::Event;
use crate::Failure;
use crate::stage::{Process, Stage};
use crate::systems::{ANSWER_PATIENCE, NODES, Scene, eventually, free_port};

/// Allows the status requests that find the leader. Writers and subscribers send no password.
const ADMIN_PASSWORD: &str = "compare";

type Client = AsyncRemoteClient<Simple<Store>>;

#[derive(Debug, Default)]
pub(super) struct Store {
    values: BTreeMap<String, String>,
    outbox: Outbox,
}

impl SimpleMachine for Store {
    type Command = (String, String);
    type Query = String;
    type Reply = Option<String>;
    type Image = BTreeMap<String, String>;

    fn apply(&mut self, entry: Applied<(String, String)>) -> Option<String> {
        let (key, value) = (entry.command.0, Described(entry.command.1));
        self.outbox.emit(&key, &value);
        self.values.insert(key, value.0);
        None
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.outbox)
    }

    fn query(&self, key: &String) -> Option<String> {
        self.values.get(key).cloned()
    }

    fn image(&self) -> Self::Image {
        self.values.clone()
    }

    fn restore(&mut self, image: Self::Image) {
        self.values = image;
    }
}

/// One server.
#[derive(Debug, clap::Args)]
pub(crate) struct Node {
    /// Its data folder.
    data: PathBuf,
    /// Its port for peers.
    peers: u16,
    /// Its port for clients.
    clients: u16,
}

impl Node {
    /// Runs the server until standard input closes.
    ///
    /// # Errors
    ///
    /// The server cannot start, or has failed.
    pub(crate) fn serve(&self) -> Result<(), Failure> {
        let options = ServerOptions::new(&self.data, local(self.peers));
        let server = Server::start(options, Simple(Store::default()))?;
        let mut port = ClientPort::new(local(self.clients));
        port.admin_password =
            Some(Password::from_secret(ADMIN_PASSWORD).expect("the password is not empty"));
        server.serve_clients(port)?;
        io::copy(&mut io::stdin(), &mut io::sink())?;
        Ok(server.shutdown()?)
    }
}

/// A cluster with its own data folders.
#[derive(Debug)]
pub(super) struct Cluster {
    stage: Stage,
    nodes: [Node; NODES],
    processes: Vec<Process>,
    /// Declared after the processes, which write to the folder, so that it is dropped later.
    _folder: tempfile::TempDir,
}

impl Cluster {
    /// Starts all nodes.
    ///
    /// # Errors
    ///
    /// A folder cannot be created, or a process cannot be started.
    pub(super) fn start(scene: &Scene) -> Result<Self, Failure> {
        let folder = scene.fresh_folder("ours-")?;
        let nodes: [Node; NODES] = std::array::from_fn(|place| Node {
            data: folder.path().join(format!("node-{}", place + 1)),
            peers: free_port(),
            clients: free_port(),
        });
        let seats = (1..).zip(&nodes).map(|(id, node)| InitialMember {
            node: NodeId(id),
            data: node.data.clone(),
            address: local(node.peers).to_string(),
        });
        raft_threaded::init(&seats.collect::<Vec<_>>())?;
        let mut processes = Vec::new();
        for node in &nodes {
            let mut serve = Command::new(std::env::current_exe()?);
            serve.arg("watch-server").arg(&node.data);
            serve.args([node.peers, node.clients].map(|port| port.to_string()));
            let log = node.data.with_extension("log");
            processes.push(scene.stage.start(&mut serve, log)?);
        }
        Ok(Self {
            stage: scene.stage.clone(),
            nodes,
            processes,
            _folder: folder,
        })
    }

    /// Waits until all nodes have applied the same entries as the leader, and returns the leader.
    ///
    /// # Errors
    ///
    /// A process ends, or the wait takes more than a minute.
    pub(super) fn settle(&mut self) -> Result<usize, Failure> {
        let mut options = RemoteOptions::new(self.ports().map(|port| local(port).to_string()));
        (options.password, options.timeout) = (
            Some(Password::from_secret(ADMIN_PASSWORD).expect("the password is not empty")),
            ANSWER_PATIENCE,
        );
        let admin = RemoteAdmin::new(options)?;
        eventually(&self.stage, "a leader that all others follow", || {
            self.processes.iter_mut().try_for_each(Process::check)?;
            let found = (1..).take(NODES).map(|id| admin.status(NodeId(id)).ok());
            let found: Option<Vec<RemoteStatus>> = found.collect();
            Ok(found.and_then(|found| settled(&found)))
        })
    }

    pub(super) fn ports(&self) -> [u16; NODES] {
        self.nodes.each_ref().map(|node| node.clients)
    }
}

/// Returns the leader, if all nodes have the same leader, term and applied index.
fn settled(found: &[RemoteStatus]) -> Option<usize> {
    let view = |status: &RemoteStatus| (status.leader, status.term, status.applied_index);
    let leader = found
        .iter()
        .position(|status| status.leader == Some(status.id))?;
    let is_same = |status| view(status) == view(&found[leader]);
    found.iter().all(is_same).then_some(leader)
}

/// Our client library.
#[derive(Clone, Copy, Debug)]
pub(super) struct Api;

impl Connect for Api {
    type Writer = Client;
    type Subscriber = Watch<Described<String>>;

    async fn writer(&self, port: u16) -> Result<Client, Failure> {
        connect(port)
    }

    async fn subscribers(
        &self,
        port: u16,
        prefix: &str,
        count: usize,
    ) -> Result<Vec<Self::Subscriber>, Failure> {
        let client = connect(port)?;
        let position = client.position().await?;
        let watches = (0..count).map(|_| client.watch(position, Filter::prefix(prefix)));
        Ok(watches.collect())
    }
}

impl Writer for Client {
    async fn put(&mut self, pair: (String, String)) -> Result<(), Failure> {
        self.propose(&Described(pair)).await?;
        Ok(())
    }

    async fn get(&mut self, key: String) -> Result<Option<usize>, Failure> {
        Ok(self.query(&Described(key)).await?.map(|value| value.len()))
    }
}

impl Subscriber for Watch<Described<String>> {
    async fn next(&mut self) -> Result<Event, Failure> {
        let event = Self::next(self).await?;
        Event::read(event.position.index.0, &event.key, event.value.0.as_bytes())
    }
}

/// Returns a client that stays with one node, like a client of etcd with one endpoint.
fn connect(port: u16) -> Result<Client, Failure> {
    let mut options = RemoteOptions::new([local(port).to_string()]);
    options.follows_members = false;
    Ok(RemoteClient::new(options)?.to_async())
}

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
