//! The surroundings of a client: its clock, its random numbers and its clusters.
//!
//! Invariant: all clusters are at the client's time whenever the client runs.

use std::cell::{RefCell, RefMut};
use std::fmt;
use std::panic::resume_unwind;
use std::rc::Rc;
use std::thread::panicking;

use raft_core::collections::{IdMap, sort_by_key};
use raft_core::{Bytes, Options, Span, Time};

use super::connection::Connection;
use super::conversions::Conversions;
use super::fault::{CALL_FAULTS, CallFault, Cause, NODES, OUTAGES, RequestKey};
use super::outage::{Aim, Outages};
use super::shared_site::SharedSite;
use super::site::{AnySite, Site, WAY};
use super::tasks::{MAIN, Tasks};
use crate::draw::Draw;
use crate::excerpts::joined;
use crate::judge::{Invariant, Violation};
use crate::simulation::{Asked, Keep, MILLI, READY, Runner, Simulation, TURN, Target};
use crate::workload::coverage::{Coverage, Fact};
use crate::workload::erased::MachineType;
use crate::workload::machine::Machine;
use crate::workload::{Idle, Workload};

/// The mean time between the requests of a workload.
const LOAD_GAP: Span = Span::from_millis(20);
/// The time for which a workload sends requests.
const LOAD_TIME: Span = Span::from_millis(60_000);
/// The time in which a healthy cluster completes the requests that it has received.
const SETTLING: Span = Span::from_millis(10_000);
/// The time after its limit in which a client has to unwind.
const UNWINDING_MILLIS: u64 = 600_000;
/// The most requests of a client. One that sends more is taken to be in an endless loop.
const REQUESTS_MAX: usize = 20_000;
/// The distance between the parts of a fuzzer's input from which tasks draw.
const TASK_INPUT_BYTES: usize = 16;
/// The most lines of a story.
const STORY_LINES_MAX: usize = 60;

/// The simulated surroundings of a client. Clones share them.
#[derive(Clone)]
pub struct Environment(Rc<RefCell<State>>);

struct State {
    seed: u64,
    now: Time,
    time_max: Span,
    /// The options of all clusters, if the user has set them.
    options: Option<Options>,
    outages: Outages,
    /// A fuzzer's input, and the part of it that no call fault has used yet.
    input: Option<(Bytes, Draw)>,
    /// The random numbers of each task.
    draws: IdMap<usize, Draw>,
    /// The number of requests of each task.
    requests: IdMap<usize, usize>,
    tasks: Tasks,
    coverage: Coverage,
    /// Whether the causes are given. Otherwise they are drawn, and collected.
    is_given: bool,
    causes: Vec<(Time, Cause)>,
    keep: Keep,
    /// The number of requests that the client has sent.
    sent: usize,
    sites: Vec<SharedSite<dyn AnySite>>,
    notes: Vec<(Time, String)>,
    /// The reason why the client was stopped.
    violation: Option<Violation>,
}

/// The settings that all runs of a client share.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) time_max: Span,
    pub(super) options: Option<Options>,
    /// The input of a fuzzer, if that determines the call faults.
    pub(super) input: Option<Bytes>,
}

impl State {
    /// Returns the time in which the client has to return.
    fn time_limit(&self) -> Span {
        Span(self.time_max.0.saturating_add(self.outages.allowance().0))
    }

    /// Returns the seed of the next cluster.
    fn next_seed(&self) -> u64 {
        self.seed ^ (self.sites.len() as u64) << 48
    }
}

impl Environment {
    /// Starts a cluster of three nodes, whose state machines come from `machine`. It has a leader.
    pub fn cluster<S: Machine + 'static>(
        &self,
        machine: impl Fn() -> S + Send + Sync + 'static,
    ) -> Connection<S> {
        self.start(Idle(machine), Span(0))
    }

    /// Starts a cluster like [`Environment::cluster`]. The workload checks its state, and for a minute sends about 50
    /// requests a second, as other clients would. For an upgrade, see [`Connection::for_new_program`].
    pub fn cluster_with<W: Workload + Send + Sync + 'static>(
        &self,
        workload: W,
    ) -> Connection<W::Machine> {
        self.start(workload, LOAD_TIME)
    }

    /// Returns the time since the client began. It passes only in calls that wait.
    #[must_use]
    pub fn now(&self) -> Time {
        Time((self.0.borrow().now - READY).0)
    }

    /// Lets time pass.
    pub fn sleep(&self, span: Span) {
        self.advance(self.deadline(span));
    }

    /// Waits until late requests have arrived, faults have ended, and the clusters have completed what they received.
    /// A request that is late beyond the deadlines of the state machine is lost instead.
    pub fn settle(&self) {
        let sites = self.0.borrow().sites.clone();
        let quiet = sites.iter().map(|site| site.borrow_mut().settle());
        self.advance(quiet.fold(self.deadline(Span(0)), Time::max) + SETTLING);
    }

    /// Draws random values for the client, for example `environment.draw(|draw| draw.below(10))`.
    pub fn draw<T>(&self, draw: impl FnOnce(&mut Draw) -> T) -> T {
        let state = &mut *self.0.borrow_mut();
        let task = state.tasks.running.unwrap_or(MAIN);
        draw(state.draws.get_or_insert_with(task, || {
            let mut own = Draw::new(state.seed, (task as u64) << 52);
            // Call faults take a fuzzer's input from its start, and tasks from its end.
            *own.input() = state
                .input
                .iter()
                .flat_map(|(input, _)| input.iter().rev().skip(task * TASK_INPUT_BYTES))
                .copied()
                .collect();
            own
        }))
    }

    /// Names a situation that must occur in some run, and says whether it holds now. See [`Workload::sometimes`].
    ///
    /// A name counts from its first call. So if this line may never be reached, also call it with `false` at the start.
    pub fn sometimes(&self, name: &'static str, holds: bool) {
        self.0.borrow_mut().coverage.sometimes(name, holds);
    }

    /// Adds a line to the story of the run.
    pub fn note(&self, text: impl fmt::Display) {
        let text = text.to_string();
        let state = &mut *self.0.borrow_mut();
        state.notes.push((state.now, text));
    }

    pub(super) fn new(
        seed: u64,
        settings: &Settings,
        causes: Option<&[Cause]>,
        keep: Keep,
    ) -> Self {
        let given = causes.into_iter().flatten();
        let input = settings.input.as_ref();
        Self(Rc::new(RefCell::new(State {
            seed,
            now: READY,
            time_max: settings.time_max,
            options: settings.options,
            outages: Outages::new(seed, input.is_some(), &settings.options.unwrap_or_default()),
            input: input.map(|input| (input.clone(), Draw::of_input(input))),
            draws: IdMap::new(),
            requests: IdMap::new(),
            tasks: Tasks::default(),
            coverage: Coverage::default(),
            is_given: causes.is_some(),
            causes: given.map(|cause| (READY, cause.clone())).collect(),
            keep,
            sent: 0,
            sites: Vec::new(),
            notes: Vec::new(),
            violation: None,
        })))
    }

    fn start<W: Workload + Send + Sync + 'static>(
        &self,
        workload: W,
        load: Span,
    ) -> Connection<W::Machine> {
        let runner = Simulation::new(workload).erased();
        let site = self.add_plain_site(runner, load);
        Connection::new(self.clone(), site, Conversions::plain())
    }

    fn add_plain_site(&self, mut runner: Runner, load: Span) -> SharedSite<Site> {
        runner.settings.options = self.options();
        let mut state = self.0.borrow_mut();
        let number = state.sites.len();
        let mut plan = runner.settings.plain_plan(state.next_seed(), NODES);
        // With a long election timeout, the first leader comes later.
        state.now = state.now.max(plan.ready_at());
        let now = state.now;
        let outages = state.outages.clone();
        let mut draw = Draw::new(plan.seed, 0);
        for op in 1..=load.0 / LOAD_GAP.0 {
            let at = now + Span((op - 1) * LOAD_GAP.0 + draw.below(LOAD_GAP.0));
            let cause = Cause::Load(number, op);
            let target = Target::Leader;
            if !state.is_given {
                state.causes.push((at, cause));
            } else if !state.causes.iter().any(|(_, given)| *given == cause) {
                continue;
            }
            plan.requests.push(Asked { at, target, op });
        }
        drop(state);
        self.add_site(runner.workload.machine_type, |_, keep| {
            Site::new(runner.prepare(&plan, keep), outages)
        })
    }

    /// Creates a cluster from its seed, and brings it to the client's time.
    pub(super) fn add_site<T: AnySite>(
        &self,
        machine_type: MachineType,
        create: impl FnOnce(u64, Keep) -> T,
    ) -> SharedSite<T> {
        let mut state = self.0.borrow_mut();
        let site = SharedSite::new(machine_type, || create(state.next_seed(), state.keep));
        state.sites.push(site.to_any());
        let now = state.now;
        drop(state);
        self.advance(now);
        site
    }

    /// Returns the number and the call fault of the next request. The seed picks one of the `percents` of requests that `draw` gives a call fault.
    /// In some seeds, `draw_outage` gives one to a part of the others.
    pub(super) fn next_request(
        &self,
        percents: [u64; 3],
        draw: &dyn Fn(&mut Draw, u64) -> Option<CallFault>,
        draw_outage: &dyn Fn(&mut Draw, Aim) -> Option<CallFault>,
    ) -> (usize, Option<CallFault>) {
        let state = &mut *self.0.borrow_mut();
        let number = state.sent;
        state.sent += 1;
        state.outages.note_request(state.now);
        let task = state.tasks.running.unwrap_or(MAIN);
        let requests = state.requests.get_or_default(task);
        let key = RequestKey {
            task,
            request: *requests,
        };
        *requests += 1;
        if state.is_given {
            let given = state.causes.iter().find_map(|(_, cause)| match cause {
                Cause::CallFault(of, fault) if *of == key => Some(fault.clone()),
                Cause::CallFault(..) | Cause::Load(..) => None,
            });
            return (number, given);
        }
        let fault = match &mut state.input {
            // A request without a call fault takes one byte.
            Some((_, rest)) => (!rest.input().is_empty() && rest.below(4) == 3)
                .then(|| draw(rest, 100))
                .flatten(),
            None => draw(
                &mut Draw::new(state.seed, key.stream(CALL_FAULTS)),
                Draw::new(state.seed, CALL_FAULTS).pick(&percents),
            ),
        };
        let mut outage = Draw::new(state.seed, key.stream(OUTAGES));
        let aim = state
            .outages
            .draw(state.now, &mut Draw::new(state.seed, OUTAGES), &mut outage);
        let fault = fault.or_else(|| draw_outage(&mut outage, aim?));
        state.causes.extend(
            fault
                .clone()
                .map(|fault| (state.now, Cause::CallFault(key, fault))),
        );
        (number, fault)
    }

    /// Returns the end of a wait. Even the shortest takes time, so that a client that polls reaches its time limit.
    pub(super) fn deadline(&self, span: Span) -> Time {
        self.assert_may_block();
        let state = self.0.borrow();
        let left = (state.time_limit().0).saturating_sub((state.now - READY).0);
        // A client that unwinds gets more time, for calls in `Drop`.
        let longest = if panicking() { SETTLING.0 } else { left };
        state.now + Span(span.0.min(longest).max(WAY.0))
    }

    /// Runs all clusters until a time. Unwinds the client if one breaks an invariant, or if its time is up.
    pub(super) fn advance(&self, end: Time) {
        let state = &mut *self.0.borrow_mut();
        state.now = end;
        let advance = |site: &SharedSite<dyn AnySite>| site.borrow_mut().advance(end);
        let took = (end - READY).0 / MILLI;
        let broken = state.sites.iter().find_map(advance);
        let limit = state.time_limit().0 / MILLI;
        let sent = state.sent - state.outages.requests();
        let late = (took >= limit || sent > REQUESTS_MAX).then(|| {
            let millis = state.time_max.0 / MILLI;
            let text = format!(
                "the client does not return within {millis} simulated ms (`ClientSimulation::time`) and {REQUESTS_MAX} requests"
            );
            Violation::new(Invariant::OutcomesInTime, None, text)
        });
        let Some(found) = broken.or(late) else {
            return;
        };
        // A second panic aborts the process, so it is the last resort against a `Drop` that retries without end.
        let violation = state.violation.get_or_insert(found);
        if !panicking() {
            resume_unwind(Box::new(()));
        } else if took > limit.saturating_add(UNWINDING_MILLIS) {
            eprintln!(
                "seed {}: {violation}\nThe client goes on calling while it is dropped.",
                state.seed
            );
            resume_unwind(Box::new(()));
        }
    }

    /// Runs all clusters until a time, or until a call has woken a task.
    pub(super) fn advance_until_woken(&self, end: Time) {
        let sites = self.0.borrow().sites.clone();
        let now = match &*sites {
            [only] => only.borrow_mut().run_until_woken(end),
            // No cluster may get ahead of another.
            _ => end.min(self.deadline(TURN)),
        };
        self.advance(now);
    }

    /// Ends the run with the error of a task.
    pub(super) fn fail(&self, text: String) {
        self.0
            .borrow_mut()
            .violation
            .get_or_insert(Violation::new(Invariant::Own, None, text));
        resume_unwind(Box::new(()));
    }

    pub(super) fn tasks(&self) -> RefMut<'_, Tasks> {
        RefMut::map(self.0.borrow_mut(), |state| &mut state.tasks)
    }

    pub(super) fn seed(&self) -> u64 {
        self.0.borrow().seed
    }

    pub(super) fn options(&self) -> Option<Options> {
        self.0.borrow().options
    }

    pub(super) fn outages(&self) -> Outages {
        self.0.borrow().outages.clone()
    }

    /// Returns what the run has tested. The situations of a workload are meant for its own requests.
    pub(super) fn coverage(&self) -> Coverage {
        let state = self.0.borrow();
        let mut coverage = state.coverage.clone();
        for site in &state.sites {
            coverage.merge_without_situations(&site.borrow().coverage());
        }
        // Runs of clients have other checks of progress than the recovery of their clusters.
        coverage.forget(Fact::Started);
        coverage
    }

    pub(super) fn events(&self) -> u64 {
        let state = self.0.borrow();
        state.sites.iter().map(|site| site.borrow().events()).sum()
    }

    pub(super) fn sent(&self) -> usize {
        self.0.borrow().sent
    }

    pub(super) fn violation(&self) -> Option<Violation> {
        self.0.borrow().violation.clone()
    }

    /// Returns all that may have caused a failure so far.
    pub(super) fn causes(&self) -> Vec<Cause> {
        let state = self.0.borrow();
        let past = state.causes.iter().filter(|(at, _)| *at <= state.now);
        past.map(|(_, cause)| cause.clone()).collect()
    }

    /// Returns the story of the run. That of a shrunk one lacks the calls that do not matter.
    pub(super) fn story(&self, is_shrunk: bool) -> String {
        let state = self.0.borrow();
        let mut lines = state.notes.clone();
        let mut omitted = 0;
        for (site, number) in state.sites.iter().zip(1..) {
            let prefix = (state.sites.len() > 1).then(|| format!("cluster {number}: "));
            let prefix = prefix.unwrap_or_default();
            let mut own = site.borrow().story();
            if is_shrunk {
                omitted += own.shorten();
            }
            lines.extend(
                own.lines()
                    .map(|(at, line)| (at, format!("{prefix}{line}"))),
            );
        }
        sort_by_key(&mut lines, |(at, _)| *at);
        let timed =
            |(at, line): (Time, String)| format!("{:>6} ms  {line}", (at - READY).0 / MILLI);
        let story = joined(lines.into_iter().map(timed).collect(), STORY_LINES_MAX);
        match omitted {
            0 => story,
            _ => format!("{story}({omitted} similar call(s) without a mishap are left out)\n"),
        }
    }
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Environment").finish_non_exhaustive()
    }
}
