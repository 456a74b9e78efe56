//! Clusters that keep their leader on a busy machine.
//!
//! Tests use these options, and let one node campaign at once. Only those that wait for election
//! timeouts to pass use the defaults of the library.

use std::net::SocketAddr;
use std::path::Path;

use raft_core::Span;
use raft_core::replica::StateMachine;
use raft_threaded::{NetworkOptions, Server, ServerOptions};

use super::eventually;
use super::short::short_segment_bytes;

/// A state machine that a server can run.
pub trait SendMachine:
    StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static
{
}
impl<S: StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static> SendMachine for S {}

/// Longer than the pauses of a busy machine, and within the defaults of the other timeouts.
pub const LONG_ELECTION_TIMEOUT: Span = Span::from_millis(2_000);

pub fn network_options() -> NetworkOptions {
    let mut options = NetworkOptions::default();
    options.node.election_timeout = LONG_ELECTION_TIMEOUT;
    options
}

pub fn server_options(data: &Path, listen: SocketAddr) -> ServerOptions {
    let mut options = ServerOptions::new(data, listen);
    if let Some(bytes) = short_segment_bytes() {
        options.log.segment_bytes = bytes;
    }
    options.node.election_timeout = LONG_ELECTION_TIMEOUT;
    options
}

/// Makes a server the leader, without waiting for an election timeout.
pub fn elect<S: SendMachine>(server: &Server<S>) {
    eventually("the leadership", || server.client().campaign().ok());
}
