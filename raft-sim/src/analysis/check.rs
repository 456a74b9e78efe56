//! The entry points for tests and fuzz targets, which panic with the story of a failure.

use std::ops::Range;

use raft_core::replica::{Applied, Command, StateMachine};
use raft_core::{EntryId, Index, Term};

use crate::judge::OUTSIDE_THE_LOG;
use crate::panics::{caught, quietly};
use crate::simulation::{Report, Runner, Simulation, Verdict};
use crate::workload::coverage::Coverage;
use crate::workload::erased::ErasedReply;
use crate::workload::{Request, Workload, guidance};

/// The number of requests whose replies are compared before and after a check.
const REHEARSED: u64 = 200;
/// The most seeds that a check runs without nodes. Each later run ends with such requests anyway.
const DIRECT_SEEDS: usize = 64;

impl<W: Workload + Send + Sync + 'static> Simulation<W> {
    /// Executes the runs of several seeds, up to the first violation. Prints what they have [left untested](Coverage).
    ///
    /// The first 64 seeds run [without nodes](Simulation::without_nodes) before, because that finds most bugs much sooner.
    ///
    /// # Panics
    ///
    /// If an invariant is broken, with the seed and the story of a shrunk run; if no run proved anything; or if none reached one of
    /// the workload's [situations](Workload::sometimes).
    #[track_caller]
    pub fn check(&self, seeds: Range<u64>) {
        self.runner().check(seeds);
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
        self.with_input(input).runner().check_input(input);
    }

    /// Does the same without nodes, which is much faster. It makes all direct checks of a seed: determinism, images, encodings, events,
    /// deadlines, the model, the store and the old program. See [`Simulation::with_machine_input`].
    ///
    /// # Panics
    ///
    /// If an invariant is broken, with the story of a shrunk run.
    #[track_caller]
    pub fn fuzz_machine(&self, input: &[u8]) {
        self.with_machine_input(input).runner().check_input(input);
    }
}

impl Runner {
    #[track_caller]
    fn check(&self, seeds: Range<u64>) {
        let mut proved = false;
        let mut coverage = Coverage::default();
        let before = self.rehearse();
        if self.settings.has_nodes && !self.settings.is_fuzzed() {
            let mut direct = self.clone();
            direct.settings.has_nodes = false;
            for seed in seeds.clone().take(DIRECT_SEEDS) {
                coverage.merge(&direct.cover_or_panic(seed).1);
            }
        }
        for seed in seeds.clone() {
            let (report, covered) = self.cover_or_panic(seed);
            coverage.merge(&covered);
            proved |= report.verdict == Verdict::Clean;
        }
        // A run is too short to notice a clock that counts seconds.
        let pairs = before.into_iter().zip(self.rehearse());
        for ((request, before), (_, after)) in pairs.take_while(|(one, other)| one.0 == other.0) {
            assert!(
                before == after,
                "a new machine replied {before:?} to {request} when the check began, and {after:?} now, after the same \
                 requests: it {OUTSIDE_THE_LOG}"
            );
        }
        print!("{coverage}");
        assert!(
            proved,
            "seeds {seeds:?} prove nothing: no run committed entries under faults"
        );
        coverage.assert_reached(&seeds);
    }

    #[track_caller]
    fn cover_or_panic(&self, seed: u64) -> (Report, Coverage) {
        let (report, coverage) = self.cover(seed);
        if let Some(violation) = &report.violation {
            let story = self.explain(&report);
            let advice = report.advice();
            if self.settings.has_nodes {
                panic!("{report}\n{story}\n{advice}");
            }
            panic!(
                "seed {seed}: without nodes: violation\n  {violation}\n{story}\nAfter `Simulation::without_nodes`, {advice}"
            );
        }
        (report, coverage)
    }

    #[track_caller]
    fn check_input(&self, input: &[u8]) {
        let report = guidance::running(input, || quietly(|| self.run(0)));
        if let Some(violation) = &report.violation {
            panic!("{violation}\n{}", self.explain(&report));
        }
    }

    /// Sends the first requests of seed 0 straight to a new machine. Returns them in words, with their replies.
    fn rehearse(&self) -> Vec<(String, ErasedReply)> {
        let source = self.source(&self.plan(0));
        let mut requester = self.workload.hooks.clone().requester();
        let mut machine = self.workload.hooks.fresh();
        let ask = |op| {
            let request = source.request(op, &*requester);
            let text = format!("{request:?}");
            match &request {
                Request::Command(command) => requester.proposed(op, &command.encode()),
                Request::Query(query) => requester.queried(op, query),
            }
            let term = Term(1);
            let index = Index(op);
            let id = EntryId { term, index };
            let reply = match request {
                Request::Command(command) if machine.version_of(&command) > 0 => return None,
                Request::Command(command) => machine.apply(Applied { id, command }),
                Request::Query(query) => machine.query(&query),
            };
            requester.answered(op, &reply);
            Some((text, reply))
        };
        // Runs report panics.
        quietly(|| caught(|| (1..=REHEARSED).filter_map(ask).collect())).unwrap_or_default()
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
