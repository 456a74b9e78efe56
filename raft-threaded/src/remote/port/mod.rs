//! The client ports of a server, and their counters.

mod answering;
mod connection;
mod event_loop;

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use raft_core::replica::StateMachine;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::event_loop::Port;
use super::options::ClientPort;
use crate::base::inbox::Bell;
use crate::net::stream::Security;
use crate::server::Server;
use crate::types::error::StartError;
use crate::types::status::ServerStatus;

/// Counters of all client ports of a server.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// Whether there has been a port.
    exist: AtomicBool,
    clients: AtomicU64,
    requests: AtomicU64,
    refused: AtomicU64,
    /// The memory in use by clients, and its limit.
    memory: [AtomicU64; 2],
}

impl Counts {
    pub(super) fn connected(&self) {
        self.clients.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn disconnected(&self) {
        self.clients.fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn asked(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    /// Notes the memory of one port, which was `before` in the last call.
    pub(super) fn occupied(&self, before: &mut [u64; 2], now: [u64; 2]) {
        for ((all, before), now) in self.memory.iter().zip(before).zip(now) {
            // Wraps around if there is less than before.
            all.fetch_add(now.wrapping_sub(*before), Ordering::Relaxed);
            *before = now;
        }
    }

    /// Adds the clients of the ports to those that the server counts itself.
    pub(crate) fn added_to(&self, mut status: ServerStatus) -> ServerStatus {
        if self.exist.load(Ordering::Relaxed) {
            status.clients += self.clients.load(Ordering::Relaxed);
            status.commands += self.requests.load(Ordering::Relaxed);
            let refused = self.refused.load(Ordering::Relaxed);
            status.refused_clients = Some(status.refused_clients.unwrap_or(0) + refused);
            let [bytes, limit] = &self.memory;
            for (all, own) in [
                (&mut status.client_memory_bytes, bytes),
                (&mut status.client_memory_limit_bytes, limit),
            ] {
                *all = Some(all.unwrap_or(0) + own.load(Ordering::Relaxed));
            }
        }
        status
    }
}

/// The client ports of a server, which close with it.
#[derive(Default)]
pub(crate) struct Ports {
    security: Security,
    open: Mutex<Vec<Open>>,
}

struct Open {
    stopping: Arc<AtomicBool>,
    bell: Arc<Bell>,
    thread: JoinHandle<()>,
}

impl fmt::Debug for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ports").finish_non_exhaustive()
    }
}

impl Ports {
    pub(crate) fn new(security: Security) -> Self {
        Self {
            security,
            open: Mutex::default(),
        }
    }

    fn open(&self) -> MutexGuard<'_, Vec<Open>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the last answers and closes all ports. The server must have stopped.
    pub(crate) fn close(&self) {
        let open = core::mem::take(&mut *self.open());
        for port in open {
            port.stopping.store(true, Ordering::SeqCst);
            port.bell.wake();
            // A panic was logged, and ended no more than the port.
            let _ = port.thread.join();
        }
    }
}

impl<S> Server<S>
where
    S: StateMachine + Send + 'static,
    S::Command: Send,
    S::Query: Send,
    S::Reply: Send,
{
    /// Opens a port for clients in other processes, and returns the address that it listens on. It closes when the
    /// server stops. Any server of the cluster accepts any request.
    ///
    /// Connections are encrypted if those between the servers are ([`ServerOptions::tls`]). Clients check the
    /// certificate, which must be valid for the host name that they use.
    ///
    /// Clients get replies in the form of [`StateMachine::encode_reply`], which the state machine has to implement.
    /// Queries can have any type that implements the traits of `serde`.
    ///
    /// ```
    /// use raft_core::NodeId;
    /// # use raft_core::replica::{Applied, Serde, StateMachine, decode_reply, encode_reply};
    /// use raft_threaded::{ClientPort, Network, NetworkOptions, RemoteClient, RemoteOptions};
    /// # #[derive(Default)]
    /// # struct Counter(u64);
    /// # impl StateMachine for Counter {
    /// #     type Command = Serde<u64>;
    /// #     type Query = ();
    /// #     type Reply = u64;
    /// #     fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
    /// #         self.0 += entry.command.0;
    /// #         self.0
    /// #     }
    /// #     fn query(&self, (): &()) -> u64 {
    /// #         self.0
    /// #     }
    /// #     fn encode_reply(reply: &u64) -> Option<raft_core::Bytes> {
    /// #         Some(encode_reply(reply))
    /// #     }
    /// #     fn decode_reply(bytes: &raft_core::Bytes) -> Option<u64> {
    /// #         decode_reply(bytes)
    /// #     }
    /// #     type Image = Serde<u64>;
    /// #     fn image(&self) -> Serde<u64> {
    /// #         Serde(self.0)
    /// #     }
    /// #     fn restore(&mut self, image: Serde<u64>) {
    /// #         self.0 = image.0;
    /// #     }
    /// # }
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let disk = Network::init(&[NodeId(1)])?.remove(0);
    /// let server = Network::new()?.start(NetworkOptions::default(), disk, Counter::default())?;
    /// let address = server.serve_clients(ClientPort::new("127.0.0.1:0".parse()?))?;
    ///
    /// // In another process:
    /// let client = RemoteClient::<Counter>::new(RemoteOptions::new([address.to_string()]))?;
    /// assert_eq!(client.propose(&Serde(2))?, 2);
    /// assert_eq!(client.query(&())?, 2);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// [`ServerOptions::tls`]: crate::ServerOptions#structfield.tls
    ///
    /// # Errors
    ///
    /// If the address is in use.
    pub fn serve_clients(&self, port: ClientPort) -> Result<SocketAddr, StartError>
    where
        S::Query: Serialize + DeserializeOwned,
    {
        let ports = self.ports();
        let client = self.client().to_async();
        let counts = client.counts();
        counts.exist.store(true, Ordering::Relaxed);
        let port = Port::open(port, client, ports.security.clone(), counts)?;
        let address = port
            .address()
            .map_err(StartError::system("cannot read an address"))?;
        let stopping = Arc::new(AtomicBool::new(false));
        let (bell, flag) = (Arc::clone(port.bell()), Arc::clone(&stopping));
        let thread = thread::Builder::new()
            .name("raft-clients".to_string())
            .spawn(move || port.run(&flag))
            .map_err(StartError::system(
                "cannot start the thread of the client port",
            ))?;
        ports.open().push(Open {
            stopping,
            bell,
            thread,
        });
        Ok(address)
    }
}
