//! The size of the state in a run, as the time that work on it takes.

use raft_core::Span;

use super::{Plan, STATE_SIZE};
use crate::draw::Draw;
use crate::world::StateCosts;

impl Plan {
    /// Returns the costs of the state while the faults last, if it is large in this run.
    pub(in crate::simulation) fn state_costs(&self) -> Option<StateCosts> {
        let mut draw = Draw::new(self.seed, STATE_SIZE);
        if !self.profile.is_swarm() || !draw.percent(20) {
            return None;
        }
        let election = self.options.election_timeout.0;
        let mut timeouts = |values: &[u64]| Span(election * draw.pick(values));
        Some(StateCosts {
            take: timeouts(&[0, 3, 20]),
            restore: timeouts(&[3, 10, 40]),
            replay: timeouts(&[0, 3, 30]),
            send: Span(timeouts(&[0, 0, 1]).0 / 4),
            failing_percent: draw.pick(&[0, 0, 30, 70]),
        })
    }

    /// Returns the multiple of the latest snapshot to which logs may grow. Runs with long transfers
    /// rely on a log that is compacted all the time.
    pub(in crate::simulation) fn snapshot_distance_factor(&self) -> u32 {
        let grows = self.state_costs().is_some() && !self.has_long_transfers();
        2 * u32::from(grows)
    }

    /// Returns the longest duration of any call of a state machine.
    pub(in crate::simulation) fn longest_call(&self) -> Span {
        let replay = self.state_costs().unwrap_or_default().replay;
        Span(self.slow_calls().0 + replay.0)
    }
}
