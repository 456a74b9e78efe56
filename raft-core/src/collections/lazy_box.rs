//! A box for rarely used state, which takes no memory until the first change.
//!
//! Invariant: reading never allocates.

use alloc::boxed::Box;
use core::ops::Deref;

use serde::{Deserialize, Serialize};

/// State that has a constant initial value.
pub(crate) trait Initial: Clone + 'static {
    const INITIAL: &'static Self;
}

/// A value on the heap. Without its box, it reads as the initial value.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct LazyBox<T>(Option<Box<T>>);

impl<T> Default for LazyBox<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Initial> Deref for LazyBox<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.existing().unwrap_or(T::INITIAL)
    }
}

impl<T> LazyBox<T> {
    pub(crate) const fn new() -> Self {
        Self(None)
    }

    /// Returns the value if it has its box.
    #[inline]
    pub(crate) fn existing(&self) -> Option<&T> {
        self.0.as_deref()
    }

    /// Returns the value if it has its box, for a change that would not affect the initial value.
    #[inline]
    pub(crate) fn existing_mut(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    /// Frees the box if the value has no effect any more.
    pub(crate) fn free_if(&mut self, is_unused: impl FnOnce(&mut T) -> bool) {
        self.0.take_if(|value| is_unused(value));
    }
}

impl<T: Initial> LazyBox<T> {
    /// Returns the value for a change, which allocates its box.
    #[inline]
    pub(crate) fn make_mut(&mut self) -> &mut T {
        self.0.get_or_insert_with(allocate)
    }

    /// Returns the value for a change. Only a change that `affects_initial` allocates the box.
    #[inline]
    pub(crate) fn make_mut_if(&mut self, affects_initial: bool) -> Option<&mut T> {
        if affects_initial {
            Some(self.make_mut())
        } else {
            self.existing_mut()
        }
    }
}

#[cold]
fn allocate<T: Initial>() -> Box<T> {
    Box::new(T::INITIAL.clone())
}
