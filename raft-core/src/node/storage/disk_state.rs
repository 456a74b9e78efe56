//! The health of a node's own disk: whether it is full, stalls, or lags behind the log.
//!
//! Invariant: a write that waits for space is no stall, and each stall raises one alert.

use serde::{Deserialize, Serialize};

use crate::log::Log;
use crate::message::DiskHealth;
use crate::node::storage::pending_writes::Persistence;
use crate::options::Options;
use crate::primitives::Time;

#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct DiskState {
    is_full: bool,
    is_stall_reported: bool,
    /// Whether the host refuses further entries of this node.
    is_throttled: bool,
}

impl DiskState {
    #[inline]
    pub(in crate::node) const fn is_full(self) -> bool {
        self.is_full
    }

    /// Returns whether the disk is full, or has stalled and not recovered.
    #[inline]
    pub(in crate::node) const fn has_known_trouble(self) -> bool {
        self.is_full || self.is_stall_reported
    }

    /// Returns whether further entries are refused, because too many wait for the disk.
    #[inline]
    pub(in crate::node) const fn has_backlog(self, log: &Log, options: &Options) -> bool {
        self.is_throttled || log.undurable_bytes() >= options.undurable_bytes_max
    }

    pub(in crate::node) const fn set_throttled(&mut self, is_throttled: bool) {
        self.is_throttled = is_throttled;
    }

    pub(super) const fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }

    /// Returns the health. A disk stalls once a write has been pending for `disk_stall_timeout`.
    #[inline]
    pub(super) fn health(self, writes: &Persistence, now: Time, options: &Options) -> DiskHealth {
        if self.is_full {
            DiskHealth::Full
        } else if writes
            .waits_since()
            .is_some_and(|since| since + options.disk_stall_timeout <= now)
        {
            DiskHealth::Stalled
        } else {
            DiskHealth::Healthy
        }
    }

    /// Returns when the pending write will count as stalled; `None` once that was reported.
    #[inline]
    pub(in crate::node) fn stall_deadline(
        self,
        writes: &Persistence,
        options: &Options,
    ) -> Option<Time> {
        let since = writes.waits_since()?;
        (!self.has_known_trouble()).then(|| since + options.disk_stall_timeout)
    }

    /// Returns whether a stall has to be reported now, and counts it as reported.
    pub(in crate::node) fn take_stall_alert(&mut self, health: DiskHealth) -> bool {
        health == DiskHealth::Stalled && !core::mem::replace(&mut self.is_stall_reported, true)
    }

    /// Records a completed write, which may end the stall.
    #[inline]
    pub(super) fn note_completion(&mut self, writes: &Persistence, now: Time, options: &Options) {
        if self.is_stall_reported {
            self.is_stall_reported = self.health(writes, now, options) == DiskHealth::Stalled;
        }
    }
}
