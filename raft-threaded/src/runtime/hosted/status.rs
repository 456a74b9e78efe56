//! The status of a host and of its replicas, and their recordings.
//!
//! This code runs on the driving thread, in steps that a `HostHandle` sends and waits for. A recording is the latest calls of a
//! replica, for a replay in the simulator.

use std::ops::Bound;

use bytes::Bytes;
use raft_core::codec::UPGRADE_ADVICE;
use raft_core::groups::ReplicaId;
use raft_core::replica::{MembershipState, ReplicaInput, Setting};
use raft_core::{GroupId, Members, NodeId, RoleKind, Term, Time};

use super::{Entry, Replicas};
use crate::mutex::lock;
use crate::os::clock;
use crate::runtime::group::SendMachine;
use crate::runtime::main_loop::io::Io;
use crate::runtime::member_state::ABANDONED_AFTER;
use crate::runtime::report::incidents::occasion;
use crate::status::health::{Causes, HealthIssue, Troubles};
use crate::status::host::{GroupStatus, HostStatus, LinkStatus};
use crate::storage::usage::Usage;
use crate::transport::Contact;
use crate::transport::handshake::host_member;

/// The number of replicas that are looked at in one step, so that a list of all does not delay the groups.
const PAGE_REPLICAS: usize = 1_024;

impl<S: SendMachine> Replicas<S> {
    /// Returns the status of the host, without the counts of replicas. The caller adds those from the results of `page`.
    pub(crate) fn status(&self, io: &Io) -> HostStatus {
        let groups = self.groups.status();
        let log = io.log_stats;
        let measured = io.resources.latest(None);
        let usage = measured.usage.as_ref();
        HostStatus {
            id: self.setup.host.member.node,
            cluster: self.setup.host.cluster,
            version: env!("CARGO_PKG_VERSION"),
            boot: self.setup.boot.0,
            links: self.link_statuses(io),
            cut_off: self.groups.connectivity().is_cut_off(),
            closed: self.groups.is_closed(),
            tail_bytes: groups.tail_bytes,
            undurable_bytes: groups.undurable_bytes,
            pending_requests: groups.requests,
            group_messages: self.sent_messages,
            dropped_messages: groups.dropped + self.refused_messages,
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
            disk_limit: measured.disk_limit.map(|limit| limit.to_string()),
            certificates: measured.certificates,
            ..HostStatus::default()
        }
    }

    /// Returns the status of the link to each other host, with the reason if it is down.
    fn link_statuses(&self, io: &Io) -> Vec<LinkStatus> {
        let mut links = Vec::new();
        for (host, is_up) in self.groups.links() {
            let trouble = if is_up {
                None
            } else if self.groups.is_outdated(host) {
                Some(format!(
                    "it runs a release that is too old: {UPGRADE_ADVICE}"
                ))
            } else {
                Some(why_down(io.transport.contact(host_member(host), io.now)))
            };
            links.push(LinkStatus {
                host,
                is_up,
                trouble,
            });
        }
        links
    }

    /// Returns the status of up to [`PAGE_REPLICAS`] replicas from a group on, in the order of their groups. The list is empty after
    /// the last one.
    pub(crate) fn page(&self, io: &Io, from: Bound<GroupId>) -> Vec<GroupStatus> {
        let mut hosts_down = Vec::new();
        for (host, is_up) in self.groups.links() {
            if !is_up {
                hosts_down.push(host);
            }
        }

        // Only the directory has the groups in order. Clients need its lock, too, so it is held just for copying the ids.
        let directory = lock(&self.directory);
        let listed = directory
            .range((from, Bound::Unbounded))
            .take(PAGE_REPLICAS);
        let groups: Vec<GroupId> = listed.map(|(group, _)| *group).collect();
        drop(directory);

        let usage = io.resources.usage();
        groups
            .iter()
            .map(|group| {
                self.group_status(io.now, &self.entries[group], &hosts_down, usage.as_ref())
            })
            .collect()
    }

    /// Sets the memory for the recording of a replica. 0 ends the recording.
    pub(crate) fn record(&mut self, id: ReplicaId, bytes_max: usize) {
        if let Some(replica) = self.groups.replica_mut(id) {
            replica.report(
                clock::now(),
                ReplicaInput::Set(Setting::RecordingBytes(bytes_max)),
            );
        }
    }

    /// Returns the recording of a replica, also after it has halted. Returns `None` if it is gone, or not recorded.
    pub(crate) fn recording(&self, id: ReplicaId) -> Option<Vec<Bytes>> {
        let occasion = occasion("the program asked for it");
        let (_, parts) = self.groups.replica(id)?.recording(&occasion, Time(0))?;
        Some(parts)
    }

    /// Returns the status of one store. `usage` is the latest measurement of the disk, if there is one.
    fn group_status(
        &self,
        now: Time,
        entry: &Entry<S>,
        hosts_down: &[NodeId],
        usage: Option<&Usage>,
    ) -> GroupStatus {
        let troubles = self.troubles(now, entry, hosts_down);
        // These values stay for a store whose replica could not be started.
        let mut group = GroupStatus {
            group: entry.id.group,
            role: RoleKind::Follower,
            term: Term(0),
            leader: None,
            voters: Vec::new(),
            learners: Vec::new(),
            commit_index: 0,
            applied_index: 0,
            last_term: Term(0),
            last_index: 0,
            log_bytes: usage.and_then(|usage| usage.log_bytes_of(entry.id)),
            snapshot_bytes: usage.and_then(|usage| usage.snapshot_bytes_of(entry.id)),
            trouble: troubles.first().cloned(),
            troubles,
        };
        let Some(replica) = self.groups.replica(entry.id) else {
            return group;
        };

        let status = replica.status();
        group.term = status.term;
        group.voters = hosts_of(&status.configuration.voters);
        group.learners = hosts_of(&status.configuration.learners);
        group.commit_index = status.commit_index.0;
        group.applied_index = status.last_applied.0;
        group.last_term = status.last.term;
        group.last_index = status.last.index.0;
        // A replica that has halted neither leads nor follows, whatever it did last.
        if entry.failure.is_none() {
            group.role = status.role;
            group.leader = status.leader.map(|leader| leader.node);
        }
        group
    }

    /// Returns the troubles of a replica, the most serious first: its own, and those that only its host knows. `hosts_down` are the
    /// hosts whose links are down.
    fn troubles(&self, now: Time, entry: &Entry<S>, hosts_down: &[NodeId]) -> Vec<HealthIssue> {
        if let Some(failure) = &entry.failure {
            // The host knows the cause better than the replica, and some stores have no replica.
            return vec![HealthIssue::Halted(failure.to_string())];
        }
        let group = entry.id.group;
        let Some(replica) = self.groups.replica(entry.id) else {
            return Vec::new();
        };

        // The host keeps this failure while the replica has no state for clients.
        let snapshot_failure = match &entry.active {
            Some(active) => active.state.reporter.snapshot_failure.as_ref(),
            None => self.snapshot_failures.get(&group),
        };
        let causes = Causes {
            // The entry learns of a halt only with the next drain.
            machine_failure: replica.machine_failure().map(ToString::to_string),
            divergence: replica.diagnostics().divergence.map(ToString::to_string),
            snapshot_failure: snapshot_failure.map(ToString::to_string),
        };
        let mut troubles = Troubles::of_replica(&replica.troubles(now, ABANDONED_AFTER), &causes);

        let status = replica.status();
        // A twin is another group with the same id. It does not matter to a removed replica, whose own trouble says what to do.
        if let Some(host) = self.groups.twin(group)
            && MembershipState::of(&status, now, ABANDONED_AFTER) == MembershipState::Member
        {
            troubles.add(HealthIssue::Twin(host));
        }
        // The replica notices a call that hangs only with its next tick.
        if let Some(since) = entry.calling_since
            && since + self.setup.options.request_timeout <= now
        {
            troubles.add(HealthIssue::MachineHangs);
        }
        if let Some(cause) = self.slow_machines.cause(group, now) {
            troubles.add(HealthIssue::SlowMachine(cause.to_string()));
        }
        // An idle leader expects no messages, so only the link shows that a member is gone.
        for (peer, ..) in status.contacts() {
            if hosts_down.contains(&peer.node) {
                troubles.add(HealthIssue::Lagging(peer.node));
            }
        }
        troubles.into_vec()
    }
}

/// Returns the hosts of these members.
fn hosts_of(members: &Members) -> Vec<NodeId> {
    members.iter().map(|member| member.node).collect()
}

/// Explains to an operator why the link to another host is down, from the state of the connections with it.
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
