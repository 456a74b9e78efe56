//! The entry points for tests and fuzz targets, which panic with the story of a failure.

use std::ops::Range;

use crate::panics::quietly;
use crate::simulation::{Report, Simulation, Verdict};
use crate::workload::Workload;

impl<W: Workload + Send + Sync + 'static> Simulation<W> {
    /// Executes the runs of several seeds, up to the first violation.
    ///
    /// # Panics
    ///
    /// If an invariant is broken, with the seed and the story of a shrunk run; or if no run proved anything.
    #[track_caller]
    pub fn check(&self, seeds: Range<u64>) {
        let mut proved = false;
        for seed in seeds.clone() {
            let report = self.run(seed);
            if report.verdict == Verdict::Violation {
                panic!("{report}\n{}\n{}", self.explain(&report), report.advice());
            }
            proved |= report.verdict == Verdict::Clean;
        }
        assert!(
            proved,
            "seeds {seeds:?} prove nothing: no run committed entries under faults"
        );
    }

    /// Executes the run that a fuzzer's input determines: see [`Simulation::with_input`]. This is a whole fuzz target:
    ///
    /// ```
    /// # use raft_sim::{RegisterWorkload, Simulation};
    /// # let bytes: &[u8] = b"any bytes";
    /// Simulation::new(RegisterWorkload).fuzz(bytes);
    /// ```
    ///
    /// # Panics
    ///
    /// If an invariant is broken, with the story of a shrunk run.
    #[track_caller]
    pub fn fuzz(&self, input: &[u8]) {
        let simulation = self.with_input(input);
        let report = quietly(|| simulation.run(0));
        if let Some(violation) = &report.violation {
            panic!("{violation}\n{}", simulation.explain(&report));
        }
    }

    /// Returns the story of a failure that the state machine can have caused. Others take too long to shrink.
    fn explain(&self, report: &Report) -> String {
        let violation = report.violation.as_ref();
        let shrunk = violation
            .filter(|violation| violation.invariant.concerns_machine())
            .and_then(|_| quietly(|| self.shrink_quickly(report)));
        shrunk.map_or_else(String::new, |shrunk| {
            format!("\nA smaller run that fails:\n{}", self.story(&shrunk))
        })
    }
}
