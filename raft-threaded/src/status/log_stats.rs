//! Counters of the log since the start.

use raft_core::Time;
use raft_core::wal::WalStats;
use serde::Serialize;

const BOUNDS: usize = 10;

/// Counters of the log, and the durations of its syncs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogStats {
    pub(crate) wal: WalStats,
    pub(crate) sync_times: SyncTimes,
}

/// A histogram of the durations of log syncs since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SyncTimes {
    /// The number of syncs in each bucket. A bucket contains durations up to its bound in
    /// [`SyncTimes::BOUNDS_MICROS`]; the last one contains all longer ones.
    pub counts: [u64; BOUNDS + 1],
    /// The total duration of all syncs, in microseconds.
    pub micros: u64,
}

impl SyncTimes {
    /// The upper bounds of the buckets, in microseconds.
    pub const BOUNDS_MICROS: [u64; BOUNDS] = [
        100, 250, 500, 1_000, 2_500, 5_000, 10_000, 50_000, 250_000, 1_000_000,
    ];

    pub(crate) fn add(&mut self, from: Time, to: Time) {
        let micros = to.0.saturating_sub(from.0) / 1_000;
        self.micros += micros;
        let place = Self::BOUNDS_MICROS.partition_point(|bound| *bound < micros);
        self.counts[place] += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::SyncTimes;
    use raft_core::Time;

    #[test]
    fn each_sync_is_counted_in_its_histogram_bucket() {
        let mut times = SyncTimes::default();
        for micros in [0, 100, 101, 1_000_000, 1_000_001] {
            times.add(Time(5_000), Time(5_000 + micros * 1_000));
        }
        assert_eq!(times.counts, [2, 1, 0, 0, 0, 0, 0, 0, 0, 1, 1]);
        assert_eq!(times.micros, 2_000_202);
    }
}
