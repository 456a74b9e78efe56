//! The Redis serialization protocol (RESP), for servers and clients.
//!
//! Requests are flat arrays of bulk strings, or inline lines. The parser supports nothing else, so no input can cause
//! recursion. Replies use version 2 or 3, as the client requested with `HELLO`.

pub(crate) mod binary;
mod client;
mod inline;
mod parse;
mod reply;

pub use self::client::{Link, ReplyError, read_reply, write_request};
pub use self::parse::{Limits, ParseError, Parser, Request};
pub use self::reply::{Protocol, Reply, ReplyType};

/// The version of Redis whose commands clients can expect. The last one before 7.4, whose new options are absent; Valkey
/// reports the same one, so clients are tested with it.
pub(crate) const REDIS_VERSION: &str = "7.2.4";
