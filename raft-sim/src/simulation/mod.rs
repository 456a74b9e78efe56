//! Simulated runs from seeds: plans, faults, clients and reports.

mod agenda;
mod aim;
mod direct;
mod extension;
#[cfg(feature = "cli")]
pub mod formation;
mod fuzz;
mod groups;
mod heal;
mod plan;
mod report;
mod run;
mod runner;
mod sessions;
mod settings;
mod stores;
mod strike;
mod upgrade;

use std::ops::RangeInclusive;
use std::sync::Arc;

use raft_core::{Bytes, NodeId, Options, Span};

pub(crate) use self::plan::fault::TOLERATED;
pub use self::plan::fault::{Fault, FaultKind};
pub use self::plan::profile::Profile;
pub(crate) use self::plan::user_options::assert_usable;
pub use self::plan::{Asked, Plan, Target};
pub(crate) use self::plan::{MILLI, READY, SMALL_SEGMENT_BYTES, Scope, TURN};
pub use self::report::{Report, Verdict};
pub(crate) use self::run::{Course, GROUP, Keep, OPERATOR, Run, SHARED_LOG, WITHOUT_NODES};
pub(crate) use self::runner::{REPETITIONS, Runner};
pub(crate) use self::sessions::AGAIN;
pub(crate) use self::settings::{Settings, register_setup};
use crate::events::trace::Trace;
use crate::workload::Workload;
use crate::workload::coverage::Coverage;
use crate::workload::erased::{Entered, ErasedWorkload};

/// Runs of one workload, each from a seed.
#[derive(Clone, Debug)]
pub struct Simulation<W> {
    workload: Arc<W>,
    settings: Settings,
}

impl<W: Workload + Send + Sync + 'static> Simulation<W> {
    /// Creates runs of a workload. By default each has one simulated minute of tolerated faults, and a random number
    /// of voters.
    pub fn new(workload: W) -> Self {
        Self {
            workload: Arc::new(workload),
            settings: Settings::default(),
        }
    }

    /// Lets the replicas compare their states at this interval, as in production. An alert about a difference then breaks
    /// [`Invariant::EqualLogsEqualStates`](crate::Invariant::EqualLogsEqualStates).
    ///
    /// The state machine needs a [canonical image](raft_core::replica::StateMachine::canonical_image).
    #[must_use]
    pub const fn comparing(mut self, interval: Span) -> Self {
        self.settings.compare_interval = interval;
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
        self.settings.scope.nodes = Some(nodes);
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
        self.settings.groups = Some((fewest, most));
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
            self.settings.groups.is_some(),
            "a shared log needs hosts: call `groups` first"
        );
        self.settings.shares_log = true;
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
            self.settings.groups.is_some(),
            "procedures need hosts: call `groups` first"
        );
        self.settings.runs_procedures = true;
        self
    }

    /// Sets the simulated time during which faults happen. The default is a minute.
    #[must_use]
    pub const fn time(mut self, time: Span) -> Self {
        self.settings.scope.time = time;
        self
    }

    /// Sets the profile, which determines the possible faults.
    #[must_use]
    pub const fn profile(mut self, profile: Profile) -> Self {
        self.settings.scope.profile = profile;
        self
    }

    /// Gives all nodes the options of your program. By default each seed draws its own, with small limits.
    ///
    /// The longest faults then outlast your election and request timeouts, if [`Simulation::time`] allows that. The seed
    /// of each run may draw priorities. About half of the seeds lower
    /// `snapshot_log_bytes`, `compact_keep_bytes` and `compact_wait_bytes_max`, so that short runs have snapshots.
    /// `request_timeout`, `disk_stall_timeout` and `catch_up_timeout` are at most 1,000 election timeouts.
    ///
    /// # Panics
    ///
    /// If an option is out of range, or the election timeout is below 20 ms. The simulator counts in nanoseconds.
    #[must_use]
    #[track_caller]
    pub fn options(mut self, options: Options) -> Self {
        assert_usable(&options);
        self.settings.options = Some(options);
        self
    }

    /// Lets the requests of each seed go straight to the state machine, which is much faster. Such a run checks
    /// determinism, images, encodings, events, deadlines, the model, the store and the old program.
    /// [`Simulation::check`] begins with these runs.
    #[must_use]
    pub const fn without_nodes(mut self) -> Self {
        self.settings.has_nodes = false;
        self
    }

    /// Returns the plan of a seed.
    #[must_use]
    pub fn plan(&self, seed: u64) -> Plan {
        self.runner().plan(seed)
    }

    /// Executes a plan, which may have been reduced.
    #[must_use]
    pub fn run_plan(&self, plan: &Plan) -> Report {
        self.runner().run_plan(plan)
    }

    /// Executes the run of a seed.
    ///
    /// If the state machine may have caused a violation, the run is repeated. The violation says so if the results differ.
    #[must_use]
    pub fn run(&self, seed: u64) -> Report {
        self.runner().run(seed)
    }

    /// Executes the run of a seed like [`Simulation::run`], and also returns what it has left untested.
    #[must_use]
    pub fn cover(&self, seed: u64) -> (Report, Coverage) {
        self.runner().cover(seed)
    }

    /// Executes the run of a seed, and records a trace of all events.
    #[must_use]
    pub fn trace(&self, seed: u64) -> (Report, Trace) {
        self.runner().trace(seed)
    }

    /// Executes the run of a seed, and records the calls of each process in `bytes_max` bytes of memory.
    ///
    /// Returns the node and the recording of each process, in the order in which they ended. They are files for
    /// [`Recording::read`](raft_core::record::Recording::read).
    #[must_use]
    pub fn recordings(&self, seed: u64, bytes_max: usize) -> (Report, Vec<(NodeId, Bytes)>) {
        self.runner().recordings(seed, bytes_max)
    }

    /// Returns the untyped simulation, ready to run.
    pub(crate) fn runner(&self) -> Entered<Runner> {
        self.erased().enter()
    }

    /// Returns the untyped simulation. The caller enters its type of machine for each use.
    pub(crate) fn erased(&self) -> Runner {
        Runner {
            workload: ErasedWorkload::new(self.workload.clone()),
            settings: self.settings.clone(),
        }
    }
}
