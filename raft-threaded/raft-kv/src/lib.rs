//! A replicated key-value server for Redis clients, as a library and as the program `raft-kv`.
//!
//! [`KvServer`] runs a node in your process, and [`KvClient`] sends commands that take effect once.
//! Any Redis client works, too. The [`guide`] has the commands and the procedures for operators.
//!
//! The crate uses only the documented API of [`raft_threaded`]: [`KvStore`] is its state machine,
//! and the port for Redis clients is a [front](raft_threaded::front).
//!
//! # Code map
//!
//! A *routine* is a request whose writes one node computes before it proposes them: a script, a
//! command such as `RENAME`, or a transaction that contains one.
//!
//! A module imports only from those below it.
//!
//! | module | contents |
//! | --- | --- |
//! | `bin/raft-kv/` | the program: its arguments and commands |
//! | `client` `restore` `server` `advice` | [`KvClient`]; a new cluster from a backup; [`KvServer`]; the commands that errors recommend |
//! | `port/` | the listener and its connections; `routines/` turns `EVAL` into a log entry |
//! | `execute/` | the threads that run routines, and the workers that run scripts |
//! | `lua/` | the interpreter of scripts |
//! | `parse/` | from words to a typed request, with the table of commands |
//! | `compute/` | commands that a single node computes, on an overlay of the store |
//! | `store/` | the state machine and its formats: all code whose change can make replicas differ |
//! | [`resp`] | the protocol |

#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
#[path = "../tests/seeded/mod.rs"]
mod seeded;

#[cfg(test)]
#[expect(dead_code, reason = "the tests of `raft-threaded` use the others")]
#[path = "../tests/fixtures/mod.rs"]
mod fixtures;
#[cfg(test)]
#[path = "../tests/sizes/mod.rs"]
mod sizes;

mod advice;
mod client;
mod compute;
mod execute;
#[cfg(any(doc, doctest))]
#[rustfmt::skip]
pub mod guide;
#[cfg(feature = "scripts")]
mod lua;
mod parse;
mod port;
pub mod resp;
mod restore;
mod server;
mod store;

pub use self::advice::name_commands;
pub use self::client::{KvClient, KvClientOptions};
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
