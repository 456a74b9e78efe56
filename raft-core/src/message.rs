//! The messages between nodes: the RPCs of Figure 2 as one-way messages, and their envelope.
//!
//! A reply is a message of its own that echoes the [`Session`] of the request.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::action::TransferRefusal;
use crate::entry::Entry;
use crate::event::Consistency;
use crate::membership::change::{ChangeRefusal, MembershipChange};
use crate::membership::versions::Versions;
use crate::primitives::{
    Boot, ClusterId, EntryId, GroupId, Identity, Index, Member, NodeId, Round, Span, Term,
};

/// A message with its sender, receiver and session, so that the receiver can refuse misdirected or outdated ones.
///
/// Serde writes its [wire form](crate::codec::to_wire_form), without entries, commands and the data
/// of snapshots.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub struct Envelope {
    /// The sender: group, cluster and member.
    pub from: Identity,
    /// The boot of the sender.
    pub boot: Boot,
    /// The receiver. A node with another store refuses the message.
    pub to: Member,
    /// The sender's current term.
    pub term: Term,
    /// The exchange that the message belongs to. A reply echoes the session of the request.
    pub session: Session,
    /// The content.
    pub body: Body,
}

/// The id of an exchange. It lets a node recognize late replies.
///
/// - Replication: the leader's term, the index of the configuration that added the peer, and the number of restarts of
///   the exchange.
/// - Votes and pre-votes: the requested term and the attempt.
/// - Forwarded requests: the leader's term, how often the sender has used 2^32 numbers in its boot, and its sequence
///   number.
///
/// Attempts and sequence numbers start at a value that depends on the boot of the node, so that none is used twice.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Session {
    /// The term of the exchange.
    pub term: Term,
    /// The index of the configuration that added the peer, or 0 if it does not matter.
    pub added: Index,
    /// The counter that distinguishes exchanges with the same term and peer.
    pub counter: u64,
}

/// The content of a message.
///
/// The variants that carry internal state of the node are not shown. The
/// [peer protocol](crate::guide::peer_protocol) lists all messages.
///
/// It does not implement the traits of serde, because its
/// [wire form](crate::codec::to_wire_form) includes the session. Serialize the [`Envelope`].
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Body {
    /// Asks whether the receiver would vote for the sender. Does not change the receiver's state (dissertation §9.6).
    RequestPreVote {
        /// The sender's last entry. On a full disk, it leaves out those that it would drop before the election.
        last: EntryId,
    },
    /// The reply to a pre-vote. The session has the requested term, the envelope the voter's own (S14).
    PreVoteReply {
        /// Whether the vote would be granted.
        granted: bool,
        /// The versions that the voter offers, if the candidate would be the first leader of the
        /// cluster. A voter of release 0.1.2 offers none.
        #[serde(skip)]
        versions: Option<Versions>,
    },
    /// Requests a vote in the term of the session (§5.2).
    #[doc(hidden)]
    RequestVote {
        /// The candidate's last entry (§5.4.1).
        last: EntryId,
        /// The reason for the election.
        cause: Cause,
    },
    /// The reply to a vote request. A granted vote is durable before it is sent.
    VoteReply {
        /// Whether the vote was granted.
        granted: bool,
        /// The versions that the voter offers, if the candidate would be the first leader of the
        /// cluster. A voter of release 0.1.2 offers none.
        #[serde(skip)]
        versions: Option<Versions>,
    },
    /// Appends entries after `previous` (§5.3).
    AppendEntries {
        /// The entry that must precede the new ones.
        previous: EntryId,
        /// The leader's commit index.
        commit: Index,
        /// Contiguous entries, shared by the messages to all peers.
        #[serde(skip)]
        entries: Arc<[Entry]>,
    },
    /// The reply to an append.
    #[doc(hidden)]
    AppendReply(AppendOutcome),
    /// The heartbeat of a leader. It confirms reads, distributes the commit index, and asks for the follower's
    /// progress.
    #[doc(hidden)]
    Heartbeat {
        /// The commit index, limited to the entries that the peer is known to have (S46).
        commit: Index,
        /// The index that a read requested now would have to wait for: at least the commit index and the leader's
        /// first entry. The receiver uses it only to determine the age of its state.
        read_index: Index,
        /// The round of this heartbeat.
        round: Round,
        /// The requested duration of the lease promise, in which the receiver does not help to elect another leader
        /// (dissertation §6.4.1). Zero if leases are disabled.
        promise: Span,
        /// The priority of the sender, or the lower one that the receiver has reported. A follower of higher priority may ask
        /// for leadership.
        priority: u32,
    },
    /// The reply to a heartbeat of the same term.
    #[doc(hidden)]
    HeartbeatReply {
        /// The round of the heartbeat.
        round: Round,
        /// The last entry known to agree with the leader's log, durable or not.
        received: Index,
        /// The last of these entries that is durable. Acknowledges entries like the reply to an append.
        matched: Index,
        /// The duration of the lease promise, counted from the receipt of the heartbeat.
        promised: Span,
        /// The state of the follower's disk.
        disk: DiskHealth,
    },
    /// The reply to a message of an earlier term. The envelope carries the newer term (S18).
    StaleTerm,
    /// Forwards proposals to the leader. The session has the leader's term and the sequence number of the first
    /// proposal. The leader does not forward them again.
    ///
    /// Without commands, it is a probe. With a new number, that shows the leader whether the
    /// message before has arrived. A repeated one asks for the reply again.
    ForwardProposals {
        /// The commands, numbered from the session's counter on.
        #[serde(skip)]
        commands: Vec<Bytes>,
    },
    /// The results of forwarded proposals, in order, numbered from the session's counter on.
    #[doc(hidden)]
    ForwardProposalsReply {
        /// One result for each command.
        outcomes: Vec<ForwardOutcome>,
    },
    /// Asks the leader for the index that a read has to wait for (dissertation §6.4).
    ForwardRead {
        /// The guarantee that the read needs.
        consistency: Consistency,
    },
    /// The reply to a forwarded read. The leader sends it at once if it has a lease, or is a
    /// majority together with the sender. Otherwise it confirms its leadership in a later round.
    ForwardReadReply {
        /// The index to apply before the read; `None` if the sender is not the leader or has too many pending reads.
        index: Option<Index>,
    },
    /// Forwards a control request to the leader. The session has the leader's term and a sequence number. The leader
    /// does not forward it again.
    #[doc(hidden)]
    ForwardControl {
        /// The request.
        control: Control,
    },
    /// The result of a forwarded control request.
    #[doc(hidden)]
    ForwardControlReply {
        /// The result.
        outcome: ControlOutcome,
    },
    /// Tells the receiver to start an election immediately, without waiting for its timer (dissertation §3.10).
    #[doc(hidden)]
    TimeoutNow {
        /// The sender's last entry, which must be durable at the receiver (S41).
        last: EntryId,
        /// The last round whose lease promises the sender releases.
        round: Round,
    },
    /// Asks the leader to transfer leadership to the sender, which has a higher priority and is caught up. Echoes the
    /// session of a heartbeat.
    RequestLeadership {
        /// The priority of the sender.
        priority: u32,
    },
    /// Asks whether the sender is still a member. Sent by learners without a leader, and answered only if it is not.
    AskMembership {
        /// The sender's last entry.
        last: EntryId,
    },
    /// Tells the receiver that it is no longer a member: a committed configuration does not contain it.
    NotAMember {
        /// The entry that made this configuration.
        configured: EntryId,
    },
    /// Tells the receiver to fetch a snapshot, because the leader's log no longer has the entries that it needs.
    InstallSnapshot {
        /// The entry that the snapshot must contain.
        id: EntryId,
        /// A member that has such a snapshot.
        source: Member,
    },
    /// Requests a part of a snapshot. Any node that has the snapshot answers.
    FetchSnapshot {
        /// The snapshot to continue with; `None` for the receiver's latest one.
        id: Option<EntryId>,
        /// The lowest acceptable index of the snapshot.
        at_least: Index,
        /// The offset of the part, in bytes.
        offset: u64,
    },
    /// A part of a snapshot. With `id` 0 and `total` 0, it carries an extension message: pass it to
    /// the node.
    SnapshotChunk {
        /// The snapshot.
        id: EntryId,
        /// The offset of the part, in bytes.
        offset: u64,
        /// The size of the whole snapshot.
        total: u64,
        /// The data.
        #[serde(skip)]
        bytes: Bytes,
    },
    /// The reply if the requested snapshot does not exist.
    NoSnapshot,
    /// Asks a member for the versions of commands that its program knows.
    AskVersions,
    /// The reply to that.
    KnownVersions {
        /// The latest versions that the program knows.
        versions: Versions,
    },
    /// Asks a replica to hash its state after an entry. To the leader, it is a request
    /// for an early comparison.
    CompareStates {
        /// The entry.
        index: Index,
    },
    /// The hash of the sender's state after an entry.
    StateHash {
        /// The entry.
        index: Index,
        /// The result of `StateMachine::canonical_image`. Only hashes with the same one are compared.
        encoding: u32,
        /// The hash.
        hash: u64,
    },
    /// Tells the leader how suitable the sender is as its successor. Without this message, the leader assumes a healthy
    /// state machine and its own priority. Echoes the session of a heartbeat.
    Fitness {
        /// The priority of the sender, but no more than the leader's or 1.
        priority: u32,
        /// Whether its state machine keeps up with the log, and is not known to be wrong.
        is_healthy: bool,
    },
    /// Tells a replica that its state was found to be wrong, because it may have restarted since.
    StateWrong {
        /// The entry after which its state differed from that of a majority of the voters.
        index: Index,
    },
    /// Tells a replica where the sender serves clients.
    ClientAddress {
        /// The address, which is empty if the sender serves none.
        address: String,
        /// Whether this is a reply. Otherwise the receiver replies with its own address.
        is_reply: bool,
        /// The boot of the node that asks.
        #[serde(skip)]
        asker: Boot,
    },
    // The remaining variants have no tag: see `codec/wire_form.rs`.
    /// Tells other members than the leader that the sender's disk is full, or has space again. It
    /// has term 0, and the zero session.
    #[serde(skip)]
    DiskReport {
        /// The state of the sender's disk.
        disk: DiskHealth,
    },
    /// Tells the leader how much of a snapshot has arrived from another node, which keeps its offer
    /// alive. It has the zero session.
    #[serde(skip)]
    SnapshotProgress {
        /// The snapshot that is being received.
        id: EntryId,
        /// The lowest acceptable index of a snapshot.
        at_least: Index,
        /// The number of bytes that have arrived.
        received_bytes: u64,
    },
    /// Asks a replica for the state with which it began. The counter of the session is the sender's
    /// boot.
    #[doc(hidden)]
    #[serde(skip)]
    AskInitialState {
        /// The initial state of the sender.
        state: StateFingerprint,
    },
    /// The reply to that.
    #[doc(hidden)]
    #[serde(skip)]
    InitialState {
        /// The initial state of the sender; `None` if it cannot tell.
        state: Option<StateFingerprint>,
    },
    /// The reply to a probe, or to proposals that follow lost ones. The sequence in its session
    /// tells how far the leader has accepted proposals.
    #[serde(skip)]
    ProposalsReceipt,
    /// The reply to a repeated control request that is still in progress.
    #[serde(skip)]
    ControlUnderWay,
}

/// A description of the state with which a replica began.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub struct StateFingerprint {
    /// The hash of the state; 0 for a blank one.
    pub hash: u64,
    /// Stands for the version of the program. Another version may describe the same state
    /// differently.
    pub program: u32,
    /// Whether the log does not build on this state. It then only shows how the program creates its
    /// machines.
    pub is_replaced: bool,
    /// Whether the replica has a snapshot, which replaces its initial state.
    pub has_snapshot: bool,
}

impl Envelope {
    /// Returns an envelope whose fields all have to be set.
    #[inline]
    pub(crate) fn blank() -> Self {
        Self {
            from: Identity {
                group: GroupId(0),
                cluster: ClusterId::NONE,
                member: Member::default(),
            },
            boot: Boot(0),
            to: Member::default(),
            term: Term(0),
            session: Session::default(),
            body: Body::StaleTerm,
        }
    }

    /// Reads its cache lines: see `node/hosting/prefetch.rs`.
    #[inline(always)]
    pub(crate) fn prefetch(&self) -> u64 {
        u64::from(matches!(self.body, Body::StaleTerm)) ^ self.from.group.0 ^ self.session.counter
    }
}

impl Body {
    /// Returns whether only leaders send this message.
    pub(crate) const fn is_from_leader(&self) -> bool {
        matches!(
            self,
            Self::AppendEntries { .. }
                | Self::Heartbeat { .. }
                | Self::TimeoutNow { .. }
                | Self::InstallSnapshot { .. }
                | Self::AskVersions
        )
    }

    /// Returns whether followers send this message to the leader within a session of the leader.
    pub(crate) const fn is_from_follower(&self) -> bool {
        matches!(
            self,
            Self::AppendReply(_)
                | Self::HeartbeatReply { .. }
                | Self::RequestLeadership { .. }
                | Self::Fitness { .. }
                | Self::KnownVersions { .. }
        )
    }

    /// Returns whether this message belongs to the transfer of a snapshot, a comparison of states or the exchange of
    /// addresses for clients, which do not depend on terms.
    #[must_use]
    pub const fn is_between_replicas(&self) -> bool {
        self.ignores_terms() && self.extension_bytes().is_none()
    }

    /// Returns whether this is a message between replicas, or an extension message.
    const fn ignores_terms(&self) -> bool {
        matches!(
            self,
            Self::FetchSnapshot { .. }
                | Self::SnapshotChunk { .. }
                | Self::NoSnapshot
                | Self::SnapshotProgress { .. }
                | Self::AskInitialState { .. }
                | Self::InitialState { .. }
                | Self::CompareStates { .. }
                | Self::StateHash { .. }
                | Self::StateWrong { .. }
                | Self::ClientAddress { .. }
        )
    }

    /// Returns whether this message is about membership, which does not depend on the sender's term.
    const fn is_about_membership(&self) -> bool {
        matches!(self, Self::AskMembership { .. } | Self::NotAMember { .. })
    }

    /// Returns whether this message stays valid if its sender restarts: votes are durable before they are sent, parts of
    /// snapshots answer a numbered request, and states after an entry do not change.
    pub(crate) const fn survives_restart(&self) -> bool {
        self.ignores_terms()
            || self.is_about_membership()
            || matches!(
                self,
                Self::RequestPreVote { .. } | Self::PreVoteReply { .. } | Self::VoteReply { .. }
            )
    }

    /// Returns whether the receiver adopts the sender's term (§5.1). Vote requests are excluded: a pre-vote changes
    /// nothing (S13), and the term of a candidate is ignored while there is a leader (S19).
    pub(crate) const fn updates_term(&self) -> bool {
        !self.ignores_terms()
            && !self.is_about_membership()
            && !matches!(self, Self::RequestPreVote { .. } | Self::RequestVote { .. })
    }

    /// Returns whether this message is a reply, which proves that the sender receives messages and does not only send
    /// them.
    #[must_use]
    pub const fn is_answer(&self) -> bool {
        if self.extension_bytes().is_some() {
            return false;
        }
        matches!(
            self,
            Self::PreVoteReply { .. }
                | Self::VoteReply { .. }
                | Self::AppendReply(_)
                | Self::HeartbeatReply { .. }
                | Self::StaleTerm
                | Self::ProposalsReceipt
                | Self::ControlUnderWay
                | Self::InitialState { .. }
                | Self::ForwardProposalsReply { .. }
                | Self::ForwardReadReply { .. }
                | Self::ForwardControlReply { .. }
                | Self::NotAMember { .. }
                | Self::SnapshotChunk { .. }
                | Self::NoSnapshot
                | Self::KnownVersions { .. }
        )
    }
}

/// The state of a node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DiskHealth {
    /// The disk accepts entries in time, as far as the node knows.
    #[default]
    Healthy,
    /// A write takes longer than `Options::disk_stall_timeout`.
    Stalled,
    /// The disk has no space for entries.
    Full,
}

impl DiskHealth {
    /// Returns the state in lower case.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Stalled => "stalled",
            Self::Full => "full",
        }
    }
}

impl fmt::Display for DiskHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A round of heartbeats, identified across all leaders.
///
/// It stands for all promises requested in its term up to this round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaderRound {
    /// The leader.
    pub leader: Member,
    /// The term of the leader.
    pub term: Term,
    /// The round.
    pub round: Round,
}

/// The reason for an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Cause {
    /// The node received no message from a leader in time, or was told to campaign.
    Timeout,
    /// The leader requested it (dissertation §3.10), and released all lease promises up to this round.
    Transfer(LeaderRound),
}

/// A request that a follower forwards to the leader.
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub enum Control {
    /// Change the membership.
    ChangeMembership(MembershipChange),
    /// Transfer leadership to another voter.
    TransferLeadership {
        /// The new leader; `None` for the most suitable voter.
        to: Option<NodeId>,
    },
    /// Make the leader step down.
    StepDown,
    /// Agree on a version of the commands.
    AgreeVersion {
        /// The version.
        commands: u32,
    },
    /// Change the membership of a cluster that has agreed on a version.
    AddMembers {
        /// The change.
        change: Box<MembershipChange>,
        /// The versions that the programs of the new members know.
        newcomers: Vec<(Member, Versions)>,
    },
}

/// The result of a control request.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlOutcome {
    /// The new configuration is committed as this entry.
    Changed(EntryId),
    /// The leadership of this term ended.
    Transferred(Term),
    /// The membership change was refused, or failed. The membership is unchanged.
    ChangeRefused(ChangeRefusal),
    /// The leadership transfer was refused, or failed.
    TransferRefused(TransferRefusal),
    /// The receiver is not the leader of the session's term.
    NotLeader,
    /// Too many requests are pending.
    Busy,
    /// The receiver lost leadership before the request was complete.
    Unknown,
}

/// The result of an append.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendOutcome {
    /// The log agrees with the leader's up to this index, and is durable up to there.
    Matched(Index),
    /// The entry that must precede the new ones is not in the log.
    Conflict {
        /// The index of that entry.
        previous: Index,
        /// The last entry of the follower's log that may agree: neither its index nor its term exceeds those in the
        /// request.
        hint: EntryId,
    },
    /// The store is new and empty, and belongs to no cluster. It needs a snapshot first.
    Blank,
}

/// The result of one forwarded proposal.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub enum ForwardOutcome {
    /// The proposal was appended at this index in the session's term. The sender's own log shows whether it is
    /// committed.
    Appended(Index),
    /// Never appended: the receiver is not the leader of the session's term.
    NotLeader,
    /// Never appended: a quota is full.
    Busy,
    /// Never appended: the disk of the leader, or of too many voters, is full.
    StorageFull,
    /// Never appended: a leadership transfer is in progress.
    Transferring,
    /// Never appended: the leader's program does not know the command.
    CommandUnknown,
}

#[cfg(test)]
mod tests {
    use super::{AppendOutcome, Body, Cause};
    use crate::primitives::{EntryId, Index};

    /// A connection that only delivers requests may work in one direction only.
    #[test]
    fn only_replies_show_that_the_sender_is_reachable() {
        let last = EntryId::ZERO;
        for answer in [
            Body::VoteReply {
                granted: false,
                versions: None,
            },
            Body::AppendReply(AppendOutcome::Matched(Index(1))),
            Body::StaleTerm,
        ] {
            assert!(answer.is_answer(), "{answer:?}");
        }
        let cause = Cause::Timeout;
        for request in [
            Body::RequestPreVote { last },
            Body::RequestVote { last, cause },
        ] {
            assert!(!request.is_answer(), "{request:?}");
        }
    }
}
