//! Plans with the options of the user's program, in place of drawn ones.
//!
//! Invariant: the faults stay within the assumptions of those options.

use raft_core::{Options, Span};

use super::fault::{CLOCK_DRIFT_PER_MILLE, FaultKind};
use super::{MILLI, Plan, SECOND};
use crate::world::WAL_OPTIONS;

/// The shortest election timeout. Some times of the simulated disks are fixed, and have to be small beside it.
const TIMEOUT_MIN: Span = Span::from_millis(20);
/// The shortest drawn election timeout, which all drawn networks suit.
const DRAWN_TIMEOUT_MIN: u64 = 150 * MILLI;
/// The longest timeout for a request, a stalled disk or a round of catching up, in election timeouts.
const WAITED_TIMEOUTS_MAX: u64 = 1_000;
/// The duration of the longest drawn fault.
const DRAWN_FAULT_MAX: u64 = 10 * SECOND;

/// Checks that options can be simulated.
#[track_caller]
pub(crate) fn assert_usable(options: &Options) {
    if let Err(error) = options.validate() {
        panic!("{error}");
    }
    let found = options.election_timeout.0;
    assert!(
        found >= TIMEOUT_MIN.0,
        "expected an `election_timeout` of at least {} ns, found {found}",
        TIMEOUT_MIN.0
    );
}

impl Plan {
    pub(in crate::simulation) fn use_options(&mut self, mut options: Options) {
        let drawn = self.options;
        // No run writes enough for a snapshot with the distances of production.
        if drawn.snapshot_log_bytes < Options::default().snapshot_log_bytes {
            options.snapshot_log_bytes = options.snapshot_log_bytes.min(drawn.snapshot_log_bytes);
            options.compact_keep_bytes = options.compact_keep_bytes.min(drawn.compact_keep_bytes);
            options.compact_wait_bytes_max =
                (options.compact_wait_bytes_max).min(drawn.compact_wait_bytes_max);
        } else {
            // A log that is never compacted would have thousands of small segments in a long run.
            self.wal_options.segment_bytes = WAL_OPTIONS.segment_bytes;
        }
        // Runs wait for these timeouts, which a program may have turned off.
        let longest = options.election_timeout.times(WAITED_TIMEOUTS_MAX);
        options.request_timeout = options.request_timeout.min(longest);
        options.disk_stall_timeout = options.disk_stall_timeout.min(longest);
        options.catch_up_timeout = options.catch_up_timeout.min(longest);
        self.options = options;
        self.keep_clocks_for_leases();
        self.scale_network();
        self.scale_faults();
    }

    /// Removes the faults of clocks that leases do not tolerate.
    pub(in crate::simulation) fn keep_clocks_for_leases(&mut self) {
        if self.options.lease_promise == Span(0) {
            return;
        }
        let tolerates_rates = self.options.clock_drift_per_mille >= CLOCK_DRIFT_PER_MILLE;
        self.faults.retain(|fault| {
            let changes_rate = matches!(fault.kind, FaultKind::ClockRate { .. });
            let jumps = matches!(fault.kind, FaultKind::ClockJump { .. });
            !jumps && (tolerates_rates || !changes_rate)
        });
    }

    /// Makes the network and the disks fast enough for a short election timeout.
    fn scale_network(&mut self) {
        let timeout = self.options.election_timeout.0.min(DRAWN_TIMEOUT_MIN);
        let network = &mut self.network;
        for time in [
            &mut network.delay_min,
            &mut network.delay_max,
            &mut network.sync_max,
            &mut network.batch_max,
            &mut network.nanos_per_byte,
        ] {
            *time = *time * timeout / DRAWN_TIMEOUT_MIN;
        }
    }

    /// Lets the longest faults outlast the timeouts, as far as the run has time for them.
    fn scale_faults(&mut self) {
        let options = &self.options;
        let longest = (options.election_timeout.times(10)).max(options.request_timeout.times(2));
        let factor = longest.min(self.time).0.div_ceil(DRAWN_FAULT_MAX).max(1);
        for fault in &mut self.faults {
            fault.lasts = fault.lasts.times(factor);
        }
    }
}
