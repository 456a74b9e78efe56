//! Inputs, outputs and errors of a host.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::error::OptionsError;
use crate::event::Input;
use crate::groups::protocol::packet::Packet;
use crate::membership::change::MEMBERS_MAX;
use crate::primitives::{ClusterId, GroupId, Identity, NodeId, ReplicaId, RequestId, StorageId};
use crate::replica::{Done, Output, RequestError, SnapshotDone, SnapshotJob, StateMachine, Task};

use super::procedures::{Procedure, ProcedureError, Report};
#[cfg(doc)]
use crate::groups::Groups;

/// An event or a request for a host.
///
/// Each request ends in one [`GroupsOutput::Done`], which names only its id. So the ids have to differ within the host.
#[derive(Debug)]
#[non_exhaustive]
pub enum GroupsInput<S: StateMachine> {
    /// Time has passed. Due at [`Groups::next_deadline`], and harmless at any other time.
    Tick,
    /// A packet arrived. It may be late or repeated.
    Receive(Packet),
    /// An input for one replica, such as `Persisted`. It is dropped if the replica is gone.
    Replica(ReplicaId, Input),
    /// The result of [`GroupsOutput::Snapshot`].
    SnapshotDone(ReplicaId, SnapshotDone<S::Image>),
    /// The result of [`GroupsOutput::Task`]. Report it even if the replica is gone, because it ends requests.
    TaskDone(ReplicaId, Box<Done<S>>),
    /// The process of a host has ended, as for [`Input::PeerDown`]. No driver has to report this, but it speeds up elections.
    HostDown(NodeId),
    /// Create a group with a voter on each of these hosts, which need not include this one. It succeeds once the
    /// configuration is durable on all of them. A repetition with the same hosts continues the same group. It fails with
    /// [`GroupsError::OtherCluster`] if a linked host has another group with this id.
    Create {
        /// The caller's id for the request.
        request: RequestId,
        /// The new group.
        group: GroupId,
        /// The hosts.
        hosts: Vec<NodeId>,
    },
    /// Add a voter on another host, which gets a new store and a snapshot. The request continues after a change of leader.
    Attach {
        /// The caller's id for the request.
        request: RequestId,
        /// The replica of this host.
        id: ReplicaId,
        /// The other host.
        host: NodeId,
    },
    /// Remove the member on a host, which may be this one. Its replica stays until that host gets `Delete`.
    Detach {
        /// The caller's id for the request.
        request: RequestId,
        /// The replica of this host.
        id: ReplicaId,
        /// The host of the member.
        host: NodeId,
    },
    /// Stop a replica, end its requests, and delete its store.
    Delete {
        /// The caller's id for the request.
        request: RequestId,
        /// The replica.
        id: ReplicaId,
        /// Whether to delete it although it is a member, as far as it knows. The group then loses its vote and its copy.
        force: bool,
    },
    /// The program does not want the store of [`GroupsOutput::CreateStore`] or
    /// [`GroupsInput::Reserve`], or could not create it, and has left none.
    StoreRefused(Identity),
    /// The store of [`GroupsOutput::DeleteStore`] is durably gone.
    StoreDeleted(ReplicaId),
    /// Check that no host has a group with this id, as `Create` does, and reserve the id for a store
    /// that you make yourself, for example from a backup. The id stays used until a replica of the
    /// group is inserted, or [`GroupsInput::StoreRefused`] or [`GroupsInput::StoreDeleted`] names
    /// the store.
    Reserve {
        /// The caller's id for the request.
        request: RequestId,
        /// The store, as the only member of a new cluster.
        identity: Identity,
    },
    /// The host has this store, but could not make or insert its replica. Its group id then counts as used, until the replica
    /// is inserted or [`GroupsInput::StoreDeleted`] names the store.
    StoreWithoutReplica(Identity),
    /// As [`GroupsInput::StoreRefused`], if the cause is a full disk. The request then fails with [`GroupsError::NoSpace`].
    NoSpaceForStore(Identity),
    /// Run a procedure on the groups of all hosts. It ends in [`GroupsOutput::Ended`] instead of `Done`, and [`Groups::progress`]
    /// shows how far it is. The drivers of all hosts have to carry out [`GroupsOutput::Discard`].
    Run {
        /// The caller's id for the request.
        request: RequestId,
        /// The procedure.
        procedure: Box<Procedure>,
    },
    /// End a procedure with [`ProcedureError::Cancelled`]. Changes that leaders have begun go on.
    Cancel {
        /// The id with which it was begun.
        request: RequestId,
    },
}

/// Work for the driver of a host.
#[derive(Debug)]
#[non_exhaustive]
pub enum GroupsOutput<S: StateMachine> {
    /// Send this to the host [`Packet::to`]. It may be lost. Send pulses ahead of queued packets.
    Send(Packet),
    /// An output of one replica, but no message and no snapshot job. Carry it out as for a single replica, and report
    /// completions with [`GroupsInput::Replica`].
    Replica(ReplicaId, Output<S>),
    /// Run this on the snapshot store of the replica, after its earlier jobs. Report [`GroupsInput::SnapshotDone`].
    Snapshot(ReplicaId, SnapshotJob<S::Image>),
    /// Run these calls of a replica that [defers](crate::replica::ReplicaOptions::defers_calls) them, on any thread. Report
    /// [`GroupsInput::TaskDone`].
    Task(ReplicaId, Box<Task<S>>),
    /// The end of the outputs of a replica in this drain. Its status and its events may have changed.
    Drained(ReplicaId),
    /// Durably create a store with this identity and an empty configuration, open it, and pass its replica to
    /// [`Groups::insert`]. Otherwise report [`GroupsInput::StoreRefused`] or [`GroupsInput::NoSpaceForStore`].
    CreateStore(Identity),
    /// Drop the pending work of a replica, delete its store, and report [`GroupsInput::StoreDeleted`]. No crash may leave a
    /// part of the log that can be opened: call [`Wal::wipe`](crate::wal::Wal::wipe) first, or durably rename the folder.
    /// Repeat a deletion that fails.
    DeleteStore(ReplicaId),
    /// A request to the host has ended.
    Done {
        /// The request.
        request: RequestId,
        /// The result.
        result: Result<(), GroupsError>,
    },
    /// A procedure has ended. It has succeeded only if the report [is complete](Report::is_complete).
    Ended {
        /// The request.
        request: RequestId,
        /// The result.
        result: Box<Result<Report, ProcedureError>>,
    },
    /// A procedure, perhaps of another host, has found that this store is no longer needed. Pass [`GroupsInput::Delete`] with `force`
    /// before the next drain, unless the store is gone. For a store without a replica, delete it and report
    /// [`GroupsInput::StoreDeleted`].
    Discard {
        /// The group.
        group: GroupId,
        /// The present id of the store, as in the replica's identity.
        store: StorageId,
    },
    /// [`Groups::client_addresses`] or [`Groups::connectivity`] may have changed. It comes only after
    /// [`Groups::advertise`].
    AddressesChanged,
    /// Durably store [`Groups::roster`] for the next start. It comes only after
    /// [`Groups::restore_hosts`].
    RosterChanged,
}

/// The reason why a request to a host has failed. The program has to act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GroupsError {
    /// There is no link to a host.
    #[error("host {0} is not known here; pass it to `set_hosts` first")]
    UnknownHost(NodeId),
    /// The list of hosts is empty or too long, or has a host twice.
    #[error(
        "expected 1 to {MEMBERS_MAX} hosts, each once; found {found}, of which {different} differ"
    )]
    Hosts {
        /// The length of the list.
        found: usize,
        /// The number of different hosts in it.
        different: usize,
    },
    /// A host did not confirm its store in time. The request may have had an effect, and can be repeated.
    #[error(
        "host {0} did not confirm its store in time; check that host and its disk, and repeat the request"
    )]
    NoAnswer(NodeId),
    /// The program on a host refused a new store, or its replica of the group has halted.
    #[error("the program on host {0} refused a store for the group, or its replica has halted")]
    Refused(NodeId),
    /// A host has reached `replicas_max`.
    #[error("host {0} has reached `replicas_max`; delete replicas there, or raise it")]
    Full(NodeId),
    /// As many requests to create or attach are pending as `replicas_max` allows.
    #[error(
        "`replicas_max` requests to create or attach are pending; try again when some have ended"
    )]
    Busy,
    /// A host has a replica of another group with the same id, such as one that was created on other hosts, or whose
    /// members have changed since.
    #[error(
        "host {host} has a replica with this group id in cluster {found}: the group exists with other stores; attach hosts to it, use another id, or delete all of its replicas first"
    )]
    OtherCluster {
        /// The host.
        host: NodeId,
        /// The cluster of its replica.
        found: ClusterId,
    },
    /// The replica was deleted or replaced, or never was on this host.
    #[error("this host has no such replica of group {0}")]
    NoReplica(GroupId),
    /// The replica does not know of its removal.
    #[error(
        "the replica of group {0} is a member, as far as it knows; detach its host first, or use `force` if that has succeeded"
    )]
    StillAMember(GroupId),
    /// Another `Attach` or `Detach` of the replica has this request id, and goes on.
    #[error("a pending change of this replica has the same request id; use a new id")]
    RequestInUse,
    /// The change of membership failed, or its outcome is not known.
    #[error(transparent)]
    Change(#[from] RequestError),
    /// A replica to insert belongs to another host.
    #[error("the replica has the node id {found}, expected {expected}")]
    OtherNode {
        /// The id of this host.
        expected: NodeId,
        /// The id in the replica's identity.
        found: NodeId,
    },
    /// The store of a replica to insert was created with voters. It could elect a leader beside that of the group.
    #[error("the new store of group {0} has voters; create it with `Configuration::default()`")]
    NotBlank(GroupId),
    /// The timeouts of a replica to insert and those of the host are in different units.
    #[error("the host's options do not fit the replica's `election_timeout`: {0}")]
    Options(#[from] OptionsError),
    /// The group of a replica to insert has another one here that has not halted, or its store is being created or deleted.
    #[error("this host already has a replica of group {0}, or is creating or deleting one")]
    Occupied(GroupId),
    /// A known host did not say in time whether it has a group with this id. No group was created.
    #[error(
        "host {0} did not say whether it has this group id, so nothing was created; start or upgrade that host, or give this one its address; if it is gone for good, forget it: pass the list of hosts without it to `set_hosts` or `raft-hosts set-hosts`"
    )]
    NotSurveyed(NodeId),
    /// A host has no space for a new store, or for the contents with which it would catch up. The request can be repeated.
    #[error(
        "the disk of host {0} is full, or its log has reached `log_bytes_max`; free space or delete replicas there, and repeat the request"
    )]
    NoSpace(NodeId),
    /// A host is [closed](Groups::set_closed) to new replicas.
    #[error(
        "host {0} is closed to new replicas; open it, pass it to `set_hosts` on another host if it was forgotten, or choose another host"
    )]
    Closed(NodeId),
    /// An earlier request to this host is creating another group with this id.
    #[error("another request is creating group {0}; try again when it has ended")]
    InCreation(GroupId),
}

/// The counters of a host. Those of its budgets are exact after a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupsStatus {
    /// The number of replicas.
    pub replicas: usize,
    /// The number of replicas that wait for a drain.
    pub ready: usize,
    /// The size of all entries in memory.
    pub tail_bytes: u64,
    /// The size of those that are not durable yet.
    pub undurable_bytes: u64,
    /// The number of pending requests of all replicas.
    pub requests: u64,
    /// The number of packets and completions that were meant for another host, or for a replica that is not here.
    pub dropped: u64,
}
