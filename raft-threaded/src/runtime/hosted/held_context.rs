//! The host's own reference to the image context of a replica.
//!
//! A context may own a database, so its drop runs the program's code. The references in a replica
//! and in its snapshot store end on the driving thread.
//!
//! Invariant: a [`HeldContext`] outlives those references.

use raft_core::replica::ImageContext;

use crate::runtime::group::requests::discard;

/// A reference to a context. Its drop catches a panic.
#[derive(Clone, Default)]
pub(super) struct HeldContext(Option<ImageContext>);

impl HeldContext {
    pub(super) const fn new(context: ImageContext) -> Self {
        Self(Some(context))
    }

    pub(super) fn get(&self) -> Option<ImageContext> {
        self.0.clone()
    }
}

impl Drop for HeldContext {
    fn drop(&mut self) {
        discard(self.0.take());
    }
}
