//! An operator changes the members of a healed cluster with a large state, or restarts them one by
//! one. Without a further fault, the cluster has to serve throughout (V2).
//!
//! Invariant: a restore or a replay takes longer than a healed cluster may need for a command. So
//! a command shows every step that leaves the cluster waiting for one.

use raft_core::collections::map_of;
use raft_core::groups::{GroupHosts, Procedure};
use raft_core::replica::{Admin, HealthIssue};
use raft_core::{NodeId, RequestId, Span};

use super::Electorate;
use crate::draw::Draw;
use crate::events::order::AdminCommand;
use crate::judge::Invariant;
use crate::simulation::plan::LARGE_STATE;
use crate::simulation::run::Run;
use crate::workload::machine::Machine;
use crate::world::StateCosts;

/// The longest restore or replay, as a multiple of the time that a command may take. The shortest
/// is half as long.
const COST_FACTOR: u64 = 3;
/// The most commands that are sent while one step lasts. The pauses between them add up to several
/// restores.
const COMMANDS_MAX: u64 = 200;
/// The pause between two such commands is this part of the time that a command may take.
const PAUSE_DIVISOR: u64 = 4;
/// The most nodes that are restarted.
const RESTARTS_MAX: usize = 3;

impl<S: Machine + 'static> Run<S> {
    /// Runs one of the operations on a cluster of servers.
    pub(super) fn operate_large_state(&mut self) {
        self.cluster.links.mend_all();
        self.wait(8, Self::has_converged);
        let Some((leader, followers)) = self.whole_electorate() else {
            return;
        };
        let draw = &mut Draw::new(self.plan.seed, LARGE_STATE);
        if !self.plan.has_orders() || !self.serves_beside_a_change() {
            self.restart_in_turn(draw, |run, _| run.has_no_troubles());
        } else if draw.percent(30) {
            self.remove_leader_of_loading_voters(leader, &followers);
        } else {
            self.replace_only_voter(draw, leader, &followers);
        }
    }

    /// Runs one of the operations on the selected group of hosts.
    pub(super) fn operate_large_group(&mut self) {
        let Some((leader, followers)) = self.whole_electorate() else {
            return;
        };
        let draw = &mut Draw::new(self.plan.seed, LARGE_STATE);
        let mut hosts = self.cluster.nodes();
        hosts.retain(|host| !self.cluster.world.has_store(*host));
        let may_move = !hosts.is_empty() && self.serves_beside_a_change();
        if !may_move || (followers.len() >= 2 && draw.percent(50)) {
            self.restart_in_turn(draw, Self::may_host_stop);
        } else {
            self.move_to_one_host(draw, leader, hosts[0]);
        }
        let work_ends = self.cluster.end_state_costs();
        self.run_until(work_ends, |_| false);
    }

    /// Returns whether a node accepts a command while a change of members is pending at it.
    fn serves_beside_a_change(&self) -> bool {
        self.plan.options.requests_max > 1
    }

    /// Returns the leader and the other voters, if all of them are available.
    fn whole_electorate(&self) -> Option<(NodeId, Vec<NodeId>)> {
        let Electorate {
            leader,
            voters,
            others,
        } = self.electorate()?;
        let is_quiet = !self.is_over() && self.cluster.world.group.orders.is_empty();
        (is_quiet && others.len() + 1 == voters).then_some((leader, others))
    }

    /// Restarts voters one after the other, each as soon as that is approved.
    fn restart_in_turn(&mut self, draw: &mut Draw, approves: fn(&mut Self, NodeId) -> bool) {
        let Some((leader, mut voters)) = self.whole_electorate() else {
            return;
        };
        voters.insert(0, leader);
        if voters.len() < 3 {
            return;
        }
        if draw.percent(50) {
            self.take_snapshots(&voters);
        }

        self.hit("large-restart");
        self.make_state_large(0);
        let applied = |voter: &NodeId| Some(self.cluster.world.status(*voter)?.last_applied);
        let loaded = voters.iter().filter_map(applied).min().unwrap_or_default();
        for &node in voters.iter().take(RESTARTS_MAX) {
            let what = format!("the approved restarts before that of node {node}");
            if !self.serve_until(&what, |run| approves(run, node)) {
                return;
            }
            // A single loaded voter keeps the cluster in service, but the approval promises more.
            let is_loaded = |voter: &&NodeId| {
                let status = self.cluster.world.status(**voter);
                **voter != node && status.is_some_and(|status| status.last_applied >= loaded)
            };
            let has_majority = 2 * voters.iter().filter(is_loaded).count() > voters.len();
            let text =
                format!("node {node} may stop, but no majority of others has loaded its state");
            self.require(has_majority, Invariant::CommitsProposals, &text);

            self.cluster.kill(node);
            self.start(node);
        }
        self.require_service("an approved restart");
    }

    /// Returns whether no voter reports a trouble, which is what `raft-kv check` asks.
    fn has_no_troubles(&self) -> bool {
        let voters = self.cluster.leader().map(|leader| self.voters_of(leader));
        let is_well = |node| {
            let replica = self.cluster.world.replica(node);
            let now = self.cluster.local(node);
            let is_warning = |trouble: &HealthIssue| *trouble == HealthIssue::SlowLinks;
            replica.is_some_and(|replica| replica.troubles(now, Span(0)).iter().all(is_warning))
        };
        voters.is_some_and(|voters| voters.iter().all(|voter| is_well(voter.node)))
    }

    /// Returns whether `CheckStop` finds that the selected group can spare a host.
    fn may_host_stop(&mut self, host: NodeId) -> bool {
        let group = self.cluster.world.group.id;
        let order = self
            .cluster
            .run_procedure(host, &Procedure::CheckStop(host));
        let report = self.ending_of(order).and_then(Result::ok);
        report.is_some_and(|report| report.unfinished.iter().all(|(other, _)| *other != group))
    }

    /// Restarts all followers, and removes the leader while they load. Only it can serve then.
    fn remove_leader_of_loading_voters(&mut self, leader: NodeId, followers: &[NodeId]) {
        if followers.is_empty() {
            return;
        }
        self.take_snapshots(followers);
        self.make_state_large(0);
        for follower in followers {
            self.cluster.kill(*follower);
            self.start(*follower);
        }
        // The restarts are faults, and may have cost the leadership.
        self.wait(2, |_| false);
        if self.cluster.leader() == Some(leader) && self.commits_something(&[leader]) {
            self.hit("large-removal");
            let order = AdminCommand::Remove { node: leader };
            let request = self.cluster.order(leader, order);
            self.serve_during(request, order);
        }
    }

    /// Leaves one voter, and replaces it by an empty node, whose restores may fail.
    fn replace_only_voter(&mut self, draw: &mut Draw, leader: NodeId, followers: &[NodeId]) {
        let Some(&new) = followers.first() else {
            return;
        };
        for &node in followers {
            self.carry_out(AdminCommand::Remove { node });
        }
        let may_reset = |run: &mut Self| {
            let status = run.cluster.world.status(new);
            status.is_some_and(|status| Admin::check_reset(&status).is_ok())
        };
        if !self.wait(8, may_reset) || !self.reset(new) {
            return;
        }
        self.wait(2, |_| false);
        if self.whole_electorate() != Some((leader, Vec::new())) || !self.cluster.is_running(new) {
            return;
        }

        self.hit("large-replacement");
        self.upgrade_joiner(new);
        self.take_snapshots(&[leader]);
        self.make_state_large(draw.pick(&[0, 100]));
        let order = AdminCommand::Replace { old: leader, new };
        let request = self.cluster.order(leader, order);
        self.serve_during(request, order);

        // Once its store works, the node needs no restart.
        let work_ends = self.cluster.end_state_costs();
        self.run_until(work_ends, |_| false);
        if self.cluster.leader() == Some(leader) && !self.is_over() {
            self.carry_out(order);
        }
    }

    /// Moves the selected group to a host that has no replica of it, and whose restores may fail.
    fn move_to_one_host(&mut self, draw: &mut Draw, leader: NodeId, host: NodeId) {
        self.hit("large-move");
        self.take_snapshots(&[leader]);
        self.make_state_large(draw.pick(&[0, 100]));
        let wanted = map_of([(self.cluster.world.group.id, GroupHosts::of_voters([host]))]);
        let procedure = Procedure::SetHosts(wanted);
        let order = self.cluster.run_procedure(leader, &procedure);
        let what = format!("the move to host {host}");
        self.serve_until(&what, |run| !run.cluster.world.runs_procedures());
        self.require_service(&what);

        // The later checks expect stores only where the group has members.
        let work_ends = self.cluster.end_state_costs();
        self.run_until(work_ends, |_| false);
        self.ending_of(order);
        self.complete_procedure(draw, &procedure);
    }

    fn take_snapshots(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            self.cluster.snapshot(*node);
        }
        self.wait(1, |_| false);
    }

    fn make_state_large(&mut self, failing_percent: u64) {
        let cost = Span(COST_FACTOR * self.patience().0);
        self.cluster.state_costs = StateCosts {
            restore: cost,
            replay: cost,
            failing_percent,
            ..StateCosts::default()
        };
    }

    /// Checks that the cluster serves until a command of an operator has ended, and afterwards.
    fn serve_during(&mut self, request: RequestId, order: AdminCommand) {
        let what = format!("the command `{order}`");
        let has_ended = |run: &mut Self| !run.cluster.world.group.orders.contains_key(&request);
        self.serve_until(&what, has_ended);
        self.require_service(&what);
    }

    /// Checks that the cluster serves until a condition holds, which it has to do in the end.
    /// Returns whether the run goes on.
    fn serve_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) -> bool {
        let pause = Span(self.patience().0 / PAUSE_DIVISOR);
        for _ in 0..COMMANDS_MAX {
            if self.is_over() || holds(self) {
                return !self.is_over();
            }
            self.require_service(what);
            self.run_until(self.cluster.now() + pause, |_| false);
        }
        let text = format!("with a large state, there is no end to {what}");
        self.require(false, Invariant::OutcomesInTime, &text);
        false
    }

    fn require_service(&mut self, what: &str) {
        let serves = self.commits_something(&self.cluster.nodes());
        let text = format!("with a large state, the cluster ceases to serve through {what}");
        self.require(serves, Invariant::CommitsProposals, &text);
    }
}
