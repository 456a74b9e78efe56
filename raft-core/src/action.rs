//! Actions of a node: the work that the driver has to do.
//!
//! Two lanes are ordered: the log lane (`Persist`) and the state lane (`Apply`). The driver may execute all other
//! actions at any time, late, or never. The documentation of the crate has the whole contract.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::codec::UPGRADE_ADVICE;
use crate::entry::Entry;
use crate::event::Input;
use crate::membership::change::{ChangeRefusal, Laggards};
use crate::membership::configuration::Configuration;
use crate::membership::versions::Versions;
use crate::message::Envelope;
use crate::primitives::{
    Boot, ClusterId, EntryId, HardState, Identity, Index, Member, NodeId, PersistId, ReadTicket,
    RequestId, SnapshotTicket, StorageId, Term,
};
use crate::snapshot::{SnapshotMark, SnapshotMeta};

/// An operation for the driver.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// Send this message now, or drop it. Messages that depend on the disk are issued only once the data is durable.
    Send(Box<Envelope>),
    /// Log lane: write this durably, in order, then report `Input::Persisted`.
    Persist(Persist),
    /// State lane: apply these committed and locally durable entries in order, then report `Input::Applied`. The
    /// report is about the state machine's memory; nothing has to be durable. Only `Input::ApplyFromMemory` allows
    /// entries that are not on this node's disk.
    Apply {
        /// Contiguous entries that follow those of the previous `Apply`.
        entries: Arc<[Entry]>,
    },
    /// State lane: take a snapshot as soon as possible and report `Input::SnapshotTaken`. A peer needs entries that
    /// are no longer in the log, or it is a new member, which always begins with a snapshot.
    TakeSnapshot,
    /// State lane: replace the state machine by this snapshot, which is on this node's disk, then report
    /// `Input::SnapshotRestored`.
    RestoreSnapshot {
        /// The snapshot.
        snapshot: SnapshotMeta,
    },
    /// Log lane: discard the beginning of the log. There is no completion to report, and it may be done late.
    CompactLog(CompactLog),
    /// Log lane: erase the store, give it this id and no cluster, and report `Input::Wiped` once that is durable.
    Wipe {
        /// The new store id.
        store: StorageId,
    },
    /// Fetch a snapshot that contains at least the entry `at_least`, from `source` or any other node that has one.
    /// Then report `Input::SnapshotReceived` or `Input::SnapshotFailed`. A later ticket replaces an earlier one.
    ReceiveSnapshot {
        /// The id of this request.
        ticket: SnapshotTicket,
        /// The entry that the snapshot must contain.
        at_least: EntryId,
        /// A member that has such a snapshot.
        source: Member,
    },
    /// Read entries from the log on disk and report `Input::LogRead`.
    ReadLog(ReadLog),
    /// A request is complete.
    Resolve {
        /// The caller's id for the request.
        request: RequestId,
        /// The outcome.
        outcome: Outcome,
    },
    /// The role, the leader or the configuration changed, or the leader starts a transfer.
    Observed(Observation),
    /// An alert for the operator. Repetitions of the same cause are only counted, in `Status`.
    Alert(Alert),
    /// The node has halted and processes no further inputs.
    Halt(HaltReason),
}

/// One atomic write of the log lane: after a crash, all of it is present or none.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub struct Persist {
    /// The position in the lane. `Input::Persisted` gives the id of the last durable write.
    pub id: PersistId,
    /// The store that the write belongs to. The driver copies it into `Input::Persisted`.
    pub store: StorageId,
    /// The boot of the node. The driver copies it into `Input::Persisted`.
    pub boot: Boot,
    /// Term, vote and lease promise, if they changed. Boxed, like the next two fields, because it is rarely present.
    pub hard_state: Option<Box<HardState>>,
    /// The snapshot that the log relies on after this write. An installed snapshot replaces the whole log; `entries`
    /// follow it.
    pub snapshot: Option<Box<SnapshotMark>>,
    /// The new identity of the store, if it changed.
    pub identity: Option<Box<Identity>>,
    /// Contiguous entries. They replace all entries in the log from the index of the first one on.
    pub entries: Arc<[Entry]>,
}

impl Persist {
    /// Returns the input that reports this write, and all earlier ones, as durable.
    #[must_use]
    pub const fn persisted(&self) -> Input {
        Input::Persisted {
            store: self.store,
            boot: self.boot,
            id: self.id,
        }
    }

    /// Returns the input that reports the hard state and the mark of this write as durable, while entries wait for space.
    #[must_use]
    pub const fn persisted_ahead(&self) -> Input {
        Input::PersistedAhead {
            store: self.store,
            boot: self.boot,
            id: self.id,
        }
    }
}

/// The new beginning of the log.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub struct CompactLog {
    /// The last entry that may be discarded. It is contained in a snapshot whose mark is durable.
    pub base: EntryId,
    /// The entry that made the configuration in force at `base`.
    pub configured: EntryId,
    /// The configuration in force at `base`.
    pub configuration: Arc<Configuration>,
}

/// A request for entries that are no longer in the node's memory.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub struct ReadLog {
    /// The id of this request.
    pub ticket: ReadTicket,
    /// The first requested entry.
    pub from: Index,
    /// The last requested entry. It is durable.
    pub to: Index,
    /// The limit of payload bytes. The first entry is returned even if it is larger.
    pub bytes_max: u64,
}

/// The result of a request. Each request has exactly one.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub enum Outcome {
    /// The proposal is committed as this entry. The `Apply` follows.
    Committed(EntryId),
    /// The new configuration is committed as this entry.
    Changed(EntryId),
    /// The leadership has ended. The term is the one that the former leader was in afterwards, usually that of its successor.
    Transferred(Term),
    /// The node is a cluster of one. It was not known whether the entries after `committed` were committed; they are
    /// now.
    Alone {
        /// The last entry that was known to be committed.
        committed: Index,
        /// The last entry in the log.
        last: Index,
    },
    /// The store was erased and has a new id.
    Emptied,
    /// The read may be answered once every entry up to this index is applied.
    ReadReady(Index),
    /// The request had no effect and never will have one.
    Rejected(Rejection),
    /// The proposal was appended as this entry, but another entry was committed in its place.
    Superseded(EntryId),
    /// The node does not know the result: no answer came in time. The request may have taken effect, may still do so,
    /// or may never do so.
    Unknown,
}

/// The reason why a request of a client or an operator had no effect. For messages of peers, see [`Refusal`].
#[doc(alias("ProposalError"))]
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// This node is not the leader and could not forward the request to the leader.
    #[error("not the leader{}", Hint(*leader))]
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// A limit is reached. Try again later.
    #[error("busy: {0}")]
    Busy(Quota),
    /// The command is larger than `Options::command_bytes_max`.
    #[error("a command of {bytes} bytes exceeds the limit of {limit} bytes")]
    TooLarge {
        /// The size of the command.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// The disk of the leader is full, or those of so many voters that no majority can store the command.
    #[error(
        "the disk of the leader, or of too many voters, is full; free space there, or lift the limit that its status names"
    )]
    StorageFull,
    /// The disk of the node that received the request is full, and cannot store the entry that the result depends on.
    #[error(
        "the disk of the node that received the request is full; free space there or lift the limit that its status names, or send the request to another node"
    )]
    OwnStorageFull,
    /// No majority confirmed the read in time, or a slow disk delayed this node.
    #[error("a majority, or the disk of this node, did not answer in time")]
    NoQuorum,
    /// The state of this node has not reached the entry that the request needs in time. Other nodes
    /// may serve it.
    #[error("this node is behind: {0}; ask another node, or try again later")]
    Behind(Lag),
    /// The node has halted.
    #[error("the node has halted")]
    Halted,
    /// A leadership transfer is in progress, and the request cannot wait for the next leader: it is bound to a term,
    /// or the queue for it or the leader's disk is full. Try again in a moment.
    #[error("the leader is transferring leadership to another node; try again in a moment")]
    Transferring,
    /// The program of the leader or of another member cannot decode the command, and would halt if it applied it.
    #[error("a member's program does not know this command; let all nodes run the same version")]
    CommandUnknown,
    /// The membership change was refused, or failed. The membership is unchanged.
    #[error(transparent)]
    Change(#[from] ChangeRefusal),
    /// The leadership transfer was refused, or failed.
    #[error(transparent)]
    Transfer(#[from] TransferRefusal),
    /// The node cannot create a cluster, become a cluster of one, or be reset, in its current state.
    #[error(transparent)]
    Identity(#[from] IdentityRefusal),
    /// The proposal is bound to a term, and the node is in another one.
    #[error(
        "the command is for term {expected}, and the node is in term {found}; compute it again on the leader"
    )]
    OtherTerm {
        /// The term of the proposal.
        expected: Term,
        /// The term of the node.
        found: Term,
    },
    /// The state of this node differs from that of a majority of the voters.
    #[error(
        "the data of this node differs from that of the majority; ask another node, and replace this one"
    )]
    WrongState,
    /// An import or a restore has made the cluster, and it has never had
    /// [enough voters](crate::Configuration::awaited_voters).
    #[error(
        "writes wait for voters after an import or a restore: expected {needed}, found {found}; \
         start the other nodes empty, or accept fewer copies with `allow-writes`"
    )]
    AwaitsVoters {
        /// The number of voters that it has.
        found: u32,
        /// The number that it needs.
        needed: u32,
    },
    /// This listed node belongs to another cluster, and the own one has no majority of the list.
    #[error(
        "writes wait, because the listed node {0} belongs to another cluster, and this cluster has \
         no majority of the list; start the nodes of the wrong cluster empty, or correct the list; \
         if the other cluster has stopped for good, restart this node"
    )]
    OtherCluster(NodeId),
}

/// The reason why leadership was not transferred.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransferRefusal {
    /// Another leadership transfer is in progress.
    #[error("another leadership transfer is in progress")]
    InProgress,
    /// The target is not a voter, so it cannot lead.
    #[error("node {0} is not a voter, so it cannot lead")]
    NotAVoter(NodeId),
    /// The target is the leader already.
    #[error("node {0} leads already")]
    LeadsAlready(NodeId),
    /// No other voter can take over: each is silent, or has a disk or a state machine that is not healthy.
    #[error("no other voter has responded recently and is fit to lead")]
    NobodyElse,
    /// The target's disk is full, and the leader's is not.
    #[error(
        "the disk of node {0} is full; free space there or lift the limit that its status names, or name another node"
    )]
    DiskFull(NodeId),
    /// The target's disk stalls, and the leader's does not.
    #[error("the disk of node {0} stalls; name another node, or try again when it is healthy")]
    DiskStalls(NodeId),
    /// The target did not take over in time. The leader continues to lead, but the target may still take over.
    ///
    /// A transfer to a member that [cannot serve](crate::Status::can_serve) ends like this, too.
    #[error("node {0} did not take over in time")]
    TimedOut(NodeId),
    /// The target was removed or demoted during the transfer (S34).
    #[error("node {0} was removed or demoted meanwhile")]
    Removed(NodeId),
}

/// The reason why a node cannot create a cluster, become a cluster of one, or be reset.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, thiserror::Error)]
pub enum IdentityRefusal {
    /// The node belongs to another cluster than expected.
    #[error("the node is in cluster {found}, expected {expected}")]
    OtherCluster {
        /// The cluster given in the request.
        expected: ClusterId,
        /// The cluster that the node belongs to.
        found: ClusterId,
    },
    /// A snapshot is being restored, so the state machine is incomplete.
    #[error("a snapshot is being restored; try again when that is done")]
    Restoring,
    /// The node belongs to no cluster, so there is no state to keep.
    #[error("the node is in no cluster; create one with init, or attach the node to one")]
    NoCluster,
    /// The node was to create a cluster, but it belongs to one, or the leader of one is adding it.
    #[error("the node belongs to cluster {found}, or is being attached to it")]
    Occupied {
        /// That cluster.
        found: ClusterId,
    },
    /// The node was to create a cluster, but the nodes of its list are creating one with it.
    #[error(
        "the node is already creating a cluster with its listed peers; start all of them, and read \
         what it waits for; if none of them will ever run again, empty its data folder"
    )]
    Forming,
    /// The node was to create a cluster, but does not know yet whether a listed peer has one.
    #[error("the node is still asking its listed peers for their cluster; ask again in a moment")]
    TooEarly,
}

struct Hint(Option<NodeId>);

impl fmt::Display for Hint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(leader) => write!(f, ", node {leader} is"),
            None => f.write_str(", and none is known"),
        }
    }
}

struct Since(Index);

impl fmt::Display for Since {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Index(0) => Ok(()),
            equal => write!(f, "; the last equal ones were found after entry {equal}"),
        }
    }
}

/// A limit that a request reached.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, thiserror::Error)]
pub enum Quota {
    /// `Options::uncommitted_bytes_max`.
    #[error("the limit of uncommitted bytes is reached")]
    UncommittedBytes,
    /// `Options::undurable_bytes_max`.
    #[error("too much waits to be written to the disk")]
    UndurableBytes,
    /// `Options::requests_max`.
    #[error("the limit of pending requests is reached")]
    Requests,
    /// A limit of the leader that this node forwarded the request to, or a transfer of leadership.
    #[error("the leader has reached a limit, or is transferring leadership")]
    Leader,
    /// The state machine is too slow: `Options::requests_max` requests or `Options::uncommitted_bytes_max` bytes of them
    /// wait for it, or this one waited for `Options::request_timeout`.
    #[error("the state machine is too slow for the requests that wait for it")]
    StateMachine,
    /// An earlier request with the same [`RequestId`] is pending. That one still gets its own outcome, after this refusal.
    #[error("an earlier request with the same id has no outcome yet")]
    RequestId,
}

/// The reason why the state of a node lacks committed entries.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Lag {
    /// It needs entries that the leader's log no longer has, and fetches a snapshot.
    #[error("it is receiving a snapshot")]
    ReceivingSnapshot,
    /// Its state machine restores a snapshot, as after a start.
    #[error("it is loading a snapshot")]
    LoadingSnapshot,
    /// An attempt to restore a snapshot has failed, and is repeated.
    #[error("it cannot restore its snapshot")]
    RestoreFails,
    /// Its state machine has not applied all entries of its log.
    #[error("it is applying a backlog of entries")]
    Applying,
    /// Its disk has not stored the entries that it has received.
    #[error("its disk has not stored the latest entries")]
    Storing,
    /// The entries have not arrived.
    #[error("entries from the leader have not arrived")]
    MissingEntries,
}

/// A change of the node's state, for logs and monitoring.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub enum Observation {
    /// The node's role changed.
    Role {
        /// The current term.
        term: Term,
        /// The new role.
        role: RoleKind,
    },
    /// The known leader changed.
    Leader {
        /// The current term.
        term: Term,
        /// The leader; `None` while it is unknown.
        leader: Option<Member>,
    },
    /// The configuration in force changed.
    Configuration {
        /// The entry that made the configuration.
        id: EntryId,
        /// The members.
        configuration: Arc<Configuration>,
    },
    /// This leader starts a leadership transfer because of its disk or a priority.
    HandsOver {
        /// The target.
        to: Member,
        /// The reason.
        #[doc(hidden)]
        reason: HandOverReason,
    },
}

/// The reason why a leader transfers leadership without a request of an operator.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandOverReason {
    /// The target has a higher `Options::priority` and asked for leadership.
    Priority,
    /// A write of the leader takes longer than `Options::disk_stall_timeout`.
    DiskStalled,
    /// The leader's disk has no space for entries, and a majority without it has.
    DiskFull,
}

/// The role of a node in its term (§5.1), without the state of that role.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoleKind {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks whether it could win an election, without disturbing the current leader (dissertation §9.6).
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Leads.
    Leader,
}

impl RoleKind {
    /// Returns the role in lower case, as status and logs show it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}

impl fmt::Display for RoleKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The reason why a message of a peer was dropped. It is counted and not answered. For requests, see [`Rejection`].
#[doc(alias("DropReason"))]
#[derive(
    Clone,
    Copy,
    Debug,
    Hash,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    thiserror::Error,
)]
pub enum Refusal {
    /// The message belongs to another cluster or group.
    #[error("it belongs to another cluster or group")]
    Foreign,
    /// The message is addressed to another member, possibly to an earlier store of this node.
    #[error("it is meant for another member")]
    Misaddressed,
    /// The message comes from an earlier boot of its sender.
    #[error("it comes from an earlier boot of its sender")]
    EarlierBoot,
    /// The message answers an exchange that is over.
    #[error("it answers an exchange that is over")]
    StaleSession,
    /// No correct peer can have sent the message.
    #[error("no correct peer can have sent it")]
    Malformed,
    /// The message comes from a second leader of the same term.
    #[error("it comes from a second leader of one term")]
    SecondLeader,
    /// The entries of the log that are not durable yet have reached `Options::undurable_bytes_max`.
    #[error("too many bytes wait for the disk")]
    Undurable,
    /// The sender runs a release that is too old for this one.
    #[error("its sender runs a release that is too old: {UPGRADE_ADVICE}")]
    Outdated,
}

/// A condition that needs the attention of an operator.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, thiserror::Error)]
pub enum Alert {
    /// Messages are being refused. Issued once for each cause.
    ///
    /// `EarlierBoot`, `StaleSession` and `Undurable` need no action: a healthy cluster has them after a restart, a change of
    /// leader or the removal of a member, and while a disk is slow.
    #[error("a message from node {} (store {}) was refused: {refusal}", from.node, from.store)]
    Refused {
        /// The sender of the first refused message.
        from: Member,
        /// The cause.
        refusal: Refusal,
    },
    /// Two nodes claim to lead the same term. A node voted twice, for example because a disk was cloned or rolled
    /// back.
    #[error("node {} and node {} both claim to lead term {term}", known.node, claims.node)]
    TwoLeaders {
        /// The term.
        term: Term,
        /// The leader this node follows.
        known: Member,
        /// The second leader.
        claims: Member,
    },
    /// This node was removed from its cluster while it was disconnected.
    #[error(
        "this node was removed from its cluster by entry {}, as node {} says; attach it again, or reset it",
        configured.index, by.node
    )]
    Removed {
        /// The member that reported the removal.
        by: Member,
        /// The entry that made the configuration without this node.
        configured: EntryId,
    },
    /// A write takes longer than `Options::disk_stall_timeout`. Issued once for each stall.
    #[error("a write to the log takes longer than disk_stall_timeout; the disk stalls")]
    DiskStalled,
    /// A node lacks an entry that it had acknowledged as durable: its disk was rolled back, or ignored a sync. Both
    /// the leader and the node itself issue this alert. Until the node has the entries again, it does not campaign, and
    /// votes only for candidates that have them.
    ///
    /// The leader first asks the node again, so a late or repeated reply never causes it.
    #[error(
        "node {} acknowledged entry {acknowledged} and now lacks entry {lacks}; its disk lost durable data",
        peer.node
    )]
    Forgot {
        /// The node that lost entries, which may be this node.
        peer: Member,
        /// The last entry that the node had acknowledged.
        acknowledged: Index,
        /// The entry that the node lacks.
        lacks: Index,
    },
    /// Replicas have different states, although they applied the same entries.
    /// Issued again only if other nodes differ.
    #[error(
        "the members have different states after entry {index}: see {nodes}{}",
        Since(*equal)
    )]
    StatesDiffer {
        /// The nodes whose states differ from that of the majority, or all of them if no state has a majority.
        nodes: Laggards,
        /// The entry after which the states were compared.
        index: Index,
        /// The last entry after which they were equal, as far as this replica knows. All states begin equal, so it is 0
        /// at first.
        equal: Index,
    },
    /// A peer needs a snapshot, and the driver has not answered `Action::TakeSnapshot` within `Options::catch_up_timeout`.
    #[error(
        "node {} needs a snapshot, as every new member does, and this leader has not taken one yet; its driver has to answer \
         TakeSnapshot with SnapshotTaken",
        peer.node
    )]
    SnapshotOverdue {
        /// The peer that waits.
        peer: Member,
    },
}

/// The reason why a node halted.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum HaltReason {
    /// The entries of a leader conflict with an entry that is committed here (S48).
    #[error(
        "entry {index} is committed with term {committed}, and a leader sent it with term {found}"
    )]
    CommittedConflict {
        /// The index of the conflict.
        index: Index,
        /// The committed entry's term.
        committed: Term,
        /// The term in the leader's entry.
        found: Term,
    },
    /// A write of the log lane failed, so the content of the disk is unknown.
    #[error("the log could not be written")]
    StorageFailed,
    /// The log on disk is damaged: entries read back differ from those written.
    #[error(
        "the log is damaged at entry {index}; keep all files. If a majority of the other nodes runs, replace this node; \
         otherwise salvage its log"
    )]
    LogDamaged {
        /// The first entry that could not be read.
        index: Index,
    },
    /// The snapshot that the state machine starts from cannot be read.
    #[error(
        "the snapshot up to entry {} is damaged; keep all files. If a majority of the other nodes runs, replace this node; \
         otherwise salvage its log",
        id.index
    )]
    SnapshotDamaged {
        /// The last entry in the snapshot.
        id: EntryId,
    },
    /// A committed command does not decode. If this replica skipped it, its state would differ from the others'.
    #[error(
        "entry {index} is a command that this program does not know; start the version that wrote it, or one whose \
         types can read it: the log is whole. If a later program wrote it, its `version_of` does not declare the command, \
         or a new field lacks `skip_serializing_if`. A field that the writer omits needs `#[serde(default)]` here. \
         Otherwise a field or variant was renamed or removed"
    )]
    CommandUnknown {
        /// The index of the entry.
        index: Index,
    },
    /// The members have agreed on versions that this program does not know. The log and the state are unharmed.
    #[error(
        "the cluster uses {agreed}, and this program knows {known}; start the program that the other nodes run: the log \
         is whole"
    )]
    ProgramOutdated {
        /// The versions on which the members have agreed.
        agreed: Versions,
        /// The latest versions that this program knows.
        known: Versions,
    },
    /// The store was erased by a reset. Start the node again to attach it to a cluster.
    #[error("the store was reset; start the node again to attach it to a cluster")]
    Emptied,
    /// The last possible term is used up. Terms are never reused (S24).
    #[error("the last possible term is used up")]
    TermExhausted,
    /// The snapshot that the state machine starts from is intact, but its image is not of this program's types.
    #[error(
        "the snapshot up to entry {} is intact, but this program cannot decode its image; keep all files, and start the \
         program that wrote it, or one whose types can read it",
        id.index
    )]
    SnapshotUnknown {
        /// The last entry in the snapshot.
        id: EntryId,
    },
}
