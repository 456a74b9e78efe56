//! The ports for clients in other processes, as far as a server knows them: their threads and their counters.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use raft_core::remote::Port;

use crate::mutex::lock;
use crate::net::security::Security;
use crate::status::ServerStatus;
use crate::threads::inbox::Wakeup;

/// Counters of all client ports of a server.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// Whether there has been a port.
    pub(crate) exist: AtomicBool,
    clients: AtomicU64,
    requests: AtomicU64,
    refused: Arc<AtomicU64>,
    /// The memory in use by clients, and its limit.
    memory: [AtomicU64; 2],
}

impl Counts {
    /// Creates the counters of a server whose history follows this count of refusals.
    pub(crate) fn sharing(refused: Arc<AtomicU64>) -> Self {
        Self {
            refused,
            ..Self::default()
        }
    }

    pub(crate) fn refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    /// Notes the counters of one port, which were `before` in the last call.
    pub(crate) fn publish(&self, before: &mut [u64; 4], port: &Port) {
        let counters = [
            (&self.clients, port.clients() as u64),
            (&self.requests, port.requests()),
            (&self.memory[0], port.memory_bytes()),
            (&self.memory[1], port.options().memory_bytes_max as u64),
        ];
        for ((all, now), before) in counters.into_iter().zip(before) {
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
            let add = |all: &mut Option<u64>, own: &AtomicU64| {
                *all.get_or_insert(0) += own.load(Ordering::Relaxed)
            };
            let [bytes, limit] = &self.memory;
            add(&mut status.refused_clients, &self.refused);
            add(&mut status.client_memory_bytes, bytes);
            add(&mut status.client_memory_limit_bytes, limit);
        }
        status
    }
}

/// The ports of a server for clients and metrics, which close with it.
#[derive(Default)]
pub(crate) struct Ports {
    pub(crate) security: Security,
    /// The address of the port for peers, unless the server has another transport.
    pub(crate) peers: Option<SocketAddr>,
    open: Mutex<Vec<Open>>,
    is_closed: AtomicBool,
}

/// The thread of a port.
pub(crate) struct Open {
    pub(crate) stopping: Arc<AtomicBool>,
    pub(crate) wakeup: Arc<Wakeup>,
    pub(crate) thread: JoinHandle<()>,
}

impl Ports {
    pub(crate) fn new(security: Security) -> Self {
        Self {
            security,
            peers: None,
            open: Mutex::default(),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Warns if the peer port bypasses the password of clients, as it may on loopback or in a trusted network.
    pub(crate) fn warn_of_open_peer_port(&self) {
        if let Some(address) = self.peers.filter(|_| self.security.accepts_plain_peers()) {
            tracing::warn!(
                %address,
                "the password does not protect the peer port: anybody who reaches it can read and change all data; \
                 give all nodes the same secret"
            );
        }
    }

    pub(crate) fn add(&self, port: Open) {
        lock(&self.open).push(port);
        // The server may have stopped before the port was opened.
        if self.is_closed.load(Ordering::SeqCst) {
            self.close();
        }
    }

    /// Sends the last answers and closes all ports. The server must have stopped.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        let open = core::mem::take(&mut *lock(&self.open));
        for port in open {
            port.stopping.store(true, Ordering::SeqCst);
            port.wakeup.wake();
            // A panic was logged, and ended no more than the port.
            let _ = port.thread.join();
        }
    }
}

/// A start that fails leaves no port open.
impl Drop for Ports {
    fn drop(&mut self) {
        self.close();
    }
}
