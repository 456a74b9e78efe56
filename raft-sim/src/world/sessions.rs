//! Requests in client sessions (dissertation §6.3).

use raft_core::replica::{RequestError, Serial, SessionId, Sessions};
use raft_core::{NodeId, RequestId, Time};

use super::cluster::Cluster;
use super::state::World;
use crate::events::step::{Repeat, Step};
use crate::events::trace::Happening;
use crate::workload::machine::{Machine, OpId};

/// A client's view of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Heard {
    /// The command took effect, or never will. The client is done with it.
    Answer,
    /// The command may have taken effect, or was refused temporarily.
    Nothing,
    /// The session does not exist any more.
    SessionEnded,
}

impl Heard {
    pub(super) const fn of<R>(result: &Result<R, RequestError>) -> Self {
        match result {
            Ok(_) | Err(RequestError::ReplyLost(_) | RequestError::SequencePassed { .. }) => {
                Self::Answer
            }
            Err(RequestError::SessionExpired) => Self::SessionEnded,
            Err(
                RequestError::Rejected(_)
                | RequestError::Superseded(_)
                | RequestError::WindowFull { .. }
                | RequestError::Unreadable
                | RequestError::Panicked
                | RequestError::VersionNotAgreed { .. }
                | RequestError::Unknown,
            ) => Self::Nothing,
        }
    }
}

impl<S: Machine> World<S> {
    pub(crate) fn register(&mut self, at: Time, node: NodeId, op: OpId) {
        self.note(|| Happening::ask(node, op, "a session".to_string()));
        if let Some(replica) = self.given(node) {
            replica.register(at, RequestId(op));
        }
    }
}

impl<S: Machine> Cluster<S> {
    /// Requests a session from a node. [`Cluster::session`] returns it, and [`Cluster::reply`] the error if there is
    /// none.
    pub fn register(&mut self, node: NodeId) -> RequestId {
        self.last_op += 1;
        self.register_as(self.last_op, node);
        RequestId(self.last_op)
    }

    pub(crate) fn register_as(&mut self, op: OpId, node: NodeId) {
        self.record(|| Step::Register { node, op });
        self.give(node, |world, at| world.register(at, node, op));
    }

    /// Asks a node to end a session. Returns `false` if the node does not run, or the members have not agreed on that kind
    /// of entry. Schedules do not record this.
    pub fn end_session(&mut self, node: NodeId, session: SessionId) -> bool {
        self.last_op += 1;
        let request = RequestId(self.last_op);
        let at = self.local(node);
        let replica = self.world.given(node);
        let is_sent = replica.is_some_and(|replica| replica.end_session(at, request, session));
        self.settle(node);
        is_sent
    }

    /// Proposes a command of a session at a node. [`Cluster::reply`] returns the outcome.
    ///
    /// A command can be sent again with the same serial, in another request and to any node. The invariant checker
    /// verifies that it takes effect once.
    pub fn propose_in(&mut self, node: NodeId, serial: Serial, command: S::Command) -> RequestId {
        self.last_op += 1;
        let op = self.last_op;
        let proposal = (command, Some(serial));
        self.give(node, |world, at| world.propose(at, node, op, proposal));
        RequestId(op)
    }

    /// Proposes a command by the request that registered its session, so that a schedule can repeat it. Does nothing
    /// if there is no session yet.
    pub(crate) fn resend(&mut self, op: OpId, node: NodeId, repeat: Repeat, command: S::Command) {
        let Some(session) = self.session(RequestId(repeat.registers)) else {
            return;
        };
        self.record(|| Step::InSession { node, op, repeat });
        let proposal = (command, Some(repeat.serial(session)));
        self.give(node, |world, at| world.propose(at, node, op, proposal));
    }

    /// Returns the sessions of a running node.
    ///
    /// # Panics
    ///
    /// If it does not run.
    #[must_use]
    pub fn sessions(&self, node: NodeId) -> &Sessions {
        self.replica(node).sessions()
    }

    /// Returns the session that a request registered, or `None` if there is none yet or its node stopped.
    #[must_use]
    pub fn session(&self, request: RequestId) -> Option<SessionId> {
        self.session_of.get(&request).copied()
    }
}
