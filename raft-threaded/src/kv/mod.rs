//! `raft-kv`: a replicated key-value server for Redis clients.

// Each module imports only from those below it in this list.
//
// client    `KvClient`, which retries commands at all nodes
// restore   a new cluster from a backup
// server    `KvServer` and its options
// port/     the listener and its connections; `programs/` turns `EVAL` into a log entry
// execute/  the threads that run programs, and the workers that run scripts
// lua/      the interpreter of scripts
// parse/    from words to a typed request, with the table of commands
// compute/  commands that a single node computes, on an overlay of the store
// store/    the state machine and its formats: all code whose change can make replicas differ
// resp/     the protocol

mod client;
mod compute;
mod execute;
#[cfg(feature = "scripts")]
mod lua;
mod parse;
mod port;
pub(crate) mod resp;
mod restore;
mod server;
mod store;

pub use self::client::{KvClient, KvClientError, KvClientOptions};
pub use self::execute::Scripts;
#[cfg(feature = "scripts")]
pub use self::execute::scripts::run_script_worker;
pub use self::port::ClientLimits;
pub use self::port::connection::access::Access;
pub use self::restore::{KvRestored, KvVerified, restore, verify};
pub use self::server::{KvOptions, KvServer};
pub use self::store::{
    CalendarReport, Condition, Expiry, KvCommand, KvImage, KvQuery, KvReply, KvStore, Step, Watched,
};
pub use crate::base::advice::name_commands;
pub use crate::net::password::{Password, PasswordError};
