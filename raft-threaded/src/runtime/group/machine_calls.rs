//! Calls of the program's state machine. They run apart from the state of the server, which can go on meanwhile.

use raft_core::replica::{Done, Stale, StateMachine, Task};
use raft_core::{Rejection, RequestId};

use crate::base::clock;
use crate::runtime::front::Front;
use crate::runtime::group::{Hosted, ReplicaThread};
use crate::runtime::request::Answer;

/// Calls that may wait for the state machine beside those of the replica.
const READS_MAX: usize = 4_096;

/// A function to call with the state machine.
pub(crate) type Inspect<S> = Box<dyn FnOnce(&S) + Send>;

/// Calls of the state machine that are not the replica's.
pub(crate) struct MachineReads<S: StateMachine> {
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
    const fn is_empty(&self) -> bool {
        self.inspections.is_empty() && self.stale.is_empty()
    }

    pub(super) const fn has_room(&self) -> bool {
        self.inspections.len() + self.stale.len() < READS_MAX
    }
}

/// The state machine with the calls that are due.
pub(crate) struct Job<S: StateMachine> {
    task: Task<S>,
    reads: MachineReads<S>,
}

/// The state machine with the results of a job.
pub(crate) struct JobDone<S: StateMachine> {
    done: Done<S>,
    stale: Vec<(RequestId, S::Reply)>,
}

impl<S: StateMachine> Job<S> {
    /// Calls the state machine. This takes as long as the program's code does.
    pub(crate) fn run(self) -> JobDone<S> {
        let mut done = self.task.run();
        for look in self.reads.inspections {
            look(done.machine());
        }
        let stale = self.reads.stale.into_iter();
        let stale = stale.map(|(request, query)| (request, done.answer(&query)));
        let stale = stale.collect();
        JobDone { done, stale }
    }
}

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    /// Returns the calls that are due, unless earlier ones are running.
    pub(super) fn next_job(&mut self) -> Option<Job<S>> {
        if !self.replica.has_calls() && self.state.reads.is_empty() {
            return None;
        }
        let task = self.replica.take_task()?;
        let reads = core::mem::take(&mut self.state.reads);
        Some(Job { task, reads })
    }

    /// Takes the state machine back, with the results of its calls.
    pub(crate) fn take_back(&mut self, job: JobDone<S>) {
        self.state.now = clock::now();
        self.replica.put_back(self.state.now, job.done);
        if job.stale.is_empty() {
            return;
        }
        let age = self.replica.staleness(self.state.now);
        for (request, reply) in job.stale {
            if self.replica.is_wrong() {
                self.reply(request, Err(Rejection::WrongState.into()));
            } else {
                self.answer(request, Answer::Stale(Stale { reply, age }));
            }
        }
    }
}
