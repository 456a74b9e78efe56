//! Keeps the tests that saturate the processor from running beside those of hosts.
//!
//! Hosts cannot keep their leaders if a turn takes longer than the election timeout. That happens to a debug build with a hundred
//! busy groups once it gets a few percent of a core.

use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

static PROCESSOR: RwLock<()> = RwLock::new(());

/// Waits until no test has reserved the processor.
pub(crate) fn share() -> RwLockReadGuard<'static, ()> {
    PROCESSOR.read().unwrap_or_else(PoisonError::into_inner)
}

/// Waits until no other heavy test runs.
pub(crate) fn reserve() -> RwLockWriteGuard<'static, ()> {
    PROCESSOR.write().unwrap_or_else(PoisonError::into_inner)
}
