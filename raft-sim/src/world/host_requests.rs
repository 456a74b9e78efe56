//! Requests to hosts: their ids, their results, and the stores that are created for them.
//!
//! Invariant: a result is compared with the disks and the committed log at the moment when the host reports it.

use std::collections::BTreeMap;

use raft_core::groups::GroupsError;
use raft_core::{Index, Member, NodeId, RequestId, Time};

use super::state::World;
use crate::judge::Invariant;
use crate::workload::machine::Machine;

/// The link timeouts after the end of its request in which a host may still create a store: those of a ticket, on a slow clock.
const LATE_TIMEOUTS: u64 = 5;

/// A request to a host, with what its result has to be compared with.
#[derive(Clone, Debug)]
pub(super) enum HostRequest {
    Create(Vec<NodeId>),
    Attach {
        host: NodeId,
        /// The index of the configuration that the asked replica knew to be committed.
        since: Index,
    },
    Detach,
    Delete {
        store: Member,
        force: bool,
    },
    Procedure {
        hosts: Vec<NodeId>,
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

/// The requests about one group id. They outlast the deletion of the group.
#[derive(Debug, Default)]
pub(super) struct HostRequests {
    /// The pending requests, each with the host that was asked.
    open: BTreeMap<RequestId, (NodeId, HostRequest)>,
    /// For each host, the end of the last request that needed a store there.
    wanted_until: BTreeMap<NodeId, Time>,
}

impl HostRequests {
    fn end(&mut self, order: RequestId, now: Time) -> Option<(NodeId, HostRequest)> {
        let (node, request) = self.open.remove(&order)?;
        self.wanted_until
            .extend(request.hosts().iter().map(|host| (*host, now)));
        Some((node, request))
    }
}

/// Returns the command of an operator that a request to a host belongs to.
pub(super) const fn order_of(request: RequestId) -> RequestId {
    RequestId(request.0 - 1)
}

impl<S: Machine> World<S> {
    /// Records a request to a host, and returns its id there. That is the id of the operator's next command, which may go to a
    /// replica of the same host: the ids of both need not differ.
    pub(super) fn begin_request(
        &mut self,
        node: NodeId,
        order: RequestId,
        request: HostRequest,
    ) -> RequestId {
        self.host_requests.open.insert(order, (node, request));
        RequestId(order.0 + 1)
    }

    pub(crate) fn runs_procedures(&self) -> bool {
        let mut open = self.host_requests.open.values();
        open.any(|(_, request)| matches!(request, HostRequest::Procedure { .. }))
    }

    pub(crate) fn runs_removal(&self) -> bool {
        let mut open = self.host_requests.open.values();
        open.any(|(_, request)| matches!(request, HostRequest::Procedure { removes: true, .. }))
    }

    /// Ends the requests to a host whose process has ended.
    pub(super) fn abandon_requests(&mut self, node: NodeId) {
        let open = self.host_requests.open.iter();
        let own = open.filter(|(_, (asked, _))| *asked == node);
        for order in Vec::from_iter(own.map(|(order, _)| *order)) {
            self.host_requests.end(order, self.now);
        }
    }

    /// Checks that a store which a host wants to create belongs to a request (G2). The host was paused until `awake`.
    pub(super) fn check_wanted(&mut self, node: NodeId, awake: Time) {
        let Some(hosting) = self.setup.hosting else {
            return;
        };
        let requests = &self.host_requests;
        let is_wanted = requests
            .open
            .values()
            .any(|(_, request)| request.hosts().contains(&node));
        let late = hosting.options.link_timeout.0 * LATE_TIMEOUTS;
        let ended = requests.wanted_until.get(&node);
        let was_wanted = ended.is_some_and(|ended| self.now.0 <= awake.max(*ended).0 + late);
        if !is_wanted && !was_wanted {
            let text = "creates a store that no request needs".to_string();
            self.report(node, Invariant::DeletedStaysDeleted, text);
        }
    }

    /// Checks the result of a request to a host.
    pub(super) fn check_result(&mut self, order: RequestId, result: Result<(), GroupsError>) {
        let Some((node, request)) = self.host_requests.end(order, self.now) else {
            let text = format!("request {order} to a host has a second outcome: {result:?}");
            return self.judge.report(None, Invariant::OutcomesInTime, text);
        };
        let is_true = match (&request, result) {
            (HostRequest::Create(hosts), Ok(())) => {
                hosts.iter().all(|host| self.has_had_entries(*host))
            }
            (HostRequest::Attach { host, since }, Ok(())) => {
                // The checker follows only the configurations of the first cluster with this group id.
                self.judge.is_stranger(node) || self.judge.has_made_a_voter(*host, *since)
            }
            (HostRequest::Delete { store, .. }, Ok(())) => self.deleted.contains(store),
            (HostRequest::Delete { force, .. }, Err(error)) => {
                !force && matches!(error, GroupsError::StillAMember(_))
            }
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
        if self.judge.is_stranger(host) {
            // The checker follows only the disks of the first cluster with this group id.
            return self.status(host).is_none_or(|it| it.durable > Index(0));
        }
        self.judge.has_durable_entries(host) || self.deleted.iter().any(|store| store.node == host)
    }
}
