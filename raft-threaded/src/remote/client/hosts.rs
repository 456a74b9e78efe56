//! One client for all groups of a cluster of hosts.

use raft_core::GroupId;

use super::RemoteClient;
use crate::remote::options::RemoteOptions;
use crate::types::remote_error::RemoteError;

/// A client of all groups of some hosts, with one thread and one connection to each host. A host that runs 951e40cc needs one
/// connection for each group.
#[derive(Clone, Debug)]
pub struct RemoteHosts(RemoteClient<()>);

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
        RemoteClient::open(options, true).map(Self)
    }

    /// Returns a client of one group, without any I/O. [`RemoteOptions::requests_max`] applies to it and its clones, so a group
    /// without a leader takes no places from others.
    #[must_use]
    pub fn group<S>(&self, group: GroupId) -> RemoteClient<S> {
        RemoteClient {
            group: Some(group),
            waiting: Default::default(),
            ..self.0.share(self.0.timeout)
        }
    }
}
