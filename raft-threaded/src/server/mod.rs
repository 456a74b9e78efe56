//! Starting and stopping a server in your own program.

pub mod conformance;
#[cfg(feature = "metrics")]
mod metrics;
pub(crate) mod network;
pub(crate) mod options;
mod start;

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::{fmt, io};

use mio::Registry;
use raft_core::replica::{FormationWait, StateMachine};
use raft_core::wal::Wal;
use raft_core::{Configuration, Identity, PeerList, RestoreError, Restored};
use tracing::warn;

use self::options::ServerOptions;
use crate::address::{InvalidAddress, check_not_for_listening, parse_member_address};
use crate::client::Client;
use crate::client::handle::ServerHandle;
use crate::client::pending::Pending;
use crate::error::storage::StorageError;
use crate::error::{ClientError, StartError, StopError};
use crate::net::client_port::Acceptor;
use crate::net::listener::listen;
use crate::net::security::check_password;
use crate::os::clock;
use crate::ports::Ports;
use crate::running::{Parts, Running, Workers};
use crate::runtime::front::{Front, NoFront};
use crate::runtime::group::calls::PeersCall;
use crate::runtime::leadership::LeadershipEvents;
use crate::runtime::main_loop::io::Io;
use crate::runtime::main_loop::threads::CallLimits;
use crate::runtime::main_loop::{LOG_EVENTS_WAITING, TCP_TOKENS, poller};
use crate::runtime::report::recorder::Recorder;
use crate::runtime::resources::Resources;
use crate::server::start::{Files, start_engine, versions};
use crate::status::ServerStatus;
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::recordings::save_recording;
use crate::storage::folder::{identity_of, init_if_empty, open, recovery};
use crate::storage::log::writer::{self, LogWork};
use crate::threads::inbox::{self, Wakeup};
use crate::transport::custom::CustomTransport;
use crate::transport::tcp::Tcp;
use crate::transport::tcp::heartbeat_repeater::Timing;
use crate::transport::{Introduction, Mailbox, PeerTransport, Transport, frame_bytes_max};

/// Number of unused log files kept for reuse. By default, two segments are written between two snapshots.
const FILES_KEPT: usize = 2;

/// A running server: a node, its log, its state machine, and the threads that drive them.
///
/// | task | methods |
/// | --- | --- |
/// | start | [`Server::start`], with [`ServerOptions::with_peers`] or a later [`Server::set_peers`] |
/// | start over a custom transport | [`Server::start_with_transport`] |
/// | start with a client protocol of your own | [`Server::start_with_front`] |
/// | send commands and queries, change the members | [`Server::client`]; from other processes: [`Server::serve_clients`] |
/// | act only while leading | [`Server::leadership`] |
/// | monitor | [`Server::identity`], [`Server::status`], [`Server::waiting_for`] |
#[cfg_attr(
    feature = "metrics",
    doc = "| export metrics | [`ServerOptions::metrics`], [`Server::register_metrics`] |"
)]
/// | investigate a failure | [`Server::record`] |
/// | stop | [`Server::shutdown`], [`Server::stop`], [`Server::stopper`] |
/// | learn of its end | [`Server::wait`], [`Server::stopped`], [`Server::is_stopped`] |
///
/// Threads can share it. Dropping it closes the log at once: nothing acknowledged is lost, but
/// requests in progress end with [`ClientError::Stopped`], and the others may need an election.
///
/// [The first page](crate) has an example.
pub struct Server<S: StateMachine> {
    /// Dropped first, while the handle keeps a shared thread alive.
    pub(crate) running: Running,
    identity: Identity,
    handle: ServerHandle<S>,
}

impl<S> Server<S>
where
    S: StateMachine + Send + 'static,
    S::Command: Send,
    S::Query: Send,
    S::Reply: Send,
{
    /// Opens the data folder, recovers the log, and starts the node. With
    /// [`ServerOptions::with_peers`], the node then forms its cluster, joins it, or takes the place of
    /// its lost disk. The call does not wait for that, but the requests of a [`Client`] do.
    ///
    /// # Errors
    ///
    /// If the folder is in use or holds no usable log, if an address is in use, or if an option is invalid.
    /// Beyond loopback, also if the options have no secret, no certificates and no trusted network.
    pub fn start(options: ServerOptions, machine: S) -> Result<Self, StartError> {
        Self::start_with_front(options, machine, NoFront)
    }

    /// Starts a server over a custom transport, for example HTTP. `connect` receives the mailbox
    /// for incoming messages and returns the transport for outgoing ones. [`ServerOptions::listen`]
    /// is ignored, and the addresses of the nodes can have any form that the transport understands.
    /// The transport has to encrypt messages and authenticate peers: certificates apply only to
    /// client ports, and a secret is refused.
    ///
    /// `examples/http.rs` is a complete transport.
    ///
    /// # Errors
    ///
    /// As [`Server::start`], or the error that `connect` returned.
    pub fn start_with_transport<T: Transport + 'static>(
        options: ServerOptions,
        machine: S,
        connect: impl FnOnce(Mailbox) -> io::Result<T>,
    ) -> Result<Self, StartError> {
        let letter_bytes_max = frame_bytes_max(&options.node);
        let ports = Ports::new(options.credentials().load_for_clients()?);
        prepare(&options, check_not_for_listening)?;
        Self::start_over(options, machine, NoFront, ports, |own, _, wakeup| {
            let post = CustomTransport::open(own, letter_bytes_max, wakeup, connect);
            let post = post.map_err(StartError::system("cannot set up the transport"))?;
            Ok(Box::new(post))
        })
    }

    /// Starts a server that also serves a protocol of your own on its driving thread.
    /// [`front`](crate::front) has an example. The server does not know the front's addresses, so
    /// bind them with [`Endpoint::listen`](crate::net::Endpoint::listen), which refuses one that
    /// would admit strangers.
    ///
    /// # Errors
    ///
    /// As [`Server::start`], if the password of the front is the secret, or if [`Front::start`] fails.
    pub fn start_with_front<F: Front<S> + 'static>(
        options: ServerOptions,
        machine: S,
        front: F,
    ) -> Result<Self, StartError> {
        let credentials = options.credentials();
        credentials.check_peer_port(options.listen)?;
        check_password(front.password(), credentials.secret)?;
        let own_id = || match options.id {
            Some(id) => Ok(id),
            None => Ok(identity_of(&options.data)?.member.node),
        };
        let security = credentials.load(own_id)?;
        // Listen before opening the log: a start that fails because the port is in use must not consume a boot
        // number.
        let listener = listen(options.listen, "peers")?;
        prepare(&options, |text| parse_member_address(text).map(drop))?;
        let mut ports = Ports::new(security.clone());
        ports.peers = listener.local_addr().ok();
        if front.password().is_some() {
            ports.warn_of_open_peer_port();
        }
        let frame_bytes_max = frame_bytes_max(&options.node);
        let timing = Timing::of(&options.node);
        Self::start_over(options, machine, front, ports, |own, registry, _| {
            let listener = (listener, security);
            let tcp = Tcp::new(own, listener, TCP_TOKENS, frame_bytes_max, registry);
            let mut tcp = tcp.map_err(StartError::system("cannot poll the peer port"))?;
            tcp.take_opaque();
            tcp.repeat_heartbeats(timing);
            Ok(Box::new(tcp))
        })
    }

    fn start_over<F: Front<S> + 'static>(
        options: ServerOptions,
        machine: S,
        mut front: F,
        ports: Ports,
        transport: impl FnOnce(
            Introduction,
            &Registry,
            &Arc<Wakeup>,
        ) -> Result<Box<dyn PeerTransport>, StartError>,
    ) -> Result<Self, StartError> {
        let monitored = Arc::new(OnceLock::new());
        #[cfg(feature = "metrics")]
        if let Some(address) = options.metrics {
            metrics::open_port(&ports, address, &monitored)?;
        }
        let disk = open(&options.data)?;
        let snapshots = disk.in_steps();
        let direct = disk.direct();
        FileDisk::log_sync_method();
        let (mut wal, restored) =
            Wal::recover(direct, options.log).map_err(|error| recovery(&options.data, error))?;
        wal.keep_files(FILES_KEPT);
        let identity = restored.identity;

        let (poll, registry, wakeup) = poller()?;
        let own = Introduction {
            identity,
            boot: restored.boot,
            versions: versions(&machine)?,
        };
        let mut transport = transport(own, &registry, &wakeup)?;
        let members = latest(&restored);
        warn_of_addresses(&members, &*transport);
        transport.set_members(&members, clock::now());
        let waker = Waker::from(Arc::clone(&wakeup));
        front
            .start(&registry, Acceptor(ports.security.clone()), &waker)
            .map_err(StartError::system("cannot start the front for clients"))?;

        let files = Files::new((wal, restored), disk.clone(), snapshots)
            .map_err(|error| recovery(&options.data, error.into()))?;
        let (log_outlet, log_events) = inbox::inbox(LOG_EVENTS_WAITING, &wakeup);
        let resources = Resources::watch(
            &disk,
            options.log.segment_bytes,
            None,
            ports.security.clone(),
            front.password().cloned(),
            log_outlet.clone(),
        );
        let served = (machine, front);
        let started = start_engine(options.replica(), files, served, &*transport, &wakeup, None)?;
        let mut io = Io::new(registry, transport, resources, options.node.request_timeout);
        io.recorder = Recorder::start(options.data, identity.member.node);
        let parts = Parts {
            io,
            replicas: started.replicas,
            log_events,
            poll,
            wakeup,
            limits: CallLimits::of_server(&options.node),
            disk,
            workers: Workers::Snapshots(started.snapshot_threads),
        };
        let log = LogWork::new(started.log, log_outlet);
        let server = Self {
            identity,
            handle: started.handle,
            running: Running::start(parts, ports, move |jobs| writer::run(log, jobs))?,
        };
        if let Some(peers) = options.peers {
            server.set_peers(peers).map_err(StartError::Peers)?;
        }
        monitored.get_or_init(|| server.client());
        Ok(server)
    }

    /// Returns the identity stored in the data folder.
    #[must_use]
    pub const fn identity(&self) -> Identity {
        self.identity
    }

    /// Returns a handle for calls from this process. Clones are cheap and can be sent to any thread.
    #[must_use]
    pub fn client(&self) -> Client<S> {
        Client::new(self.handle.clone())
    }

    /// Returns the status of the server, or `None` once it has stopped.
    #[must_use]
    pub fn status(&self) -> Option<ServerStatus> {
        self.client().status()
    }

    /// Gives the server the list of all nodes, if that was not known for [`ServerOptions::peers`].
    ///
    /// The listed addresses take precedence until the configuration has them. If the list says so,
    /// empty nodes form a cluster or join it, and a member that has lost its disk is replaced. The
    /// call does not wait for that. The page `forming` in the guide of `raft_core` has the rules.
    ///
    /// # Errors
    ///
    /// If the list is invalid or lacks this node, or the server has one already. Addresses that are
    /// only for listening, such as `0.0.0.0:7101`, are invalid.
    pub fn set_peers(&self, peers: PeerList) -> Result<(), ClientError> {
        let begin = |done| PeersCall::Begin(peers, done);
        self.client().requests.formation(begin).wait()?
    }

    /// Returns what this node waits for, if it has a [list of peers](Server::set_peers) and no
    /// cluster yet. The status has it too, and the log gets each new reason.
    #[must_use]
    pub fn waiting_for(&self) -> Option<FormationWait> {
        self.status()?.node.waiting_for
    }

    /// Saves the latest calls of the node to a new file for `raft-sim incident`, with its history and the recordings in its data
    /// folder.
    ///
    /// Every server records itself in 32 MiB of memory. [`raft_core::record`] says what a recording contains, and how to
    /// replay it.
    ///
    /// # Errors
    ///
    /// If the server has stopped, or the file exists or cannot be written.
    pub fn record(&self, to: &Path) -> Result<(), StorageError> {
        let requests = self.client().requests;
        let mut pieces = requests.record(None).wait()?;
        for number in 0.. {
            match requests.record(Some(number)).wait() {
                Ok(more) if !more.is_empty() => pieces.extend(more),
                // The recording is of use even if the disk is too slow for the history.
                Ok(_) | Err(ClientError::Overloaded) => break,
                Err(error) => return Err(error.into()),
            }
        }
        save_recording(to, &pieces)
    }

    /// Reports changes of role, term and leader, to act only while this node leads. Each call creates a receiver of its
    /// own, which can be slow without delaying the node.
    ///
    /// A thread or task that runs a job on exactly one node:
    ///
    /// ```
    /// # use raft_core::replica::StateMachine;
    /// # use raft_threaded::Server;
    /// # fn run<S>(server: &Server<S>, step: impl Fn(u64))
    /// # where
    /// #     S: StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static,
    /// # {
    /// let mut events = server.leadership();
    /// while let Some(leadership) = events.wait() {
    ///     let Some(token) = leadership.token else { continue };
    ///     while events.token() == Some(token) {
    ///         step(token.0);
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// [The guide](crate::guide::embedding) says what a token guarantees.
    #[must_use]
    pub fn leadership(&self) -> LeadershipEvents {
        self.client().requests.leadership()
    }

    /// Stops the server as planned, and waits for that. A leader first transfers leadership, so that
    /// clients need not wait for an election. Then new requests get [`ClientError::Closed`], the
    /// accepted ones are finished, and the log is closed.
    ///
    /// The transfer, the requests and a running call of the state machine each get the request timeout
    /// (5 s by default). Such a call then goes on by itself. The servers of a
    /// [`Network`](crate::Network) share a thread, which waits as long as the call lasts.
    ///
    /// # Errors
    ///
    /// [`StopError::MachineHangs`] if such a call did not return in time, or the reason why the server had already
    /// stopped, if it had.
    pub fn shutdown(&self) -> Result<(), StopError> {
        self.stop().wait()
    }

    /// Begins the same stop as [`Server::shutdown`], and returns its result as a future.
    pub fn stop(&self) -> Pending<(), StopError> {
        self.running.stop()
    }

    /// Returns a function that calls [`Server::shutdown`], for a thread that cannot borrow the
    /// server, such as a signal handler's. [`Server::wait`] returns the result.
    pub fn stopper(&self) -> Box<dyn Fn() + Send> {
        self.running.stopper(None)
    }

    /// Returns whether the server has stopped; [`Server::wait`] returns the reason.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.running.is_stopped()
    }

    /// Waits until the server stops.
    ///
    /// # Errors
    ///
    /// The reason why it stopped.
    pub fn wait(&self) -> Result<(), StopError> {
        self.stopped().wait()
    }

    /// Returns the result of [`Server::wait`] as a future.
    pub fn stopped(&self) -> Pending<(), StopError> {
        self.running.stopped()
    }
}

impl<S: StateMachine> fmt::Debug for Server<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

/// Checks the options, and then creates the data folder if they say so.
fn prepare(
    options: &ServerOptions,
    check_address: fn(&str) -> Result<(), InvalidAddress>,
) -> Result<(), StartError> {
    options.node.validate().map_err(RestoreError::from)?;
    let Some(id) = options.id else {
        return Ok(());
    };
    if let Some(peers) = &options.peers {
        let checked = peers.check(id);
        checked.map_err(|error| StartError::Peers(error.into()))?;
        for address in peers.clone().addresses_mut() {
            let invalid = |error| StartError::Peers(ClientError::address(address, error));
            check_address(address).map_err(invalid)?;
        }
    }
    init_if_empty(id, &options.data).map(drop)
}

/// Logs the invalid addresses of members. Peers still try them as they are stored.
fn warn_of_addresses(members: &Configuration, transport: &dyn PeerTransport) {
    for (member, address) in members.addresses.iter() {
        if let Err(error) = transport.parse_address(address) {
            let node = member.node;
            warn!("peers may not reach node {node} at '{address}': {error}");
        }
    }
}

/// Returns the latest configuration in the recovered log, committed or not.
fn latest(restored: &Restored) -> Arc<Configuration> {
    match restored.configurations.last() {
        Some((_, newest)) => newest.clone(),
        None => restored.configuration.clone(),
    }
}
