//! The status of a host, and that of each of its replicas.

use raft_core::{ClusterId, GroupId, NodeId, RoleKind, Term};
use serde::{Deserialize, Serialize};

use crate::status::health::HealthIssue;
use crate::status::log_stats::SyncTimes;
use crate::status::{CertificateStatus, SpaceStatus};

/// The status of a [`Host`](crate::Host). Counters begin at its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HostStatus {
    /// The id of the host.
    pub id: NodeId,
    /// The cluster of hosts that it belongs to.
    pub cluster: ClusterId,
    /// The version of this library, which shows whether the host is upgraded.
    pub version: &'static str,
    /// The number of this start.
    pub boot: u64,
    /// The number of replicas.
    pub replicas: usize,
    /// The number of those that lead.
    pub leaders: usize,
    /// The number of those with any [`HealthIssue`].
    pub troubled: usize,
    /// The number of those with [`HealthIssue::NoLeader`].
    pub leaderless: usize,
    /// The number of those with [`HealthIssue::Lagging`].
    pub lagging: usize,
    /// The number of those with [`HealthIssue::Halted`].
    pub halted: usize,
    /// The number of those with [`HealthIssue::SnapshotsFail`] or [`HealthIssue::RestoreFails`].
    pub failing_snapshots: usize,
    /// The number of those with [`HealthIssue::SlowLinks`].
    pub slow_links: usize,
    /// The number of those with [`HealthIssue::SlowMachine`].
    pub slow_machines: usize,
    /// The number of those with [`HealthIssue::AwaitsVoters`].
    pub awaiting_voters: usize,
    /// The number of those with a trouble that [prevents service](HealthIssue::prevents_service).
    pub unavailable: usize,
    /// The links to other hosts.
    pub links: Vec<LinkStatus>,
    /// Whether it misses more of the listed hosts than it reaches. Remote clients then avoid it.
    pub cut_off: bool,
    /// Whether it is [closed](crate::Host::set_closed) to new replicas, or was forgotten.
    pub closed: bool,
    /// The size of all entries in memory.
    pub tail_bytes: u64,
    /// The size of those that are not durable yet.
    pub undurable_bytes: u64,
    /// The number of pending commands and queries.
    pub pending_requests: u64,
    /// The number of messages that the replicas have sent. It stays the same while all groups are idle.
    pub group_messages: u64,
    /// The number of messages that were invalid, or meant for a replica that is not here.
    pub dropped_messages: u64,
    /// The number of syncs of the log.
    pub log_syncs: u64,
    /// The number of writes that they made durable.
    pub log_writes: u64,
    /// The size of the records that were written.
    pub log_bytes: u64,
    /// The durations of the syncs.
    pub log_sync_times: SyncTimes,
    /// The size of the log's files.
    pub log_file_bytes: u64,
    /// The size of the records that are still needed.
    pub log_retained_bytes: u64,
    /// The size of the records that were copied to free old segments.
    pub log_copied_bytes: u64,
    /// Whether the replicas retain so much that some will soon reject writes because of `log_bytes_max`.
    pub log_almost_full: bool,
    /// The size of the snapshots of all replicas; unknown while the folder of one cannot be read.
    pub snapshot_bytes: Option<u64>,
    /// The space on the disk, measured within the last seconds; unknown on a file system that reports no size.
    /// `almost_full` is set earlier than on a server, see [the guide](crate::guide::hosts#disk-space).
    pub space: Option<SpaceStatus>,
    /// The limit other than free space that the disk has reached within the last seconds, with its
    /// remedy: no free inodes, a disk quota, or the limit of open files.
    pub disk_limit: Option<String>,
    /// The certificates, if connections are encrypted.
    pub certificates: Option<CertificateStatus>,
}

/// The link to another host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LinkStatus {
    /// The other host.
    pub host: NodeId,
    /// Whether pulses arrive in both directions.
    pub is_up: bool,
    /// Why the link is down, if it is.
    pub trouble: Option<String>,
}

/// The status of one replica of a host. [`Client::status`](crate::Client::status) has the details.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group.
    pub group: GroupId,
    /// The role of the replica.
    pub role: RoleKind,
    /// Its term.
    pub term: Term,
    /// The host of the leader, if it knows one.
    pub leader: Option<NodeId>,
    /// The hosts of the voters, according to its log.
    pub voters: Vec<NodeId>,
    /// The hosts of the learners.
    pub learners: Vec<NodeId>,
    /// The last entry that it knows to be committed.
    pub commit_index: u64,
    /// The last entry that it has applied.
    pub applied_index: u64,
    /// The term of the last entry of its log. Of two logs, that with the higher one is more up to
    /// date. Like the indexes, it is 0 if the replica could not be started, whatever its log holds.
    pub last_term: Term,
    /// The index of that entry, which decides between equal terms.
    pub last_index: u64,
    /// The size of the records that it retains in the log, measured within the last seconds; unknown until a new replica is
    /// first measured.
    pub log_bytes: Option<u64>,
    /// The size of its snapshots, including one that is being written or received. It is measured with `log_bytes`, and
    /// also unknown while its folder cannot be read.
    pub snapshot_bytes: Option<u64>,
    /// The most serious reason why it needs attention.
    pub trouble: Option<HealthIssue>,
    /// All reasons why it needs attention, the most serious first.
    pub troubles: Vec<HealthIssue>,
}

/// The troubles of one replica, as [`RemoteHosts::troubles`](crate::RemoteHosts::troubles) returns them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupTroubles {
    /// The group.
    pub group: GroupId,
    /// The text of each [`HealthIssue`], the most serious first.
    pub troubles: Vec<String>,
    /// Whether one of them [prevents service](HealthIssue::prevents_service).
    pub prevents_service: bool,
}

impl GroupTroubles {
    /// Returns the troubles of a replica, if it has any.
    pub(crate) fn of(replica: &GroupStatus) -> Option<Self> {
        let troubles = &replica.troubles;
        (!troubles.is_empty()).then(|| Self {
            group: replica.group,
            troubles: troubles.iter().map(HealthIssue::to_string).collect(),
            prevents_service: troubles.iter().any(HealthIssue::prevents_service),
        })
    }
}

impl HostStatus {
    /// Adds a replica to the counts.
    pub(crate) fn count(&mut self, replica: &GroupStatus) {
        let troubles = &replica.troubles;
        self.replicas += 1;
        self.leaders += usize::from(replica.role == RoleKind::Leader);
        self.troubled += usize::from(!troubles.is_empty());
        self.unavailable += usize::from(troubles.iter().any(HealthIssue::prevents_service));
        // A leader counts once, however many of its members lag.
        let mut has_lagging_member = false;
        for trouble in troubles {
            match trouble {
                HealthIssue::Halted(_) => self.halted += 1,
                HealthIssue::NoLeader => self.leaderless += 1,
                HealthIssue::SnapshotsFail(_) | HealthIssue::RestoreFails(_) => {
                    self.failing_snapshots += 1
                }
                HealthIssue::Lagging(_) => has_lagging_member = true,
                HealthIssue::SlowLinks => self.slow_links += 1,
                HealthIssue::SlowMachine(_) => self.slow_machines += 1,
                HealthIssue::AwaitsVoters(_) => self.awaiting_voters += 1,
                HealthIssue::WrongState
                | HealthIssue::Twin(_)
                | HealthIssue::MachineHangs
                | HealthIssue::DiskFull
                | HealthIssue::DiskStalled
                | HealthIssue::Joining
                | HealthIssue::Removed
                | HealthIssue::Isolated(_)
                | HealthIssue::CertificateRefused(_)
                | HealthIssue::Recovering(_)
                | HealthIssue::ReceivingSnapshot
                | HealthIssue::LessRoom(_)
                | HealthIssue::NotVotingYet
                | HealthIssue::SplitOff(_)
                | HealthIssue::OtherCluster(_)
                | HealthIssue::MissingEntry(_)
                | HealthIssue::Loading
                | HealthIssue::RefusesClients
                | HealthIssue::WritesFail(_)
                | HealthIssue::StatesDiffer(_)
                | HealthIssue::DiskAlmostFull
                | HealthIssue::CannotRestart(_) => {}
            }
        }
        self.lagging += usize::from(has_lagging_member);
    }
}
