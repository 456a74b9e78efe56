//! Administration of a cluster from another process.
//!
//! This code runs on the caller's thread, and blocks while the thread of the client sends each order and repeats it. An order is a
//! request of an administrator, and a `Task` is any request to that thread. A position is a cluster and an index in its log. An
//! export is a backup that a node streams from its state, without a snapshot on its disk.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use raft_core::remote::{self, AdminRequest, Backup, MemberList, Reply, Task, TaskError};
use raft_core::replica::Position;
use raft_core::wal::Chunk;
use raft_core::{
    Bytes, ClusterId, EntryId, Index, MemberChange, MembershipChange, NodeId, RoleKind, Term,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::RemoteClient;
use crate::error::remote::RemoteError;
use crate::error::storage::StorageError;
use crate::membership::{Force, Joiner, MemberRole, Move};
use crate::os::clock::{self, after};
use crate::remote::options::RemoteOptions;
use crate::status::kinds::{MemberKind, read_role};
use crate::storage::folder::backup::{save_backup, save_export};
use crate::storage::folder::recordings::save_recording;

/// The status of a node in another process. The fields are those of [`ServerStatus`](crate::ServerStatus).
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct RemoteStatus {
    /// The node's id.
    pub id: NodeId,
    /// Its role in elections.
    #[serde(deserialize_with = "read_role")]
    pub role: RoleKind,
    /// The node's current term.
    pub term: Term,
    /// The leader of that term, if the node knows it.
    pub leader: Option<NodeId>,
    /// The last entry applied to the state machine.
    pub applied_index: u64,
    /// The [term of the last entry](crate::NodeStatus::last_term) of the log.
    pub last_term: Term,
    /// The index of that entry.
    pub last_index: u64,
    /// The members according to the node's log.
    pub members: Vec<RemoteMember>,
    /// The whole status in JSON, as `raft-kv status --json` prints it.
    #[serde(skip)]
    pub json: String,
}

/// A member of a cluster in other processes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct RemoteMember {
    /// The member's id.
    pub id: NodeId,
    /// Whether it votes.
    pub role: MemberKind,
    /// Whether the member is the leader.
    pub leader: bool,
    /// Its address for peers, if the configuration has one.
    pub address: Option<String>,
    /// Its address for clients, if it has advertised one.
    #[serde(skip)]
    pub client_address: Option<String>,
}

/// Administers a cluster with any state machine from another process. Its servers need a
/// [`ClientPort::admin_password`](crate::ClientPort::admin_password).
///
/// The calls block, and mean the same as those of [`Client`](crate::Client). They find a server like those of a
/// [`RemoteClient`]. Raise the timeout for changes that take longer: after [`RemoteError::Unknown`], look at the members.
#[derive(Clone, Debug)]
pub struct RemoteAdmin {
    pub(super) client: RemoteClient<()>,
    /// The cluster that gets its orders; [`ClusterId::NONE`] for the one that the client has met first.
    pub(super) cluster: ClusterId,
}

/// The reply to an order: its value, and the bytes after it.
struct OrderReply<T> {
    value: T,
    bytes: Bytes,
}

#[expect(
    clippy::missing_errors_doc,
    reason = "the type describes the errors of all its calls"
)]
impl RemoteAdmin {
    /// Creates an administrator, as [`RemoteClient::new`]. The password in the options is that for administration.
    pub fn new(options: RemoteOptions) -> Result<Self, RemoteError> {
        Ok(Self {
            client: RemoteClient::new(options)?,
            cluster: ClusterId::NONE,
        })
    }

    /// Returns an administrator with another timeout, which shares connections with this one.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            client: self.client.with_timeout(timeout),
            cluster: self.cluster,
        }
    }

    /// Returns the status of a node. It has to be a member, or be named in the options.
    pub fn status(&self, node: NodeId) -> Result<RemoteStatus, RemoteError> {
        self.read_status(Some(node), AdminRequest::Status)
    }

    /// Returns the status of any node that answers, even without a leader.
    pub fn any_status(&self) -> Result<RemoteStatus, RemoteError> {
        self.read_status(None, AdminRequest::Status)
    }

    /// Returns the members according to a node that has contact with the leader. It may not know of the very latest change.
    pub fn members(&self) -> Result<Vec<RemoteMember>, RemoteError> {
        Ok(self.read_status(None, AdminRequest::Members)?.members)
    }

    /// Creates a cluster with one node, as [`Client::init`](crate::Client::init). `address` is that for its peers.
    pub fn init(&self, node: NodeId, address: impl Into<String>) -> Result<bool, RemoteError> {
        self.order_value(Some(node), AdminRequest::Init(node, address.into()))
    }

    /// Adds nodes, as [`Client::attach`](crate::Client::attach).
    pub fn attach(&self, joiners: Vec<Joiner>) -> Result<EntryId, RemoteError> {
        let joiners = joiners.into_iter().map(to_remote).collect();
        self.order_value(None, AdminRequest::Attach(joiners))
    }

    /// Removes nodes, as [`Client::detach`](crate::Client::detach).
    pub fn detach(&self, nodes: &[NodeId]) -> Result<EntryId, RemoteError> {
        let changes = nodes.iter().map(|&node| MemberChange::Remove { node });
        self.change_membership(MembershipChange::new(changes))
    }

    /// Replaces a member that has lost its disk, as [`Client::replace`](crate::Client::replace).
    pub fn replace(
        &self,
        node: NodeId,
        address: impl Into<String>,
    ) -> Result<EntryId, RemoteError> {
        self.order_value(None, AdminRequest::Replace(node, address.into()))
    }

    /// Changes the address of a member, as [`Client::set_address`](crate::Client::set_address).
    pub fn set_address(
        &self,
        node: NodeId,
        address: impl Into<String>,
        force: Force,
    ) -> Result<EntryId, RemoteError> {
        let address = address.into();
        match force {
            Force::No => self.order_value(None, AdminRequest::Move(node, address)),
            Force::Yes => {
                self.change_membership(MembershipChange::new([Move { node, address }.change()]))
            }
        }
    }

    /// Promotes or demotes members, as [`Client::change_membership`](crate::Client::change_membership).
    pub fn change_membership(&self, change: MembershipChange) -> Result<EntryId, RemoteError> {
        self.order_value(None, AdminRequest::Change(change))
    }

    /// Lets the members agree on a version, as [`Client::agree_version`](crate::Client::agree_version).
    pub fn agree_version(&self, version: u32) -> Result<EntryId, RemoteError> {
        self.order_value(None, AdminRequest::AgreeVersion(version))
    }

    /// Transfers leadership, as [`Client::transfer_leadership`](crate::Client::transfer_leadership).
    pub fn transfer_leadership(&self, to: Option<NodeId>) -> Result<Term, RemoteError> {
        self.order_value(None, AdminRequest::Transfer(to))
    }

    /// Writes a backup of a node's state to a new file on this machine, and returns the last entry in it. It has all writes
    /// that were acknowledged before the call, so it needs a leader. If the node restarts, the call waits until it has caught
    /// up again. It fails if another cluster answers in its place.
    pub fn backup(&self, node: NodeId, to: &Path) -> Result<EntryId, StorageError> {
        let until = after(self.client.timeout);
        let task = Task::position().only_in(self.cluster);
        let position: Position = self.client.wait(task, |mut reply| reply.take_value())?;
        let applied_of = |json: &[u8]| {
            let status: RemoteStatus = serde_json::from_slice(json).ok()?;
            Some(Index(status.applied_index))
        };
        let snapshot = self.take_snapshot(Backup::new(node, position, until, applied_of));
        self.download(node, snapshot, Some(position), to)
    }

    /// Writes a backup of what a node has applied, even without a leader. Acknowledged writes may be missing.
    pub fn backup_stale(&self, node: NodeId, to: &Path) -> Result<EntryId, StorageError> {
        let snapshot = self.order_value(Some(node), AdminRequest::Snapshot);
        self.download(node, snapshot, None, to)
    }

    /// Saves the recording of a node to a new file on this machine, as [`Server::record`](crate::Server::record).
    pub fn record(&self, node: NodeId, to: &Path) -> Result<(), StorageError> {
        let fetch = |attachment| self.order::<()>(Some(node), AdminRequest::Record(attachment));
        let mut pieces = Vec::new();
        let recording = fetch(None)?.bytes;
        if !recording.is_empty() {
            pieces.push(recording);
        }
        // The attachments follow by their numbers. The reply after the last one is empty.
        for number in 0.. {
            let attachment = fetch(Some(number))?.bytes;
            if attachment.is_empty() {
                break;
            }
            pieces.push(attachment);
        }
        save_recording(to, &pieces)
    }

    /// Asks a node until it has caught up and taken the snapshot for a backup. Returns the last entry in that snapshot.
    fn take_snapshot(&self, mut backup: Backup) -> Result<EntryId, RemoteError> {
        loop {
            let reply = self.client.wait(backup.task(), Ok)?;
            let step = backup.advance(clock::now(), reply);
            match step.map_err(|error| RemoteError::of(error, self.client.timeout))? {
                ControlFlow::Break(snapshot) => return Ok(snapshot),
                ControlFlow::Continue(pause) => clock::sleep(Duration::from(pause)),
            }
        }
    }

    /// Copies a snapshot of a node to a new file, and returns the last entry in it. If the node has refused to take the snapshot or
    /// refuses to read it, copies an export of its state instead. With `least`, only the cluster of that position is asked, and an
    /// export has to contain its entry.
    fn download(
        &self,
        node: NodeId,
        snapshot: Result<EntryId, RemoteError>,
        least: Option<Position>,
        to: &Path,
    ) -> Result<EntryId, StorageError> {
        let cluster = least.map_or(self.cluster, |position| position.cluster);
        let least = least.map_or(Index(0), |position| position.index);
        let has_read_chunk = Cell::new(false);
        let read = |id, offset| -> Result<Chunk, StorageError> {
            let task =
                Task::order(Some(node), AdminRequest::ReadSnapshot(id, offset)).only_in(cluster);
            let reply = self.client.wait(task, split)?;
            has_read_chunk.set(true);
            Ok(Chunk {
                total: reply.value,
                bytes: reply.bytes,
            })
        };

        let copied = match snapshot {
            Ok(id) => save_backup(to, |offset| read(id, offset)).map(|()| id),
            Err(error) => Err(StorageError::from(error)),
        };
        // A node without space takes no snapshot, or removes it during the copy. Refusals have only a text, so any of them leads to
        // the export.
        let Err(StorageError::Remote(refusal @ RemoteError::Refused(_))) = copied else {
            return copied;
        };

        has_read_chunk.set(false);
        match save_export(to, least, read) {
            // A release without exports refuses the first chunk. The refusal of the snapshot then says more.
            Err(StorageError::Remote(RemoteError::Refused(_))) if !has_read_chunk.get() => {
                Err(refusal.into())
            }
            saved => saved,
        }
    }

    /// Gives an order whose reply is a status, and adds to its members the client addresses from the node's roster.
    fn read_status(
        &self,
        node: Option<NodeId>,
        order: AdminRequest,
    ) -> Result<RemoteStatus, RemoteError> {
        let OrderReply {
            value: roster,
            bytes: json,
        } = self.order::<MemberList>(node, order)?;
        let mut status: RemoteStatus = serde_json::from_slice(&json)
            .map_err(|error| RemoteError::Refused(format!("cannot read the status: {error}")))?;
        for member in &mut status.members {
            if let Some((_, address)) = roster.members.iter().find(|(id, _)| *id == member.id) {
                member.client_address.clone_from(address);
            }
        }
        status.json = String::from_utf8_lossy(&json).into_owned();
        Ok(status)
    }

    /// Gives an order to this node, or to any, and waits for the reply.
    fn order<T: DeserializeOwned>(
        &self,
        node: Option<NodeId>,
        order: AdminRequest,
    ) -> Result<OrderReply<T>, RemoteError> {
        self.client
            .wait(Task::order(node, order).only_in(self.cluster), split)
    }

    /// Does the same for an order whose reply is only a value.
    fn order_value<T: DeserializeOwned>(
        &self,
        node: Option<NodeId>,
        order: AdminRequest,
    ) -> Result<T, RemoteError> {
        Ok(self.order(node, order)?.value)
    }
}

/// Splits the reply to an order into its value and the bytes after it.
fn split<T: DeserializeOwned>(mut reply: Reply) -> Result<OrderReply<T>, TaskError> {
    let value = reply.take_value()?;
    let bytes = reply.into_bytes();
    Ok(OrderReply { value, bytes })
}

/// Converts a joiner to the type on the wire.
fn to_remote(joiner: Joiner) -> remote::Joiner {
    let mut sent = remote::Joiner::new(joiner.node, joiner.address);
    sent.is_learner = joiner.part == MemberRole::Learner;
    sent
}
