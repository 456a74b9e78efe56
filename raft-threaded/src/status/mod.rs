//! The status of a server, as reported to operators and clients.

pub(crate) mod health;
pub(crate) mod host;
mod json;
pub(crate) mod kinds;
pub(crate) mod log_stats;

use std::collections::BTreeMap;

#[cfg(doc)]
use raft_core::replica::StateMachine;
use raft_core::replica::{self, FormationWait};
use raft_core::{
    Configuration, DiskHealth, EntryId, HaltReason, Identity, Leadership, NodeId, RoleKind, Term,
};
use serde::{Serialize, Serializer};

use crate::status::kinds::{MemberKind, Standing, write_word};
use crate::status::log_stats::SyncTimes;

/// A snapshot of a server's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ServerStatus {
    /// The node's id.
    pub id: u64,
    /// Its role in elections.
    #[serde(serialize_with = "write_word")]
    pub role: RoleKind,
    /// Whether it is a member.
    pub standing: Standing,
    /// The node's current term.
    pub term: u64,
    /// The leader of that term, if this node knows it.
    pub leader: Option<u64>,
    /// The reason why this node knows no leader, as far as it can tell: the voters with which it cannot exchange
    /// messages, if any, or [what it waits for](NodeStatus::waiting_for) to get a cluster.
    pub no_leader: Option<String>,
    /// The nodes in its [list of peers](crate::Server::set_peers) that are no members and do not
    /// answer, each with its address and the cause.
    pub silent_peers: Vec<String>,
    /// The reason why writes through this node fail although there is a leader, as far as the node knows.
    pub writes_fail: Option<String>,
    /// The last change of leader that this node has seen since its start, if any.
    pub leader_change: Option<LeaderChangeStatus>,
    /// The number of these changes, by reason in a word.
    pub leader_changes: BTreeMap<&'static str, u64>,
    /// The last entry known to be committed.
    pub commit_index: u64,
    /// The last entry applied to the state machine.
    pub applied_index: u64,
    /// The last entry that the leader has committed, while this node has not applied it yet.
    pub awaited_index: Option<u64>,
    /// The first entry that the log may contain; earlier entries are in a snapshot.
    pub first_index: u64,
    /// The last entry of the log.
    pub last_index: u64,
    /// The state of the node as types, for programs. Only its `last_term` is serialized.
    #[serde(rename = "last_term", serialize_with = "serialize_last_term")]
    pub node: NodeStatus,
    /// The latest snapshot on this node's disk, as `term.index` of the last entry in it.
    pub snapshot_id: Option<String>,
    /// The reason why this node could not take or restore its latest snapshot, if it could not.
    /// Meanwhile, its log grows.
    pub snapshot_failure: Option<String>,
    /// The snapshot that the leader is sending to this node, if any.
    pub receiving: Option<ReceivingStatus>,
    /// The last entry that is durable on this node's disk.
    pub durable_index: u64,
    /// Set after the disk lost acknowledged entries, for example because an old copy was restored: the node lacks
    /// committed entries up to this index. Until the leader has sent them again, it does not lead, and votes only for
    /// nodes that have them.
    pub recovering: Option<u64>,
    /// How often that has been found since the start. The disk is not reliable.
    pub disk_losses: u64,
    /// The state of the log's disk. Unless it is healthy, free space, or transfer leadership to
    /// another node.
    #[serde(serialize_with = "write_word")]
    pub disk: DiskHealth,
    /// The cluster's id, in hexadecimal; zero for a node that waits to be attached to a cluster.
    pub cluster_id: String,
    /// The store's id, in hexadecimal.
    pub store_id: String,
    /// The number of times that the store was opened.
    pub boot: u64,
    /// The process id.
    pub process_id: u32,
    /// The ids of the voters.
    pub voters: Vec<u64>,
    /// The ids of the voters that leave when the current change of membership completes.
    pub outgoing: Vec<u64>,
    /// The ids of the learners: they receive all entries and do not vote.
    pub learners: Vec<u64>,
    /// The entry that created the current configuration, as `term.index`. A change of membership can require it.
    pub configuration_id: String,
    /// The change of membership in progress, if this node knows of one. While new voters catch up, only the leader does.
    pub membership_change: Option<String>,
    /// All members of the configuration.
    pub members: Vec<MemberStatus>,
    /// The number of further voters that may fail before writes do. Voters that are unreachable, or whose disk is full or
    /// stalled, count as failed. Links between followers that are broken lower it, too. Only the leader knows this.
    pub failures_tolerated: Option<u64>,
    /// The members whose states differ, although they applied the same entries; `None` if there are none, or if the state
    /// machine has no [canonical image](StateMachine::canonical_image).
    pub divergence: Option<DivergenceStatus>,
    /// The last entry after which the state of this node was equal to that of other members, since its start.
    pub compared_index: Option<u64>,
    /// The number of requests without an outcome.
    pub pending_requests: u32,
    /// The number of connected clients.
    pub clients: u64,
    /// The number of client commands received since the start.
    pub commands: u64,
    /// The memory for commands that are not executed yet and for replies that clients have not read; unknown for a server
    /// without a port for clients.
    pub client_memory_bytes: Option<u64>,
    /// The limit of that memory for all clients together.
    pub client_memory_limit_bytes: Option<u64>,
    /// The memory that counts for the data, as a [front](crate::front) reports it.
    pub data_bytes: Option<u64>,
    /// The size from which writes that add data are refused: the quota, or what the disk can hold.
    pub data_limit_bytes: Option<u64>,
    /// The number of log syncs since the start.
    pub log_syncs: u64,
    /// The number of writes that these syncs made durable.
    pub log_writes: u64,
    /// The number of bytes of log records written since the start.
    pub log_bytes: u64,
    /// The distribution of the durations of log syncs.
    pub log_sync_times: SyncTimes,
    /// Calls of the state machine since the start, by method. Those of a call that is still running are missing.
    pub machine_calls: Vec<MachineCallsStatus>,
    /// The number of messages from peers that were rejected because they came from another cluster, were meant for
    /// another node, or were invalid.
    pub refused_messages: u64,
    /// The number of clients that were refused since the start; `None` without a port for clients. `raft-kv` refuses those
    /// above its limit, and the ports of [`Server::serve_clients`](crate::Server::serve_clients) also those with a wrong
    /// password, or with messages of another protocol or version.
    pub refused_clients: Option<u64>,
    /// Whether the front refuses new clients now, because all places for clients are taken.
    pub refuses_clients: bool,
    /// The reason why the node halted, if it has.
    pub halted: Option<String>,
    /// The number of items in the state, if a [front](crate::front) reports it: the keys of `raft-kv`.
    pub keys: Option<u64>,
    /// Space on the disk of the data folder, measured within the last seconds; unknown for a server without a
    /// data folder, and on a file system that reports no size.
    pub space: Option<SpaceStatus>,
    /// Memory of the process in RAM, measured within the last seconds; unknown on systems other than Linux.
    pub memory_bytes: Option<u64>,
    /// The memory that the process may use: that of the machine or of its control group, or 7/8 of its `ulimit`, whichever is least.
    pub memory_limit_bytes: Option<u64>,
    /// The certificates, checked within the last seconds; none without TLS.
    pub certificates: Option<CertificateStatus>,
    /// The round of the peers' secret: `accept`, `dial` or `require`; none without a secret.
    pub secret_round: Option<&'static str>,
    /// The reason why the changed password file is not used, if there is one. The previous passwords stay valid.
    pub unused_passwords: Option<String>,
    /// The recordings in the data folder, oldest first. The server saves one when it halts or panics, or when a disk or a
    /// node broke its promises.
    pub recordings: Vec<String>,
    /// The version of the program or library.
    pub version: &'static str,
    /// The formats that this version writes.
    pub formats: FormatsStatus,
}

/// The state of a node, in the types of [`raft_core`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The cluster, the node's id and the id of its store.
    pub identity: Identity,
    /// The node's term and role, the leader, and whether this node may act as the leader.
    pub leadership: Leadership,
    /// The members of the cluster with their addresses.
    pub configuration: Configuration,
    /// The entry that created this configuration.
    pub configured: EntryId,
    /// The term of the last entry of the log. Of two logs, that with the higher one is more up to
    /// date. [`ServerStatus::last_index`] decides only between equal terms.
    pub last_term: Term,
    /// The last entry in the latest snapshot on this node's disk.
    pub snapshot: Option<EntryId>,
    /// The state of the log's disk.
    pub disk: DiskHealth,
    /// The limit other than free space that the disk has reached within the last seconds, with its
    /// remedy: no free inodes, or a disk quota.
    pub disk_limit: Option<String>,
    /// The reason why the node halted, if it has.
    pub halted: Option<HaltReason>,
    /// The latest version of commands that this program knows.
    pub commands_version: u32,
    /// The version of the commands on which the members have agreed.
    pub agreed_version: u32,
    /// Whether this node keeps its cluster from enabling new versions.
    pub holds_versions: bool,
    /// The troubles that the replica has found by itself. [`ServerStatus::troubles`] has all, with their causes.
    pub troubles: Vec<replica::HealthIssue>,
    /// Why the file of the latest snapshot is of no use for the next start, if that is known.
    pub lost_snapshot: Option<String>,
    /// The cause of [`HealthIssue::LessRoom`](crate::HealthIssue::LessRoom).
    pub less_room: Option<String>,
    /// The reason why a node with a [list of peers](crate::Server::set_peers) has no cluster yet.
    pub waiting_for: Option<FormationWait>,
    /// The nodes in its list of peers that belong to another cluster.
    pub in_other_clusters: Vec<NodeId>,
}

impl NodeStatus {
    /// Returns the address of a member for its peers, if the configuration has one.
    #[must_use]
    pub fn address_of(&self, node: NodeId) -> Option<&str> {
        let member = self.configuration.member_of(node)?;
        let address = self.configuration.addresses.get(&member);
        address.map(String::as_str)
    }
}

/// Gives the JSON a field that [`ServerStatus`] cannot get, because programs may construct it.
fn serialize_last_term<S: Serializer>(node: &NodeStatus, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(node.last_term.0)
}

/// Calls of one method of the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MachineCallsStatus {
    /// The name of the method in [`StateMachine`].
    pub method: &'static str,
    /// The number of calls.
    pub calls: u64,
    /// Their total duration, in microseconds.
    pub micros: u64,
    /// The longest duration, in microseconds. Calls in a row count as one.
    pub longest_micros: u64,
}

/// A change of leader as one node has seen it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LeaderChangeStatus {
    /// The former leader.
    pub from: u64,
    /// The new leader, once there is one.
    pub to: Option<u64>,
    /// The term of the new leader, once there is one.
    pub term: u64,
    /// The time since this node lost the former leader, in seconds.
    pub seconds_ago: u64,
    /// The reason, as in the log.
    pub reason: String,
}

/// Members whose states differ, although they applied the same entries. The cause is an entry between the two comparisons,
/// or damage since the earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DivergenceStatus {
    /// The members whose states differ from that of the majority, or all of them if no state has a majority.
    pub nodes: Vec<u64>,
    /// The members with the state of the majority, if there is one.
    pub majority: Vec<u64>,
    /// The entry after which the states were compared.
    pub index: u64,
    /// The last entry after which they were equal, as far as this node knows; 0 if it knows none.
    pub equal_index: u64,
    /// The same in words.
    pub text: String,
}

impl DivergenceStatus {
    /// Returns whether the majority shows that the state of a node is wrong.
    #[must_use]
    pub fn is_wrong(&self, node: u64) -> bool {
        !self.majority.is_empty() && self.nodes.contains(&node)
    }
}

/// Space on the disk of a data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SpaceStatus {
    /// The space that the node can still use.
    pub free_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
    /// The space that the log takes, including files prepared for it.
    pub log_bytes: u64,
    /// The space that snapshots take.
    pub snapshot_bytes: u64,
    /// Whether the next file of the log and the next snapshot may not fit: soon, the disk will be full.
    pub almost_full: bool,
    /// If the disk is full: how much more space must be free before the node accepts commands.
    pub missing_bytes: u64,
}

/// The certificates of a node. Times are in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CertificateStatus {
    /// The SHA-256 fingerprint of the node's certificate, as `openssl x509 -fingerprint -sha256` prints it.
    pub fingerprint: Option<String>,
    /// The time from which the node's certificate is valid.
    pub valid_from: Option<u64>,
    /// The time at which the node's certificate expires; the earliest, if the file has intermediate certificates.
    pub expires: Option<u64>,
    /// Whether that time has passed.
    pub expired: bool,
    /// The earliest time at which a certificate of an authority expires.
    pub authority_expires: Option<u64>,
    /// The reason why other nodes refuse the node's certificate, if they do.
    pub refusal: Option<String>,
    /// The TLS alert of a peer that refused the certificate in use within the last seconds.
    pub refused_by_peer: Option<String>,
    /// The reason why no other node accepts a new connection since the files have changed, if none does. The earlier
    /// connections remain.
    pub isolation: Option<String>,
    /// The reason why changed files are not used, if there are any. The previous certificate stays in use.
    pub unused: Option<String>,
    /// The time at which the certificate in these files expires, if they contain a valid one.
    pub unused_expires: Option<u64>,
}

/// Versions of formats. Nodes understand each other if the first numbers of their `wire` formats are equal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FormatsStatus {
    /// The format of log files.
    pub log: u16,
    /// The format of snapshot files.
    pub snapshot: u16,
    /// The format of messages between nodes, such as `1.0`.
    pub wire: String,
}

/// Progress of a snapshot that is being received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ReceivingStatus {
    /// The last entry in the snapshot, as `term.index`.
    pub snapshot_id: String,
    /// The number of bytes that are on this node's disk.
    pub received_bytes: u64,
    /// The length of the snapshot in bytes.
    pub total_bytes: u64,
}

/// A member as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberStatus {
    /// The member's id.
    pub id: u64,
    /// Whether it votes.
    pub role: MemberKind,
    /// The id of the member's store, in hexadecimal.
    pub store: String,
    /// The member's address for peers, if the configuration has one.
    pub address: Option<String>,
    /// The last entry known to be durable on the member. Only the leader knows this for all members.
    pub match_index: Option<u64>,
    /// Whether the member is the leader, as far as this node knows.
    pub leader: bool,
    /// Whether this node can exchange messages with the member. The leader knows this for all members. Followers send
    /// each other nothing, so among them it is unknown unless the connection has failed.
    pub reachable: Option<bool>,
    /// The reason why this node and the member cannot exchange messages, if so.
    pub trouble: Option<String>,
    /// How the leader sends entries to the member. Only the leader knows this and the following values.
    pub replication: Option<ReplicationStatus>,
}

/// The leader's view of a member that follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ReplicationStatus {
    /// The number of entries that are not known to be durable on the member.
    pub behind: u64,
    /// `replicate`; `probe` while the leader finds out what the member has; or `snapshot` if the member needs one.
    pub state: &'static str,
    /// The time since the last message from the member, in milliseconds.
    pub silent_ms: u64,
    /// The state of the member's disk in that message.
    #[serde(serialize_with = "write_word")]
    pub disk: DiskHealth,
}

impl ServerStatus {
    /// Returns whether this node is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.node.leadership.role == RoleKind::Leader
    }
}
