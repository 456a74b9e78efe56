//! Inputs of a node: events that the driver reports, and requests of callers.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::entry::Entry;
use crate::membership::change::MembershipChange;
use crate::membership::guards::Guards;
use crate::membership::versions::Versions;
use crate::message::Envelope;
use crate::primitives::{
    Boot, ClusterId, EntryId, Index, Member, NodeId, PersistId, ReadTicket, RequestId,
    SnapshotTicket, StorageId, Term, Time,
};
use crate::snapshot::SnapshotMeta;

/// An input, and the time at which the driver took it.
///
/// The driver reads the clock *after* it has the input in hand. The node's own time never runs backwards.
#[derive(Clone, Debug, Hash)]
pub struct Event {
    /// The time of a monotonic clock.
    pub at: Time,
    /// The input.
    pub input: Input,
}

/// An event or a request.
#[derive(Clone, Debug, Hash)]
#[non_exhaustive]
pub enum Input {
    /// Time has passed. Due at `Node::next_deadline`, and harmless at any other time.
    Tick,
    /// A message arrived. It may be late, repeated, foreign or forged.
    Receive(Box<Envelope>),
    /// Replicate this command. Resolved exactly once. With a replica, call
    /// [`Replica::propose`](crate::replica::Replica::propose) instead.
    Propose {
        /// The caller's id for the request.
        request: RequestId,
        /// An opaque command of at most `Options::command_bytes_max` bytes.
        command: Bytes,
    },
    /// Find the index that a read has to wait for. Resolved exactly once.
    Read {
        /// The caller's id for the request.
        request: RequestId,
        /// The guarantee that the read needs.
        consistency: Consistency,
    },
    /// Change the membership. Resolved exactly once, when the new configuration is committed. Any node accepts the
    /// request; a follower forwards it to the leader.
    ChangeMembership {
        /// The caller's id for the request.
        request: RequestId,
        /// The changes.
        change: MembershipChange,
    },
    /// Transfer leadership to another voter. Resolved exactly once. Any node accepts the request. If there is no
    /// leader and this node is the target, it campaigns, and the request waits for the result.
    TransferLeadership {
        /// The caller's id for the request.
        request: RequestId,
        /// The new leader; `None` for a caught-up voter whose disk and state machine are healthy. One with a lower priority
        /// than the leader's, or with priority 0, is the last choice.
        to: Option<NodeId>,
    },
    /// Make the leader step down. It transfers leadership if another voter can take over, and steps down in any case.
    /// Resolved exactly once. Any node accepts the request; a follower forwards it to the leader.
    StepDown {
        /// The caller's id for the request.
        request: RequestId,
    },
    /// Start an election now, with a pre-vote first. Ignored by a leader, by a node that is not a voter, while a lease
    /// promise to a leader is in force, and while the disk stalls.
    Campaign,
    /// Every write of the log lane up to `id` is durable, including its directory entry.
    Persisted {
        /// The store that holds the writes, as given in `Persist`.
        store: StorageId,
        /// The boot of the node that requested the writes, as given in `Persist`.
        boot: Boot,
        /// The last durable write.
        id: PersistId,
    },
    /// The state machine has applied every entry up to `index`.
    Applied {
        /// The last applied entry.
        index: Index,
    },
    /// The result of `Action::ReadLog`.
    LogRead {
        /// The ticket of the request.
        ticket: ReadTicket,
        /// The result.
        outcome: LogReadOutcome,
    },
    /// A snapshot of the state machine was taken. It is verified and synced, including its directory entry.
    SnapshotTaken {
        /// The snapshot.
        snapshot: SnapshotMeta,
    },
    /// The snapshot requested by `Action::ReceiveSnapshot` has arrived. It is verified and synced, including its
    /// directory entry.
    SnapshotReceived {
        /// The ticket of the request.
        ticket: SnapshotTicket,
        /// The snapshot, which may be newer than the requested one.
        snapshot: SnapshotMeta,
    },
    /// The snapshot requested by `Action::ReceiveSnapshot` could not be fetched. The node may request it again.
    SnapshotFailed {
        /// The ticket of the request.
        ticket: SnapshotTicket,
    },
    /// The state machine was replaced by the snapshot of `Action::RestoreSnapshot`.
    SnapshotRestored {
        /// The last entry in the snapshot.
        id: EntryId,
    },
    /// The snapshot of `Action::RestoreSnapshot` cannot be read, although it was verified before. The node halts.
    SnapshotDamaged {
        /// The last entry in the snapshot.
        id: EntryId,
    },
    /// This program cannot decode an entry of `Action::Apply`. The node halts.
    CommandUnknown {
        /// The index of the entry.
        index: Index,
    },
    /// Create a cluster with this node as its only voter. Resolved exactly once, with `Outcome::Alone`. Refused unless
    /// the store belongs to no cluster.
    Init {
        /// The caller's id for the request.
        request: RequestId,
        /// The id of the new cluster, drawn from the operating system's randomness.
        cluster: ClusterId,
        /// The new store id, also drawn at random.
        store: StorageId,
        /// The address at which peers reach this node, opaque to consensus.
        address: String,
    },
    /// Become a cluster of one that keeps everything in the log. Resolved exactly once. Like a restart, it drops the entries that a full
    /// disk has not stored, unless they are known to be committed. Free space first to keep them.
    ///
    /// Of several survivors, choose the one whose last entry has the highest term, and then the
    /// highest index (§5.4.1). Keep the other stores until the result is checked.
    Solo {
        /// The caller's id for the request.
        request: RequestId,
        /// The current cluster. The request is refused if the node belongs to another one.
        expect: ClusterId,
        /// The id of the new cluster, drawn from the operating system's randomness.
        cluster: ClusterId,
        /// The new store id, also drawn at random. Votes and promises of the old store id end.
        store: StorageId,
        /// The least term of the new cluster: [`Term::after_recovery`] of the node's term. The other
        /// nodes may have had later leaders, whose fencing tokens this node does not know.
        term_min: Term,
    },
    /// Erase the node's state, so that the node can be attached to a cluster. Resolved exactly once; then the node
    /// halts. Ask [`Admin::check_reset`](crate::replica::Admin::check_reset) first: a member would
    /// lose its vote and the entries that it has acknowledged.
    Reset {
        /// The caller's id for the request.
        request: RequestId,
        /// The new store id, drawn from the operating system's randomness.
        store: StorageId,
    },
    /// The store is durably empty and has its new id. Answers `Action::Wipe`.
    Wiped {
        /// The new store id.
        store: StorageId,
    },
    /// The transport cannot reach this peer, or lost messages that were on their way to it. The leader sends appends
    /// again from the last acknowledged entry.
    ///
    /// If the peer is the leader, reads and unsent proposals wait until it responds or another node leads. A proposal
    /// that was already forwarded waits for its answer for at most one election timeout.
    PeerUnreachable {
        /// The peer.
        peer: Member,
    },
    /// The process of this peer has ended, as far as the driver can tell: its machine refuses connections on a port
    /// that accepted them before.
    ///
    /// This has the effects of `PeerUnreachable`. In addition, the followers of a failed leader campaign earlier:
    /// after the random part of the election timeout, and after their lease promises have ended. Proposals that were
    /// forwarded to the leader end as `Outcome::Unknown`. A false report costs at most an election, and only if most
    /// voters receive it.
    PeerDown {
        /// The peer.
        peer: Member,
    },
    /// A write or a sync of the log lane failed. The driver has executed none of the later operations.
    StorageFailed,
    /// The disk has no space for entries. The driver keeps the pending writes until there is space again.
    StorageFull,
    /// The disk has space again.
    StorageAvailable,
    /// Replicate a command that is valid only in one term, for example because the leader computed it from its own state.
    /// It is appended in that term or not at all, so only the leader of the term accepts it. Resolved exactly once.
    ProposeInTerm {
        /// The caller's id for the request.
        request: RequestId,
        /// The term, usually the [token](crate::Leadership::token) under which the command was computed.
        term: Term,
        /// The command, as for `Propose`.
        command: Bytes,
    },
    /// The state of the state machine was found to be wrong, or right again. A node with a wrong state still stores entries
    /// and votes, but leads only if no other voter can. A replica reports this itself.
    StateJudged {
        /// Whether the state is wrong.
        is_wrong: bool,
    },
    /// A peer waits to apply the entries that are committed now, for example because the driver proposed one on its
    /// behalf. A leader then sends it the commit index without waiting for the next heartbeat. No driver has to report
    /// this.
    CommitAwaited {
        /// The peer. The leader's own member stands for all peers, and only keeps a leader on a
        /// [host](crate::groups) from deferring its next heartbeats.
        peer: Member,
    },
    /// The link to the host of a peer has changed, or the peer's claim. A leader also gets its own claim. While claims
    /// replace its heartbeats, the deadline of a node is the largest time.
    ///
    /// [`Groups`](crate::groups::Groups) gives this input and the following ones. No driver has to.
    #[doc(hidden)]
    Link {
        /// The peer.
        peer: Member,
        /// The term of the claim. The input is ignored in any other one.
        term: Term,
        /// The new state.
        state: LinkState,
        /// The last time at which the link was known to work.
        heard: Time,
    },
    /// Make a blank store a member of a new cluster. Each of the voters gets the same input. Ignored unless the store
    /// is one of them. A store that has heard from a leader ignores it too, unless its formation has bound it.
    Bootstrap {
        /// The id of the new cluster. No other set of voters may have it.
        cluster: ClusterId,
        /// The initial voters.
        voters: Vec<Member>,
        /// The latest versions with which the cluster may begin. A voter that holds its versions
        /// has to be taken into account.
        versions: Versions,
    },
    /// Handle an election timeout that is due without a campaign, because too many other groups
    /// campaign. A leader with a slow disk waits a heartbeat interval before it hands over.
    PostponeCampaign,
    /// Start or stop to refuse entries as at `Options::undurable_bytes_max`, because too many of other groups wait for the disk.
    Throttle {
        /// Whether entries are refused.
        is_throttled: bool,
    },
    /// Free unused buffers, and the entries in memory that are committed and durable.
    ReleaseMemory,
    /// The hard state and the snapshot marks of the writes up to this one are durable, although entries of these writes still
    /// wait for space. No driver has to report this: the logs of [`wal`](crate::wal) do, so that votes never wait behind commands.
    ///
    /// The commit index on the disk may not cover an entry that waits. A mark whose snapshot contains such entries has to
    /// replace the log, as an installed one does.
    PersistedAhead {
        /// The store of the write.
        store: StorageId,
        /// The boot of the write.
        boot: Boot,
        /// The write.
        id: PersistId,
    },
    /// Until `StorageAvailable`, keep entries that have no space in memory, and apply the committed ones from there. That needs
    /// a state machine without a store of its own, and a log that reports `PersistedAhead`. A replica reports this itself: see
    /// [`applies_from_memory`](crate::replica::ReplicaOptions::applies_from_memory).
    ApplyFromMemory,
    /// Evict the oldest durable entries while those in memory take more than this, even if they are
    /// not committed. A leader ignores it: it limits its uncommitted entries by refusing commands.
    EvictEntries {
        /// The size that may stay in memory.
        bytes_max: u64,
    },
    /// Write the hard state again. The completion shows that the disk of an idle node still works.
    RewriteHardState,
    /// Replace the limits that follow from a list of peers. Only a
    /// [`Formation`](crate::replica::Formation) creates this input.
    #[doc(hidden)]
    Guard(Guards),
}

/// The state of the link to the host of a peer.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkState {
    /// The host is silent, or does not hear this one.
    Down,
    /// The link works, or nothing is known of it.
    Up,
    /// The link works, and the peer claims to lead this node or to follow it.
    Claimed,
}

impl Input {
    /// Returns the id of the request, or `None` for an event.
    pub(crate) const fn request(&self) -> Option<RequestId> {
        if let Self::Propose { request, .. }
        | Self::ProposeInTerm { request, .. }
        | Self::Read { request, .. }
        | Self::ChangeMembership { request, .. }
        | Self::TransferLeadership { request, .. }
        | Self::StepDown { request }
        | Self::Init { request, .. }
        | Self::Solo { request, .. }
        | Self::Reset { request, .. } = self
        {
            Some(*request)
        } else {
            None
        }
    }
}

/// The guarantee of a read.
#[derive(Clone, Copy, Debug, Hash, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// Linearizable, regardless of clocks: a majority confirms the leader after the read was requested.
    #[default]
    Linearizable,
    /// Linearizable as long as clocks drift apart no faster than `Options::clock_drift_per_mille`: the read relies on
    /// the leader's lease (dissertation §6.4.1). Without a lease the read is handled as `Linearizable`.
    Lease,
}

/// The result of reading the log on disk.
#[derive(Clone, Debug, Hash)]
pub enum LogReadOutcome {
    /// Contiguous entries from the requested index on, at least one.
    Entries(Vec<Entry>),
    /// The entries were compacted into a snapshot, or are damaged and in a snapshot.
    Compacted,
    /// The entries cannot be read: the log is damaged.
    Damaged,
}
