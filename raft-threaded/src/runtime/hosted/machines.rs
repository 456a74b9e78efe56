//! The calls of a host's state machines: quick ones on the driving thread, all others in a pool.
//!
//! Read first: [`call_budget`](super::call_budget) for the choice, and `main_loop/standby.rs` for a call that does not return. A
//! task is a state machine with its calls that are due; the replica lacks its state machine until the result is put back.
//!
//! This code runs on the driving thread, except for the closure that is pushed to the pool. A direct call is one on the driving
//! thread. Reads are inspections and stale queries, which wait outside the replica. An image is the program's view of its state for
//! a snapshot.
//!
//! Invariant: the driving thread calls a state machine only while another thread stands by.

use std::any::Any;

use raft_core::groups::ReplicaId;
use raft_core::replica::{Done, StateMachine, Task};
use raft_core::{Span, Time};

use super::call_budget::{CallBudget, QUICK};
use super::clients::Activated;
use super::direct_job::{DirectJob, Finished, Running, Tasks, Waiting};
use super::slow_machines::EndedCall;
use super::{Entry, Replicas, Step};
use crate::os::clock;
use crate::runtime::group::machine_calls::MachineJob;
use crate::runtime::group::{Group, SendMachine};
use crate::runtime::main_loop::io::{AnyJob, Io, Job};

/// The calls on the driving thread.
pub(super) struct DirectCalls<S: StateMachine> {
    budget: CallBudget,
    /// The tasks of the last drain, before they have a thread.
    pub(super) due: Vec<(ReplicaId, Task<S>)>,
    /// The present job, or memory for the next.
    job: DirectJob<S>,
    /// Whether the present round waits for that job.
    is_awaited: bool,
}

impl<S: StateMachine> Default for DirectCalls<S> {
    fn default() -> Self {
        Self {
            budget: CallBudget::default(),
            due: Vec::new(),
            job: DirectJob::default(),
            is_awaited: false,
        }
    }
}

impl<S: SendMachine> Replicas<S> {
    /// Returns a job for the driving thread with the due tasks that are likely to be quick, and passes the others to the pool.
    /// Returns `None` if no task is left for the driving thread. It is called after each drain of a batch of groups. The main loop
    /// runs the job, and passes it to `take_direct_job`.
    pub(super) fn call_machines(&mut self, io: &Io) -> Option<Job> {
        if self.direct.due.is_empty() {
            return None;
        }
        // Without a thread that stands by, a call that hangs would stop all groups.
        let may_call_directly = io.has_standby && self.direct.budget.allows(io.now);

        // The loop needs all of `self`, so it uses a second handle of the job, and borrows the list.
        let job = self.direct.job.clone();
        let mut tasks = job.tasks();
        let mut due = core::mem::take(&mut self.direct.due);
        for (id, task) in due.drain(..) {
            // Taking or restoring an image often takes much longer than other calls.
            if may_call_directly
                && !task.uses_image()
                && let Some(entry) = self.entries.get_mut(&id.group)
                && entry.suits_direct_call()
            {
                entry.call_debt.begin_call();
                tasks.waiting.push_back(Waiting { id, task });
            } else {
                self.call_in_pool(io, id, task);
            }
        }
        self.direct.due = due;

        self.direct.is_awaited = !tasks.waiting.is_empty();
        drop(tasks);
        if self.direct.is_awaited {
            Some(Box::new(job))
        } else {
            None
        }
    }

    /// Stops waiting for the present job, if this thread has taken over from the one that runs it. The slow call then counts like
    /// one in the pool, and the round goes on without its replica. It is called whenever a round begins or goes on, and usually
    /// does nothing.
    pub(super) fn leave_slow_call(&mut self, io: &Io) {
        // A job that returns clears this flag. So it is still set only after a takeover.
        if !core::mem::take(&mut self.direct.is_awaited) {
            return;
        }

        // The other thread keeps that job, so later calls get a new one.
        let job = core::mem::take(&mut self.direct.job);
        let mut tasks = job.tasks();
        self.collect_results(io, &mut tasks);

        if let Some(Running { id, since }) = tasks.running {
            self.direct.budget.note(io.now, io.now - since);
            self.begin_call(id, since);
            // Only an active replica has a timer, which reports the call if it hangs.
            self.activate(io.now, id);
        }
    }

    /// Takes a job back after it has run, and returns its state machines to their replicas. The job comes either from this thread
    /// at once, or at the start of a later turn from a thread that was left behind in a slow call.
    pub(super) fn take_direct_job(&mut self, io: &Io, job: Job) {
        let job: Box<dyn Any> = job;
        let job = job
            .downcast::<DirectJob<S>>()
            .expect("a job returns to its host");
        let mut tasks = job.tasks();
        if core::mem::take(&mut self.direct.is_awaited) {
            return self.collect_results(io, &mut tasks);
        }

        // The host has gone on without this job, so its replica may have halted or been deleted meanwhile.
        for Finished { id, done, took } in tasks.finished.drain(..) {
            let is_running = self.end_call(io.now, id, took);
            if is_running {
                self.put_back(io, id, done);
            } else {
                self.drop_machine(io, id, Box::new(done));
            }
        }
    }

    /// Takes the results for which the present round has waited, so their replicas have not changed. The pool gets the tasks that
    /// the job has not begun.
    fn collect_results(&mut self, io: &Io, tasks: &mut Tasks<S>) {
        for Finished { id, done, took } in tasks.finished.drain(..) {
            // A quick call costs neither budget nor debt, which saves the lookup of its entry.
            if took > QUICK {
                self.direct.budget.note(io.now, took);
                self.end_call(io.now, id, took);
            }
            self.put_back(io, id, done);
        }

        while let Some(Waiting { id, task }) = tasks.waiting.pop_front() {
            self.call_in_pool(io, id, task);
        }
    }

    /// Returns a state machine to its replica after a direct call, with the results. The replica must not have halted.
    #[inline(always)]
    fn put_back(&mut self, io: &Io, id: ReplicaId, done: Done<S>) {
        self.groups.put_back(io.now, id, done);
        let replica = self
            .groups
            .replica_after_drain(id)
            .expect("each entry without a failure has a replica");

        // Subscribers at the followers would otherwise get new events only with the next heartbeat.
        let emits_events = replica.event_log().is_ok();
        if emits_events && let Some(group) = self.group_for_input(io.now, id) {
            group.state.publisher.share_commit(io.now, group.replica);
        }
    }

    /// Runs a task of a replica in the pool, together with the reads that wait. If the replica has halted or is gone, the pool
    /// drops the state machine instead.
    pub(super) fn call_in_pool(&mut self, io: &Io, id: ReplicaId, task: Task<S>) {
        let Some(Activated { active, groups }) = self.activate(io.now, id) else {
            return self.drop_machine(io, id, Box::new(task));
        };
        let replica = groups
            .replica_after_drain(id)
            .expect("each entry without a failure has a replica");
        // Images never delay the driving thread, so they do not count against a state machine.
        let is_measured = !task.uses_image();
        let state = &mut active.state;
        let mut job = Group { replica, state }.job(task);

        self.begin_call(id, io.now);
        self.machine_pool.push(io.now, move || -> Step<S> {
            // The duration decides when the state machine may return to the driving thread.
            let begun = clock::now();
            job.run();
            let took = if is_measured {
                clock::now() - begun
            } else {
                Span(0)
            };
            Box::new(move |replicas, io| replicas.take_pooled_job(io, id, job, took))
        });
    }

    /// Returns a state machine from the pool to its replica, with the results. If the replica has halted or is gone meanwhile, the
    /// pool drops the state machine instead.
    fn take_pooled_job(&mut self, io: &Io, id: ReplicaId, mut job: Box<MachineJob<S>>, took: Span) {
        let is_running = self.end_call(io.now, id, took);
        if is_running && let Some(mut group) = self.group_for_input(io.now, id) {
            group.finish_calls(io, &mut job);
            // Subscribers at the followers would otherwise get new events only with the next heartbeat.
            group.state.publisher.share_commit(io.now, group.replica);
        } else {
            self.drop_machine(io, id, job);
        }
    }

    /// Notes that another thread has the state machine of a replica.
    fn begin_call(&mut self, id: ReplicaId, since: Time) {
        if let Some(entry) = self.entries.get_mut(&id.group) {
            entry.calling_since = Some(since);
            entry.call_debt.begin_call();
        }
    }

    /// Notes the end of a call, and adds its duration to the debt of the state machine. Returns whether the replica still runs: false
    /// if it has halted or is gone.
    #[inline]
    fn end_call(&mut self, now: Time, id: ReplicaId, took: Span) -> bool {
        let Some(entry) = self.entries.get_mut(&id.group) else {
            return false;
        };
        if !entry.is_running_as(id) {
            return false;
        }
        let waited = entry.calling_since.take().map_or(took, |since| now - since);
        entry.call_debt.end_call(took);
        // Calls with images are not measured.
        if took > Span(0) {
            let limit = self.setup.options.heartbeat_interval;
            let call = EndedCall { waited, took };
            self.slow_machines.note(id.group, call, limit, now);
        }
        true
    }
}

impl<S: StateMachine> Entry<S> {
    /// Returns whether the driving thread may call this state machine: its recent calls were quick, its replica runs, and no reads
    /// wait for it.
    #[inline]
    fn suits_direct_call(&self) -> bool {
        // Inspections and stale queries go to the pool, so they take the task along. They always set `needs_settling`, which is
        // checked first because `active` may not be in the cache.
        let has_reads = self.needs_settling
            && self
                .active
                .as_ref()
                .is_some_and(|active| active.state.has_reads());
        self.call_debt.is_quick() && self.failure.is_none() && !has_reads
    }
}
