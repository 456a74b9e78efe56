//! Runs with many groups: their plans, and the operator who creates, moves, deletes and recreates the groups.
//!
//! Invariant: the group of a fault follows from its time, and that of a request from its number, so shrinking keeps both.

use std::collections::BTreeSet;

use raft_core::groups::GroupsOptions;
use raft_core::wal::SharedWalOptions;
use raft_core::{GroupId, Index, NodeId, Span, Time};

use super::agenda::Act;
use super::plan::fault::{Fault, FaultKind};
use super::plan::{GROUPS, HOSTS, MILLI, MOVES, Plan, SECOND, Scope, Target};
use super::run::{OPERATOR_DELAY, Run};
use crate::draw::Draw;
use crate::events::order::AdminCommand;
use crate::hash::mix;
use crate::judge::Judge;
use crate::workload::machine::Machine;
use crate::world::{Deletion, Hosting, place_of};

/// The number of consecutive requests that go to one group, so that the others are idle meanwhile.
const BURST: u64 = 16;

/// The damaged stores of one group.
#[derive(Default)]
pub(super) struct DamagedStores {
    /// Stores whose files were damaged while their nodes were stopped.
    pub(super) harmed: BTreeSet<NodeId>,
    /// Lost stores, which do not take part any more.
    pub(super) lost: BTreeSet<NodeId>,
}

/// Draws a number of groups within a range. It is the smaller of two draws, so small numbers are more frequent.
fn draw_group_count(draw: &mut Draw, (fewest, most): (u64, u64)) -> u64 {
    let first = draw.between(fewest, most);
    let second = draw.between(fewest, most);
    first.min(second)
}

impl Plan {
    /// Draws the plan of a seed for hosts. `group_range` has the fewest and the most groups.
    ///
    /// The faults are those of a single cluster. The commands of its operator are replaced by moves of groups between hosts.
    pub(super) fn draw_on_hosts(seed: u64, scope: &Scope, group_range: (u64, u64)) -> Self {
        let mut draw = Draw::new(seed, MOVES);
        let hosts = draw.pick(&[3, 3, 4, 4, 5, 6, 7]);
        let nodes = scope.nodes.or(Some(hosts));
        let mut plan = Self::draw(seed, &Scope { nodes, ..*scope });
        // Every host can take a replica of any group, so none is a spare.
        plan.spares = 0;
        plan.faults.retain(|fault| {
            !matches!(
                fault.kind,
                FaultKind::Order { .. } | FaultKind::SoloStopped { .. }
            )
        });

        let groups = plan.group_count(group_range);
        let mean_gap = draw.pick(&[1, 3, 10]) * SECOND;
        let mut at = draw.below(mean_gap);
        while at < plan.time.0 && plan.profile.is_swarm() {
            plan.draw_move(&mut draw, at, groups);
            at += draw.below(2 * mean_gap) + 1;
        }
        plan.end_orders();
        plan
    }

    /// Draws commands for one group, from the time `at` on: a host is added, another is removed and deleted, and may return at
    /// once. Any of the commands may be left out.
    fn draw_move(&mut self, draw: &mut Draw, mut at: u64, groups: u64) {
        let new = NodeId(draw.between(1, self.nodes));
        let old = NodeId(draw.between(1, self.nodes));
        // Each command with its probability in percent.
        let orders = [
            (10, AdminCommand::StepDown),
            (20, AdminCommand::Transfer { to: None }),
            (80, AdminCommand::Attach { node: new }),
            (10, AdminCommand::Demote { node: old }),
            (80, AdminCommand::Remove { node: old }),
            (90, AdminCommand::Reset),
            (50, AdminCommand::Attach { node: old }),
        ];

        if draw.percent(10) {
            let recreation = Fault::new(Time(at), Target::Leader, FaultKind::Recreate, Span(0));
            self.faults.push(recreation);
        }
        for (percent, order) in orders {
            // The group of a command is its time modulo `groups`, so a delay has to be a multiple of that number.
            at += draw.below(1_500 * MILLI) / groups * groups;
            // A reset deletes the replica of the host that gets it.
            let at_leader = order != AdminCommand::Reset && draw.percent(80);
            if draw.percent(percent) {
                self.push_order(at, Target::leader_or(old, at_leader), order);
            }
        }
    }

    /// Returns the number of groups that [`Plan::hosting`] draws for this seed.
    pub(super) fn group_count(&self, group_range: (u64, u64)) -> u64 {
        draw_group_count(&mut Draw::new(self.seed, HOSTS), group_range)
    }

    /// Draws the number of groups and the options of the hosts. `group_range` has the fewest and the most groups.
    pub(super) fn hosting(&self, group_range: (u64, u64), shares_log: bool) -> Hosting {
        let mut draw = Draw::new(self.seed, HOSTS);
        let groups = draw_group_count(&mut draw, group_range);

        let mut options = GroupsOptions::default();
        options.pulse_interval = self.options.heartbeat_interval;
        options.link_timeout = self.options.election_timeout;
        options.call_timeout = Span(20 * options.link_timeout.0);
        // Each limit is either generous, or so small that a short run reaches it.
        options.drain_replicas_max = draw.pick(&[4, 16, 256]);
        options.campaigns_max = draw.pick(&[2, 512]);
        options.snapshots_received_max = draw.pick(&[1, 4]);
        options.tail_bytes_max = draw.pick(&[1_000, options.tail_bytes_max]);
        options.undurable_bytes_max = draw.pick(&[1_000, options.undurable_bytes_max]);
        options.requests_max = draw.pick(&[10, options.requests_max]);

        let log = shares_log.then(|| self.draw_shared_log(&mut draw, groups));
        options.shared_event_bytes = draw.pick(&[0, 4 << 10, 32 << 10]);
        Hosting {
            groups,
            options,
            log,
        }
    }

    /// Draws a small shared log, so that it is cleaned often. The state of all stores takes a small part of a segment.
    fn draw_shared_log(&self, draw: &mut Draw, groups: u64) -> SharedWalOptions {
        let mut options = SharedWalOptions::default();
        // A page has 4 KiB, which is a single block on a disk with large blocks.
        let pages = if self.disk_traits().large_blocks {
            8
        } else {
            2
        };
        options.segment_bytes = (pages + groups / 3) * (4 << 10);
        options.log_bytes_max = draw.pick(&[4, 4, 6, 16]) * options.segment_bytes;
        options
    }

    /// Adapts the faults to hosts with a shared log.
    pub(super) fn share_logs(&mut self) {
        // Half of the crashes between actions wait a hundred times as long, so that they can meet a copy of entries.
        for fault in &mut self.faults {
            if let FaultKind::Crash { actions } | FaultKind::PowerLoss { actions, .. } =
                &mut fault.kind
                && let Some(actions) = actions
                && *actions % 2 == 1
            {
                *actions *= 100;
            }
        }

        // No store has a log of its own that a fault could damage or replace.
        self.faults.retain(|fault| {
            let is_outside_the_model = matches!(
                fault.kind,
                FaultKind::Rollback { .. } | FaultKind::Lies { .. } | FaultKind::Clone
            );
            !is_outside_the_model && !fault.kind.ends_a_store()
        });
    }
}

impl<S: Machine + 'static> Run<S> {
    /// Does some work with a group selected.
    pub(super) fn in_group<T>(&mut self, group: GroupId, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.cluster.select(group);
        let result = work(self);
        self.cluster.select(before);
        result
    }

    /// Does some work once for each group, with that group selected.
    pub(super) fn in_each_group(&mut self, mut work: impl FnMut(&mut Self)) {
        for group in self.cluster.groups() {
            self.in_group(group, &mut work);
        }
    }

    /// Returns the checker of the selected group.
    pub(super) fn judge(&self) -> &Judge<S> {
        &self.cluster.world.group.judge
    }

    pub(super) fn judge_mut(&mut self) -> &mut Judge<S> {
        &mut self.cluster.world.group.judge
    }

    /// Returns the damaged stores of the selected group.
    pub(super) fn damaged(&self) -> &DamagedStores {
        &self.damaged[place_of(self.cluster.world.group.id)]
    }

    pub(super) fn damaged_mut(&mut self) -> &mut DamagedStores {
        &mut self.damaged[place_of(self.cluster.world.group.id)]
    }

    pub(super) fn is_harmed(&self, node: NodeId) -> bool {
        self.damaged().harmed.contains(&node)
    }

    pub(super) fn is_lost(&self, node: NodeId) -> bool {
        self.damaged().lost.contains(&node)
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
            } else if run.is_harmed(node) {
                // The damage has left no file, so the store counts as deleted.
                run.discard(node);
            }
        });
    }

    /// Whether the replicas of each host share one log.
    pub(super) fn has_shared_log(&self) -> bool {
        self.cluster.world.shared_options().is_some()
    }

    /// Returns the time for which a request to a host waits for other hosts; 0 without hosts.
    pub(super) fn call_timeout(&self) -> Span {
        let hosting = self.cluster.world.setup.hosting;
        hosting.map_or(Span(0), |hosting| hosting.options.call_timeout)
    }

    /// Whether the process of a machine runs and is not paused.
    pub(super) fn is_awake(&self, node: NodeId) -> bool {
        self.cluster.is_up(node) && !self.cluster.is_paused(node)
    }

    /// Returns the hosts on which a group is created. They depend only on the seed and the group, so
    /// every attempt names the same ones.
    pub(super) fn first_hosts(&self, group: GroupId) -> Vec<NodeId> {
        let nodes = self.plan.nodes;
        let mut draw = Draw::new(self.plan.seed ^ group.0, GROUPS);
        let first = draw.below(nodes);
        let size = draw.pick(&[1, 2, 3, 3, 3, 3, 5]).min(nodes);
        Vec::from_iter((first..first + size).map(|host| NodeId(1 + host % nodes)))
    }

    /// Asks a host to create the selected group, and repeats that until the group has committed an entry.
    pub(super) fn create(&mut self) {
        let group = self.cluster.world.group.id;
        if self.judge().commit_index() > Index(0) {
            return;
        }

        // Any host can be asked, even one that gets no replica.
        let node = NodeId(1 + self.cluster.draw(self.plan.nodes));
        if self.is_awake(node) {
            self.cluster.create_group(node, self.first_hosts(group));
        }
        self.after(OPERATOR_DELAY, Act::Create(group));
    }

    /// Deletes all stores of the selected group, and then creates it again. While a store remains, this is repeated after
    /// each election timeout.
    pub(super) fn recreate(&mut self) {
        let group = self.cluster.world.group.id;
        let nodes = self.cluster.nodes();
        self.agenda
            .retain(|(_, act)| *act != Act::Create(group) && *act != Act::Recreate(group));

        // A removal that still runs would also remove the successor.
        let is_removing = self.cluster.world.runs_removal();
        if !is_removing {
            for node in &nodes {
                self.delete(*node, Deletion::Forced);
            }
        }
        if is_removing || nodes.iter().any(|node| self.cluster.world.has_store(*node)) {
            return self.after(self.plan.options.election_timeout, Act::Recreate(group));
        }

        self.hit("recreated");
        self.cluster.forget_group();
        *self.damaged_mut() = DamagedStores::default();
        self.create();
    }

    /// Asks a host to delete its replica of the selected group, and returns whether the host does. A damaged or lost store is
    /// always deleted. So is a store without a replica, if the deletion is forced.
    pub(super) fn delete(&mut self, node: NodeId, deletion: Deletion) -> bool {
        if !self.is_awake(node) {
            return false;
        }
        let is_useless = self.is_harmed(node) || self.is_lost(node);
        let asked = if is_useless {
            Deletion::Forced
        } else {
            deletion
        };
        let is_deleted = self.cluster.delete(node, asked);

        // A host refuses a forced deletion only if it has no replica. The operator then removes the files. In a shared log,
        // however, a store without a replica is being created or deleted.
        let has_no_replica = deletion == Deletion::Forced && !is_deleted;
        if is_useless || (has_no_replica && !self.has_shared_log()) {
            self.discard(node);
        }
        is_deleted
    }

    /// Removes the files of a node's store, and forgets its damage.
    fn discard(&mut self, node: NodeId) {
        self.cluster.world.discard_store(node);
        self.damaged_mut().harmed.remove(&node);
        self.damaged_mut().lost.remove(&node);
    }
}
