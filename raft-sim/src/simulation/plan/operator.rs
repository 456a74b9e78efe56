//! Commands of operators in a plan: changes of membership and leadership, and resets of stores.
//!
//! Invariant: no plan can make a correct cluster lose its majority permanently. Conditions that depend on the run
//! are checked when the command is sent.

use raft_core::collections::sort_by_key;
use raft_core::{NodeId, Span, Time};

use super::fault::{Fault, FaultKind, few, pattern};
use super::profile::Profile;
use super::{IDLE, LEADING, LEAVING, MILLI, Plan, REPLACING, SECOND, SOLO, STOPPED, Target};
use crate::draw::Draw;
use crate::events::order::AdminCommand;

impl Plan {
    /// Draws changes of membership and leadership for some runs.
    pub(super) fn draw_orders(&mut self, draw: &mut Draw) {
        let changes = draw.percent(35);
        let transfers = draw.percent(25);
        let ended = self.faults.iter().any(|fault| fault.kind.ends_a_store());
        // If stores are lost, only replacements on the same nodes are safe. With other changes, the remaining stores
        // might not be a majority.
        let changes = changes && !ended;
        if ended {
            self.draw_replacements();
        }
        if !self.profile.is_swarm() || !(changes || transfers) {
            return;
        }
        if changes {
            self.spares = draw.between(0, 2);
            self.draw_catch_up(draw);
        }
        let gap = draw.pick(&[300 * MILLI, SECOND, 3 * SECOND]);
        let at_leader = draw.pick(&[30, 90]);
        let mut at = draw.below(2 * gap);
        while at < self.time.0 {
            let order = if changes && !(transfers && draw.percent(30)) {
                change(draw, self.servers())
            } else {
                handover(draw, self.servers())
            };
            let node = NodeId(draw.between(1, self.servers()));
            let target = Target::leader_or(node, draw.percent(at_leader));
            self.push_order(at, target, order);
            at += draw.below(2 * gap) + 1;
        }
        self.end_orders();
    }

    /// In some runs with commands of operators, lets clients pause for a long time. Nothing then shows that a node is down.
    pub(super) fn draw_idleness(&mut self) {
        let mut draw = Draw::new(self.seed, IDLE);
        if self.has_orders() && draw.percent(20) {
            let from = draw.below(self.time.0 / 2 + 1);
            let idle = from..from + self.time.0 / 2;
            self.requests.retain(|asked| !idle.contains(&asked.at.0));
        }
    }

    pub(in crate::simulation) fn push_order(
        &mut self,
        at: u64,
        target: Target,
        order: AdminCommand,
    ) {
        let fault = Fault::new(Time(at), target, FaultKind::Order { order }, Span(0));
        self.faults.push(fault);
    }

    /// Sorts the commands among the other faults, and removes those after the faulty part.
    pub(in crate::simulation) fn end_orders(&mut self) {
        self.faults.retain(|fault| fault.at.0 < self.time.0);
        sort_by_key(&mut self.faults, |fault| fault.at);
    }

    /// In some runs, draws different election priorities, and a short timeout for stalled disks.
    pub(super) fn draw_leading(&mut self) {
        let drawn = self.profile.is_swarm();
        let mut draw = Draw::new(self.seed, LEADING);
        if drawn && draw.percent(25) {
            let servers = 0..self.servers();
            self.priorities = servers.map(|_| draw.pick(&[0, 0, 1, 2])).collect();
        }
        if drawn && draw.percent(40) {
            let election = self.options.election_timeout.0;
            self.options.disk_stall_timeout = Span(election * draw.pick(&[1, 2, 5]));
        }
    }

    /// In half of the runs with lost stores, empties these stores and replaces the members with new ones on the same
    /// nodes.
    fn draw_replacements(&mut self) {
        let mut draw = Draw::new(self.seed, REPLACING);
        if draw.percent(50) {
            return;
        }
        self.draw_catch_up(&mut draw);
        let mut ended = self.faults.clone();
        ended.retain(|fault| fault.kind.ends_a_store());
        for fault in ended {
            let target @ Target::Node(node) = fault.target else {
                continue;
            };
            let mut at = (fault.at + fault.lasts).0 + draw.below(5 * SECOND);
            self.push_order(at, target, AdminCommand::Reset);
            for _ in 0..draw.between(0, 6) {
                at += draw.below(3 * SECOND);
                let back = AdminCommand::Replace {
                    old: node,
                    new: node,
                };
                self.push_order(at, Target::Leader, back);
            }
        }
        self.end_orders();
    }

    /// In a few runs, lets nodes leave to run alone. Others join such a node after their stores were emptied, or stay
    /// in the old cluster.
    pub(super) fn draw_solo(&mut self) {
        let drawn = matches!(self.profile, Profile::Tolerated | Profile::Outside);
        let mut draw = Draw::new(self.seed, SOLO);
        if !drawn || !draw.percent(10) {
            return;
        }
        self.draw_catch_up(&mut draw);
        let mut deaths = Draw::new(self.seed, LEAVING);
        let third = self.time.0 / 3;
        // A node can be unable to leave when it receives the command, so several are sent.
        let mut at = draw.below(third);
        for _ in 0..draw.between(1, 8) {
            let node = NodeId(draw.between(1, self.nodes));
            self.push_death(at, node, &mut deaths);
            self.push_order(at, Target::Node(node), AdminCommand::Solo);
            at += draw.below(SECOND);
        }
        self.draw_stopped(third);
        for node in (1..=self.nodes).map(NodeId) {
            if draw.percent(30) {
                continue;
            }
            let mut at = at + draw.below(third);
            self.push_order(at, Target::Node(node), AdminCommand::Reset);
            for _ in 0..draw.between(0, 6) {
                at += draw.below(3 * SECOND);
                self.push_order(at, Target::Leader, AdminCommand::Add { node });
            }
        }
        self.end_orders();
    }

    /// With slow snapshot transfers, adds a node that receives a snapshot, in half of the runs already before
    /// everything heals.
    pub(super) fn draw_newcomer(&mut self) {
        if !self.has_long_transfers() || self.profile != Profile::Tolerated {
            return;
        }
        self.spares = self.spares.max(1);
        self.options.catch_up_timeout = Span(2 * self.options.election_timeout.0);
        self.options.catch_up_rounds = 3;
        if self.seed.is_multiple_of(2)
            && let Some(node) = self.newcomer()
        {
            self.push_order(self.time.0 / 2, Target::Leader, AdminCommand::Add { node });
            self.end_orders();
        }
    }

    /// Whether the plan contains commands of operators.
    pub(in crate::simulation) fn has_orders(&self) -> bool {
        let mut faults = self.faults.iter();
        self.newcomer().is_some()
            || faults.any(|fault| matches!(fault.kind, FaultKind::Order { .. }))
    }

    /// Returns the node to add while snapshot transfers are slow.
    pub(in crate::simulation) fn newcomer(&self) -> Option<NodeId> {
        let drawn = self.has_long_transfers() && self.spares > 0;
        drawn.then(|| NodeId(self.servers()))
    }

    /// Lets some nodes leave while they are stopped. The power may fail during the operation.
    fn draw_stopped(&mut self, until: u64) {
        let mut draw = Draw::new(self.seed, STOPPED);
        for _ in 0..draw.between(0, 4) {
            self.faults.push(Fault {
                at: Time(draw.below(until)),
                target: Target::Node(NodeId(draw.between(1, self.nodes))),
                kind: FaultKind::SoloStopped {
                    operations: draw.below(40),
                    pattern: pattern(&mut draw),
                },
                lasts: Span(draw.between(MILLI, 2 * SECOND)),
            });
        }
    }

    /// Kills most nodes while they leave: at one of their next actions, or during a disk write.
    fn push_death(&mut self, at: u64, node: NodeId, draw: &mut Draw) {
        let actions = few(draw);
        let pattern = pattern(draw);
        let while_it_writes = Time(at + 1 + draw.below(2 * self.network.sync_max.max(1)));
        let way = draw.below(6);
        let (at, actions) = match way {
            0 | 1 => return,
            2 | 3 => (Time(at), Some(actions)),
            _ => (while_it_writes, None),
        };
        let kind = match way {
            2 | 4 => FaultKind::Crash { actions },
            _ => FaultKind::PowerLoss { actions, pattern },
        };
        let target = Target::Node(node);
        let lasts = Span(draw.between(MILLI, 2 * SECOND));
        self.faults.push(Fault::new(at, target, kind, lasts));
    }

    fn draw_catch_up(&mut self, draw: &mut Draw) {
        let election = self.options.election_timeout.0;
        self.options.catch_up_timeout = Span(election * draw.between(2, 12));
        self.options.catch_up_rounds = draw.pick(&[1, 3, 10]);
    }
}

/// Draws a membership change. Half of them are invalid, and must be refused.
fn change(draw: &mut Draw, nodes: u64) -> AdminCommand {
    let node = NodeId(draw.between(1, nodes));
    let other = NodeId(draw.between(1, nodes));
    match draw.below(11) {
        0 | 1 => AdminCommand::Add { node },
        2 => AdminCommand::Learner { node },
        3 | 4 => AdminCommand::Remove { node },
        5 => AdminCommand::Promote { node },
        6 => AdminCommand::Demote { node },
        7 => AdminCommand::Reset,
        8 => AdminCommand::AddAtOnce { node },
        9 => AdminCommand::RemoveAtOnce { node },
        _ => AdminCommand::Replace {
            old: node,
            new: other,
        },
    }
}

fn handover(draw: &mut Draw, nodes: u64) -> AdminCommand {
    match draw.below(4) {
        0 => AdminCommand::StepDown,
        1 => AdminCommand::Transfer { to: None },
        _ => AdminCommand::Transfer {
            to: Some(NodeId(draw.between(1, nodes))),
        },
    }
}
