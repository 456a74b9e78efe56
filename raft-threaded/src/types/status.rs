//! The status of a server, as reported to operators and clients.

use std::collections::BTreeMap;

use raft_core::codec::{FORMAT_MINOR, FORMAT_VERSION};
use raft_core::replica::{Receiving, Replica, StateMachine};
use raft_core::wal::{LOG_VERSION, SNAPSHOT_VERSION};
use raft_core::{
    Configuration, DiskHealth, EntryId, HaltReason, Identity, Leadership, Member, Members, NodeId,
    ProgressState, RoleKind, Span, Status,
};
use serde::Serialize;

use crate::base::clock;
use crate::runtime::front::Served;
use crate::runtime::report::diagnosis::{troubles, why_no_leader, why_no_request};
use crate::runtime::report::leader_changes::LeaderChanges;
use crate::runtime::resources::Measured;
use crate::transport::Transport;
use crate::types::log_stats::{LogStats, SyncTimes};
use crate::types::standing::Standing;

/// A snapshot of a server's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ServerStatus {
    /// The state of the node as types, for programs. It is not serialized.
    #[serde(skip)]
    pub node: NodeStatus,
    /// The node's id.
    pub id: u64,
    /// `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: String,
    /// `member`; `waiting` if the node belongs to no cluster yet; `joining` while it receives the log of its cluster and has
    /// not seen the entry that adds it; or `removed` if it is not in the configuration of its cluster.
    pub standing: &'static str,
    /// The node's current term.
    pub term: u64,
    /// The leader of that term, if this node knows it.
    pub leader: Option<u64>,
    /// The reason why this node knows no leader, as far as it can tell: the voters with which it cannot exchange
    /// messages, if any.
    pub no_leader: Option<String>,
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
    /// The latest snapshot on this node's disk, as `term.index` of the last entry in it.
    pub snapshot_id: Option<String>,
    /// The reason why this node could not take its latest snapshot, if it could not. Meanwhile, its log grows.
    pub snapshot_failure: Option<String>,
    /// The snapshot that the leader is sending to this node, if any.
    pub receiving: Option<ReceivingStatus>,
    /// The last entry that is durable on this node's disk.
    pub durable_index: u64,
    /// Set after the disk lost acknowledged entries, for example because an old copy was restored: the node lacks
    /// committed entries up to this index. It neither votes nor leads until the leader has sent them again.
    pub recovering: Option<u64>,
    /// How often that has been found since the start. The disk is not reliable.
    pub disk_losses: u64,
    /// State of the log's disk: `healthy`; `full`; or `stalled` if a write has taken longer than `disk_stall_timeout`
    /// (default 2 s). Free space, or transfer leadership to another node.
    pub disk: &'static str,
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
    /// Whether `raft-kv` refuses new clients now, because all places for clients are taken.
    pub refuses_clients: bool,
    /// The reason why the node halted, if it has.
    pub halted: Option<String>,
    /// The number of keys in the state; unknown for a state machine other than that of `raft-kv`.
    pub keys: Option<u64>,
    /// Space on the disk of the data folder, measured within the last seconds; unknown for a server without a
    /// data folder.
    pub space: Option<SpaceStatus>,
    /// Memory of the process in RAM, measured within the last seconds; unknown on systems other than Linux.
    pub memory_bytes: Option<u64>,
    /// The memory that the process may use: that of the machine, or of its control group if that is less.
    pub memory_limit_bytes: Option<u64>,
    /// The certificates, checked within the last seconds; none without TLS.
    pub certificates: Option<CertificateStatus>,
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
    /// The last entry in the latest snapshot on this node's disk.
    pub snapshot: Option<EntryId>,
    /// The state of the log's disk.
    pub disk: DiskHealth,
    /// The reason why the node halted, if it has.
    pub halted: Option<HaltReason>,
    /// The latest version of commands that this program knows.
    pub commands_version: u32,
    /// The version of the commands on which the members have agreed.
    pub agreed_version: u32,
}

impl NodeStatus {
    fn new<S: StateMachine>(replica: &Replica<S>) -> Self {
        let status = replica.status();
        Self {
            identity: status.identity,
            leadership: replica.leadership(clock::now()),
            configuration: status.configuration.clone(),
            configured: status.configured,
            snapshot: status.snapshot,
            disk: status.disk,
            halted: status.halted,
            commands_version: replica.known_versions().commands,
            agreed_version: replica.agreed_version(),
        }
    }

    /// Returns the address of a member for its peers, if the configuration has one.
    #[must_use]
    pub fn address_of(&self, node: NodeId) -> Option<&str> {
        let member = self.configuration.member_of(node)?;
        let address = self.configuration.addresses.get(&member);
        address.map(String::as_str)
    }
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

fn machine_calls<S: StateMachine>(replica: &Replica<S>) -> Vec<MachineCallsStatus> {
    let methods = replica.machine_calls();
    let methods = methods.iter().map(|(method, calls)| MachineCallsStatus {
        method,
        calls: calls.calls,
        micros: calls.took.0 / 1_000,
        longest_micros: calls.longest.0 / 1_000,
    });
    methods.collect()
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

fn leader_change(status: &Status<'_>, changes: &LeaderChanges) -> Option<LeaderChangeStatus> {
    let change = status.leader_change?;
    let reason = changes.reason_of(change).map(str::to_string);
    Some(LeaderChangeStatus {
        from: change.from.0,
        to: change.to.map(|node| node.0),
        term: change.term.0,
        seconds_ago: (clock::now() - change.at).0 / 1_000_000_000,
        reason: reason.unwrap_or_else(|| change.explain(status.identity.member.node)),
    })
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

fn divergence<S: StateMachine>(replica: &Replica<S>) -> Option<DivergenceStatus> {
    let divergence = replica.divergence()?;
    let ids = |members: &[Member]| members.iter().map(|member| member.node.0).collect();
    Some(DivergenceStatus {
        nodes: ids(&divergence.differ),
        majority: ids(&divergence.majority),
        index: divergence.index.0,
        equal_index: divergence.equal.0,
        text: divergence.to_string(),
    })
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

impl FormatsStatus {
    fn of_this_version() -> Self {
        Self {
            log: LOG_VERSION,
            snapshot: SNAPSHOT_VERSION,
            wire: format!("{FORMAT_VERSION}.{FORMAT_MINOR}"),
        }
    }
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

impl From<Receiving> for ReceivingStatus {
    fn from(receiving: Receiving) -> Self {
        Self {
            snapshot_id: receiving.id.to_string(),
            received_bytes: receiving.written,
            total_bytes: receiving.total,
        }
    }
}

/// A member as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberStatus {
    /// The member's id.
    pub id: u64,
    /// `voter`, `learner`, or `outgoing` for a voter that is being removed or demoted.
    pub role: &'static str,
    /// The id of the member's store, in hexadecimal.
    pub store: String,
    /// The member's address for peers, if the configuration has one.
    pub address: Option<String>,
    /// The last entry known to be durable on the member. Only the leader knows this for all members.
    pub match_index: Option<u64>,
    /// Whether the member is the leader, as far as this node knows.
    pub leader: bool,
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
    /// The state of the member's disk in that message: `healthy`, `full` or `stalled`.
    pub disk: &'static str,
}

fn replication(status: &Status<'_>) -> BTreeMap<Member, ReplicationStatus> {
    let (now, last) = (clock::now(), status.last.index.0);
    let peers = status.peers().zip(status.replication());
    let peers = peers.zip(status.contacts());
    let peers = peers.map(|(((member, matched, _), (_, state)), (_, contact, disk))| {
        let replication = ReplicationStatus {
            behind: last.saturating_sub(matched.0),
            state: match state {
                ProgressState::Probe | ProgressState::Paused => "probe",
                ProgressState::Replicate => "replicate",
                ProgressState::Snapshot => "snapshot",
            },
            silent_ms: (now - contact).0 / 1_000_000,
            disk: disk.as_str(),
        };
        (member, replication)
    });
    peers.collect()
}

/// The silence after which a leader does not count on a voter. Voters answer several heartbeats per second.
const SILENCE_MAX: Span = Span::from_millis(2_000);

/// Returns why writes through this node fail: the leader does not answer it, the disk of the leader is full, or too few
/// voters can store entries. Every node knows of full disks, but only the leader knows which voters are silent or have a
/// stalled disk. The other nodes count those that they cannot reach instead, and see when nothing is committed.
pub(crate) fn writes_fail(
    status: &Status<'_>,
    transport: &dyn Transport,
    is_stuck: bool,
) -> Option<String> {
    const FULL: &str = "has a full disk";
    let (leader, own) = (status.leader?, status.identity.member);
    let now = clock::now();
    if own != leader
        && let Some(why) = why_no_request(leader, transport, now)
    {
        return Some(why);
    }
    let configuration = status.configuration;
    let mut unable: BTreeMap<Member, &str> =
        status.full_disks().map(|member| (member, FULL)).collect();
    for (member, contact, disk) in status.contacts().chain([(own, now, status.disk)]) {
        let why = match disk {
            _ if now >= contact + SILENCE_MAX => "does not answer",
            DiskHealth::Full => FULL,
            DiskHealth::Stalled => "has a stalled disk",
            DiskHealth::Healthy => continue,
        };
        unable.insert(member, why);
    }
    unable.retain(|member, _| configuration.is_voter(*member));
    let leader_is_full = unable.get(&leader) == Some(&FULL);
    let fail = |unable: &BTreeMap<Member, &str>| {
        let halves = [&configuration.voters, &configuration.outgoing];
        let mut halves = halves.into_iter().filter(|voters| !voters.is_empty());
        let missing = |voters: &Members| voters.iter().filter(|v| unable.contains_key(v)).count();
        leader_is_full || halves.any(|voters| 2 * missing(voters) >= voters.len())
    };
    // A leader hears from a majority. So voters out of reach matter only together with unusable disks.
    if own != leader && !unable.is_empty() && !fail(&unable) {
        let others = configuration.members().into_iter();
        let others = others.filter(|other| *other != own && *other != leader);
        let lost =
            others.filter(|other| configuration.is_voter(*other) && !transport.reaches(*other));
        unable.extend(lost.map(|other| (other, "cannot be reached")));
    }
    if fail(&unable) {
        let named = unable.iter().map(|(member, why)| match member.node {
            node if *member == leader && leader_is_full => {
                format!("the disk of the leader (node {node}) is full")
            }
            node => format!("node {node} {why}"),
        });
        return Some(named.collect::<Vec<_>>().join(", "));
    }
    // Nodes with version 0.1 do not tell the others that their disk is full.
    if status.leader_full {
        let node = leader.node;
        return Some(format!(
            "the disk of the leader (node {node}), or of too many voters, is full"
        ));
    }
    // The log of a node whose own disk has failed says nothing about the others.
    let is_stuck = is_stuck && status.disk == DiskHealth::Healthy;
    is_stuck.then(|| {
        let node = leader.node;
        format!(
            "too few voters store new entries in time; the leader (node {node}) knows their disks"
        )
    })
}

/// Describes the change of membership in progress, as far as this node knows.
pub(crate) fn membership_change(status: &Status<'_>) -> Option<String> {
    let (present, to) = (status.configuration, status.change_to?);
    let before = if present.is_joint() {
        &present.outgoing
    } else {
        &present.voters
    };
    let list = |voters: &Members| {
        let ids = voters.iter().map(|voter| voter.node.to_string());
        ids.collect::<Vec<_>>().join(", ")
    };
    let change = if *before == to.voters {
        format!("configuration {} is not committed yet", status.configured)
    } else {
        let (before, after) = (list(before), list(&to.voters));
        format!("the voters change from {before} to {after}")
    };
    let place = status.change_requested_at;
    let place = place.map(|node| format!(", as ordered at node {node}"));
    Some(change + &place.unwrap_or_default())
}

fn ids(members: &Members) -> Vec<u64> {
    members.iter().map(|member| member.node.0).collect()
}

fn members(status: &Status<'_>, troubles: &BTreeMap<Member, String>) -> Vec<MemberStatus> {
    let configuration = status.configuration;
    let mut matched: BTreeMap<Member, u64> = status
        .peers()
        .map(|(member, matched, _)| (member, matched.0))
        .collect();
    let replication = replication(status);
    // A node also knows its own durable index.
    matched.insert(status.identity.member, status.durable.0);
    let members = configuration.members().into_iter().map(|member| {
        let role = if configuration.voters.contains(&member) {
            "voter"
        } else if configuration.outgoing.contains(&member) {
            "outgoing"
        } else {
            "learner"
        };
        MemberStatus {
            id: member.node.0,
            role,
            store: member.store.to_string(),
            address: configuration.addresses.get(&member).cloned(),
            match_index: matched.get(&member).copied(),
            leader: status.leader == Some(member),
            trouble: troubles.get(&member).cloned(),
            replication: replication.get(&member).copied(),
        }
    });
    members.collect()
}

impl ServerStatus {
    pub(crate) fn new<S: StateMachine>(
        replica: &Replica<S>,
        (changes, writes_fail): (&LeaderChanges, Option<&str>),
        (log, disk_losses, untaken): (LogStats, u64, Option<&str>),
        served: Served,
        measured: Measured,
        transport: &dyn Transport,
    ) -> Self {
        let status = &replica.status();
        let troubles = troubles(status, transport, clock::now());
        Self {
            node: NodeStatus::new(replica),
            id: status.identity.member.node.0,
            role: status.role.as_str().to_string(),
            standing: Standing::of(status).as_str(),
            term: status.term.0,
            leader: status.leader.map(|leader| leader.node.0),
            no_leader: why_no_leader(status, &troubles),
            writes_fail: writes_fail.map(str::to_string),
            leader_change: leader_change(status, changes),
            leader_changes: changes.counts.clone(),
            commit_index: status.commit_index.0,
            applied_index: status.last_applied.0,
            awaited_index: status.awaits.map(|index| index.0),
            first_index: status.first.0,
            last_index: status.last.index.0,
            snapshot_id: status.snapshot.map(|id| id.to_string()),
            snapshot_failure: untaken.map(str::to_string),
            receiving: replica.receiving().map(ReceivingStatus::from),
            durable_index: status.durable.0,
            recovering: status.recovering.map(|index| index.0),
            disk_losses,
            disk: status.disk.as_str(),
            cluster_id: status.identity.cluster.to_string(),
            store_id: status.identity.member.store.to_string(),
            boot: status.boot.0,
            process_id: std::process::id(),
            voters: ids(&status.configuration.voters),
            outgoing: ids(&status.configuration.outgoing),
            learners: ids(&status.configuration.learners),
            configuration_id: status.configured.to_string(),
            membership_change: membership_change(status),
            members: members(status, &troubles),
            divergence: divergence(replica),
            compared_index: replica.compared().map(|index| index.0),
            pending_requests: status.pending_requests,
            clients: served.clients,
            commands: served.commands,
            client_memory_bytes: served.memory.map(|[bytes, _]| bytes),
            client_memory_limit_bytes: served.memory.map(|[_, limit]| limit),
            log_syncs: log.wal.syncs,
            log_writes: log.wal.persists,
            log_bytes: log.wal.bytes,
            log_sync_times: log.sync_times,
            machine_calls: machine_calls(replica),
            refused_messages: status.refused.unexpected(),
            refused_clients: served.refused,
            refuses_clients: served.is_full,
            halted: status.halted.map(|reason| reason.to_string()),
            keys: served.keys,
            space: measured.space,
            memory_bytes: measured.memory_bytes,
            memory_limit_bytes: measured.memory_limit_bytes,
            certificates: measured.certificates,
            unused_passwords: measured.unused_passwords,
            recordings: measured.recordings,
            version: env!("CARGO_PKG_VERSION"),
            formats: FormatsStatus::of_this_version(),
        }
    }

    /// Returns whether this node is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.node.leadership.role == RoleKind::Leader
    }
}
