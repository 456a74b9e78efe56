//! Runs the [jobs](crate::remote::jobs) of remote administrators on a host, each on a thread of its own.
//!
//! Invariant: the thread of the port never waits for a job. A procedure or an upload whose client has stopped asking is given up.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, bounded};
use raft_core::groups::{Obstacle, Procedure, Report};
use raft_core::{ClusterId, GroupId, Span, Time};
use tracing::info;

use crate::base::clock;
use crate::base::mutex::lock;
use crate::base::threads::spawn;
use crate::host::handle::HostHandle;
use crate::remote::jobs::{Job, JobError, Outcome, Request, State};
use crate::runtime::group::SendMachine;
use crate::storage::disk::new_file::NewFile;
use crate::types::admin_error::AdminError;
use crate::types::error::ClientError;

/// The most jobs of one port that run, or whose results wait.
const JOBS_MAX: usize = 64;
/// The time without a request after which the client of a job counts as gone. It asks ten times a second.
const ABANDONED_AFTER: Span = Span::from_millis(10_000);
/// The parts of an upload that may wait for the disk.
const PARTS_MAX: usize = 4;
/// The time for which a stopping host waits for its client to fetch the result.
const LAST_ANSWER: Duration = Duration::from_millis(2_000);

#[derive(Default)]
pub(super) struct Jobs {
    /// The jobs that were asked for once, each with that time. A job begins with the second request: the first may be a late one,
    /// of a client that has done the job elsewhere.
    announced: BTreeMap<u128, (Job, Time)>,
    running: BTreeMap<u128, Running>,
}

/// The port's side of a job.
struct Running {
    shared: Arc<Mutex<Shared>>,
    upload: Sender<Bytes>,
    received: u64,
}

struct Shared {
    asked_at: Time,
    progress: Option<Report>,
    result: Option<Result<Outcome, JobError>>,
}

/// The thread's side of a job.
struct Worker<S: SendMachine> {
    host: HostHandle<S>,
    shared: Arc<Mutex<Shared>>,
    /// It ends when the port has passed on the result.
    upload: Receiver<Bytes>,
}

impl Shared {
    fn is_abandoned(&self) -> bool {
        self.asked_at + ABANDONED_AFTER <= clock::now()
    }
}

impl Jobs {
    /// Begins or continues a job, and returns its state.
    pub(super) fn answer<S: SendMachine>(
        &mut self,
        host: &HostHandle<S>,
        request: Request,
        part: Bytes,
    ) -> State {
        self.running.retain(|_, running| {
            let shared = lock(&running.shared);
            shared.result.is_none() || !shared.is_abandoned()
        });
        self.announced
            .retain(|_, (_, at)| clock::now() < *at + ABANDONED_AFTER);
        if let Some(job) = request
            .job
            .filter(|_| !self.running.contains_key(&request.ticket))
        {
            if self.announced.len() + self.running.len() >= JOBS_MAX {
                return State::Ended(Err(JobError::Obstacle(Obstacle::Busy)));
            }
            self.announced.insert(request.ticket, (job, clock::now()));
            return State::Running {
                progress: None,
                received: 0,
            };
        }
        if let Some((job, _)) = self.announced.remove(&request.ticket) {
            match Running::begin(host, job) {
                Ok(running) => _ = self.running.insert(request.ticket, running),
                Err(error) => return State::Ended(Err(error)),
            }
        }
        let Some(running) = self.running.get_mut(&request.ticket) else {
            return State::Unknown;
        };
        let length = part.len() as u64;
        if length > 0 && request.offset == running.received && running.upload.try_send(part).is_ok()
        {
            running.received += length;
        }
        let mut shared = lock(&running.shared);
        shared.asked_at = clock::now();
        let Some(result) = shared.result.take() else {
            return State::Running {
                progress: shared.progress.take(),
                received: running.received,
            };
        };
        drop(shared);
        // A client that misses this answer begins the job again.
        self.running.remove(&request.ticket);
        State::Ended(result)
    }
}

impl Running {
    fn begin<S: SendMachine>(host: &HostHandle<S>, job: Job) -> Result<Self, JobError> {
        let (upload, parts) = bounded(PARTS_MAX);
        let shared = Arc::new(Mutex::new(Shared {
            asked_at: clock::now(),
            progress: None,
            result: None,
        }));
        let worker = Worker {
            host: host.clone(),
            shared: Arc::clone(&shared),
            upload: parts,
        };
        spawn("raft-admin", move || worker.run(job))
            .map_err(|error| JobError::Other(format!("cannot start a thread: {error}")))?;
        Ok(Self {
            shared,
            upload,
            received: 0,
        })
    }
}

impl<S: SendMachine> Worker<S> {
    fn run(self, job: Job) {
        let result = match job {
            Job::Run(procedure) => self.run_procedure(procedure),
            Job::Create(groups) => done(self.host.create_groups(groups)),
            Job::SetHosts(hosts) => done(self.host.set_hosts(hosts)),
            Job::Status => self.status(),
            Job::Stop { boot, limit } => return self.stop(boot, limit),
            Job::Restore {
                group,
                cluster,
                bytes,
            } => self.restore(group, cluster, bytes),
        };
        lock(&self.shared).result = Some(result);
    }

    fn run_procedure(&self, procedure: Procedure) -> Result<Outcome, JobError> {
        let result = self.host.run_procedure(procedure, |report| {
            let mut shared = lock(&self.shared);
            shared.progress = Some(report.clone());
            if shared.is_abandoned() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        reported(result)
    }

    fn status(&self) -> Result<Outcome, JobError> {
        let status = self
            .host
            .status()
            .ok_or_else(|| other(ClientError::Stopped))?;
        Ok(Outcome::Status {
            boot: status.boot,
            json: serde_json::to_string(&status).map_err(other)?,
        })
    }

    fn stop(&self, boot: u64, limit: Duration) {
        if boot != self.host.boot.0 {
            // That process has ended, and nothing is known of its hand-over.
            lock(&self.shared).result = Some(Err(other("the host has restarted during the call")));
            return;
        }
        let result = reported(self.host.hand_over(limit));
        lock(&self.shared).result = Some(result);
        let _ = self.upload.recv_timeout(LAST_ANSWER);
        self.host.stop_soon();
    }

    fn restore(&self, group: GroupId, cluster: ClusterId, bytes: u64) -> Result<Outcome, JobError> {
        if cluster == ClusterId::NONE {
            return Err(other("expected a cluster id above 0"));
        }
        let cannot_store =
            |error| other(format_args!("cannot store the backup on the host: {error}"));
        // The file never gets this name.
        let name = self.host.data.join("upload");
        let mut file = NewFile::create(&name).map_err(cannot_store)?;
        let mut stored = 0;
        while stored < bytes {
            let part = self
                .upload
                .recv_timeout(Duration::from_nanos(ABANDONED_AFTER.0));
            let part = part.map_err(|_| other("the upload of the backup was interrupted"))?;
            file.append(&part).map_err(cannot_store)?;
            stored += part.len() as u64;
        }
        done(self.host.restore(group, cluster, file.path()))
    }
}

/// Logs a job that changes something.
pub(super) fn log(job: &Job, client: SocketAddr) {
    let order = match job {
        Job::Status | Job::Run(Procedure::List(_) | Procedure::CheckStop(_)) => return,
        Job::Run(Procedure::SetHosts(groups)) => {
            format!("set the hosts of {}", named(groups.keys()))
        }
        Job::Run(Procedure::Remove(groups)) => format!("remove {}", named(groups.iter())),
        Job::Run(Procedure::Replace { old, new, .. }) => {
            format!("replace host {old} by host {new}")
        }
        Job::Run(procedure) => format!("{procedure:?}"),
        Job::Create(groups) => format!("create {}", named(groups.iter().map(|(group, _)| group))),
        Job::SetHosts(_) | Job::Stop { .. } | Job::Restore { .. } => format!("{job:?}"),
    };
    info!(%client, order, "a remote administrator gave an order");
}

/// Describes any number of groups in a few words.
fn named<'a>(mut groups: impl Iterator<Item = &'a GroupId>) -> String {
    match (groups.next(), groups.count()) {
        (None, _) => "no group".to_string(),
        (Some(first), 0) => format!("group {first}"),
        (Some(first), others) => format!("group {first} and {others} others"),
    }
}

fn other(error: impl ToString) -> JobError {
    JobError::Other(error.to_string())
}

fn done(result: Result<(), impl ToString>) -> Result<Outcome, JobError> {
    result.map(|()| Outcome::Done).map_err(other)
}

fn reported(result: Result<Report, AdminError>) -> Result<Outcome, JobError> {
    match result {
        Ok(report) => Ok(Outcome::Report(report)),
        Err(AdminError::Obstacle(obstacle)) => Err(JobError::Obstacle(obstacle)),
        Err(error) => Err(other(error)),
    }
}
