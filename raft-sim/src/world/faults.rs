//! Faults of processes, machines, disks, clocks and links.

use raft_core::{NodeId, Span, Time};
use rand_core::Rng;

use super::cluster::Cluster;
use super::hangs::Hangs;
use super::steps::affect;
use crate::events::step::{Death, Step};
use crate::events::trace::Happening;
use crate::workload::machine::Machine;

impl<S: Machine> Cluster<S> {
    /// Records a step and executes it. The caller collects its effects, if it has any.
    pub(crate) fn perform(&mut self, step: &Step) {
        self.record(|| step.clone());
        if let Step::Room { node, bytes } = *step {
            return self.share_space(node, bytes);
        }
        if let Some(disk) = &self.world.computer(step.node()).shared_disk {
            affect(disk, step);
            // The other disks of the host have no log.
            if matches!(step, Step::FailSync { .. }) {
                return;
            }
        }
        let at = self.local(step.node());
        let perform =
            |cluster: &mut Self| cluster.world.step(at, step).expect("only a start can fail");
        let ends = matches!(step, Step::Kill { .. } | Step::LosePower { .. });
        // The stores of a host share its power.
        if !ends && !matches!(step, Step::TurnOff { .. }) {
            return perform(self);
        }
        for group in self.groups() {
            self.in_group(group, perform);
            if ends {
                self.in_group(group, |cluster| cluster.world.abandon_requests(step.node()));
            }
        }
        self.world.computer_mut(step.node()).host.take_if(|_| ends);
    }

    /// Leaves this many bytes free for the log and all snapshots of a machine together, or any number.
    pub(crate) fn share_space(&self, node: NodeId, free: Option<u64>) {
        self.world.computer(node).share_space(free);
    }

    /// Kills the process. Its writes stay in the page cache.
    pub fn kill(&mut self, node: NodeId) {
        self.perform(&Step::Kill { node });
        self.collect(node);
    }

    /// Turns the machine's power off. Any part of the unsynced data is lost.
    pub fn lose_power(&mut self, node: NodeId) {
        let pattern = self.rng.next_u64();
        self.lose_power_with(node, pattern);
    }

    pub(crate) fn lose_power_with(&mut self, node: NodeId, pattern: u64) {
        self.perform(&Step::LosePower { node, pattern });
        self.collect(node);
    }

    /// Lets a scheduled crash happen.
    pub(super) fn die(&mut self, node: NodeId, death: Death) {
        match death.power {
            Some(pattern) => self.lose_power_with(node, pattern),
            None => self.kill(node),
        }
    }

    /// Cuts all links between two groups of nodes, in both directions.
    pub fn partition(&mut self, one: &[NodeId], other: &[NodeId]) {
        for a in one {
            for b in other {
                self.links.cut(*a, *b);
                self.links.cut(*b, *a);
            }
        }
    }

    /// Cuts one direction of a link.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.links.cut(from, to);
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.links.mend_all();
    }

    /// Pauses a node. Its events wait until the given time.
    pub(crate) fn pause(&mut self, node: NodeId, until: Time) {
        self.world.note(|| Happening::Pause { node, until });
        let timing = self.timing_mut(node);
        timing.paused_until = timing.paused_until.max(until);
    }

    pub(crate) fn hangs(&mut self, node: NodeId) -> &mut Hangs {
        &mut self.timing_mut(node).hangs
    }

    /// Lets the log and the snapshot jobs of a machine wait until the given time.
    pub(crate) fn stall_disk(&mut self, node: NodeId, until: Time) {
        let hangs = self.hangs(node);
        hangs.log = until;
        hangs.snapshots = until;
    }

    pub(crate) fn paused_until(&self, node: NodeId) -> Time {
        self.timing(node).paused_until
    }

    pub(crate) fn is_paused(&self, node: NodeId) -> bool {
        self.paused_until(node) > self.now()
    }

    pub(crate) fn set_clock_rate(&mut self, node: NodeId, rate: u64) {
        let now = self.now();
        self.timing_mut(node).clock.set_rate(now, rate);
        // The node's timer expires at a different world time now.
        self.timing_mut(node).tick = None;
        self.schedule_tick(node);
    }

    pub(crate) fn jump_clock(&mut self, node: NodeId, span: Span) {
        let now = self.now();
        self.timing_mut(node).clock.jump(now, span);
        self.timing_mut(node).tick = None;
        self.schedule_tick(node);
    }

    /// Repairs a node's disk if it does not accept writes.
    pub(crate) fn mend_disk(&mut self, node: NodeId) {
        if !self.log_disk(node).is_whole() {
            self.perform(&Step::MendDisk { node });
        }
    }

    /// Cancels a scheduled crash of a process.
    pub(crate) fn undoom(&mut self, node: NodeId) {
        self.world.server_mut(node).death = None;
    }

    pub(crate) fn set_disk_lag(&mut self, node: NodeId, lag: Span) {
        self.timing_mut(node).lag = lag;
    }

    pub(crate) fn set_slow_disk(&mut self, node: NodeId, times: u64) {
        self.timing_mut(node).slow = times;
    }
}
