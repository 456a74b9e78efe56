//! Requests to a replica, and their answers. Clients in this process and [fronts](crate::front) use the same ones.

use bytes::Bytes;
use raft_core::replica::{Position, Serial, SessionId, Stale, StateMachine};
use raft_core::wal::{Chunk, SnapshotError};
use raft_core::{
    ClusterId, Consistency, EntryId, MemberChange, MembershipChange, NodeId, Outcome, RequestId,
    Term,
};

use crate::membership::{Force, Joiner, Move};

/// A request for the replica.
#[derive(Debug)]
pub enum Request<S: StateMachine> {
    /// Replicate a command.
    Propose(S::Command),
    /// Replicate a command in this term or not at all.
    ProposeInTerm(Term, S::Command),
    /// Open a session.
    Register,
    /// End a session.
    EndSession(SessionId),
    /// Replicate a command of a session.
    ProposeIn(Serial, S::Command),
    /// Answer a query with the given consistency.
    Query(Consistency, S::Query),
    /// Answer a query immediately from the state of this node, which may be stale.
    QueryStale(S::Query),
    /// Return a position at or after all acknowledged commands.
    Position,
    /// Return such a position once the state machine has applied and settled it.
    ReadBarrier,
    /// Carry out an administrative request.
    Admin(AdminOp),
}

/// The result of a request that has succeeded.
#[derive(Debug)]
pub enum Answer<R> {
    /// The reply to a command or a query.
    Reply(R),
    /// The answer to [`Request::QueryStale`].
    Stale(Stale<R>),
    /// The session that [`Request::Register`] has opened, or [`Request::EndSession`] has ended.
    Session(SessionId),
    /// The answer to any other request.
    Admin(AdminOutcome),
}

/// The source of the ids of all requests to one replica. Create one only for the tests of a front.
#[derive(Debug, Default)]
pub struct RequestIds(u64);

impl RequestIds {
    /// Returns an id that is greater than all before.
    pub const fn next(&mut self) -> RequestId {
        self.0 += 1;
        RequestId(self.0)
    }

    pub(crate) const fn last(&self) -> RequestId {
        RequestId(self.0)
    }
}

/// An administrative request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminOp {
    /// Change the members.
    Members(MemberOp),
    /// Change the leader.
    Leader(LeaderOp),
    /// Let the members agree on a version of the commands.
    AgreeVersion(u32),
    /// Act on this node alone.
    Local(LocalOp),
}

/// A change of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberOp {
    /// Ask these nodes for the ids of their stores, then add them.
    Attach {
        /// The new members.
        joiners: Vec<Joiner>,
        /// The entry that must have created the current configuration, if any.
        expect: Option<EntryId>,
    },
    /// Check that a member answers at its new address, then change the address in the configuration.
    Move {
        /// The member and its new address.
        to: Move,
        /// The entry that must have created the current configuration, if any.
        expect: Option<EntryId>,
        /// Whether to skip the check.
        force: Force,
    },
    /// Ask a node for the id of its store, then put that store in the place of the member's.
    Replace {
        /// The member, and the address of its replacement.
        place: Move,
        /// The entry that must have created the current configuration, if any.
        expect: Option<EntryId>,
    },
    /// Change the membership.
    Change(MembershipChange),
}

/// A change of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderOp {
    /// Transfer leadership to the given voter, or to the most suitable one.
    Transfer(Option<NodeId>),
    /// Transfer leadership because this node, which leads, is stopping.
    Retire,
    /// Make the leader step down.
    StepDown,
    /// Make this node the leader.
    Campaign,
}

/// A request that this node carries out without others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalOp {
    /// Create a cluster with this node as its only voter.
    Init {
        /// The node that was meant.
        node: NodeId,
        /// The address at which peers reach it.
        address: String,
    },
    /// Make this node a single-node cluster.
    Solo {
        /// The cluster that the node must belong to, or `None` for any.
        expect: Option<ClusterId>,
        /// Whether to skip the check.
        force: Force,
    },
    /// Delete all data of this node.
    Reset(Force),
    /// Take a snapshot of the applied state.
    Snapshot,
    /// Read a snapshot from an offset on, for a backup.
    ReadSnapshot(EntryId, u64),
    /// Return the latest calls of the node.
    Record,
    /// Return the attachment with this number: the history, or a recording that the node has saved.
    History(usize),
}

impl MemberOp {
    /// Returns the entry that must have created the current configuration, if the request requires one.
    #[must_use]
    pub const fn expected(&self) -> Option<EntryId> {
        match self {
            Self::Attach { expect, .. }
            | Self::Move { expect, .. }
            | Self::Replace { expect, .. } => *expect,
            Self::Change(change) => change.expect,
        }
    }

    /// Returns the new addresses of members.
    pub(crate) fn addresses_mut(&mut self) -> Vec<&mut String> {
        match self {
            Self::Attach { joiners, .. } => joiners
                .iter_mut()
                .map(|joiner| &mut joiner.address)
                .collect(),
            Self::Move { to, .. } | Self::Replace { place: to, .. } => vec![&mut to.address],
            Self::Change(change) => change.changes.iter_mut().filter_map(address_mut).collect(),
        }
    }
}

const fn address_mut(change: &mut MemberChange) -> Option<&mut String> {
    match change {
        MemberChange::AddVoter { address, .. }
        | MemberChange::AddLearner { address, .. }
        | MemberChange::SetAddress { address, .. } => Some(address),
        MemberChange::Promote { .. }
        | MemberChange::Demote { .. }
        | MemberChange::Remove { .. }
        | MemberChange::AwaitVoters { .. } => None,
    }
}

/// The result of an administrative request that succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminOutcome {
    /// The outcome that the node returned.
    Node(Outcome),
    /// The cluster that was to be created exists already, with this node as a member.
    Existed,
    /// The last entry in the snapshot, which is durable.
    Snapshot(EntryId),
    /// A part of a snapshot.
    Part(Result<Chunk, SnapshotError>),
    /// The pieces of a recording.
    Recorded(Vec<Bytes>),
    /// The answer to [`Request::Position`] or [`Request::ReadBarrier`].
    Position(Position),
}
