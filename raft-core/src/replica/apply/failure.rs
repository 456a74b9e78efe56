//! The consequences of a panic in the program's code, or of an error that the state machine reports.
//!
//! Invariant: a state machine that has failed gets no further batch, query or call of `settle`, and no reply or image
//! that it has computed since leaves the replica.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::executor::Executor;
use crate::collections::IdMap;
use crate::event::Input;
use crate::primitives::{Index, RequestId};
use crate::replica::machine::panics::{MachineFailure, contain, named};
use crate::replica::{Output, Replica, RequestError, StateMachine};

/// Failures that the driver has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// Whether panics are caught.
    pub(crate) contains: bool,
    /// The failure after which the state cannot be trusted.
    pub(crate) fatal: Option<Box<MachineFailure>>,
    pub(crate) image: Option<Box<MachineFailure>>,
    pub(crate) requests: IdMap<RequestId, Box<MachineFailure>>,
}

impl Failures {
    /// Keeps the panic that fails a request, and returns the error for it.
    #[cold]
    pub(crate) fn of(&mut self, request: RequestId, failure: Box<MachineFailure>) -> RequestError {
        self.requests.insert(request, failure);
        RequestError::Panicked
    }
}

impl<S: StateMachine> Executor<S> {
    /// Runs calls that may change the state, unless it has failed. A panic is fatal.
    #[inline]
    pub(super) fn change(&mut self, calls: impl FnOnce(&mut Self)) {
        if self.failures.fatal.is_none()
            && let Err(failure) = contain(self.failures.contains, || calls(self))
        {
            self.failures.fatal.get_or_insert(failure);
        }
    }

    /// Asks the state machine for an error after calls of `method`. Returns whether the state can still be trusted.
    #[inline]
    pub(crate) fn is_sound_after(&mut self, method: &'static str) -> bool {
        self.change(|this| {
            let entry = Some(this.applied).filter(|index| *index > Index(0));
            let ask = || this.machine.fatal_error();
            if let Some(message) = named("StateMachine::fatal_error", entry, ask) {
                this.failures.fatal = Some(Box::new(MachineFailure {
                    method,
                    entry,
                    message,
                    panicked: false,
                }));
            }
        });
        self.failures.fatal.is_none()
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns the failure of the state machine for which the node has halted, with
    /// [`HaltReason::StorageFailed`](crate::HaltReason::StorageFailed).
    #[must_use]
    pub fn machine_failure(&self) -> Option<&MachineFailure> {
        self.failures.fatal.as_deref()
    }

    /// Returns a request that has failed with [`RequestError::Panicked`], and the cause.
    pub(crate) fn take_request_panic(&mut self) -> Option<(RequestId, Box<MachineFailure>)> {
        let own = self.failures.requests.pop_first();
        own.or_else(|| self.executor.as_mut()?.failures.requests.pop_first())
    }

    /// Returns whether the state machine has failed, even if the node has not halted for it yet.
    pub(crate) fn has_failed(&self) -> bool {
        let executor = self.executor.as_ref();
        self.failures.fatal.is_some()
            || executor.is_some_and(|executor| executor.failures.fatal.is_some())
    }

    /// Halts the node if the state machine has failed since the last call, and returns whether it has.
    #[inline(always)]
    pub(crate) fn halt_if_failed(&mut self) -> bool {
        let fatal = self
            .executor
            .as_ref()
            .map(|executor| &executor.failures.fatal);
        let Some(fatal @ Some(_)) = fatal.filter(|_| self.failures.fatal.is_none()) else {
            return false;
        };
        self.failures.fatal.clone_from(fatal);
        self.expect_rare_work();
        self.tell(Input::StorageFailed);
        true
    }

    /// Ends a drain, whose outputs begin at `first`. The time of a failure within a batch is not known, so all replies
    /// are withheld.
    #[inline]
    pub(crate) fn withhold_if_failed(&mut self, outputs: &mut Vec<Output<S>>, first: usize) {
        if self.halt_if_failed() {
            self.drain_without_calls(outputs);
        }
        if self.failures.fatal.is_some() {
            withhold(&mut outputs[first..], Result::is_ok);
        }
    }
}

/// Replaces the results that must not leave the replica by an unknown outcome.
pub(crate) fn withhold<S: StateMachine>(
    outputs: &mut [Output<S>],
    is_tainted: fn(&Result<S::Reply, RequestError>) -> bool,
) {
    for output in outputs {
        if let Output::Reply { result, .. } = output
            && is_tainted(result)
        {
            *result = Err(RequestError::Unknown);
        }
    }
}
