//! The Redis serialization protocol. [`crate::resp`] has its public items.

pub(crate) mod binary;
mod client;
mod inline;
mod parse;
mod reply;

pub use self::client::{Link, ReplyError, connect, read_reply, write_request};
pub use self::parse::{Limits, ParseError, Parser, Request};
pub use self::reply::{Protocol, Reply, ReplyType};

/// The version of Redis whose commands clients can expect. The last one before 7.4, whose new options are absent; Valkey
/// reports the same one, so clients are tested with it.
pub(crate) const REDIS_VERSION: &str = "7.2.4";
