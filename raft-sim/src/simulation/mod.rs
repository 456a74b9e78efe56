//! Simulated runs from seeds: plans, faults, clients and reports.

mod agenda;
mod aim;
mod direct;
mod fuzz;
mod groups;
mod heal;
mod plan;
mod report;
mod run;
mod sessions;
mod stores;
mod strike;
mod upgrade;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use raft_core::replica::StateMachine as _;
use raft_core::{Bytes, NodeId, Span};

pub(crate) use self::plan::fault::TOLERATED;
pub use self::plan::fault::{Fault, FaultKind};
pub use self::plan::profile::Profile;
pub use self::plan::{Asked, Plan, Scope, Target};
pub(crate) use self::plan::{MILLI, READY, TURN};
pub use self::report::{Report, Verdict};
pub(crate) use self::run::{Course, GROUP, Keep, OPERATOR, Run, SHARED_LOG};
pub(crate) use self::sessions::AGAIN;
use crate::base::panics::quietly;
use crate::events::trace::Trace;
use crate::judge::Violation;
use crate::workload::coverage::Coverage;
use crate::workload::{MachineHooks, RequestSource, Workload};
use crate::world::{CLUSTER, Setup};

/// How often a run that a state machine may have broken is repeated. The order of a small hash map often stays the same.
pub(crate) const REPETITIONS: usize = 6;

/// Runs of one workload, each from a seed.
#[derive(Clone, Debug)]
pub struct Simulation<W> {
    workload: Arc<W>,
    scope: Scope,
    compare_interval: Span,
    /// The fewest and the most groups, if the machines host many.
    groups: Option<(u64, u64)>,
    /// Whether the replicas of a host share one log.
    shares_log: bool,
    runs_procedures: bool,
    /// The plan of every seed, if a fuzzer's input determines it.
    fixed: Option<Plan>,
    /// The bytes of that input for each request.
    inputs: Arc<BTreeMap<u64, Bytes>>,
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
            groups: None,
            shares_log: false,
            runs_procedures: false,
            fixed: None,
            inputs: Arc::default(),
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
        let is_legal = (1..=64).contains(&nodes);
        assert!(is_legal, "expected 1 to 64 nodes, found {nodes}");
        self.scope.nodes = Some(nodes);
        self
    }

    /// Runs [many groups](raft_core::groups) on 3 to 7 hosts, or on as many as [`Simulation::nodes`] sets. Each seed draws
    /// the number of groups from this range. All groups run the workload, and are created, moved, deleted and recreated.
    ///
    /// # Panics
    ///
    /// If the range is empty, or not within 1 to 100.
    #[must_use]
    pub fn groups(mut self, groups: RangeInclusive<u64>) -> Self {
        let (fewest, most) = groups.into_inner();
        let is_legal = 1 <= fewest && fewest <= most && most <= 100;
        assert!(
            is_legal,
            "expected a range within 1..=100 groups, found {fewest}..={most}"
        );
        self.groups = Some((fewest, most));
        self
    }

    /// Keeps the replicas of each host in one small [shared log](raft_core::wal::SharedWal), instead of one log for each.
    /// These runs have no faults that damage, empty or roll back a disk.
    ///
    /// # Panics
    ///
    /// If [`Simulation::groups`] was not called before.
    #[must_use]
    pub fn shared_log(mut self) -> Self {
        assert!(
            self.groups.is_some(),
            "a shared log needs hosts: call `groups` first"
        );
        self.shares_log = true;
        self
    }

    /// Lets an operator run [procedures](raft_core::groups::Procedure) on the hosts: several at once among the faults, and one at
    /// a time afterwards, where crashes interrupt them and their results are checked.
    ///
    /// # Panics
    ///
    /// If [`Simulation::groups`] was not called before.
    #[must_use]
    pub fn procedures(mut self) -> Self {
        assert!(
            self.groups.is_some(),
            "procedures need hosts: call `groups` first"
        );
        self.runs_procedures = true;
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
        let fixed = self.fixed.clone();
        let mut plan = fixed.unwrap_or_else(|| match self.groups {
            Some(groups) => Plan::draw_on_hosts(seed, &self.scope, groups),
            None => Plan::draw(seed, &self.scope),
        });
        if self.workload.has_old_program() && self.fixed.is_none() {
            plan.draw_rolling_upgrade(self.groups.map(|groups| plan.group_count(groups)));
        }
        if let Some(groups) = self.groups.filter(|_| self.runs_procedures) {
            plan.draw_procedures(plan.group_count(groups));
        }
        if self.shares_log {
            plan.share_logs();
        }
        plan
    }

    pub(crate) fn source(&self, plan: &Plan) -> RequestSource<W::Machine> {
        RequestSource {
            workload: self.workload.clone(),
            seed: plan.seed,
            inputs: self.inputs.clone(),
        }
    }

    /// Returns a run that has not begun.
    pub(crate) fn prepare(&self, plan: &Plan, keep: Keep) -> Run<W::Machine> {
        let mut run = Run::new(self.source(plan), self.setup(plan), plan.clone(), keep);
        run.has_operator = self.runs_procedures;
        run.is_fuzzed = self.fixed.as_ref() == Some(plan);
        run
    }

    pub(crate) fn course(&self, plan: &Plan, keep: Keep) -> Course {
        self.prepare(plan, keep).complete()
    }

    pub(crate) fn setup(&self, plan: &Plan) -> Setup<W::Machine> {
        let latest = self.workload.machine().commands_version().max(1);
        // Shrinking tries a single node without faults first, which needs no host.
        let is_plain = plan.nodes == 1 && plan.profile == Profile::Reference;
        let groups = self.groups.filter(|_| !is_plain);
        let old_version = MachineHooks::old_version(&*self.workload);
        // An old node alone would refuse the commands of new clients.
        let program = match old_version {
            Some(old) => (!is_plain).then_some(old),
            None => plan.has_upgrades().then_some(latest - 1),
        };
        Setup {
            old_version,
            damages_logs: matches!(plan.profile, Profile::Detected | Profile::Outside),
            cluster: CLUSTER,
            hosting: groups.map(|groups| plan.hosting(groups, self.shares_log)),
            nodes: plan.nodes,
            spares: plan.spares,
            options: plan.options,
            priorities: plan.priorities.clone(),
            wal_options: plan.wal_options,
            hooks: self.workload.clone(),
            keeps_state: plan.keeps_state(),
            slow_calls: plan.slow_calls(),
            methods: plan.methods(),
            compare_interval: plan.compare_interval(self.compare_interval),
            program: program.filter(|_| groups.is_none()),
            disk_traits: plan.disk_traits(),
            checks_images: true,
        }
    }

    /// Executes a plan, which may have been reduced.
    #[must_use]
    pub fn run_plan(&self, plan: &Plan) -> Report {
        self.course(plan, Keep::default()).report
    }

    /// Executes the run of a seed.
    ///
    /// If the state machine may have caused a violation, the run is repeated. The violation says so if the results differ.
    #[must_use]
    pub fn run(&self, seed: u64) -> Report {
        self.cover(seed).0
    }

    /// Executes the run of a seed like [`Simulation::run`], and also returns what it has left untested.
    #[must_use]
    pub fn cover(&self, seed: u64) -> (Report, Coverage) {
        let plan = self.plan(seed);
        let Course {
            mut report,
            coverage,
            ..
        } = self.course(&plan, Keep::default());
        let ending = |report: &Report| {
            let kind = report.violation.as_ref().map(Violation::kind);
            (kind, report.events)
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

    /// Executes the run of a seed, and records a trace of all events.
    #[must_use]
    pub fn trace(&self, seed: u64) -> (Report, Trace) {
        let course = self.course(&self.plan(seed), Keep::TRACE);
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
}
