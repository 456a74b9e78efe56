//! The distance between two snapshots: how much log is applied before the next one is taken.
//!
//! A snapshot writes the whole state. At a fixed distance, loading a state therefore takes
//! quadratic work. A distance in proportion to the state makes it linear (dissertation §5.1.2).
//!
//! Invariant: the distance is never below `Options::snapshot_log_bytes`, and exceeds it only with
//! space that nothing else is known to need.

use crate::replica::{Replica, StateMachine};

/// The free space that a longer log has to leave, as a multiple of the largest size that the next
/// snapshot can have. That snapshot takes one part. While it is written, the log accepts commands
/// only if another one would fit. The third part is for those commands.
const NEXT_SNAPSHOTS_FREE: u64 = 3;

/// The space that longer logs may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Headroom {
    /// The free space on the disk of the log and the snapshots.
    pub(crate) disk_bytes: u64,
    /// The most bytes for a single replica in a shared log.
    pub(crate) log_bytes: u64,
}

impl Headroom {
    pub(crate) const UNLIMITED: Self = Self {
        disk_bytes: u64::MAX,
        log_bytes: u64::MAX,
    };
}

/// The settings of a replica whose distance may grow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scaling {
    factor: u32,
    headroom: Headroom,
}

impl Default for Scaling {
    fn default() -> Self {
        Self {
            factor: 0,
            headroom: Headroom::UNLIMITED,
        }
    }
}

impl Scaling {
    /// Returns the distance after a snapshot of this size. `least` is the one in the options.
    fn distance(&self, snapshot_bytes: u64, least: u64) -> u64 {
        let wanted = snapshot_bytes.saturating_mul(self.factor.into());
        // The next snapshot may be larger by the whole log. `least` is a margin for the entries
        // since the space was measured.
        let next_bytes_max = self.headroom.disk_bytes / NEXT_SNAPSHOTS_FREE;
        let affordable = next_bytes_max.saturating_sub(snapshot_bytes.saturating_add(least));
        least.max(wanted.min(affordable).min(self.headroom.log_bytes))
    }
}

impl<S: StateMachine> Replica<S> {
    /// Lets the log grow to `factor` times the size of the latest snapshot.
    pub(crate) fn scale_snapshot_distance(&mut self, factor: u32) {
        self.snapshots.scaling.get_or_insert_default().factor = factor;
        // After a start, the size of the snapshot is not known yet.
        if let Some(id) = self.node.snapshots().durable().filter(|_| factor > 0) {
            self.ask_for_size(id);
        }
    }

    pub(crate) fn set_free_disk_bytes(&mut self, bytes: u64) {
        let scaling = self.snapshots.scaling.get_or_insert_default();
        scaling.headroom.disk_bytes = bytes;
    }

    /// Takes the space on a host. Returns whether a snapshot is due with it.
    pub(crate) fn set_headroom(&mut self, headroom: Headroom) -> bool {
        let Some(scaling) = &mut self.snapshots.scaling else {
            return false;
        };
        scaling.headroom = headroom;
        self.snapshots.bytes >= self.snapshot_distance()
    }

    /// Returns the bytes of applied entries after which the next snapshot is due.
    #[inline]
    pub(in crate::replica) fn snapshot_distance(&self) -> u64 {
        let least = self.options.snapshot_log_bytes;
        match &self.snapshots.scaling {
            // Most calls end here, before they read the rarely used settings.
            Some(scaling) if self.snapshots.bytes >= least => {
                scaling.distance(self.node.snapshots().file_bytes(), least)
            }
            Some(_) | None => least,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_distance_follows_the_snapshot_as_far_as_there_is_space() {
        const ANY: u64 = u64::MAX;
        for (factor, snapshot_bytes, disk_bytes, log_bytes, expected) in [
            (0, 1_000, ANY, ANY, 64),
            (2, 10, ANY, ANY, 64),
            (2, 1_000, ANY, ANY, 2_000),
            (2, 1_000, 9_192, ANY, 2_000),
            (2, 1_000, 6_192, ANY, 1_000),
            (2, 1_000, 3_000, ANY, 64),
            (2, 1_000, ANY, 500, 500),
            (2, 1_000, ANY, 0, 64),
            (u32::MAX, ANY, ANY, ANY, 64),
        ] {
            let headroom = Headroom {
                disk_bytes,
                log_bytes,
            };
            let scaling = Scaling { factor, headroom };
            assert_eq!(
                scaling.distance(snapshot_bytes, 64),
                expected,
                "{scaling:?}"
            );
        }
    }
}
