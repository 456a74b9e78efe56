//! Connects the procedures of [`Groups`](raft_core::groups::Groups) with the threads that wait for them.
//!
//! A procedure is a long operation of an administrator, such as moving all replicas off a host.
//!
//! This code runs on the driving thread. The waiting thread sends it steps to begin, follow and cancel a procedure
//! (`HostHandle::run_procedure`).

use raft_core::collections::IdMap;
use raft_core::groups::{GroupsInput, Procedure, ProcedureError, Report};
use raft_core::{GroupId, RequestId, Span, StorageId};
use tracing::info;

use super::Replicas;
use crate::membership::Force;
use crate::runtime::group::SendMachine;
use crate::runtime::main_loop::io::{HandOver, Io};
use crate::threads::channel::Sender;

/// The receiver of the result of a procedure.
type ProcedureCallback = Box<dyn FnOnce(Result<Report, ProcedureError>) + Send>;

/// The receivers of the results of procedures.
#[derive(Default)]
pub(super) struct Procedures {
    awaited: IdMap<RequestId, ProcedureCallback>,
    last_id: u64,
}

impl Procedures {
    /// Passes the result of a procedure to the thread that waits for it.
    pub(super) fn end(&mut self, request: RequestId, result: Result<Report, ProcedureError>) {
        if let Some(ended) = self.awaited.remove(&request) {
            ended(result);
        }
    }
}

impl<S: SendMachine> Replicas<S> {
    /// Starts a procedure whose result goes to `ended`. Returns the id with which to follow or cancel it.
    pub(crate) fn begin_procedure(
        &mut self,
        io: &Io,
        procedure: Procedure,
        ended: ProcedureCallback,
    ) -> RequestId {
        self.procedures.last_id += 1;
        let request = RequestId(self.procedures.last_id);
        self.procedures.awaited.insert(request, ended);

        let procedure = Box::new(procedure);
        self.groups
            .handle(io.now, GroupsInput::Run { request, procedure });
        request
    }

    /// Transfers the leadership of all groups before a planned stop, for at most `limit`.
    pub(super) fn retire(&mut self, io: &Io, limit: Span, done: Sender<HandOver>) {
        let report = move |result: Result<Report, ProcedureError>| {
            let mut outcome = HandOver::Nothing;
            match result {
                Ok(report) if report.total == 0 => {}
                Ok(report) => {
                    info!("this host is stopping, and has transferred leadership: {report}");
                    if report.finished > 0 {
                        outcome = HandOver::Done;
                    }
                }
                Err(error) => info!(%error, "leadership was not transferred"),
            }
            let _ = done.try_send(outcome);
        };
        self.begin_procedure(io, Procedure::HandOver(limit), Box::new(report));
    }

    /// Cancels a procedure, unless it has ended.
    pub(crate) fn cancel_procedure(&mut self, io: &Io, request: RequestId) {
        self.groups.handle(io.now, GroupsInput::Cancel { request });
    }

    /// Returns the report of a procedure so far, or `None` if it does not run.
    pub(crate) fn progress(&self, request: RequestId) -> Option<Report> {
        self.groups.progress(request).cloned()
    }

    /// Deletes the store of a group by force, because a procedure has found that it is no longer needed. Nothing happens if the group
    /// has another store than `store` by now.
    pub(super) fn discard_store(&mut self, io: &Io, group: GroupId, store: StorageId) {
        let Some(id) = self.entries.get(&group).map(|entry| entry.id) else {
            return;
        };
        let present_store = match self.groups.replica(id) {
            // Making a replica the only voter (`solo`) changes the id of its store, but not the one in its `ReplicaId`.
            Some(replica) => replica.identity().member.store,
            None => id.store,
        };
        if present_store == store {
            // The result is dropped: the procedure learns it when it next lists the stores of this host.
            self.delete(io, id, Force::Yes, Box::new(drop));
        }
    }
}
