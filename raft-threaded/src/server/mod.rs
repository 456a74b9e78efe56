//! Starting and stopping a server in your own program.

pub mod conformance;
pub(crate) mod network;
mod start;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};

use mio::Registry;
use raft_core::replica::{FormationWait, RequestError, Setting, StateMachine};
use raft_core::wal::{Wal, WalOptions};
use raft_core::{
    Configuration, Identity, Options, PeerList, Rejection, RestoreError, Restored, Span,
    TransferRefusal,
};
use tracing::{info, warn};

use crate::client::Client;
use crate::client::handle::ServerHandle;
use crate::error::peers::PeersError;
use crate::error::{ClientError, StartError, StopError};
use crate::net::client_port::{Acceptor, Endpoint};
use crate::net::listener::listen;
use crate::net::security::{Credentials, Security, check_client_port, check_password};
#[cfg(feature = "tls")]
use crate::net::tls::{Secret, TlsOptions};
use crate::os::clock;
use crate::ports::Ports;
use crate::runtime::front::{Front, NoFront};
use crate::runtime::group::calls::{Call, PeersCall};
use crate::runtime::leadership::{GOODBYE, LeadershipEvents};
use crate::runtime::main_loop::io::Io;
use crate::runtime::main_loop::threads::{self, CallLimits, Threads};
use crate::runtime::main_loop::{LOG_EVENTS_WAITING, MainLoop, StopFlag, TCP_TOKENS, poller};
use crate::runtime::report::recorder::Recorder;
use crate::runtime::resources::Resources;
use crate::server::start::{Files, start_engine, versions};
use crate::status::ServerStatus;
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::recordings::{RecordError, save_recording};
use crate::storage::folder::{identity_of, open, recovery};
use crate::storage::log::writer::{self, LogWork};
use crate::threads::channel::Receiver;
use crate::threads::inbox::{self, Wakeup};
use crate::threads::spawn;
use crate::transport::custom::CustomTransport;
use crate::transport::tcp::Tcp;
use crate::transport::tcp::heartbeat_repeater::Timing;
use crate::transport::{Introduction, Mailbox, PeerTransport, Transport, frame_bytes_max};

const NOBODY_ELSE: RequestError =
    RequestError::Rejected(Rejection::Transfer(TransferRefusal::NobodyElse));
/// Number of unused log files kept for reuse. By default, two segments are written between two snapshots.
const FILES_KEPT: usize = 2;

/// The data folder, addresses and tunables of a server.
///
/// ```no_run
/// use raft_threaded::ServerOptions;
///
/// let options = ServerOptions::new("data/node-1", "127.0.0.1:7101".parse().unwrap());
/// ```
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The data folder, created by [`init`](crate::init) or [`init_joiner`](crate::init_joiner).
    pub data: PathBuf,
    /// The address to listen on for peers. Peers connect to the address in the configuration.
    pub listen: SocketAddr,
    /// The secret that all nodes share, which authenticates peers and encrypts their connections.
    ///
    /// Default: none. Beyond loopback, the start then needs `tls` or `trusts_network`.
    #[cfg(feature = "tls")]
    pub secret: Option<Secret>,
    /// Certificates, which encrypt the client ports. Without a `secret`, they also authenticate
    /// peers and encrypt their connections.
    ///
    /// Default: none.
    #[cfg(feature = "tls")]
    pub tls: Option<TlsOptions>,
    /// Allows plain connections with peers beyond loopback. Every machine that reaches the port, or
    /// takes the address of a peer, can then read and change all data.
    ///
    /// Default: false.
    pub trusts_network: bool,
    /// Tunables of the node; times are in nanoseconds.
    pub node: Options,
    /// Tunables of the log.
    pub log: WalOptions,
}

impl ServerOptions {
    /// Creates options with every tunable at its default.
    #[must_use]
    pub fn new(data: impl Into<PathBuf>, listen: SocketAddr) -> Self {
        Self {
            data: data.into(),
            listen,
            #[cfg(feature = "tls")]
            secret: None,
            #[cfg(feature = "tls")]
            tls: None,
            trusts_network: false,
            node: Options::default(),
            log: WalOptions::default(),
        }
    }

    /// Checks that neither the port for peers nor that of a [front](crate::front) admits strangers.
    /// The start does so too, but this needs no data folder.
    ///
    /// # Errors
    ///
    /// If a port beyond loopback is unprotected and its network is not trusted, or if the password
    /// is the secret.
    pub fn check_ports(&self, clients: &Endpoint) -> Result<(), StartError> {
        let credentials = self.credentials();
        let password = clients.password.as_ref();
        credentials.check_peer_port(self.listen)?;
        check_client_port(clients.address, password, clients.trusts_network)?;
        check_password(password, credentials.secret)
    }

    const fn credentials(&self) -> Credentials<'_> {
        Credentials {
            #[cfg(feature = "tls")]
            tls: self.tls.as_ref(),
            #[cfg(feature = "tls")]
            secret: self.secret.as_ref(),
            ..Credentials::plain(self.trusts_network)
        }
    }
}

/// A running server: a node, its log, its state machine, and the threads that drive them.
///
/// | task | methods |
/// | --- | --- |
/// | start | [`init`](crate::init) or [`init_joiner`](crate::init_joiner) once, then [`Server::start`] |
/// | start over a custom transport | [`Server::start_with_transport`] |
/// | start with a client protocol of your own | [`Server::start_with_front`] |
/// | form a cluster, replace lost disks, change all addresses | [`init_if_empty`](crate::init_if_empty), [`Server::set_peers`], [`Server::waiting_for`] |
/// | send commands and queries, change the members | [`Server::client`]; from other processes: [`Server::serve_clients`] |
/// | act only while leading | [`Server::leadership`] |
/// | change settings while it runs | [`Server::compare_states`], [`Server::keep_events`], [`Server::scale_snapshot_distance`] |
/// | monitor | [`Server::identity`], [`Server::status`] |
/// | investigate a failure | [`Server::record`], [`Server::record_commands`] |
/// | stop | [`Server::shutdown`], [`Server::stopper`], [`Server::wait`], [`Server::is_stopped`] |
///
/// Dropping it shuts it down cleanly, like [`Server::shutdown`].
///
/// [The first page](crate) has an example.
pub struct Server<S: StateMachine> {
    identity: Identity,
    handle: ServerHandle<S>,
    replica: Option<Driver>,
    log: Option<JoinHandle<()>>,
    snapshots: Vec<JoinHandle<()>>,
    pub(crate) ports: Ports,
}

impl<S> Server<S>
where
    S: StateMachine + Send + 'static,
    S::Command: Send,
    S::Query: Send,
    S::Reply: Send,
{
    /// Opens the data folder, recovers the log, and starts the node.
    ///
    /// # Errors
    ///
    /// If the folder is in use or holds no usable log, or if the address is in use. Beyond
    /// loopback, also if the options have no secret, no certificates and no trusted network.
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
        let security = options.credentials().load_for_clients()?;
        Self::start_over(options, machine, NoFront, security, |own, _, wakeup| {
            let post = CustomTransport::open(own, letter_bytes_max, wakeup, connect);
            let post = post.map_err(StartError::system("cannot set up the transport"))?;
            Ok(Box::new(post))
        })
    }

    /// Starts a server that also serves a protocol of your own on its driving thread.
    /// [`front`](crate::front) has an example. The server does not know the front's addresses, so
    /// bind them with [`Endpoint::listen`], which refuses one that would admit strangers.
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
        let has_password = front.password().is_some();
        let security = credentials.load(|| Ok(identity_of(&options.data)?.member.node))?;
        // Listen before opening the log: a start that fails because the port is in use must not consume a boot
        // number.
        let listener = listen(options.listen, "peers")?;
        let frame_bytes_max = frame_bytes_max(&options.node);
        let timing = Timing::of(&options.node);
        let keys = security.clone();
        let peers = listener.local_addr().ok();
        let mut server =
            Self::start_over(options, machine, front, security, |own, registry, _| {
                let listener = (listener, keys);
                let tcp = Tcp::new(own, listener, TCP_TOKENS, frame_bytes_max, registry);
                let mut tcp = tcp.map_err(StartError::system("cannot poll the peer port"))?;
                tcp.take_opaque();
                tcp.repeat_heartbeats(timing);
                Ok(Box::new(tcp))
            })?;
        server.ports.peers = peers;
        if has_password {
            server.ports.warn_of_open_peer_port();
        }
        Ok(server)
    }

    fn start_over<F: Front<S> + 'static>(
        options: ServerOptions,
        machine: S,
        mut front: F,
        security: Security,
        transport: impl FnOnce(
            Introduction,
            &Registry,
            &Arc<Wakeup>,
        ) -> Result<Box<dyn PeerTransport>, StartError>,
    ) -> Result<Self, StartError> {
        options.node.validate().map_err(RestoreError::from)?;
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
            .start(&registry, Acceptor(security.clone()), &waker)
            .map_err(StartError::system("cannot start the front for clients"))?;

        let files = Files::new((wal, restored), disk.clone(), snapshots)
            .map_err(|error| recovery(&options.data, error.into()))?;
        let (log_outlet, log_events) = inbox::inbox(LOG_EVENTS_WAITING, &wakeup);
        let (jobs, jobs_taken) = writer::queue();
        let resources = Resources::watch(
            &disk,
            options.log.segment_bytes,
            None,
            security.clone(),
            front.password().cloned(),
            log_outlet.clone(),
        );
        let served = (machine, front);
        let started = start_engine(options.node, files, served, &*transport, &wakeup, None)?;
        let mut io = Io::new(registry, transport, resources);
        io.recorder = Recorder::start(options.data, identity.member.node);
        let main_loop = MainLoop::new(io, (Box::new(jobs), log_events), started.replicas, &wakeup);
        let work = LogWork::new(started.log, log_outlet);
        let write = move || writer::run(work, &jobs_taken);
        let log =
            spawn("raft-log", write).map_err(StartError::system("cannot start the log thread"))?;
        let stopped = main_loop.stop_flag();
        let (ended, driving) = threads::start(
            main_loop,
            poll,
            wakeup,
            CallLimits::of_server(&options.node),
            disk,
        )
        .map_err(StartError::system("cannot start the replica thread"))?;
        let replica = Driver {
            ended,
            stopped,
            threads: Some(driving),
        };
        Ok(Self {
            identity,
            handle: started.handle,
            replica: Some(replica),
            log: Some(log),
            snapshots: started.snapshot_threads,
            ports: Ports::new(security),
        })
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

    /// Gives the server the list of all nodes. Call it once after each start.
    ///
    /// The listed addresses take precedence until the configuration has them. If the list says so,
    /// empty nodes form a cluster or join it, and a member that has lost its disk is replaced. The
    /// call does not wait for that. The page `forming` in the guide of `raft_core` has the rules.
    ///
    /// ```no_run
    /// use raft_core::{NodeId, PeerList};
    /// use raft_threaded::{Secret, Server, ServerOptions, init_if_empty, parse_nodes};
    /// # use raft_core::replica::Serde;
    /// # mod counter { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/client/counter.rs")); }
    /// # use counter::Counter;
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let nodes = parse_nodes("1=db1:7101,2=db2:7101,3=db3:7101")?;
    /// // An operator has created the folder `counter`, so it is missing unless the volume is mounted.
    /// let data = "/mnt/volume/counter/node-2";
    /// let mut options = ServerOptions::new(data, "0.0.0.0:7101".parse()?);
    /// options.secret = Some(Secret::from_file("secret")?);
    /// init_if_empty(NodeId(2), &options.data)?;
    /// let server = Server::start(options, Counter::default())?;
    /// server.set_peers(PeerList::new(nodes).form_cluster().replace_lost())?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// If the list is invalid or lacks this node, or the server has one already. Addresses that are
    /// only for listening, such as `0.0.0.0:7101`, are invalid.
    pub fn set_peers(&self, peers: PeerList) -> Result<(), PeersError> {
        let begin = |done| PeersCall::Begin(peers, done);
        let requests = self.client().requests;
        requests.formation(begin).wait()??;
        requests.handle.has_peer_list.store(true, Ordering::Relaxed);
        Ok(())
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
    pub fn record(&self, to: &Path) -> Result<(), RecordError> {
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

    /// Records whole commands until the server stops, so that a test can replay the state machine, too. Without this call,
    /// recordings contain the sizes of commands only.
    ///
    /// # Errors
    ///
    /// If the server has stopped.
    pub fn record_commands(&self) -> Result<(), ClientError> {
        self.client().requests.set(Setting::WholeCommands).wait()
    }

    /// Sets the interval at which the members compare their states, if the state machine has a
    /// [canonical image](StateMachine::canonical_image). Each comparison calls [`StateMachine::image`] on each member, at about
    /// the same time.
    ///
    /// Default 10 minutes; the interval of the leader counts. With 0, this server takes no part, and begins no comparison
    /// while it leads.
    ///
    /// # Errors
    ///
    /// If the server has stopped.
    pub fn compare_states(&self, interval: Duration) -> Result<(), ClientError> {
        let setting = Setting::CompareInterval(Span::from(interval));
        self.client().requests.set(setting).wait()
    }

    /// Sets the memory for the latest [events](crate::guide::watching) of the state machine, which decides how far subscribers
    /// may fall behind. Default 64 MiB.
    ///
    /// # Errors
    ///
    /// If the server has stopped.
    pub fn keep_events(&self, bytes_max: usize) -> Result<(), ClientError> {
        let setting = Setting::EventBytes(bytes_max);
        self.client().requests.set(setting).wait()
    }

    /// Lets the log grow to `factor` times the size of the latest snapshot before the next one is
    /// taken, as far as the disk has room. Call it after each start.
    ///
    /// Default 0, with which the whole state is written after each
    /// [`snapshot_log_bytes`](Options::snapshot_log_bytes). The guide on large states
    /// recommends 2.
    ///
    /// # Errors
    ///
    /// If the server has stopped.
    pub fn scale_snapshot_distance(&self, factor: u32) -> Result<(), ClientError> {
        let setting = Setting::SnapshotDistanceFactor(factor);
        self.client().requests.set(setting).wait()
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

    /// Returns a function that stops the server from another thread, for example from a signal handler's, while this
    /// thread waits in [`Server::wait`]. A leader first tries to transfer leadership, so that clients need not wait
    /// for an election.
    pub fn stopper(&self) -> Box<dyn Fn() + Send> {
        let client = self.client();
        let calls = self.handle.calls.clone();
        Box::new(move || {
            let status = client.status();
            if status.is_some_and(|status| status.is_leader() && status.voters.len() > 1) {
                info!("this server is stopping and leads, so it transfers leadership first");
                let mut next = client.requests.retire().wait();
                if matches!(next, Err(ClientError::Request(NOBODY_ELSE))) {
                    // A newly elected leader has not received a message from any follower yet: wait and try again.
                    clock::sleep(GOODBYE);
                    next = client.requests.retire().wait();
                }
                match next {
                    Ok(_) => {
                        info!("transferred leadership");
                        // Keep running while requests that other nodes forwarded to this one are returned to them.
                        clock::sleep(GOODBYE);
                    }
                    Err(error) => info!(%error, "stopping without a leadership transfer"),
                }
            }
            calls.send(Call::Shutdown);
        })
    }

    /// Returns whether the server has stopped on its own; [`Server::wait`] returns the reason.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.replica
            .as_ref()
            .is_none_or(|driver| driver.stopped.is_set())
    }

    /// Shuts down cleanly: acknowledged commands are durable, and the log is closed. If this node leads, the others
    /// hold an election; [`Server::stopper`] transfers leadership first.
    ///
    /// If a call of the state machine is running, this waits for it, but not longer than the request timeout (5 s by
    /// default). Then the call goes on by itself. The servers of a [`Network`](crate::Network) share a thread, which waits as
    /// long as the call lasts.
    ///
    /// # Errors
    ///
    /// [`StopError::MachineHangs`] if such a call did not return in time, or the reason why the server had already
    /// stopped, if it had.
    pub fn shutdown(mut self) -> Result<(), StopError> {
        self.handle.calls.send(Call::Shutdown);
        self.join()
    }

    /// Waits until the server stops.
    ///
    /// # Errors
    ///
    /// The reason why it stopped.
    pub fn wait(mut self) -> Result<(), StopError> {
        self.join()
    }
}

impl<S: StateMachine> fmt::Debug for Server<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

/// The threads that drive the replica, and their result.
struct Driver {
    /// Receives the result when the server has ended.
    ended: Receiver<Result<(), StopError>>,
    stopped: StopFlag,
    /// `None` for a thread shared with other servers.
    threads: Option<Threads>,
}

impl Driver {
    fn join(self) -> Result<(), StopError> {
        let panicked = Err(StopError::Panicked { thread: "replica" });
        let result = self.ended.recv().unwrap_or(panicked);
        if self.threads.is_none_or(Threads::join) {
            return result;
        }
        let hangs = StopError::MachineHangs;
        warn!("{hangs}");
        result.and(Err(hangs))
    }
}

impl<S: StateMachine> Server<S> {
    fn join(&mut self) -> Result<(), StopError> {
        let panicked = |thread| StopError::Panicked { thread };
        if self.replica.is_some() && self.handle.calls.service().would_deadlock() {
            // The threads end by themselves.
            self.replica = None;
            self.log = None;
            self.snapshots.clear();
            self.ports.close();
            return Err(StopError::WouldDeadlock);
        }
        let mut result = self.replica.take().map_or(Ok(()), Driver::join);
        self.ports.close();
        if let Some(log) = self.log.take()
            && log.join().is_err()
        {
            result = Err(panicked("log"));
        }
        for snapshots in self.snapshots.drain(..) {
            if snapshots.join().is_err() {
                result = Err(panicked("snapshot"));
            }
        }
        result
    }
}

impl<S: StateMachine> Drop for Server<S> {
    fn drop(&mut self) {
        self.handle.calls.send(Call::Shutdown);
        // There is no caller to report an error to.
        let _ = self.join();
    }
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
