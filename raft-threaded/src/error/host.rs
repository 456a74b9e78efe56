//! Errors of requests to a host.

use raft_core::GroupId;
use raft_core::groups::GroupsError;

use crate::error::ClientError;

/// Reasons why a request to a [`Host`](crate::Host) has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HostError {
    /// This host has no replica of the group.
    #[error("this host has no replica of group {0}; ask one of the group's hosts")]
    NoReplica(GroupId),
    /// A group was not created or changed, or the outcome is not known.
    #[error(transparent)]
    Groups(#[from] GroupsError),
    /// The host has stopped, or the call was made on one of its threads.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The list of hosts is invalid, and was not changed.
    #[error("{0}")]
    Hosts(String),
    /// The host uses the new list of hosts, but its data folder could not record it. The call can be
    /// repeated.
    #[error("the list of hosts is in use, but cannot be stored: {0}")]
    HostsNotStored(String),
    /// A new store could not be made, and nothing is left of it.
    #[error("cannot create a store of group {group}: {cause}")]
    Store {
        /// The group.
        group: GroupId,
        /// The error of the disk, of the backup or of the program.
        cause: String,
    },
    /// A recording could not be saved.
    #[error("no recording was saved: {0}")]
    Recording(String),
    /// The data folder could not record whether the host is closed. The call can be repeated.
    #[error("cannot store whether the host is closed: {0}")]
    Closing(String),
}
