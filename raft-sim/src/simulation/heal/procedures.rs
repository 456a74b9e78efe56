//! An operator who runs procedures on healed hosts, is interrupted by faults, and repeats them. Their results are checked (G7).
//!
//! Invariant: one call runs at a time, and nothing else changes the members. So the state after a call has to be the reported one.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::groups::{GroupHosts, Obstacle, Procedure, Report};
use raft_core::{Configuration, GroupId, Index, Member, Members, NodeId, RequestId, Span};

use crate::base::draw::Draw;
use crate::judge::Invariant;
use crate::simulation::plan::fault::{Fault, FaultKind, pattern};
use crate::simulation::plan::{MILLI, OPERATION, Target};
use crate::simulation::run::Run;
use crate::workload::machine::{Machine, place};
use crate::world::Ending;

/// The calls without faults within which a procedure has to succeed. A leader gives up a catch-up that is slower than its limit.
const ATTEMPTS: u64 = 4;
/// The number of other changes of a group for which a procedure may wait.
const RIVALS: u64 = 16;
/// The fewest voters that survive the loss of a host.
const TOLERANT: u64 = 3;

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
    fn procedure_timeout(&self) -> Span {
        let options = &self.plan.options;
        let catch_up = u64::from(options.catch_up_rounds) * options.catch_up_timeout.0;
        let each = RIVALS * (catch_up + self.patience().0) + 2 * self.call_timeout().0;
        Span(each * self.cluster.groups().count() as u64)
    }

    /// Gives all groups new hosts, and then runs two other procedures.
    pub(super) fn operate(&mut self) {
        let draw = &mut Draw::new(self.plan.seed, OPERATION);
        let loses_disk = self.plan.nodes >= TOLERANT && draw.percent(30);
        self.set_hosts(draw, if loses_disk { TOLERANT } else { 1 });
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
    }

    pub(super) fn settle_groups(&mut self) {
        self.in_each_group(|run| {
            let is_settled = run.patiently(|run| run.is_led_without(None));
            run.require(
                is_settled,
                Invariant::IdleGroupsWake,
                "a group does not settle after a procedure",
            );
            run.let_the_willing_lead();
        });
    }

    fn set_hosts(&mut self, draw: &mut Draw, voters_min: u64) {
        let groups = self.cluster.groups();
        let wanted: BTreeMap<_, _> = groups
            .map(|group| (group, self.plan.draw_hosts(draw, voters_min)))
            .collect();
        let before = self.configurations();
        self.repeat(
            draw,
            &Procedure::SetHosts(wanted.clone()),
            None,
            &BTreeSet::new(),
        );
        self.check_moves(&before, |group, _, after| {
            same_hosts(after, &wanted[&group])
        });
    }

    fn drain_host(&mut self, draw: &mut Draw) {
        let from = self.plan.draw_host(draw);
        let to = self.hosts_but(Some(from));
        if to.is_empty() {
            return;
        }
        let before = self.configurations();
        // A learner may succeed a voter, but no member may succeed a learner.
        let is_everywhere = |known: &Configuration| {
            let is_learner = known.learners.iter().any(|learner| learner.node == from);
            known.voters.len() > to.len() || (is_learner && known.members().len() > to.len())
        };
        let stuck = before.iter().filter(|(_, (_, known))| is_everywhere(known));
        let stuck: BTreeSet<GroupId> = stuck.map(|(group, _)| *group).collect();
        self.repeat(draw, &Procedure::Drain { from, to }, None, &stuck);
        self.check_moves(&before, |group, before, after| {
            let has_left = after.member_of(from).is_none() || stuck.contains(&group);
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
            run.delete(old, true);
            run.patiently(|run| !run.cluster.world.has_store(old));
        });
        let mut expected = BTreeMap::new();
        let mut wanted = BTreeMap::new();
        for (group, (_, known)) in &before {
            let mut hosts = hosts_of(known);
            if old != new && known.member_of(old).is_some() && known.member_of(new).is_some() {
                hosts.voters.retain(|host| *host != old);
                hosts.learners.retain(|host| *host != old);
                wanted.insert(*group, hosts.clone());
            }
            let members = hosts.voters.iter_mut().chain(&mut hosts.learners);
            members
                .filter(|host| **host == old)
                .for_each(|host| *host = new);
            expected.insert(*group, hosts);
        }
        self.cluster.kill(old);
        if old == new {
            self.start(old);
        }
        let lost = (old != new).then_some(old);
        self.repeat(
            draw,
            &Procedure::Replace { old, new, wanted },
            lost,
            &BTreeSet::new(),
        );
        self.start(old);
        self.check_moves(&before, |group, _, after| {
            same_hosts(after, &expected[&group])
        });
    }

    fn remove_group(&mut self, draw: &mut Draw) {
        // The sessions of clients would go on in the successor of group 0.
        let Some(group) = self.cluster.groups().last().filter(|group| group.0 > 0) else {
            return;
        };
        self.repeat(
            draw,
            &Procedure::Remove(BTreeSet::from([group])),
            None,
            &BTreeSet::new(),
        );
        self.in_group(group, |run| {
            let world = &run.cluster.world;
            let is_gone = !world.nodes().any(|node| world.has_store(node));
            run.require_true(is_gone, "a removed group still has a store");
            if !run.is_over() {
                run.recreate();
            }
        });
    }

    /// Runs a procedure until it has finished all groups but the `stuck` ones. Faults may interrupt the first calls.
    fn repeat(
        &mut self,
        draw: &mut Draw,
        procedure: &Procedure,
        lost: Option<NodeId>,
        stuck: &BTreeSet<GroupId>,
    ) {
        let hosts = self.hosts_but(lost);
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
            if let Some(Ok(report)) = &last {
                let unfinished = report.unfinished.iter().map(|(group, _)| group);
                let mut obstacles = report.unfinished.iter().map(|(_, obstacle)| *obstacle);
                let is_expected = unfinished.eq(stuck)
                    && obstacles.all(|obstacle| obstacle == Obstacle::NoSuccessor);
                if is_expected && report.silent.is_empty() {
                    return;
                }
            }
        }
        let text = format!("{procedure:?} does not succeed on healthy hosts: {last:?}");
        self.require(false, Invariant::MembershipChanges, &text);
    }

    /// Lets a host fail and return, at any step of the procedure that runs.
    fn interrupt(&mut self, draw: &mut Draw, host: NodeId) {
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
    fn ending_of(&mut self, order: RequestId) -> Option<Ending> {
        self.end_procedures();
        self.cluster.endings.remove(&order)
    }

    /// Runs a procedure once, and returns its report.
    pub(super) fn call(&mut self, caller: NodeId, procedure: &Procedure) -> Report {
        let order = self.cluster.run_procedure(caller, procedure);
        let ending = self.ending_of(order);
        let text = format!("{procedure:?} fails: {ending:?}");
        let report = ending.and_then(Result::ok);
        self.require_true(report.is_some(), &text);
        report.unwrap_or_default()
    }

    /// Returns the latest committed configuration of each group, with its index.
    pub(super) fn configurations(&self) -> BTreeMap<GroupId, (Index, Configuration)> {
        let worlds = self.cluster.worlds();
        let latest = worlds.filter_map(|world| {
            let (index, latest) = world.judge.committed_configurations().pop_last()?;
            Some((world.group, (index, latest.clone())))
        });
        latest.collect()
    }

    /// Checks the members and the stores of all groups after a procedure, and the configurations on the way.
    fn check_moves(
        &mut self,
        before: &BTreeMap<GroupId, (Index, Configuration)>,
        is_wanted: impl Fn(GroupId, &Configuration, &Configuration) -> bool,
    ) {
        for (group, (_, after)) in self.configurations() {
            let (since, before) = &before[&group];
            self.in_group(group, |run| {
                let text = format!("a procedure has changed {before} into {after}");
                run.require_true(!after.is_joint() && is_wanted(group, before, &after), &text);

                let world = &run.cluster.world;
                let hosts = world.nodes().filter(|node| world.has_store(*node));
                let stores: BTreeSet<Member> =
                    hosts.map(|node| world.server(node).member).collect();
                let text = format!("a procedure has left {after} with the stores {stores:?}");
                run.require_true(stores.iter().eq(after.members().iter()), &text);

                let least = failures_survived(&before.voters).min(failures_survived(&after.voters));
                let committed = run.cluster.world.judge.committed_configurations();
                let mut on_the_way = committed.range(since..).map(|(_, known)| known);
                let is_kept = on_the_way.all(|known| failures_survived(&known.voters) >= least);
                run.require_true(
                    is_kept,
                    "a group has survived fewer failures during a procedure than before and after",
                );
            });
        }
    }

    pub(super) fn require_true(&mut self, holds: bool, text: &str) {
        self.require(holds, Invariant::ProceduresKeepTheirWord, text);
    }

    pub(super) fn priority_of(&self, host: NodeId) -> u32 {
        let own = self.plan.priorities.get(place(host)).copied();
        own.unwrap_or(self.plan.options.priority)
    }
}

fn failures_survived(voters: &Members) -> usize {
    voters.len().saturating_sub(1) / 2
}

pub(super) fn hosts_of(configuration: &Configuration) -> GroupHosts {
    let mut hosts = GroupHosts::of_voters(configuration.voters.iter().map(|voter| voter.node));
    hosts.learners = configuration
        .learners
        .iter()
        .map(|learner| learner.node)
        .collect();
    hosts
}

fn same_hosts(configuration: &Configuration, wanted: &GroupHosts) -> bool {
    let mut sorted = wanted.clone();
    sorted.voters.sort_unstable();
    sorted.learners.sort_unstable();
    hosts_of(configuration) == sorted
}
