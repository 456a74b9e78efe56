//! Procedures on the groups of all hosts: their start, their end, and the deletions that they order.
//!
//! Invariant: a procedure is an open request in the world of each group that it concerns, so all checks of requests apply to it.

use raft_core::groups::{GroupsInput, Obstacle, Procedure, Report};
use raft_core::{GroupId, NodeId, RequestId, StorageId};

use super::cluster::Cluster;
use super::host_requests::{HostRequest, order_of};
use super::state::World;
use crate::events::trace::Happening;
use crate::judge::Invariant;
use crate::workload::machine::Machine;

pub(crate) type Ending = Result<Report, Obstacle>;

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
    /// Asks a host to run a procedure.
    pub(crate) fn run_procedure(&mut self, node: NodeId, procedure: &Procedure) -> RequestId {
        let order = self.world.next_order();
        let mut request = order;
        // An exchange also replaces the lost stores of the members that stay.
        let is_exchange = matches!(
            procedure,
            Procedure::Drain { .. } | Procedure::Replace { .. }
        );
        for group in self.groups() {
            let hosts = if is_exchange {
                self.nodes()
            } else {
                new_hosts(procedure, group)
            };
            let removes = matches!(procedure, Procedure::Remove(groups) if groups.contains(&group));
            self.in_group(group, |cluster| {
                let world = &mut cluster.world;
                world.is_removed |= removes;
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

    pub(super) fn end_procedure(&mut self, node: NodeId, request: RequestId, ending: Ending) {
        let order = order_of(request);
        for group in self.groups() {
            self.in_group(group, |cluster| {
                let world = &mut cluster.world;
                world.check_result(order, Ok(()));
                world.note(|| Happening::remark(node, format!("a procedure ends: {ending:?}")));
            });
        }
        self.endings.insert(order, ending);
    }

    /// Deletes a store for a procedure, unless it is gone.
    pub(super) fn discard(&mut self, node: NodeId, group: GroupId, store: StorageId) {
        self.in_group(group, |cluster| {
            let status = cluster.world.status(node);
            if status.is_some_and(|status| status.identity.member.store == store) {
                cluster.world.release(node);
                cluster.delete(node, true);
            }
        });
    }
}

impl<S: Machine> World<S> {
    /// Checks that the group can do without the store that a procedure deletes (G7).
    fn release(&mut self, node: NodeId) {
        if self.is_removed {
            return;
        }
        let member = self.server(node).member;
        self.released.insert(member);
        let mut committed = self.judge.committed_configurations();
        if let Some((index, latest)) = committed.pop_last()
            && latest.is_voter(member)
        {
            let text = format!("deletes a voter of {latest}, which entry {index} has committed");
            self.report(node, Invariant::ProceduresKeepTheirWord, text);
        }
    }
}
