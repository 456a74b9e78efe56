//! Synchronization primitives for [`super::inbox`]. `tests/handoff` compiles that module with replacements that
//! explore different interleavings.

pub(super) use std::sync::Arc;
pub(super) use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

pub(super) use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
pub(super) use crossbeam_utils::Backoff;
pub(super) use mio::{Registry, Token, Waker};
