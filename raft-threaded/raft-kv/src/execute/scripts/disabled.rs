//! Replaces the worker without the feature `scripts`. The table then has no command that uses a script.

#![expect(
    clippy::needless_pass_by_ref_mut,
    reason = "the methods have the signatures of the real ones"
)]

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use raft_core::Time;

use super::{Call, Scripts, TimeLimits};
use crate::compute::overlay::{Overlay, Stop};
use crate::parse::{Routine, Script};
use crate::resp::Reply;

#[derive(Debug)]
pub(super) struct Supervisor;

impl Supervisor {
    pub(super) fn new(_: Scripts, _: bool, _: Arc<AtomicBool>) -> Self {
        Self
    }

    pub(super) const fn is_ahead(&self) -> bool {
        false
    }

    pub(super) const fn discard_ahead(&mut self, _: TimeLimits) {}

    pub(super) const fn send_ahead(&mut self, _: &[Call], _: TimeLimits, _: Time, _: &Overlay<'_>) {
    }

    pub(super) fn run(
        &mut self,
        _: &Script,
        _: TimeLimits,
        _: &mut Time,
        _: &mut Overlay<'_>,
    ) -> Result<Reply, Stop> {
        unreachable!("no command is parsed as a script")
    }
}

#[derive(Debug, Default)]
pub(crate) struct ScriptCache {}

impl ScriptCache {
    pub(crate) const fn len(&self) -> usize {
        0
    }

    pub(crate) const fn resolve(&mut self, _: &mut Script) -> Option<Reply> {
        None
    }

    pub(crate) const fn note_reply(&mut self, _: &Routine, _: &Reply) {}
}
