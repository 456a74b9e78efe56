//! Relocates many groups, a few at a time, and finds those that a drain or a replacement concerns.
//!
//! Invariant: the groups follow from the stores that exist, so a repetition also finds what an interrupted call has left over.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use rand_core::Rng;

use crate::membership::change::ChangeRefusal;
use crate::types::{GroupId, NodeId, Span, Time};

use super::context::Context;
use super::interface::{Obstacle, Report};
use super::inventory::{Inventory, Stores};
use super::messages::Claim;
use super::placement::Goal;
use super::relocation::Relocation;

/// The fewest and the most open relocations, as multiples of the snapshots that a host receives at once. One that waits too long
/// for its turn fails, so there are many only while they are quick.
const WINDOW_FACTOR_MIN: usize = 2;
const WINDOW_FACTOR_MAX: usize = 8;
/// Link timeouts within which a relocation counts as quick.
const QUICK_TIMEOUTS: u64 = 8;
/// The lone attempts that may fail in a row. A replica goes on fetching after its attempt has failed, so a lone one may wait, too.
const LONE_FAILURES_MAX: u32 = 3;

#[derive(Debug)]
pub(super) struct Relocations {
    waiting: BTreeMap<GroupId, Goal>,
    open: Vec<Relocation>,
    /// The number by which quick relocations have raised the limit of open ones.
    raised_by: usize,
    /// The groups whose new replicas have not caught up beside others. They may only have waited for their turn, so each is tried
    /// again alone. Their hosts receive the snapshots in this order.
    crowded_out: VecDeque<(GroupId, Goal, Obstacle)>,
    is_retrying: bool,
    /// The lone attempts that have failed since the last success, by the host that was too slow.
    lone_failures: BTreeMap<NodeId, u32>,
    /// When it may end, once it has been superseded.
    ends_at: Option<Time>,
    /// A host whose silence leaves nothing to do, because its disk is lost.
    lost: Option<NodeId>,
}

impl Relocations {
    pub(super) fn new(
        goals: BTreeMap<GroupId, Goal>,
        lost: Option<NodeId>,
        report: &mut Report,
    ) -> Self {
        report.total = goals.len();
        Self {
            waiting: goals,
            open: Vec::new(),
            raised_by: 0,
            crowded_out: VecDeque::new(),
            is_retrying: false,
            lone_failures: BTreeMap::new(),
            ends_at: None,
            lost,
        }
    }

    pub(super) fn owner_of(&mut self, call: u64) -> Option<&mut Relocation> {
        self.open.iter_mut().find(|open| open.owns(call))
    }

    /// Stops the work that a later procedure claims, and reports its groups as unfinished.
    pub(super) fn give_up(&mut self, claim: Claim, report: &mut Report) {
        let mut lost = Vec::new();
        let mut keeps = |group: GroupId, goal: &Goal| {
            let is_claimed = match claim {
                Claim::Group(claimed) => claimed == group,
                Claim::Host(host) => goal.involves(host),
            };
            lost.extend(is_claimed.then_some(group));
            !is_claimed
        };
        self.open.retain(|open| keeps(open.group, &open.goal));
        self.crowded_out
            .retain(|(group, goal, _)| keeps(*group, goal));
        match claim {
            // There is such a claim for each step of each group, so it must not search.
            Claim::Group(group) => lost.extend(self.waiting.remove(&group).map(|_| group)),
            Claim::Host(_) => self.waiting.retain(|group, goal| keeps(*group, goal)),
        }
        report
            .unfinished
            .extend(lost.into_iter().map(|group| (group, Obstacle::Superseded)));
    }

    /// Goes on as far as possible, and returns whether all have ended.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, report: &mut Report) -> bool {
        let receivers = context.options.snapshots_received_max as usize;
        let window_min = receivers.saturating_mul(WINDOW_FACTOR_MIN);
        let window_max = receivers.saturating_mul(WINDOW_FACTOR_MAX);
        let quick = context.timeouts(QUICK_TIMEOUTS);
        let mut position = 0;
        loop {
            while self.open.len() < window_min + self.raised_by
                && let Some((group, goal)) = self.waiting.pop_first()
            {
                self.open.push(Relocation::new(context, group, goal));
            }
            if self.open.is_empty()
                && let Some((group, goal, _)) = self.crowded_out.pop_front()
            {
                self.is_retrying = true;
                self.open.push(Relocation::new(context, group, goal));
            }
            let Some(relocation) = self.open.get_mut(position) else {
                return self.open.is_empty() && self.may_end(context, report);
            };
            let result = relocation.poll(context);
            let is_quick = context.now <= relocation.begun + quick;
            if !is_quick {
                self.raised_by = 0;
            }
            match result {
                Ok(None) => {
                    position += 1;
                    continue;
                }
                Ok(Some(mut silent)) => {
                    silent.retain(|host| Some(*host) != self.lost);
                    report.silent.append(&mut silent);
                    report.finished += 1;
                    self.lone_failures.clear();
                    self.raised_by =
                        (window_max - window_min).min(self.raised_by + usize::from(is_quick));
                }
                Err(obstacle) if report.total > 1 && slow_host(obstacle).is_some() => {
                    let goal = relocation.goal.clone();
                    self.crowded_out
                        .push_back((relocation.group, goal, obstacle));
                    self.count_lone_failure(obstacle, report);
                }
                Err(obstacle) => report.unfinished.push((relocation.group, obstacle)),
            }
            self.open.swap_remove(position);
        }
    }

    /// Gives up the groups that wait for a host, once too many lone attempts have failed because of it.
    fn count_lone_failure(&mut self, obstacle: Obstacle, report: &mut Report) {
        let Some(host) = slow_host(obstacle).filter(|_| self.is_retrying) else {
            return;
        };
        let failures = self.lone_failures.entry(host).or_default();
        *failures += 1;
        if *failures >= LONE_FAILURES_MAX {
            self.crowded_out.retain(|(group, _, obstacle)| {
                let is_hopeless = slow_host(*obstacle) == Some(host);
                report
                    .unfinished
                    .extend(is_hopeless.then_some((*group, *obstacle)));
                !is_hopeless
            });
        }
    }

    /// Delays the end of a superseded procedure until its own claims have arrived. They would supersede its repetition, whose claims
    /// would supersede the next one, for as long as the caller repeats without a pause. A random part of the delay separates two
    /// callers that have superseded each other.
    fn may_end(&mut self, context: &mut Context<'_>, report: &Report) -> bool {
        let mut obstacles = report.unfinished.iter().map(|(_, obstacle)| *obstacle);
        if !obstacles.any(|obstacle| obstacle == Obstacle::Superseded) {
            return true;
        }
        let ends_at = *self.ends_at.get_or_insert_with(|| {
            let timeout = context.timeouts(1);
            context.now + timeout + Span(context.random.next_u64() % timeout.0)
        });
        context.has_reached(ends_at)
    }
}

/// Returns the host whose new replica has not caught up, if that is the obstacle.
const fn slow_host(obstacle: Obstacle) -> Option<NodeId> {
    if let Obstacle::Change(ChangeRefusal::NotCaughtUp(host)) | Obstacle::Slow(host) = obstacle {
        Some(host)
    } else {
        None
    }
}

/// Returns a goal for each group that has to give up `from`, or in which an earlier attempt has left a store on one of `to`.
pub(super) fn exchanges(
    inventory: &Inventory,
    from: NodeId,
    to: &[NodeId],
) -> BTreeMap<GroupId, Goal> {
    let mut replicas: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (host, _) in inventory.groups.values().flat_map(Stores::iter) {
        *replicas.entry(host).or_default() += 1;
    }
    let mut goals = BTreeMap::new();
    for (group, stores) in &inventory.groups {
        let is_member = |host| {
            let latest = stores.latest();
            latest.is_some_and(|view| view.configuration.member_of(host).is_some())
        };
        // A replica may have an old configuration, or one that is lost. The relocation finds out from the leader.
        let mut configurations = stores.iter().map(|(_, view)| &view.configuration);
        let names_host = configurations.any(|known| known.member_of(from).is_some());
        // A group that has only blank stores is being created.
        let exists = stores.iter().any(|(_, view)| view.cluster().is_some());
        let is_left_over = |host: &NodeId| stores.at(*host).is_some() && !is_member(*host);
        let has_leftover = exists && to.iter().any(is_left_over);
        if !names_host && stores.at(from).is_none() && !has_leftover {
            continue;
        }
        let mut to = to.to_vec();
        to.sort_by_key(|host| {
            let is_silent = !inventory.has_answered(*host);
            let lacks_store = stores.at(*host).is_none();
            (is_silent, lacks_store, replicas.get(host).copied())
        });
        let successor = to.iter().find(|host| !is_member(**host));
        if let Some(host) = successor.filter(|host| names_host && stores.at(**host).is_none()) {
            *replicas.entry(*host).or_default() += 1;
        }
        goals.insert(*group, Goal::Exchange { from, to });
    }
    goals
}
