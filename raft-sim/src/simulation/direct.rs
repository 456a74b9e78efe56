//! Requests and time that go straight to the checker's machines, without nodes.
//!
//! Runs [end](super::extension) with such requests. Checks, fuzzing and shrinking also use plans that consist of them alone.
//!
//! Invariant: a cluster could make the same calls in the same order.

use raft_core::{NodeId, Span, Time};

use super::plan::fault::FaultKind;
use super::plan::profile::Profile;
use super::plan::{MILLI, Plan};
use super::run::Run;
use crate::events::order::AdminCommand;
use crate::events::trace::Happening;
use crate::hash::mix;
use crate::workload::Request;
use crate::workload::machine::{Machine, Tagged};

/// The requests that follow a fuzzer's input without nodes. They are always the same, so they show it nothing new by chance.
pub(super) const FUZZED_REQUESTS: std::ops::Range<u64> = 1 << 30..(1 << 30) + 8;
/// The deadlines in one pause that get their calls in time. The next call comes at the end of the pause.
const CALLS_MAX: u64 = 4;
/// A pause ends so many periods after those deadlines, because a machine may work off every period that it has missed.
const SKIPPED_PERIODS_MAX: u64 = 1_000;
/// The lateness of a call that is possible however close the deadlines are.
const LATENESS: Span = Span::from_millis(10_000);
/// The longest pause that an extension makes for a deadline.
pub(super) const PAUSE_MAX: Span = Span::from_millis(400 * 86_400_000);

impl Plan {
    /// Returns a plan whose requests go straight to the state machine.
    pub(crate) fn without_nodes(mut self) -> Self {
        self.core.clear();
        self
    }

    /// Whether it has a single node without drawn faults, which needs no host. Shrinking and fuzzing use such plans.
    pub(super) fn is_lone(&self) -> bool {
        self.profile == Profile::Reference && self.nodes == 1
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.is_lone() && self.core.is_empty()
    }
}

impl<S: Machine + 'static> Run<S> {
    /// Executes a plan without nodes. Of its faults, only the first agreement counts.
    pub(super) fn run_directly(&mut self) {
        let agrees = |kind: &FaultKind| {
            matches!(
                kind,
                FaultKind::Order {
                    order: AdminCommand::Agree { .. }
                }
            )
        };
        let mut agreement = self
            .plan
            .faults
            .iter()
            .find(|fault| agrees(&fault.kind))
            .map(|fault| fault.at);
        if agreement.is_none() || self.cluster.world.setup.old_version.is_some() {
            self.agree_directly(self.early_version());
        }
        for asked in self.plan.requests.clone() {
            if agreement.take_if(|at| *at <= asked.at).is_some() {
                self.agree_directly(self.own_version());
            }
            self.judge_mut().machines.coverage.is_unguided = FUZZED_REQUESTS.contains(&asked.op);
            self.ask_directly(asked.at, asked.op);
        }
        if agreement.is_some() {
            self.agree_directly(self.own_version());
        }
        self.wait_directly(Time(self.plan.time.0));
        self.tell_time();
    }

    pub(super) fn deadline(&self) -> Option<Span> {
        self.judge().machines.next_deadline()
    }

    pub(super) fn agree_directly(&mut self, version: u32) {
        if !self.is_over() {
            self.judge_mut().pretend_agreement(version);
            self.cluster.world.note_applied();
        }
    }

    fn wait_directly(&mut self, until: Time) {
        self.clock.0 += until.0.saturating_sub(self.cluster.now().0);
        self.cluster.world.now = until.max(self.cluster.now());
    }

    /// Calls `elapsed` for the deadlines that have passed, and again while one stays the same.
    fn tell_time(&mut self) {
        let mut before = None;
        let mut last_gap = 0;
        for calls in 0.. {
            let due = self.deadline().filter(|deadline| {
                *deadline <= self.clock && (calls <= CALLS_MAX || before == Some(*deadline))
            });
            let Some(due) = due.filter(|_| !self.is_over()) else {
                return;
            };
            before = Some(due);
            let judge = &mut self.cluster.world.group.judge;
            let told = judge.machines.clock.max(self.asked_at);
            let gap = due.0.saturating_sub(told.0);
            // A single long gap is the wait for a deadline, after which a short period may begin.
            let period = gap.min(std::mem::replace(&mut last_gap, gap));
            let wanted = if calls < CALLS_MAX {
                due.max(self.asked_at)
            } else {
                // The replicated clock stands still for the rest of the pause, as it does without a leader.
                let skipped = period.saturating_mul(SKIPPED_PERIODS_MAX).max(LATENESS.0);
                self.clock = self
                    .clock
                    .min(Span(due.max(told).0.saturating_add(skipped)));
                self.clock
            };
            let clock = wanted.max(Span(judge.machines.clock.0 + MILLI));
            self.clock = self.clock.max(clock);
            judge.pretend_time(clock);
            self.cluster.world.note_applied();
        }
    }

    pub(super) fn ask_directly(&mut self, at: Time, op: u64) {
        // Some requests come before the entry with the time.
        let is_early = mix(mix(1, op), 0).is_multiple_of(4);
        let told = if is_early {
            Time(at.0.saturating_sub(LATENESS.0))
        } else {
            at
        };
        if !is_early || told > self.cluster.now() {
            self.wait_directly(told);
            self.tell_time();
        }
        self.wait_directly(at);
        if self.is_over() {
            return;
        }
        self.asked_at = self.clock;
        let node = self.cluster.leader().unwrap_or(NodeId(1));
        let request = self.request(op);
        let world = &mut self.cluster.world;
        let reply = match request {
            Request::Query(query) => {
                world.note(|| Happening::query(node, op, &query));
                world.group.requester.queried(op, &query);
                let answer = world.group.judge.pretend_read(op, &query, self.clock);
                if let Some(answer) = &answer {
                    world.note(|| Happening::answer(node, op, &Ok(answer.clone())));
                }
                answer.map(|answer| answer.reply)
            }
            Request::Command(command) => {
                world.note(|| Happening::ask(node, op, format!("{command:?}")));
                let tagged = Tagged::new(op, command);
                world.group.requester.proposed(op, &tagged.encoded);
                world
                    .group
                    .judge
                    .check_acceptable(&tagged.command, &tagged.encoded);
                // A drawn limit must not keep large commands from the machine for a whole run.
                let is_too_large = self.has_user_options
                    && tagged.encoded.len() as u64 > self.plan.options.command_bytes_max;
                if is_too_large {
                    None
                } else {
                    world.group.judge.pretend(node, tagged)
                }
            }
        };
        if let Some(reply) = reply {
            world.group.requester.answered(op, &reply);
        }
        world.note_applied();
    }
}
