//! Relocates many groups, a few at a time.
//!
//! A `Relocation` brings one group to its `Goal`. The procedure calls `poll` after each answer and at the times that it has
//! scheduled in the `Context`. The `Report` is its progress and its result. A later procedure *supersedes* this one with a
//! `Claim` on a group or a host.
//!
//! Invariant: the groups follow from the stores that exist, so a repetition also finds what an interrupted call has left over.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use rand_core::Rng;

use crate::collections::{IdMap, VecMap};
use crate::groups::interface::procedures::{ProcedureError, Report};
use crate::groups::protocol::messages::Claim;
use crate::primitives::{GroupId, NodeId, Span, Time};

use super::context::Context;
use super::placement::Goal;
use super::relocation::{Relocation, Silent, slow_host};
use super::targets::Targets;

/// The fewest and the most open relocations, as multiples of the snapshots that a host receives at once. One that waits too long
/// for its turn fails, so there are many only while they are quick.
const WINDOW_FACTOR_MIN: usize = 2;
const WINDOW_FACTOR_MAX: usize = 8;
/// Link timeouts within which a relocation counts as quick.
const QUICK_TIMEOUTS: u64 = 8;
/// The lone attempts that may fail in a row. A replica goes on fetching after its attempt has failed, so a lone one may wait, too.
const LONE_FAILURES_MAX: u32 = 3;

/// The work of one procedure on many groups.
#[derive(Debug)]
pub(super) struct Relocations {
    /// The groups that have not had their turn.
    waiting: IdMap<GroupId, Goal>,
    /// The relocations in progress. Their limit is the *window*.
    open: Vec<Relocation>,
    /// The number by which quick relocations have widened the window.
    raised_by: usize,
    /// The groups whose new replicas have not caught up beside others. They may only have waited for their turn, so each is tried
    /// again alone. Their hosts receive the snapshots in this order.
    crowded_out: VecDeque<CrowdedOut>,
    /// Whether the lone attempts have begun. They follow all first attempts.
    is_retrying: bool,
    /// The lone attempts that have failed since the last success, by the host that was too slow.
    lone_failures: VecMap<NodeId, u32>,
    /// When it may end, once it has been superseded.
    ends_at: Option<Time>,
    targets: Targets,
}

/// A group that waits for a lone attempt.
#[derive(Debug)]
struct CrowdedOut {
    group: GroupId,
    goal: Goal,
    /// The error of its last attempt.
    obstacle: ProcedureError,
}

impl Relocations {
    /// Prepares the work on these groups, and adds their number to the report.
    pub(super) fn new(goals: IdMap<GroupId, Goal>, targets: Targets, report: &mut Report) -> Self {
        report.total += goals.len();
        Self {
            waiting: goals,
            open: Vec::new(),
            raised_by: 0,
            crowded_out: VecDeque::new(),
            is_retrying: false,
            lone_failures: VecMap::new(),
            ends_at: None,
            targets,
        }
    }

    /// Returns the open relocation to which an answer with this number belongs.
    pub(super) fn owner_of(&mut self, call: u64) -> Option<&mut Relocation> {
        self.open.iter_mut().find(|open| open.owns(call))
    }

    /// Stops the work that a later procedure claims, and reports its groups as unfinished.
    pub(super) fn give_up(&mut self, claim: Claim, report: &mut Report) {
        let mut superseded = Vec::new();
        let mut keeps = |group: GroupId, goal: &Goal| {
            let is_claimed = match claim {
                Claim::Group(claimed) => claimed == group,
                Claim::Host(host) => goal.involves(host),
            };
            if is_claimed {
                superseded.push(group);
            }
            !is_claimed
        };

        self.open.retain(|open| keeps(open.group, &open.goal));
        self.crowded_out
            .retain(|crowded| keeps(crowded.group, &crowded.goal));
        match claim {
            // There is such a claim for each step of each group, so it must not search.
            Claim::Group(group) => {
                if self.waiting.remove(&group).is_some() {
                    superseded.push(group);
                }
            }
            Claim::Host(_) => self.waiting.retain(|group, goal| keeps(*group, goal)),
        }

        for group in superseded {
            report.unfinished.push((group, ProcedureError::Superseded));
        }
    }

    /// Continues each open relocation, and opens further ones as they end. Returns whether the procedure has ended.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, report: &mut Report) -> bool {
        // The relocations before this position have been continued, and are waiting.
        let mut position = 0;
        loop {
            self.fill_window(context);
            let Some(relocation) = self.open.get_mut(position) else {
                return self.open.is_empty() && self.may_end(context, report);
            };

            let result = relocation.poll(context, &mut self.targets);
            let is_quick = context.now <= relocation.begun + context.link_timeouts(QUICK_TIMEOUTS);
            if !is_quick {
                // The hosts may be busy with snapshots, and further relocations would wait too long for their turn.
                self.raised_by = 0;
            }

            match result {
                Ok(None) => position += 1,
                Ok(Some(silent)) => {
                    self.open.swap_remove(position);
                    self.on_success(context, silent, report);
                    if is_quick {
                        self.widen_window(context);
                    }
                }
                Err(obstacle) => {
                    let failed = self.open.swap_remove(position);
                    self.on_failure(failed, obstacle, report);
                }
            }
        }
    }

    /// Opens relocations for waiting groups while the window has room. Once all have ended, it opens one lone attempt at a time.
    fn fill_window(&mut self, context: &mut Context<'_>) {
        let open_max = window(context, WINDOW_FACTOR_MIN) + self.raised_by;
        while self.open.len() < open_max
            && let Some((group, goal)) = self.waiting.pop_first()
        {
            self.open.push(Relocation::new(context, group, goal));
        }

        if self.open.is_empty()
            && let Some(CrowdedOut { group, goal, .. }) = self.crowded_out.pop_front()
        {
            self.is_retrying = true;
            self.open.push(Relocation::new(context, group, goal));
        }
    }

    /// Allows one more open relocation, up to the largest window.
    fn widen_window(&mut self, context: &Context<'_>) {
        let raise_max = window(context, WINDOW_FACTOR_MAX) - window(context, WINDOW_FACTOR_MIN);
        self.raised_by = raise_max.min(self.raised_by + 1);
    }

    /// Counts a group as finished. The `silent` hosts are reported, because they may still have stores of it.
    fn on_success(&mut self, context: &Context<'_>, mut silent: Silent, report: &mut Report) {
        silent.retain(|host| Some(*host) != context.lost);
        report.silent.append(&mut silent);
        report.finished += 1;
        self.lone_failures.clear();
    }

    /// Queues a group for a lone attempt if other groups may have slowed its host down. Otherwise it reports the group as unfinished.
    fn on_failure(&mut self, failed: Relocation, obstacle: ProcedureError, report: &mut Report) {
        let has_other_groups = report.total > 1;
        let Some(host) = slow_host(obstacle).filter(|_| has_other_groups) else {
            report.unfinished.push((failed.group, obstacle));
            return;
        };

        self.crowded_out.push_back(CrowdedOut {
            group: failed.group,
            goal: failed.goal,
            obstacle,
        });
        if self.is_retrying {
            self.count_lone_failure(host, report);
        }
    }

    /// Counts a lone attempt for which a host was too slow. After too many, it gives up all groups that have failed because of that host.
    fn count_lone_failure(&mut self, host: NodeId, report: &mut Report) {
        let failures = self.lone_failures.get_or_default(host);
        *failures += 1;
        if *failures < LONE_FAILURES_MAX {
            return;
        }

        self.crowded_out.retain(|crowded| {
            let is_hopeless = slow_host(crowded.obstacle) == Some(host);
            if is_hopeless {
                report.unfinished.push((crowded.group, crowded.obstacle));
            }
            !is_hopeless
        });
    }

    /// Returns whether a procedure that has no work left may report its end.
    ///
    /// A superseded one waits for one to two link timeouts, until its own claims have arrived. They would supersede its repetition,
    /// whose claims would supersede the next one, for as long as the caller repeats without a pause.
    fn may_end(&mut self, context: &mut Context<'_>, report: &Report) -> bool {
        let mut obstacles = report.unfinished.iter().map(|(_, obstacle)| *obstacle);
        let is_superseded = obstacles.any(|obstacle| obstacle == ProcedureError::Superseded);
        if !is_superseded {
            return true;
        }

        let ends_at = *self.ends_at.get_or_insert_with(|| {
            let timeout = context.link_timeouts(1);
            // The random part separates two callers that have superseded each other.
            let jitter = Span(context.random.next_u64() % timeout.0);
            context.now + timeout + jitter
        });
        context.is_due_or_schedule(ends_at)
    }
}

/// Returns the size of a window: `factor` times the snapshots that a host receives at once.
const fn window(context: &Context<'_>, factor: usize) -> usize {
    (context.options.snapshots_received_max as usize).saturating_mul(factor)
}
