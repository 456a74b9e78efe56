//! Errors of the administration of hosts.

use std::path::PathBuf;

use raft_core::groups::{GroupHosts, GroupsError, ProcedureError, Report};
use raft_core::{GroupId, NodeId};

use crate::error::ClientError;
use crate::error::remote::RemoteError;

/// Reasons why a call of a [`Host`](crate::Host), a [`HostAdmin`](crate::HostAdmin) or
/// [`RemoteHosts`](crate::RemoteHosts) has not succeeded. A part of its work may be done, and the
/// call can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The procedure could not begin, or could not go on for any group.
    #[error(transparent)]
    Obstacle(#[from] ProcedureError),
    /// The procedure has left groups unfinished, or a host did not answer.
    #[error("{0}")]
    Incomplete(Box<Report>),
    /// This host has no replica of the group.
    #[error("this host has no replica of group {0}; ask one of the group's hosts")]
    NoReplica(GroupId),
    /// A group was not created or changed, or the outcome is not known.
    #[error(transparent)]
    Group(#[from] GroupsError),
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
    /// No host in another process has answered, or the password is wrong.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// A host in another process has answered with this error.
    #[error("{0}")]
    Failed(String),
    /// The folder of a backup cannot be used.
    #[error("{}: {cause}", path.display())]
    Folder {
        /// The folder, or the file in it.
        path: PathBuf,
        /// The reason.
        cause: String,
    },
    /// A group cannot have the hosts that were chosen for it. Nothing was changed.
    #[error(
        "group {group} would get the voters {:?} and the learners {:?}: {}",
        ids(&hosts.voters),
        ids(&hosts.learners),
        ProcedureError::InvalidHosts
    )]
    Placement {
        /// The first such group.
        group: GroupId,
        /// The chosen hosts.
        hosts: GroupHosts,
    },
    /// These groups were not backed up, restored or changed, each for the reason beside it. The others were.
    #[error("{}", describe(.0))]
    Groups(Vec<(GroupId, String)>),
}

fn ids(hosts: &[NodeId]) -> Vec<u64> {
    hosts.iter().map(|host| host.0).collect()
}

fn describe(failed: &[(GroupId, String)]) -> String {
    match failed {
        [] => "no group has failed".to_string(),
        [(group, cause)] => format!("group {group}: {cause}"),
        [(group, cause), others @ ..] => {
            format!("group {group}: {cause}; and {} more", others.len())
        }
    }
}
