//! One client for all groups of a cluster of hosts.
//!
//! This code runs on the caller's thread. A job is one call of an administrator that a host carries out; the caller asks for its
//! state until it has ended.

use std::sync::Arc;
use std::time::Duration;

use raft_core::groups::Report;
use raft_core::{GroupId, NodeId};

use super::jobs::{JobClient, unexpected};
use super::{FirstHost, RemoteClient};
use crate::error::admin::AdminError;
use crate::error::remote::RemoteError;
use crate::host::admin::HostAdmin;
use crate::remote::jobs::{Job, Outcome};
use crate::remote::options::RemoteOptions;
use crate::status::host::GroupTroubles;

/// A client of all groups of some hosts, with one thread and one connection to each host.
///
/// All calls but [`RemoteHosts::group`] need the [password for administration](crate::ClientPort::admin_password) in the options.
/// [`RemoteOptions::timeout`] limits the time in which no host answers, and not that of a whole call.
#[derive(Clone, Debug)]
pub struct RemoteHosts(RemoteClient<()>);

/// The answer of a host to [`Job::Status`].
struct Status {
    /// The number that names the host's present process.
    boot: u64,
    json: String,
}

impl RemoteHosts {
    /// Creates a client of the hosts in the options, which connects when it has a request.
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::new`], or if the options name a group.
    pub fn new(options: RemoteOptions) -> Result<Self, RemoteError> {
        if options.group.is_some() {
            return Err(RemoteError::Refused(
                "unset `RemoteOptions::group`, and name each group in `RemoteHosts::group`".into(),
            ));
        }
        RemoteClient::open(options, FirstHost::ByGroup).map(Self)
    }

    /// Returns a client with another timeout, which shares connections and sessions with this one.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self(self.0.with_timeout(timeout))
    }

    /// Returns a client of one group, without any I/O. [`RemoteOptions::requests_max`] applies to it and its clones, so a group
    /// without a leader takes no places from others.
    ///
    /// All clients from this `RemoteHosts` stay with the group that the first of them has met under
    /// this id, unless the options have [`follows_recovery`](RemoteOptions::follows_recovery).
    #[must_use]
    pub fn group<S>(&self, group: GroupId) -> RemoteClient<S> {
        self.0.for_group(Some(group), Arc::default())
    }

    /// Returns an administrator of all groups. Each procedure runs on a host that reaches the most
    /// others, and begins again on another one if that fails or is cut off. A host gives a procedure up ten seconds after this process has ended.
    #[must_use]
    pub fn admin(&self) -> HostAdmin {
        HostAdmin(Arc::new(self.jobs()))
    }

    /// Returns the [status](crate::HostStatus) of a host in JSON.
    ///
    /// # Errors
    ///
    /// If that host does not answer, or this client has not learned its address.
    pub fn status(&self, host: NodeId) -> Result<String, AdminError> {
        Ok(self.ask_status(host)?.json)
    }

    /// Returns the replicas of a host that need attention, in the order of their groups.
    ///
    /// # Errors
    ///
    /// As [`RemoteHosts::status`].
    pub fn troubles(&self, host: NodeId) -> Result<Vec<GroupTroubles>, AdminError> {
        match self.jobs().run_on(Some(host), &Job::Troubles)? {
            Outcome::Troubles(troubles) => Ok(troubles),
            Outcome::Done | Outcome::Report(_) | Outcome::Status { .. } => {
                Err(unexpected("troubles"))
            }
        }
    }

    /// Closes a host to new replicas or opens it again, as [`Host::set_closed`](crate::Host::set_closed) does.
    ///
    /// # Errors
    ///
    /// As [`RemoteHosts::troubles`], or if the host cannot write to its data folder.
    pub fn set_closed(&self, host: NodeId, is_closed: bool) -> Result<(), AdminError> {
        self.jobs()
            .run_on(Some(host), &Job::SetClosed(is_closed))
            .map(drop)
    }

    /// Durably replaces the list of all hosts at one host, as [`Host::set_hosts`](crate::Host::set_hosts) does.
    ///
    /// # Errors
    ///
    /// As [`RemoteHosts::status`], or if the list is invalid.
    pub fn set_hosts(
        &self,
        host: NodeId,
        hosts: impl IntoIterator<Item = (NodeId, String)>,
    ) -> Result<(), AdminError> {
        let job = Job::SetHosts(hosts.into_iter().collect());
        self.jobs().run_on(Some(host), &job).map(drop)
    }

    /// Makes a host transfer its leadership for at most `limit` and then stop, as [`Host::stopper`](crate::Host::stopper) does.
    /// It returns a moment before the stop. The report names the groups that the host still leads, which will hold elections.
    ///
    /// # Errors
    ///
    /// As [`RemoteHosts::status`]. The host may have stopped all the same.
    pub fn stop(&self, host: NodeId, limit: Duration) -> Result<Report, AdminError> {
        // The job names the present process of the host, so that a repetition does not stop the next one.
        let boot = self.ask_status(host)?.boot;
        self.jobs()
            .run_on(Some(host), &Job::Stop { boot, limit })?
            .into_report()
    }

    /// Asks a host for its status.
    fn ask_status(&self, host: NodeId) -> Result<Status, AdminError> {
        match self.jobs().run_on(Some(host), &Job::Status)? {
            Outcome::Status { boot, json } => Ok(Status { boot, json }),
            Outcome::Done | Outcome::Report(_) | Outcome::Troubles(_) => {
                Err(unexpected("a status"))
            }
        }
    }

    /// Returns a client for the jobs of hosts, which shares the connections of this one.
    pub(super) fn jobs(&self) -> JobClient {
        JobClient::new(&self.0)
    }
}
