//! The space that each replica takes in a shared log, and when a host should warn of a lack of space.
//!
//! A store *retains* the entries that it has not compacted. All stores have one limit for those, of which `unretained` is left.
//!
//! Invariant: a warning is due before commands are refused, but only after replicas were asked to make room.

use crate::primitives::ReplicaId;
use crate::wal::disk::Disk;

use super::{SharedWal, SharedWalOptions};

/// The free space that the next segment for commands needs, in segments: itself, and two that it has to leave for cleaning.
const SEGMENTS_NEEDED: u64 = 3;
/// The warning of a full disk comes this part of the host's space early, which gives the operator time to react.
const MARGIN_DIVISOR: u64 = 5;

impl<D: Disk> SharedWal<D> {
    /// Returns each store with the size of the records that it retains, in the order of their groups. The sizes change only
    /// together with the size of the log.
    pub fn store_sizes(&self) -> impl Iterator<Item = (ReplicaId, u64)> {
        let stores = self.stores.values();
        stores.map(|store| (store.id(self.head.boot), store.places.bytes))
    }

    /// Returns how much one store may retain before it should take a snapshot of its own accord,
    /// for [`Groups::set_headroom`](crate::groups::Groups::set_headroom). It is what the stores
    /// lack of half their limit, so the log does not have to ask them for room.
    pub fn headroom_bytes(&self) -> u64 {
        self.unretained().saturating_sub(self.files.retained) / 2
    }

    /// Returns whether the stores come close to the limit that follows from
    /// [`log_bytes_max`](SharedWalOptions::log_bytes_max), although they were asked to compact. It looks at all stores, so
    /// call it at intervals.
    pub fn is_almost_full(&self) -> bool {
        let largest = self.store_sizes().map(|(_, bytes)| bytes).max();
        is_near_limit(largest.unwrap_or(0), self.files.retained, self.unretained())
    }
}

impl SharedWalOptions {
    /// Returns whether a host should warn that its disk fills up. Its own files take `used_bytes`, and its next snapshots
    /// need `snapshot_bytes`: as much as the largest one, and as all retained entries.
    #[must_use]
    pub const fn is_disk_almost_full(
        &self,
        free_bytes: u64,
        used_bytes: u64,
        snapshot_bytes: u64,
    ) -> bool {
        free_bytes < self.needed_bytes(free_bytes, used_bytes, snapshot_bytes)
    }

    /// Returns how much of the free space may still be used before
    /// [`SharedWalOptions::is_disk_almost_full`], with the same arguments.
    #[must_use]
    pub const fn disk_headroom_bytes(
        &self,
        free_bytes: u64,
        used_bytes: u64,
        snapshot_bytes: u64,
    ) -> u64 {
        free_bytes.saturating_sub(self.needed_bytes(free_bytes, used_bytes, snapshot_bytes))
    }

    const fn needed_bytes(&self, free_bytes: u64, used_bytes: u64, snapshot_bytes: u64) -> u64 {
        // A snapshot is written beside its predecessor, so all of it needs free space.
        let segments = self.segment_bytes.saturating_mul(SEGMENTS_NEEDED);
        let needed = snapshot_bytes.saturating_add(segments);
        // The margin follows the space that the host can use, because a large disk may be mostly that of others.
        let margin = free_bytes.saturating_add(used_bytes) / MARGIN_DIVISOR;
        needed.saturating_add(margin)
    }
}

/// Returns whether commands will soon be refused, given the bytes of the largest store, those of all stores, and those that all
/// together may still add.
const fn is_near_limit(largest: u64, retained: u64, unretained: u64) -> bool {
    // A store is asked to compact above half of the unretained bytes, and its commands are refused above all of them.
    // Three fifths lie in between: alone in the log, a store is at three quarters of its limit there.
    let has_large_store = 5 * largest > 3 * unretained;
    // Many small stores are asked at three quarters of their common limit. This is four fifths.
    let is_crowded = retained > 4 * unretained;
    has_large_store || is_crowded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_comes_between_the_request_to_compact_and_the_refusal() {
        const LIMIT: u64 = 1_000_000;
        let warns = |count, bytes| is_near_limit(bytes, count * bytes, LIMIT - count * bytes);
        for count in 1..=200 {
            let asked_above = (LIMIT / (count + 2)).min(LIMIT * 3 / 4 / count);
            assert!(!warns(count, asked_above), "{count} equal stores");
            let refused_above = LIMIT / (count + 1);
            assert!(
                warns(count, refused_above * 92 / 100),
                "{count} equal stores"
            );
        }
        assert!(warns(1, LIMIT / 2 * 76 / 100));
        assert!(warns(200, LIMIT / 200 * 81 / 100));
        assert!(!warns(0, 0));
    }

    #[test]
    fn a_disk_is_almost_full_a_fifth_before_the_next_files_do_not_fit() {
        let options = SharedWalOptions {
            segment_bytes: 10,
            ..SharedWalOptions::default()
        };
        assert!(!options.is_disk_almost_full(230, 770, 0));
        assert!(options.is_disk_almost_full(229, 771, 0));
        assert!(!options.is_disk_almost_full(330, 670, 100));
        assert!(options.is_disk_almost_full(329, 671, 100));
        assert!(!options.is_disk_almost_full(u64::MAX, u64::MAX, 0));
        assert_eq!(options.disk_headroom_bytes(400, 600, 100), 70);
        assert_eq!(options.disk_headroom_bytes(329, 671, 100), 0);
    }
}
