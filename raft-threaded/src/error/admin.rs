//! Errors of the procedures on hosts.

use std::path::PathBuf;

use raft_core::groups::{GroupHosts, ProcedureError, Report};
use raft_core::{GroupId, NodeId};

use crate::error::host::HostError;
use crate::error::remote::RemoteError;

/// Reasons why a call of a [`HostAdmin`](crate::HostAdmin) or of [`RemoteHosts`](crate::RemoteHosts) has not succeeded. A part of
/// its work may be done, and the call can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The procedure could not begin, or could not go on for any group.
    #[error(transparent)]
    Obstacle(#[from] ProcedureError),
    /// The procedure has left groups unfinished, or a host did not answer.
    #[error("{0}")]
    Incomplete(Box<Report>),
    /// The host in this process has stopped, or has refused.
    #[error(transparent)]
    Host(#[from] HostError),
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
