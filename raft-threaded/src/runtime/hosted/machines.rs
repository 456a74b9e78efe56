//! The calls of a host's state machines: quick ones on the driving thread, all others in a pool.
//!
//! Read first: [`call_budget`](super::call_budget) for the choice, and `main_loop/standby.rs` for a call that does not return.
//!
//! Invariant: the driving thread calls a state machine only while another thread stands by.

use std::any::Any;

use raft_core::groups::ReplicaId;
use raft_core::replica::{Done, StateMachine, Task};
use raft_core::{Span, Time};

use super::call_budget::{CallBudget, QUICK};
use super::direct_job::{DirectJob, Finished, Tasks};
use super::{Entry, Replicas, Step};
use crate::base::clock;
use crate::runtime::group::machine_calls::{MachineJob, report_overdue_deadline};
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
    pub(super) fn call_machines(&mut self, io: &Io) -> Option<Job> {
        if self.direct.due.is_empty() {
            return None;
        }
        let is_allowed = io.has_standby && self.direct.budget.allows(io.now);
        let job = self.direct.job.clone();
        let mut tasks = job.tasks();
        let mut due = core::mem::take(&mut self.direct.due);
        for (id, task) in due.drain(..) {
            if is_allowed
                && !task.uses_image()
                && let Some(entry) = self.entries.get_mut(&id.group)
                && entry.suits_direct_call()
            {
                entry.call_debt.begin_call();
                tasks.waiting.push_back((id, task));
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

    /// Stops waiting for a job, if this thread has taken over from the one that runs it.
    pub(super) fn leave_slow_call(&mut self, io: &Io) {
        if !core::mem::take(&mut self.direct.is_awaited) {
            return;
        }
        let job = core::mem::take(&mut self.direct.job);
        let mut tasks = job.tasks();
        self.collect(io, &mut tasks);
        if let Some((id, begun)) = tasks.running {
            self.direct.budget.note(io.now, io.now - begun);
            self.begin_call(id, begun);
            // The state for clients also reports that the call hangs.
            self.activate(io.now, id);
        }
    }

    /// Takes state machines back from the driving thread, or from one that was left behind in its call.
    pub(super) fn take_direct_job(&mut self, io: &Io, job: Job) {
        let job: Box<dyn Any> = job;
        let job = job
            .downcast::<DirectJob<S>>()
            .expect("a job returns to its host");
        let mut tasks = job.tasks();
        if core::mem::take(&mut self.direct.is_awaited) {
            return self.collect(io, &mut tasks);
        }
        for Finished { id, done, took } in tasks.finished.drain(..) {
            if self.end_call(id, took) {
                self.put_back(io, id, done);
            } else {
                self.drop_machine(io, id, Box::new(done));
            }
        }
    }

    /// Takes the results for which the present round has waited, so their replicas have not changed. The pool gets the other tasks.
    fn collect(&mut self, io: &Io, tasks: &mut Tasks<S>) {
        for Finished { id, done, took } in tasks.finished.drain(..) {
            if took > QUICK {
                self.direct.budget.note(io.now, took);
                self.end_call(id, took);
            }
            self.put_back(io, id, done);
        }
        while let Some((id, task)) = tasks.waiting.pop_front() {
            self.call_in_pool(io, id, task);
        }
    }

    #[inline(always)]
    fn put_back(&mut self, io: &Io, id: ReplicaId, done: Done<S>) {
        self.groups.put_back(io.now, id, done);
        let replica = self
            .groups
            .replica_after_drain(id)
            .expect("each entry without a failure has a replica");
        report_overdue_deadline(replica);
        if replica.event_log().is_ok()
            && let Some(group) = self.group(io.now, id)
        {
            group.state.publisher.share_commit(io.now, group.replica);
        }
    }

    /// Runs a task of a replica in the pool, together with the reads that wait.
    pub(super) fn call_in_pool(&mut self, io: &Io, id: ReplicaId, task: Task<S>) {
        let Some((active, groups)) = self.activate(io.now, id) else {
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
        self.machines.push(io.now, move || -> Step<S> {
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

    fn take_pooled_job(&mut self, io: &Io, id: ReplicaId, mut job: Box<MachineJob<S>>, took: Span) {
        if self.end_call(id, took)
            && let Some(mut group) = self.group(io.now, id)
        {
            group.finish_calls(io, &mut job);
            group.state.publisher.share_commit(io.now, group.replica);
        } else {
            self.drop_machine(io, id, job);
        }
    }

    /// Notes that another thread has a state machine.
    fn begin_call(&mut self, id: ReplicaId, since: Time) {
        if let Some(entry) = self.entries.get_mut(&id.group) {
            entry.calling_since = Some(since);
            entry.call_debt.begin_call();
        }
    }

    /// Notes the end of a call. Returns false if the replica has halted or is gone.
    #[inline]
    fn end_call(&mut self, id: ReplicaId, took: Span) -> bool {
        let entry = self.entries.get_mut(&id.group);
        let Some(entry) = entry.filter(|entry| entry.id == id && entry.failure.is_none()) else {
            return false;
        };
        entry.calling_since = None;
        entry.call_debt.end_call(took);
        true
    }
}

impl<S: StateMachine> Entry<S> {
    #[inline]
    fn suits_direct_call(&self) -> bool {
        // Inspections and stale queries go to the pool, so they take the task along.
        let has_reads = self.needs_settling
            && self
                .active
                .as_ref()
                .is_some_and(|active| active.state.has_reads());
        self.call_debt.is_quick() && self.failure.is_none() && !has_reads
    }
}
