//! Raft on operating-system threads: a TCP transport and a write-ahead log in files, without an async runtime.
//!
//! A [`Server`] is one node of a cluster and runs your state machine; [`guide::service`] starts three of them.
//! A [`Host`] runs many groups in one process. [`guide::choosing`] compares them with the types of [`raft_core`], and
//! lists the client handles.
//!
//! ```
//! use raft_threaded::raft_core::NodeId;
//! use raft_threaded::raft_core::replica::{Applied, Simple, SimpleMachine};
//! use raft_threaded::{Server, ServerOptions, parse_nodes};
//!
//! struct Counter(u64);
//!
//! impl SimpleMachine for Counter {
//!     type Command = u64;
//!     type Query = ();
//!     type Reply = u64;
//!     type Image = u64;
//!
//!     fn apply(&mut self, entry: Applied<u64>) -> u64 {
//!         self.0 += entry.command;
//!         self.0
//!     }
//!
//!     fn query(&self, (): &()) -> u64 {
//!         self.0
//!     }
//!
//!     fn image(&self) -> u64 {
//!         self.0
//!     }
//!
//!     fn restore(&mut self, image: u64) {
//!         self.0 = image;
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! let peers = parse_nodes("1=127.0.0.1:7412")?;
//! let options = ServerOptions::with_peers(NodeId(1), folder.path(), peers);
//! let server = Server::start(options, Simple(Counter(0)))?;
//! // Repeated until the cluster has formed, and applied once.
//! assert_eq!(server.client().propose(2)?, 2);
//! assert_eq!(server.client().query(())?, 2);
//! server.shutdown()?;
//! # Ok(())
//! # }
//! ```
//!
//! # Where to start
//!
//! | task | items |
//! | --- | --- |
//! | create a cluster by hand | [`init`], [`InitialMember`] |
//! | run a node | [`Server`], [`ServerOptions`], [`ServerStatus`] |
//! | admit no strangers | [`Secret`], [`TlsOptions`], [`Password`] |
//! | send commands and queries | [`Client`], [`AsyncClient`], [`RemoteClient`], [`ClientError`] |
//! | learn of changes | [`Client::watch`], [`RemoteClient::watch`], [`Watch`] |
//! | operate a cluster from another process | [`RemoteAdmin`] |
//! | create a cluster from an existing state | [`import`], [`ImportOptions`], [`Imported`], [`ImportError`] |
//! | add a node | [`init_joiner`], [`Joiner`] |
//! | run many groups in one process | [`Host`], [`init_first_host`], [`init_host`], [`HostOptions`], [`HostStatus`] |
//! | use many groups from another process | [`RemoteHosts`] |
//! | carry the messages between nodes yourself | [`Transport`], [`Mailbox`], [`conformance`] |
//! | serve a protocol of your own on the driving thread | [`front`], [`net`] |
//! | test without sockets and files | [`Network`] |
//!
//! The [`guide`] covers embedding and operations.
//!
//! # In one process
//!
//! Servers in one process need neither sockets nor files: a [`Network`] passes their messages, and a [`MemoryDisk`]
//! keeps their data across restarts. A client that waits for a reply drives these servers on its own thread, so a
//! commit needs no thread switch.
//!
//! To keep many commands in flight, use [`Client::queue`], or await the futures of [`Client::to_async`], with either kind
//! of server.
//!
//! # In other processes
//!
//! [`Server::serve_clients`] opens a port for [`RemoteClient`], which sends the same commands and queries from other
//! processes and machines.
//!
//! # Examples
//!
//! The guide lists [the programs in the folder `examples`](guide::embedding#examples), from a replicated counter to a sharded store.
//!
//! # Threads
//!
//! A server starts eight threads. A host starts five, and has three pools that grow on demand. Optional parts such as metrics, a
//! client port, subscribers or name lookups add their own.
//!
//! | thread | in | work |
//! | --- | --- | --- |
//! | `raft-replica`, `raft-standby` | both | one of them owns the replicas and the connections to peers; the other takes over during a slow call of a state machine |
//! | `raft-log` | both | writes and syncs the log |
//! | `raft-resources` | both | measures disk space and memory, prompts the allocator to return freed memory, and watches the expiry of certificates |
//! | `raft-snapshots`, `raft-chunks` | server | write snapshots, and read them for other nodes |
//! | `raft-history` | server | writes the [history and the recordings](guide::incidents) |
//! | `raft-stop` | both | waits for the end of the others, and closes the ports |
//! | `raft-timer` | process | wakes a task that sleeps through an [`AsyncRemoteClient`]; it ends when it is idle |
//! | `raft-machines`, `raft-snapshots`, `raft-removals` | host | pools that call slow state machines, work on snapshots, and remove the files of deleted replicas |
//!
//! # Code map
//!
//! A module imports only from those below it.
//!
//! | module | contents |
//! | --- | --- |
//! | `bin/raft-hosts/` | the command for operators of hosts |
//! | `remote/` | sockets and threads for the client and the port of `raft_core::remote` |
//! | `server/`, `host/` | starting and stopping servers; the same for hosts, and requests to them. Neither imports the other |
//! | `running` | the start and the end of the threads of both |
//! | `client/`, `metrics/` | clients in the same process; metrics and probes over HTTP |
//! | `ports` | the threads and counters of the ports for clients in other processes |
//! | [`front`] | the public items of the extension point, from `runtime/` |
//! | `runtime/` | the main loop (`main_loop/`), the replica of a server (`single/`) or those of a host (`hosted/`), the clients of a replica (`group/`), log lines and the status (`report/`) |
//! | `transport/` | messages between nodes: over TCP, in one process, or by a custom transport |
//! | `storage/` | disks, data folders, and the threads that write the log and snapshots |
//! | [`net`] | sockets, name lookup, TLS and passwords |
//! | `status/`, `error/` | the status of servers and hosts, and their health; errors, and the advice in them |
//! | `address/`, `membership`, `log_limit` | parsing of ids and addresses; the arguments of membership changes; a limit for repeated log lines |
//! | `threads/` | starting threads; the queues and timers between them |
//! | [`os`], [`text`], `mutex` | clocks, memory and file permissions; texts as people save them; locks that ignore poisoning |
//!
//! # Features
//!
//! `tls` and `metrics` are on by default. The README lists all features.
//!
//! # Deliberately absent
//!
//! No async runtime, no thread per connection, no clock in the state machine. All consensus decisions are made in
//! [`raft_core`]; this crate connects it to disks, sockets and threads.
#![cfg_attr(
    not(feature = "tls"),
    doc = "\n[`Secret`]: crate\n[`TlsOptions`]: crate"
)]
#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
#[path = "../tests/seeded/mod.rs"]
mod seeded;

mod address;
mod client;
mod error;
#[cfg(test)]
mod fixtures;
pub mod front;
#[cfg(any(doc, doctest))]
#[rustfmt::skip]
pub mod guide;
mod host;
mod log_limit;
mod membership;
#[cfg(feature = "metrics")]
mod metrics;
mod mutex;
pub mod net;
pub mod os;
mod ports;
mod remote;
mod running;
mod runtime;
mod server;
mod status;
mod storage;
pub mod text;
mod threads;
mod transport;

pub mod custom_transport {
    //! Items for authors of transports, which carry the messages between nodes.

    pub use crate::transport::{Mailbox, Transport};
}

/// The version of `prometheus-client` whose registry takes the metrics.
#[cfg(feature = "metrics")]
#[doc(no_inline)]
pub use prometheus_client;
/// The version of `raft-core` whose types appear in this API.
#[doc(no_inline)]
pub use raft_core;
#[doc(no_inline)]
pub use raft_core::replica::ImportOptions;

pub use self::address::{
    InvalidAddress, InvalidNode, List, list_of, parse_address, parse_listen_address,
    parse_member_address, parse_node_id, parse_nodes, split_list,
};
pub use self::client::Client;
pub use self::client::futures::AsyncClient;
pub use self::client::pending::Pending;
pub use self::client::processors::CallError;
pub use self::client::queue::Queue;
pub use self::client::watch::{Watch, WatchError};
#[doc(no_inline)]
pub use self::custom_transport::{Mailbox, Transport};
pub use self::error::admin::AdminError;
pub use self::error::credentials::CredentialError;
pub use self::error::probe::ProbeError;
pub use self::error::retry::Retry;
pub use self::error::storage::StorageError;
pub use self::error::{ClientError, StartError, StopError};
pub use self::host::Host;
pub use self::host::admin::HostAdmin;
pub use self::host::options::HostOptions;
pub use self::host::start::{init_first_host, init_host};
pub use self::membership::{Force, Joiner, MemberRole, SoloOutcome};
pub use self::net::password::Password;
#[cfg(feature = "tls")]
pub use self::net::tls::{Secret, SecretRound, TlsOptions};
pub use self::remote::{
    AsyncRemoteClient, ClientPort, RemoteAdmin, RemoteClient, RemoteError, RemoteHosts,
    RemoteMember, RemoteOptions, RemoteStatus,
};
pub use self::runtime::leadership::LeadershipEvents;
pub use self::server::network::{Network, NetworkOptions};
pub use self::server::options::ServerOptions;
pub use self::server::{Server, conformance};
pub use self::status::health::HealthIssue;
pub use self::status::host::{GroupStatus, GroupTroubles, HostStatus, LinkStatus};
pub use self::status::kinds::{MemberKind, Standing};
pub use self::status::log_stats::SyncTimes;
pub use self::status::{
    CertificateStatus, DivergenceStatus, FormatsStatus, LeaderChangeStatus, MachineCallsStatus,
    MemberStatus, NodeStatus, ReceivingStatus, ReplicationStatus, ServerStatus, SpaceStatus,
};
pub use self::storage::disk::file::{FileDisk, NamedFile};
pub use self::storage::disk::memory::{MemoryDisk, MemoryFile};
pub use self::storage::folder::backup::{
    load_backup, read_backup, restore_backup, restore_backup_with, save_backup, save_export,
};
pub use self::storage::folder::history::collect_history;
pub use self::storage::folder::host_files::inspect_host;
pub use self::storage::folder::import::{ImportError, Imported, import};
pub use self::storage::folder::offline::{reset_stopped, solo_stopped, solo_stopped_at};
pub use self::storage::folder::piped_backup::{stream_backup, stream_export};
pub use self::storage::folder::recordings::save_recording;
pub use self::storage::folder::salvage::salvage;
pub use self::storage::folder::target::mark_unfinished;
pub use self::storage::folder::{
    InitialMember, identity_of, init, init_if_empty, init_joiner, inspect,
};
