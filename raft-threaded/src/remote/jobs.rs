//! The messages with which an administrator runs jobs on a host in another process.
//!
//! The bytes of `AdminRequest::Host` are a [`Request`] in JSON, a zero byte, and a part of an upload. The reply is a [`State`] in JSON.
//! The client names each job by a random ticket, and asks for its state until it has ended.
//!
//! The administrator's thread encodes a request, and the thread of the host's client port answers it. A job has nothing to do with
//! those of the pools: it is one call of the administrator, which may outlast many requests.
//!
//! Invariant: a host answers each request at once, and each may be repeated, also at another host.

use std::time::Duration;

use bytes::Bytes;
use raft_core::groups::{Procedure, ProcedureError, Report};
use raft_core::remote::internal::JobState;
use raft_core::{ClusterId, GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::status::host::GroupTroubles;

/// The version of these messages.
pub(super) const VERSION: u32 = 1;

/// A message of the client: it announces a job, or asks for its state.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    /// The random number that names the job.
    pub(super) ticket: u128,
    /// The job, only in the first request. The host begins it with the second.
    pub(super) job: Option<Job>,
    /// The position of the bytes after this request in the upload of the job.
    pub(super) offset: u64,
    /// The client's [`VERSION`]. Without it, a host of 0.1.2 replaces some errors by vaguer ones.
    pub(super) version: u32,
}

/// The work that an administrator asks of a host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Job {
    Run(Procedure),
    /// Creates groups, each on these hosts.
    Create(Vec<(GroupId, Vec<NodeId>)>),
    /// Replaces the host's list of the ids and addresses of all hosts.
    SetHosts(Vec<(NodeId, String)>),
    Status,
    /// Lists the replicas that have troubles.
    Troubles,
    /// Closes the host to new replicas, or opens it.
    SetClosed(bool),
    /// Transfers the leadership of the host's groups for at most `limit`, and stops the host. A repetition must not stop the next
    /// process of the host, so it names the boot: the number of the host's start.
    Stop {
        boot: u64,
        limit: Duration,
    },
    /// Restores a group from the backup that is uploaded.
    Restore {
        group: GroupId,
        cluster: ClusterId,
        bytes: u64,
        /// The number of voters that writes wait for. Release 0.1.2 neither sends nor reads it.
        #[serde(default)]
        awaited_voters: u32,
    },
}

/// The host's answer to each request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum State {
    /// The host does not know the ticket: it is another host, has restarted, or has given the job up.
    Unknown,
    Running {
        progress: Option<Report>,
        /// The bytes of the upload that the host has taken.
        received: u64,
    },
    Ended(Result<Outcome, JobError>),
}

/// The result of a job that has succeeded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    Done,
    Report(Report),
    Status { boot: u64, json: String },
    Troubles(Vec<GroupTroubles>),
}

/// The reason why a job has failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum JobError {
    Obstacle(ProcedureError),
    Other(String),
}

impl Job {
    /// Returns whether it changes a host or its groups.
    pub(super) const fn has_effect(&self) -> bool {
        !matches!(
            self,
            Self::Status | Self::Troubles | Self::Run(Procedure::List(_) | Procedure::CheckStop(_))
        )
    }
}

impl State {
    /// Returns what the client's next step depends on.
    pub(super) fn summary(&self) -> JobState {
        let may_depend_on_host = match self {
            // A host also gives a job up, and cancels it, while the client's process is paused.
            Self::Unknown | Self::Ended(Err(JobError::Obstacle(ProcedureError::Cancelled))) => {
                return JobState::Unknown;
            }
            Self::Running { received, .. } => {
                return JobState::Running {
                    received: *received,
                };
            }
            Self::Ended(Ok(Outcome::Report(report))) => report.may_depend_on_host(),
            Self::Ended(Ok(_)) => false,
            Self::Ended(Err(JobError::Obstacle(error))) => error.may_depend_on_host(),
            // A creation reports a silent host only as text.
            Self::Ended(Err(JobError::Other(_))) => true,
        };
        JobState::Ended { may_depend_on_host }
    }
}

impl Request {
    /// Returns the bytes of the order: this request, and a part of the upload, which may be empty.
    pub(super) fn encode(&self, upload: &[u8]) -> Bytes {
        let mut bytes = serde_json::to_vec(self).expect("a request has an encoding");
        bytes.push(0);
        bytes.extend_from_slice(upload);
        bytes.into()
    }

    /// Returns the request, and the part of the upload.
    // Only programs with a client port compile the decoder.
    #[inline]
    pub(super) fn decode(bytes: &Bytes) -> Result<(Self, Bytes), serde_json::Error> {
        // JSON contains no zero byte, so the first one ends the request.
        let Some(end) = bytes.iter().position(|byte| *byte == 0) else {
            return Ok((serde_json::from_slice(bytes)?, Bytes::new()));
        };
        let request = serde_json::from_slice(&bytes[..end])?;
        Ok((request, bytes.slice(end + 1..)))
    }
}
