//! The time that work on a large state takes, and its late failures.
//!
//! Simulated states have a few bytes, so their size is only a cost: work that takes many election
//! timeouts, while the node goes on.
//!
//! Invariant: without costs, nothing is drawn here.

use raft_core::replica::SnapshotJob;
use raft_core::{NodeId, Span, Time};

use super::cluster::Cluster;
use crate::events::step::Step;
use crate::judge::ImageOf;
use crate::workload::machine::Machine;

/// The longest time for each kind of work. It takes at least half as long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateCosts {
    /// Writing a snapshot, or verifying one that was received.
    pub(crate) take: Span,
    /// Reading one part of a snapshot for a peer.
    pub(crate) send: Span,
    pub(crate) restore: Span,
    /// Applying the entries that are waiting after a start or a restore.
    pub(crate) replay: Span,
    /// The share of attempts to take or restore a snapshot that fail at their end.
    pub(crate) failing_percent: u64,
}

impl<S: Machine> Cluster<S> {
    /// Ends all costs. Returns when the work that has already begun is complete.
    pub(crate) fn end_state_costs(&mut self) -> Time {
        self.state_costs = StateCosts::default();
        self.costly_work_ends
    }

    /// Draws what the next job of a node's snapshot lane takes beyond the usual time.
    pub(super) fn draw_job_cost(&mut self, node: NodeId) -> u64 {
        let costs = self.state_costs;
        let longest = match self.next_job(node) {
            Some(SnapshotJob::Take(..) | SnapshotJob::FinishReceive(_)) => costs.take,
            Some(SnapshotJob::Read(_)) => costs.send,
            Some(SnapshotJob::Restore(_)) => costs.restore,
            Some(_) | None => Span(0),
        };
        self.draw_cost(longest)
    }

    /// Draws the same for the call of a node's state machine. The first call with a part of the
    /// backlog takes the time of the whole replay.
    pub(super) fn draw_call_cost(&mut self, node: NodeId) -> u64 {
        if self.state_costs.replay == Span(0) {
            return 0;
        }
        let status = self.world.status(node);
        let replaying = status
            .filter(|status| {
                status.restoring.is_none() && status.last_applied < status.commit_index
            })
            .map(|status| status.last_applied);
        if let Some(applied) = replaying
            && let Some(process) = self.world.process_mut(node)
            && process.replays_to.take().is_some_and(|end| applied < end)
        {
            return self.draw_cost(self.state_costs.replay);
        }
        0
    }

    /// Returns the step that ends the next job of a node's snapshot lane.
    pub(super) fn draw_job_end(&mut self, node: NodeId) -> Step {
        let percent = self.state_costs.failing_percent;
        let has_image = matches!(
            self.next_job(node),
            Some(SnapshotJob::Take(..) | SnapshotJob::Restore(_))
        );
        if has_image && percent > 0 && self.draw(100) < percent {
            self.odd.failed_images += 1;
            return Step::FailImage { node };
        }
        Step::Snapshots { node }
    }

    fn next_job(&self, node: NodeId) -> Option<&SnapshotJob<ImageOf<S>>> {
        self.world.process(node)?.snapshots.jobs().next()
    }

    fn draw_cost(&mut self, longest: Span) -> u64 {
        if longest == Span(0) {
            return 0;
        }
        let cost = longest.0 - self.draw(longest.0.div_ceil(2));
        self.odd.costly_work += 1;
        self.costly_work_ends = self.costly_work_ends.max(self.now() + Span(cost));
        cost
    }
}
