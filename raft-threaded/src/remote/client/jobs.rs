//! Runs a [job](crate::remote::jobs) on a host in another process, and asks for its state until it has ended.
//!
//! Read first: `JobFollower` in `raft-core`, which decides each step. This code encodes the requests,
//! and blocks until their answers have arrived. The thread of the client repeats each single request.
//!
//! Invariant: the program's callback never delays a request, however long it takes.

use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::Duration;

use raft_core::groups::{Procedure, ProcedureError, Report};
use raft_core::remote::Reply;
use raft_core::remote::internal::{JOB_GROUP, JobFollower, JobStep};
use raft_core::{GroupId, NodeId};

use super::RemoteClient;
use crate::error::ClientError;
use crate::error::admin::AdminError;
use crate::error::remote::RemoteError;
use crate::host::admin::Operator;
use crate::os::clock;
use crate::os::random::random;
use crate::remote::jobs::{Job, JobError, Outcome, Request, State, VERSION};
use crate::threads::channel::unbounded;

/// The size of a part of an upload. It is halved while the port refuses it, whose `request_bytes_max` may be lower.
const PART_BYTES_MAX: u64 = 256 << 10;
/// The size at which the halving ends, and a refusal counts as the result.
const PART_BYTES_MIN: usize = 1 << 10;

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
    follower: JobFollower,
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
            group: Some(JOB_GROUP),
            waiting: Default::default(),
            ..client.clone()
        })
    }

    /// Runs a job on this host, or on any.
    pub(super) fn run_on(&self, host: Option<NodeId>, job: &Job) -> Result<Outcome, AdminError> {
        self.follow(host, job, None, &mut |_| ControlFlow::Continue(()))
    }

    /// Runs a job on this host, and sends it a file.
    pub(super) fn upload(
        &self,
        host: NodeId,
        job: &Job,
        upload: Upload<'_>,
    ) -> Result<Outcome, AdminError> {
        self.follow(Some(host), job, Some(upload), &mut |_| {
            ControlFlow::Continue(())
        })
    }

    /// Runs a job on any host, and calls `progress` on this thread.
    ///
    /// Another thread sends the requests. The host would give the job up while `progress` waits,
    /// for example for the status of a dead host.
    fn run_with_progress(
        &self,
        job: &Job,
        progress: &mut dyn FnMut(&Report),
    ) -> Result<Outcome, AdminError> {
        if self.0.driver.service().would_deadlock() {
            // The first request fails, and names the cause.
            return self.run_on(None, job);
        }
        thread::scope(|scope| {
            let (sender, reports) = unbounded();
            // The sending fails only if `progress` has panicked.
            let mut pass_on = move |report| match sender.send(report) {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            };
            let polling = thread::Builder::new()
                .name("raft-job".to_string())
                .spawn_scoped(scope, move || self.follow(None, job, None, &mut pass_on))
                .map_err(|error| AdminError::Failed(format!("cannot start a thread: {error}")))?;

            for report in reports.iter() {
                progress(&reports.try_iter().last().unwrap_or(report));
            }
            polling
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Runs a job on this host or on any, sends its upload, and reports its progress. It gives the
    /// job up if `progress` breaks.
    fn follow(
        &self,
        host: Option<NodeId>,
        job: &Job,
        upload: Option<Upload<'_>>,
        progress: &mut dyn FnMut(Report) -> ControlFlow<()>,
    ) -> Result<Outcome, AdminError> {
        let mut followed = FollowedJob {
            follower: JobFollower::new(host),
            job,
            upload,
            part_bytes: PART_BYTES_MAX,
            is_announced: false,
        };
        let mut request = announcement(job)?;
        loop {
            let answer = self.ask_with_part(&mut followed, &request);
            let (reply, state) = answer.map_err(|error| followed.error_after(error))?;
            match followed.follower.next(&reply, state.summary()) {
                JobStep::Announce => request = announcement(job)?,
                JobStep::Poll { pause, offset } => {
                    if let State::Running {
                        progress: Some(report),
                        ..
                    } = state
                        && progress(report).is_break()
                    {
                        return Err(ProcedureError::Cancelled.into());
                    }
                    // Only the first request has the job.
                    request.job = None;
                    request.offset = offset;
                    followed.is_announced = true;
                    clock::sleep(Duration::from(pause));
                }
                JobStep::Finish => return state.into_result(),
                JobStep::GiveUp { beginnings } => {
                    return Err(AdminError::Failed(format!(
                        "the hosts have lost the call {beginnings} times; check whether they keep restarting"
                    )));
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
    ) -> Result<(Reply, State), AdminError> {
        loop {
            // The first request only announces the job, which takes no upload before it has begun.
            let part = match followed.upload {
                Some(upload) if request.job.is_none() => {
                    upload.read_part(request.offset, followed.part_bytes)?
                }
                Some(_) | None => Vec::new(),
            };
            let state = self.ask(&followed.follower, request, &part);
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
        follower: &JobFollower,
        request: &Request,
        part: &[u8],
    ) -> Result<(Reply, State), AdminError> {
        let task = follower.task(request.encode(part));
        let reply = self.0.wait(task, Ok)?;
        let state = serde_json::from_slice(&reply.clone().into_bytes()).map_err(|error| {
            AdminError::Failed(format!(
                "cannot read the answer of the host: {error}; run the same version on both"
            ))
        })?;
        Ok((reply, state))
    }
}

/// Returns the first request for a job, with a new ticket.
fn announcement(job: &Job) -> Result<Request, AdminError> {
    Ok(Request {
        ticket: random().map_err(|_| ClientError::NoRandomness)?,
        job: Some(job.clone()),
        offset: 0,
        version: VERSION,
    })
}

impl State {
    /// Returns the result of a job that has ended.
    fn into_result(self) -> Result<Outcome, AdminError> {
        match self {
            Self::Ended(Ok(outcome)) => Ok(outcome),
            Self::Ended(Err(JobError::Obstacle(obstacle))) => Err(obstacle.into()),
            Self::Ended(Err(JobError::Other(cause))) => Err(AdminError::Failed(cause)),
            Self::Unknown | Self::Running { .. } => Err(unexpected("a result")),
        }
    }
}

impl Operator for JobClient {
    fn run(
        &self,
        procedure: Procedure,
        progress: &mut dyn FnMut(&Report),
    ) -> Result<Report, AdminError> {
        self.run_with_progress(&Job::Run(procedure), progress)?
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
            Self::Done | Self::Status { .. } | Self::Troubles(_) => Err(unexpected("a report")),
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
                follower: JobFollower::new(None),
                job,
                upload: None,
                part_bytes: PART_BYTES_MAX,
                is_announced: true,
            };
            assert_eq!(followed.error_after(not_done.clone()), not_done, "{job:?}");
        }
    }
}
