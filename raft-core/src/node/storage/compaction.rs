//! The decision how much of the log to compact (§7).
//!
//! Invariant: only entries that a durable snapshot contains are compacted. A slow or absent peer
//! delays that by at most `Options::compact_wait_bytes_max`, or by the size of a snapshot if that
//! is larger.

use serde::{Deserialize, Serialize};

use crate::entry::OVERHEAD_BYTES;
use crate::log::Log;
use crate::message::DiskHealth;
use crate::node::peers::{LeaderView, ProgressState};
use crate::options::Options;
use crate::primitives::Index;

/// Election timeouts of silence after which compaction does not wait for a peer.
const SILENT_TIMEOUTS: u64 = 4;

/// Step size of compaction while peers still need some of the entries.
const STEP_BYTES: u64 = 1 << 20;

/// Approximate size of an entry on the disk without its payload.
const RECORD_BYTES: u64 = 16;

/// The facts from the past that decide how many entries the log keeps.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Compaction {
    /// Size of the last snapshot file that was taken or transferred.
    snapshot_bytes: u64,
    /// The last applied entry when the disk had no space for more of the log. Until the log is
    /// compacted up to there, it keeps no entries for peers that may return.
    scarce_since: Option<Index>,
    /// Whether the log has asked for space again since then. Slow peers are then left behind.
    is_urgent: bool,
}

impl Compaction {
    pub(super) const NEW: Self = Self {
        snapshot_bytes: 0,
        scarce_since: None,
        is_urgent: false,
    };

    pub(super) const fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes
    }

    pub(in crate::node) const fn set_snapshot_bytes(&mut self, bytes: u64) {
        self.snapshot_bytes = bytes;
    }

    /// Records that the disk has no space for more of the log.
    pub(super) const fn note_scarcity(&mut self, applied: Index) {
        self.is_urgent = self.scarce_since.replace(applied).is_some();
    }

    pub(super) fn note_compacted(&mut self, base: Index) {
        self.scarce_since.take_if(|since| *since <= base);
    }

    /// Returns the last entry to compact now, if there is any. The entries up to `end` are applied
    /// and in a durable snapshot.
    pub(super) fn next_base(
        &self,
        log: &Log,
        end: Index,
        options: &Options,
        leader: Option<LeaderView<'_>>,
    ) -> Option<Index> {
        let is_scarce = self.scarce_since.is_some();
        let usual = options.compact_keep_bytes;
        let keep = if is_scarce { 0 } else { usual };
        let sizes = log.sizes();
        let base = log.base().index;
        let goal = sizes.behind(end, keep);
        // No limit below exceeds this one, so most drains end here.
        if goal <= base {
            return None;
        }
        let wait = if is_scarce {
            usual
        } else {
            let wait = options.compact_wait_bytes_max;
            wait.max(self.bytes_like_a_snapshot(log, base, end))
        };
        let forced = sizes.behind(end, wait);
        let spared = leader
            .and_then(|view| not_needed_by_peers(view, is_scarce && self.is_urgent))
            .map_or(goal, |free| goal.min(free));
        let to = spared.max(forced);
        let worth = to == goal || to == forced || sizes.between(base, to) >= STEP_BYTES;
        (to > base && worth).then_some(to)
    }

    /// Returns how many bytes of entries, as quotas count them, take as much disk space as a
    /// snapshot. A follower that fetches a snapshot faster than the cluster writes as much can
    /// continue from the log, so one snapshot is enough.
    pub(in crate::node) fn bytes_like_a_snapshot(&self, log: &Log, from: Index, to: Index) -> u64 {
        let entries = to.0 - from.0;
        let overhead = entries * OVERHEAD_BYTES;
        // The sizes of a short log are unknown, so count at least the overhead.
        let counted = log.sizes().between(from, to).max(overhead);
        let payload = counted - overhead;
        let on_disk = u128::from(payload + entries * RECORD_BYTES).max(1);
        let wanted = u128::from(self.snapshot_bytes) * u128::from(counted) / on_disk;
        u64::try_from(wanted).unwrap_or(u64::MAX)
    }
}

/// Returns the last entry that is not needed by the peers for which compaction waits; `None` if it
/// waits for none.
fn not_needed_by_peers(view: LeaderView<'_>, is_urgent: bool) -> Option<Index> {
    let now = view.now;
    let timeout = view.options.election_timeout.times(SILENT_TIMEOUTS);
    let awaited = view.peers.values().filter(|peer| {
        let is_storing = peer.disk == DiskHealth::Healthy && now - peer.contact(now) <= timeout;
        // It may lack only the last entries of the former leader, and have no space for a snapshot.
        let is_new = peer.awaits(view.noop) && now - view.elected <= timeout;
        is_new || (is_storing && !is_urgent)
    });
    let has = awaited.filter_map(|peer| match peer.state {
        ProgressState::Probe | ProgressState::Paused | ProgressState::Replicate => {
            Some(peer.match_index)
        }
        ProgressState::Snapshot => peer.offer.as_ref().map(|offer| offer.id.index),
    });
    has.min()
}
