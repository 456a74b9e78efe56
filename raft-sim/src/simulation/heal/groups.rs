//! The end of a run with many groups: they recover, fall silent, and survive the loss of a host (G3 to G6).
//!
//! Invariant: no group gets a request while it has to wake or to fall silent, because requests hide missing wake-ups.

use std::collections::BTreeMap;

use raft_core::{Body, GroupId, Index, Member, NodeId, RoleKind, Span};

use super::Electorate;
use crate::base::draw::Draw;
use crate::events::order::Order;
use crate::judge::Invariant;
use crate::simulation::plan::fault::{Fault, FaultKind};
use crate::simulation::plan::{OUTAGE, Target};
use crate::simulation::run::Run;
use crate::workload::machine::{Machine, place};

/// The number of times in which a settled group may prove to be silent. Each lasts four election timeouts.
const WINDOWS: u64 = 20;

impl<S: Machine + 'static> Run<S> {
    pub(in crate::simulation) fn heal_groups(&mut self) {
        self.in_each_group(|run| run.note("everything heals, and requests end"));
        self.agenda.retain(|(_, act)| act.creates());
        self.cluster.links.mend_all();
        self.in_each_group(|run| run.heal(&run.cluster.nodes()));
        self.end_procedures();
        self.in_each_group(Self::recover_group);
        // A creation that is still pending would replace the stores that are deleted next.
        let end = self.cluster.now() + self.call_timeout();
        self.run_until(end, |_| false);
        self.in_each_group(Self::tidy_group);
        if self.has_operator && !self.is_over() {
            self.operate();
        }
        // No request is pending, so these copies must bring no deleted store back (G2).
        self.cluster.repeat_calls();
        self.fall_silent(None);
        let mut draw = Draw::new(self.plan.seed, OUTAGE);
        let host = NodeId(draw.between(1, self.plan.nodes));
        self.lose_host(host, &mut draw);
        self.fall_silent(None);
        // After a restart, a node does not campaign until the promises of its previous boot have ended.
        let end = self.cluster.now() + Span(2 * self.plan.options.lease_promise.0);
        self.run_until(end, |_| false);
        self.in_each_group(|run| {
            if !draw.percent(20) {
                return;
            }
            if run.plan.priorities.is_empty() {
                run.transfer_while_idle();
            } else {
                run.transfer_after_lost_reports();
            }
        });
        // Neither leaves the groups whole.
        if !self.outlast_full_disks() {
            self.in_group(GroupId(0), Self::get_stuck);
        }
    }

    /// Checks that the selected group converges. One that has lost too many stores is created again first.
    fn recover_group(&mut self) {
        for node in self.cluster.nodes() {
            if self.harmed.contains(&node) {
                self.delete(node, true);
                // A leader that needed this store steps down.
                self.wait(2, |_| false);
            }
            // A host refuses a store while it deletes it, or waits for another one.
            self.patiently(|run| {
                let has_store = run.cluster.world.has_store(node);
                if has_store {
                    run.start_store(node);
                }
                !has_store || run.cluster.is_running(node)
            });
        }
        let settles = |run: &mut Self| run.patiently(|run| run.is_led_without(None));
        let mut has_settled = settles(self);
        // Only a store with entries has a vote.
        let (world, mut able) = (&self.cluster.world, self.cluster.nodes());
        able.retain(|node| {
            world
                .status(*node)
                .is_some_and(|it| it.last.index > Index(0))
        });
        let is_new = able.is_empty() || world.judge.commit_index() == Index(0);
        let has_lost_stores = !world.deleted.is_subset(&world.released);
        let may_be_lost = has_lost_stores && (is_new || !self.can_go_on_with(&able));
        if !has_settled && may_be_lost && !self.is_over() {
            self.hit("lost-group");
            self.recreate();
            self.patiently(|run| run.cluster.world.judge.commit_index() == Index(0));
            has_settled = settles(self);
        }
        let text = "a healed group without requests has no leader, or its logs do not converge";
        self.require(has_settled, Invariant::IdleGroupsWake, text);
        self.answer_everything();
    }

    /// Removes the members of the selected group that have no store, and deletes the stores that are no members.
    fn tidy_group(&mut self) {
        self.patiently(|run| run.is_led_without(None));
        let members = |run: &Self| run.leader_status().map(|it| it.configuration.members());
        for member in members(self).unwrap_or_default() {
            if !self.takes_part(member) && !self.is_over() {
                self.remove_for_good(member);
            }
        }
        let Some(members) = members(self) else {
            return;
        };
        for node in self.cluster.nodes() {
            if !members.contains(&self.cluster.world.server(node).member) {
                self.delete(node, true);
                let member = self.cluster.world.server(node).member;
                self.patiently(|run| !run.takes_part(member) || !run.cluster.world.has_store(node));
            }
        }
        self.let_the_willing_lead();
    }

    /// Removes a member. The leader refuses that while an attachment from before the healing is still in progress.
    fn remove_for_good(&mut self, member: Member) {
        for _ in 0..WINDOWS {
            self.carry_out(Order::Remove { node: member.node });
            self.patiently(|run| run.cluster.world.orders.is_empty() && run.has_converged());
            let status = self.leader_status();
            if self.is_over() || status.is_none_or(|it| !it.configuration.contains(member)) {
                return;
            }
            self.wait(8, |_| false);
        }
    }

    /// Whether the selected group has exactly one leader, and all of its members have caught up, apart from one host.
    pub(super) fn is_led_without(&self, host: Option<NodeId>) -> bool {
        self.leaders() == 1 && self.cluster.leader() != host && self.has_converged_without(host)
    }

    fn leaders(&self) -> usize {
        let world = &self.cluster.world;
        let statuses = world.nodes().filter_map(|node| world.status(node));
        statuses.filter(|it| it.role == RoleKind::Leader).count()
    }

    pub(super) fn hosts_but(&self, host: Option<NodeId>) -> Vec<NodeId> {
        let nodes = self.cluster.world.nodes();
        nodes.filter(|node| Some(*node) != host).collect()
    }

    /// Lets a host fail while the groups are idle, writes to some of them, and lets it return when they are idle again.
    fn lose_host(&mut self, host: NodeId, draw: &mut Draw) {
        let (way, others) = (draw.below(5), self.hosts_but(Some(host)));
        let (inbound, outbound) = (way != 3, way != 4);
        let kind = match way {
            0 => FaultKind::Crash { actions: None },
            1 => FaultKind::PowerLoss {
                actions: None,
                pattern: draw.number(),
            },
            _ => FaultKind::Isolate { inbound, outbound },
        };
        let fault = Fault::new(self.cluster.now(), Target::Node(host), kind, Span(0));
        self.begin(self.plan.faults.len(), &fault);
        self.in_each_group(|run| {
            let goes_on = run.can_go_on_with(&others);
            let has_woken = run.can_go_on_with(&[host])
                || run.patiently(|run| {
                    if goes_on {
                        run.is_led_without(Some(host))
                    } else {
                        run.leaders() == 0
                    }
                });
            let text = format!("host {host} has failed, and an idle group does not react");
            run.require(has_woken, Invariant::IdleGroupsWake, &text);
        });
        self.in_each_group(|run| {
            if draw.percent(50) && run.can_go_on_with(&others) && !run.commits_something(&others) {
                run.require(
                    false,
                    Invariant::CommitsProposals,
                    "a linked majority does not commit",
                );
            }
        });
        // A host that can send asks for votes, and gets replies. A node of a higher priority goes on asking to lead.
        if outbound && self.plan.priorities.is_empty() {
            self.fall_silent(Some(host));
        }
        self.wait(2, |_| false);
        self.end(host, &fault);
        self.in_each_group(|run| {
            let has_woken = run.patiently(|run| run.is_led_without(None));
            let text = format!("host {host} has returned, and an idle group does not catch up");
            run.require(has_woken, Invariant::IdleGroupsWake, &text);
        });
        self.in_each_group(Self::let_the_willing_lead);
    }

    /// Checks that each group with a majority falls silent and frees its entries, unless its state machine needs the time.
    fn fall_silent(&mut self, failed: Option<NodeId>) {
        let (setup, hosts) = (&self.cluster.world.setup, self.hosts_but(failed));
        if setup.options.lease_promise > Span(0) || setup.compare_interval > Span(0) {
            return;
        }
        // The groups that have not been silent yet, with their commit index and their number of messages.
        let mut noisy: BTreeMap<GroupId, _> = self.cluster.groups().map(|it| (it, None)).collect();
        for _ in 0..WINDOWS {
            noisy.retain(|group, before| {
                self.in_group(*group, |run| {
                    run.can_go_on_with(&hosts) && run.is_noisy(&hosts, before)
                })
            });
            if noisy.is_empty() || self.is_over() {
                return;
            }
            self.wait(2, |_| false);
        }
        if let Some((group, _)) = noisy.pop_first() {
            let text = "a settled group does not fall silent";
            self.in_group(group, |run| {
                run.report(Invariant::SettledGroupsAreSilent, text)
            });
        }
    }

    /// Whether these hosts have sent messages of the selected group since the last look, and it has committed nothing.
    fn is_noisy(&mut self, hosts: &[NodeId], before: &mut Option<(Index, u64)>) -> bool {
        let world = &self.cluster.world;
        let sent = hosts.iter().map(|host| world.server(*host).sent).sum();
        let now = (world.judge.commit_index(), sent);
        let statuses = hosts.iter().filter_map(|host| world.status(*host));
        let is_freed = statuses.into_iter().all(|status| status.tail_bytes == 0);
        let text = "an idle replica keeps entries in memory";
        self.require(
            *before != Some(now) || is_freed,
            Invariant::BudgetsHold,
            text,
        );
        before
            .replace(now)
            .is_none_or(|before| before.0 == now.0 && before.1 < now.1)
    }

    /// Checks that the leader of the selected group finds a successor among followers that have long been silent.
    fn transfer_while_idle(&mut self) {
        if let Some(electorate) = self.electorate().filter(|it| it.voters > 1) {
            let request = (self.cluster).order(electorate.leader, Order::Transfer { to: None });
            let is_done = self.patiently(|run| run.cluster.world.carried_out == Some(request));
            let text = "an idle leader does not transfer its leadership";
            self.require(is_done, Invariant::IdleGroupsWake, text);
            self.patiently(|run| run.is_led_without(None));
        }
    }

    /// Loses the reports of priorities to a new leader of the selected group, and checks that it still avoids priority 0 as
    /// its successor when the group has become idle (V1).
    fn transfer_after_lost_reports(&mut self) {
        self.cluster
            .hold(|envelope| matches!(envelope.body, Body::Fitness { .. }));
        // It may be refused: a preferred node may have become leader at this very moment, and have heard nobody yet.
        if let Some(leader) = self.cluster.leader() {
            self.cluster.order(leader, Order::Transfer { to: None });
        }
        self.patiently(|run| run.cluster.world.orders.is_empty() && run.is_led_without(None));
        self.wait(1, |_| false);
        self.cluster.end_holding();
        self.wait(1, |_| false);
        let Some(Electorate { leader, others, .. }) = self.electorate() else {
            return;
        };
        let priorities = self.plan.priorities.clone();
        let priority = |node: NodeId| priorities[place(node)];
        let best = others.into_iter().map(priority).max();
        // Otherwise a follower asks for leadership, and the group is not idle.
        if best > Some(0) && best <= Some(priority(leader)) && self.has_converged() {
            self.hit("lost-report");
            self.cluster.order(leader, Order::Transfer { to: None });
            self.wait(1, |run| {
                run.cluster.leader().is_some_and(|next| next != leader)
            });
            let avoids = self.cluster.leader().is_none_or(|next| priority(next) > 0);
            let text = "an idle leader prefers priority 0 as its successor";
            self.require(avoids, Invariant::ElectsLeader, text);
        }
        self.let_the_willing_lead();
        self.patiently(|run| run.is_led_without(None));
    }

    /// Lets the leader of the selected group hang. One write must make it hand over. However many requests and snapshots
    /// then wait for it, another replica on its host must still commit and take a snapshot.
    fn get_stuck(&mut self) {
        let (
            Some(Electorate {
                leader: host,
                voters,
                ..
            }),
            stuck,
        ) = (self.electorate(), self.cluster.world.group)
        else {
            return;
        };
        let last = self.cluster.status(host).last;
        if let Some(process) = self.cluster.world.process_mut(host) {
            process.is_stuck = true;
        }
        for round in 0..20 {
            let op = self.next_command();
            self.ask(host, op);
            if round == 0 && voters > 2 && self.cluster.status(host).last > last {
                let has_moved = self.patiently(|run| run.cluster.leader() != Some(host));
                let text = "a leader whose disk stalls keeps its leadership";
                self.require(has_moved, Invariant::IdleGroupsWake, text);
            }
            self.cluster.snapshot(host);
            let end = self.cluster.now() + self.plan.options.heartbeat_interval;
            self.run_until(end, |_| false);
        }
        // Only the selected group has a status.
        let is_led = |run: &mut Self| {
            let status = run.cluster.world.status(host);
            status.is_some_and(|it| it.leader.is_some())
        };
        let mut others = self.cluster.groups().filter(|group| *group != stuck);
        let Some(other) = others.find(|group| self.in_group(*group, is_led)) else {
            return;
        };
        self.in_group(other, |run| {
            run.hit("stuck-replica");
            let commits = run.commits_something(&[host]);
            let applied = run.cluster.world.status(host).map(|it| it.last_applied);
            run.cluster.snapshot(host);
            let is_taken = run.patiently(|run| {
                run.cluster
                    .world
                    .status(host)
                    .and_then(|it| Some(it.snapshot?.index))
                    >= applied
            });
            let text =
                format!("the replica of group {stuck} on host {host} hangs, and stops this one");
            run.require(commits && is_taken, Invariant::StuckReplicaIsAlone, &text);
        });
    }
}
