//! The calls of remote clients. They belong to no node: each lasts from the call to its result, through any number of attempts.

use raft_core::{NodeId, Time};

use super::{Answer, Judge};
use crate::workload::Request;
use crate::workload::answers::RequestOf;
use crate::workload::machine::{Machine, OpId};

/// Stands for the node of such a call.
pub(super) const REMOTE: NodeId = NodeId(0);

impl<S: Machine> Judge<S> {
    pub(crate) fn called(&mut self, op: OpId, at: Time, request: RequestOf<S>) {
        match request {
            Request::Command(command) => self.requests.proposed(op, REMOTE, at, command),
            Request::Query(query) => {
                let result = self.machines.query(&query, self.machines.clock);
                self.reported(result);
                self.requests.queried(op, REMOTE, at, query);
            }
        }
    }

    pub(crate) fn returned(&mut self, op: OpId, result: &Answer<S>) {
        let result = self
            .requests
            .answered(op, result)
            .and_then(|()| self.requests.advance());
        self.reported(result);
    }
}
