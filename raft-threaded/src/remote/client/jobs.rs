//! Runs a [job](crate::remote::jobs) on a host in another process, and asks for its state until it has ended.
//!
//! Invariant: a job that its host has lost is begun again, a limited number of times.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use raft_core::groups::{Obstacle, Procedure, Report};
use raft_core::remote::{Order, Task};
use raft_core::{GroupId, NodeId};

use super::RemoteClient;
use crate::base::clock;
use crate::base::random::random;
use crate::host::admin::Operator;
use crate::remote::jobs::{Job, JobError, Outcome, Request, State};
use crate::types::admin_error::AdminError;
use crate::types::error::ClientError;
use crate::types::host_error::HostError;
use crate::types::remote_error::RemoteError;

/// Each request to a host names a group. Those for the host itself name this one, whether or not it exists.
const NO_GROUP: GroupId = GroupId(u64::MAX);
/// The first and the longest pause between two requests.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The size of a part of an upload. It is halved while the port refuses it, whose `request_bytes_max` may be lower.
const PART_BYTES_MAX: u64 = 256 << 10;
const PART_BYTES_MIN: usize = 1 << 10;
/// The number of times that a job is begun. It may be the cause for which its hosts fail.
const BEGINNINGS_MAX: u32 = 16;

/// A client for the jobs of hosts.
#[derive(Clone, Debug)]
pub(super) struct JobClient(RemoteClient<()>);

impl JobClient {
    pub(super) fn new(client: &RemoteClient<()>) -> Self {
        Self(RemoteClient {
            group: Some(NO_GROUP),
            waiting: Default::default(),
            ..client.clone()
        })
    }

    /// Runs a job on this host, or on any.
    pub(super) fn run_on(&self, host: Option<NodeId>, job: &Job) -> Result<Outcome, AdminError> {
        self.follow(host, job, None, &mut |_| {})
    }

    /// Runs a job with an upload, and reports its progress.
    pub(super) fn follow(
        &self,
        host: Option<NodeId>,
        job: &Job,
        upload: Option<(&File, u64)>,
        progress: &mut dyn FnMut(&Report),
    ) -> Result<Outcome, AdminError> {
        let mut part_bytes = PART_BYTES_MAX;
        for _ in 0..BEGINNINGS_MAX {
            let mut request = Request {
                ticket: random().map_err(|_| HostError::from(ClientError::NoRandomness))?,
                job: Some(job.clone()),
                offset: 0,
            };
            let mut pause = PAUSE_MIN;
            loop {
                let has_begun = request.job.is_none();
                let part = read_part(upload.filter(|_| has_begun), request.offset, part_bytes)?;
                let state = self.ask(host, &request, &part);
                if matches!(state, Err(AdminError::Remote(RemoteError::Refused(_))))
                    && part.len() > PART_BYTES_MIN
                {
                    part_bytes = part.len() as u64 / 2;
                    continue;
                }
                match state? {
                    // A host gives a job up while this process is paused.
                    State::Unknown | State::Ended(Err(JobError::Obstacle(Obstacle::Cancelled))) => {
                        break;
                    }
                    State::Ended(Ok(outcome)) => return Ok(outcome),
                    State::Ended(Err(JobError::Obstacle(obstacle))) => return Err(obstacle.into()),
                    State::Ended(Err(JobError::Other(cause))) => {
                        return Err(AdminError::Failed(cause));
                    }
                    State::Running {
                        progress: report,
                        received,
                    } => {
                        report.iter().for_each(&mut *progress);
                        request.job = None;
                        if core::mem::replace(&mut request.offset, received) < received {
                            pause = PAUSE_MIN;
                        } else {
                            clock::sleep(pause);
                            pause = PAUSE_MAX.min(2 * pause);
                        }
                    }
                }
            }
        }
        Err(AdminError::Failed(format!(
            "the hosts have lost the call {BEGINNINGS_MAX} times; check whether they keep restarting"
        )))
    }

    fn ask(
        &self,
        host: Option<NodeId>,
        request: &Request,
        part: &[u8],
    ) -> Result<State, AdminError> {
        let task = Task::order(host, Order::Host(request.encode(part)));
        let reply = self
            .0
            .wait(task, |reply| Ok(reply.into_bytes()))
            .map_err(explain)?;
        serde_json::from_slice(&reply).map_err(|error| {
            AdminError::Failed(format!(
                "cannot read the answer of the host: {error}; run the same version on both"
            ))
        })
    }
}

impl Operator for JobClient {
    fn run(
        &self,
        procedure: Procedure,
        progress: &mut dyn FnMut(&Report),
    ) -> Result<Report, AdminError> {
        self.follow(None, &Job::Run(procedure), None, progress)?
            .into_report()
    }

    fn create_all(&self, groups: Vec<(GroupId, Vec<NodeId>)>) -> Result<(), AdminError> {
        self.run_on(None, &Job::Create(groups)).map(drop)
    }
}

impl Outcome {
    pub(super) fn into_report(self) -> Result<Report, AdminError> {
        match self {
            Self::Report(report) => Ok(report),
            Self::Done | Self::Status { .. } => Err(unexpected("a report")),
        }
    }
}

pub(super) fn unexpected(expected: &str) -> AdminError {
    AdminError::Failed(format!(
        "expected {expected} from the host, found another answer"
    ))
}

/// Returns the part of an upload that begins at an offset.
fn read_part(
    upload: Option<(&File, u64)>,
    offset: u64,
    bytes_max: u64,
) -> Result<Vec<u8>, AdminError> {
    let Some((file, length)) = upload else {
        return Ok(Vec::new());
    };
    let size = length.saturating_sub(offset).min(bytes_max);
    let mut part = vec![0; usize::try_from(size).expect("a part fits into memory")];
    file.read_exact_at(&mut part, offset)
        .map_err(|error| AdminError::Failed(format!("cannot read the backup: {error}")))?;
    Ok(part)
}

/// Release 951e40cc refuses the connection for lack of the group, which the caller has never named.
fn explain(error: RemoteError) -> RemoteError {
    if let RemoteError::Refused(why) = &error
        && why.contains(&NO_GROUP.to_string())
    {
        return RemoteError::Refused(
            "the host runs an earlier release, which lacks this call; upgrade it first".into(),
        );
    }
    error
}
