//! Outages: call faults that outlast the timeout of a call, or the deadlines of the state machine.
//!
//! An idle cluster still has events, so a long outage is expensive. Only some seeds have them.
//!
//! Invariant: an outage does not count against the limits on the time and the requests of a client.

use std::cell::RefCell;
use std::rc::Rc;

use raft_core::{Options, Span, Time};

use crate::draw::Draw;
use crate::simulation::Run;
use crate::workload::coverage::Coverage;
use crate::workload::erased::ErasedMachine;

const MINUTE: Span = Span::from_millis(60_000);
/// The first seeds have no outages, so that the shortest tests stay quick.
const QUICK_SEEDS: u64 = 5;
/// The most outages of a run, and the length from which one is the last.
const OUTAGES_MAX: u32 = 4;
const LAST_OUTAGE: Span = MINUTE.times(10);
/// The time by which an outage exceeds its multiple of a timeout or a deadline.
const MARGIN: Span = Span::from_millis(2_000);
/// The time that a client gets for an outage, as a multiple of it. It may back off, or wait for a lease.
const ALLOWANCE: u64 = 3;
/// The requests during an outage after which they are delayed, and their number in the rest of it for each task.
const PROMPT_REQUESTS: usize = 100;
const SLOW_REQUESTS: u64 = 200;

/// The times that the outages of a run outlast.
///
/// Other clients often finish during the first outage, so a run aims at one kind of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aim {
    Timeouts,
    Deadlines,
}

/// The outages that a run has had, and may still have. Clones share them.
#[derive(Clone)]
pub(super) struct Outages(Rc<RefCell<State>>);

#[derive(Default)]
struct State {
    aim: Option<Aim>,
    /// The longest sum of all outages.
    budget: Span,
    total: Span,
    count: u32,
    /// The length and the end of the last one, and the requests in it.
    length: Span,
    until: Time,
    last_requests: usize,
    /// The requests during all of them.
    requests: usize,
}

impl State {
    fn may_begin(&self, now: Time) -> bool {
        now >= self.until && self.count < OUTAGES_MAX
    }
}

impl Outages {
    pub(super) fn new(seed: u64, is_fuzzed: bool, options: &Options) -> Self {
        // Nodes run while deadlines pass, and their heartbeats are nearly all of the work.
        let usual = Options::default().heartbeat_interval.0;
        let running_minutes = 120 * options.heartbeat_interval.0.min(usual) / usual;
        let (aim, minutes) = match seed % 10 {
            _ if seed < QUICK_SEEDS => (None, 0),
            5 | 6 => (None, 0),
            0 | 2 | 7 => (Some(Aim::Timeouts), 240),
            _ => (Some(Aim::Deadlines), running_minutes),
        };
        // A fuzzer would keep the slow inputs, which reach more code.
        let minutes = if is_fuzzed { minutes.min(3) } else { minutes };
        Self(Rc::new(RefCell::new(State {
            aim,
            budget: MINUTE.times(minutes),
            ..State::default()
        })))
    }

    /// Returns the aim, if a request asks for an outage. `shares` is the same for all requests of a run.
    pub(super) fn draw(&self, now: Time, shares: &mut Draw, draw: &mut Draw) -> Option<Aim> {
        let state = self.0.borrow();
        let aim = state.aim.filter(|_| state.may_begin(now))?;
        draw.percent(shares.pick(&[8, 25, 40, 55])).then_some(aim)
    }

    /// Begins an outage beyond the first of these times that the run can afford. Returns its length.
    pub(super) fn begin(&self, now: Time, times: &[Span]) -> Option<Span> {
        let state = &mut *self.0.borrow_mut();
        if !state.may_begin(now) {
            return None;
        }
        let left = state.budget.0 - state.total.0;
        // The replicated clock stands still during an election, and the clock of a leader may be slow.
        let length_for = |time: &Span| time.0.saturating_add(time.0 / 8 + MARGIN.0);
        let length = Span(
            times
                .iter()
                .map(length_for)
                .find(|length| *length <= left)?,
        );
        state.total = Span(state.total.0 + length.0);
        state.count = if length > LAST_OUTAGE {
            OUTAGES_MAX
        } else {
            state.count + 1
        };
        state.length = length;
        state.until = now + length;
        state.last_requests = 0;
        Some(length)
    }

    pub(super) fn note_request(&self, now: Time) {
        let state = &mut *self.0.borrow_mut();
        if now < state.until {
            state.requests += 1;
            state.last_requests += 1;
        }
    }

    /// Returns the delay of a new request. Without it, a client that polls would take minutes to get through an outage.
    pub(super) fn delay(&self, now: Time) -> Span {
        let state = self.0.borrow();
        let is_slow = now < state.until && state.last_requests > PROMPT_REQUESTS;
        Span(if is_slow {
            state.length.0 / SLOW_REQUESTS
        } else {
            0
        })
    }

    /// Returns the time by which the limit of the client has grown.
    pub(super) fn allowance(&self) -> Span {
        self.0.borrow().total.times(ALLOWANCE)
    }

    pub(super) fn requests(&self) -> usize {
        self.0.borrow().requests
    }
}

/// Notes whether an outage has outlasted the deadlines, if the state machine has set any.
pub(super) fn note_deadlines(
    run: &Run<ErasedMachine>,
    has_outlasted: bool,
    coverage: &mut Coverage,
) {
    let mut machines = run
        .cluster
        .world
        .groups()
        .map(|group| &group.judge.machines);
    if machines.any(|machines| !machines.deadline_distances().is_empty()) {
        let outcome = "an outage beyond the longest deadline of the state machine";
        coverage.note_outcome(outcome, has_outlasted);
    }
}
