//! Clusters in one process, without sockets or files.

use std::fmt;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use mio::Registry;
use raft_core::replica::{ReplicaOptions, StateMachine};
use raft_core::wal::{Disk, RecoveryError, Wal, WalOptions};
use raft_core::{Boot, ClusterId, Configuration, NodeId, Options, RestoreError};

use crate::error::StartError;
use crate::os::random::random;
use crate::running::{Running, Workers};
use crate::runtime::front::NoFront;
use crate::runtime::main_loop::io::Io;
use crate::runtime::main_loop::shared::SharedThread;
use crate::runtime::main_loop::{LOG_EVENTS_WAITING, MainLoop, poller};
use crate::runtime::resources::Resources;
use crate::server::Server;
use crate::server::start::{Files, start_engine, versions};
use crate::storage::disk::memory::MemoryDisk;
use crate::storage::identity::new_member;
use crate::storage::log::InlineLog;
use crate::storage::log::writer::LogWork;
use crate::storage::snapshots::SNAPSHOT_DISTANCE_FACTOR;
use crate::threads::serving::{Service, WOULD_DEADLOCK};
use crate::threads::{inbox, spawn};
use crate::transport::Introduction;
use crate::transport::in_process::{Exchange, address_of};

/// Servers in one process that exchange messages in memory.
///
/// One thread drives all servers, so that neither messages nor disk writes need a thread switch. Use it for tests of
/// a program that embeds a [`Server`], for state that need not survive the process, and to start with a single
/// machine. Everything else works as with sockets and files: members can be added and removed, leaders fail over, and
/// a server that was stopped recovers from its disk.
///
/// All servers pause while one of their state machines or a callback of [`Client::submit`](crate::Client::submit)
/// runs. Neither may wait for one of these servers, or start, stop or drop one, or drop the network.
///
/// The servers keep running when the network is dropped, but no more servers can be started in it.
///
/// ```
/// use raft_core::NodeId;
/// use raft_threaded::{Network, NetworkOptions, Server};
/// # mod counter { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/client/counter.rs")); }
/// # use counter::Counter;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = Network::new()?;
/// let mut servers = Vec::new();
/// for disk in Network::init(&[NodeId(1), NodeId(2), NodeId(3)])? {
///     servers.push(network.start(NetworkOptions::default(), disk, Counter::default())?);
/// }
/// assert_eq!(servers[2].client().propose(2)?, 2);
/// assert_eq!(servers[0].client().query(())?, 2);
/// # Ok(())
/// # }
/// ```
pub struct Network {
    exchange: Exchange,
    shared: Arc<SharedThread>,
    registry: Registry,
}

/// Options of a server in a [`Network`].
///
/// ```
/// use raft_threaded::NetworkOptions;
/// use std::time::Duration;
///
/// let mut options = NetworkOptions::default();
/// options.node.set_election_timeout(Duration::from_secs(5));
/// assert!(options.node.validate().is_ok());
/// ```
#[derive(Clone, Copy, Debug)]
pub struct NetworkOptions {
    /// Tunables of the node; times are in nanoseconds.
    pub node: Options,
    /// Tunables of the log. Segments are smaller than in files, because each log keeps a spare one in memory.
    ///
    /// Default: segments of 4 MiB.
    pub log: WalOptions,
    /// As [`ServerOptions::compare_interval`](crate::ServerOptions::compare_interval).
    ///
    /// Default: 10 minutes.
    pub compare_interval: Duration,
    /// As [`ServerOptions::event_bytes_max`](crate::ServerOptions::event_bytes_max).
    ///
    /// Default: 64 MiB.
    pub event_bytes_max: usize,
    /// As [`ServerOptions::snapshot_distance_factor`](crate::ServerOptions::snapshot_distance_factor).
    ///
    /// Default: 2.
    pub snapshot_distance_factor: u32,
    /// As [`ServerOptions::records_commands`](crate::ServerOptions::records_commands).
    ///
    /// Default: false.
    pub records_commands: bool,
}

impl NetworkOptions {
    fn replica(&self) -> ReplicaOptions {
        ReplicaOptions {
            compare_interval: self.compare_interval.into(),
            event_bytes_max: self.event_bytes_max,
            snapshot_distance_factor: self.snapshot_distance_factor,
            records_commands: self.records_commands,
            ..self.node.into()
        }
    }
}

impl Default for NetworkOptions {
    fn default() -> Self {
        let replica = ReplicaOptions::default();
        Self {
            node: Options {
                tail_bytes_max: 256 << 10,
                ..Options::default()
            },
            log: WalOptions {
                segment_bytes: 4 << 20,
                ..WalOptions::default()
            },
            compare_interval: replica.compare_interval.into(),
            event_bytes_max: replica.event_bytes_max,
            snapshot_distance_factor: SNAPSHOT_DISTANCE_FACTOR,
            records_commands: false,
        }
    }
}

impl Network {
    /// Creates a network without servers, and starts its thread.
    ///
    /// # Errors
    ///
    /// If the operating system cannot create a thread or a poller.
    pub fn new() -> Result<Self, StartError> {
        let (poll, registry, wakeup) = poller()?;
        let shared = Arc::new(SharedThread::new(wakeup));
        let driven = Arc::clone(&shared);
        spawn("raft-network", move || driven.run(poll))
            .map_err(StartError::system("cannot start the network thread"))?;
        Ok(Self {
            exchange: Exchange::default(),
            shared,
            registry,
        })
    }

    /// Creates the disks of a new cluster, in the order of `nodes`. Each gets its own store id, and all nodes are
    /// voters of the first configuration.
    ///
    /// # Errors
    ///
    /// [`StartError::SameAddress`] if a node is given twice, because its id is also its address here;
    /// [`StartError::System`] if the operating system provides no random numbers.
    pub fn init(nodes: &[NodeId]) -> Result<Vec<MemoryDisk>, StartError> {
        let twin = |(place, node)| nodes[..place].contains(node).then_some(*node);
        if let Some(node) = nodes.iter().enumerate().find_map(twin) {
            return Err(StartError::SameAddress {
                address: address_of(node),
                first: node,
                second: node,
            });
        }
        let cluster = ClusterId(random()?);
        let mut configuration = Configuration::default();
        let mut members = Vec::new();
        for &node in nodes {
            let member = new_member(node)?;
            configuration.voters.insert(member);
            configuration.addresses.insert(member, address_of(node));
            members.push(member);
        }
        let disk = |member| Ok(MemoryDisk::with_log(cluster, member, &configuration)?);
        members.into_iter().map(disk).collect()
    }

    /// Creates the disk of a node that is to be attached to a cluster ([`Client::attach`](crate::Client::attach)).
    /// The node has no log entries, belongs to no cluster, and does not vote before it is attached.
    ///
    /// # Errors
    ///
    /// If the operating system provides no random numbers.
    pub fn init_joiner(node: NodeId) -> Result<MemoryDisk, StartError> {
        let member = new_member(node)?;
        let nobody = Configuration::default();
        Ok(MemoryDisk::with_log(ClusterId::NONE, member, &nobody)?)
    }

    /// Returns the address of a node in a network, for attaching it.
    #[must_use]
    pub fn address(node: NodeId) -> String {
        address_of(node)
    }

    /// Recovers the log of a node and starts it.
    ///
    /// Disk operations block the network's thread and thereby all servers, so the disk should be fast: a
    /// [`MemoryDisk`], or one provided by the program.
    ///
    /// # Errors
    ///
    /// If the disk fails or holds no usable log, an option is out of range, the node already runs in this network, or
    /// the operating system cannot provide a thread, a poller or random numbers.
    pub fn start<S, D>(
        &self,
        options: NetworkOptions,
        mut disk: D,
        machine: S,
    ) -> Result<Server<S>, StartError>
    where
        S: StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static,
        D: Disk<File: Send> + Clone + Send + 'static,
    {
        options.node.validate().map_err(RestoreError::from)?;
        if Service::of(self.shared.wakeup()).would_deadlock() {
            let error = ErrorKind::Deadlock.into();
            return Err(StartError::system(WOULD_DEADLOCK)(error));
        }
        let identity = Wal::peek(&mut disk)?;
        let mut introduction = Introduction {
            identity,
            boot: Boot(0),
            versions: versions(&machine)?,
        };
        let node = identity.member.node;
        // Join before opening the log: it may be in use by a running server of the same node.
        let mut port = (self.exchange)
            .join(introduction, Arc::clone(self.shared.wakeup()))
            .ok_or(StartError::Running { node })?;
        let (wal, restored) = Wal::recover(disk.clone(), options.log)?;
        introduction.boot = restored.boot;
        port.introduce(introduction);

        let registry = self.registry.try_clone();
        let registry = registry.map_err(StartError::system("cannot create a poller"))?;
        let wakeup = self.shared.wakeup();
        let shared = Some(Arc::clone(&self.shared));
        let files = Files::new((wal, restored), disk.clone(), disk).map_err(RecoveryError::from)?;
        let served = (machine, NoFront);
        let started = start_engine(options.replica(), files, served, &port, wakeup, shared)?;
        let (log_outlet, log_events) = inbox::silent(LOG_EVENTS_WAITING);
        let log = Box::new(InlineLog::new(LogWork::new(started.log, log_outlet)));
        let io = Io::new(
            registry,
            Box::new(port),
            Resources::default(),
            options.node.request_timeout,
        );
        let main_loop = MainLoop::new(io, (log, log_events), started.replicas, wakeup);
        let workers = Workers::Snapshots(started.snapshot_threads);
        Ok(Server {
            identity,
            handle: started.handle,
            running: Running::start_on(&self.shared, main_loop, workers)?,
        })
    }

    /// Disconnects a node from all others, as if its network were down. Messages in flight are lost, except those
    /// that a server is already processing. Clients of the node can still reach it.
    pub fn cut_off(&self, node: NodeId) {
        self.exchange.cut_off(node);
    }

    /// Reconnects a node after [`Network::cut_off`].
    pub fn reconnect(&self, node: NodeId) {
        self.exchange.reconnect(node);
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.shared.close();
    }
}
