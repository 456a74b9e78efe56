//! Calls of the state machine that the driver makes while the node goes on, so that a slow one delays no heartbeat.
//!
//! By default, a replica calls the state machine itself. With `ReplicaOptions::defers_calls`, it collects the calls that are
//! due, and the driver runs them as a [`Task`], on any thread.
//!
//! Invariant: one task runs at a time. While it does, the replica neither reads nor changes the state that entries
//! change. Requests that need this state wait, with a deadline.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::mem::ManuallyDrop;

use crate::action::Rejection;
use crate::entry::Entry;
use crate::event::{Event, Input};
use crate::node::unanswered_after;
use crate::primitives::{EntryId, Index, Time};
use crate::snapshot::SnapshotMeta;

use super::executor::{Executor, Loaded, Progress};
use super::failure::withhold;
use crate::replica::requests::waiting::Waiting;
use crate::replica::{MachineFailure, Output, Replica, StateMachine};

/// Calls that are due.
pub(crate) struct Calls<S: StateMachine> {
    pub(crate) entries: Option<Arc<[Entry]>>,
    images: Option<Box<ImageCalls<S>>>,
}

/// The rare calls, which take or restore an image.
pub(crate) struct ImageCalls<S: StateMachine> {
    /// A snapshot to take of the present state. After the task, it is left only if the state machine gave no image.
    pub(crate) snapshot: Option<SnapshotMeta>,
    /// Whether to freeze the state for a backup.
    pub(crate) exports: bool,
    /// A snapshot to restore, without an image if the state machine has its entries already.
    pub(crate) restore: Option<(EntryId, Option<Loaded<S::Image>>)>,
}

/// The requests that a task answers, and its outputs. Most tasks of followers have neither.
pub(crate) struct Answers<S: StateMachine> {
    waiting: Waiting<S>,
    /// The entries after this one may belong to forwarded requests that do not wait yet.
    unanswered_after: Option<Index>,
    outputs: Vec<Output<S>>,
}

impl<S: StateMachine> Default for Calls<S> {
    fn default() -> Self {
        Self {
            entries: None,
            images: None,
        }
    }
}

impl<S: StateMachine> Default for Answers<S> {
    fn default() -> Self {
        Self {
            waiting: Waiting::default(),
            unanswered_after: None,
            outputs: Vec::new(),
        }
    }
}

impl<S: StateMachine> fmt::Debug for Calls<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Calls")
            .field(
                "snapshot",
                &self
                    .images
                    .as_ref()
                    .and_then(|images| images.snapshot.as_ref()),
            )
            .field("restore", &self.restores())
            .field("entries", &self.entries.as_ref().map(|all| all.len()))
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> fmt::Debug for Answers<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answers").finish_non_exhaustive()
    }
}

impl<S: StateMachine> Answers<S> {
    /// Reads its cache lines: see `node/hosting/prefetch.rs`.
    #[inline(always)]
    pub(crate) fn prefetch(&self) -> u64 {
        (self.waiting.answered.len() ^ self.outputs.len()) as u64
    }
}

impl<S: StateMachine> Calls<S> {
    const fn is_empty(&self) -> bool {
        self.entries.is_none() && self.images.is_none()
    }

    /// Returns the calls with images, in order to add one.
    pub(crate) fn images(&mut self) -> &mut ImageCalls<S> {
        self.images.get_or_insert_with(|| {
            Box::new(ImageCalls {
                snapshot: None,
                exports: false,
                restore: None,
            })
        })
    }

    fn restores(&self) -> Option<EntryId> {
        let (id, _) = self.images.as_ref()?.restore.as_ref()?;
        Some(*id)
    }

    /// Returns the index that the state machine will have reached, if it has applied everything up to `applied`.
    fn reaches(&self, applied: Index) -> Index {
        let last = self.entries.as_ref().and_then(|entries| entries.last());
        let last = last.map(|entry| entry.id).or_else(|| self.restores());
        last.map_or(applied, |id| id.index)
    }
}

impl<S: StateMachine> ImageCalls<S> {
    #[cold]
    fn run(&mut self, executor: &mut Executor<S>, outputs: &mut Vec<Output<S>>) {
        if let Some(snapshot) = self.snapshot.take() {
            match executor.image() {
                Some(image) => outputs.push(Output::of_image(snapshot, image)),
                None => self.snapshot = Some(snapshot),
            }
        }
        if self.exports {
            executor.export();
        }
        if let Some((id, image)) = &mut self.restore {
            executor.restore(*id, image.take());
        }
    }
}

/// The state machine, and the calls that are due.
///
/// Pass the result of [`Task::run`] to [`Replica::complete`]. Until then, the replica applies no entries and answers
/// no queries. If a task is dropped, the state machine is lost, and the replica with it.
#[must_use = "it has the state machine"]
pub struct Task<S: StateMachine> {
    executor: Box<Executor<S>>,
    calls: Calls<S>,
    answers: Option<Box<Answers<S>>>,
    /// Whether the state was known to be wrong when the task began.
    is_wrong: bool,
}

/// The state machine after a [`Task`], with the results.
#[must_use = "it has the state machine"]
pub struct Done<S: StateMachine> {
    executor: Box<Executor<S>>,
    images: Option<Box<ImageCalls<S>>>,
    answers: Option<Box<Answers<S>>>,
    progress: Option<Progress>,
    is_wrong: bool,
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
    #[inline]
    pub fn run(self) -> Done<S> {
        let Self {
            mut executor,
            calls,
            mut answers,
            is_wrong,
        } = self;
        let Calls {
            entries,
            mut images,
        } = calls;
        // It stays empty, so it has nothing to drop.
        let mut no_answers = ManuallyDrop::new(Answers::default());
        let Answers {
            waiting,
            unanswered_after,
            outputs,
        } = answers.as_deref_mut().unwrap_or(&mut no_answers);
        executor.freeze_now();
        if let Some(images) = &mut images {
            images.run(&mut executor, outputs);
        }
        if waiting.is_due(executor.applied) {
            executor.stopwatch.start();
            executor.answer_applied(None, waiting, outputs);
        }
        let progress =
            entries.map(|entries| executor.apply(&entries, *unanswered_after, waiting, outputs));
        Done {
            executor,
            images,
            answers,
            progress,
            is_wrong,
        }
    }

    /// Returns whether it may take or restore an image, which often takes much longer than other calls.
    #[must_use]
    pub fn uses_image(&self) -> bool {
        self.calls.images.is_some() || self.executor.freezer.after.is_some()
    }
}

impl<S: StateMachine> Done<S> {
    /// Returns the state machine in its current state.
    ///
    /// # Errors
    ///
    /// As [`Replica::machine`].
    pub const fn machine(&self) -> Result<&S, Rejection> {
        if self.is_wrong {
            Err(Rejection::WrongState)
        } else if self.executor.failures.fatal.is_some() {
            Err(Rejection::Halted)
        } else {
            Ok(self.unchecked_machine())
        }
    }

    /// Returns the state machine, as [`Replica::unchecked_machine`].
    #[must_use]
    pub const fn unchecked_machine(&self) -> &S {
        &self.executor.machine
    }

    /// Ends the requests of a task whose replica is gone. Nobody has checked the state, so no reply is passed on.
    pub(crate) fn abandon(self) -> Vec<Output<S>> {
        let Answers {
            mut waiting,
            mut outputs,
            ..
        } = *self.answers.unwrap_or_default();
        waiting.fail(&mut outputs);
        outputs.retain(Output::ends_request);
        withhold(&mut outputs, Result::is_ok);
        outputs
    }

    /// Answers a query from the current state, like [`Replica::query_stale`]. [`Replica::staleness`] returned the age of
    /// the state before the task.
    ///
    /// # Errors
    ///
    /// As [`Replica::machine`].
    pub fn answer(&mut self, query: &S::Query) -> Result<S::Reply, Rejection> {
        self.machine()?;
        Ok(self
            .executor
            .measure_query(|executor| executor.answer(query)))
    }

    /// Answers a query like [`Done::answer`], and checks the state machine.
    ///
    /// # Errors
    ///
    /// If the state is wrong, the state machine has failed, or the query panics and that is [caught](crate::replica::ReplicaOptions::contains_panics).
    pub fn try_answer(&mut self, query: S::Query) -> Result<S::Reply, Box<MachineFailure>> {
        if self.is_wrong {
            return Err(Box::new(MachineFailure {
                method: "StateMachine::query",
                entry: None,
                message: Rejection::WrongState.to_string(),
                panicked: false,
            }));
        }
        self.executor
            .measure_query(|executor| executor.try_answer(query))
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns whether calls of the state machine are due, and no task runs.
    #[inline]
    pub(crate) fn has_calls(&self) -> bool {
        self.defers
            && !self.is_calling()
            && (!self.calls.is_empty()
                || self.waiting.is_due(self.applied)
                || (self.comparison.is_some() && self.executor().is_to_freeze()))
    }

    /// Returns whether a task has the state machine.
    #[must_use]
    pub const fn is_calling(&self) -> bool {
        self.executor.is_none()
    }

    /// Lends the state machine to the driver although no call may be due, for example to read it on
    /// another thread. Treat the task like an [`Output::Call`]. Returns `None` while an earlier one runs.
    #[inline]
    pub fn take_task(&mut self) -> Option<Task<S>> {
        let mut executor = self.executor.take()?;
        executor.now = self.now;
        self.arm_watchdog();
        if !executor.failures.requests.is_empty() {
            self.failures
                .requests
                .append(&mut executor.failures.requests);
        }
        self.machine_calls.copy_from(&executor.stopwatch.totals);
        let calls = core::mem::take(&mut self.calls);
        let reaches = calls.reaches(self.applied);
        let after = unanswered_after(&self.node).filter(|after| *after < reaches);
        let has_answers = calls.images.is_some() || self.waiting.is_due(reaches) || after.is_some();
        let answers = has_answers.then(|| self.lend_requests(reaches, after));
        Some(Task {
            executor,
            calls,
            answers,
            is_wrong: self.is_wrong,
        })
    }

    /// Takes the requests that a task answers if it reaches this index. Outputs that wait for a drain stay.
    fn lend_requests(
        &mut self,
        reaches: Index,
        unanswered_after: Option<Index>,
    ) -> Box<Answers<S>> {
        let mut answers = self.spare_answers.take().unwrap_or_default();
        answers.unanswered_after = unanswered_after;
        self.waiting.split_to(reaches, &mut answers.waiting);
        if self.results.is_empty() {
            core::mem::swap(&mut self.results, &mut answers.outputs);
        }
        answers
    }

    fn take_answers(&mut self, mut answers: Box<Answers<S>>) {
        self.waiting.take_back(&mut answers.waiting);
        if self.results.is_empty() {
            core::mem::swap(&mut self.results, &mut answers.outputs);
        } else {
            self.results.append(&mut answers.outputs);
        }
        self.spare_answers = Some(answers);
    }

    #[cold]
    fn finish_images(&mut self, images: &ImageCalls<S>) {
        self.expect_rare_work();
        if let Some(untaken) = &images.snapshot {
            self.snapshot_failed(self.now, untaken.id);
        }
        if let Some((id, _)) = images.restore {
            self.restored_to(id);
        }
    }

    /// Takes the state machine back after a task.
    pub(crate) fn put_back(&mut self, at: Time, done: Done<S>) {
        assert!(self.is_calling(), "a replica gets back its own task");
        self.now = self.now.max(at);
        if let Some(answers) = done.answers {
            self.take_answers(answers);
        }
        let applied = done.executor.applied;
        self.executor = Some(done.executor);
        self.stop_watchdog();
        self.snapshots.is_overdue = false;
        self.pass_origin_changes();
        self.halt_if_failed();
        if let Some(images) = done.images {
            self.finish_images(&images);
        }
        if let Some(progress) = done.progress {
            self.progressed(applied, progress);
            match self.unknown.take() {
                Some(index) => self.tell(Input::CommandUnknown { index }),
                None => self.node.handle(Event {
                    at: self.now,
                    input: Input::Applied { index: applied },
                }),
            }
        }
        self.note_answered();
        if self.node.is_halted() {
            // The requests that were with the task have not failed yet.
            let mut results = core::mem::take(&mut self.results);
            self.fail_all(&mut results);
            self.results = results;
        } else if !self.held.is_empty() {
            self.release_held();
        }
        if self.has_reports() {
            self.expect_rare_work();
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
    #[inline]
    pub(crate) fn progressed(&mut self, applied: Index, progress: Progress) {
        self.halt_if_failed();
        self.applied = applied;
        self.keep_emitted();
        if self.snapshots.applied(progress.bytes) >= self.snapshot_distance() {
            self.expect_rare_work();
        }
        self.uses_clock |= self.executor().needs_clock();
        self.note_agreed(progress.outdated);
        self.unknown = progress.unknown;
    }
}
