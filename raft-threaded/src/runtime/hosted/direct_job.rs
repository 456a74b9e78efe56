//! The tasks of a few replicas, which the driving thread runs one after another.
//!
//! Invariant: a call that does not return holds only its own state machine. The tasks behind it and the results before it stay
//! within reach of the thread that takes over.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use raft_core::groups::ReplicaId;
use raft_core::replica::{Done, StateMachine, Task};
use raft_core::{Span, Time};

use crate::base::clock;
use crate::base::mutex::lock;
use crate::runtime::group::SendMachine;
use crate::runtime::group::requests::discard;
use crate::runtime::main_loop::io::AnyJob;

/// The time after which a job begins no further call.
const DURATION_MAX: Span = Span::from_millis(1);

/// Clones share the tasks.
pub(super) struct DirectJob<S: StateMachine>(Arc<Mutex<Tasks<S>>>);

pub(super) struct Tasks<S: StateMachine> {
    pub(super) waiting: VecDeque<(ReplicaId, Task<S>)>,
    /// The replica whose state machine is being called, and since when.
    pub(super) running: Option<(ReplicaId, Time)>,
    pub(super) finished: Vec<Finished<S>>,
}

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
    pub(super) fn tasks(&self) -> MutexGuard<'_, Tasks<S>> {
        lock(&self.0)
    }
}

impl<S: SendMachine> AnyJob for DirectJob<S> {
    fn run(&mut self) {
        let mut now = clock::now();
        let end = now + DURATION_MAX;
        let mut tasks = self.tasks();
        while now < end
            && let Some((id, task)) = tasks.waiting.pop_front()
        {
            let begun = now;
            tasks.running = Some((id, begun));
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
        self.waiting.drain(..).for_each(discard);
        self.finished.drain(..).for_each(discard);
    }
}
