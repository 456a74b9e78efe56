//! The extension point for client protocols, such as that of `raft-kv`. A front has sockets of its own, which the
//! replica thread polls. It turns their input into [`Request`]s, and gets one [`Answer`] for each.
//!
//! Start a server with one by `Server::start_with_front`. No method may block.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use mio::Registry;
use mio::event::Event;
use raft_core::record::Note;
use raft_core::replica::{Replica, StateMachine};
use raft_core::{Member, RequestId, Time};

use crate::base::inbox::Wakeup;
use crate::net::security::Security;
use crate::runtime::request::{Answer, Request, RequestIds};
use crate::types::error::ClientError;
use crate::types::status::ServerStatus;

/// Counters of a front.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Served {
    /// The number of connected clients.
    pub(crate) clients: u64,
    /// The number of commands received since the start.
    pub(crate) commands: u64,
    /// The memory that clients occupy together, and its limit.
    pub(crate) memory: Option<[u64; 2]>,
    /// The number of keys in the state, if it has keys.
    pub(crate) keys: Option<u64>,
    /// The size of the state, and its limit.
    pub(crate) data: Option<[u64; 2]>,
    /// The error for writes that add data, while they are refused.
    pub(crate) no_room: Option<&'static str>,
    /// The same error, if other nodes have room.
    pub(crate) less_room: Option<&'static str>,
    /// The number of clients that were refused since the start, if it is counted.
    pub(crate) refused: Option<u64>,
    /// Whether new clients are refused, because all places are taken.
    pub(crate) is_full: bool,
}

/// The fronts of the other nodes.
pub(crate) trait Peers {
    /// Sends an opaque message once. It may be lost. Returns false if it was certainly not sent, for example because the
    /// peer has not announced that it takes such messages.
    fn send(&mut self, to: Member, message: &[u8]) -> bool;

    /// Returns whether messages can reach a peer now.
    fn reaches(&self, peer: Member) -> bool;

    /// Tells a peer the commit index now, if this node leads.
    fn share_commit(&mut self, peer: Member);
}

/// A source of requests with sockets in the replica thread's poller.
///
/// It owns all poller tokens from [`FRONT_TOKENS`] on. The defaults are those of a front without clients.
pub(crate) trait Front<S: StateMachine>: Send {
    /// Sets the TLS keys for its connections.
    fn secure(&mut self, _security: Security) {}

    /// Returns a function that tells why the changed password file is not used, if there is one. It may block.
    fn unused_passwords(&self) -> Box<dyn Fn() -> Option<String> + Send> {
        Box::new(|| None)
    }

    /// Registers its listeners. Threads of its own can ask for a turn with `wakeup`.
    fn register(&mut self, _registry: &Registry, _wakeup: &Arc<Wakeup>) -> io::Result<()> {
        Ok(())
    }

    /// Handles an event of one of its sockets.
    fn on_ready(&mut self, _event: &Event, _registry: &Registry) {}

    /// Reads and parses requests, with a limit for each connection, and one for all calls until the next [`Front::flush`].
    /// The state machine is absent during its calls.
    fn take_requests(
        &mut self,
        _ids: &mut RequestIds,
        _machine: Option<&S>,
        _status: &dyn Fn() -> ServerStatus,
        _requests: &mut Vec<(RequestId, Request<S>)>,
    ) {
    }

    /// Handles an opaque message of a peer.
    fn receive(&mut self, _from: Member, _message: Bytes) {}

    /// Returns whether the proposals that peers forward have to wait. It may say so only for a short time.
    fn holds_writes(&self) -> bool {
        false
    }

    /// Returns the address and the name of the client that sent one of its requests.
    fn client_of(&self, _request: RequestId) -> Option<String> {
        None
    }

    /// Returns the counters for the status.
    fn served(&self) -> Served {
        Served::default()
    }

    /// Returns whether [`Front::take_notes`] would return any.
    fn has_notes(&self) -> bool {
        false
    }

    /// Returns its new notes for the history. They include all failures of its requests, except those of orders.
    fn take_notes(&mut self) -> Vec<Note> {
        Vec::new()
    }

    /// Returns whether connections wait for a call of `take_requests`, which works without the state machine.
    fn has_input(&self) -> bool {
        false
    }

    /// Returns whether another turn would make progress, if the state machine is at hand.
    fn has_work(&self) -> bool {
        false
    }

    /// Answers one of its requests.
    fn answer(&mut self, _request: RequestId, _result: Result<Answer<S::Reply>, ClientError>) {}

    /// Refuses one of its changes of membership, with a sentence that says more than the error.
    fn refuse_change(&mut self, request: RequestId, error: ClientError, _explained: &str) {
        self.answer(request, Err(error));
    }

    /// Called after all pending input was processed, to answer clients that wait for progress of the node.
    fn settled(&mut self, _replica: &Replica<S>, _peers: &mut dyn Peers) {}

    /// Returns the time at which it needs another turn even without input.
    fn next_deadline(&self) -> Option<Time> {
        None
    }

    /// Writes buffered replies at the end of a turn, up to a limit. Returns whether another call would write more.
    fn flush(&mut self, _registry: &Registry) -> bool {
        false
    }
}

/// The first poller token that belongs to a front.
pub(crate) const FRONT_TOKENS: usize = usize::MAX / 2;

/// No front: only the in-process client sends requests.
#[derive(Debug)]
pub(crate) struct NoFront;

impl<S: StateMachine> Front<S> for NoFront {}
