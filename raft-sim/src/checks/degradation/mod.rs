//! Checks what gray failures and overload cost.
//!
//! Start with [`Degradation`]. [The guide](crate::guide::degradation) has the cases and their
//! results.

mod case;
mod clients;
mod full_disks;
mod gray_failure;
mod limits;
mod overload;
mod report;
mod testbed;

use std::ops::Range;
use std::sync::Arc;

use raft_core::Options;

pub use self::case::Case;
use self::case::Trouble;
use self::gray_failure::{DeadRuns, Scene};
use self::report::Times;
pub use self::report::{CaseReport, Summary};
use self::testbed::{Checked, Subject};
use crate::panics::caught;
use crate::simulation::assert_usable;
use crate::workload::Workload;
use crate::workload::erased::ErasedWorkload;
use crate::workload::machine::Machine;
use crate::workload::requests::RequestSource;

/// Both checks, for one workload and one set of options.
#[derive(Clone, Debug)]
pub struct Degradation<W> {
    workload: Arc<W>,
    options: Options,
    cases: Vec<Case>,
}

impl<W: Workload + Send + Sync + 'static> Degradation<W> {
    /// Creates the checks with all cases. The seed of each run replaces that of the options.
    ///
    /// # Panics
    ///
    /// If an option is out of range, or the election timeout is below 20 ms. The simulator counts in nanoseconds.
    #[track_caller]
    pub fn new(workload: W, options: Options) -> Self {
        assert_usable(&options);
        Self {
            workload: Arc::new(workload),
            options,
            cases: Case::all(),
        }
    }

    /// Keeps only the cases whose names contain this text.
    pub fn only(self, text: &str) -> Self {
        self.filter(|case| case.to_string().contains(text))
    }

    /// Keeps only the cases for which `keeps` returns true.
    pub fn filter(mut self, keeps: impl FnMut(&Case) -> bool) -> Self {
        self.cases.retain(keeps);
        self
    }

    /// Returns the cases that are left.
    pub fn cases(&self) -> &[Case] {
        &self.cases
    }

    /// Runs each case with one seed.
    pub fn run(&self, seed: u64) -> Vec<CaseReport> {
        let workload = ErasedWorkload::new(self.workload.clone());
        run_cases(workload, &self.cases, self.options, seed)
    }

    /// Runs each case with each seed, and returns the measured times.
    ///
    /// # Panics
    ///
    /// If a run fails, with its case, its seed and the demand that it did not meet; or if there is no case or no seed.
    #[track_caller]
    pub fn check(&self, seeds: Range<u64>) -> Summary {
        assert!(
            !self.cases.is_empty(),
            "expected a case, but the filters have left none of `Case::all`"
        );
        assert!(!seeds.is_empty(), "expected a seed, found {seeds:?}");
        let summary: Summary = seeds.flat_map(|seed| self.run(seed)).collect();
        assert!(summary.failures().next().is_none(), "{summary}");
        summary
    }
}

fn run_cases(
    workload: ErasedWorkload,
    cases: &[Case],
    options: Options,
    seed: u64,
) -> Vec<CaseReport> {
    let _entered = workload.machine_type.enter(());
    let subject = Subject {
        source: RequestSource {
            seed,
            inputs: Arc::default(),
        },
        hooks: workload.hooks,
        options,
    };
    let mut dead_runs = DeadRuns::new();
    let report = |&case| {
        let result = caught(|| run_case(&subject, case, &mut dead_runs)).unwrap_or_else(|panic| {
            // It may have interrupted one of them.
            dead_runs.clear();
            Err(panic)
        });
        CaseReport {
            case,
            seed,
            election_timeout: options.election_timeout,
            result,
        }
    };
    cases.iter().map(report).collect()
}

fn run_case<S: Machine>(
    subject: &Subject<S>,
    case: Case,
    dead_runs: &mut DeadRuns<S>,
) -> Checked<Times> {
    match case.trouble {
        Trouble::Gray {
            gray_failure,
            role,
            is_idle,
        } => {
            let scene = Scene::new(gray_failure, case.shape, role, is_idle);
            gray_failure::check(subject, gray_failure, scene, dead_runs)
        }
        Trouble::Overload { trigger, timeouts } => {
            overload::check(subject, case.shape, trigger, timeouts)
        }
        Trouble::Limit(limit) => {
            limits::check(subject, case.shape, limit).map(|()| Times::default())
        }
    }
}
