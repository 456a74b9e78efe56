//! Requests to hosts: their ids, their results, and the stores that are created for them.
//!
//! Invariant: a result is compared with the disks and the committed log at the moment when the host reports it.

use std::collections::BTreeMap;

use raft_core::groups::GroupsError;
use raft_core::{Index, Member, NodeId, RequestId, Time};

use super::state::World;
use crate::judge::Invariant;
use crate::workload::machine::Machine;

/// For this many link timeouts after the end of its request, a host may still create a store. That is the lifetime of the
/// ticket that entitles it to, measured on a slow clock.
const LATE_TIMEOUTS: u64 = 5;

/// A request to a host, with the facts that are needed to check its result.
#[derive(Clone, Debug)]
pub(super) enum HostRequest {
    /// Create the group on these hosts.
    Create(Vec<NodeId>),
    /// Give the group a new voter on a host.
    Attach {
        host: NodeId,
        /// The index of the configuration that the asked replica knew to be committed.
        since: Index,
    },
    /// Remove a member from the group.
    Detach,
    /// Delete a store. Without `force`, the host refuses that for a member.
    Delete { store: Member, force: bool },
    /// Run a procedure.
    Procedure {
        /// The hosts on which it may create a store of the group.
        hosts: Vec<NodeId>,
        /// Whether it removes the group.
        removes: bool,
    },
}

impl HostRequest {
    /// Returns the hosts on which it needs a store.
    fn hosts(&self) -> &[NodeId] {
        match self {
            Self::Create(hosts) | Self::Procedure { hosts, .. } => hosts,
            Self::Attach { host, .. } => std::slice::from_ref(host),
            Self::Detach | Self::Delete { .. } => &[],
        }
    }
}

/// A request without a result.
#[derive(Debug)]
struct OpenRequest {
    /// The host that was asked.
    node: NodeId,
    request: HostRequest,
}

/// The requests about one group id. They outlast the deletion of the group.
#[derive(Debug, Default)]
pub(super) struct HostRequests {
    /// The pending requests, by the id of the operator's command.
    open: BTreeMap<RequestId, OpenRequest>,
    /// For each host, the end of the last request that needed a store there.
    wanted_until: BTreeMap<NodeId, Time>,
}

impl HostRequests {
    /// Ends a request and returns it, unless it has ended before.
    fn end(&mut self, order: RequestId, now: Time) -> Option<OpenRequest> {
        let ended = self.open.remove(&order)?;
        for host in ended.request.hosts() {
            self.wanted_until.insert(*host, now);
        }
        Some(ended)
    }

    /// Whether a pending request meets a condition.
    fn any(&self, condition: impl Fn(&HostRequest) -> bool) -> bool {
        self.open.values().any(|open| condition(&open.request))
    }
}

/// Returns the command of an operator that a request to a host belongs to. It reverses [`World::begin_request`].
pub(super) const fn order_of(request: RequestId) -> RequestId {
    RequestId(request.0 - 1)
}

impl<S: Machine> World<S> {
    /// Records a request to a host, and returns the id under which the host gets it.
    ///
    /// That id is the one of the operator's next command, which may go to a replica of the same host. This tests that the ids of
    /// requests to a host need not differ from those of requests to its replicas.
    pub(super) fn begin_request(
        &mut self,
        node: NodeId,
        order: RequestId,
        request: HostRequest,
    ) -> RequestId {
        self.group
            .host_requests
            .open
            .insert(order, OpenRequest { node, request });
        RequestId(order.0 + 1)
    }

    /// Whether a procedure is pending.
    pub(crate) fn runs_procedures(&self) -> bool {
        self.group
            .host_requests
            .any(|request| matches!(request, HostRequest::Procedure { .. }))
    }

    /// Whether a procedure that removes this group is pending.
    pub(crate) fn runs_removal(&self) -> bool {
        self.group
            .host_requests
            .any(|request| matches!(request, HostRequest::Procedure { removes: true, .. }))
    }

    /// Ends the requests to a host whose process has ended.
    pub(super) fn abandon_requests(&mut self, node: NodeId) {
        let mut abandoned = Vec::new();
        for (order, open) in &self.group.host_requests.open {
            if open.node == node {
                abandoned.push(*order);
            }
        }
        for order in abandoned {
            self.group.host_requests.end(order, self.now);
        }
    }

    /// Checks that a store which a host wants to create belongs to a request that is pending or has just ended (G2). The host
    /// was paused until `awake`.
    pub(super) fn check_wanted(&mut self, node: NodeId, awake: Time) {
        let Some(hosting) = self.setup.hosting else {
            return;
        };
        let requests = &self.group.host_requests;
        let is_wanted = requests.any(|request| request.hosts().contains(&node));

        // A paused host handles its messages late, so its time counts from the end of the pause.
        let grace = hosting.options.link_timeout.0 * LATE_TIMEOUTS;
        let ended = requests.wanted_until.get(&node);
        let was_just_wanted = ended.is_some_and(|ended| self.now.0 <= awake.max(*ended).0 + grace);

        if !is_wanted && !was_just_wanted {
            let text = "creates a store that no request needs".to_string();
            self.report(node, Invariant::DeletedStaysDeleted, text);
        }
    }

    /// Ends a request to a host, and checks that its result is the only one and is true.
    pub(super) fn check_result(&mut self, order: RequestId, result: Result<(), GroupsError>) {
        let Some(OpenRequest { node, request }) = self.group.host_requests.end(order, self.now)
        else {
            let text = format!("request {order} to a host has a second outcome: {result:?}");
            return self
                .group
                .judge
                .report(None, Invariant::OutcomesInTime, text);
        };

        let is_true = match (&request, result) {
            (HostRequest::Create(hosts), Ok(())) => {
                hosts.iter().all(|host| self.has_had_entries(*host))
            }
            (HostRequest::Attach { host, since }, Ok(())) => {
                // The checker follows only the configurations of the first cluster with this group id.
                self.group.judge.is_stranger(node)
                    || self.group.judge.has_made_a_voter(*host, *since)
            }
            (HostRequest::Delete { store, .. }, Ok(())) => self.group.deleted.contains(store),
            (HostRequest::Delete { force, .. }, Err(error)) => {
                // Membership is the only reason for a refusal, and force overrides it.
                !force && matches!(error, GroupsError::StillAMember(_))
            }
            // These results claim nothing that is checked here. A request that failed may still have had an effect.
            (HostRequest::Create(_) | HostRequest::Attach { .. }, Err(_))
            | (HostRequest::Detach | HostRequest::Procedure { .. }, _) => true,
        };
        if !is_true {
            let text = format!("reports {result:?} for {request:?}, which is not true");
            self.report(node, Invariant::MembershipChanges, text);
        }
    }

    /// Whether a host has durable entries of the group, or had a store that is gone since its reply.
    fn has_had_entries(&self, host: NodeId) -> bool {
        if self.group.judge.is_stranger(host) {
            // The checker follows only the disks of the first cluster with this group id.
            return self
                .status(host)
                .is_none_or(|status| status.durable > Index(0));
        }
        self.group.judge.has_durable_entries(host)
            || self.group.deleted.iter().any(|store| store.node == host)
    }
}
