//! The procedures about leadership, which work in passes: take an inventory, judge it, transfer, and begin again.
//!
//! Invariant: success is reported only from an inventory that shows it, never from the answers to transfers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::quorum::Tally;
use crate::types::{GroupId, Member, NodeId, Time};

use super::balance::{self, Targets};
use super::context::Context;
use super::interface::{Obstacle, Report};
use super::inventory::{ALL_GROUPS, Collector, Inventory, Stores};
use super::messages::Page;
use super::transfers::{Transfer, Transfers};

/// The passes without progress after which it gives up. They are a link timeout apart, so a host that has just started has time
/// to catch up, and a busy replica is seen at a moment when it is up to date.
const FRUITLESS_MAX: u32 = 8;

#[derive(Debug)]
pub(super) enum Purpose {
    Balance,
    HandOver {
        deadline: Time,
    },
    CheckStop {
        host: NodeId,
        /// The groups that an earlier pass has found safe. Under load, some of thousands always lag for a moment.
        safe: BTreeSet<GroupId>,
    },
}

#[derive(Debug)]
pub(super) struct Passes {
    purpose: Purpose,
    stage: Stage,
    /// The groups that the last pass has found not to be done.
    remaining: Vec<(GroupId, Obstacle)>,
    /// The least work that any pass has left, and the number of passes since.
    least_work: usize,
    fruitless: u32,
    /// The inventories of this pass that were dropped, because their answers had aged.
    aged: u32,
}

#[derive(Debug)]
enum Stage {
    Collecting(Collector),
    /// The next pass begins when the transfers have ended, but not before this time.
    Transferring(Transfers, Time),
}

/// The result of a pass.
#[derive(Default)]
struct Verdict {
    remaining: Vec<(GroupId, Obstacle)>,
    transfers: Vec<Transfer>,
    /// A number that falls with each progress.
    work: usize,
}

impl Passes {
    pub(super) fn new(now: Time, purpose: Purpose) -> Self {
        Self {
            purpose,
            stage: Stage::Transferring(Transfers::default(), now),
            remaining: Vec::new(),
            least_work: usize::MAX,
            fruitless: 0,
            aged: 0,
        }
    }

    pub(super) fn collector(&self) -> Option<u64> {
        match &self.stage {
            Stage::Collecting(collector) => Some(collector.call()),
            Stage::Transferring(..) => None,
        }
    }

    pub(super) fn on_page(&mut self, now: Time, host: NodeId, page: Page) {
        if let Stage::Collecting(collector) = &mut self.stage {
            collector.add(now, host, page);
        }
    }

    pub(super) fn on_transferred(&mut self, call: u64) {
        if let Stage::Transferring(transfers, _) = &mut self.stage {
            transfers.on_ended(call);
        }
    }

    /// Goes on as far as possible, and returns whether it has ended.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        report: &mut Report,
    ) -> Result<bool, Obstacle> {
        loop {
            match &mut self.stage {
                Stage::Transferring(transfers, earliest) => {
                    let is_late = match self.purpose {
                        Purpose::HandOver { deadline } => context.has_reached(deadline),
                        Purpose::Balance | Purpose::CheckStop { .. } => false,
                    };
                    let is_due =
                        is_late || (transfers.poll(context) && context.has_reached(*earliest));
                    if !is_due {
                        return Ok(false);
                    }
                    self.aged = 0;
                    self.stage = Stage::Collecting(self.purpose.collector(context));
                }
                Stage::Collecting(collector) => {
                    let Some(inventory) = collector.poll(context)? else {
                        return Ok(false);
                    };
                    let is_check = matches!(self.purpose, Purpose::CheckStop { .. });
                    if is_check && inventory.has_aged && self.aged + 1 < FRUITLESS_MAX {
                        // A voter may have failed since it answered. Over links that are always slow, the last inventory has to do.
                        self.aged += 1;
                        let answering = Vec::from_iter(inventory.answered.into_keys());
                        *collector = Collector::new(context, &answering, ALL_GROUPS);
                    } else if self.end_pass(context, &inventory, report)? {
                        report.unfinished = core::mem::take(&mut self.remaining);
                        return Ok(true);
                    }
                }
            }
        }
    }

    /// Judges an inventory, and returns whether that was the last pass.
    fn end_pass(
        &mut self,
        context: &mut Context<'_>,
        inventory: &Inventory,
        report: &mut Report,
    ) -> Result<bool, Obstacle> {
        let verdict = match &mut self.purpose {
            Purpose::Balance => {
                report.silent.clone_from(&inventory.silent);
                judge_balance(inventory)
            }
            Purpose::HandOver { .. } => judge_hand_over(inventory),
            Purpose::CheckStop { host, safe } => judge_stop(inventory, *host, safe)?,
        };
        self.remaining = verdict.remaining;
        report.total = report.total.max(report.finished + self.remaining.len());
        report.finished = report.total - self.remaining.len();
        self.fruitless = if verdict.work < self.least_work {
            0
        } else {
            self.fruitless + 1
        };
        self.least_work = self.least_work.min(verdict.work);
        let is_over = match self.purpose {
            Purpose::HandOver { deadline } => context.now >= deadline,
            Purpose::Balance | Purpose::CheckStop { .. } => false,
        };
        if is_over || self.remaining.is_empty() || self.fruitless >= FRUITLESS_MAX {
            return Ok(true);
        }
        let pause = if self.fruitless == 0 {
            // A transfer ends for the old leader a round trip before the new one is elected.
            context.options.pulse_interval
        } else {
            context.timeouts(1)
        };
        let mut transfers = Transfers::default();
        for transfer in verdict.transfers {
            if let Some(leader) = inventory
                .groups
                .get(&transfer.group)
                .and_then(Stores::leader)
            {
                transfers.push(context, transfer, leader);
            }
        }
        self.stage = Stage::Transferring(transfers, context.now + pause);
        Ok(false)
    }
}

impl Purpose {
    fn collector(&self, context: &mut Context<'_>) -> Collector {
        match self {
            // It needs no other host, so it also works beside earlier releases.
            Self::HandOver { .. } => Collector::new(context, &[context.node], ALL_GROUPS),
            Self::Balance | Self::CheckStop { .. } => Collector::of_all_hosts(context, ALL_GROUPS),
        }
    }
}

fn judge_balance(inventory: &Inventory) -> Verdict {
    let mut remaining = Vec::new();
    let mut leaders: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (group, stores) in &inventory.groups {
        if let Some(leader) = stores.leader() {
            *leaders.entry(leader.host).or_default() += 1;
        } else if stores.iter().any(|(_, view)| view.cluster().is_some()) {
            remaining.push((*group, Obstacle::NoLeader));
        }
    }
    // A group that gets its leader adds less than this to the squares.
    let leaderless = remaining.len().saturating_mul(2 * inventory.groups.len());
    let squares = leaders.values().map(|count| count.saturating_mul(*count));
    for transfer in balance::plan(inventory, Targets::Answering) {
        let to = transfer.to.unwrap_or(transfer.from);
        remaining.push((transfer.group, Obstacle::NotTransferred(to)));
    }
    Verdict {
        remaining,
        transfers: balance::plan(inventory, Targets::Fit),
        work: squares.fold(leaderless, usize::saturating_add),
    }
}

/// Judges an inventory of this host alone.
fn judge_hand_over(inventory: &Inventory) -> Verdict {
    let mut verdict = Verdict::default();
    let mut given: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (&group, stores) in &inventory.groups {
        let Some(leader) = stores.leader() else {
            continue;
        };
        let from = leader.host;
        let mut voters = leader.view.configuration.voters.iter();
        if voters.all(|voter| voter.node == from) {
            continue;
        }
        // Left to themselves, all leaders would choose the same host.
        let successors = leader.leading.successors.iter();
        let best = successors.max_by_key(|(member, priority)| {
            (*priority, Reverse(given.get(&member.node).copied()))
        });
        let to = best.map(|(member, _)| member.node);
        if let Some(host) = to {
            *given.entry(host).or_default() += 1;
        }
        verdict.transfers.push(Transfer { group, from, to });
        verdict
            .remaining
            .push((group, Obstacle::NotTransferred(from)));
    }
    verdict.work = verdict.remaining.len();
    verdict
}

fn judge_stop(
    inventory: &Inventory,
    host: NodeId,
    safe: &mut BTreeSet<GroupId>,
) -> Result<Verdict, Obstacle> {
    if !inventory.has_answered(host) {
        return Err(Obstacle::NoAnswer(host));
    }
    let mut verdict = Verdict::default();
    for (&group, stores) in &inventory.groups {
        if can_do_without(inventory, stores, host) {
            safe.insert(group);
        } else if !safe.contains(&group) || !may_only_lag(stores, host) {
            verdict.remaining.push((group, Obstacle::Needed(host)));
        }
    }
    verdict.work = verdict.remaining.len();
    Ok(verdict)
}

/// Returns whether a group goes on if a host stops.
fn can_do_without(inventory: &Inventory, stores: &Stores, host: NodeId) -> bool {
    // A replica that has halted is as good as stopped, and a restart may be its cure.
    let own = stores.at(host).filter(|view| view.is_running());
    let Some(member) = own.and_then(|view| view.member(host)) else {
        return true;
    };
    let Some(leader) = stores.leader() else {
        let mut views = stores.iter();
        return !views.any(|(_, view)| view.configuration.is_voter(member));
    };
    let configuration = &leader.view.configuration;
    if !configuration.is_voter(member) {
        return true;
    }
    let remains = |voter: Member| {
        let mut successors = leader.leading.successors.iter();
        let is_up_to_date = leader.view.member(leader.host) == Some(voter)
            || successors.any(|(successor, _)| *successor == voter);
        voter.node != host && is_up_to_date && stores.at(voter.node).is_some_and(|view| view.is_fit)
    };
    // The leader's view says nothing about the links between its followers.
    let mut candidates = configuration.voters.iter().filter(|voter| remains(**voter));
    candidates.any(|candidate| {
        let linked = inventory.answered.get(&candidate.node);
        let is_linked = |voter: Member| {
            voter == *candidate || linked.is_some_and(|linked| linked.contains(&voter.node))
        };
        configuration.tally(|voter| Some(remains(voter) && is_linked(voter))) == Tally::Won
    })
}

/// Returns whether the other voters of a group still answer and are fit. Otherwise an earlier pass no longer counts.
fn may_only_lag(stores: &Stores, host: NodeId) -> bool {
    let is_fit = |voter: Member| {
        Some(voter.node != host && stores.at(voter.node).is_some_and(|view| view.is_fit))
    };
    let latest = stores.latest();
    latest.is_some_and(|view| view.configuration.tally(is_fit) == Tally::Won)
}
