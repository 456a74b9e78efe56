//! Clients in other processes, for any state machine.
//!
//! [`raft_core::remote`] makes the decisions. [`port`] and [`client`] add sockets, TLS, passwords and a thread each.
//!
//! Those threads are `raft-clients` for a port, and `raft-remote` for a client and its clones. Neither drives replicas.

mod client;
mod jobs;
mod options;
mod port;
mod socket;
mod waiting;

pub use self::client::admin::{RemoteAdmin, RemoteMember, RemoteStatus};
pub use self::client::hosts::RemoteHosts;
pub use self::client::{AsyncRemoteClient, RemoteClient};
pub use self::options::{ClientPort, RemoteOptions};
pub use crate::error::remote::RemoteError;
