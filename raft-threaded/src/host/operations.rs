//! The calls that operate a host and block until they have ended. A program makes them, or the client port for an administrator.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, bounded};
use raft_core::groups::{GroupsInput, Obstacle, Procedure, Report};
use raft_core::{ClusterId, GroupId, Identity, Member, NodeId, RequestId, StorageId};
use tracing::info;

use super::admin::Operator;
use super::handle::HostHandle;
use super::options::collect_hosts;
use super::start::parse_hosts;
use crate::base::clock;
use crate::base::random::random;
use crate::runtime::group::SendMachine;
use crate::runtime::hosted::addresses::Listener;
use crate::server::GOODBYE;
use crate::storage::folder::backup::restore_snapshot;
use crate::types::admin_error::AdminError;
use crate::types::error::ClientError;
use crate::types::host_error::HostError;

/// The number of groups that are created at the same time.
const CREATED_AT_ONCE: usize = 512;
/// The interval between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Cancels a procedure that is no longer awaited, also if the program's callback panics.
struct Awaited<'a, S: SendMachine> {
    host: &'a HostHandle<S>,
    request: RequestId,
}

impl<S: SendMachine> Drop for Awaited<'_, S> {
    fn drop(&mut self) {
        let request = self.request;
        self.host.steps.send(Box::new(move |replicas, io| {
            replicas.cancel_procedure(io, request)
        }));
    }
}

impl<S: SendMachine> HostHandle<S> {
    pub(crate) fn set_hosts(
        &self,
        hosts: impl IntoIterator<Item = (NodeId, String)>,
    ) -> Result<(), HostError> {
        let (hosts, repeated) = collect_hosts(hosts);
        let hosts = parse_hosts(&hosts, repeated);
        let hosts = hosts.map_err(|error| HostError::Hosts(error.to_string()))?;
        Ok(self.call(|replicas, io| replicas.set_hosts(io, hosts))?)
    }

    pub(crate) fn create_groups(
        &self,
        groups: impl IntoIterator<Item = (GroupId, Vec<NodeId>)>,
    ) -> Result<(), HostError> {
        let mut pending = VecDeque::new();
        for (group, hosts) in groups {
            let create = move |request| GroupsInput::Create {
                request,
                group,
                hosts,
            };
            pending.push_back(self.request(|replicas, io, done| replicas.ask(io, done, create)));
            if pending.len() == CREATED_AT_ONCE
                && let Some(oldest) = pending.pop_front()
            {
                oldest.wait()??;
            }
        }
        pending.into_iter().try_for_each(|request| request.wait()?)
    }

    /// Creates a group from a backup, as a new cluster with this id.
    pub(crate) fn restore(
        &self,
        group: GroupId,
        cluster: ClusterId,
        backup: &Path,
    ) -> Result<(), HostError> {
        self.request(move |replicas, io, done| replicas.check_unused(io, group, done))
            .wait()??;
        let store = StorageId(random().map_err(|_| ClientError::NoRandomness)?);
        let identity = Identity {
            group,
            cluster,
            member: Member {
                node: self.node,
                store,
            },
        };
        let backup = backup.to_path_buf();
        let fill = move |folder| Ok(restore_snapshot(&backup, identity, folder)?);
        self.request(move |replicas, io, done| replicas.restore(io, (identity, done), fill))
            .wait()?
    }

    /// Advertises a client port, and passes it the addresses of all hosts whenever they change.
    pub(crate) fn advertise(&self, address: String, listener: Listener) {
        self.steps.send(Box::new(|replicas, _| {
            replicas.advertise(address, listener)
        }));
    }

    /// Runs a procedure until it ends, or until `progress` breaks.
    pub(crate) fn run_procedure(
        &self,
        procedure: Procedure,
        mut progress: impl FnMut(&Report) -> ControlFlow<()>,
    ) -> Result<Report, AdminError> {
        let (done, ended) = bounded(1);
        let begun = self.call(move |replicas, io| replicas.begin_procedure(io, procedure, done));
        let request = begun.map_err(HostError::from)?;
        let _awaited = Awaited {
            host: self,
            request,
        };
        loop {
            match ended.recv_timeout(PROGRESS_INTERVAL) {
                Ok(result) => return Ok(result?),
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(HostError::from(ClientError::Stopped).into());
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
            let report = self.call(move |replicas, _| replicas.progress(request));
            if let Some(report) = report.map_err(HostError::from)?
                && progress(&report).is_break()
            {
                return Err(Obstacle::Cancelled.into());
            }
        }
    }

    /// Transfers the leadership of all groups for at most this time.
    pub(crate) fn hand_over(&self, limit: Duration) -> Result<Report, AdminError> {
        info!("this host is stopping, so it transfers leadership first");
        let procedure = Procedure::HandOver(clock::span(limit));
        let report = self.run_procedure(procedure, |_| ControlFlow::Continue(()))?;
        info!("transferred leadership: {report}");
        Ok(report)
    }

    /// Stops the host after a hand-over.
    pub(crate) fn stop_soon(&self) {
        // The new leaders may need the votes of this host, and other hosts get back the requests that they have forwarded.
        clock::sleep(GOODBYE);
        self.stop();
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
        Ok(self.create_groups(groups)?)
    }
}
