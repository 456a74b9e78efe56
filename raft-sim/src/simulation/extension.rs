//! The requests that go straight to the state machine at the end of a run.
//!
//! Many runs have slow clients or no leader for most of the time, and would say little about the
//! state machine. A store with large batches needs thousands of commands before it writes at all.

use raft_core::Span;

use super::direct::PAUSE_MAX;
use super::plan::{MILLI, TURN};
use super::run::Run;
use crate::hash::{mix, mix_bytes};
use crate::workload::machine::Machine;

/// The number of commands and further requests that the machines get in the run of a seed.
const REQUESTS_MIN: u64 = 200;
/// The pause before some of the last requests of an extension, and their number.
const LONG_PAUSE: Span = Span::from_millis(86_400_000);
const LAST_REQUESTS: u64 = 30;
/// The replicated clock from which it jumps to no further deadline, so that it cannot overflow.
const CLOCK_MAX: Span = Span(30 * PAUSE_MAX.0);
/// The bytes of writes and images after which a store gets no further changes, unless it has writes that were not
/// interrupted; and after which it gets none at all. The work can grow with the square of the changes.
const SEARCH_BYTES_MAX: u64 = 8 << 20;
const WORK_BYTES_MAX: u64 = 32 << 20;
/// One in so many inputs of a fuzzer is extended like a seed.
const LONG_INPUTS: u64 = 64;

/// The length of an extension.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extension {
    /// The number of commands in the run, up to which requests are added.
    requests: u64,
    /// The number of requests that are added in any case.
    added_min: u64,
    /// The fewest changes that a store gets. A frequent commit may hide a rare compaction.
    store_changes_min: u64,
    /// The most that it gets while it has not written, or some of its writes were not interrupted.
    store_changes_max: u64,
    /// The number of changes within which a write counts as frequent, in a search for rarer ones.
    pub(super) frequent_changes: Option<u64>,
}

impl Extension {
    /// The end of most inputs of a fuzzer, which chooses its requests itself.
    pub(super) const SHORT: Self = Self {
        requests: 0,
        added_min: 8,
        store_changes_min: 0,
        store_changes_max: 0,
        frequent_changes: None,
    };

    pub(super) const fn of_seed(seed: u64) -> Self {
        let ordinary = Self {
            requests: REQUESTS_MIN,
            added_min: 0,
            store_changes_min: 0,
            store_changes_max: 4_000,
            frequent_changes: None,
        };
        let patient = Self {
            store_changes_max: 64_000,
            ..ordinary
        };
        let long = Self {
            store_changes_min: 4_000,
            ..patient
        };
        match seed % 16 {
            5 | 13 => patient,
            7 | 15 => long,
            3 => Self {
                frequent_changes: Some(REQUESTS_MIN),
                ..long
            },
            11 => Self {
                store_changes_min: 16_000,
                frequent_changes: Some(4_000),
                ..long
            },
            _ => ordinary,
        }
    }

    /// A run without nodes has to be quick, so it does not search for rare writes.
    pub(super) const fn without_nodes(seed: u64) -> Self {
        Self {
            store_changes_min: 0,
            ..Self::of_seed(seed)
        }
    }

    /// No part of the input decides about this. Otherwise a fuzzer would keep the slow inputs, which reach more code.
    pub(super) fn of_input(input: &[u8]) -> Self {
        if mix(mix_bytes(0, input), 0).is_multiple_of(LONG_INPUTS) {
            Self::of_seed(0)
        } else {
            Self::SHORT
        }
    }
}

impl<S: Machine + 'static> Run<S> {
    pub(super) fn extend(&mut self) {
        let Some(extension) = self.extension.filter(|_| !self.is_over()) else {
            return;
        };
        let commands = if self.defers_agreement() {
            0
        } else {
            self.judge().machines.commands
        };
        let missing = (extension.requests.saturating_sub(commands)).max(extension.added_min);
        if missing == 0 && !self.store_wants_more(extension) {
            return;
        }
        if !self.plan.is_direct() {
            self.stop_nodes();
        }
        // In an upgrade, the store's batches come before or after the agreement.
        let fills_store_first = (self.plan.seed / 4).is_multiple_of(2);
        if fills_store_first {
            self.fill_store(extension);
        }
        for number in 0..missing {
            if number == missing / 2 {
                self.agree_directly(self.own_version());
            }
            self.ask_after_pause(missing - number <= LAST_REQUESTS);
        }
        self.fill_store(extension);
    }

    fn stop_nodes(&mut self) {
        self.note("the cluster stops, and further requests go straight to the state machine");
        for node in self.cluster.nodes() {
            self.judge_mut().ended(node);
        }
        self.clock = self.judge().machines.clock;
        self.judge_mut().machines.coverage.is_unguided = true;
    }

    fn fill_store(&mut self, extension: Extension) {
        // The workload may send only queries.
        for _ in 0..2 * extension.store_changes_max {
            if self.is_over() || !self.store_wants_more(extension) {
                return;
            }
            self.ask_after_pause(false);
        }
    }

    fn store_wants_more(&self, extension: Extension) -> bool {
        let machines = &self.judge().machines;
        let is_within =
            |changes: u64, bytes| machines.changes < changes && machines.work_bytes() < bytes;
        machines.changes_wanted().is_some_and(|wanted| {
            is_within(extension.store_changes_min, SEARCH_BYTES_MAX)
                || is_within(wanted.min(extension.store_changes_max), WORK_BYTES_MAX)
        })
    }

    /// Sends the next request, sometimes at a deadline of the state machine.
    fn ask_after_pause(&mut self, is_near_end: bool) {
        self.last_op += 1;
        let op = self.last_op;
        let left = self
            .deadline()
            .filter(|_| self.clock < CLOCK_MAX)
            .map(|deadline| {
                Span(
                    deadline
                        .0
                        .saturating_sub(self.clock.0)
                        .saturating_add(MILLI),
                )
            });
        let pause = match (left, mix(mix(self.plan.seed, op), 0) % 16) {
            // Each request has its own time, so that a plan can place the agreement between two.
            (None, _) => Span(1),
            (Some(left), 0) if left <= PAUSE_MAX => left,
            (Some(left), 1) if left <= PAUSE_MAX => Span(left.0 / 2),
            // A periodic deadline hides later ones. These pauses end whatever can expire, so they come last.
            (Some(_), 2..=7) if is_near_end => LONG_PAUSE,
            (Some(_), _) => TURN,
        };
        self.ask_directly(self.cluster.now() + pause, op);
    }
}
