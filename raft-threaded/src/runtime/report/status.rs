//! Assembles the status of a server.

use raft_core::codec::{FORMAT_MINOR, FORMAT_VERSION};
use raft_core::collections::VecMap;
use raft_core::replica::{
    Divergence, FormationWait, MachineCalls, MachineFailure, Receiving, Replica, SnapshotDone,
    SnapshotRefusal, StateMachine,
};
use raft_core::wal::{LOG_VERSION, SNAPSHOT_VERSION, SnapshotError};
use raft_core::{
    ClusterId, DiskHealth, EntryId, Index, Member, Members, ProgressState, Status, Time,
};
use tracing::warn;

use super::Reporter;
use super::diagnosis::{
    failures_tolerated, is_reachable, membership_change, troubles, why_no_leader,
};
use super::leader_changes::LeaderChanges;
use crate::error::ClientError;
use crate::os::clock;
use crate::runtime::front::FrontStatus;
use crate::runtime::member_state;
use crate::runtime::resources::Measured;
use crate::status::kinds::MemberKind;
use crate::status::log_stats::LogStats;
use crate::status::{
    DivergenceStatus, FormatsStatus, LeaderChangeStatus, MachineCallsStatus, MemberStatus,
    NodeStatus, ReceivingStatus, ReplicationStatus, ServerStatus,
};
use crate::transport::PeerTransport;

/// The state of the process in which a replica runs.
pub(crate) struct ProcessStatus<'a> {
    pub(crate) transport: &'a dyn PeerTransport,
    pub(crate) log: LogStats,
    pub(crate) measured: Measured,
}

/// The state of a replica with any state machine.
pub(crate) struct ReplicaStatus<'a> {
    status: Status<'a>,
    node: NodeStatus,
    receiving: Option<Receiving>,
    divergence: Option<&'a Divergence>,
    compared: Option<Index>,
    machine_calls: MachineCalls,
}

impl<'a, S: StateMachine> From<&'a Replica<S>> for ReplicaStatus<'a> {
    fn from(replica: &'a Replica<S>) -> Self {
        let status = replica.status();
        let node = NodeStatus {
            identity: status.identity,
            leadership: replica.leadership(clock::now()),
            configuration: status.configuration.clone(),
            configured: status.configured,
            last_term: status.last.term,
            snapshot: status.snapshot,
            disk: status.disk,
            disk_limit: None,
            halted: status.halted,
            commands_version: replica.known_versions().commands,
            agreed_version: replica.agreed_versions().commands,
            holds_versions: replica.diagnostics().holds_versions,
            troubles: replica.troubles(clock::now(), member_state::ABANDONED_AFTER),
            lost_snapshot: None,
            less_room: None,
            waiting_for: None,
            in_other_clusters: Vec::new(),
        };
        let diagnostics = replica.diagnostics();
        Self {
            status,
            node,
            receiving: diagnostics.receiving,
            divergence: diagnostics.divergence,
            compared: diagnostics.compared,
            machine_calls: diagnostics.machine_calls,
        }
    }
}

/// The reason why a snapshot could not be taken or restored.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum SnapshotFailure {
    #[error(transparent)]
    Error(SnapshotError),
    #[error(transparent)]
    Panic(Box<MachineFailure>),
}

/// A snapshot whose file is missing or damaged.
#[derive(Debug)]
pub(crate) struct LostSnapshot {
    pub(crate) id: EntryId,
    pub(crate) error: SnapshotError,
}

impl Reporter {
    /// Notes whether the latest snapshot could be taken or restored. One that was received replaces
    /// the log, so no other attempt is due.
    pub(crate) fn note_snapshot<I>(&mut self, done: &SnapshotDone<I>) {
        if let SnapshotDone::Taken(_, result) = done {
            self.snapshot_failure = result.as_ref().err().cloned().map(SnapshotFailure::Error);
        } else if let SnapshotDone::Restored(_, result) = done {
            self.snapshot_failure = result.as_ref().err().cloned().map(SnapshotFailure::Error);
        } else if let SnapshotDone::ReceivedAll(_, Ok(_)) = done {
            self.snapshot_failure = None;
        }
    }

    /// Notes the result of a look at the latest snapshot. Returns whether its loss is news.
    pub(crate) fn note_check(&mut self, id: EntryId, result: &Result<(), SnapshotError>) -> bool {
        let is_missing = |error: &SnapshotError| matches!(error, SnapshotError::Missing { .. });
        let is_known = self
            .lost_snapshot
            .as_ref()
            .is_some_and(|lost| lost.id == id);
        match result {
            // A file that was moved away may be back.
            Ok(()) => drop(self.lost_snapshot.take_if(|lost| is_missing(&lost.error))),
            Err(error) if is_missing(error) && !is_known => {
                let error = error.clone();
                self.lost_snapshot = Some(LostSnapshot { id, error });
                return true;
            }
            Err(_) => {}
        }
        false
    }

    /// Returns the error for a request that got no snapshot.
    pub(crate) fn snapshot_error(&self, refusal: SnapshotRefusal) -> ClientError {
        let failure = self.snapshot_failure.clone();
        match failure.filter(|_| refusal == SnapshotRefusal::Failed) {
            Some(SnapshotFailure::Panic(panic)) => ClientError::Panicked(panic),
            Some(SnapshotFailure::Error(SnapshotError::Image(error))) => ClientError::Image(error),
            Some(SnapshotFailure::Error(_)) | None => refusal.into(),
        }
    }

    /// Reports the panic for which a snapshot has failed. The replica tries again after a delay.
    pub(crate) fn note_snapshot_panic(&mut self, panic: Box<MachineFailure>) {
        if !matches!(&self.snapshot_failure, Some(SnapshotFailure::Panic(last)) if last.message == panic.message)
        {
            warn!("cannot take a snapshot, so the log grows: {panic}");
        }
        self.snapshot_failure = Some(SnapshotFailure::Panic(panic));
    }

    /// Returns why writes through this node fail, if they do. `no_room` is the reason why its port refuses more data.
    pub(super) fn why_writes_fail(
        &self,
        status: &Status<'_>,
        no_room: Option<&str>,
    ) -> Option<String> {
        // A full disk is a trouble of its own, and other nodes may have room.
        let no_room = no_room.filter(|_| status.disk != DiskHealth::Full);
        self.outage.writes_fail().or(no_room).map(str::to_string)
    }

    /// Returns what the node waits for, as long as it has no cluster.
    fn waiting(&self, status: &Status<'_>) -> Option<&FormationWait> {
        let is_blank = status.identity.cluster == ClusterId::NONE;
        self.waiting_for.as_deref().filter(|_| is_blank)
    }

    fn describe_silent_peers(&self, status: &Status<'_>, now: Time) -> Vec<String> {
        let peers = self.silent_peers.as_ref();
        peers.map_or_else(Vec::new, |peers| peers.describe(status, now))
    }

    /// Adds the reports that still apply to the status of a node.
    fn with_reports(&self, node: NodeStatus, status: &Status<'_>) -> NodeStatus {
        let lost_snapshot = self.lost_snapshot.as_ref();
        let lost_snapshot = lost_snapshot.filter(|lost| Some(lost.id) == status.snapshot);
        NodeStatus {
            waiting_for: self.waiting(status).cloned(),
            in_other_clusters: self.in_other_clusters.to_vec(),
            lost_snapshot: lost_snapshot.map(|lost| lost.error.to_string()),
            ..node
        }
    }

    /// Returns the status of a server, from the states of its process, its replica and its front.
    pub(crate) fn status(
        &self,
        process: ProcessStatus<'_>,
        replica: ReplicaStatus<'_>,
        front: FrontStatus,
    ) -> ServerStatus {
        let transport = process.transport;
        let log = process.log;
        let measured = process.measured;
        let status = &replica.status;
        let now = clock::now();
        let troubles = troubles(status, transport, now);
        let node = NodeStatus {
            less_room: front.less_room.map(str::to_string),
            disk_limit: measured.disk_limit.map(|limit| limit.to_string()),
            ..self.with_reports(replica.node, status)
        };
        let silent_peers = self.describe_silent_peers(status, now);
        let waiting_for = self
            .waiting(status)
            .map(|wait| why_waiting(wait, &silent_peers));
        ServerStatus {
            node,
            id: status.identity.member.node.0,
            role: status.role,
            standing: member_state::standing(status, now),
            term: status.term.0,
            leader: status.leader.map(|leader| leader.node.0),
            no_leader: waiting_for.or_else(|| why_no_leader(status, &troubles)),
            silent_peers,
            writes_fail: self.why_writes_fail(status, front.no_room),
            leader_change: leader_change(status, &self.leader_changes),
            leader_changes: self.leader_changes.counts.clone(),
            commit_index: status.commit_index.0,
            applied_index: status.last_applied.0,
            awaited_index: status.awaits.map(|index| index.0),
            first_index: status.first.0,
            last_index: status.last.index.0,
            snapshot_id: status.snapshot.map(|id| id.to_string()),
            snapshot_failure: self.snapshot_failure.as_ref().map(ToString::to_string),
            receiving: replica.receiving.map(receiving),
            durable_index: status.durable.0,
            recovering: status.recovering.map(|index| index.0),
            disk_losses: self.disk_losses,
            disk: status.disk,
            cluster_id: status.identity.cluster.to_string(),
            store_id: status.identity.member.store.to_string(),
            boot: status.boot.0,
            process_id: std::process::id(),
            voters: ids(&status.configuration.voters),
            outgoing: ids(&status.configuration.outgoing),
            learners: ids(&status.configuration.learners),
            configuration_id: status.configured.to_string(),
            membership_change: membership_change(status),
            members: members(status, &troubles, now),
            failures_tolerated: failures_tolerated(status, &troubles, &self.link_reports, now),
            divergence: replica.divergence.map(divergence),
            compared_index: replica.compared.map(|index| index.0),
            pending_requests: status.pending_requests,
            clients: front.clients,
            commands: front.commands,
            client_memory_bytes: front.client_memory_bytes,
            client_memory_limit_bytes: front.client_memory_limit_bytes,
            data_bytes: front.data_bytes,
            data_limit_bytes: front.data_limit_bytes,
            log_syncs: log.wal.syncs,
            log_writes: log.wal.persists,
            log_bytes: log.wal.bytes,
            log_sync_times: log.sync_times,
            machine_calls: machine_calls(&replica.machine_calls),
            refused_messages: status.refused.unexpected(),
            refused_clients: front.refused_clients,
            refuses_clients: front.refuses_clients,
            halted: status.halted.map(|reason| reason.to_string()),
            keys: front.items,
            space: measured.space,
            memory_bytes: measured.memory_bytes,
            memory_limit_bytes: measured.memory_limit_bytes,
            certificates: measured.certificates,
            secret_round: measured.secret_round,
            unused_passwords: measured.unused_passwords,
            recordings: measured.recordings,
            version: env!("CARGO_PKG_VERSION"),
            formats: formats(),
        }
    }
}

/// Describes a wait for a cluster, with the listed nodes that do not answer.
fn why_waiting(wait: &FormationWait, silent_peers: &[String]) -> String {
    let mut parts = vec![wait.to_string()];
    parts.extend_from_slice(silent_peers);
    // Only the leader sees why its connections to this node fail.
    if let FormationWait::Admission(_) | FormationWait::AutomaticReplacement(_) = wait {
        parts.push("the leader's status shows whether it can reach this node".to_string());
    }
    parts.join("; ")
}

fn receiving(receiving: Receiving) -> ReceivingStatus {
    ReceivingStatus {
        snapshot_id: receiving.id.to_string(),
        received_bytes: receiving.written,
        total_bytes: receiving.total,
    }
}

fn formats() -> FormatsStatus {
    FormatsStatus {
        log: LOG_VERSION,
        snapshot: SNAPSHOT_VERSION,
        wire: format!("{FORMAT_VERSION}.{FORMAT_MINOR}"),
    }
}

fn machine_calls(methods: &MachineCalls) -> Vec<MachineCallsStatus> {
    let methods = methods.iter().map(|(method, calls)| MachineCallsStatus {
        method,
        calls: calls.calls,
        micros: calls.took.0 / 1_000,
        longest_micros: calls.longest.0 / 1_000,
    });
    methods.collect()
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

fn divergence(divergence: &Divergence) -> DivergenceStatus {
    let ids = |members: &[Member]| members.iter().map(|member| member.node.0).collect();
    DivergenceStatus {
        nodes: ids(&divergence.differ),
        majority: ids(&divergence.majority),
        index: divergence.index.0,
        equal_index: divergence.equal.0,
        text: divergence.to_string(),
    }
}

fn replication(status: &Status<'_>) -> VecMap<Member, ReplicationStatus> {
    let now = clock::now();
    let last = status.last.index.0;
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
            disk,
        };
        (member, replication)
    });
    peers.collect()
}

fn ids(members: &Members) -> Vec<u64> {
    members.iter().map(|member| member.node.0).collect()
}

fn members(status: &Status<'_>, troubles: &VecMap<Member, String>, now: Time) -> Vec<MemberStatus> {
    let configuration = status.configuration;
    let matched = status.peers().map(|(member, index, _)| (member, index.0));
    let mut matched: VecMap<Member, u64> = matched.collect();
    let replication = replication(status);
    // A node also knows its own durable index.
    matched.insert(status.identity.member, status.durable.0);
    let members = configuration.members().into_iter().map(|member| {
        let role = if configuration.voters.contains(&member) {
            MemberKind::Voter
        } else if configuration.outgoing.contains(&member) {
            MemberKind::Outgoing
        } else {
            MemberKind::Learner
        };
        MemberStatus {
            id: member.node.0,
            role,
            store: member.store.to_string(),
            address: configuration.addresses.get(&member).cloned(),
            match_index: matched.get(&member).copied(),
            leader: status.leader == Some(member),
            reachable: is_reachable(status, troubles, member, now),
            trouble: troubles.get(&member).cloned(),
            replication: replication.get(&member).copied(),
        }
    });
    members.collect()
}
