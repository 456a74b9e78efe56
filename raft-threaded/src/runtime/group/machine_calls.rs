//! Calls of the program's state machine. They run apart from the state of the server, which can go on meanwhile.

use std::any::Any;

use raft_core::replica::{Done, MachineFailure, Stale, StateMachine, Task};
use raft_core::{Quota, Rejection, RequestId};
use tracing::warn;

use super::{Group, SendMachine};
use crate::error::ClientError;
use crate::runtime::front::Front;
use crate::runtime::main_loop::io::{AnyJob, Io, Job};
use crate::runtime::request::Answer;

/// Calls that may wait for the state machine beside those of the replica.
const READS_MAX: usize = 4_096;

/// A function to call with the state machine.
pub(crate) type Inspect<S> = Box<dyn FnOnce(&S) + Send>;

/// Calls of the state machine that are not the replica's.
pub(super) struct MachineReads<S: StateMachine> {
    pub(super) inspections: Vec<Inspect<S>>,
    /// Queries to answer from the present state.
    pub(super) stale: Vec<(RequestId, S::Query)>,
}

impl<S: StateMachine> Default for MachineReads<S> {
    fn default() -> Self {
        Self {
            inspections: Vec::new(),
            stale: Vec::new(),
        }
    }
}

impl<S: StateMachine> MachineReads<S> {
    pub(super) const fn is_empty(&self) -> bool {
        let Self { inspections, stale } = self;
        inspections.is_empty() && stale.is_empty()
    }

    pub(super) const fn has_room(&self) -> bool {
        let Self { inspections, stale } = self;
        inspections.len() + stale.len() < READS_MAX
    }
}

type Answered<S> = Result<<S as StateMachine>::Reply, Box<MachineFailure>>;

/// A task of a replica, and the reads that wait for the same state machine.
pub(crate) struct MachineJob<S: StateMachine> {
    task: Option<Task<S>>,
    reads: MachineReads<S>,
    done: Option<Done<S>>,
    /// The replies to the stale queries.
    stale: Vec<(RequestId, Answered<S>)>,
}

impl<S: SendMachine> MachineJob<S> {
    pub(crate) fn of(job: Job) -> Box<Self> {
        let job: Box<dyn Any> = job;
        job.downcast().expect("a job returns to its group")
    }
}

impl<S: SendMachine> AnyJob for MachineJob<S> {
    fn run(&mut self) {
        let task = self.task.take().expect("a job runs once");
        let done = self.done.insert(task.run());
        for inspect in self.reads.inspections.drain(..) {
            inspect(done.unchecked_machine());
        }
        for (request, query) in self.reads.stale.drain(..) {
            self.stale.push((request, done.try_answer(query)));
        }
    }
}

impl<S: SendMachine, F: Front<S>> Group<'_, S, F> {
    /// Returns the job for the task of the latest drain, or else for the reads that wait.
    pub(crate) fn due_calls(&mut self, task: Option<Task<S>>) -> Option<Job> {
        if task.is_none() && self.state.reads.is_empty() {
            return None;
        }
        let task = task.or_else(|| self.replica.take_task())?;
        Some(self.job(task))
    }

    /// Returns the job for a task of the replica, and for the reads that wait.
    pub(crate) fn job(&mut self, task: Task<S>) -> Box<MachineJob<S>> {
        Box::new(MachineJob {
            task: Some(task),
            reads: core::mem::take(&mut self.state.reads),
            done: None,
            stale: Vec::new(),
        })
    }

    pub(crate) fn finish_calls(&mut self, io: &Io, job: &mut MachineJob<S>) {
        self.replica
            .complete(io.now, job.done.take().expect("the job has run"));
        if job.stale.is_empty() {
            return;
        }
        let age = self.replica.staleness(io.now);
        for (request, reply) in job.stale.drain(..) {
            let reply = match reply {
                _ if self.replica.machine_failure().is_some() => Err(ClientError::Stopped),
                _ if self.replica.is_wrong() => Err(Rejection::WrongState.into()),
                reply => reply.map_err(ClientError::Panicked),
            };
            match reply {
                Ok(reply) => self.answer(request, Answer::Stale(Stale { reply, age })),
                Err(error) => self.fail(io, request, error),
            }
        }
    }

    /// Warns once if a call of the state machine lasts longer than the request timeout, after which commands are refused. The stale
    /// queries that wait for that call fail, too.
    pub(crate) fn report_hanging_machine(&mut self, io: &Io) {
        let is_hanging = self.replica.is_hanging();
        let was_hanging = core::mem::replace(&mut self.state.is_hanging, is_hanging);
        if is_hanging && !was_hanging {
            warn!(
                "a call of the state machine has not returned for {} ms; a leader transfers its leadership",
                self.state.request_timeout.0 / 1_000_000
            );
            for (request, query) in core::mem::take(&mut self.state.reads.stale) {
                self.refuse_stale(io, request, query, Rejection::Busy(Quota::StateMachine));
            }
        }
    }
}
