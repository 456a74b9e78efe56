//! The procedures about leadership, which work in passes: take an inventory, judge it, transfer, and begin again.
//!
//! The procedure calls `poll` after each answer and at the times that it has scheduled in the `Context`. In an inventory,
//! `answered` maps each host to those to which its links are up. A leader's `successors` are the other voters that it knows to
//! be healthy and up to date. `is_fit` is a replica's own judgment, and is false on a host that is about to stop.
//!
//! Invariant: success is reported only from an inventory that shows it, never from the answers to transfers.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::collections::VecMap;
use crate::groups::interface::procedures::{ProcedureError, Report};
use crate::primitives::{GroupId, Member, NodeId, Time};
use crate::quorum::Tally;

use super::balance::{self, Targets};
use super::context::Context;
use super::disk_probe::Probes;
use super::inventory::{ALL_GROUPS, Collector, Inventory, Leader, Stores};
use super::transfers::{Transfer, Transfers};

/// The passes without progress after which it gives up. They are a link timeout apart, so a host that has just started has time
/// to catch up, and a busy replica is seen at a moment when it is up to date.
const FRUITLESS_MAX: u32 = 8;
/// The most inventories in one pass of a check. Over links that are always slow, the answers of each have aged, so the last has to do.
const INVENTORIES_MAX: u32 = 8;

/// The procedure that the passes serve.
#[derive(Debug)]
pub(super) enum Purpose {
    /// Even out the numbers of leaders of all hosts.
    Balance,
    /// Give away all leadership of this host.
    HandOver { deadline: Time },
    /// Find the groups that need a host for their majority. It transfers nothing.
    CheckStop {
        host: NodeId,
        /// The groups that an earlier pass has found safe. Under load, some of thousands always lag for a moment.
        safe: BTreeSet<GroupId>,
    },
}

/// A procedure about leadership in progress.
#[derive(Debug)]
pub(super) struct Passes {
    purpose: Purpose,
    stage: Stage,
    /// The groups that any pass has found not done.
    counted: BTreeSet<GroupId>,
    /// The least [`Verdict::work`] that any pass has left.
    least_work: usize,
    /// The number of passes since the last one that has lowered `least_work`.
    fruitless: u32,
    /// The inventories of this pass that were dropped, because their answers had aged.
    aged: u32,
    /// The hosts whose disks have not passed the latest probe.
    unproven: Vec<NodeId>,
}

#[derive(Debug)]
enum Stage {
    /// A pass probes the disks, before it takes the inventory of `hosts`.
    Probing { probes: Probes, hosts: Vec<NodeId> },
    /// A pass takes its inventory.
    Collecting(Collector),
    /// The next pass begins when the transfers have ended, but not before `pause_ends`.
    Transferring {
        transfers: Transfers,
        pause_ends: Time,
    },
}

/// The result of a pass.
#[derive(Default)]
struct Verdict {
    /// The groups that are not done. They are reported as unfinished if this is the last pass.
    remaining: Vec<(GroupId, ProcedureError)>,
    /// The transfers to carry out before the next pass.
    transfers: Vec<Transfer>,
    /// A number that falls with each progress.
    work: usize,
}

impl Passes {
    /// Returns a procedure whose first pass is due at once.
    pub(super) fn new(now: Time, purpose: Purpose) -> Self {
        Self {
            purpose,
            stage: Stage::Transferring {
                transfers: Transfers::default(),
                pause_ends: now,
            },
            counted: BTreeSet::new(),
            least_work: usize::MAX,
            fruitless: 0,
            aged: 0,
            unproven: Vec::new(),
        }
    }

    /// Returns the inventory in progress, if there is one.
    pub(super) const fn collector_mut(&mut self) -> Option<&mut Collector> {
        match &mut self.stage {
            Stage::Collecting(collector) => Some(collector),
            Stage::Probing { .. } | Stage::Transferring { .. } => None,
        }
    }

    /// Handles the end of a transfer or a probe at a host. It may be that of another procedure.
    pub(super) fn on_ended(&mut self, host: NodeId, call: u64) {
        match &mut self.stage {
            Stage::Probing { probes, .. } => probes.on_ended(host, call),
            Stage::Transferring { transfers, .. } => transfers.on_ended(call),
            Stage::Collecting(_) => {}
        }
    }

    /// Goes on as far as possible, and returns whether it has ended.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        report: &mut Report,
    ) -> Result<bool, ProcedureError> {
        loop {
            match &mut self.stage {
                Stage::Transferring {
                    transfers,
                    pause_ends,
                } => {
                    // At its deadline, a hand-over waits for nothing. A last inventory shows which groups are left.
                    let deadline = self.purpose.deadline();
                    let is_late = deadline.is_some_and(|time| context.is_due_or_schedule(time));
                    let is_next_pass_due = is_late
                        || (transfers.poll(context) && context.is_due_or_schedule(*pause_ends));
                    if !is_next_pass_due {
                        return Ok(false);
                    }
                    self.aged = 0;
                    let hosts = self.purpose.hosts_to_ask(context);
                    self.begin_probes(context, hosts);
                }
                Stage::Probing { probes, hosts } => {
                    let Some(unproven) = probes.poll(context) else {
                        return Ok(false);
                    };
                    self.unproven = unproven;
                    self.stage = Stage::Collecting(Collector::new(context, hosts, ALL_GROUPS));
                }
                Stage::Collecting(collector) => {
                    let Some(mut inventory) = collector.poll(context) else {
                        return Ok(false);
                    };
                    if self.needs_fresher(&inventory) {
                        self.ask_again(context, inventory);
                        continue;
                    }

                    for host in &self.unproven {
                        inventory.mark_unfit(*host);
                    }
                    let verdict = self.purpose.evaluate(&inventory, report)?;
                    self.count_progress(&verdict, report);
                    if self.is_last_pass(context.now, &verdict) {
                        report.unfinished = verdict.remaining;
                        return Ok(true);
                    }
                    self.begin_transfers(context, &inventory, verdict.transfers);
                }
            }
        }
    }

    /// Returns whether an inventory is too old to be judged. Only a check cares: a voter may have failed since it answered.
    const fn needs_fresher(&self, inventory: &Inventory) -> bool {
        let is_check = matches!(self.purpose, Purpose::CheckStop { .. });
        is_check && inventory.has_aged && self.aged + 1 < INVENTORIES_MAX
    }

    /// Drops an aged inventory, and begins another. It leaves out the silent hosts, which would keep it waiting again.
    fn ask_again(&mut self, context: &mut Context<'_>, aged: Inventory) {
        self.aged += 1;
        let answering = Vec::from_iter(aged.answered.keys().copied());
        self.begin_probes(context, answering);
    }

    /// Probes the disks on which the result depends, before an inventory of these hosts.
    fn begin_probes(&mut self, context: &mut Context<'_>, hosts: Vec<NodeId>) {
        let mut probed = hosts.clone();
        match self.purpose {
            Purpose::Balance => {}
            // The host that is to stop may be the one whose disk stalls.
            Purpose::CheckStop { host, .. } => probed.retain(|other| *other != host),
            // It has little time, and a transfer that fails shows its leader the stalled disk.
            Purpose::HandOver { .. } => probed.clear(),
        }
        let probes = Probes::send(context, &probed);
        self.stage = Stage::Probing { probes, hosts };
    }

    /// Updates the numbers in the report, and counts the pass as fruitless unless it has left less work than all before it.
    fn count_progress(&mut self, verdict: &Verdict, report: &mut Report) {
        // A pass may find new groups, and those again that an earlier one has found done.
        let remaining = verdict.remaining.iter().map(|(group, _)| *group);
        self.counted.extend(remaining);
        report.total = self.counted.len();
        report.finished = report.total - verdict.remaining.len();

        if verdict.work < self.least_work {
            self.least_work = verdict.work;
            self.fruitless = 0;
        } else {
            self.fruitless += 1;
        }
    }

    /// Returns whether the procedure ends with this verdict: it is done, its time is up, or it makes no progress.
    fn is_last_pass(&self, now: Time, verdict: &Verdict) -> bool {
        let is_late = self.purpose.deadline().is_some_and(|time| now >= time);
        verdict.remaining.is_empty() || is_late || self.fruitless >= FRUITLESS_MAX
    }

    /// Queues the transfers that a pass has planned from its `inventory`, and begins the pause before the next pass.
    fn begin_transfers(
        &mut self,
        context: &mut Context<'_>,
        inventory: &Inventory,
        planned: Vec<Transfer>,
    ) {
        let mut transfers = Transfers::default();
        for transfer in planned {
            let stores = inventory.groups.get(&transfer.group);
            if let Some(leader) = stores.and_then(Stores::leader) {
                transfers.push(context, transfer, leader);
            }
        }

        let pause = if self.fruitless == 0 {
            // A transfer ends for the old leader a round trip before the new one is elected.
            context.options.pulse_interval
        } else {
            // Replicas that lag need time to catch up.
            context.link_timeouts(1)
        };
        self.stage = Stage::Transferring {
            transfers,
            pause_ends: context.now + pause,
        };
    }
}

impl Purpose {
    /// Returns the time limit, which only a hand-over has.
    const fn deadline(&self) -> Option<Time> {
        match self {
            Self::HandOver { deadline } => Some(*deadline),
            Self::Balance | Self::CheckStop { .. } => None,
        }
    }

    /// Returns the hosts for the inventory of a pass.
    fn hosts_to_ask(&self, context: &Context<'_>) -> Vec<NodeId> {
        match self {
            // It needs no other host.
            Self::HandOver { .. } => Vec::from([context.node]),
            Self::Balance | Self::CheckStop { .. } => context.hosts().collect(),
        }
    }

    /// Finds out from an inventory which work is left. A balancing also reports the silent hosts, whose leaders it cannot count.
    fn evaluate(
        &mut self,
        inventory: &Inventory,
        report: &mut Report,
    ) -> Result<Verdict, ProcedureError> {
        match self {
            Self::Balance => {
                report.silent.clone_from(&inventory.silent);
                Ok(evaluate_balance(inventory))
            }
            Self::HandOver { .. } => Ok(evaluate_hand_over(inventory)),
            Self::CheckStop { host, safe } => evaluate_stop(inventory, *host, safe),
        }
    }
}

/// Judges a balancing. The groups without a leader remain, and those whose leadership should move.
fn evaluate_balance(inventory: &Inventory) -> Verdict {
    let mut remaining = Vec::new();
    let mut leaders: VecMap<NodeId, usize> = VecMap::new();
    for (group, stores) in &inventory.groups {
        if let Some(leader) = stores.leader() {
            *leaders.get_or_default(leader.host) += 1;
        } else if stores.has_cluster() {
            remaining.push((*group, ProcedureError::NoLeader));
        }
    }

    // The work is the sum of the squares of the numbers of leaders, which falls as they become even. A group that gets its leader
    // adds less than `2 * groups` to that sum. Until then it counts as that much, so an election is progress, too.
    let mut work = remaining.len().saturating_mul(2 * inventory.groups.len());
    for count in leaders.into_values() {
        work = work.saturating_add(count.saturating_mul(count));
    }

    // A group also remains if it should go to a voter that is not fit at the moment. Only fit voters get a transfer.
    for transfer in balance::plan(inventory, Targets::Answering) {
        let to = transfer.to.unwrap_or(transfer.from);
        remaining.push((transfer.group, ProcedureError::NotTransferred(to)));
    }
    Verdict {
        remaining,
        transfers: balance::plan(inventory, Targets::Fit),
        work,
    }
}

/// Judges a hand-over from an inventory of this host alone. Each group that it leads remains and gets a transfer, unless no other
/// host has a voter.
fn evaluate_hand_over(inventory: &Inventory) -> Verdict {
    let mut verdict = Verdict::default();
    // The number of groups that each host is given in this pass.
    let mut given: VecMap<NodeId, usize> = VecMap::new();
    for (&group, stores) in &inventory.groups {
        let Some(leader) = stores.leader() else {
            continue;
        };
        let from = leader.host;
        let mut voters = leader.view.configuration.voters.iter();
        if voters.all(|voter| voter.node == from) {
            continue;
        }

        // Left to themselves, all leaders would choose the same host. So among the successors of the highest priority, the host
        // that was given the fewest groups gets this one. Without a fit successor, the leader chooses.
        let successors = leader.leading.successors.iter();
        let best = successors.max_by_key(|(member, priority)| {
            (*priority, Reverse(given.get(&member.node).copied()))
        });
        let to = best.map(|(member, _)| member.node);
        if let Some(host) = to {
            *given.get_or_default(host) += 1;
        }

        verdict.transfers.push(Transfer { group, from, to });
        verdict
            .remaining
            .push((group, ProcedureError::NotTransferred(from)));
    }
    verdict.work = verdict.remaining.len();
    verdict
}

/// Judges whether `host` may stop. The groups that need it remain. Those that do not are added to `safe`, for the later passes.
/// Fails if the host has not answered, because its groups are then unknown.
fn evaluate_stop(
    inventory: &Inventory,
    host: NodeId,
    safe: &mut BTreeSet<GroupId>,
) -> Result<Verdict, ProcedureError> {
    if !inventory.has_answered(host) {
        return Err(ProcedureError::NoAnswer(host));
    }

    let mut verdict = Verdict::default();
    for (&group, stores) in &inventory.groups {
        if can_do_without(inventory, stores, host) {
            safe.insert(group);
            continue;
        }
        // A group that was safe before probably only lags for a moment, unless one of its voters has failed since.
        let only_lags = safe.contains(&group) && has_fit_majority_without(stores, host);
        if !only_lags {
            let obstacle = match unfit_voter(stores, host) {
                Some(voter) => ProcedureError::Unfit(voter.node),
                None => ProcedureError::Needed(host),
            };
            verdict.remaining.push((group, obstacle));
        }
    }
    verdict.work = verdict.remaining.len();
    Ok(verdict)
}

/// Returns a voter beside `host` that is not fit, or else one that lags. Returns `None` if the other voters would be too few even
/// with it.
fn unfit_voter(stores: &Stores, host: NodeId) -> Option<Member> {
    let configuration = &stores.latest()?.configuration;
    if configuration.tally(|voter| Some(voter.node != host)) != Tally::Won {
        return None;
    }

    let voters = configuration.voters.iter().copied();
    let mut others = voters.filter(|voter| voter.node != host);
    let is_unfit = |voter: &Member| !stores.has_at(voter.node, |view| view.is_fit);
    // Under load, a sound voter lags for a moment, too. So it is the less likely cause.
    if let Some(unfit) = others.clone().find(is_unfit) {
        return Some(unfit);
    }
    let leader = stores.leader()?;
    others.find(|voter| !is_up_to_date(leader, *voter))
}

/// Returns whether a voter is the leader, or one that the leader knows to be healthy and up to date.
fn is_up_to_date(leader: Leader<'_>, voter: Member) -> bool {
    leader.view.member(leader.host) == Some(voter) || leader.leading.has_successor(voter)
}

/// Returns whether the stop of a host costs a group nothing: no voter runs there, or the other voters can go on without it.
fn can_do_without(inventory: &Inventory, stores: &Stores, host: NodeId) -> bool {
    // A replica that has halted is as good as stopped, and a restart may be its cure.
    let own = stores.at(host).filter(|view| view.is_running());
    let Some(member) = own.and_then(|view| view.member(host)) else {
        return true;
    };
    match stores.leader() {
        Some(leader) => {
            !leader.view.configuration.is_voter(member)
                || can_elect_without(inventory, stores, leader, host)
        }
        // Only a leader knows which voters are up to date. So the member is needed if any replica counts it as a voter.
        None => !stores
            .iter()
            .any(|(_, view)| view.configuration.is_voter(member)),
    }
}

/// Returns whether a majority of the voters, without those on `host`, is fit, up to date, and linked to one among them.
fn can_elect_without(
    inventory: &Inventory,
    stores: &Stores,
    leader: Leader<'_>,
    host: NodeId,
) -> bool {
    let configuration = &leader.view.configuration;
    let remains = |voter: Member| {
        let is_fit = stores.has_at(voter.node, |view| view.is_fit);
        voter.node != host && is_up_to_date(leader, voter) && is_fit
    };
    // The leader's view says nothing about the links between its followers.
    let reaches = |candidate: Member, voter: Member| {
        let linked = inventory.answered.get(&candidate.node);
        voter == candidate || linked.is_some_and(|linked| linked.contains(&voter.node))
    };
    let could_win = |candidate: Member| {
        let ballot = |voter| Some(remains(voter) && reaches(candidate, voter));
        configuration.tally(ballot) == Tally::Won
    };

    let mut voters = configuration.voters.iter().copied();
    voters.any(|candidate| remains(candidate) && could_win(candidate))
}

/// Returns whether a majority of the voters, without those on `host`, answers and is fit. They need not be up to date.
fn has_fit_majority_without(stores: &Stores, host: NodeId) -> bool {
    let Some(latest) = stores.latest() else {
        return false;
    };
    let is_fit =
        |voter: Member| voter.node != host && stores.has_at(voter.node, |view| view.is_fit);
    latest.configuration.tally(|voter| Some(is_fit(voter))) == Tally::Won
}
