//! The work that the ports of remote clients give to replicas.
//!
//! Invariant: the checker does not see these requests. It sees each call of a remote client once, however often that is sent.

use std::collections::BTreeMap;

use raft_core::remote::{Failure, Receipt, Response, Work};
use raft_core::replica::{Output, Replica};
use raft_core::{GroupId, NodeId, RequestId};

use super::cluster::Cluster;
use super::server::Server;
use super::state::World;
use crate::workload::machine::{Machine, Watched, Witnessed};

/// Work is numbered from here on: above the requests of clients, and below padded commands.
const FIRST_REQUEST: u64 = 1 << 60;

/// The work for the replicas of one group.
pub(crate) struct PortWork<R> {
    submitted: u64,
    receipts: BTreeMap<RequestId, Receipt>,
    pub(crate) done: Vec<WorkDone<R>>,
}

/// Work that has ended.
pub(crate) struct WorkDone<R> {
    pub(crate) node: NodeId,
    pub(crate) request: RequestId,
    /// The meaning of the replica's error, if there is one.
    pub(crate) failure: Option<Failure>,
    pub(crate) response: Response<Witnessed<R>>,
}

impl<R> PortWork<R> {
    pub(super) fn is_awaited(&self) -> bool {
        !self.receipts.is_empty()
    }
}

impl<R> Default for PortWork<R> {
    fn default() -> Self {
        Self {
            submitted: 0,
            receipts: BTreeMap::new(),
            done: Vec::new(),
        }
    }
}

impl<S: Machine> World<S> {
    /// Removes the receipt of the work that an output ends, if it ends any.
    #[inline]
    pub(super) fn take_receipt(
        &mut self,
        output: &Output<Watched<S>>,
    ) -> Option<(RequestId, Receipt)> {
        let (Output::Reply { request, .. }
        | Output::Done { request, .. }
        | Output::Registered { request, .. }
        | Output::Snapshot { request, .. }) = output
        else {
            return None;
        };
        self.group.port_work.receipts.remove_entry(request)
    }

    pub(super) fn end_work(
        &mut self,
        node: NodeId,
        request: RequestId,
        receipt: Receipt,
        output: Output<Watched<S>>,
    ) {
        let failure = if let Output::Reply {
            result: Err(error), ..
        } = &output
        {
            Some(Failure::of(error))
        } else {
            None
        };
        if let Some(process) = self.process(node)
            && let Some(replica) = self.replica(node)
        {
            let response = receipt.respond(process.now, replica, output);
            self.group.port_work.done.push(WorkDone {
                node,
                request,
                failure,
                response,
            });
        }
    }
}

impl<S: Machine> Cluster<S> {
    /// Whether a machine has a store of a group, which need not be the selected one.
    pub(crate) fn has_store_in(&self, group: Option<GroupId>, node: NodeId) -> bool {
        self.server_in(group, node).has_store()
    }

    pub(crate) fn runs_old_program_in(&self, group: Option<GroupId>, node: NodeId) -> bool {
        self.server_in(group, node)
            .runs_old_program(&self.world.setup)
    }

    fn server_in(&self, group: Option<GroupId>, node: NodeId) -> &Server<S> {
        self.world.computer(node).server(self.group(group).id)
    }

    /// Returns a running replica of any group.
    pub(crate) fn replica_in(
        &self,
        group: Option<GroupId>,
        node: NodeId,
    ) -> Option<&Replica<Watched<S>>> {
        self.world.computer(node).replica(self.group(group).id)
    }

    /// Gives work to a running replica of the selected group. Returns its request there, or its response if it needs none.
    pub(crate) fn submit(
        &mut self,
        node: NodeId,
        work: Work<S::Query>,
    ) -> Result<RequestId, Response<Witnessed<S::Reply>>> {
        self.give(node, |world, at| {
            world.group.port_work.submitted += 1;
            let request = RequestId(FIRST_REQUEST + world.group.port_work.submitted);
            world.process_mut(node).expect("the replica runs").now = at;
            let receipt = work.submit(at, request, world.given(node).expect("the replica runs"))?;
            world.group.port_work.receipts.insert(request, receipt);
            Ok(request)
        })
    }
}
