//! The tasks of a few replicas, which the driving thread runs one after another.
//!
//! A task is a state machine with its calls that are due. The main loop calls `run` on the driving thread, in the middle of a
//! round. If a call lasts too long, a thread that stands by takes over the main loop, and empties `waiting` and `finished`. The
//! first thread then only completes its call, and sends the job back.
//!
//! Invariant: a call that does not return holds only its own state machine. The tasks behind it and the results before it stay
//! within reach of the thread that takes over.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use raft_core::groups::ReplicaId;
use raft_core::replica::{Done, StateMachine, Task};
use raft_core::{Span, Time};

use crate::mutex::lock;
use crate::os::clock;
use crate::runtime::group::SendMachine;
use crate::runtime::group::requests::discard;
use crate::runtime::main_loop::io::AnyJob;

/// The time after which a job begins no further call, because messages wait meanwhile. The pool gets the remaining tasks.
const DURATION_MAX: Span = Span::from_millis(1);

/// A job of the driving thread. Clones share the tasks: the thread runs one clone, and the host keeps another.
pub(super) struct DirectJob<S: StateMachine>(Arc<Mutex<Tasks<S>>>);

/// The tasks of a job: before, during and after their calls.
pub(super) struct Tasks<S: StateMachine> {
    pub(super) waiting: VecDeque<Waiting<S>>,
    pub(super) running: Option<Running>,
    pub(super) finished: Vec<Finished<S>>,
}

/// The state machine of a replica, with its calls that are due.
pub(super) struct Waiting<S: StateMachine> {
    pub(super) id: ReplicaId,
    pub(super) task: Task<S>,
}

/// The replica whose state machine is being called.
#[derive(Clone, Copy)]
pub(super) struct Running {
    pub(super) id: ReplicaId,
    pub(super) since: Time,
}

/// The state machine of a replica, with the results of its calls.
pub(super) struct Finished<S: StateMachine> {
    pub(super) id: ReplicaId,
    pub(super) done: Done<S>,
    pub(super) took: Span,
}

impl<S: StateMachine> Default for DirectJob<S> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Tasks {
            waiting: VecDeque::new(),
            running: None,
            finished: Vec::new(),
        })))
    }
}

impl<S: StateMachine> Clone for DirectJob<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: StateMachine> DirectJob<S> {
    /// Locks the tasks. The lock is never held during a call of a state machine.
    pub(super) fn tasks(&self) -> MutexGuard<'_, Tasks<S>> {
        lock(&self.0)
    }
}

impl<S: SendMachine> AnyJob for DirectJob<S> {
    /// Runs the waiting tasks in order, and measures each, until none is left or [`DURATION_MAX`] is over.
    fn run(&mut self) {
        let mut now = clock::now();
        let end = now + DURATION_MAX;
        let mut tasks = self.tasks();
        while now < end
            && let Some(Waiting { id, task }) = tasks.waiting.pop_front()
        {
            let begun = now;
            tasks.running = Some(Running { id, since: begun });

            // The call may never return. The thread that takes over then needs the lock, to reach the other tasks.
            drop(tasks);
            let done = task.run();
            now = clock::now();

            tasks = self.tasks();
            tasks.running = None;
            tasks.finished.push(Finished {
                id,
                done,
                took: now - begun,
            });
        }
    }
}

/// Drops the state machines one by one: a second panic while the first unwinds would abort the process.
impl<S: StateMachine> Drop for Tasks<S> {
    fn drop(&mut self) {
        let Self {
            waiting,
            running: _,
            finished,
        } = self;
        waiting.drain(..).for_each(discard);
        finished.drain(..).for_each(discard);
    }
}
