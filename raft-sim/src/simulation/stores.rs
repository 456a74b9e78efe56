//! Faults and commands that affect stores: slow, full, damaged, emptied and copied disks, and nodes that leave to
//! run alone.
//!
//! Invariant: violations are excused only if a fault damaged the store.

use raft_core::NodeId;

use super::agenda::Act;
use super::plan::fault::FaultKind;
use super::run::Run;
use crate::disk::SEGMENT_SUFFIX;
use crate::events::order::AdminCommand;
use crate::events::step::Step;
use crate::events::trace::Happening;
use crate::workload::machine::Machine;

impl<S: Machine + 'static> Run<S> {
    /// Limits the free space of a node's disk in bytes. `None` removes the limit.
    pub(super) fn set_room(&mut self, node: NodeId, bytes: Option<u64>) {
        self.cluster.perform(&Step::Room { node, bytes });
    }

    pub(super) fn damage(&mut self, node: NodeId, chance: u64) -> bool {
        // Only after a crash: after a power failure, there may be no evidence that the last write was synced.
        if !self.cluster.is_running(node) {
            return false;
        }
        self.cluster.kill(node);
        let disk = self.cluster.disk(node);
        let mut names: Vec<String> = disk.names();
        names.retain(|name| name.ends_with(SEGMENT_SUFFIX));
        let place = usize::try_from(chance % names.len().max(1) as u64).unwrap_or(0);
        let Some(file) = names.get(place).cloned() else {
            return false;
        };
        let bytes = disk.file(&file).unwrap_or_default();
        let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else {
            return false;
        };
        let bit = (chance >> 8) % ((last as u64 + 1) * 8);
        self.cluster.perform(&Step::Flip { node, file, bit });
        self.damaged_mut().harmed.insert(node);
        true
    }

    /// Starts the last server, if it is a spare one, with a copy of a node's disk.
    pub(super) fn clone_of(&mut self, node: NodeId) -> bool {
        let double = NodeId(self.plan.servers());
        if self.plan.spares == 0 || node == double || !self.cluster.links.double(node, double) {
            return false;
        }
        self.excuse();
        self.cluster.kill(double);
        let image = self.cluster.disk(node).image();
        self.cluster.disk(double).become_image(&image);
        self.start(double);
        true
    }

    pub(super) fn roll_back(&mut self, place: usize) {
        let fault = self.plan.faults[place].clone();
        let Some((member, image)) = self.images.remove(&place) else {
            return;
        };
        let node = self.places.get(&place).copied().unwrap_or(NodeId(1));
        self.note("a disk returns to an earlier state");
        self.cluster.kill(node);
        self.cluster.disk(node).become_image(&image);
        self.has_undone_solo |= self.cluster.world.precedes_solo(member);
        self.hit(fault.kind.name());
        self.excuse();
        self.after(fault.lasts, Act::End(place));
    }

    /// Empties a store that is damaged or lost, or whose node no cluster counts on.
    pub(super) fn reset(&mut self, node: NodeId) -> bool {
        let member = self.cluster.world.server(node).member;
        let nobody = self.judge().is_nobody(member);
        let useless = self.is_lost(node) || self.is_harmed(node);
        if !(useless || nobody || self.is_stranger(node)) {
            return false;
        }
        let runs = self.cluster.is_running(node);
        let salvaged = self.cluster.world.counts.salvaged;
        self.cluster.order(node, AdminCommand::Reset);
        if self.cluster.world.counts.salvaged > salvaged {
            self.hit("salvaged");
        }
        let emptied = self.cluster.world.server(node).member != member;
        if emptied {
            self.emptied(node);
        } else if !runs {
            // The disk did not accept the new store either.
            self.damaged_mut().harmed.insert(node);
        }
        runs || emptied
    }

    /// Lets a node leave to run alone, if no acknowledged entry is lost.
    pub(super) fn solo(&mut self, node: NodeId) -> bool {
        if !self.is_settled() || !self.cluster.world.may_go_alone(node) {
            return false;
        }
        self.cluster.order(node, AdminCommand::Solo);
        self.cluster.world.is_leaving(node)
    }

    /// Does the same to a stopped node, whose power fails in the meantime.
    pub(super) fn solo_stopped(&mut self, node: NodeId, operations: u64, pattern: u64) -> bool {
        let before = self.cluster.world.counts.alone.stopped;
        self.cluster.kill(node);
        if !self.is_lost(node) && !self.is_harmed(node) && self.is_settled() {
            self.cluster.perform(&Step::TurnOff { node, operations });
            self.cluster.order(node, AdminCommand::Solo);
        }
        self.cluster.lose_power_with(node, pattern);
        self.cluster.world.counts.alone.stopped > before
    }

    /// Schedules the restart of a node whose store was emptied.
    pub(super) fn emptied(&mut self, node: NodeId) {
        self.damaged_mut().lost.remove(&node);
        self.damaged_mut().harmed.remove(&node);
        self.after(self.plan.options.election_timeout, Act::Restart(node));
    }

    /// Marks a store as lost, because its contents cannot be trusted.
    pub(super) fn lose(&mut self, node: NodeId, why: &str) {
        if self.damaged_mut().lost.insert(node) {
            self.judge_mut().lost(node);
            self.hit("quarantined");
            let why = format!("quarantined: {why}");
            self.cluster.world.note(|| Happening::Down { node, why });
        }
    }

    /// Whether the only severe faults were disks that returned to an earlier state, and no invariant was broken. A disk that
    /// returns to before a `solo` does not count: it takes the only copy of the new cluster with it, so nothing can refill it.
    pub(super) fn has_only_older_disks(&self) -> bool {
        let mut faults = self.plan.faults.iter();
        let lies =
            faults.any(|fault| matches!(fault.kind, FaultKind::Lies { .. } | FaultKind::Clone));
        let has_lost_store = self.has_undone_solo || !self.damaged().lost.is_empty();
        !lies && !has_lost_store && self.judge().excused.is_none()
    }

    /// Excuses later violations of this cluster, except panics and reused sessions.
    pub(super) fn excuse(&mut self) {
        self.judge_mut().lenient = true;
    }
}
