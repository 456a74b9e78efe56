//! The extension point for client protocols. `raft-kv` is built on it.
//!
//! A [`Front`] has sockets of its own, which the thread that drives the replica polls. It turns
//! their input into [`Request`]s, and gets one [`Answer`] or error for each while the server runs.
//! No request changes threads. [`Server::start_with_front`](crate::Server::start_with_front) starts
//! a server with one.
//!
//! Most programs need none: a [`Client`](crate::Client) works on any thread or executor.
//!
//! A turn of the driving thread calls these methods, in this order. The first three can repeat.
//!
//! | method | the front |
//! | --- | --- |
//! | [`on_ready`](Front::on_ready) | accepts connections, and notes which can be read or written |
//! | [`take_requests`](Front::take_requests) | reads and parses, up to a limit |
//! | [`answer`](Front::answer) | buffers a reply |
//! | [`settled`](Front::settled) | looks at the replica, if it has to |
//! | [`flush`](Front::flush) | writes |
//!
//! Then the thread sleeps until a socket is ready, [`next_deadline`](Front::next_deadline) comes or
//! the waker is used, unless [`has_input`](Front::has_input) or [`has_work`](Front::has_work) asks
//! for another turn.
//!
//! [`net`](crate::net) has listeners, TLS and passwords. The example
//! [`line_protocol`](crate::guide::examples::line_protocol) is a complete front.

/// The version of `mio` whose types appear in this API.
#[doc(no_inline)]
pub use mio;

pub use crate::error::advice::{Advised, name_operations};
pub use crate::log_limit::LogLimit;
pub use crate::membership::Move;
pub use crate::runtime::front::{Front, FrontStatus, Peers, TOKEN_MAX};
pub use crate::runtime::member_state::refusal;
pub use crate::runtime::request::{
    AdminOp, AdminOutcome, Answer, LeaderOp, LocalOp, MemberOp, Request, RequestIds,
};
pub use crate::runtime::request_map::RequestMap;
