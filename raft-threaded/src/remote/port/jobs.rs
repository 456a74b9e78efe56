//! Runs the [jobs](crate::remote::jobs) of remote administrators on a host, each on a thread of its own.
//!
//! `Jobs`, `Running` and `log` run on the thread of the port, for each request of an administrator. `Worker` runs on the job's
//! thread, `raft-admin`. The client names a job by a random ticket, and asks for its state until it has ended. A procedure is a
//! long operation on many groups, and an upload is the backup for a restore.
//!
//! Invariant: the thread of the port never waits for a job. A procedure or an upload whose client has stopped asking is given up.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft_core::collections::IdMap;
use raft_core::groups::{Procedure, ProcedureError, Report};
use raft_core::{ClusterId, GroupId, Span, Time};
use tracing::info;

use crate::error::ClientError;
use crate::error::admin::AdminError;
use crate::host::handle::HostHandle;
use crate::mutex::lock;
use crate::os::clock;
use crate::remote::jobs::{Job, JobError, Outcome, Request, State};
use crate::runtime::group::SendMachine;
use crate::status::host::GroupTroubles;
use crate::storage::disk::new_file::NewFile;
use crate::threads::channel::{Receiver, Sender, bounded};
use crate::threads::spawn;

/// The most jobs of one port that run, or whose results wait.
const JOBS_MAX: usize = 64;
/// The time without a request after which the client of a job counts as gone. It asks ten times a second.
const ABANDONED_AFTER: Span = Span::from_millis(10_000);
/// The parts of an upload that may wait for the disk.
const PARTS_MAX: usize = 4;
/// The time for which a stopping host waits for its client to fetch the result.
const LAST_ANSWER: Duration = Duration::from_millis(2_000);

/// The jobs of one port, by their tickets.
#[derive(Default)]
pub(super) struct Jobs {
    /// The jobs that were asked for once. A job begins with the second request: the first may be a late one, of a client that has
    /// done the job elsewhere.
    announced: IdMap<u128, Announced>,
    /// The jobs that have begun, until their client has fetched the result.
    running: IdMap<u128, Running>,
}

/// A job that waits for its second request.
struct Announced {
    job: Job,
    at: Time,
}

/// The port's side of a job.
struct Running {
    shared: Arc<Mutex<Shared>>,
    upload: Sender<Bytes>,
    /// The bytes of the upload that were passed to the thread.
    received: u64,
}

/// The state that the port and the thread of a job share.
struct Shared {
    /// When the client last asked for the state.
    asked_at: Time,
    /// The latest report, unless the client has it already.
    progress: Option<Report>,
    result: Option<Result<Outcome, JobError>>,
}

/// The thread's side of a job.
struct Worker<S: SendMachine> {
    host: HostHandle<S>,
    shared: Arc<Mutex<Shared>>,
    /// The parts of the upload. The channel closes when the port has passed on the result, or has forgotten the job.
    upload: Receiver<Bytes>,
}

impl Shared {
    /// Returns whether the client has stopped asking.
    fn is_abandoned(&self) -> bool {
        self.asked_at + ABANDONED_AFTER <= clock::now()
    }
}

impl Jobs {
    /// Announces, begins or continues a job, and returns its state for the client. `part` is a part of its upload, or empty. After
    /// `State::Unknown`, the client begins the job again under a new ticket.
    pub(super) fn answer<S: SendMachine>(
        &mut self,
        host: &HostHandle<S>,
        request: Request,
        part: Bytes,
    ) -> State {
        self.forget_abandoned();
        let Request {
            ticket,
            job,
            offset,
            version: _,
        } = request;

        // The first request has the job. A late repetition of it must not begin a running job again.
        if let Some(job) = job
            && !self.running.contains_key(&ticket)
        {
            return self.announce(ticket, job);
        }

        // The second request begins the job.
        if let Some(announced) = self.announced.remove(&ticket) {
            let running = match Running::begin(host, announced.job) {
                Ok(running) => running,
                Err(error) => return State::Ended(Err(error)),
            };
            self.running.insert(ticket, running);
        }

        let Some(running) = self.running.get_mut(&ticket) else {
            return State::Unknown;
        };
        running.take_part(offset, part);
        let state = running.take_state();
        if matches!(state, State::Ended(_)) {
            // A client that misses this answer begins the job again.
            self.running.remove(&ticket);
        }
        state
    }

    /// Forgets the jobs whose clients are gone, if they have not begun or have ended. One that still runs counts until its end.
    fn forget_abandoned(&mut self) {
        self.running.retain(|_, running| {
            let shared = lock(&running.shared);
            shared.result.is_none() || !shared.is_abandoned()
        });
        self.announced
            .retain(|_, announced| clock::now() < announced.at + ABANDONED_AFTER);
    }

    /// Keeps a job for its second request, unless the port has too many. Returns the state for the client.
    fn announce(&mut self, ticket: u128, job: Job) -> State {
        if self.announced.len() + self.running.len() >= JOBS_MAX {
            return State::Ended(Err(JobError::Obstacle(ProcedureError::Busy)));
        }
        let at = clock::now();
        self.announced.insert(ticket, Announced { job, at });
        State::Running {
            progress: None,
            received: 0,
        }
    }
}

impl Running {
    /// Passes a part of the upload to the thread, if it is the next one and the thread has room for it. Otherwise it is dropped: the
    /// client sees from `received` what to send next.
    fn take_part(&mut self, offset: u64, part: Bytes) {
        let length = part.len() as u64;
        if length == 0 || offset != self.received {
            return;
        }
        if self.upload.try_send(part).is_ok() {
            self.received += length;
        }
    }

    /// Notes that the client has asked, and removes the result or the latest progress for it.
    fn take_state(&self) -> State {
        let mut shared = lock(&self.shared);
        shared.asked_at = clock::now();
        match shared.result.take() {
            Some(result) => State::Ended(result),
            None => State::Running {
                progress: shared.progress.take(),
                received: self.received,
            },
        }
    }

    /// Starts the thread of a job.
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
    /// Carries out a job, and stores its result for the port.
    fn run(self, job: Job) {
        let result = match job {
            Job::Run(procedure) => self.run_procedure(procedure),
            Job::Create(groups) => done(self.host.create_groups(groups)),
            Job::SetHosts(hosts) => done(self.host.set_hosts(hosts)),
            Job::Status => self.status(),
            Job::Troubles => self.troubles(),
            Job::SetClosed(is_closed) => done(self.host.set_closed(is_closed)),
            // It stores its result itself, before the host stops.
            Job::Stop { boot, limit } => return self.stop(boot, limit),
            Job::Restore {
                group,
                cluster,
                bytes,
                awaited_voters,
            } => self.restore(group, cluster, awaited_voters, bytes),
        };
        lock(&self.shared).result = Some(result);
    }

    /// Runs a procedure, and stores each report of its progress. Gives it up if the client has stopped asking.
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

    /// Returns the status of the host in JSON, and the boot that a later stop has to name.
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

    /// Returns the troubles of the host's replicas.
    fn troubles(&self) -> Result<Outcome, JobError> {
        let groups = self
            .host
            .groups()
            .ok_or_else(|| other(ClientError::Stopped))?;
        Ok(Outcome::Troubles(
            groups.iter().filter_map(GroupTroubles::of).collect(),
        ))
    }

    /// Hands the host's leadership over for at most `limit`, stores the result, and stops the host. Refuses if `boot` names another process
    /// of the host.
    fn stop(&self, boot: u64, limit: Duration) {
        if boot != self.host.boot.0 {
            // That process has ended, and nothing is known of its hand-over.
            lock(&self.shared).result = Some(Err(other("the host has restarted during the call")));
            return;
        }
        let result = reported(self.host.hand_over(limit));
        lock(&self.shared).result = Some(result);

        // Nothing is uploaded. The channel closes when the client has fetched the result, which the stop must not prevent.
        let _ = self.upload.recv_timeout(LAST_ANSWER);
        self.host.stop_soon();
    }

    /// Stores an upload of so many bytes in a temporary file, and restores a group from it as this cluster.
    fn restore(
        &self,
        group: GroupId,
        cluster: ClusterId,
        awaited_voters: u32,
        bytes: u64,
    ) -> Result<Outcome, JobError> {
        if cluster == ClusterId::NONE {
            return Err(other("expected a cluster id above 0"));
        }
        let cannot_store =
            |error| other(format_args!("cannot store the backup on the host: {error}"));
        // The file is never published under this name, so it stays a temporary one.
        let name = self.host.data.join("upload");
        let mut file = NewFile::create(&name).map_err(cannot_store)?;
        let mut stored = 0;
        while stored < bytes {
            let Ok(part) = self.upload.recv_timeout(Duration::from(ABANDONED_AFTER)) else {
                return Err(other("the upload of the backup was interrupted"));
            };
            file.append(&part).map_err(cannot_store)?;
            stored += part.len() as u64;
        }
        done(
            self.host
                .restore(group, cluster, awaited_voters, file.path()),
        )
    }
}

/// Logs a job that changes something.
pub(super) fn log(job: &Job, client: SocketAddr) {
    if !job.has_effect() {
        return;
    }
    let order = match job {
        Job::Run(Procedure::SetHosts(groups)) => {
            format!("set the hosts of {}", named(groups.keys()))
        }
        Job::Run(Procedure::Remove(groups)) => format!("remove {}", named(groups.iter())),
        Job::Run(Procedure::Replace { old, new, .. }) => {
            format!("replace host {old} by host {new}")
        }
        Job::Run(procedure) => format!("{procedure:?}"),
        Job::Create(groups) => format!("create {}", named(groups.iter().map(|(group, _)| group))),
        Job::SetHosts(_)
        | Job::Status
        | Job::Troubles
        | Job::SetClosed(_)
        | Job::Stop { .. }
        | Job::Restore { .. } => {
            format!("{job:?}")
        }
    };
    info!(%client, order, "a remote administrator gave an order");
}

/// Describes any number of groups in a few words.
fn named<'a>(mut groups: impl Iterator<Item = &'a GroupId>) -> String {
    let Some(first) = groups.next() else {
        return "no group".to_string();
    };
    match groups.count() {
        0 => format!("group {first}"),
        others => format!("group {first} and {others} others"),
    }
}

/// Returns an error that reaches the client only as text.
fn other(error: impl ToString) -> JobError {
    JobError::Other(error.to_string())
}

/// Converts the result of a job that has no report.
fn done(result: Result<(), impl ToString>) -> Result<Outcome, JobError> {
    result.map(|()| Outcome::Done).map_err(other)
}

/// Converts the result of a job with a report. An obstacle keeps its type, so that the client can act on it.
fn reported(result: Result<Report, AdminError>) -> Result<Outcome, JobError> {
    match result {
        Ok(report) => Ok(Outcome::Report(report)),
        Err(AdminError::Obstacle(obstacle)) => Err(JobError::Obstacle(obstacle)),
        Err(error) => Err(other(error)),
    }
}
