//! The end of a run with many groups: they recover, fall silent, and survive the loss of a host (G3 to G6).
//!
//! Invariant: no group gets a request while it has to wake or to fall silent, because requests hide missing wake-ups.

use raft_core::collections::IdMap;
use raft_core::{Body, GroupId, Index, Member, NodeId, RoleKind, Span};

use super::Electorate;
use crate::draw::Draw;
use crate::events::order::AdminCommand;
use crate::judge::Invariant;
use crate::simulation::plan::fault::{Fault, FaultKind};
use crate::simulation::plan::{OUTAGE, Target};
use crate::simulation::run::Run;
use crate::workload::machine::{Machine, place};
use crate::world::Deletion;

/// The periods within which a settled group has to be silent once. Each lasts two of the longest election timeouts.
const SILENCE_WINDOWS: u64 = 20;
/// The attempts to remove a member, which a leader refuses while another change is in progress.
const REMOVAL_ATTEMPTS: u64 = 20;
/// The number of commands and of snapshot requests that pile up at a replica that hangs.
const STUCK_ROUNDS: u64 = 20;

/// The progress and the traffic of a group up to some moment.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Activity {
    commit_index: Index,
    /// The highest index in the logs of its replicas. A single voter appends entries without sending anything.
    last_index: Option<Index>,
    /// The number of messages that its replicas have sent.
    sent: u64,
}

impl<S: Machine + 'static> Run<S> {
    /// Ends all faults, and checks that the groups recover, fall silent, and wake when they have to.
    pub(in crate::simulation) fn heal_groups(&mut self) {
        self.in_each_group(|run| run.note("everything heals, and requests end"));
        self.agenda.retain(|(_, act)| act.creates());
        self.cluster.links.mend_all();
        self.in_each_group(|run| run.heal(&run.cluster.nodes()));
        self.end_procedures();
        self.in_each_group(Self::recover_group);

        // A creation that is still pending would replace the stores that are deleted next.
        self.run_for(self.call_timeout());
        self.in_each_group(Self::tidy_group);
        if self.has_operator && !self.is_over() {
            self.operate();
        }

        // No request is pending, so old copies of the calls between hosts must bring no deleted store back (G2).
        self.cluster.repeat_calls();
        if self.has_operator {
            // An old order of a procedure still changes a group whose configuration is the one that it names.
            self.wait(2, |_| false);
            self.settle_groups();
        }
        self.fall_silent(None);

        let mut draw = Draw::new(self.plan.seed, OUTAGE);
        let host = NodeId(draw.between(1, self.plan.nodes));
        self.lose_host(host, &mut draw);
        self.fall_silent(None);

        // After a restart, a node does not campaign until the promises of its previous boot have ended.
        self.run_for(Span(2 * self.plan.options.lease_promise.0));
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

        // Neither of these checks leaves the groups whole, so a run ends with only one of them.
        if !self.outlast_full_disks() {
            self.in_group(GroupId(0), Self::get_stuck);
        }
    }

    /// Executes the events of a period.
    fn run_for(&mut self, span: Span) {
        self.run_until(self.cluster.now() + span, |_| false);
    }

    /// Checks that the selected group converges. One that has lost too many stores is created again first.
    fn recover_group(&mut self) {
        for node in self.cluster.nodes() {
            if self.is_harmed(node) {
                self.delete(node, Deletion::Forced);
                // A leader that needed this store steps down.
                self.wait(2, |_| false);
            }
            // The start is repeated: a host refuses a store while it deletes it, or waits for another one.
            let has_started = self.patiently(|run| {
                let has_store = run.cluster.world.has_store(node);
                if has_store {
                    run.start_store(node);
                }
                !has_store || run.cluster.is_running(node)
            });
            let text = format!("a sound store does not start on the healed host {node}");
            self.require(has_started, Invariant::IdleGroupsWake, &text);
        }

        let mut has_settled = self.await_convergence();
        let may_be_lost = self.may_be_lost();
        if has_settled && may_be_lost {
            // The leader may not have noticed yet that it has lost its majority.
            self.wait(2, |_| false);
            // After late votes, a new leader waits longer for its majority.
            let has_noticed = self.patiently(|run| !run.is_led_without_quorum());
            let text = "a leader whose voters are lost does not step down";
            self.require(has_noticed, Invariant::IdleGroupsWake, text);
            has_settled = self.await_convergence();
        }
        if !has_settled && may_be_lost && !self.is_over() {
            self.hit("lost-group");
            self.recreate();
            self.patiently(|run| run.judge().commit_index() == Index(0));
            has_settled = self.await_convergence();
        }
        let text = "a healed group without requests has no leader, or its logs do not converge";
        self.require(has_settled, Invariant::IdleGroupsWake, text);
        self.answer_everything();
    }

    /// Whether the selected group has a leader whose remaining stores are no quorum.
    fn is_led_without_quorum(&self) -> bool {
        let nodes = self.cluster.nodes();
        self.leader_status()
            .is_some_and(|leader| !self.is_quorum(&nodes, leader.configuration))
    }

    /// Whether the selected group is excused from recovery: it has lost stores that it never agreed
    /// to do without, and the remaining ones are no quorum.
    fn may_be_lost(&self) -> bool {
        let world = &self.cluster.world;
        // Only a store with entries has a vote. No creation or attachment succeeds with a blank one.
        let has_entries = |node: &NodeId| {
            world
                .status(*node)
                .is_some_and(|status| status.last.index > Index(0))
        };
        let mut able = self.cluster.nodes();
        able.retain(|node| has_entries(node) && !self.is_stranger(*node));

        let mut lost = world.group.deleted.difference(&world.group.released);
        if able.is_empty() {
            return lost.next().is_some();
        }
        // The deleted stores include blank ones, and those of the group's predecessors.
        let is_named = |store: &Member| self.believed().any(|(_, known)| known.is_voter(*store));
        // If a blank store is deleted during a creation, the next attempt names its successor. That
        // is another cluster, which the first attempt may leave without a quorum.
        let is_named_by_rival = |store: &Member| {
            let strangers = world.nodes().filter(|node| self.is_stranger(*node));
            let mut rivals = strangers.filter_map(|node| world.status(node));
            rivals.any(|rival| rival.configuration.is_voter(*store))
        };
        lost.any(|store| is_named(store) || is_named_by_rival(store)) && !self.can_go_on_with(&able)
    }

    /// Removes the members of the selected group that have no store, and deletes the stores that are no members.
    fn tidy_group(&mut self) {
        self.await_convergence();
        let members = |run: &Self| {
            run.leader_status()
                .map(|status| status.configuration.members())
        };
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
                self.delete(node, Deletion::Forced);
                // The deletion takes some time, and a crash of the host would leave the store.
                let member = self.cluster.world.server(node).member;
                let is_gone = self.patiently(|run| {
                    let world = &run.cluster.world;
                    world.server(node).member != member || !world.has_store(node)
                });
                let text = format!("the healed host {node} does not delete a store");
                self.require(is_gone, Invariant::OutcomesInTime, &text);
            }
        }
        self.let_the_willing_lead();
    }

    /// Removes a member. The leader refuses that while an attachment from before the healing is still in progress.
    fn remove_for_good(&mut self, member: Member) {
        for _ in 0..REMOVAL_ATTEMPTS {
            self.carry_out(AdminCommand::Remove { node: member.node });
            self.patiently(|run| run.cluster.world.group.orders.is_empty() && run.has_converged());
            let status = self.leader_status();
            if self.is_over() || status.is_none_or(|status| !status.configuration.contains(member))
            {
                return;
            }
            self.wait(8, |_| false);
        }
        let text = format!(
            "the member on host {} returns after each removal",
            member.node
        );
        self.require(false, Invariant::MembershipChanges, &text);
    }

    /// Waits until the selected group has one leader and all members have caught up. Returns whether that happens in time.
    pub(super) fn await_convergence(&mut self) -> bool {
        self.patiently(|run| run.is_led_without(None))
    }

    /// Whether the selected group has exactly one leader, and all of its members have caught up. `host` may lag, and must not lead.
    pub(super) fn is_led_without(&self, host: Option<NodeId>) -> bool {
        self.leaders() == 1 && self.cluster.leader() != host && self.has_converged_without(host)
    }

    /// Returns the number of running replicas of the selected group that take themselves for the leader.
    fn leaders(&self) -> usize {
        let world = &self.cluster.world;
        let statuses = world.nodes().filter_map(|node| world.status(node));
        statuses
            .filter(|status| status.role == RoleKind::Leader)
            .count()
    }

    /// Returns all hosts, without `host` if one is given.
    pub(super) fn hosts_but(&self, host: Option<NodeId>) -> Vec<NodeId> {
        let nodes = self.cluster.world.nodes();
        nodes.filter(|node| Some(*node) != host).collect()
    }

    /// Lets a host fail while the groups are idle, writes to some of them, and lets it return when they are idle again.
    fn lose_host(&mut self, host: NodeId, draw: &mut Draw) {
        let others = self.hosts_but(Some(host));
        let kind = draw_host_failure(draw);
        let can_send = matches!(
            kind,
            FaultKind::Isolate {
                outbound: false,
                ..
            }
        );
        let fault = Fault::new(self.cluster.now(), Target::Node(host), kind, Span(0));
        self.begin(self.plan.faults.len(), &fault);

        self.in_each_group(|run| run.check_reaction(host, &others));
        self.in_each_group(|run| {
            if draw.percent(50) && run.can_go_on_with(&others) {
                let commits = run.commits_something(&others);
                let text = "a linked majority does not commit";
                run.require(commits, Invariant::CommitsProposals, text);
            }
        });

        // A host that can send asks for votes, and gets replies. A node of a higher priority goes on asking to lead.
        if !can_send && self.plan.priorities.is_empty() {
            self.fall_silent(Some(host));
        }
        self.wait(2, |_| false);

        self.end(host, &fault);
        self.in_each_group(|run| {
            let has_woken = run.await_convergence();
            let text = format!("host {host} has returned, and an idle group does not catch up");
            run.require(has_woken, Invariant::IdleGroupsWake, &text);
        });
        self.in_each_group(Self::let_the_willing_lead);
    }

    /// Checks that the selected group notices the failure of a host. If the `others` are a majority, one of them has to lead.
    /// Otherwise the leader has to step down.
    fn check_reaction(&mut self, host: NodeId, others: &[NodeId]) {
        let has_majority = self.can_go_on_with(others);
        // A host that is a majority by itself may keep its leadership.
        if self.can_go_on_with(&[host]) {
            return;
        }

        let has_woken = if has_majority {
            self.patiently(|run| run.is_led_without(Some(host)))
        } else {
            self.patiently(|run| run.leaders() == 0)
        };
        let text = format!("host {host} has failed, and an idle group does not react");
        self.require(has_woken, Invariant::IdleGroupsWake, &text);
    }

    /// Checks that each group with a majority falls silent and frees its entries, unless its state machine needs the time. The
    /// `failed` host does not count.
    fn fall_silent(&mut self, failed: Option<NodeId>) {
        // Leases and comparisons of states need messages even in an idle group.
        let setup = &self.cluster.world.setup;
        if setup.options.lease_promise > Span(0) || setup.compare_interval > Span(0) {
            return;
        }

        let hosts = self.hosts_but(failed);
        // The groups that have not been silent yet, with their activity at the last look.
        let mut noisy: IdMap<GroupId, Option<Activity>> =
            self.cluster.groups().map(|group| (group, None)).collect();
        for _ in 0..SILENCE_WINDOWS {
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

    /// Whether these hosts have sent messages of the selected group since the last look, although it has committed nothing. At
    /// the first look, every group is noisy. `before` is the activity at the last look, and is updated.
    ///
    /// Also checks that a group without any activity has freed its entries.
    fn is_noisy(&mut self, hosts: &[NodeId], before: &mut Option<Activity>) -> bool {
        let world = &self.cluster.world;
        let statuses = hosts.iter().filter_map(|host| world.status(*host));
        let now = Activity {
            commit_index: world.group.judge.commit_index(),
            last_index: statuses.map(|status| status.last.index).max(),
            sent: hosts.iter().map(|host| world.server(*host).sent).sum(),
        };
        let Some(before) = before.replace(now) else {
            return true;
        };

        if before == now {
            let is_freed = hosts
                .iter()
                .filter_map(|host| world.status(*host))
                .all(|status| status.tail_bytes == 0);
            let text = "an idle replica keeps entries in memory";
            self.require(is_freed, Invariant::BudgetsHold, text);
        }
        // A group that commits without requests serves the deadlines of its state machine, and may send messages for that.
        before.commit_index == now.commit_index && before.sent < now.sent
    }

    /// Checks that the leader of the selected group finds a successor among followers that have long been silent.
    fn transfer_while_idle(&mut self) {
        if let Some(electorate) = self.electorate()
            && electorate.voters > 1
        {
            let request = self
                .cluster
                .order(electorate.leader, AdminCommand::Transfer { to: None });
            let is_done =
                self.patiently(|run| run.cluster.world.group.carried_out == Some(request));
            let text = "an idle leader does not transfer its leadership";
            self.require(is_done, Invariant::IdleGroupsWake, text);
            self.await_convergence();
        }
    }

    /// Loses the reports of priorities to a new leader of the selected group, and checks that it still avoids priority 0 as
    /// its successor when the group has become idle (V1).
    fn transfer_after_lost_reports(&mut self) {
        self.cluster
            .hold(|envelope| matches!(envelope.body, Body::Fitness { .. }));
        // It may be refused: a preferred node may have become leader at this very moment, and have heard nobody yet.
        if let Some(leader) = self.cluster.leader() {
            self.cluster
                .order(leader, AdminCommand::Transfer { to: None });
        }
        self.patiently(|run| run.cluster.world.group.orders.is_empty() && run.is_led_without(None));
        self.wait(1, |_| false);
        self.cluster.end_holding();
        self.wait(1, |_| false);

        let Some(Electorate { leader, others, .. }) = self.electorate() else {
            return;
        };
        let priorities = self.plan.priorities.clone();
        let priority = |node: NodeId| priorities[place(node)];
        let best_follower = others.into_iter().map(priority).max();
        let has_willing_successor = best_follower > Some(0);
        // A follower of a higher priority would ask for leadership, so the group would not be idle.
        let stays_idle = best_follower <= Some(priority(leader));
        if has_willing_successor && stays_idle && self.has_converged() {
            self.hit("lost-report");
            self.cluster
                .order(leader, AdminCommand::Transfer { to: None });
            self.wait(1, |run| {
                run.cluster.leader().is_some_and(|next| next != leader)
            });
            let avoids = self.cluster.leader().is_none_or(|next| priority(next) > 0);
            let text = "an idle leader prefers priority 0 as its successor";
            self.require(avoids, Invariant::ElectsLeader, text);
        }
        self.let_the_willing_lead();
        self.await_convergence();
    }

    /// Lets the leader of the selected group hang. One write must make it hand over. However many requests and snapshots
    /// then wait for it, another replica on its host must still commit and take a snapshot.
    fn get_stuck(&mut self) {
        let Some(electorate) = self.electorate() else {
            return;
        };
        let host = electorate.leader;
        let last = self.cluster.status(host).last;
        if let Some(process) = self.cluster.world.process_mut(host) {
            process.is_stuck = true;
        }

        // With fewer than three voters, the others are no majority without the replica that hangs.
        let can_be_replaced = electorate.voters > 2;
        for round in 0..STUCK_ROUNDS {
            let op = self.next_command();
            self.ask(host, op);
            // A refused command is not written, so the disk does not stall.
            if round == 0 && can_be_replaced && self.cluster.status(host).last > last {
                let has_moved = self.patiently(|run| run.cluster.leader() != Some(host));
                let text = "a leader whose disk stalls keeps its leadership";
                self.require(has_moved, Invariant::IdleGroupsWake, text);
            }
            self.cluster.snapshot(host);
            self.run_for(self.plan.options.heartbeat_interval);
        }
        self.check_neighbor(host);
    }

    /// Checks that another group commits and takes a snapshot on a host whose replica of the selected group hangs. It is the
    /// first group whose replica there knows a leader.
    fn check_neighbor(&mut self, host: NodeId) {
        let stuck = self.cluster.world.group.id;
        let knows_leader = |run: &mut Self| {
            let status = run.cluster.world.status(host);
            status.is_some_and(|status| status.leader.is_some())
        };
        let mut others = self.cluster.groups().filter(|group| *group != stuck);
        let Some(neighbor) = others.find(|group| self.in_group(*group, knows_leader)) else {
            return;
        };

        self.in_group(neighbor, |run| {
            run.hit("stuck-replica");
            let commits = run.commits_something(&[host]);

            let applied = run
                .cluster
                .world
                .status(host)
                .map(|status| status.last_applied);
            run.cluster.snapshot(host);
            let is_taken = run.patiently(|run| {
                let status = run.cluster.world.status(host);
                status.and_then(|status| Some(status.snapshot?.index)) >= applied
            });

            let text =
                format!("the replica of group {stuck} on host {host} hangs, and stops this one");
            run.require(commits && is_taken, Invariant::StuckReplicaIsAlone, &text);
        });
    }
}

/// Draws the failure of a host: a crash, a power failure, or a cut of its links in one or both directions.
fn draw_host_failure(draw: &mut Draw) -> FaultKind {
    match draw.below(5) {
        0 => FaultKind::Crash { actions: None },
        1 => FaultKind::PowerLoss {
            actions: None,
            pattern: draw.number(),
        },
        2 => FaultKind::Isolate {
            inbound: true,
            outbound: true,
        },
        3 => FaultKind::Isolate {
            inbound: false,
            outbound: true,
        },
        _ => FaultKind::Isolate {
            inbound: true,
            outbound: false,
        },
    }
}
