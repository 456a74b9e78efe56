//! The Redis serialization protocol. [`crate::resp`] has its public items.

mod client;
mod inline;
mod link;
mod parse;
mod reply;

pub use self::client::{ReplyError, read_reply, write_request};
pub use self::link::{Link, connect};
pub use self::parse::{Limits, ParseError, Parser, Request};
pub use self::reply::{Protocol, Reply};
