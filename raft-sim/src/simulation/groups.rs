//! Runs with many groups: their plans, and the operator who creates, moves, deletes and recreates the groups.
//!
//! Invariant: the group of a fault follows from its time, and that of a request from its number, so shrinking keeps both.

use std::mem::{replace, take};

use raft_core::groups::GroupsOptions;
use raft_core::wal::SharedWalOptions;
use raft_core::{GroupId, Index, NodeId, Span};

use super::agenda::Act;
use super::plan::fault::{Fault, FaultKind};
use super::plan::{GROUPS, HOSTS, MILLI, MOVES, Plan, SECOND, Scope, Target};
use super::run::{OPERATOR_DELAY, Run};
use crate::base::draw::Draw;
use crate::base::hash::mix;
use crate::events::order::Order;
use crate::workload::machine::Machine;
use crate::world::Hosting;

/// The number of consecutive requests that go to one group, so that the others are idle meanwhile.
const BURST: u64 = 16;

impl Plan {
    /// Draws the plan of a seed for hosts with the fewest to the most of these groups.
    pub(super) fn draw_on_hosts(seed: u64, scope: &Scope, groups: (u64, u64)) -> Self {
        let mut draw = Draw::new(seed, MOVES);
        let hosts = draw.pick(&[3, 3, 4, 4, 5, 6, 7]);
        let nodes = scope.nodes.or(Some(hosts));
        let mut plan = Self::draw(seed, &Scope { nodes, ..*scope });
        plan.spares = 0;
        plan.faults.retain(|fault| {
            !matches!(
                fault.kind,
                FaultKind::Order { .. } | FaultKind::SoloStopped { .. }
            )
        });
        let (groups, gap) = (
            plan.hosting(groups, false).groups,
            draw.pick(&[1, 3, 10]) * SECOND,
        );
        let mut at = draw.below(gap);
        while at < plan.time.0 && plan.profile.is_swarm() {
            plan.draw_move(&mut draw, at, groups);
            at += draw.below(2 * gap) + 1;
        }
        plan.end_orders();
        plan
    }

    /// Draws commands for one group: a host is added, another is removed and deleted, and may return at once.
    fn draw_move(&mut self, draw: &mut Draw, mut at: u64, groups: u64) {
        let [new, old] = [(); 2].map(|()| NodeId(draw.between(1, self.nodes)));
        let orders = [
            (10, Order::StepDown),
            (20, Order::Transfer { to: None }),
            (80, Order::Attach { node: new }),
            (10, Order::Demote { node: old }),
            (80, Order::Remove { node: old }),
            (90, Order::Reset),
            (50, Order::Attach { node: old }),
        ];
        if draw.percent(10) {
            let at = raft_core::Time(at);
            self.faults
                .push(Fault::new(at, Target::Leader, FaultKind::Recreate, Span(0)));
        }
        for (percent, order) in orders {
            at += draw.below(1_500 * MILLI) / groups * groups;
            let at_leader = order != Order::Reset && draw.percent(80);
            if draw.percent(percent) {
                self.push_order(at, Target::leader_or(old, at_leader), order);
            }
        }
    }

    /// Draws the number of groups, more often a small one, and the options of the hosts.
    pub(super) fn hosting(&self, (fewest, most): (u64, u64), shares_log: bool) -> Hosting {
        let (mut draw, mut options) = (Draw::new(self.seed, HOSTS), GroupsOptions::default());
        let groups = draw.between(fewest, most).min(draw.between(fewest, most));
        options.pulse_interval = self.options.heartbeat_interval;
        options.link_timeout = self.options.election_timeout;
        options.call_timeout = Span(20 * options.link_timeout.0);
        options.drain_replicas_max = draw.pick(&[4, 16, 256]);
        options.campaigns_max = draw.pick(&[2, 512]);
        options.snapshots_received_max = draw.pick(&[1, 4]);
        options.tail_bytes_max = draw.pick(&[1_000, options.tail_bytes_max]);
        options.undurable_bytes_max = draw.pick(&[1_000, options.undurable_bytes_max]);
        options.requests_max = draw.pick(&[10, options.requests_max]);
        let log = shares_log.then(|| self.draw_shared_log(&mut draw, groups));
        Hosting {
            groups,
            options,
            log,
        }
    }

    /// Draws a small shared log, so that it is cleaned often. The state of all stores takes a small part of a segment.
    fn draw_shared_log(&self, draw: &mut Draw, groups: u64) -> SharedWalOptions {
        let mut options = SharedWalOptions::default();
        let pages = if self.disk_traits().large_blocks {
            8
        } else {
            2
        };
        options.segment_bytes = (pages + groups / 3) * (4 << 10);
        options.log_bytes_max = draw.pick(&[4, 4, 6, 16]) * options.segment_bytes;
        options
    }

    /// Removes the faults that damage or replace the log of a single store. Half of the crashes between actions wait long, so
    /// that they can meet a copy.
    pub(super) fn share_logs(&mut self) {
        for fault in &mut self.faults {
            if let FaultKind::Crash { actions } | FaultKind::PowerLoss { actions, .. } =
                &mut fault.kind
            {
                *actions = actions.map(|it| if it % 2 == 1 { 100 * it } else { it });
            }
        }
        self.faults.retain(|fault| {
            let is_outside = matches!(
                fault.kind,
                FaultKind::Rollback { .. } | FaultKind::Lies { .. } | FaultKind::Clone
            );
            !is_outside && !fault.kind.ends_a_store()
        });
    }
}

impl<S: Machine + 'static> Run<S> {
    /// Does some work with a group selected.
    pub(super) fn in_group<T>(&mut self, group: GroupId, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.select(group);
        let result = work(self);
        self.select(before);
        result
    }

    pub(super) fn in_each_group(&mut self, mut work: impl FnMut(&mut Self)) {
        for group in self.cluster.groups() {
            self.in_group(group, &mut work);
        }
    }

    fn select(&mut self, group: GroupId) -> GroupId {
        let before = self.cluster.select(group);
        if before != group {
            let (harmed, lost) = self.damaged.remove(&group).unwrap_or_default();
            let own = (
                replace(&mut self.harmed, harmed),
                replace(&mut self.lost, lost),
            );
            self.damaged.insert(before, own);
        }
        before
    }

    /// Returns the group that an action concerns. Only group 0 has clients with sessions.
    pub(super) fn group_of(&self, act: Act) -> GroupId {
        let number = match act {
            Act::Begin(place) | Act::End(place) | Act::RollBack(place) => {
                self.plan.faults[place].at.0
            }
            Act::Ask(place) => mix(self.plan.seed, self.plan.requests[place].op / BURST),
            Act::AskAt(_, op) => mix(self.plan.seed, op / BURST),
            Act::Create(group) | Act::Recreate(group) => group.0,
            Act::Restart(_) | Act::Again(_) | Act::Hasten(_) | Act::Agree | Act::CopyDisks => 0,
        };
        GroupId(number % self.cluster.groups().count() as u64)
    }

    /// Starts a host, and the stores on it that do not run.
    pub(super) fn start_host(&mut self, node: NodeId) {
        let started = self.cluster.start_host(node);
        self.check_start(node, started);
        self.in_each_group(|run| {
            if run.cluster.world.has_store(node) {
                run.start_store(node);
            } else if run.harmed.contains(&node) {
                run.discard(node);
            }
        });
    }

    pub(super) fn has_shared_log(&self) -> bool {
        self.cluster.world.shared_options().is_some()
    }

    /// Returns the time for which a request to a host waits for other hosts; 0 without hosts.
    pub(super) fn call_timeout(&self) -> Span {
        let hosting = self.cluster.world.setup.hosting;
        hosting.map_or(Span(0), |it| it.options.call_timeout)
    }

    pub(super) fn is_awake(&self, node: NodeId) -> bool {
        self.cluster.is_up(node) && !self.cluster.is_paused(node)
    }

    /// Asks a host to create the selected group, and repeats that until the group has committed an entry.
    pub(super) fn create(&mut self) {
        let group = self.cluster.world.group;
        if self.cluster.world.judge.commit_index() > Index(0) {
            return;
        }
        let (mut draw, nodes) = (Draw::new(self.plan.seed ^ group.0, GROUPS), self.plan.nodes);
        let (first, size) = (
            draw.below(nodes),
            draw.pick(&[1, 2, 3, 3, 3, 3, 5]).min(nodes),
        );
        let hosts = (first..first + size).map(|host| NodeId(1 + host % nodes));
        let node = NodeId(1 + self.cluster.draw(nodes));
        if self.is_awake(node) {
            self.cluster.create_group(node, hosts.collect());
        }
        self.after(OPERATOR_DELAY, Act::Create(group));
    }

    /// Deletes all stores of the selected group, and then creates it again.
    pub(super) fn recreate(&mut self) {
        let (group, nodes) = (self.cluster.world.group, self.cluster.nodes());
        self.agenda
            .retain(|(_, act)| *act != Act::Create(group) && *act != Act::Recreate(group));
        // A removal that still runs would also remove the successor.
        let is_removing = self.cluster.world.runs_removal();
        for node in nodes.iter().filter(|_| !is_removing) {
            self.delete(*node, true);
        }
        if is_removing || nodes.iter().any(|node| self.cluster.world.has_store(*node)) {
            return self.after(self.plan.options.election_timeout, Act::Recreate(group));
        }
        self.hit("recreated");
        self.cluster.forget_group();
        let _ = (take(&mut self.harmed), take(&mut self.lost));
        self.create();
    }

    /// Deletes a replica of the selected group if its host agrees, and a store that has none. Returns whether it does.
    pub(super) fn delete(&mut self, node: NodeId, force: bool) -> bool {
        if !self.is_awake(node) {
            return false;
        }
        let is_useless = self.harmed.contains(&node) || self.lost.contains(&node);
        let is_deleted = self.cluster.delete(node, force || is_useless);
        // In a shared log, a store without a replica is being created or deleted.
        if is_useless || (force && !is_deleted && !self.has_shared_log()) {
            self.discard(node);
        }
        is_deleted
    }

    fn discard(&mut self, node: NodeId) {
        self.cluster.world.discard_store(node);
        self.harmed.remove(&node);
        self.lost.remove(&node);
    }
}
