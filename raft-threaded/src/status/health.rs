//! The list of a replica's troubles, from which probes, metrics, `raft-kv check` and the journal select.
//!
//! Read first: [`Replica::troubles`](raft_core::replica::Replica::troubles), with which each list begins.
//!
//! Invariant: each selection names all kinds, so a new kind does not compile until all have decided on it.

use raft_core::NodeId;
use raft_core::replica::HealthIssue as ReplicaIssue;
use serde::Serialize;

use crate::status::ServerStatus;

/// A reason why a replica needs attention. [The guide](crate::guide::monitoring#troubles) lists them by seriousness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
pub enum HealthIssue {
    /// It has stopped for this reason. Restart the host once the cause is gone, or replace the replica
    /// if the others have a leader.
    #[error("it has halted: {0}")]
    Halted(String),
    /// Its state differs from that of the majority. Replace it.
    #[error("its state is wrong")]
    WrongState,
    /// A call of its state machine has lasted for longer than the request timeout.
    #[error("its state machine hangs")]
    MachineHangs,
    /// Its writes wait for space: on the disk, or within `log_bytes_max`.
    #[error("there is no space for its entries")]
    DiskFull,
    /// A write to the log takes too long.
    #[error("the disk stalls")]
    DiskStalled,
    /// It is being created or attached, or is left from a request that failed.
    #[error("it is no member yet")]
    Joining,
    /// It was removed from its group. Delete it.
    #[error("it was removed from its group")]
    Removed,
    /// It knows no leader.
    #[error("it knows no leader")]
    NoLeader,
    /// It leads, and the member on this host has not answered for an election timeout, lacks entries that it has to
    /// get again, or cannot store them.
    #[error("the member on host {0} does not keep up")]
    Lagging(NodeId),
    /// This host has another group with the same id, so clients may reach either. Back up and delete one of the two. Only `Halted` and
    /// `WrongState` are more serious.
    #[error("host {0} has another group with the same id")]
    Twin(NodeId),
    /// Its disk has lost acknowledged entries up to this index. Wait until the leader has sent them again.
    #[error("its disk lost entries, up to {0}")]
    Recovering(u64),
    /// It is too far behind for the leader's log. Wait until the snapshot has arrived.
    #[error("it is receiving a snapshot")]
    ReceivingSnapshot,
    /// Members have different states although they applied the same entries. The text names them.
    #[error("states differ: {0}")]
    StatesDiffer(String),
    /// It could not take a snapshot for this reason, and has not taken or received one since. Meanwhile, its log grows.
    #[error("snapshots fail: {0}")]
    SnapshotsFail(String),
    /// Servers only: since its TLS files have changed, no other node accepts a new connection, for this reason.
    #[error(
        "no other node accepts a new connection since the TLS files of this node have changed: {0}"
    )]
    Isolated(String),
    /// Servers only: its certificate is refused for this reason.
    #[error("the certificate of this node is refused: {0}")]
    CertificateRefused(String),
    /// Servers only: all places for clients are taken.
    #[error("it refuses new clients")]
    RefusesClients,
    /// Servers only: writes through it fail for this reason, which may lie with other members.
    #[error("writes fail: {0}")]
    WritesFail(String),
    /// Servers only: the next file of the log or the next snapshot may not fit.
    #[error("its disk is almost full")]
    DiskAlmostFull,
    /// Servers only: its changed password file or TLS files have this error, and the previous ones stay in use until it stops. Or
    /// its latest snapshot is missing or damaged, and not yet replaced.
    #[error("it would not serve after a restart: {0}")]
    CannotRestart(String),
    /// With a [front](crate::front) only: its data has reached its quota or its memory limit, while at least half of the
    /// voters have room. Writes would fail everywhere if further nodes got its version or its flags.
    #[error("it has less room for data than the other nodes: {0}")]
    LessRoom(String),
    /// It hears its leader, but this entry does not arrive. Check the link in both directions, the
    /// size limits of a custom transport, and the leader's log.
    #[error("entry {0} does not arrive from its leader")]
    MissingEntry(u64),
    /// Its state machine restores a snapshot, or applies a backlog of entries, as after each start.
    /// Wait until its applied index has reached its commit index.
    #[error("it is loading its state")]
    Loading,
    /// It could not load a snapshot for this reason, and tries again. Free space or repair the
    /// disk, also that of the state machine's own store.
    #[error("it cannot restore its snapshot, and tries again: {0}")]
    RestoreFails(String),
    /// It leads, and the voters that it needs keep answering late. Check the links and the load of
    /// both ends. If only this node is affected, transfer leadership.
    #[error(
        "it leads over slow links: heartbeats to a majority take more than half an election timeout"
    )]
    SlowLinks,
    /// Hosts only: the calls of its state machine keep taking longer than a heartbeat interval, for
    /// this reason.
    #[error("its state machine answers slowly: {0}")]
    SlowMachine(String),
    /// Servers only: this node of its list of peers belongs to another cluster, so clients may get
    /// different data from the two. Empty the nodes of the wrong cluster, or correct the list.
    #[error("node {0} in its list of peers belongs to another cluster")]
    OtherCluster(NodeId),
    /// It joins as a voter or replaces one, and the change is not complete. Wait before you stop
    /// or empty another node.
    #[error("it does not vote yet: the change that makes it a voter is not complete")]
    NotVotingYet,
    /// An import or a restore has made its cluster, which has never had this many voters. Start
    /// the other nodes, or allow writes by name.
    #[error("writes wait until the cluster has {0} voters, after an import or a restore")]
    AwaitsVoters(u32),
    /// Servers only: as `OtherCluster`, and its own cluster has no majority of the list. So it
    /// takes no writes, and its reads may lack those of the other cluster.
    #[error(
        "its cluster has no majority of its list of peers, and node {0} belongs to another one"
    )]
    SplitOff(NodeId),
}

/// The texts for those troubles of a replica that come without one.
#[derive(Debug, Default)]
pub(crate) struct Causes {
    /// The failure of the state machine, for which the replica halts as if its log had failed.
    pub(crate) machine_failure: Option<String>,
    pub(crate) divergence: Option<String>,
    pub(crate) snapshot_failure: Option<String>,
}

/// The troubles of one replica: each once, the most serious first.
#[derive(Debug, Default)]
pub(crate) struct Troubles(Vec<HealthIssue>);

impl HealthIssue {
    /// Returns whether clients should use another replica.
    #[must_use]
    pub const fn prevents_service(&self) -> bool {
        match self {
            Self::Halted(_)
            | Self::WrongState
            | Self::Twin(_)
            | Self::MachineHangs
            | Self::DiskFull
            | Self::DiskStalled
            | Self::Joining
            | Self::Removed
            | Self::Isolated(_)
            | Self::CertificateRefused(_)
            | Self::NoLeader
            | Self::Recovering(_)
            | Self::ReceivingSnapshot
            | Self::LessRoom(_)
            | Self::MissingEntry(_)
            | Self::Loading
            | Self::RestoreFails(_)
            | Self::NotVotingYet
            | Self::SplitOff(_)
            | Self::RefusesClients => true,
            // It answers reads, and no other replica is known to be better.
            Self::WritesFail(_)
            | Self::AwaitsVoters(_)
            | Self::StatesDiffer(_)
            | Self::OtherCluster(_) => false,
            // It serves, and nothing shows that another replica would be faster.
            Self::SlowLinks | Self::SlowMachine(_) => false,
            // Clients notice nothing yet.
            Self::SnapshotsFail(_)
            | Self::DiskAlmostFull
            | Self::CannotRestart(_)
            | Self::Lagging(_) => false,
        }
    }

    /// Returns its place in a list. A cause comes before its effects.
    const fn rank(&self) -> u8 {
        match self {
            Self::Halted(_) => 0,
            Self::WrongState => 1,
            Self::Twin(_) => 2,
            Self::MachineHangs => 3,
            Self::DiskFull => 4,
            Self::DiskStalled => 5,
            Self::Joining => 6,
            Self::Removed => 7,
            Self::Isolated(_) => 8,
            Self::CertificateRefused(_) | Self::RestoreFails(_) | Self::Loading => 9,
            Self::NoLeader => 10,
            Self::Recovering(_) => 11,
            Self::ReceivingSnapshot | Self::MissingEntry(_) => 12,
            Self::RefusesClients | Self::NotVotingYet | Self::SplitOff(_) => 13,
            Self::LessRoom(_) => 14,
            Self::WritesFail(_) | Self::AwaitsVoters(_) => 15,
            Self::StatesDiffer(_) | Self::OtherCluster(_) => 16,
            Self::SnapshotsFail(_) => 17,
            Self::DiskAlmostFull => 18,
            Self::CannotRestart(_) => 19,
            Self::SlowLinks | Self::SlowMachine(_) => 20,
            Self::Lagging(_) => 21,
        }
    }
}

impl Troubles {
    /// Begins a list with the troubles that the replica has found.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn of_replica(found: &[ReplicaIssue], causes: &Causes) -> Self {
        let text = |cause: Option<&str>| cause.unwrap_or("the cause is not known").to_string();
        let mut troubles = Self::default();
        for trouble in found {
            troubles.add(match *trouble {
                ReplicaIssue::Halted(reason) => {
                    let failure = causes.machine_failure.clone();
                    HealthIssue::Halted(failure.unwrap_or_else(|| reason.to_string()))
                }
                ReplicaIssue::WrongState => HealthIssue::WrongState,
                ReplicaIssue::MachineHangs => HealthIssue::MachineHangs,
                ReplicaIssue::DiskFull => HealthIssue::DiskFull,
                ReplicaIssue::DiskStalled => HealthIssue::DiskStalled,
                ReplicaIssue::Joining => HealthIssue::Joining,
                ReplicaIssue::Removed => HealthIssue::Removed,
                ReplicaIssue::NoLeader => HealthIssue::NoLeader,
                ReplicaIssue::Recovering(index) => HealthIssue::Recovering(index.0),
                ReplicaIssue::ReceivingSnapshot => HealthIssue::ReceivingSnapshot,
                ReplicaIssue::MissingEntry(index) => HealthIssue::MissingEntry(index.0),
                ReplicaIssue::StatesDiffer => {
                    HealthIssue::StatesDiffer(text(causes.divergence.as_deref()))
                }
                ReplicaIssue::SnapshotsFail => {
                    HealthIssue::SnapshotsFail(text(causes.snapshot_failure.as_deref()))
                }
                ReplicaIssue::SlowLinks => HealthIssue::SlowLinks,
                ReplicaIssue::Loading => HealthIssue::Loading,
                ReplicaIssue::RestoreFails => {
                    HealthIssue::RestoreFails(text(causes.snapshot_failure.as_deref()))
                }
                ReplicaIssue::SplitOff(node) => HealthIssue::SplitOff(node),
                ReplicaIssue::NotVotingYet => HealthIssue::NotVotingYet,
                ReplicaIssue::AwaitsVoters(voters) => HealthIssue::AwaitsVoters(voters),
                ReplicaIssue::Lagging(node) => HealthIssue::Lagging(node),
                // Only for a later release of raft-core. Clippy rejects this arm as soon as it covers a kind that exists.
                _ => continue,
            });
        }
        troubles
    }

    pub(crate) fn add(&mut self, trouble: HealthIssue) {
        if !self.0.contains(&trouble) {
            let rank = trouble.rank();
            let place = self.0.partition_point(|listed| listed.rank() <= rank);
            self.0.insert(place, trouble);
        }
    }

    pub(crate) fn into_vec(self) -> Vec<HealthIssue> {
        self.0
    }
}

impl ServerStatus {
    /// Returns all reasons why this server needs attention, the most serious first: [those of its
    /// replica](crate::NodeStatus::troubles), and those that only the server knows.
    #[must_use]
    pub fn troubles(&self) -> Vec<HealthIssue> {
        let divergence = self.divergence.as_ref();
        let causes = Causes {
            // A server stops with that failure as its error.
            machine_failure: None,
            divergence: divergence.map(|divergence| divergence.text.clone()),
            snapshot_failure: self.snapshot_failure.clone(),
        };
        let mut troubles = Troubles::of_replica(&self.node.troubles, &causes);
        if let Some(certificates) = &self.certificates {
            // The only node of a cluster needs a certificate for its clients alone.
            let has_peers = self.members.len() > 1;
            if let Some(why) = &certificates.isolation
                && has_peers
            {
                troubles.add(HealthIssue::Isolated(why.clone()));
            }
            if let Some(why) = &certificates.refusal
                && (has_peers || certificates.expired)
            {
                troubles.add(HealthIssue::CertificateRefused(why.clone()));
            }
        }
        for node in &self.node.in_other_clusters {
            troubles.add(HealthIssue::OtherCluster(*node));
        }
        if self.refuses_clients {
            troubles.add(HealthIssue::RefusesClients);
        }
        if let Some(why) = &self.node.less_room {
            troubles.add(HealthIssue::LessRoom(why.clone()));
        }
        if let Some(why) = &self.writes_fail {
            troubles.add(HealthIssue::WritesFail(why.clone()));
        }
        let is_almost_full = self.space.is_some_and(|space| space.almost_full);
        if is_almost_full && !self.node.troubles.contains(&ReplicaIssue::DiskFull) {
            troubles.add(HealthIssue::DiskAlmostFull);
        }
        let unused_certificates = self
            .certificates
            .iter()
            .flat_map(|certificates| &certificates.unused);
        for why in self.unused_passwords.iter().chain(unused_certificates) {
            troubles.add(HealthIssue::CannotRestart(why.clone()));
        }
        if let Some(error) = &self.node.lost_snapshot {
            let why = format!("{error}; it takes another snapshot after the next write");
            troubles.add(HealthIssue::CannotRestart(why));
        }
        troubles.into_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_each_trouble_once_and_the_most_serious_first() {
        let found = [ReplicaIssue::MachineHangs, ReplicaIssue::Lagging(NodeId(2))];
        let mut troubles = Troubles::of_replica(&found, &Causes::default());
        troubles.add(HealthIssue::Lagging(NodeId(3)));
        troubles.add(HealthIssue::MachineHangs);
        troubles.add(HealthIssue::Twin(NodeId(4)));
        let expected = [
            HealthIssue::Twin(NodeId(4)),
            HealthIssue::MachineHangs,
            HealthIssue::Lagging(NodeId(2)),
            HealthIssue::Lagging(NodeId(3)),
        ];
        assert_eq!(troubles.into_vec(), expected);
    }
}
