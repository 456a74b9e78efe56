//! The calls that operate a host and block until they have ended. A program makes them, or the client port for an administrator.
//!
//! This code runs on the caller's thread: one of the program, or the thread `raft-admin` of a job. The closures that get `replicas`
//! run on the driving thread. In `wait()??`, the first error means that the host has stopped or cannot be awaited, and the second
//! that the request has failed. A procedure is a long operation on many groups, such as moving all replicas off a host.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_core::collections::set_of;
use raft_core::groups::{GroupHosts, GroupsError, GroupsInput, Procedure, ProcedureError, Report};
use raft_core::replica::{ImportOptions, MachineFailure};
use raft_core::{
    ClusterId, GroupId, Identity, Member, NodeId, RequestId, Restored, Span, StorageId,
};
use tracing::info;

use super::admin::Operator;
use super::handle::HostHandle;
use super::options::{HostList, collect_hosts};
use super::start::parse_hosts;
use crate::error::ClientError;
use crate::error::admin::AdminError;
use crate::mutex::lock;
use crate::os::clock;
use crate::os::random::random;
use crate::runtime::group::SendMachine;
use crate::runtime::hosted::addresses::Listener;
use crate::runtime::hosted::stores::{MachineFiles, NotCreated};
use crate::runtime::leadership::GOODBYE;
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::backup::restore_snapshot;
use crate::storage::folder::closed_mark::set_mark;
use crate::storage::folder::import::import_snapshot;
use crate::threads::channel::{RecvTimeoutError, bounded};

/// The number of groups that are created at the same time. They share their syncs, and the limit bounds the requests that wait.
const CREATED_AT_ONCE: usize = 512;
/// The interval between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Cancels a procedure that is no longer awaited, also if the program's callback panics. That has no effect once it has ended.
struct CancelOnDrop<'a, S: SendMachine> {
    host: &'a HostHandle<S>,
    request: RequestId,
}

impl<S: SendMachine> Drop for CancelOnDrop<'_, S> {
    fn drop(&mut self) {
        let request = self.request;
        self.host.steps.send(Box::new(move |replicas, io| {
            replicas.cancel_procedure(io, request)
        }));
    }
}

impl<S: SendMachine> HostHandle<S> {
    /// Checks a new list of hosts, and waits until the driving thread uses it, and it is durable.
    pub(crate) fn set_hosts(
        &self,
        hosts: impl IntoIterator<Item = (NodeId, String)>,
    ) -> Result<(), AdminError> {
        let HostList { hosts, repeated } = collect_hosts(hosts);
        let hosts = parse_hosts(&hosts, repeated, self.address_form)
            .map_err(|error| AdminError::Hosts(error.to_string()))?;
        let file = self.call(|replicas, io| {
            replicas.set_hosts(io, hosts);
            Arc::clone(&replicas.hosts_file)
        })?;
        file.flush()
            .map_err(|error| AdminError::HostsNotStored(error.to_string()))
    }

    /// Durably closes the host to new replicas, or opens it.
    pub(crate) fn set_closed(&self, is_closed: bool) -> Result<(), AdminError> {
        // A host that has stopped no longer owns its folder, and its own threads must not wait here.
        self.call(|_, _| ())?;
        let _closing = lock(&self.closing);
        set_mark(&self.data, is_closed).map_err(|error| AdminError::Closing(error.to_string()))?;
        self.call(move |replicas, _| replicas.set_closed(is_closed))?;
        info!(is_closed, "changed whether this host takes new replicas");
        Ok(())
    }

    /// Creates groups with voters on the given hosts, [`CREATED_AT_ONCE`] at a time, and waits for all. It returns at the first error;
    /// the creations that have begun go on. None begins if a list of hosts is invalid.
    pub(crate) fn create_groups(
        &self,
        groups: impl IntoIterator<Item = (GroupId, Vec<NodeId>)>,
    ) -> Result<(), AdminError> {
        let groups = Vec::from_iter(groups);
        for (_, hosts) in &groups {
            if !GroupHosts::of_voters(hosts.iter().copied()).is_valid() {
                let found = hosts.len();
                let different = set_of(hosts.iter().copied()).len();
                return Err(GroupsError::Hosts { found, different }.into());
            }
        }

        let mut pending = VecDeque::new();
        for (group, hosts) in groups {
            let create = move |request| GroupsInput::Create {
                request,
                group,
                hosts,
            };
            pending.push_back(self.request(|replicas, io, done| replicas.ask(io, done, create)));

            // The oldest creation has to end before another one begins.
            if pending.len() == CREATED_AT_ONCE
                && let Some(oldest) = pending.pop_front()
            {
                oldest.wait()??;
            }
        }

        for request in pending {
            request.wait()??;
        }
        Ok(())
    }

    /// Creates a group from a backup, as a new cluster with the id `cluster` and this host as its only voter. It waits until the
    /// group is durable. Writes wait until the group has `awaited_voters`.
    pub(crate) fn restore(
        &self,
        group: GroupId,
        cluster: ClusterId,
        awaited_voters: u32,
        backup: &Path,
    ) -> Result<(), AdminError> {
        let identity = self.reserve(group, cluster)?;
        let backup = backup.to_path_buf();
        self.create_from(identity, MachineFiles::OfReplica, move |folder| {
            Ok(restore_snapshot(&backup, identity, awaited_voters, folder)?)
        })
    }

    /// Creates a group from the state of a machine, as [`HostHandle::restore`] does from a backup.
    pub(crate) fn import(
        &self,
        group: GroupId,
        machine: S,
        mut options: ImportOptions,
    ) -> Result<(), AdminError> {
        let cluster = ClusterId(random().map_err(|_| ClientError::NoRandomness)?);
        // This comes first: a host that has just started knows the versions of no other one.
        let identity = self.reserve(group, cluster)?;
        let shared = self.call(|replicas, _| replicas.commands_version_for_new_groups())?;
        options.version_max = Some(shared.min(options.version_max.unwrap_or(shared)));
        // The driving thread drops the closure if it refuses, and must not run the program's code. So
        // this thread keeps the machine until the pool takes it.
        let kept = Arc::new(Mutex::new(Some(machine)));
        let machine = Arc::clone(&kept);
        self.create_from(identity, MachineFiles::OfProgram, move |folder| {
            let Some(machine) = lock(&machine).take() else {
                unreachable!("only the pool takes the machine, and only once");
            };
            let import = || import_snapshot(machine, identity, &options, folder);
            match MachineFailure::catch("StateMachine::drop", import) {
                Ok(imported) => Ok(imported?),
                Err(panic) => Err(NotCreated::Failed(panic.to_string())),
            }
        })
    }

    /// Reserves the id of a group for a new store on this host, because two groups with one id
    /// must not exist. [`HostHandle::create_from`] ends the reservation.
    fn reserve(&self, group: GroupId, cluster: ClusterId) -> Result<Identity, AdminError> {
        let store = StorageId(random().map_err(|_| ClientError::NoRandomness)?);
        let identity = Identity {
            group,
            cluster,
            member: Member {
                node: self.node,
                store,
            },
        };
        self.request(move |replicas, io, done| replicas.reserve(io, identity, done))
            .wait()??;
        Ok(identity)
    }

    /// Creates a group with a reserved id, and with this host as its only voter. A pool of the host
    /// calls `fill`, which writes the first snapshot into the folder of the group.
    fn create_from(
        &self,
        identity: Identity,
        files: MachineFiles,
        fill: impl FnOnce(FileDisk) -> Result<Restored, NotCreated> + Send + 'static,
    ) -> Result<(), AdminError> {
        self.request(move |replicas, io, done| replicas.restore(io, identity, files, done, fill))
            .wait()?
    }

    /// Advertises a client port, and passes it the addresses of all hosts whenever they change. It does not wait for the result,
    /// and `listener` runs on the driving thread.
    pub(crate) fn advertise(&self, address: String, listener: Listener) {
        self.steps.send(Box::new(|replicas, _| {
            replicas.advertise(address, listener)
        }));
    }

    /// Runs a procedure, and returns its last report, even an incomplete one. `progress` gets a report at each
    /// [`PROGRESS_INTERVAL`], and cancels the procedure if it breaks.
    pub(crate) fn run_procedure(
        &self,
        procedure: Procedure,
        mut progress: impl FnMut(&Report) -> ControlFlow<()>,
    ) -> Result<Report, AdminError> {
        let (done, ended) = bounded(1);
        // The channel has room for the result, and this thread may have given up.
        let done = Box::new(move |result| drop(done.try_send(result)));
        let request =
            self.call(move |replicas, io| replicas.begin_procedure(io, procedure, done))?;
        let _cancel_on_drop = CancelOnDrop {
            host: self,
            request,
        };

        loop {
            match ended.recv_timeout(PROGRESS_INTERVAL) {
                Ok(result) => return Ok(result?),
                // The host drops the sender when it stops.
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(ClientError::Stopped.into());
                }
                Err(RecvTimeoutError::Timeout) => {}
            }

            // There is no report if the procedure has just ended. The next wait then gets its result.
            let report = self.call(move |replicas, _| replicas.progress(request));
            if let Some(report) = report?
                && progress(&report).is_break()
            {
                return Err(ProcedureError::Cancelled.into());
            }
        }
    }

    /// Transfers the leadership of all groups that this host leads, and waits for at most `limit`. Returns the report, also if some
    /// groups are left.
    pub(crate) fn hand_over(&self, limit: Duration) -> Result<Report, AdminError> {
        info!("this host is stopping, so it transfers leadership first");
        let procedure = Procedure::HandOver(Span::from(limit));
        let report = self.run_procedure(procedure, |_| ControlFlow::Continue(()))?;
        info!("transferred leadership: {report}");
        Ok(report)
    }

    /// Stops the host after a short pause. Call it once its leadership was transferred.
    pub(crate) fn stop_soon(&self) {
        // The new leaders may need the votes of this host, and other hosts get back the requests that they have forwarded.
        clock::sleep(GOODBYE);
        self.steps
            .send(Box::new(|_, io| io.plan_stop(Some(Span(0)))));
    }
}

impl<S: SendMachine> Operator for HostHandle<S> {
    fn run(
        &self,
        procedure: Procedure,
        progress: &mut dyn FnMut(&Report),
    ) -> Result<Report, AdminError> {
        self.run_procedure(procedure, |report| {
            progress(report);
            ControlFlow::Continue(())
        })
    }

    fn create_all(&self, groups: Vec<(GroupId, Vec<NodeId>)>) -> Result<(), AdminError> {
        self.create_groups(groups)
    }
}
