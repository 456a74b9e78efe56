//! Raft on operating-system threads: a TCP transport and a write-ahead log in files, without an async runtime.
//!
//! A [`Server`] is one node of a cluster and runs your state machine; [`init`] creates the data folders of a new
//! cluster. A [`Host`] runs many groups in one process. [`guide::choosing`] compares them with the types of [`raft_core`], and
//! lists the client handles.
//!
//! ```
//! use raft_threaded::raft_core::NodeId;
//! use raft_threaded::raft_core::replica::{Applied, Described, Simple, SimpleMachine};
//! use raft_threaded::{InitialMember, Server, ServerOptions, init};
//! use std::time::Duration;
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
//! let data = folder.path().join("node-1");
//! init(&[InitialMember { node: NodeId(1), data: data.clone(), address: "127.0.0.1:0".into() }])?;
//! let server = Server::start(ServerOptions::new(data, "127.0.0.1:0".parse()?), Simple(Counter(0)))?;
//! let client = server.client();
//! // There may be no leader yet: a session retries until its timeout.
//! assert_eq!(client.session(Duration::from_secs(10)).propose(&Described(2))?, 2);
//! assert_eq!(client.propose(Described(3))?, 5);
//! assert_eq!(client.query(Described(()))?, 5);
//! server.shutdown()?;
//! # Ok(())
//! # }
//! ```
//!
//! # Where to start
//!
//! | task | items |
//! | --- | --- |
//! | create a cluster | [`init`], [`InitialMember`] |
//! | run a node | [`Server`], [`ServerOptions`], [`ServerStatus`] |
//! | send commands and queries | [`Client`], [`Session`], [`AsyncSession`], [`RemoteClient`], [`ClientError`] |
//! | learn of changes | [`Client::watch`], [`RemoteClient::watch`], [`Watch`] |
//! | operate a cluster from another process | [`RemoteAdmin`] |
//! | create a cluster from an existing state | [`import`], [`ImportOptions`], [`Imported`], [`ImportError`] |
//! | add a node | [`init_joiner`], [`Joiner`] |
//! | run many groups in one process | [`Host`], [`init_first_host`], [`init_host`], [`HostOptions`], [`HostStatus`] |
//! | use many groups from another process | [`RemoteHosts`] |
//! | test without sockets and files | [`Network`] |
//!
//! The [`guide`] covers embedding and operations. Only authors of a transport need [`custom_transport`].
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
//! A server starts seven threads. A host starts four, and has three pools that grow on demand. Optional parts such as metrics, a
//! client port, subscribers or name lookups add their own.
//!
//! | thread | in | work |
//! | --- | --- | --- |
//! | `raft-replica`, `raft-standby` | both | one of them owns the replicas and the connections to peers; the other takes over during a slow call of a state machine |
//! | `raft-log` | both | writes and syncs the log |
//! | `raft-resources` | both | measures disk space and memory, prompts the allocator to return freed memory, and watches the expiry of certificates |
//! | `raft-snapshots`, `raft-chunks` | server | write snapshots, and read them for other nodes |
//! | `raft-history` | server | writes the [history and the recordings](guide::incidents) |
//! | `raft-timer` | process | wakes an [`AsyncSession`] for a retry; it ends when it is idle |
//! | `raft-machines`, `raft-snapshots`, `raft-removals` | host | pools that call slow state machines, work on snapshots, and remove the files of deleted replicas |
//!
//! # Code map
//!
//! A module imports only from those below it.
//!
//! | module | contents |
//! | --- | --- |
//! | `bin/raft-kv/` | the program: its arguments and commands |
//! | `kv/` | the key-value server for Redis clients; `kv/store/` has all code that can make its replicas differ |
//! | `remote/` | sockets and threads for the client and the port of `raft_core::remote` |
//! | `host/` | starting and stopping hosts, and requests to them |
//! | `server/` | starting and stopping servers, clients in the same process, metrics |
//! | `runtime/` | the main loop (`main_loop/`), the replica of a server (`single/`) or those of a host (`hosted/`), the clients of a replica (`group/`), log lines and the status (`report/`) |
//! | `transport/` | messages between nodes: over TCP, in one process, or by a custom transport |
//! | `storage/` | disks, data folders, and the threads that write the log and snapshots |
//! | `net/` | sockets, name lookup, TLS and passwords |
//! | `types/` | errors, the status, addresses |
//! | `base/` | the clock, queues between threads, text |
//!
//! # Deliberately absent
//!
//! No async runtime, no thread per connection, no clock in the state machine. All consensus decisions are made in
//! [`raft_core`]; this crate connects it to disks, sockets and threads.

#![forbid(unsafe_code)]
#![cfg_attr(
    not(feature = "raft-kv"),
    allow(
        dead_code,
        unreachable_pub,
        reason = "lower layers do not know which items only `kv` uses; a build with it finds unused ones"
    )
)]

#[cfg(test)]
#[macro_use]
#[path = "../tests/seeded/mod.rs"]
mod seeded;

mod base;
#[cfg(any(doc, doctest))]
#[rustfmt::skip]
pub mod guide;
mod host;
#[cfg(feature = "raft-kv")]
pub mod kv;
mod net;
mod remote;
mod runtime;
mod server;
mod storage;
mod transport;
mod types;

pub mod custom_transport {
    //! Items for authors of transports: [`Transport`] and [`Mailbox`] for one of your own, and the handshake of connections.

    pub use crate::transport::{
        FrameError, Hello, HelloError, Introduction, Mailbox, Opening, Transport,
    };
}

#[cfg(feature = "raft-kv")]
pub mod resp {
    //! The Redis serialization protocol (RESP), for servers and clients.
    //!
    //! Requests are flat arrays of bulk strings, or inline lines. The parser supports nothing else, so no input can cause
    //! recursion. Replies use version 2 or 3, as the client requested with `HELLO`.

    pub use crate::kv::resp::{
        Limits, Link, ParseError, Parser, Protocol, Reply, ReplyError, ReplyType, Request, connect,
        read_reply, write_request,
    };
}

/// The version of `raft-core` whose types appear in this API.
#[doc(no_inline)]
pub use raft_core;
#[doc(no_inline)]
pub use raft_core::replica::ImportOptions;

#[doc(hidden)]
pub use self::base::clock::stop_clock;
#[doc(no_inline)]
pub use self::custom_transport::{
    FrameError, Hello, HelloError, Introduction, Mailbox, Opening, Transport,
};
pub use self::host::Host;
pub use self::host::admin::HostAdmin;
pub use self::host::options::HostOptions;
pub use self::host::start::{init_first_host, init_host};
pub use self::net::password::{Password, PasswordError};
#[cfg(feature = "tls")]
pub use self::net::tls::{Secret, SecretError, SecretRound, TlsOptions};
#[doc(hidden)]
pub use self::remote::check_client_frames;
pub use self::remote::{
    AsyncRemoteClient, ClientPort, RemoteAdmin, RemoteClient, RemoteError, RemoteHosts,
    RemoteMember, RemoteOptions, RemoteStatus,
};
pub use self::runtime::leadership::LeadershipEvents;
pub use self::server::client::Client;
pub use self::server::client::futures::AsyncClient;
pub use self::server::client::pending::Pending;
pub use self::server::client::processors::CallError;
pub use self::server::client::queue::Queue;
pub use self::server::client::session::{AsyncSession, Session};
pub use self::server::client::watch::{Watch, WatchError};
#[cfg(feature = "metrics")]
pub use self::server::metrics::{serve_metrics, serve_metrics_with_reads};
pub use self::server::network::{Network, NetworkOptions};
pub use self::server::{Server, ServerOptions, conformance};
pub use self::storage::disk::file::{FileDisk, NamedFile};
pub use self::storage::disk::memory::{MemoryDisk, MemoryFile};
pub use self::storage::folder::backup::{
    BackupError, load_backup, read_backup, restore_backup, restore_backup_with, save_backup,
    save_export,
};
pub use self::storage::folder::history::collect_history;
pub use self::storage::folder::host_files::inspect_host;
pub use self::storage::folder::import::{ImportError, Imported, import};
pub use self::storage::folder::offline::{
    StoppedError, reset_stopped, solo_stopped, solo_stopped_at,
};
pub use self::storage::folder::piped_backup::{stream_backup, stream_export};
pub use self::storage::folder::recordings::{RecordError, save_recording};
pub use self::storage::folder::salvage::salvage;
pub use self::storage::folder::target::mark_unfinished;
pub use self::storage::folder::{
    InitialMember, identity_of, init, init_if_empty, init_joiner, inspect,
};
pub use self::types::address::{
    AddressError, InvalidAddress, InvalidNode, ListenAddressError, NodeIdError, check_address,
    parse_address, parse_listen_address, parse_node_id, parse_nodes, split_list,
};
pub use self::types::admin_error::AdminError;
pub use self::types::error::{ClientError, JoinerError, SalvageError, StartError, StopError};
pub use self::types::host_error::HostError;
pub use self::types::host_status::{GroupStatus, GroupTroubles, HostStatus, LinkStatus};
pub use self::types::log_stats::SyncTimes;
pub use self::types::membership::MoveError;
pub use self::types::membership::{Force, Joiner, MemberRole, SoloOutcome};
pub use self::types::peers_error::PeersError;
pub use self::types::retry::Retry;
pub use self::types::status::{
    CertificateStatus, DivergenceStatus, FormatsStatus, LeaderChangeStatus, MachineCallsStatus,
    MemberStatus, NodeStatus, ReceivingStatus, ReplicationStatus, ServerStatus, SpaceStatus,
};
pub use self::types::trouble::HealthIssue;
