//! The trait for protocols that are served on the driving thread. [`crate::front`] documents it.

use std::io;
use std::task::Waker;

use bytes::Bytes;
use mio::Registry;
use mio::event::Event;
use raft_core::record::Note;
use raft_core::replica::{Replica, StateMachine};
use raft_core::{Member, RequestId, Time};

use crate::error::ClientError;
use crate::net::client_port::Acceptor;
use crate::net::password::Password;
use crate::runtime::request::{Answer, Request, RequestIds};
use crate::status::ServerStatus;

/// What a front adds to the [status](ServerStatus) of its server, and so to its metrics and probes.
#[derive(Clone, Copy, Debug, Default)]
pub struct FrontStatus {
    /// The number of connected clients.
    pub clients: u64,
    /// The number of clients that were refused since the start, if it is counted.
    pub refused_clients: Option<u64>,
    /// Whether new clients are refused, because there are too many.
    pub refuses_clients: bool,
    /// The number of commands received since the start.
    pub commands: u64,
    /// The memory that clients occupy together.
    pub client_memory_bytes: Option<u64>,
    /// The limit for that memory.
    pub client_memory_limit_bytes: Option<u64>,
    /// The number of items in the state, if it has countable ones, such as rows. The status and
    /// the metrics call it `keys`.
    pub items: Option<u64>,
    /// The size of the state.
    pub data_bytes: Option<u64>,
    /// The limit for that size.
    pub data_limit_bytes: Option<u64>,
    /// The error for writes that add data, while they are refused.
    pub no_room: Option<&'static str>,
    /// The same error, if other nodes have room.
    pub less_room: Option<&'static str>,
}

/// The fronts of the other nodes, for messages beside those of Raft. [`Front::receive`] gets them.
pub trait Peers {
    /// Sends an opaque message once. It may be lost. Returns false if it was certainly not sent, for example because the
    /// peer has not announced that it takes such messages.
    fn send(&mut self, to: Member, message: &[u8]) -> bool;

    /// Returns whether messages can reach a peer now.
    fn reaches(&self, peer: Member) -> bool;

    /// Tells a peer the commit index now, if this node leads.
    fn share_commit(&mut self, peer: Member);
}

/// A source of requests with sockets in the poller of the driving thread. [The module](crate::front)
/// describes a turn of that thread, and has an example.
///
/// No method may block: heartbeats wait meanwhile. A panic stops the server.
pub trait Front<S: StateMachine>: Send {
    /// Returns the password that the front requires of its clients. The server refuses one that is
    /// the secret of its peers, warns if the port for peers bypasses it, and reports in its status
    /// if a changed password file is not used. After `None`, it checks none of this.
    fn password(&self) -> Option<&Password>;

    /// Registers its listeners, with tokens from 0 to [`TOKEN_MAX`]. It is called once, before all
    /// methods below.
    ///
    /// `acceptor` has the server's certificates for new connections. With `waker`, other threads
    /// can ask for a turn.
    ///
    /// # Errors
    ///
    /// An error fails the start of the server.
    fn start(&mut self, registry: &Registry, acceptor: Acceptor, waker: &Waker) -> io::Result<()>;

    /// Handles an event of one of its sockets. Events are edge-triggered.
    fn on_ready(&mut self, event: &Event, registry: &Registry);

    /// Appends new requests, each with the next id of `ids`. A turn may have several calls, so a
    /// front should limit the work of all calls until the next [`Front::flush`].
    ///
    /// Pending requests take effect in no guaranteed order: a query can miss an earlier command, and
    /// a command can succeed after an earlier one has failed. Where the order matters, wait for the
    /// answer. Use each id once. A front that invents its ids stops the server.
    ///
    /// `machine` is absent while the state machine is being called. It may lack acknowledged
    /// commands: only a [`Request::Query`] reads with a guarantee.
    fn take_requests(
        &mut self,
        ids: &mut RequestIds,
        machine: Option<&S>,
        status: &dyn Fn() -> ServerStatus,
        requests: &mut Vec<(RequestId, Request<S>)>,
    );

    /// Receives the result of a request. Results can come in another order than their requests.
    /// [`ClientError::retry`] says whether a failed request may have taken effect.
    ///
    /// A server that stops drops its front without further answers. The outcome of the pending
    /// requests is unknown.
    fn answer(&mut self, request: RequestId, result: Result<Answer<S::Reply>, ClientError>);

    /// Writes buffered replies at the end of a turn, up to a limit. Returns whether another call
    /// would write more at once. A full socket does not count: its event starts the next turn.
    /// A server that stops repeats the call up to a million times.
    fn flush(&mut self, registry: &Registry) -> bool;

    /// Handles an opaque message of a peer.
    fn receive(&mut self, _from: Member, _message: Bytes) {}

    /// Returns whether the proposals that peers forward have to wait. It may say so only for a short time.
    fn holds_writes(&self) -> bool {
        false
    }

    /// Returns the address and the name of the client that sent one of its requests, for the audit log.
    fn client_of(&self, _request: RequestId) -> Option<String> {
        None
    }

    /// Returns the counters for the status.
    fn status(&self) -> FrontStatus {
        FrontStatus::default()
    }

    /// Returns whether [`Front::take_notes`] would return any.
    fn has_notes(&self) -> bool {
        false
    }

    /// Returns its new notes for the history. They should include all failures of its requests, except
    /// the administrative ones, which the server notes itself.
    fn take_notes(&mut self) -> Vec<Note> {
        Vec::new()
    }

    /// Returns whether connections wait for a call of `take_requests`, which works without the state machine.
    fn has_input(&self) -> bool {
        false
    }

    /// Returns whether another turn would make progress, unless the state machine is being called.
    fn has_work(&self) -> bool {
        false
    }

    /// Refuses one of its changes of membership, with a sentence that says more than the error.
    fn refuse_change(&mut self, request: RequestId, error: ClientError, _explained: &str) {
        self.answer(request, Err(error));
    }

    /// Called after all pending input was processed, to answer clients that wait for progress of the node.
    fn settled(&mut self, _replica: &Replica<S>, _peers: &mut dyn Peers) {}

    /// Returns the time at which it needs another turn even without input, by [`clock`](crate::os::clock).
    fn next_deadline(&self) -> Option<Time> {
        None
    }
}

/// The largest poller token that belongs to a front, a power of two. The server has those above it.
pub const TOKEN_MAX: usize = usize::MAX / 2 + 1;

/// No front: only the in-process client sends requests.
#[derive(Debug)]
pub(crate) struct NoFront;

impl<S: StateMachine> Front<S> for NoFront {
    fn password(&self) -> Option<&Password> {
        None
    }

    fn start(&mut self, _: &Registry, _: Acceptor, _: &Waker) -> io::Result<()> {
        Ok(())
    }

    fn on_ready(&mut self, _: &Event, _: &Registry) {}

    fn take_requests(
        &mut self,
        _: &mut RequestIds,
        _: Option<&S>,
        _: &dyn Fn() -> ServerStatus,
        _: &mut Vec<(RequestId, Request<S>)>,
    ) {
    }

    fn answer(&mut self, _: RequestId, _: Result<Answer<S::Reply>, ClientError>) {}

    fn flush(&mut self, _: &Registry) -> bool {
        false
    }
}
