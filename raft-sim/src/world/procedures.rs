//! Procedures on the groups of all hosts: their start, their end, and the deletions that they order.
//!
//! Invariant: a procedure is an open request in the world of each group that it concerns, so all checks of requests apply to it.

use raft_core::groups::{GroupsInput, Procedure, ProcedureError, Report};
use raft_core::{GroupId, NodeId, RequestId, StorageId};

use super::cluster::Cluster;
use super::host_requests::{HostRequest, order_of};
use super::lifecycle::Deletion;
use super::state::World;
use crate::events::trace::Happening;
use crate::judge::Invariant;
use crate::workload::machine::Machine;

/// The result of a procedure.
pub(crate) type Ending = Result<Report, ProcedureError>;

/// Returns the hosts on which a procedure may create a store of a group.
fn new_hosts(procedure: &Procedure, group: GroupId) -> Vec<NodeId> {
    if let Procedure::SetHosts(wanted) = procedure {
        return wanted
            .get(&group)
            .map_or_else(Vec::new, |hosts| hosts.iter().collect());
    }
    Vec::new()
}

impl<S: Machine> Cluster<S> {
    /// Asks a host to run a procedure. Returns the id under which its result will be in `endings`.
    pub(crate) fn run_procedure(&mut self, node: NodeId, procedure: &Procedure) -> RequestId {
        let order = self.world.next_order();
        // A drain or a replacement also replaces the lost stores of the members that stay, so any host may get a store.
        let may_use_any_host = matches!(
            procedure,
            Procedure::Drain { .. } | Procedure::Replace { .. }
        );

        // Each group records the request, and all return the same id for the host.
        let mut request = order;
        for group in self.groups() {
            let hosts = if may_use_any_host {
                self.nodes()
            } else {
                new_hosts(procedure, group)
            };
            let removes = matches!(procedure, Procedure::Remove(groups) if groups.contains(&group));
            self.in_group(group, |cluster| {
                let world = &mut cluster.world;
                world.group.is_removed |= removes;
                world.note(|| Happening::remark(node, format!("runs {procedure:?}")));
                request =
                    world.begin_request(node, order, HostRequest::Procedure { hosts, removes });
            });
        }

        let procedure = Box::new(procedure.clone());
        self.give(node, |world, at| {
            world.tell_host(at, node, GroupsInput::Run { request, procedure });
        });
        order
    }

    /// Ends a procedure in all groups, and keeps its result for the operator, who checks it.
    pub(super) fn end_procedure(&mut self, node: NodeId, request: RequestId, ending: Ending) {
        let order = order_of(request);
        for group in self.groups() {
            self.in_group(group, |cluster| {
                let world = &mut cluster.world;
                // This checks only that the procedure ends once.
                world.check_result(order, Ok(()));
                world.note(|| Happening::remark(node, format!("a procedure ends: {ending:?}")));
            });
        }
        self.endings.insert(order, ending);
    }

    /// Deletes a store for a procedure, unless it is gone or was replaced.
    pub(super) fn discard(&mut self, node: NodeId, group: GroupId, store: StorageId) {
        self.in_group(group, |cluster| {
            let status = cluster.world.status(node);
            if status.is_some_and(|status| status.identity.member.store == store) {
                cluster.world.release(node);
                cluster.delete(node, Deletion::Forced);
            }
        });
    }
}

impl<S: Machine> World<S> {
    /// Records that the group has to do without the store that a procedure deletes, and checks that it can (G7).
    fn release(&mut self, node: NodeId) {
        // The removal of a group deletes its voters, too.
        if self.group.is_removed {
            return;
        }

        let member = self.server(node).member;
        self.group.released.insert(member);
        let mut committed = self.group.judge.committed_configurations();
        if let Some((index, latest)) = committed.pop_last()
            && latest.is_voter(member)
        {
            let text = format!("deletes a voter of {latest}, which entry {index} has committed");
            self.report(node, Invariant::ProceduresKeepTheirWord, text);
        }
    }
}
