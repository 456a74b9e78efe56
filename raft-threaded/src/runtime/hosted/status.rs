//! The status of a host and of its replicas, and their recordings.

use std::ops::Bound;

use bytes::Bytes;
use raft_core::groups::ReplicaId;
use raft_core::replica::{Replica, Standing};
use raft_core::{GroupId, Members, NodeId, RoleKind, Term, Time};

use super::{Entry, Replicas};
use crate::base::mutex::lock;
use crate::runtime::group::SendMachine;
use crate::runtime::main_loop::io::Io;
use crate::runtime::report::incidents::occasion;
use crate::storage::usage::Usage;
use crate::transport::Contact;
use crate::transport::handshake::host_member;
use crate::types::host_status::{GroupStatus, HostStatus, LinkStatus};
use crate::types::standing::ABANDONED_AFTER;
use crate::types::trouble::{Causes, Trouble, Troubles};

/// The number of replicas that are looked at in one step, so that a list of all does not delay the groups.
const PAGE: usize = 1_024;

impl<S: SendMachine> Replicas<S> {
    /// Returns the status of the host, without the counts of replicas.
    pub(crate) fn status(&self, io: &Io) -> HostStatus {
        let (groups, log, measured) = (
            self.groups.status(),
            io.log_stats,
            io.resources.latest(None),
        );
        let usage = measured.usage.as_ref();
        let link = |(host, is_up): (NodeId, bool)| LinkStatus {
            host,
            is_up,
            trouble: (!is_up).then(|| why_down(io.transport.contact(host_member(host), io.now))),
        };
        HostStatus {
            id: self.setup.host.member.node,
            cluster: self.setup.host.cluster,
            version: env!("CARGO_PKG_VERSION"),
            boot: self.setup.boot.0,
            links: self.groups.links().map(link).collect(),
            tail_bytes: groups.tail_bytes,
            undurable_bytes: groups.undurable_bytes,
            pending_requests: groups.requests,
            group_messages: self.sent,
            dropped_messages: groups.dropped + self.refused,
            log_syncs: log.wal.syncs,
            log_writes: log.wal.persists,
            log_bytes: log.wal.bytes,
            log_sync_times: log.sync_times,
            log_file_bytes: self.space.file_bytes,
            log_retained_bytes: self.space.retained_bytes,
            log_copied_bytes: self.space.copied_bytes,
            log_almost_full: usage.is_some_and(Usage::is_log_almost_full),
            snapshot_bytes: usage.and_then(|usage| usage.snapshot_bytes),
            space: measured.space,
            certificates: measured.certificates,
            ..HostStatus::default()
        }
    }

    /// Returns the status of the next replicas.
    pub(crate) fn page(&self, io: &Io, from: Bound<GroupId>) -> Vec<GroupStatus> {
        let down = self.groups.links().filter(|(_, is_up)| !is_up);
        let down: Vec<NodeId> = down.map(|(host, _)| host).collect();
        let directory = lock(&self.directory);
        let listed = directory.range((from, Bound::Unbounded)).take(PAGE);
        let groups: Vec<GroupId> = listed.map(|(group, _)| *group).collect();
        drop(directory);
        let usage = io.resources.usage();
        groups
            .iter()
            .map(|group| self.group_status(io.now, &self.entries[group], &down, usage.as_ref()))
            .collect()
    }

    /// Sets the memory for the recording of a replica.
    pub(crate) fn record(&mut self, id: ReplicaId, bytes_max: usize) {
        if let Some(replica) = self.groups.replica_mut(id) {
            replica.record(bytes_max);
        }
    }

    /// Returns the recording of a replica, also after it has halted.
    pub(crate) fn recording(&self, id: ReplicaId) -> Option<Vec<Bytes>> {
        self.groups
            .replica(id)?
            .recording(&occasion("the program asked for it"))
    }

    fn group_status(
        &self,
        now: Time,
        entry: &Entry<S>,
        down: &[NodeId],
        usage: Option<&Usage>,
    ) -> GroupStatus {
        let replica = self.groups.replica(entry.id);
        let status = replica.map(Replica::status);
        let hosts = |members: &Members| members.iter().map(|member| member.node).collect();
        let running = status.filter(|_| entry.failure.is_none());
        let troubles = self.troubles(now, entry, down);
        GroupStatus {
            group: entry.id.group,
            role: running.map_or(RoleKind::Follower, |it| it.role),
            term: status.map_or(Term(0), |it| it.term),
            leader: running.and_then(|it| it.leader).map(|leader| leader.node),
            voters: status.map_or_else(Vec::new, |it| hosts(&it.configuration.voters)),
            learners: status.map_or_else(Vec::new, |it| hosts(&it.configuration.learners)),
            commit_index: status.map_or(0, |it| it.commit_index.0),
            applied_index: status.map_or(0, |it| it.last_applied.0),
            log_bytes: usage.and_then(|usage| usage.log_bytes_of(entry.id)),
            snapshot_bytes: usage.and_then(|usage| usage.snapshot_bytes_of(entry.id)),
            trouble: troubles.first().cloned(),
            troubles,
        }
    }

    /// Returns the troubles of a replica, with those that only its host knows. `down` are the hosts whose links are down.
    fn troubles(&self, now: Time, entry: &Entry<S>, down: &[NodeId]) -> Vec<Trouble> {
        if let Some(failure) = &entry.failure {
            // The host knows the cause better than the replica, and some stores have no replica.
            return vec![Trouble::Halted(failure.to_string())];
        }
        let group = entry.id.group;
        let Some(replica) = self.groups.replica(entry.id) else {
            return Vec::new();
        };
        let snapshot_failure = match &entry.active {
            Some(active) => active.state.reporter.snapshot_failure.as_ref(),
            None => self.snapshot_failures.get(&group),
        };
        let causes = Causes {
            // The entry learns of a halt only with the next drain.
            machine_failure: replica.machine_failure().map(ToString::to_string),
            divergence: replica.divergence().map(ToString::to_string),
            snapshot_failure: snapshot_failure.map(ToString::to_string),
        };
        let mut troubles = Troubles::of_replica(&replica.troubles(now, ABANDONED_AFTER), &causes);
        let status = replica.status();
        // A removed replica has no part in any group, and its own trouble says what to do.
        if let Some(host) = self.groups.twin(group)
            && Standing::of(&status, now, ABANDONED_AFTER) == Standing::Member
        {
            troubles.add(Trouble::Twin(host));
        }
        // The replica notices a call that hangs only with its next tick.
        if let Some(since) = entry.calling_since
            && since + self.setup.options.request_timeout <= now
        {
            troubles.add(Trouble::MachineHangs);
        }
        // An idle leader expects no messages, so only the link shows that a member is gone.
        for (peer, ..) in status.contacts() {
            if down.contains(&peer.node) {
                troubles.add(Trouble::Lagging(peer.node));
            }
        }
        troubles.into_vec()
    }
}

fn why_down(contact: Contact) -> String {
    match contact {
        Contact::Unreachable(Some(reason)) => format!("it cannot be reached: {reason}"),
        Contact::Unreachable(None) => "it cannot be reached".to_string(),
        Contact::Unheard => "it does not connect to this host: check its list of hosts".to_string(),
        Contact::Rejected(reason) => format!("this host rejects it: {reason}"),
        Contact::TwoProcesses(hosts) => format!("it runs twice, {hosts}"),
        Contact::Open | Contact::Heard(_) | Contact::Unanswered => "it does not answer".to_string(),
    }
}
