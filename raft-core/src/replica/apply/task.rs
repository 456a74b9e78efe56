//! Calls of the state machine that the driver makes while the node goes on, so that a slow one delays no heartbeat.
//!
//! By default, a replica calls the state machine itself. After [`Replica::defer_calls`], it collects the calls that are
//! due, and the driver runs them as a [`Task`], on any thread.
//!
//! Invariant: one task runs at a time. While it does, the replica neither reads nor changes the state that entries
//! change. Requests that need this state wait, with a deadline.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use crate::entry::Entry;
use crate::event::Input;
use crate::snapshot::SnapshotMeta;
use crate::types::{EntryId, Index, Time};

use super::executor::{Executor, Progress};
use super::failure::withhold;
use crate::replica::requests::waiting::Waiting;
use crate::replica::snapshots::image::ReplicaImage;
use crate::replica::{MachineFailure, Output, Replica, StateMachine};

/// Calls that are due, and later their results.
pub(crate) struct Calls<S: StateMachine> {
    /// A snapshot to take of the present state.
    pub(crate) snapshot: Option<SnapshotMeta>,
    /// Whether to freeze the state for a backup.
    pub(crate) exports: bool,
    /// A snapshot to restore, without an image if the state machine has its entries already.
    pub(crate) restore: Option<(EntryId, Option<ReplicaImage<S::Image>>)>,
    pub(crate) entries: Option<Arc<[Entry]>>,
    waiting: Waiting<S>,
    outputs: Vec<Output<S>>,
}

impl<S: StateMachine> Default for Calls<S> {
    fn default() -> Self {
        Self {
            snapshot: None,
            exports: false,
            restore: None,
            entries: None,
            waiting: Waiting::default(),
            outputs: Vec::new(),
        }
    }
}

impl<S: StateMachine> fmt::Debug for Calls<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Calls")
            .field("snapshot", &self.snapshot)
            .field("restore", &self.restore.as_ref().map(|(id, _)| id))
            .field("entries", &self.entries.as_ref().map(|all| all.len()))
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> Calls<S> {
    const fn is_empty(&self) -> bool {
        self.snapshot.is_none() && !self.exports && self.restore.is_none() && self.entries.is_none()
    }

    pub(crate) fn give_back(&mut self) {
        self.waiting.give_back();
        self.outputs.shrink_to_fit();
    }

    /// Returns the index that the state machine will have reached, if it has applied everything up to `applied`.
    fn reaches(&self, applied: Index) -> Index {
        let restored = self.restore.as_ref().map(|(id, _)| id.index);
        let last = self.entries.as_ref().and_then(|entries| entries.last());
        let last = last.map(|entry| entry.id.index);
        last.or(restored).unwrap_or(applied)
    }
}

/// The state machine, and the calls that are due.
///
/// Return the result of [`Task::run`] with [`Replica::put_back`]. Until then, the replica applies no entries and answers
/// no queries. If a task is dropped, the state machine is lost, and the replica with it.
#[must_use = "it has the state machine"]
pub struct Task<S: StateMachine> {
    executor: Box<Executor<S>>,
    calls: Calls<S>,
}

/// The state machine after a [`Task`], with the results.
#[must_use = "it has the state machine"]
pub struct Done<S: StateMachine> {
    executor: Box<Executor<S>>,
    calls: Calls<S>,
    restored: Option<EntryId>,
    progress: Option<Progress>,
    /// The snapshot for which the state machine gave no image.
    untaken: Option<EntryId>,
}

impl<S: StateMachine> fmt::Debug for Task<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Task").field(&self.calls).finish()
    }
}

impl<S: StateMachine> fmt::Debug for Done<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Done")
            .field("applied", &self.executor.applied)
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> Task<S> {
    /// Calls the state machine. This takes as long as the state machine does.
    pub fn run(self) -> Done<S> {
        let (mut executor, mut calls) = (self.executor, self.calls);
        let mut untaken = None;
        if let Some(snapshot) = calls.snapshot.take() {
            match executor.image() {
                Some(image) => calls.outputs.push(Output::TakeSnapshot { snapshot, image }),
                None => untaken = Some(snapshot.id),
            }
        }
        if core::mem::take(&mut calls.exports) {
            executor.export();
        }
        executor.freeze_now();
        let restored = calls.restore.take().map(|(id, image)| {
            executor.restore(id, image);
            id
        });
        executor.stopwatch.start();
        executor.answer_applied(None, &mut calls.waiting, &mut calls.outputs);
        let entries = calls.entries.take();
        let progress =
            entries.map(|entries| executor.apply(&entries, &mut calls.waiting, &mut calls.outputs));
        Done {
            executor,
            calls,
            restored,
            progress,
            untaken,
        }
    }
}

impl<S: StateMachine> Done<S> {
    /// Returns the state machine in its current state.
    #[must_use]
    pub const fn machine(&self) -> &S {
        &self.executor.machine
    }

    /// Ends the requests of a task whose replica is gone. Nobody has checked the state, so no reply is passed on.
    pub(crate) fn abandon(mut self) -> Vec<Output<S>> {
        let mut outputs = self.calls.outputs;
        self.calls.waiting.fail(&mut outputs);
        outputs.retain(Output::ends_request);
        withhold(&mut outputs, Result::is_ok);
        outputs
    }

    /// Answers a query from the current state, like [`Replica::query_stale`]. [`Replica::staleness`] returned the age of
    /// the state before the task.
    #[must_use]
    pub fn answer(&mut self, query: &S::Query) -> S::Reply {
        self.executor.measure_query(|it| it.answer(query))
    }

    /// Answers a query like [`Done::answer`], and checks the state machine.
    ///
    /// # Errors
    ///
    /// If the state machine has failed, or the query panics after [`Replica::contain_panics`].
    pub fn try_answer(&mut self, query: S::Query) -> Result<S::Reply, Box<MachineFailure>> {
        self.executor.measure_query(|it| it.try_answer(query))
    }
}

impl<S: StateMachine> Replica<S> {
    /// Leaves the calls of the state machine to the driver. After each [`Replica::drain`], it has to run
    /// [`Replica::take_task`] if [`Replica::has_calls`].
    ///
    /// ```
    /// # use raft_core::replica::{Output, Replica, StateMachine};
    /// # use raft_core::Time;
    /// # fn drive<S: StateMachine>(replica: &mut Replica<S>, outputs: &mut Vec<Output<S>>, now: fn() -> Time) {
    /// replica.drain(outputs);
    /// while replica.has_calls() && let Some(task) = replica.take_task() {
    ///     // On another thread, if it may take long. This one goes on with the replica meanwhile.
    ///     let done = task.run();
    ///     replica.put_back(now(), done);
    ///     replica.drain(outputs);
    /// }
    /// # }
    /// ```
    pub const fn defer_calls(&mut self) {
        self.defers = true;
    }

    /// Returns whether calls of the state machine are due, and no task runs.
    #[must_use]
    pub fn has_calls(&self) -> bool {
        self.defers
            && !self.is_calling()
            && (!self.calls.is_empty()
                || self.waiting.is_due(self.applied)
                || self.executor().is_to_freeze())
    }

    /// Returns whether a task has the state machine.
    #[must_use]
    pub const fn is_calling(&self) -> bool {
        self.executor.is_none()
    }

    /// Returns the state machine and the calls that are due, if there are any; `None` while an earlier task runs.
    pub fn take_task(&mut self) -> Option<Task<S>> {
        let mut executor = self.executor.take()?;
        executor.now = self.now;
        self.arm_watchdog();
        if !executor.failures.requests.is_empty() {
            self.failures
                .requests
                .append(&mut executor.failures.requests);
        }
        **self.machine_calls.get_or_insert_default() = executor.stopwatch.calls;
        let mut calls = core::mem::take(&mut *self.calls);
        let reaches = calls.reaches(self.applied);
        self.waiting.split_to(reaches, &mut calls.waiting);
        Some(Task { executor, calls })
    }

    /// Takes the state machine back after a task. The next [`Replica::drain`] returns the results.
    ///
    /// # Panics
    ///
    /// If the task belongs to another replica, which still has its own state machine.
    pub fn put_back(&mut self, at: Time, done: Done<S>) {
        assert!(self.is_calling(), "a replica gets back its own task");
        let (executor, mut calls) = (done.executor, done.calls);
        self.now = self.now.max(at);
        self.results.append(&mut calls.outputs);
        self.waiting.take_back(&mut calls.waiting);
        let applied = executor.applied;
        self.executor = Some(executor);
        self.stop_watchdog();
        self.snapshots.is_overdue = false;
        self.pass_origin_changes();
        if self.calls.is_empty() {
            // Its buffers are empty, and can be used again.
            *self.calls = calls;
        }
        self.halt_if_failed();
        if let Some(id) = done.untaken {
            self.snapshot_failed(at, id);
        }
        if let Some(id) = done.restored {
            self.restored_to(id);
        }
        if let Some(progress) = done.progress {
            self.progressed(applied, progress);
            match self.unknown.take() {
                Some(index) => self.tell(Input::CommandUnknown { index }),
                None => self.tell(Input::Applied { index: applied }),
            }
        }
        self.note_answered();
        if self.node.is_halted() {
            // The requests that were with the task have not failed yet.
            let mut results = core::mem::take(&mut self.results);
            self.fail_all(&mut results);
            self.results = results;
        } else {
            self.release_held();
        }
    }

    /// Returns the state machine if the replica may call it itself.
    pub(crate) fn at_hand(&mut self) -> Option<&mut Executor<S>> {
        self.executor.as_deref_mut().filter(|_| !self.defers)
    }

    /// Returns the state that entries change.
    ///
    /// # Panics
    ///
    /// While a task has it.
    pub(crate) const fn executor(&self) -> &Executor<S> {
        match &self.executor {
            Some(executor) => executor,
            None => panic!("a task has the state machine"),
        }
    }

    /// Records the effects of calls of the state machine.
    pub(crate) fn progressed(&mut self, applied: Index, progress: Progress) {
        self.halt_if_failed();
        self.applied = applied;
        self.keep_emitted();
        self.snapshots.applied(progress.bytes);
        self.note_agreed(progress.outdated);
        self.unknown = progress.unknown;
    }
}
