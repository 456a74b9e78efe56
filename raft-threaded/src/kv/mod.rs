//! `raft-kv`: a replicated key-value server for Redis clients.

// Each module imports only from those below it in this list.
//
// client    `KvClient`, which retries commands at all nodes
// server    `KvServer` and its options
// port/     the listener and its connections; `optimistic/propose_writes.rs` turns `EVAL` into a log entry
// lua/      the interpreter of scripts
// parse/    from words to a typed request, with the table of commands
// compute/  commands that the receiving node computes, on an overlay of the store
// store/    the state machine and its formats: all code whose change can make replicas differ
// resp/     the protocol

mod client;
mod compute;
#[cfg_attr(not(feature = "scripts"), path = "lua/disabled.rs")]
mod lua;
mod parse;
mod port;
pub(crate) mod resp;
mod server;
mod store;

pub use self::client::{KvClient, KvClientError, KvClientOptions};
pub use self::port::ClientLimits;
pub use self::port::connection::access::Access;
pub use self::server::{KvOptions, KvServer};
pub use self::store::{
    Condition, Expiry, KvCommand, KvImage, KvQuery, KvReply, KvStore, Step, Watched,
};
pub use crate::base::advice::name_commands;
pub use crate::net::password::{Password, PasswordError};
