//! Simulated runs from seeds: plans, faults, clients and reports.

mod agenda;
mod aim;
mod clients;
mod fault;
mod heal;
mod heal_faults;
mod heal_members;
mod heal_times;
mod majority;
mod plan;
mod plan_operator;
mod profile;
mod report;
mod run;
mod stores;
mod strike;
mod upgrade;

use std::sync::Arc;

use raft_core::replica::StateMachine as _;
use raft_core::{Bytes, NodeId, Span};

pub use self::fault::{Fault, FaultKind};
pub use self::plan::{Asked, Plan, Scope, Target};
pub use self::profile::Profile;
pub use self::report::{Report, Verdict};
pub(crate) use self::run::{Course, Keep, request, run};
use crate::trace::Trace;
use crate::workload::Workload;
use crate::world::Setup;

/// Runs of one workload, each from a seed.
#[derive(Clone, Debug)]
pub struct Simulation<W> {
    workload: Arc<W>,
    scope: Scope,
    compare_interval: Span,
}

impl<W: Workload + Send + Sync + 'static> Simulation<W> {
    /// Creates runs of a workload. By default each has one simulated minute of tolerated faults, and a random number
    /// of voters.
    pub fn new(workload: W) -> Self {
        Self {
            workload: Arc::new(workload),
            scope: Scope {
                nodes: None,
                time: Span(60_000_000_000),
                profile: Profile::Tolerated,
            },
            compare_interval: Span(0),
        }
    }

    /// Lets the replicas compare their states at this interval, as in production. An alert about a difference then breaks
    /// [`Invariant::EqualLogsEqualStates`](crate::Invariant::EqualLogsEqualStates).
    ///
    /// The state machine needs a [canonical image](raft_core::replica::StateMachine::canonical_image).
    #[must_use]
    pub const fn comparing(mut self, interval: Span) -> Self {
        self.compare_interval = interval;
        self
    }

    /// Sets the number of voters, which is random by default.
    ///
    /// # Panics
    ///
    /// If it is 0 or more than 64.
    #[must_use]
    pub fn nodes(mut self, nodes: u64) -> Self {
        assert!(
            (1..=64).contains(&nodes),
            "expected 1 to 64 nodes, found {nodes}"
        );
        self.scope.nodes = Some(nodes);
        self
    }

    /// Sets the simulated time during which faults happen. The default is a minute.
    #[must_use]
    pub const fn time(mut self, time: Span) -> Self {
        self.scope.time = time;
        self
    }

    /// Sets the profile, which determines the possible faults.
    #[must_use]
    pub const fn profile(mut self, profile: Profile) -> Self {
        self.scope.profile = profile;
        self
    }

    /// Returns the settings that all runs share.
    #[must_use]
    pub const fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Returns the plan of a seed.
    #[must_use]
    pub fn plan(&self, seed: u64) -> Plan {
        Plan::draw(seed, &self.scope)
    }

    pub(crate) fn workload(&self) -> &W {
        &self.workload
    }

    pub(crate) fn course(&self, plan: &Plan, keep: Keep) -> Course {
        run(&*self.workload, self.setup(plan), plan, keep)
    }

    pub(crate) fn setup(&self, plan: &Plan) -> Setup<W::Machine> {
        let workload = self.workload.clone();
        let latest = workload.machine().commands_version().max(1);
        Setup {
            nodes: plan.nodes,
            spares: plan.spares,
            options: plan.options,
            priorities: plan.priorities.clone(),
            wal_options: plan.wal_options,
            fresh: Arc::new(move || workload.machine()),
            keeps_state: plan.keeps_state(),
            slow_calls: plan.slow_calls(),
            compare_interval: self.compare_interval,
            program: plan.has_upgrades().then_some(latest - 1),
            disk_traits: plan.disk_traits(),
            reference: self.workload.model(),
        }
    }

    /// Executes a plan, which may have been reduced.
    #[must_use]
    pub fn run_plan(&self, plan: &Plan) -> Report {
        self.course(plan, Keep::default()).report
    }

    /// Executes the run of a seed.
    #[must_use]
    pub fn run(&self, seed: u64) -> Report {
        self.course(&self.plan(seed), Keep::default()).report
    }

    /// Executes the run of a seed, and records a trace of all events.
    #[must_use]
    pub fn trace(&self, seed: u64) -> (Report, Trace) {
        let keep = Keep {
            trace: true,
            ..Keep::default()
        };
        let course = self.course(&self.plan(seed), keep);
        (course.report, course.trace.unwrap_or_default())
    }

    /// Executes the run of a seed, and records the calls of each process in `bytes_max` bytes of memory.
    ///
    /// Returns the node and the recording of each process, in the order in which they ended. They are files for
    /// [`Recording::read`](raft_core::record::Recording::read).
    #[must_use]
    pub fn recordings(&self, seed: u64, bytes_max: usize) -> (Report, Vec<(NodeId, Bytes)>) {
        let keep = Keep {
            recording_bytes: bytes_max,
            ..Keep::default()
        };
        let course = self.course(&self.plan(seed), keep);
        (course.report, course.recordings)
    }

    /// Executes the runs of several seeds, up to the first violation.
    ///
    /// # Panics
    ///
    /// If an invariant is broken, with the seed; or if no run proved anything.
    pub fn check(&self, seeds: std::ops::Range<u64>) {
        let mut proved = false;
        for seed in seeds.clone() {
            let report = self.run(seed);
            assert!(
                report.verdict != Verdict::Violation || self.run(seed) == report,
                "{report}\nThe same run has another result when repeated: the state machine or the workload depends \
                 on something outside the log, such as a clock, random numbers or the order of a hash map."
            );
            report.assert_clean();
            proved |= report.verdict == Verdict::Clean;
        }
        assert!(
            proved,
            "seeds {seeds:?} prove nothing: no run committed entries under faults"
        );
    }
}
