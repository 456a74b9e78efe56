//! Commands that a single node computes, on an overlay of the store.

pub(crate) mod commands;
pub(crate) mod decimal;
pub(crate) mod overlay;
