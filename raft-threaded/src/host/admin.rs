//! The procedures of an operator, for a host in this process or in another one.
//!
//! Read first: `raft_core::groups::Procedure`. The decisions are there; this only names them, and turns reports into results.
//!
//! This code runs on the caller's thread, as does `progress`. The procedure itself runs on the driving thread of one host, which
//! gives orders to the others.

use std::fmt;
use std::sync::Arc;

use raft_core::collections::{map_of, set_of};
use raft_core::groups::{GroupHosts, GroupInfo, Procedure, ProcedureError, Report};
use raft_core::{GroupId, NodeId};

use crate::error::admin::AdminError;

/// The way to the host that carries out the calls of a [`HostAdmin`]: directly in this process, or through its client port.
pub(crate) trait Operator: Send + Sync {
    /// Runs a procedure to its end, and calls `progress` a few times a second. The result is `Ok` even if work was left undone:
    /// only the report shows that.
    fn run(
        &self,
        procedure: Procedure,
        progress: &mut dyn FnMut(&Report),
    ) -> Result<Report, AdminError>;

    /// Creates groups with voters on these hosts, and returns once all are durable.
    fn create_all(&self, groups: Vec<(GroupId, Vec<NodeId>)>) -> Result<(), AdminError>;
}

/// Operates the groups of all hosts. [`Host::admin`](crate::Host::admin) and [`RemoteHosts::admin`](crate::RemoteHosts::admin)
/// return one, and [the guide](crate::guide::operating_hosts) shows the procedures.
///
/// The calls block. Each can be repeated, at any host, after an error or a crash at any step. Unless it says otherwise, a call
/// succeeds only if all hosts have answered.
#[derive(Clone)]
pub struct HostAdmin(pub(crate) Arc<dyn Operator>);

#[expect(
    clippy::missing_errors_doc,
    reason = "the type describes the errors of all its calls"
)]
impl HostAdmin {
    /// Lists all groups in [`Report::groups`]. It also succeeds without the hosts in [`Report::silent`], which may have further ones.
    /// [`Report::unfinished`] names the ids that two groups have.
    pub fn list(&self) -> Result<Report, AdminError> {
        let all = Procedure::List(GroupId(0)..=GroupId(u64::MAX));
        self.0.run(all, &mut |_| {})
    }

    /// Returns the hosts and the leader of a group, or `None` if no host has it. It needs all hosts only for the latter.
    pub fn group(&self, group: GroupId) -> Result<Option<GroupInfo>, AdminError> {
        let mut report = self.0.run(Procedure::List(group..=group), &mut |_| {})?;
        if let Some(found) = report.groups.pop() {
            return Ok(Some(found));
        }
        // A host that has not answered may have the group.
        match (report.cut_off, report.silent.first()) {
            (Some(own), _) => Err(ProcedureError::CutOff(own).into()),
            (None, Some(host)) => Err(ProcedureError::NoAnswer(*host).into()),
            (None, None) => Ok(None),
        }
    }

    /// Creates groups, as [`Host::create_all`](crate::Host::create_all) does. This call works beside any release.
    pub fn create_all(
        &self,
        groups: impl IntoIterator<Item = (GroupId, Vec<NodeId>)>,
    ) -> Result<(), AdminError> {
        self.0.create_all(groups.into_iter().collect())
    }

    /// Makes these hosts the voters of a group, and deletes its replicas on all others. A host among them that has lost its replica
    /// gets a new one. On the way, the group never survives fewer failures than both before and after.
    pub fn set_group_hosts(&self, group: GroupId, voters: &[NodeId]) -> Result<(), AdminError> {
        let hosts = GroupHosts::of_voters(voters.iter().copied());
        self.run_without_report(Procedure::SetHosts(map_of([(group, hosts)])))
    }

    /// Deletes the replicas of a group on all hosts, as [`Host::delete`](crate::Host::delete) does on one.
    pub fn remove_group(&self, group: GroupId) -> Result<(), AdminError> {
        self.run_without_report(Procedure::Remove(set_of([group])))
    }

    /// Moves all replicas off a host that runs. Each goes to the host in `to` that has the fewest and
    /// is no member of its group, or to the next one if that fails.
    ///
    /// It succeeds only if the host is empty at the end. [Close](crate::Host::set_closed) the host
    /// first to keep it so.
    pub fn drain(
        &self,
        host: NodeId,
        to: &[NodeId],
        progress: impl FnMut(&Report),
    ) -> Result<Report, AdminError> {
        let to = to.to_vec();
        self.run(Procedure::Drain { from: host, to }, progress)
    }

    /// Gives the places of a host whose disk is lost to `new`, which may be the same id with an empty folder.
    ///
    /// The hosts know only the present members of each group. `wanted` has the voters of groups that need others than the exchange
    /// gives them, or that may have lost all of their replicas; the call then names those as unfinished. It may be empty.
    pub fn replace(
        &self,
        old: NodeId,
        new: NodeId,
        wanted: impl IntoIterator<Item = (GroupId, Vec<NodeId>)>,
        progress: impl FnMut(&Report),
    ) -> Result<Report, AdminError> {
        let wanted = wanted
            .into_iter()
            .map(|(group, voters)| (group, GroupHosts::of_voters(voters)))
            .collect();
        self.run(Procedure::Replace { old, new, wanted }, progress)
    }

    /// Transfers leadership until the numbers of leaders are as even as the placement and the priorities allow.
    pub fn balance_leaders(&self) -> Result<Report, AdminError> {
        self.run(Procedure::Balance, |_| {})
    }

    /// Succeeds if a host may be stopped now: in each group in which it votes, a majority of the voters is healthy, up to date and
    /// linked without it. Otherwise [`AdminError::Incomplete`] names the groups. Only that host has to answer.
    pub fn check_stop(&self, host: NodeId) -> Result<(), AdminError> {
        self.run_without_report(Procedure::CheckStop(host))
    }

    /// Runs any procedure, for example one that sets the hosts of many groups, or gives them learners. It calls `progress` a few
    /// times a second.
    pub fn run(
        &self,
        procedure: Procedure,
        mut progress: impl FnMut(&Report),
    ) -> Result<Report, AdminError> {
        require_complete(self.0.run(procedure, &mut progress)?)
    }

    /// Runs a procedure to its end, and returns only whether it has done all of its work.
    fn run_without_report(&self, procedure: Procedure) -> Result<(), AdminError> {
        self.run(procedure, |_| {}).map(drop)
    }
}

/// Turns the report of a procedure that has left work undone into an error, which contains the report.
pub(crate) fn require_complete(report: Report) -> Result<Report, AdminError> {
    if report.is_complete() {
        Ok(report)
    } else {
        Err(AdminError::Incomplete(Box::new(report)))
    }
}

impl fmt::Debug for HostAdmin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostAdmin").finish_non_exhaustive()
    }
}
