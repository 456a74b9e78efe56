//! An operator who runs procedures on healed hosts, is interrupted by faults, and repeats them. Their results are checked (G7).
//!
//! Invariant: one call runs at a time, and nothing else changes the members. So the state after a call has to be the reported one.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::collections::{IdMap, map_of, set_of, sort};
use raft_core::groups::{GroupHosts, Procedure, ProcedureError, Report};
use raft_core::{ChangeRefusal, Configuration, GroupId, Index, Members, NodeId, RequestId, Span};

use crate::draw::Draw;
use crate::judge::Invariant;
use crate::simulation::plan::fault::{Fault, FaultKind, pattern};
use crate::simulation::plan::{MILLI, OPERATION, Target};
use crate::simulation::run::Run;
use crate::workload::machine::{Machine, place};
use crate::world::{Deletion, Ending};

/// The calls without faults within which a procedure has to succeed. A leader gives up a catch-up that is slower than its limit.
const ATTEMPTS: u64 = 4;
/// The number of other changes of a group for which a procedure may wait.
const RIVALS: u64 = 16;
/// The fewest voters that survive the loss of a host.
pub(super) const TOLERANT: u64 = 3;

/// The latest committed configuration of a group.
pub(super) struct Committed {
    /// The index of its entry.
    index: Index,
    pub(super) configuration: Configuration,
}

/// The circumstances that keep a procedure from using all hosts, or from finishing all groups.
#[derive(Default)]
struct Limits {
    /// A host that stays down, so that it neither calls the procedure nor is hit by a fault.
    lost: Option<NodeId>,
    /// The groups that the procedure has to report as unfinished, because no host can succeed their member.
    stuck: BTreeSet<GroupId>,
}

impl Limits {
    /// Whether a procedure has reached all hosts that it needs, and has finished all groups that it can.
    fn is_success(&self, report: &Report) -> bool {
        let unfinished = report.unfinished.iter().map(|(group, _)| group);
        let mut obstacles = report.unfinished.iter().map(|(_, obstacle)| *obstacle);
        unfinished.eq(&self.stuck)
            && obstacles.all(|obstacle| obstacle == ProcedureError::NoSuccessor)
            && report.silent.is_empty()
    }
}

impl<S: Machine + 'static> Run<S> {
    /// Starts a procedure of the plan. Returns whether its host takes it.
    pub(in crate::simulation) fn begin_procedure(
        &mut self,
        node: NodeId,
        procedure: &Procedure,
    ) -> bool {
        if !self.is_awake(node) {
            return false;
        }
        self.cluster.run_procedure(node, procedure);
        // The plan has further requests for a removed group, so it is created again once the removal has ended.
        if let Procedure::Remove(groups) = procedure {
            for group in groups {
                self.in_group(*group, Self::recreate);
            }
        }
        true
    }

    /// Checks that all procedures end (V3).
    pub(super) fn end_procedures(&mut self) {
        let end = self.cluster.now() + self.procedure_timeout();
        let have_ended = self.run_until(end, |run| !run.cluster.world.runs_procedures());
        self.require(
            have_ended,
            Invariant::OutcomesInTime,
            "a procedure does not end",
        );
    }

    /// Returns the time in which a procedure can handle all groups one after the other, each behind the changes of other procedures.
    pub(super) fn procedure_timeout(&self) -> Span {
        let options = &self.plan.options;
        let catch_up = u64::from(options.catch_up_rounds) * options.catch_up_timeout.0;
        let each = RIVALS * (catch_up + self.patience().0) + 2 * self.call_timeout().0;
        Span(each * self.cluster.groups().count() as u64)
    }

    /// Gives all groups new hosts. Then runs one procedure that moves or removes replicas, and one that moves leaders or only
    /// reports.
    pub(super) fn operate(&mut self) {
        let draw = &mut Draw::new(self.plan.seed, OPERATION);
        let loses_disk = self.plan.nodes >= TOLERANT && draw.percent(30);
        // Every group has to survive the loss of the disk.
        let voters_min = if loses_disk { TOLERANT } else { 1 };
        self.set_hosts(draw, voters_min);

        if loses_disk {
            self.replace_host(draw);
        } else if draw.percent(50) {
            self.drain_host(draw);
        } else {
            self.remove_group(draw);
        }
        self.settle_groups();

        match draw.below(4) {
            _ if self.is_over() => {}
            0 => self.balance(draw),
            1 => self.hand_over(draw),
            2 => self.ask_to_stop(draw),
            _ => self.list_groups(draw),
        }
        self.settle_groups();

        if self.plan.state_costs().is_some() && !self.is_over() {
            self.in_group(GroupId(0), Self::operate_large_group);
            self.settle_groups();
        }
        self.operate_beside_faulty_host();
    }

    /// Checks that every group converges, and is then led by a node of the highest priority.
    pub(super) fn settle_groups(&mut self) {
        self.in_each_group(|run| {
            let is_settled = run.await_convergence();
            run.require(
                is_settled,
                Invariant::IdleGroupsWake,
                "a group does not settle after a procedure",
            );
            run.let_the_willing_lead();
        });
    }

    /// Moves every group to random hosts with at least `voters_min` voters, and checks that it gets exactly those.
    fn set_hosts(&mut self, draw: &mut Draw, voters_min: u64) {
        let groups = self.cluster.groups();
        let wanted = map_of(groups.map(|group| (group, self.plan.draw_hosts(draw, voters_min))));
        let before = self.configurations();
        self.repeat(
            draw,
            &Procedure::SetHosts(wanted.clone()),
            &Limits::default(),
        );
        self.check_moves(&before, |group, _, after| {
            same_hosts(after, &wanted[&group])
        });
    }

    /// Moves all replicas away from a random host. Checks that every group that can leave it does, and keeps its number of voters.
    fn drain_host(&mut self, draw: &mut Draw) {
        let from = self.plan.draw_host(draw);
        let to = self.hosts_but(Some(from));
        if to.is_empty() {
            return;
        }

        let before = self.configurations();
        let mut limits = Limits::default();
        for (group, committed) in &before {
            if lacks_successor(&committed.configuration, from, &to) {
                limits.stuck.insert(*group);
            }
        }

        self.repeat(draw, &Procedure::Drain { from, to }, &limits);
        self.check_moves(&before, |group, before, after| {
            let has_left = after.member_of(from).is_none() || limits.stuck.contains(&group);
            has_left && after.voters.len() == before.voters.len()
        });
    }

    /// Loses all stores of a host, and replaces it under its own id or by another host.
    fn replace_host(&mut self, draw: &mut Draw) {
        self.settle_groups();
        let old = self.plan.draw_host(draw);
        let new = if draw.percent(50) {
            old
        } else {
            self.plan.draw_host(draw)
        };
        let before = self.configurations();
        self.in_each_group(|run| {
            run.delete(old, Deletion::Forced);
            run.patiently(|run| !run.cluster.world.has_store(old));
        });

        // The hosts of each group after the replacement, and the hosts that the operator has to name for it.
        let mut expected = BTreeMap::new();
        let mut wanted = BTreeMap::new();
        for (group, Committed { configuration, .. }) in &before {
            let mut hosts = hosts_of(configuration);
            // A host cannot have two replicas of a group, so a group that is on both hosts only loses the old one.
            let is_on_both =
                configuration.member_of(old).is_some() && configuration.member_of(new).is_some();
            if old != new && is_on_both {
                hosts.voters.retain(|host| *host != old);
                hosts.learners.retain(|host| *host != old);
                wanted.insert(*group, hosts.clone());
            }
            for host in hosts.voters.iter_mut().chain(&mut hosts.learners) {
                if *host == old {
                    *host = new;
                }
            }
            expected.insert(*group, hosts);
        }

        // Under its own id, the host returns empty before the procedure. Otherwise it stays down until the procedure has ended.
        let mut limits = Limits::default();
        self.cluster.kill(old);
        if old == new {
            self.start(old);
        } else {
            limits.lost = Some(old);
        }
        self.repeat(draw, &Procedure::Replace { old, new, wanted }, &limits);
        self.start(old);
        self.check_moves(&before, |group, _, after| {
            same_hosts(after, &expected[&group])
        });
    }

    /// Removes the last group, checks that none of its stores is left, and creates it again.
    fn remove_group(&mut self, draw: &mut Draw) {
        // The sessions of clients would go on in the successor of group 0.
        let Some(group) = self.cluster.groups().last().filter(|group| group.0 > 0) else {
            return;
        };
        let removal = Procedure::Remove(set_of([group]));
        self.repeat(draw, &removal, &Limits::default());

        self.in_group(group, |run| {
            let world = &run.cluster.world;
            let is_gone = !world.nodes().any(|node| world.has_store(node));
            run.require_true(is_gone, "a removed group still has a store");
            if !run.is_over() {
                run.recreate();
            }
        });
    }

    /// Repeats a procedure that can use all hosts until it succeeds.
    pub(super) fn complete_procedure(&mut self, draw: &mut Draw, procedure: &Procedure) {
        self.repeat(draw, procedure, &Limits::default());
    }

    /// Runs a procedure on random hosts until it succeeds. Faults interrupt up to three calls, and one of the next
    /// [`ATTEMPTS`] has to succeed.
    fn repeat(&mut self, draw: &mut Draw, procedure: &Procedure, limits: &Limits) {
        let hosts = self.hosts_but(limits.lost);
        let interrupted = draw.below(4);
        let mut last = None;
        for attempt in 0..interrupted + ATTEMPTS {
            if self.is_over() {
                return;
            }
            let caller = draw.pick(&hosts);
            let order = self.cluster.run_procedure(caller, procedure);
            if attempt < interrupted {
                let victim = if draw.percent(50) {
                    caller
                } else {
                    draw.pick(&hosts)
                };
                self.interrupt(draw, victim);
            }

            last = self.ending_of(order);
            let report = last.as_ref().and_then(|ending| ending.as_ref().ok());
            if report.is_some_and(|report| limits.is_success(report)) {
                return;
            }
            let has_lagged = report.is_some_and(|report| self.await_lagging_members(report));
            // The first call without a fault may still meet a host that has just returned, or the
            // orders of an interrupted call.
            if attempt > interrupted && !has_lagged {
                break;
            }
        }

        let text = format!("{procedure:?} does not succeed on healthy hosts: {last:?}");
        self.require(false, Invariant::MembershipChanges, &text);
    }

    /// Waits for the groups in which a member has not caught up. A change does not wait for a
    /// present voter that still receives a snapshot, so the operator has to. Returns whether there
    /// was such a group.
    fn await_lagging_members(&mut self, report: &Report) -> bool {
        let mut has_lagged = false;
        for (group, obstacle) in &report.unfinished {
            if let ProcedureError::Change(ChangeRefusal::NotCaughtUp(_)) = obstacle {
                self.in_group(*group, Self::await_convergence);
                has_lagged = true;
            }
        }
        has_lagged
    }

    /// Lets a host fail and return, at any step of the procedure that runs. Nothing happens if the procedure ends first.
    fn interrupt(&mut self, draw: &mut Draw, host: NodeId) {
        // The delays span several orders of magnitude, so that they meet both early and late steps.
        let longest = draw.pick(&[1, 5 * MILLI, 50 * MILLI, 500 * MILLI, 2_000 * MILLI]);
        let at = self.cluster.now() + Span(draw.below(longest));
        if self.run_until(at, |run| !run.cluster.world.runs_procedures()) {
            return;
        }

        let kind = match draw.below(3) {
            0 => FaultKind::Crash { actions: None },
            1 => FaultKind::PowerLoss {
                actions: None,
                pattern: pattern(draw),
            },
            _ => FaultKind::Isolate {
                inbound: true,
                outbound: draw.percent(50),
            },
        };
        let fault = Fault::new(at, Target::Node(host), kind, Span(0));
        self.begin(self.plan.faults.len(), &fault);
        self.hit("interrupted-procedure");
        self.wait(draw.pick(&[0, 1, 8]), |_| false);
        self.end(host, &fault);
    }

    /// Waits for the end of a procedure. There is none if its host has stopped.
    pub(super) fn ending_of(&mut self, order: RequestId) -> Option<Ending> {
        self.end_procedures();
        self.cluster.endings.remove(&order)
    }

    /// Runs a procedure once, and returns its report. If it fails, that is a violation, and the report is empty.
    pub(super) fn call(&mut self, caller: NodeId, procedure: &Procedure) -> Report {
        let order = self.cluster.run_procedure(caller, procedure);
        let ending = self.ending_of(order);
        let text = format!("{procedure:?} fails: {ending:?}");
        let report = ending.and_then(Result::ok);
        self.require_true(report.is_some(), &text);
        report.unwrap_or_default()
    }

    /// Returns the latest committed configuration of each group that has one.
    pub(super) fn configurations(&self) -> IdMap<GroupId, Committed> {
        let mut all = IdMap::new();
        for group in self.cluster.world.groups() {
            if let Some((index, latest)) = group.judge.committed_configurations().pop_last() {
                let configuration = latest.clone();
                all.insert(
                    group.id,
                    Committed {
                        index,
                        configuration,
                    },
                );
            }
        }
        all
    }

    /// Checks the members and the stores of all groups after a procedure, and the configurations on the way. `is_wanted` gets a
    /// group with its configurations before and after the procedure.
    fn check_moves(
        &mut self,
        before: &IdMap<GroupId, Committed>,
        is_wanted: impl Fn(GroupId, &Configuration, &Configuration) -> bool,
    ) {
        for (group, committed) in self.configurations() {
            let after = committed.configuration;
            let since = before[&group].index;
            let before = &before[&group].configuration;
            self.in_group(group, |run| {
                let text = format!("a procedure has changed {before} into {after}");
                run.require_true(!after.is_joint() && is_wanted(group, before, &after), &text);

                // Exactly the members have stores.
                let world = &run.cluster.world;
                let hosts = world.nodes().filter(|node| world.has_store(*node));
                let stores = set_of(hosts.map(|node| world.server(node).member));
                let text = format!("a procedure has left {after} with the stores {stores:?}");
                run.require_true(stores.iter().eq(after.members().iter()), &text);

                // No configuration on the way is more fragile than both the first and the last.
                let least = failures_survived(&before.voters).min(failures_survived(&after.voters));
                let committed = run.judge().committed_configurations();
                let mut on_the_way = committed.range(since..).map(|(_, known)| known);
                let is_kept = on_the_way.all(|known| failures_survived(&known.voters) >= least);
                run.require_true(
                    is_kept,
                    "a group has survived fewer failures during a procedure than before and after",
                );
            });
        }
    }

    /// Reports that a procedure has broken its promise, unless a condition holds.
    pub(super) fn require_true(&mut self, holds: bool, text: &str) {
        self.require(holds, Invariant::ProceduresKeepTheirWord, text);
    }

    /// Returns the priority of the replicas on a host.
    pub(super) fn priority_of(&self, host: NodeId) -> u32 {
        let own = self.plan.priorities.get(place(host)).copied();
        own.unwrap_or(self.plan.options.priority)
    }
}

/// Returns how many of these voters can fail while a majority remains.
fn failures_survived(voters: &Members) -> usize {
    voters.len().saturating_sub(1) / 2
}

/// Returns the hosts of the voters and of the learners of a configuration.
pub(super) fn hosts_of(configuration: &Configuration) -> GroupHosts {
    let mut hosts = GroupHosts::of_voters(configuration.voters.iter().map(|voter| voter.node));
    hosts.learners = configuration
        .learners
        .iter()
        .map(|learner| learner.node)
        .collect();
    hosts
}

/// Whether a configuration has exactly the wanted voters and learners, in any order.
pub(super) fn same_hosts(configuration: &Configuration, wanted: &GroupHosts) -> bool {
    let mut sorted = wanted.clone();
    sort(&mut sorted.voters);
    sort(&mut sorted.learners);
    hosts_of(configuration) == sorted
}

/// Whether none of the hosts `to`, which are all but `from`, can succeed the member of a group on `from`.
fn lacks_successor(configuration: &Configuration, from: NodeId, to: &[NodeId]) -> bool {
    // A learner may succeed a voter, so a voter is stuck only if all hosts vote.
    let all_hosts_vote = configuration.voters.len() > to.len();
    // No member may succeed a learner.
    let is_learner = configuration
        .learners
        .iter()
        .any(|learner| learner.node == from);
    all_hosts_vote || (is_learner && configuration.members().len() > to.len())
}
