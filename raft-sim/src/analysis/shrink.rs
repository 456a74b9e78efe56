//! Shrinking of failures: first the plan of faults and requests, then the recorded steps.
//!
//! Most bugs of a state machine need neither faults nor a second node, so the first attempt sends its commands to a single
//! node, in the order of the log.
//!
//! Read first: Zeller and Hildebrandt, "Simplifying and isolating failure-inducing input" (2002).
//!
//! Invariant: the result violates the same invariant as the original run.

use std::collections::BTreeSet;

use raft_core::collections::set_of;
use raft_core::replica::StateMachine as _;
use raft_core::{NodeId, Options, Span, Time};

use super::schedule::Schedule;
use crate::events::class::EventClass;
use crate::events::order::AdminCommand;
use crate::events::step::{Line, Step};
use crate::events::trace::Happening;
use crate::judge::{Invariant, Violation};
use crate::panics::quietly;
use crate::simulation::{
    AGAIN, Asked, Course, Fault, FaultKind, Keep, Plan, REPETITIONS, Report, Runner,
    SMALL_SEGMENT_BYTES, Simulation, TURN, Target, register_setup,
};
use crate::workload::Workload;
use crate::workload::erased::ErasedMachine;
use crate::workload::machine::Machine;
use crate::world::player::{Ask, Play, play, play_what_is_left};
use crate::world::{Network, Setup, World};

/// A minimal run that violates the same invariant.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The violation in the minimal run.
    pub violation: Violation,
    /// The remaining plan. If a single node without faults shows the violation, it has only that node, and may have requests
    /// that the original run added to its plan.
    pub plan: Plan,
    /// Indexes of the remaining faults in the original plan.
    pub faults: Vec<usize>,
    /// Indexes of the remaining requests in the original plan.
    pub requests: Vec<usize>,
    /// Remaining steps. Empty for a violated liveness invariant: a schedule with fewer steps violates it for a
    /// trivial reason. Also empty if no schedule repeats the violation.
    pub(crate) lines: Vec<Line>,
    /// Number of events in the original run.
    pub events_before: u64,
    /// Number of attempts.
    pub tries: u64,
}

/// Limit of attempts for the plan. All known failures need fewer; beyond it, the result may not be minimal.
const PLAN_TRIES: u64 = 400;
/// Limit of events in all attempts with a single node, and in those with the plan while a test waits. It takes seconds.
const EVENTS_MAX: u64 = 1_000_000;
/// The cost of a request that goes straight to the checker's machines.
const EVENTS_PER_REQUEST: u64 = 4;
/// The longest run of a single node. Without one, time costs nothing.
const ALONE_MAX: Span = Span::from_millis(3_600_000);
/// Limit of played lines. It applies twice, and each takes about ten seconds.
const LINES_MAX: u64 = 10_000_000;

/// Removes as many items as possible while the rest still fails. `fails` returns `None` after too many calls.
pub(crate) fn minimize<T: Clone>(
    items: Vec<T>,
    mut fails: impl FnMut(&[T]) -> Option<bool>,
) -> Vec<T> {
    reduce(items, |rest| Some(fails(rest)?.then(|| rest.to_vec())))
}

/// Like [`minimize`], but a successful attempt returns the remaining items, which may be fewer than it received.
fn reduce<T: Clone>(
    mut items: Vec<T>,
    mut attempt: impl FnMut(&[T]) -> Option<Option<Vec<T>>>,
) -> Vec<T> {
    let mut size = items.len().div_ceil(2).max(1);
    loop {
        let mut place = 0;
        let before = items.len();
        while place < items.len() {
            let end = (place + size).min(items.len());
            let rest = [&items[..place], &items[end..]].concat();
            match attempt(&rest) {
                Some(Some(left)) => items = left,
                Some(None) => place = end,
                None => return items,
            }
        }
        if size == 1 && items.len() == before {
            return items;
        }
        size = (size / 2).max(1);
    }
}

fn pick<T: Clone>(all: &[T], places: &[usize]) -> Vec<T> {
    places.iter().map(|place| all[*place].clone()).collect()
}

impl<W: Workload + Send + Sync + 'static> Simulation<W> {
    /// Shrinks the failure of a seed. Returns `None` if its run violates no invariant.
    #[must_use]
    pub fn shrink(&self, seed: u64) -> Option<Shrunk> {
        self.runner().shrink(seed, &mut |_| {})
    }
}

impl Runner {
    pub(crate) fn shrink(&self, seed: u64, progress: &mut dyn FnMut(u64)) -> Option<Shrunk> {
        quietly(|| {
            let mut shrunk = self.shrink_within(&self.run(seed), u64::MAX, progress)?;
            if !shrunk.violation.invariant.is_liveness()
                && !shrunk.violation.is_unrepeatable()
                && let Some(recorder) = self.course(&shrunk.plan, Keep::SCHEDULE).recorder
            {
                let source = self.source(&shrunk.plan);
                let ask = |op, requester: &_| Some(source.request(op, requester));
                let shrinker = ScheduleShrinker {
                    setup: &|plan| self.setup(plan),
                    ask: &ask,
                };
                shrinker.shrink_lines(&mut shrunk, &recorder.lines, progress);
            }
            Some(shrunk)
        })
    }

    /// Shrinks only the plan, in a time that a failing test can wait for.
    pub(crate) fn shrink_quickly(&self, report: &Report) -> Option<Shrunk> {
        self.shrink_within(report, EVENTS_MAX, &mut |_| {})
    }

    fn shrink_within(
        &self,
        report: &Report,
        events_max: u64,
        progress: &mut dyn FnMut(u64),
    ) -> Option<Shrunk> {
        let plan = self.plan(report.seed);
        let violation = report.violation.clone()?;
        let mut shrunk = Shrunk {
            faults: (0..plan.faults.len()).collect(),
            requests: (0..plan.requests.len()).collect(),
            violation,
            plan,
            lines: Vec::new(),
            events_before: report.events,
            tries: 0,
        };
        if !shrunk.violation.invariant.is_liveness() {
            shrunk.plan.time = Span(shrunk.plan.time.0.min(report.time.0 + 1));
        }
        if !(shrunk.violation.invariant.concerns_machine() && self.shrink_alone(&mut shrunk)) {
            self.shrink_plan(&mut shrunk, events_max, progress);
            // The timing of the smaller run may be easier to repeat.
            if shrunk.violation.invariant.concerns_machine() {
                self.shrink_alone(&mut shrunk);
            }
        }
        Some(shrunk)
    }

    /// Adopts a plan if it violates the same invariant. Returns whether it does, or `None` if no events are left.
    fn attempt(&self, shrunk: &mut Shrunk, plan: Plan, events_left: &mut u64) -> Option<bool> {
        if *events_left == 0 {
            return None;
        }
        shrunk.tries += 1;
        let runs = if shrunk.violation.is_unrepeatable() {
            REPETITIONS
        } else {
            1
        };
        let violation = (0..runs).find_map(|_| {
            let report = self.run_plan(&plan);
            let requests = EVENTS_PER_REQUEST * plan.requests.len() as u64;
            *events_left = events_left.saturating_sub(report.events.max(requests) + 1);
            shrunk.violation.again(report.violation)
        });
        let Some(violation) = violation else {
            return Some(false);
        };
        shrunk.violation = violation;
        shrunk.plan = plan;
        Some(true)
    }

    /// Sends the requests to a single node without faults, and minimizes them. Returns false if that shows no violation.
    fn shrink_alone(&self, shrunk: &mut Shrunk) -> bool {
        let mut planned = shrunk.plan.requests.clone().into_iter();
        let mut left = EVENTS_MAX;
        // Attempts without a node are the cheapest, and a node without pauses has the simplest story.
        let direct = [
            (Pace::Dense, false),
            (Pace::Paused, false),
            (Pace::Exact, false),
        ];
        let on_node = [(Pace::Dense, true), (Pace::Paused, true)];
        if self.shrink_requests(shrunk, &direct, &mut left) {
            self.shrink_requests(shrunk, &on_node[..1], &mut left);
        } else if !self.shrink_requests(shrunk, &on_node, &mut left) {
            return false;
        }
        let ops = set_of(shrunk.plan.requests.iter().map(|request| request.op));
        shrunk.faults.clear();
        shrunk
            .requests
            .retain(|_| planned.next().is_some_and(|asked| ops.contains(&asked.op)));
        true
    }

    /// Minimizes the requests in the first of these ways that shows the violation: each has a pace, and may have a node.
    fn shrink_requests(&self, shrunk: &mut Shrunk, ways: &[(Pace, bool)], left: &mut u64) -> bool {
        let course = self.course(&shrunk.plan, Keep::TRACE);
        let version = self.workload.hooks.fresh().commands_version();
        let mut plans = ways.iter().filter_map(|(pace, has_node)| {
            let empty = self.settings.plain_plan(course.report.seed, 1);
            let plan = alone(empty, &course, version, *pace);
            if *has_node {
                (plan.time <= ALONE_MAX).then_some(plan)
            } else {
                Some(plan.without_nodes())
            }
        });
        if !plans.any(|plan| self.attempt(shrunk, plan, left) == Some(true)) {
            return false;
        }
        minimize(shrunk.plan.requests.clone(), |requests| {
            let mut plan = shrunk.plan.clone();
            plan.requests = requests.to_vec();
            self.attempt(shrunk, plan, left)
        });
        if !shrunk.plan.faults.is_empty() {
            let plan = Plan {
                faults: Vec::new(),
                ..shrunk.plan.clone()
            };
            self.attempt(shrunk, plan, left);
        }
        true
    }

    fn shrink_plan(&self, shrunk: &mut Shrunk, mut left: u64, progress: &mut dyn FnMut(u64)) {
        let all = shrunk.plan.clone();
        let tries_max = shrunk.tries + PLAN_TRIES;
        let mut fails = |shrunk: &mut Shrunk, change: &dyn Fn(&mut Plan)| {
            progress(shrunk.tries);
            let mut plan = shrunk.plan.clone();
            change(&mut plan);
            if shrunk.tries == tries_max || plan == shrunk.plan {
                return None;
            }
            self.attempt(shrunk, plan, &mut left)
        };
        shrunk.faults = minimize(shrunk.faults.clone(), |places| {
            fails(shrunk, &|plan| plan.faults = pick(&all.faults, places))
        });
        shrunk.requests = minimize(shrunk.requests.clone(), |places| {
            fails(shrunk, &|plan| plan.requests = pick(&all.requests, places))
        });
        for simplify in SIMPLER {
            fails(shrunk, &|plan| simplify(&mut plan.network));
        }
    }

    pub(super) fn play(&self, plan: &Plan, lines: &[Line], trace: bool) -> Play {
        Play::of(self.replayed(plan, lines, trace))
    }

    pub(crate) fn replayed(
        &self,
        plan: &Plan,
        lines: &[Line],
        trace: bool,
    ) -> World<ErasedMachine> {
        let source = self.source(plan);
        let ask = |op, requester: &_| Some(source.request(op, requester));
        play(self.setup(plan), lines, trace, &ask)
    }
}

/// Shrinks the steps of a run.
struct ScheduleShrinker<'a, S: Machine> {
    setup: &'a dyn Fn(&Plan) -> Setup<S>,
    ask: &'a Ask<'a, S>,
}

impl<S: Machine> ScheduleShrinker<'_, S> {
    fn shrink_lines(&self, shrunk: &mut Shrunk, lines: &[Line], progress: &mut dyn FnMut(u64)) {
        let invariant = shrunk.violation.invariant;
        // A schedule does not contain everything, for example damage to a disk, so it may not reproduce the
        // failure.
        let reduced = self.reduce_lines(&shrunk.plan, invariant, lines, progress);
        let Some(mut lines) = reduced else {
            return;
        };
        let mut tries = 0;
        let mut played = 0;
        let broken = |plan: &Plan, lines: &[Line]| {
            let world = play((self.setup)(plan), lines, false, self.ask);
            let violation = world.violation().cloned();
            violation.filter(|violation| violation.invariant == invariant)
        };
        let mut fails = |plan: &Plan, lines: &[Line]| {
            tries += 1;
            played += lines.len() as u64;
            progress(tries);
            (played <= LINES_MAX).then(|| broken(plan, lines).is_some())
        };
        lines = without_times(lines, |lines| fails(&shrunk.plan, lines));
        let mut plan = shrunk.plan.clone();
        plan.options = Options::default();
        if fails(&plan, &lines) == Some(true) {
            shrunk.plan.options = plan.options;
        }
        // The numbers of the nodes decide which are voters, so they can only change if there are no spares.
        if shrunk.plan.spares == 0
            && let Some((nodes, fewer)) = renumbered(&lines, shrunk.plan.nodes)
        {
            let plan = Plan {
                nodes,
                ..shrunk.plan.clone()
            };
            if fails(&plan, &fewer) == Some(true) {
                shrunk.plan = plan;
                lines = fewer;
            }
        }
        lines = minimize(lines, |lines| fails(&shrunk.plan, lines));
        if let Some(violation) = broken(&shrunk.plan, &lines) {
            shrunk.violation = violation;
        }
        shrunk.tries += tries;
        shrunk.lines = lines;
    }

    /// Removes as many lines as possible. Returns `None` if these lines do not reproduce the violation. Later
    /// messages depend on earlier ones, for example by their terms, so each attempt records which messages were
    /// delivered instead.
    fn reduce_lines(
        &self,
        plan: &Plan,
        invariant: Invariant,
        lines: &[Line],
        progress: &mut dyn FnMut(u64),
    ) -> Option<Vec<Line>> {
        let attempt = |lines: &[Line]| {
            let (violation, left) = play_what_is_left((self.setup)(plan), lines, self.ask)?;
            (violation.invariant == invariant).then_some(left)
        };
        // Without clock times many more lines can be removed, but some failures need them.
        let timeless = strip_times(lines, &BTreeSet::new());
        let lines = attempt(&timeless).or_else(|| attempt(lines))?;
        let mut tries = 0;
        let mut played = 0;
        Some(reduce(lines, |lines| {
            tries += 1;
            played += lines.len() as u64;
            progress(tries);
            (played <= LINES_MAX).then(|| attempt(lines))
        }))
    }
}

impl Schedule {
    /// Removes all steps that are not needed to violate the same invariant. Returns `None` if none is violated. Reports the number
    /// of attempts so far.
    #[must_use]
    pub fn shrink_with(&self, mut progress: impl FnMut(u64)) -> Option<(Violation, Self)> {
        self.shrunk(&mut progress)
    }

    fn shrunk(&self, progress: &mut dyn FnMut(u64)) -> Option<(Violation, Self)> {
        let mut shrunk = Shrunk {
            violation: self.violation()?,
            plan: self.plan.clone(),
            faults: Vec::new(),
            requests: Vec::new(),
            lines: self.lines.clone(),
            events_before: self.lines.len() as u64,
            tries: 0,
        };
        let ask = |op, _: &_| self.requests.get(&op).cloned();
        let shrinker = ScheduleShrinker {
            setup: &register_setup,
            ask: &ask,
        };
        shrinker.shrink_lines(&mut shrunk, &self.lines, progress);
        let mut requests = self.requests.clone();
        let needed = shrunk.ops();
        requests.retain(|op, _| needed.contains(op));
        let schedule = Self {
            plan: shrunk.plan,
            plant: self.plant.clone(),
            requests,
            lines: shrunk.lines,
        };
        Some((shrunk.violation, schedule))
    }
}

/// The times at which a single node gets the requests of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    /// One after another. Only a machine with deadlines needs more.
    Dense,
    /// With their pauses, and with the time that the node needs for its start and for each request.
    Paused,
    /// At their own times, which repeats a run without nodes.
    Exact,
}

/// Fills the empty plan of a single node, so that it gets the commands of a traced run in the order of its log, with the queries between
/// them. Commands that were not applied come last: a node may have panicked at one of them.
fn alone(mut plan: Plan, course: &Course, version: u32, pace: Pace) -> Plan {
    let mut ordered = Vec::new();
    let mut rest = Vec::new();
    let end = Time(course.report.time.0);
    // The number of requests before the agreement on the program's version.
    let mut agreement = None;
    for event in course.trace.iter().flat_map(|trace| &trace.events) {
        let class = event.what.class();
        if let Happening::Applied { op: Some(op), .. } = event.what {
            ordered.push((event.at, op));
        } else if let EventClass::Agreement { version: agreed } = class {
            agreement = (agreed == version).then_some(ordered.len());
        } else if let EventClass::Query { op, .. } = class {
            ordered.push((event.at, op));
        } else if let Happening::Ask { op, .. } = event.what {
            rest.push((end, op));
        }
    }
    plan.wal_options.segment_bytes = SMALL_SEGMENT_BYTES;
    let (start, turn) = if pace == Pace::Exact {
        (Time(0), Span(1))
    } else {
        (plan.ready_at(), TURN)
    };
    let earliest = |time: Time| start + Span(if pace == Pace::Dense { 0 } else { time.0 });
    let mut at = start;
    let mut sent = BTreeSet::new();
    let target = Target::Leader;
    let agree = |at| {
        Fault::new(
            at,
            target,
            FaultKind::Order {
                order: AdminCommand::Agree { version: 1 },
            },
            Span(0),
        )
    };
    for (number, (time, op)) in ordered.into_iter().chain(rest).enumerate() {
        if agreement.take_if(|before| *before == number).is_some() {
            // It comes before the requests of the same time.
            plan.faults.push(agree(at + turn));
            if pace != Pace::Exact {
                at = at + turn;
            }
        }
        let op = course.repeated.get(&op).copied().unwrap_or(op);
        // The other requests from that number on register sessions.
        if op < AGAIN && sent.insert(op) {
            at = earliest(time).max(at + turn);
            plan.requests.push(Asked { at, target, op });
        }
    }
    if agreement.is_some() {
        at = at + turn;
        plan.faults.push(agree(at));
    }
    plan.time = Span(earliest(end).max(at).0 + turn.0);
    plan
}

type Simpler = fn(&mut Network);

/// Simplifications of the network, one property each.
const SIMPLER: [Simpler; 9] = [
    |network| network.batch_max = 0,
    |network| network.lost_per_mille = 0,
    |network| network.repeated_per_mille = 0,
    |network| network.old_per_mille = 0,
    |network| network.flipped_per_mille = 0,
    |network| network.stray_per_mille = 0,
    |network| network.told_per_mille = 0,
    |network| network.nanos_per_byte = 0,
    |network| network.delay_max = network.delay_min,
];

/// Removes clock times that the failure does not need.
fn without_times(lines: Vec<Line>, mut fails: impl FnMut(&[Line]) -> Option<bool>) -> Vec<Line> {
    let timed: Vec<usize> = (0..lines.len())
        .filter(|place| lines[*place].at.is_some())
        .collect();
    let strip = |keep: &[usize]| strip_times(&lines, &keep.iter().copied().collect());
    let needed = minimize(timed, |keep| fails(&strip(keep)));
    strip(&needed)
}

fn strip_times(lines: &[Line], keep: &BTreeSet<usize>) -> Vec<Line> {
    let mut lines = lines.to_vec();
    for (place, line) in lines.iter_mut().enumerate() {
        line.at.take_if(|_| !keep.contains(&place));
    }
    lines
}

/// Removes nodes without steps, and renumbers the others from 1.
fn renumbered(lines: &[Line], nodes: u64) -> Option<(u64, Vec<Line>)> {
    let used = set_of(lines.iter().map(|line| line.step.node()));
    if used.is_empty() || used.len() as u64 == nodes {
        return None;
    }
    let number = |node: NodeId| {
        let place = used.iter().position(|known| *known == node);
        place.map(|place| NodeId(place as u64 + 1))
    };
    let mut fewer = lines.to_vec();
    for line in &mut fewer {
        line.step.rename(&number)?;
    }
    Some((used.len() as u64, fewer))
}

impl Shrunk {
    /// Returns the requests that the minimal run needs.
    #[must_use]
    pub fn ops(&self) -> BTreeSet<u64> {
        let steps = self.lines.iter().map(|line| &line.step);
        set_of(steps.filter_map(Step::asks))
    }
}

#[cfg(test)]
mod tests {
    use super::minimize;

    properties! {
        /// The remaining items fail, and each of them is necessary.
        fn minimizing_leaves_only_necessary_items(items: Vec<u8>, needed: Vec<u8>) -> bool {
            let needed: Vec<u8> = needed.into_iter().filter(|item| items.contains(item)).collect();
            let fails = |rest: &[u8]| Some(needed.iter().all(|item| rest.contains(item)));
            let mut left = minimize(items, fails);
            left.sort_unstable();
            let mut expected = needed.clone();
            expected.sort_unstable();
            expected.dedup();
            left == expected
        }
    }
}
