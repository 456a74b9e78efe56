//! Optimisation: loads the memory of several writes into the cache together, before they are
//! appended.
//!
//! Read first: `groups/turns/prefetch.rs`. "Optimisations" in the benchmarks of hosts has the gain.
//!
//! Invariant: it changes nothing.

use crate::wal::disk::Disk;

use super::tasks::QueuedTask;
use super::{SharedTask, SharedWal};

/// The number of tasks whose memory is loaded together.
pub(super) const PREFETCHED_TASKS: usize = 16;

impl<D: Disk> SharedWal<D> {
    /// Loads the stores and the first entries of the next [`PREFETCHED_TASKS`] tasks.
    ///
    /// The second step follows pointers that the first has loaded. Each step runs for all tasks, so
    /// that the processor waits for their cache lines at the same time.
    pub(super) fn prefetch_tasks(&self) {
        let mut writes = [None; PREFETCHED_TASKS];
        // Safe code has no instruction for prefetching, so it reads. The sum has no meaning.
        let mut sum = 0;
        for (write, QueuedTask { id, task }) in writes.iter_mut().zip(&self.tasks) {
            if let SharedTask::Persist(persist) = task
                && let Some(entry) = persist.entries.first()
                && let Some(store) = self.stores.get(id.group)
            {
                sum ^= store.slot ^ store.identity.group.0 ^ entry.id.index.0;
                sum ^= store.terms.base().index.0 ^ store.terms.last().index.0;
                *write = Some((store, entry));
            }
        }
        for (store, entry) in writes.iter().flatten() {
            sum ^= store.places.prefetch() ^ entry.prefetch_command();
        }
        core::hint::black_box(sum);
    }
}
