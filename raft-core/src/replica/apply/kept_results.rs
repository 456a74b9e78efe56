//! Results for the driver that stay with the replica while a task has the executor.
//!
//! A host takes the next task before its driver can poll, so the executor of a busy group is never
//! at hand.
//!
//! Invariant: a result here is older than one of the same kind in the executor.

use alloc::boxed::Box;

use crate::replica::{MachineCall, MachineFailure, Replica, StateMachine};

use super::export::Frozen;

/// The results that the driver had not taken when the latest task began.
#[derive(Debug)]
pub(crate) struct KeptResults<S: StateMachine> {
    pub(super) exported: Option<Box<Frozen<S>>>,
    pub(super) image_panic: Option<Box<MachineFailure>>,
    pub(super) overdue_calls: Option<u64>,
    pub(crate) longest_call: Option<MachineCall>,
}

impl<S: StateMachine> Replica<S> {
    /// Moves the results out of the executor, before a task takes it.
    #[inline]
    pub(crate) fn keep_results(&mut self) {
        let executor = self.executor();
        // `clock` and `uses_clock` are in the cache already, unlike the results behind them.
        if executor.exported.is_some()
            || executor.failures.image.is_some()
            || executor.stopwatch.clock.is_some()
            || (self.uses_clock && executor.elapsed.is_stuck())
        {
            self.move_results();
        }
    }

    #[cold]
    fn move_results(&mut self) {
        let results = KeptResults {
            exported: self.take_exported(),
            image_panic: self.take_image_panic(),
            overdue_calls: self.take_overdue_calls(),
            longest_call: self.take_longest_call(),
        };
        match &mut self.kept_results {
            Some(kept) => **kept = results,
            None => self.kept_results = Some(Box::new(results)),
        }
    }

    /// Takes one of the kept results.
    pub(super) fn take_kept<T>(
        &mut self,
        field: impl FnOnce(&mut KeptResults<S>) -> &mut Option<T>,
    ) -> Option<T> {
        field(self.kept_results.as_mut()?).take()
    }
}
