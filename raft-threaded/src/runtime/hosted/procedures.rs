//! Connects the procedures of [`Groups`](raft_core::groups::Groups) with the threads that wait for them.

use std::collections::BTreeMap;

use crossbeam_channel::Sender;
use raft_core::groups::{GroupsInput, Obstacle, Procedure, Report};
use raft_core::{GroupId, RequestId, StorageId};

use super::Replicas;
use crate::runtime::group::SendMachine;
use crate::runtime::main_loop::io::Io;
use crate::types::membership::Force;

type Ended = Sender<Result<Report, Obstacle>>;

/// The receivers of the results of procedures.
#[derive(Default)]
pub(super) struct Procedures {
    awaited: BTreeMap<RequestId, Ended>,
    last: u64,
}

impl Procedures {
    pub(super) fn end(&mut self, request: RequestId, result: Result<Report, Obstacle>) {
        if let Some(ended) = self.awaited.remove(&request) {
            // The channel has room for one result, and its thread may have given up.
            let _ = ended.try_send(result);
        }
    }
}

impl<S: SendMachine> Replicas<S> {
    pub(crate) fn begin_procedure(
        &mut self,
        io: &Io,
        procedure: Procedure,
        ended: Ended,
    ) -> RequestId {
        self.procedures.last += 1;
        let request = RequestId(self.procedures.last);
        self.procedures.awaited.insert(request, ended);
        let procedure = Box::new(procedure);
        self.groups
            .handle(io.now, GroupsInput::Run { request, procedure });
        request
    }

    pub(crate) fn cancel_procedure(&mut self, io: &Io, request: RequestId) {
        self.groups.handle(io.now, GroupsInput::Cancel { request });
    }

    pub(crate) fn progress(&self, request: RequestId) -> Option<Report> {
        self.groups.progress(request).cloned()
    }

    /// Deletes a store for a procedure, which learns the result from its next inventory.
    pub(super) fn discard_store(&mut self, io: &Io, group: GroupId, store: StorageId) {
        let Some(id) = self.entries.get(&group).map(|entry| entry.id) else {
            return;
        };
        // `solo` gives a store another id than its replica has.
        let replica = self.groups.replica(id);
        if replica.map_or(id.store, |replica| replica.identity().member.store) == store {
            self.delete(io, id, Force::Yes, Box::new(drop));
        }
    }
}
