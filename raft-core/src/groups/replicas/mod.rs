//! The replicas of a host: their table, stores, membership changes and shares of its resources.
//!
//! Read first: `slot.rs`.

pub(super) mod budget;
pub(super) mod event_budget;
pub(super) mod mailbox;
pub(super) mod membership;
pub(super) mod permits;
pub(super) mod slot;
pub(super) mod stores;
