//! Execution of the steps of schedules and scenarios.

use raft_core::wal::RecoveryError;
use raft_core::{Input, Time};

use super::state::World;
use crate::disk::MemoryDisk;
use crate::events::step::Step;
use crate::workload::machine::Machine;

/// Executes the part of a step that concerns a disk.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "most steps concern a process"
)]
pub(super) fn affect(disk: &MemoryDisk, step: &Step) {
    match step {
        Step::LosePower { pattern, .. } => disk.lose_power(*pattern),
        Step::TurnOff { operations, .. } => {
            disk.turn_off_after(disk.operations().saturating_add(*operations));
        }
        Step::Flip { file, bit, .. } => disk.flip(file, *bit),
        Step::FailSync { .. } => disk.fail_next_sync(),
        Step::MendDisk { .. } => disk.mend(),
        Step::Room { bytes, .. } => {
            disk.set_capacity(bytes.map(|bytes| disk.used().saturating_add(bytes)));
        }
        _ => {}
    }
}

impl<S: Machine> World<S> {
    /// Executes a step that is complete in itself. Messages and client commands are handled elsewhere.
    ///
    /// # Errors
    ///
    /// If the node should start, and its log cannot be recovered.
    pub(crate) fn step(&mut self, at: Time, step: &Step) -> Result<(), RecoveryError> {
        let node = step.node();
        match step {
            Step::Timeout { .. } => self.handle(at, node, Input::Tick),
            Step::Disk { .. } => self.lane(at, node),
            Step::Snapshots { .. } => self.snapshot_lane(at, node),
            Step::FailImage { .. } => self.fail_image(at, node),
            Step::Call { .. } => self.end_call(at, node),
            Step::Snapshot { .. } => {
                self.snapshot(at, node);
            }
            Step::Trouble { peer, trouble, .. } => {
                if self.nodes().any(|known| known == *peer) {
                    self.trouble(at, node, *peer, *trouble);
                }
            }
            Step::Drain { .. } => self.drain(node),
            Step::Register { op, .. } => self.register(at, node, *op),
            Step::Seed { seed, .. } => self.server_mut(node).seed = Some(*seed),
            Step::Start { .. } if self.server(node).process.is_none() => self.start(at, node)?,
            Step::Order { order, .. } => {
                self.order(at, node, *order);
            }
            Step::Kill { .. } => self.kill(node),
            Step::LosePower { pattern, .. } => self.lose_power(node, *pattern),
            Step::Doom { death, .. } => self.server_mut(node).death = Some(*death),
            Step::TurnOff { .. }
            | Step::Flip { .. }
            | Step::FailSync { .. }
            | Step::MendDisk { .. }
            | Step::Room { .. } => affect(&self.server(node).disk, step),
            Step::Start { .. }
            | Step::Deliver { .. }
            | Step::Request { .. }
            | Step::InSession { .. } => {}
        }
        Ok(())
    }
}
