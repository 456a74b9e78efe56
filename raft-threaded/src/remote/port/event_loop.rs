//! The thread of a client port: gives the sans-IO [`Port`] its sockets and its time.
//!
//! `start` and `announce` run on the caller's thread, and all else on `raft-clients`. `Port` parses, limits and buffers, and does
//! no I/O. A link or a peer is the connection of one client, not of a Raft peer. Work is a request for a replica, and an order is a
//! request of an administrator. A roster is the list of a cluster's members with their client ports.
//!
//! Invariant: the thread that drives the server only passes results on; encoding and sockets cost it no time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::{Receiver, Sender, unbounded};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll};
use raft_core::remote::{Backend, LinkId, Port, PortInput, PortOutput, Response, WorkId};
use raft_core::replica::StateMachine;
use raft_core::{GroupId, NodeId, Span, Time};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::warn;

use super::backend::{Owner, Replicas};
use super::jobs::Jobs;
use crate::client::futures::AsyncClient;
use crate::error::StartError;
use crate::log_limit::LogLimit;
use crate::net::Acceptor;
use crate::net::listener::{Listener, listen};
use crate::net::security::{check_client_port, check_password};
use crate::net::socket_options::limit_unsent;
use crate::os::{clock, descriptors};
use crate::ports::{Counts, Open, Ports};
use crate::remote::options::ClientPort;
use crate::remote::socket::{LISTENER, READ_BYTES, Socket, WAKER, links_of};
use crate::remote::waiting::{EVENTS_MAX, wait};
use crate::runtime::group::SendMachine;
use crate::runtime::hosted::addresses::HostNews;
use crate::threads::inbox::Wakeup;
use crate::threads::{channel, spawn};

/// Pause after `accept` failed, usually because there are too many open files.
const PAUSE: Span = Span::from_millis(200);
/// The unsent output that the kernel takes. It would take megabytes, which the replies of other groups cannot pass.
const UNSENT_BYTES: u32 = 128 << 10;

/// The most connections that a turn accepts on the reserve of descriptors. Only its drain closes
/// older ones.
const ON_RESERVE_PER_TURN: usize = 4;

/// The drains in one turn of the loop. Writes and refusals are inputs of the port, whose drain would otherwise cost another poll.
const DRAINS: usize = 2;

/// Work that has ended.
pub(super) struct Done {
    pub(super) id: WorkId,
    /// Returns its encoded response.
    pub(super) encode: Box<dyn FnOnce() -> Response + Send>,
}

/// The connection of one client.
pub(super) struct Peer {
    socket: Socket,
    pub(super) from: SocketAddr,
    /// Whether TLS has failed, usually in the handshake, so that only an unencrypted refusal can follow.
    has_tls_failed: bool,
}

/// The state of the thread of a port.
pub(super) struct Driver<S: StateMachine> {
    port: Port,
    /// The passwords and the way to the replicas, which another thread owns.
    pub(super) replicas: Replicas<S>,
    acceptor: Acceptor,
    poll: Poll,
    listener: Listener,
    /// When to accept connections next; `None` while none is waiting.
    accept_at: Option<Time>,
    pub(super) peers: BTreeMap<LinkId, Peer>,
    /// The sockets that may have input.
    ready: BTreeSet<LinkId>,
    results: Receiver<Done>,
    pub(super) to_results: Sender<Done>,
    /// The replicas whose roster or events have changed. `None` is the replica of a server.
    changes: Receiver<Option<GroupId>>,
    /// On a host: each change of the ports of all hosts, or of its links.
    hosts: channel::Receiver<HostNews>,
    /// The number of other hosts; 0 on a server, whose few peers the reserve of descriptors covers.
    /// It is `None` until a host has told it, and no client is accepted until then.
    other_hosts: Option<usize>,
    /// On a host: the jobs of administrators.
    pub(super) jobs: Jobs,
    /// A client whose server has to be woken for requests. One wake-up serves all replicas of a host.
    pub(super) to_wake: Option<AsyncClient<S>>,
    warnings: LogLimit,
    pub(super) counts: Arc<Counts>,
    now: Time,
}

impl<S: SendMachine<Query: Serialize + DeserializeOwned>> Driver<S> {
    /// Opens a port, starts its thread, and returns its address. The port closes with `ports`.
    pub(super) fn start(
        options: ClientPort,
        node: NodeId,
        owner: Owner<S>,
        counts: Arc<Counts>,
        ports: &Ports,
    ) -> Result<SocketAddr, StartError> {
        let password = options.password.as_ref();
        check_client_port(options.listen, password, options.trusts_network)?;
        check_password(password, ports.security.secret())?;
        check_password(options.admin_password.as_ref(), ports.security.secret())?;
        if options.password.is_some() || options.admin_password.is_some() {
            ports.warn_of_open_peer_port();
        }
        counts.exist.store(true, Ordering::Relaxed);
        if let Err(why) = options.check() {
            let error = io::Error::new(ErrorKind::InvalidInput, why);
            return Err(StartError::system("cannot open the client port")(error));
        }

        let mut listener = listen(options.listen, "clients")?;
        let system = StartError::system("cannot poll the client port");
        let poll = Poll::new().map_err(system)?;
        let wakeup = Wakeup::new(poll.registry(), WAKER).map_err(system)?;
        poll.registry()
            .register(&mut *listener, LISTENER, Interest::READABLE)
            .map_err(system)?;
        let address = listener.local_addr().map_err(system)?;

        warn_of_low_limit(options.clients_max);
        let mut limits = options.limits(node);
        if let Owner::Host(host) = &owner {
            limits.host_cluster = Some(host.cluster());
        }
        let (to_results, results) = unbounded();
        let (to_changes, changes) = unbounded();
        let mut replicas = Replicas {
            options,
            owner,
            followed: BTreeMap::new(),
            changes: to_changes,
            wakeup: Arc::clone(&wakeup),
        };
        let system = StartError::system("cannot start the threads of the client port");
        let (to_hosts, hosts) = channel::unbounded();
        Self::announce(&mut replicas, address, to_hosts).map_err(system)?;

        let driver = Self {
            other_hosts: limits.host_cluster.is_none().then_some(0),
            port: Port::new(limits),
            replicas,
            acceptor: Acceptor(ports.security.clone()),
            poll,
            listener,
            accept_at: Some(Time(0)),
            peers: BTreeMap::new(),
            ready: BTreeSet::new(),
            results,
            to_results,
            changes,
            hosts,
            jobs: Jobs::default(),
            to_wake: None,
            warnings: LogLimit::default(),
            counts,
            now: clock::now(),
        };
        let stopping = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&stopping);
        let thread = spawn("raft-clients", move || driver.run(&flag)).map_err(system)?;
        ports.add(Open {
            stopping,
            wakeup,
            thread,
        });
        Ok(address)
    }

    /// Tells the owner the address of a new port, so that the members can name it to clients. A server's roster is followed from now
    /// on, and a host sends each new list of the ports of all hosts to `to_hosts`.
    fn announce(
        replicas: &mut Replicas<S>,
        address: SocketAddr,
        to_hosts: channel::Sender<HostNews>,
    ) -> io::Result<()> {
        let advertised = replicas.options.advertised(address);
        match &replicas.owner {
            Owner::Server(client) => {
                client.advertise(advertised);
                // `roster` subscribes, too, but its error would not name the cause.
                let _subscription = client.subscribe()?;
                // The first client already needs the roster. This call keeps a subscription to it.
                let _ = replicas.roster(None);
            }
            Owner::Host(host) => {
                let wakeup = Arc::clone(&replicas.wakeup);
                let listener = move |list| {
                    // The port may be closed.
                    let _ = to_hosts.send(list);
                    wakeup.notify();
                };
                host.advertise(advertised, Box::new(listener));
            }
        }
        Ok(())
    }

    /// Serves clients until `stopping` is set, which happens after the server has completed all requests.
    fn run(mut self, stopping: &AtomicBool) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut buffer = vec![0; READ_BYTES];
        let mut outputs = Vec::new();
        let mut published = Default::default();
        loop {
            self.replicas.wakeup.clear();
            // The flag is read before the inputs, so that the last turn has the results of all requests.
            let is_last = stopping.load(Ordering::SeqCst);
            self.now = clock::now();
            self.take_inputs(&events, &mut buffer);
            for _ in 0..DRAINS {
                self.port.drain(&mut self.replicas, &mut outputs);
                self.counts.publish(&mut published, &self.port);
                for output in outputs.drain(..) {
                    self.carry_out(output);
                }
                if let Some(client) = self.to_wake.take() {
                    client.notify();
                }
            }
            if is_last {
                return;
            }
            let due = self.next_deadline();
            wait(&mut self.poll, &mut events, &self.replicas.wakeup, due);
        }
    }

    /// Returns when the next turn has to begin even without an event. That is now if a socket may have more input.
    fn next_deadline(&self) -> Option<Time> {
        let read_at = (!self.ready.is_empty()).then_some(self.now);
        let accept_at = self.other_hosts.and(self.accept_at);
        let deadlines = [self.port.next_deadline(), accept_at, read_at];
        deadlines.into_iter().flatten().min()
    }

    /// Gives the port all that has happened since the last turn: new connections, bytes, results and changes of replicas.
    fn take_inputs(&mut self, events: &Events, buffer: &mut [u8]) {
        self.port.handle(self.now, PortInput::Tick);
        for event in events {
            if event.token() == LISTENER {
                self.accept_at = Some(Time(0));
                continue;
            }
            for link in links_of(event, &self.peers) {
                if let Some(peer) = self.peers.get_mut(&link) {
                    peer.socket.on_ready(event);
                    self.ready.insert(link);
                }
            }
        }
        // Each list replaces the earlier ones.
        if let Some(HostNews {
            ports,
            connectivity,
        }) = self.hosts.try_iter().last()
        {
            self.port.set_hosts(&ports);
            self.port.set_connectivity(&connectivity);
            self.other_hosts = Some(connectivity.reached + connectivity.unreached.len());
        }
        self.accept();
        for link in core::mem::take(&mut self.ready) {
            self.read(link, buffer);
        }
        for Done { id, encode } in self.results.try_iter() {
            self.port.handle(self.now, PortInput::Done(id, encode()));
        }
        for group in self.changes.try_iter() {
            self.port.handle(self.now, PortInput::Changed(group));
        }
    }

    /// Carries out one output of the port.
    fn carry_out(&mut self, output: PortOutput) {
        match output {
            PortOutput::Write(link) => self.write(link),
            PortOutput::Read(link) => {
                self.ready.insert(link);
            }
            PortOutput::Finish(link) => {
                if let Some(peer) = self.peers.get_mut(&link) {
                    peer.socket.is_finishing = true;
                }
                // The socket has taken all of a refusal, so the port has no output. The write closes the sending side, once TLS
                // has sent all that it holds. Reading goes on.
                self.write(link);
            }
            PortOutput::Close(link) => self.close(link),
            PortOutput::Work(work) => {
                let id = work.id();
                // `Err` is a response that is ready at once, and need not be a failure. Others arrive through `results`.
                if let Err(response) = self.pass_on(work) {
                    self.port.handle(self.now, PortInput::Done(id, response));
                }
            }
            PortOutput::Refused(link, why) => {
                self.counts.refused();
                self.warn(link, &format!("refused a client: {why}"));
                // After a failed handshake, the refusal is written at once, and that closes the connection.
                if let Some(peer) = self.peers.get(&link)
                    && peer.has_tls_failed
                {
                    self.write(link);
                }
            }
            PortOutput::OrderRefused(link, why) => {
                self.counts.refused();
                if let Some(from) = self.may_warn(link, &why) {
                    warn!("refused an order: {why} client={from}");
                }
            }
            PortOutput::UnusedPassword(link) => {
                self.warn(link, "a client sent a password, but this port admits everybody: set `ClientPort::password`");
            }
            _ => {}
        }
    }

    /// Logs a warning about a client, unless the log has had enough of it.
    fn warn(&mut self, link: LinkId, text: &str) {
        if let Some(from) = self.may_warn(link, text) {
            warn!(client = %from, "{text}");
        }
    }

    /// Returns the address of a client, unless the log has had enough of this warning.
    fn may_warn(&mut self, link: LinkId, text: &str) -> Option<SocketAddr> {
        let from = self.peers.get(&link)?.from;
        self.warnings
            .allows(Some(from.ip()), text.to_string(), self.now)
            .then_some(from)
    }

    /// Accepts all waiting connections, unless the pause after an error lasts.
    fn accept(&mut self) {
        let Some(peers) = self.other_hosts else {
            return;
        };
        let mut on_reserve = 0;
        while self.accept_at.is_some_and(|at| at <= self.now) && on_reserve < ON_RESERVE_PER_TURN {
            match self.listener.accept() {
                Ok(Some((socket, from))) => {
                    let link = if descriptors::is_reserved(&socket, peers) {
                        on_reserve += 1;
                        self.port.accept_on_reserve(self.now)
                    } else {
                        self.port.accept(self.now)
                    };
                    if let Err(error) = self.set_up(link, socket, from) {
                        warn!(client = %from, %error, "cannot set up a client connection");
                        self.close(link);
                    }
                }
                Ok(None) => self.accept_at = None,
                // This concerns only one connection, which its client has given up.
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if self.warnings.allows(None, error.to_string(), self.now) {
                        warn!(%error, "cannot accept a client; trying again");
                    }
                    self.accept_at = Some(self.now + PAUSE);
                }
            }
        }
    }

    /// Sets the options of a new connection, prepares its TLS handshake if the port encrypts, and registers it with the poller.
    fn set_up(&mut self, link: LinkId, socket: TcpStream, from: SocketAddr) -> io::Result<()> {
        // The connection also works without the limit.
        let _ = limit_unsent(&socket, UNSENT_BYTES);
        let stream = self.acceptor.accept(socket)?;
        let peer = Peer {
            socket: Socket::new(stream, self.poll.registry(), link)?,
            from,
            has_tls_failed: false,
        };
        self.peers.insert(link, peer);
        self.ready.insert(link);
        Ok(())
    }

    /// Reads once, as much as the port allows. Then goes on with any write for which the socket had no room: each event of a socket
    /// leads here, also one that only reports room.
    fn read(&mut self, link: LinkId, buffer: &mut [u8]) {
        let Some(peer) = self.peers.get_mut(&link) else {
            return;
        };
        let allowed = self.port.readable(link).min(READ_BYTES);
        match peer.socket.read(&mut buffer[..allowed]) {
            // Nothing has arrived, or the port allows no input now. An event or `PortOutput::Read` makes the link ready again.
            Ok(None) => {}
            Ok(Some(count @ 1..)) => {
                self.port
                    .handle(self.now, PortInput::Received(link, &buffer[..count]));
                // More input may wait. It is read in the next turn, so that other connections get theirs.
                self.ready.insert(link);
            }
            // TLS has failed. The refusal is sent without encryption, so it must not go with any other output.
            Err(error)
                if error.kind() == ErrorKind::InvalidData && self.port.unsent(link).is_empty() =>
            {
                peer.has_tls_failed = true;
                let why = error.to_string();
                self.port.handle(self.now, PortInput::TlsFailed(link, &why));
                return;
            }
            Ok(Some(0)) | Err(_) => return self.close(link),
        }
        self.write(link);
    }

    /// Writes as much of a connection's output as its socket takes, and tells the port how much that was. Closes the connection
    /// after an error, or after a failure of TLS.
    ///
    /// It is called when the port has new output, and after each read. It has work even without output: `Socket::write` also sends
    /// the bytes that TLS still holds, and then closes the sending side if `PortOutput::Finish` has asked for that.
    fn write(&mut self, link: LinkId) {
        let Some(peer) = self.peers.get_mut(&link) else {
            return;
        };
        if peer.has_tls_failed {
            // `read` has reported the failure, upon which the port has put its refusal into `unsent`. It gets one attempt, without
            // encryption. A client without TLS can read it; others have received an alert.
            peer.socket.write_plain(self.port.unsent(link));
            return self.close(link);
        }
        match peer.socket.write(self.port.unsent(link)) {
            // There was no output, or the socket is full; the connection has not ended. The port keeps any output. Once the socket
            // has room, its event leads to `read`, which calls this again.
            Ok(0) => {}
            Ok(count) => self.port.handle(self.now, PortInput::Written(link, count)),
            Err(_) => self.close(link),
        }
    }

    /// Removes a connection from the port and from the poller, and closes its socket.
    fn close(&mut self, link: LinkId) {
        self.port.handle(self.now, PortInput::Closed(link));
        if let Some(peer) = self.peers.remove(&link) {
            peer.socket.close(self.poll.registry());
        }
    }
}

/// Tells the operator if the limit of open files allows fewer clients than the options do.
fn warn_of_low_limit(clients_max: usize) {
    if descriptors::unreserved(0) < clients_max as u64 {
        warn!(
            clients_max,
            open_files = descriptors::limit(),
            "the limit of open files allows fewer clients than `clients_max`; raise it (`ulimit -n`, or LimitNOFILE= of systemd)"
        );
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
