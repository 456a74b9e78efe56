//! Executes the runs of a simulation whose state machine is [erased](crate::workload::erased).

use raft_core::{Bytes, NodeId, Span};

use super::extension::Extension;
use super::plan::Plan;
use super::report::Report;
use super::run::{Course, Keep, Run};
use super::settings::Settings;
use crate::events::trace::Trace;
use crate::judge::Violation;
use crate::panics::quietly;
use crate::workload::coverage::Coverage;
use crate::workload::erased::{Entered, ErasedMachine, ErasedWorkload};
use crate::workload::requests::RequestSource;
use crate::world::Setup;

/// How often a run that a state machine may have broken is repeated. The order of a small hash map often stays the same.
pub(crate) const REPETITIONS: usize = 6;

/// A [`Simulation`](super::Simulation) without type parameters. Methods of the same name are
/// documented there.
#[derive(Clone)]
pub(crate) struct Runner {
    pub(crate) workload: ErasedWorkload,
    pub(crate) settings: Settings,
}

impl Runner {
    /// Makes it ready to run on this thread.
    pub(crate) fn enter(self) -> Entered<Self> {
        self.workload.machine_type.enter(self)
    }

    pub(crate) fn plan(&self, seed: u64) -> Plan {
        self.settings.plan(seed, self.workload.has_old_program)
    }

    pub(crate) fn source(&self, plan: &Plan) -> RequestSource {
        RequestSource {
            seed: plan.seed,
            inputs: self.settings.inputs.clone(),
        }
    }

    pub(crate) fn setup(&self, plan: &Plan) -> Setup<ErasedMachine> {
        self.settings.setup(plan, self.workload.hooks.clone())
    }

    /// Returns a run that has not begun.
    pub(crate) fn prepare(&self, plan: &Plan, keep: Keep) -> Run<ErasedMachine> {
        let mut run = Run::new(self.source(plan), self.setup(plan), plan.clone(), keep);
        run.has_operator = self.settings.runs_procedures;
        run.is_fuzzed = self.settings.fixed.as_ref() == Some(plan);
        run.extension = match (plan.is_direct(), run.is_fuzzed) {
            (false, true) => Some(self.settings.fixed_extension),
            (false, false) => Some(Extension::of_seed(plan.seed)),
            // Other plans without nodes have all of their requests.
            (true, _) => {
                let is_whole_seed = !self.settings.has_nodes && plan.time == Span(0);
                is_whole_seed.then_some(Extension::without_nodes(plan.seed))
            }
        };
        run.has_user_options = self.settings.options.is_some();
        run.lone_group = self.settings.lone_group(plan);
        run
    }

    pub(crate) fn course(&self, plan: &Plan, keep: Keep) -> Course {
        self.prepare(plan, keep).complete()
    }

    pub(crate) fn run_plan(&self, plan: &Plan) -> Report {
        self.course(plan, Keep::default()).report
    }

    pub(crate) fn run(&self, seed: u64) -> Report {
        self.cover(seed).0
    }

    pub(crate) fn cover(&self, seed: u64) -> (Report, Coverage) {
        let plan = self.plan(seed);
        let Course {
            mut report,
            coverage,
            ..
        } = self.course(&plan, Keep::default());
        let ending = |report: &Report| {
            let kind = report.violation.as_ref().map(Violation::kind);
            // A run without nodes has no events.
            (kind, report.events, report.checks)
        };
        let first = ending(&report);
        let differs = |_| ending(&quietly(|| self.run_plan(&plan))) != first;
        if first
            .0
            .is_some_and(|(invariant, _)| invariant.concerns_machine())
            && (0..REPETITIONS).any(differs)
        {
            report.violation = report.violation.map(Violation::unrepeatable);
        }
        (report, coverage)
    }

    pub(crate) fn trace(&self, seed: u64) -> (Report, Trace) {
        let course = self.course(&self.plan(seed), Keep::TRACE);
        (course.report, course.trace.unwrap_or_default())
    }

    pub(crate) fn recordings(&self, seed: u64, bytes_max: usize) -> (Report, Vec<(NodeId, Bytes)>) {
        let keep = Keep {
            recording_bytes: bytes_max,
            ..Keep::default()
        };
        let course = self.course(&self.plan(seed), keep);
        (course.report, course.recordings)
    }
}
