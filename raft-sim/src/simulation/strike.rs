//! Start and end of a plan's faults.
//!
//! Invariant: a fault is counted only if it had an effect.

use raft_core::NodeId;

use crate::disk::MemoryDisk;
use crate::events::order::AdminCommand;
use crate::events::step::{Death, Step};
use crate::events::trace::Happening;
use crate::workload::machine::Machine;
use crate::world::{Deletion, TRUE_RATE};

use super::agenda::Act;
use super::plan::fault::{Fault, FaultKind};
use super::run::Run;

/// One direction of a link.
type Link = (NodeId, NodeId);

/// The fault that disconnects a node.
const AWAY: FaultKind = FaultKind::Isolate {
    inbound: true,
    outbound: true,
};

impl<S: Machine + 'static> Run<S> {
    pub(super) fn begin(&mut self, place: usize, fault: &Fault) {
        let node = self.node_at(fault.target);
        self.places.insert(place, node);
        let links = self.links_of(node, &fault.kind);
        self.cluster.world.note(|| told(node, fault, links.clone()));
        if self.strike(place, node, fault, &links) {
            self.hit(fault.kind.name());
        }
    }

    /// Starts a fault. Returns true if it had an effect, and is counted now.
    fn strike(&mut self, place: usize, node: NodeId, fault: &Fault, links: &[Link]) -> bool {
        let runs = self.cluster.is_running(node);
        let now = self.cluster.now();
        match &fault.kind {
            FaultKind::Crash { actions } => return self.crash(node, fault, *actions, None),
            FaultKind::PowerLoss { actions, pattern } => {
                return self.crash(node, fault, *actions, Some(*pattern));
            }
            FaultKind::CrashWhileStarting {
                operations,
                pattern,
            } => return self.crash_while_starting(node, *operations, *pattern),
            FaultKind::SoloStopped {
                operations,
                pattern,
            } => return self.solo_stopped(node, *operations, *pattern),
            FaultKind::Pause => {
                self.cluster.pause(node, now + fault.lasts);
                return runs;
            }
            FaultKind::Isolate { .. } | FaultKind::Cut { .. } => {
                for (from, to) in links {
                    self.cluster.cut(*from, *to);
                }
                return !links.is_empty();
            }
            FaultKind::ClockRate { rate } => self.cluster.set_clock_rate(node, *rate),
            FaultKind::ClockJump { ahead } => self.cluster.jump_clock(node, *ahead),
            FaultKind::SlowDisk { times } => self.cluster.set_slow_disk(node, *times),
            FaultKind::FullDisk { bytes } => {
                // Counted when a write fails.
                self.set_room(node, Some(*bytes));
                return false;
            }
            FaultKind::FailedSync => {
                self.cluster.perform(&Step::FailSync { node });
                return runs;
            }
            FaultKind::Damage { chance } => return self.damage(node, *chance),
            FaultKind::Wipe => {
                self.cluster.kill(node);
                self.cluster.disk(node).become_image(&MemoryDisk::new());
                self.damaged_mut().harmed.insert(node);
            }
            FaultKind::Rollback { age } => {
                let member = self.cluster.world.server(node).member;
                let image = self.cluster.disk(node).image();
                self.images.insert(place, (member, image));
                // A node that restarts after its image was taken has the same boot again after the rollback.
                if age.0.is_multiple_of(2) && self.cluster.is_running(node) {
                    self.cluster.kill(node);
                    self.start(node);
                }
                self.after(*age, Act::RollBack(place));
                return false;
            }
            FaultKind::Clone => return self.clone_of(node),
            FaultKind::Lies { .. } => {
                self.excuse();
                self.cluster.disk(node).set_lying(true);
            }
            FaultKind::Order { order } => return self.give(node, *order),
            // The sessions of clients would go on in the successor of group 0.
            FaultKind::Recreate if self.cluster.world.group.id.0 == 0 => return false,
            FaultKind::Recreate => self.recreate(),
            FaultKind::Procedure { procedure } => return self.begin_procedure(node, procedure),
        }
        true
    }

    /// Sends an operator's command. Returns false if no node can take it, or if an operator would see that it is
    /// wrong.
    fn give(&mut self, node: NodeId, order: AdminCommand) -> bool {
        if self.cluster.is_paused(node) {
            return false;
        }
        let takes = match order {
            AdminCommand::Reset if self.cluster.world.is_hosted() => {
                return self.delete(node, Deletion::UnlessMember);
            }
            AdminCommand::Reset => return self.reset(node),
            AdminCommand::Solo => return self.solo(node),
            AdminCommand::Install { version } => return self.install(node, version),
            AdminCommand::Agree { version } => return self.agree(node, version),
            AdminCommand::Add { .. }
            | AdminCommand::Attach { .. }
            | AdminCommand::AddAtOnce { .. }
            | AdminCommand::Learner { .. }
            | AdminCommand::Remove { .. }
            | AdminCommand::RemoveAtOnce { .. }
            | AdminCommand::Promote { .. }
            | AdminCommand::Demote { .. }
            | AdminCommand::Replace { .. } => {
                // A node of another cluster refuses to join this one. Joining that other cluster is excluded, because
                // its members are not checked.
                let joins = order.joins();
                let refused = joins
                    .is_some_and(|joins| [joins, node].iter().any(|node| self.is_stranger(*node)));
                self.cluster.is_running(node) && !refused && self.is_complete()
            }
            AdminCommand::Transfer { .. } | AdminCommand::StepDown => self.cluster.is_running(node),
        };
        if takes {
            self.cluster.order(node, order);
        }
        takes
    }

    /// Returns the links that a fault cuts.
    fn links_of(&self, node: NodeId, kind: &FaultKind) -> Vec<Link> {
        if let FaultKind::Cut { links } = kind {
            return links.clone();
        }
        let FaultKind::Isolate { inbound, outbound } = kind else {
            return Vec::new();
        };
        let others = self.cluster.world.nodes().filter(|other| *other != node);
        let links = others.flat_map(|other| {
            let inbound = inbound.then_some((other, node));
            inbound.into_iter().chain(outbound.then_some((node, other)))
        });
        links.collect()
    }

    pub(super) fn disconnect(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            self.cut(&self.links_of(*node, &AWAY));
        }
    }

    pub(super) fn reconnect(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            self.mend(&self.links_of(*node, &AWAY));
        }
    }

    fn mend(&mut self, links: &[Link]) {
        for (from, to) in links {
            self.cluster.links.mend(*from, *to);
        }
    }

    /// Kills the process, at once or after some further actions. The fault is counted then.
    fn crash(&mut self, node: NodeId, of: &Fault, after: Option<u32>, power: Option<u64>) -> bool {
        let runs = self.cluster.is_running(node);
        match (after, power) {
            (None, None) => self.cluster.kill(node),
            (None, Some(pattern)) => self.cluster.lose_power_with(node, pattern),
            (Some(actions), _) if runs => {
                self.doomed.insert(node, (of.lasts, of.kind.name()));
                let death = Death { actions, power };
                self.cluster.perform(&Step::Doom { node, death });
            }
            (Some(_), _) => {}
        }
        after.is_none() && (runs || power.is_some())
    }

    /// Lets the power fail during recovery, which the next start must handle.
    fn crash_while_starting(&mut self, node: NodeId, operations: u64, pattern: u64) -> bool {
        self.cluster.kill(node);
        self.cluster.perform(&Step::TurnOff { node, operations });
        let mut cut_short = self.cluster.start_host(node).is_err();
        if !self.has_shared_log() {
            self.in_each_group(|run| {
                cut_short |= !run.is_lost(node) && run.cluster.start(node).is_err();
            });
        }
        // The machine is off now, whether or not the recovery completed.
        self.cluster.lose_power_with(node, pattern);
        cut_short
    }

    pub(super) fn end(&mut self, node: NodeId, fault: &Fault) {
        match &fault.kind {
            FaultKind::Isolate { .. } | FaultKind::Cut { .. } => {
                let links = self.links_of(node, &fault.kind);
                self.mend(&links);
                let text = "links are restored".to_string();
                self.cluster.world.note(|| Happening::Heal { links, text });
            }
            FaultKind::SlowDisk { .. } => self.cluster.set_slow_disk(node, 1),
            FaultKind::FullDisk { .. } => self.set_room(node, None),
            FaultKind::ClockRate { .. } => self.cluster.set_clock_rate(node, TRUE_RATE),
            FaultKind::Lies { pattern } => {
                self.cluster.lose_power_with(node, *pattern);
                self.cluster.disk(node).set_lying(false);
                self.start(node);
            }
            FaultKind::Pause
            | FaultKind::Clone
            | FaultKind::Recreate
            | FaultKind::Procedure { .. }
            | FaultKind::Order { .. }
            | FaultKind::ClockJump { .. }
            | FaultKind::Crash { actions: Some(_) }
            | FaultKind::PowerLoss {
                actions: Some(_), ..
            } => {}
            FaultKind::Crash { actions: None }
            | FaultKind::PowerLoss { actions: None, .. }
            | FaultKind::CrashWhileStarting { .. }
            | FaultKind::SoloStopped { .. }
            | FaultKind::FailedSync
            | FaultKind::Damage { .. }
            | FaultKind::Wipe
            | FaultKind::Rollback { .. } => self.start(node),
        }
    }
}

/// Returns the trace event of a fault.
fn told(node: NodeId, fault: &Fault, links: Vec<Link>) -> Happening {
    let text = fault.to_string();
    if let FaultKind::ClockRate { .. } | FaultKind::ClockJump { .. } = fault.kind {
        return Happening::Clock { node, text };
    }
    if links.is_empty() {
        return Happening::remark(node, text);
    }
    Happening::Cut { links, text }
}
