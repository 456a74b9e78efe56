//! Runs a [job](crate::remote::jobs) on a host in another process, and asks for its state until it has ended.
//!
//! This code runs on the caller's thread, including `progress`, and blocks. The thread of the client repeats each single request,
//! and may send it to another host unless it names one. A host has lost a job if it does not know its ticket, or has cancelled it.
//!
//! Invariant: a job that its host has lost is begun again, a limited number of times.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use raft_core::groups::{Procedure, ProcedureError, Report};
use raft_core::remote::{AdminRequest, Task};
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
/// The first pause between two requests, so that a short job ends soon. It doubles while the job goes on.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause. A host gives a job up if its client does not ask for ten seconds.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The size of a part of an upload. It is halved while the port refuses it, whose `request_bytes_max` may be lower.
const PART_BYTES_MAX: u64 = 256 << 10;
/// The size at which the halving ends, and a refusal counts as the result.
const PART_BYTES_MIN: usize = 1 << 10;
/// The number of times that a job is begun. It may be the cause for which its hosts fail.
const BEGINNINGS_MAX: u32 = 16;

/// A client for the jobs of hosts.
#[derive(Clone, Debug)]
pub(super) struct JobClient(RemoteClient<()>);

/// A file that a job sends to its host.
#[derive(Clone, Copy)]
pub(super) struct Upload<'a> {
    pub(super) file: &'a File,
    pub(super) bytes: u64,
}

/// A job that the client follows, however often it has to be begun.
struct FollowedJob<'a> {
    /// The host that has to run it; `None` for any.
    host: Option<NodeId>,
    job: &'a Job,
    upload: Option<Upload<'a>>,
    /// The present size of the parts of the upload.
    part_bytes: u64,
    /// Whether a host has accepted it, under any ticket. Each later request may begin it.
    is_announced: bool,
}

impl JobClient {
    /// Creates a client for jobs, which shares the connections of `client` and has its own limit for requests.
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

    /// Runs a job on this host or on any, sends its upload, and reports its progress. Begins it again if the host loses it, up to
    /// [`BEGINNINGS_MAX`] times in all.
    pub(super) fn follow(
        &self,
        host: Option<NodeId>,
        job: &Job,
        upload: Option<Upload<'_>>,
        progress: &mut dyn FnMut(&Report),
    ) -> Result<Outcome, AdminError> {
        let mut followed = FollowedJob {
            host,
            job,
            upload,
            part_bytes: PART_BYTES_MAX,
            is_announced: false,
        };
        for _ in 0..BEGINNINGS_MAX {
            if let Some(outcome) = self.run_once(&mut followed, progress)? {
                return Ok(outcome);
            }
        }
        Err(AdminError::Failed(format!(
            "the hosts have lost the call {BEGINNINGS_MAX} times; check whether they keep restarting"
        )))
    }

    /// Begins a job under a new ticket, and asks for its state until it has ended. Returns `None` if its host has lost it.
    fn run_once(
        &self,
        followed: &mut FollowedJob<'_>,
        progress: &mut dyn FnMut(&Report),
    ) -> Result<Option<Outcome>, AdminError> {
        let mut request = Request {
            ticket: random().map_err(|_| HostError::from(ClientError::NoRandomness))?,
            job: Some(followed.job.clone()),
            offset: 0,
        };
        let mut pause = PAUSE_MIN;
        loop {
            let state = self.ask_with_part(followed, &request);
            match state.map_err(|error| followed.error_after(error))? {
                // A host also gives a job up, and cancels it, while this process is paused.
                State::Unknown
                | State::Ended(Err(JobError::Obstacle(ProcedureError::Cancelled))) => {
                    return Ok(None);
                }
                State::Ended(Ok(outcome)) => return Ok(Some(outcome)),
                State::Ended(Err(JobError::Obstacle(obstacle))) => return Err(obstacle.into()),
                State::Ended(Err(JobError::Other(cause))) => return Err(AdminError::Failed(cause)),
                State::Running {
                    progress: report,
                    received,
                } => {
                    if let Some(report) = &report {
                        progress(report);
                    }
                    // Only the first request has the job.
                    request.job = None;
                    followed.is_announced = true;

                    // While the host takes parts of the upload, the next one follows at once.
                    let has_taken_part = request.offset < received;
                    request.offset = received;
                    if has_taken_part {
                        pause = PAUSE_MIN;
                    } else {
                        clock::sleep(pause);
                        pause = PAUSE_MAX.min(2 * pause);
                    }
                }
            }
        }
    }

    /// Sends a request with the part of the upload at its offset, and returns the state of the job. Halves the size of the parts
    /// while the port refuses them.
    fn ask_with_part(
        &self,
        followed: &mut FollowedJob<'_>,
        request: &Request,
    ) -> Result<State, AdminError> {
        loop {
            // The first request only announces the job, which takes no upload before it has begun.
            let part = match followed.upload {
                Some(upload) if request.job.is_none() => {
                    upload.read_part(request.offset, followed.part_bytes)?
                }
                Some(_) | None => Vec::new(),
            };
            let state = self.ask(followed.host, request, &part);
            let is_refused = matches!(state, Err(AdminError::Remote(RemoteError::Refused(_))));
            if !is_refused || part.len() <= PART_BYTES_MIN {
                return state;
            }
            followed.part_bytes = part.len() as u64 / 2;
        }
    }

    /// Sends one request with a part of the upload, and waits for the state of the job.
    fn ask(
        &self,
        host: Option<NodeId>,
        request: &Request,
        part: &[u8],
    ) -> Result<State, AdminError> {
        let task = Task::order(host, AdminRequest::Host(request.encode(part)));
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

impl FollowedJob<'_> {
    /// Returns the error of the job after that of one request. "Nothing was done" holds only for that request.
    fn error_after(&self, error: AdminError) -> AdminError {
        let may_have_effect = self.is_announced && self.job.has_effect();
        if may_have_effect {
            after_effects(error)
        } else {
            error
        }
    }
}

/// Returns the error of a call whose last request has failed so, and whose earlier ones may have taken effect.
pub(super) fn after_effects(error: AdminError) -> AdminError {
    if let AdminError::Remote(RemoteError::NotDone { timeout, last }) = error {
        return RemoteError::Unknown { timeout, last }.into();
    }
    error
}

impl Outcome {
    /// Returns the report, or an error if the host has answered with another kind of outcome.
    pub(super) fn into_report(self) -> Result<Report, AdminError> {
        match self {
            Self::Report(report) => Ok(report),
            Self::Done | Self::Status { .. } => Err(unexpected("a report")),
        }
    }
}

/// Returns the error for an outcome that does not belong to the job.
pub(super) fn unexpected(expected: &str) -> AdminError {
    AdminError::Failed(format!(
        "expected {expected} from the host, found another answer"
    ))
}

impl Upload<'_> {
    /// Returns the part that begins at an offset. It is empty at the end of the file.
    fn read_part(self, offset: u64, bytes_max: u64) -> Result<Vec<u8>, AdminError> {
        let size = self.bytes.saturating_sub(offset).min(bytes_max);
        let mut part = vec![0; usize::try_from(size).expect("a part fits into memory")];
        self.file
            .read_exact_at(&mut part, offset)
            .map_err(|error| AdminError::Failed(format!("cannot read the backup: {error}")))?;
        Ok(part)
    }
}

/// Replaces a refusal that names [`NO_GROUP`] by advice, and returns any other error as it is. Release 0.1.0 refuses the connection
/// for lack of that group, which the caller has never named. Its refusal has no code, so only the text shows this.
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A list or a check that lost its hosts had an unknown outcome, which told its caller that a repetition might do harm.
    #[test]
    fn a_job_that_only_reads_is_never_in_doubt() {
        let not_done = AdminError::Remote(RemoteError::NotDone {
            timeout: Duration::ZERO,
            last: String::new(),
        });
        let jobs = [
            Job::Status,
            Job::Run(Procedure::List(GroupId(0)..=GroupId(9))),
            Job::Run(Procedure::CheckStop(NodeId(1))),
        ];
        for job in &jobs {
            let followed = FollowedJob {
                host: None,
                job,
                upload: None,
                part_bytes: PART_BYTES_MAX,
                is_announced: true,
            };
            assert_eq!(followed.error_after(not_done.clone()), not_done, "{job:?}");
        }
    }
}
