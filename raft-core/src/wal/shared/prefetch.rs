//! Optimisation: loads the memory of several writes into the cache together, before they are
//! appended.
//!
//! Read first: `groups/turns/prefetch.rs`. "Optimisations" in the benchmarks of hosts has the gain.
//!
//! Invariant: it changes nothing.

use crate::entry::Entry;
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
        let writes = self.tasks.iter().take(PREFETCHED_TASKS);
        let writes = writes.filter_map(|QueuedTask { id, task }| {
            let SharedTask::Persist(persist) = task else {
                return None;
            };
            Some((self.stores.get(id.group)?, persist))
        });

        // Safe code has no instruction for prefetching, so it reads. The sum has no meaning.
        let mut sum = 0;
        for (store, persist) in writes.clone() {
            sum ^= store.slot ^ store.terms.base().index.0 ^ store.identity.group.0;
            sum ^= store.terms.last().index.0;
            sum ^= persist.entries.first().map_or(0, |entry| entry.id.index.0);
        }
        for (store, persist) in writes {
            sum ^= store.places.prefetch();
            sum ^= persist.entries.first().map_or(0, Entry::prefetch_command);
        }
        core::hint::black_box(sum);
    }
}
