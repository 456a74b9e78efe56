//! Frees large states on a thread of their own, because all requests would wait for that.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The states that are being freed. They take the memory of the whole process, whichever store had
/// them.
static IN_PROGRESS: AtomicUsize = AtomicUsize::new(0);

/// Counts one of them until it is dropped.
struct Counted;

impl Drop for Counted {
    fn drop(&mut self) {
        IN_PROGRESS.fetch_sub(1, Ordering::SeqCst);
    }
}

pub(super) fn free_in_background(state: impl Send + 'static) {
    IN_PROGRESS.fetch_add(1, Ordering::SeqCst);
    // The fields of a tuple are dropped in order.
    let counted = (state, Counted);
    // If no thread can be started, the closure is dropped here, and the state with it.
    let thread = std::thread::Builder::new().name("raft-kv-free".to_string());
    drop(thread.spawn(move || drop(counted)));
}

/// Returns whether the process still holds memory that it is about to free.
pub(crate) fn is_freeing() -> bool {
    IN_PROGRESS.load(Ordering::SeqCst) > 0
}
