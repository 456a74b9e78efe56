//! Limits on the number of elections that a host runs at once.
//!
//! Read first: `window.rs`.

pub(super) mod admission;
mod window;
