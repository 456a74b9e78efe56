//! The injection of disk errors, and the check of a runtime's reaction.
//!
//! Invariant: a runtime that goes on after a failed write is restarted once it has reported all
//! writes, because only a start shows the contents of a store.

use raft_core::{DiskHealth, PendingAction};

use super::advice::{FAILED, FULL};
use super::cluster::Cluster;
use super::process::Subject;
use crate::disk::Operation::{
    self, GrowLog, ReadLog, ReadSnapshot, SyncLog, WriteLog, WriteSnapshot,
};
use crate::draw::seed_of_start;

const WRITES: &[Operation] = &[WriteLog, SyncLog, GrowLog, WriteSnapshot];
const READS: &[Operation] = &[ReadLog, ReadSnapshot];
/// The number of election timeouts for which a disk stays full.
const FULL_TIMEOUTS: u64 = 2;

impl<S: Subject> Cluster<S> {
    /// Sometimes lets the next write or sync of a node fail.
    pub(super) fn plan_write_error(&mut self) {
        (0..self.servers.len()).for_each(|place| self.plan_disk_error(place, WRITES, 15));
    }

    /// Starts a node. Most reads happen in a start or soon after it, so they fail there.
    pub(super) fn start(&mut self, place: usize) -> Result<(), String> {
        let disk = self.servers[place].disk.clone();
        disk.state().planned = None;
        let errors = disk.state().errors;
        if self.servers[place].starts > 0 {
            self.plan_disk_error(place, READS, 20);
        }
        let seed = seed_of_start(self.draw.number(), self.now.0);
        let started = self.servers[place].start(self.now, seed, &mut self.ledger);
        // A runtime may refuse to start after an error. It is still due, so it starts again.
        let has_read_failed = disk.state().errors > errors;
        if !has_read_failed || self.servers[place].runs() {
            started?;
        }
        // An earlier error explains a start that fails, and one of this start explains a halt after it.
        if !has_read_failed || !self.servers[place].runs() {
            disk.state().failed = None;
        }
        self.plan_disk_error(place, READS, 30);
        Ok(())
    }

    /// Checks the reaction to an error after a step. Returns whether the node has to be restarted.
    pub(super) fn check_disk_error(&mut self, place: usize) -> Result<bool, String> {
        let full_until = self.after(FULL_TIMEOUTS);
        let server = &mut self.servers[place];
        let disk = server.disk.clone();
        let Some(failed) = disk.state().failed else {
            return Ok(false);
        };
        if failed == GrowLog {
            server.full_until.get_or_insert(full_until);
        }
        // A host without replicas has none that could halt.
        if server.busy > 0 || server.statuses().next().is_none() {
            return Ok(server.busy == 0);
        }
        let waits_for = |action| server.statuses().any(|own| own.waits_for(action));
        let is_writing = waits_for(PendingAction::Persist);
        let knows_full = server.statuses().any(|own| own.disk == DiskHealth::Full);
        let mut state = disk.state();
        match failed {
            SyncLog if state.has_synced_again => Err("repeats a failed sync".into()),
            SyncLog if is_writing => Err("drops the error of a sync".into()),
            SyncLog => Err("reports success after a failed sync".into()),
            GrowLog if Some(self.now) < server.full_until => Ok(false),
            GrowLog if state.planned.take().is_some() => {
                // A node ignores a full disk during a wipe.
                if is_writing && !knows_full && !waits_for(PendingAction::Wipe) {
                    return Err("waits for space, and has not told its node".into());
                }
                Ok(false)
            }
            // A log that knows that nothing was lost may repeat a write.
            WriteLog | GrowLog => Ok(!is_writing && !knows_full),
            ReadLog | WriteSnapshot | ReadSnapshot => Ok(false),
        }
    }

    /// Lets one of the operations fail, with a chance in percent, unless one has failed already.
    fn plan_disk_error(&mut self, place: usize, operations: &[Operation], chance: u64) {
        let mut state = self.servers[place].disk.state();
        if let Some(draw) = &mut self.disk_draw
            && state.failed.is_none()
            && draw.percent(chance)
        {
            state.planned = Some(draw.pick(operations));
        }
    }
}

/// Describes the error that has led to a mistake, with advice.
pub(super) fn cause(failed: Operation) -> String {
    let retry = "repeat it, fail the start, or report the damage, and never go on without the data";
    match failed {
        WriteLog => format!("a write of its log had failed {FAILED}"),
        SyncLog => format!("a sync of its log had failed {FAILED}"),
        GrowLog => format!("its disk was full: keep the writes, and repeat them {FULL}"),
        ReadLog => format!("a read of its log had failed: {retry}"),
        ReadSnapshot => format!("a read of a snapshot had failed: {retry}"),
        WriteSnapshot => "a write of a snapshot had failed: repeat it, or report it".into(),
    }
}
