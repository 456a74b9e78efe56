//! `raft-kv`: a replicated key-value server for Redis clients.

mod client;
mod compute;
#[cfg(feature = "scripts")]
mod lua;
mod parse;
mod port;
pub(crate) mod resp;
mod server;
mod store;

pub use self::client::{KvClient, KvClientError, KvClientOptions};
pub use self::port::commands::multi::{Step, Watched};
pub use self::port::connection::access::Access;
pub use self::server::{ClientLimits, KvOptions, KvServer};
pub use self::store::command::{Condition, Expiry, KvCommand, KvQuery};
pub use self::store::{KvImage, KvReply, KvStore};
pub use crate::base::advice::name_commands;
pub use crate::net::password::{Password, PasswordError};
