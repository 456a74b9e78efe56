//! Your own client code in the simulation: it sends requests, waits, times out and retries, against one or several clusters.
//!
//! The client is an ordinary function. Its calls block, while the clusters run on simulated time. A seed determines the
//! faults of its calls: a request or a reply is lost or late, or the cluster has a fault as the request arrives.
//!
//! ```
//! use raft_core::{NodeId, Span};
//! use raft_sim::Registers;
//! use raft_sim::client::{ClientSimulation, Environment};
//!
//! fn client(environment: &Environment) -> Result<(), String> {
//!     let cluster = environment.cluster(Registers::default);
//!     for expected in 0..20 {
//!         let before = loop {
//!             // The bug: a command may have taken effect although the call failed.
//!             match cluster.propose(NodeId(1), "a+=1".parse()?, Span::from_millis(500)) {
//!                 Ok(before) => break before.unwrap_or(0),
//!                 Err(_) => environment.sleep(Span::from_millis(100)),
//!             }
//!         };
//!         if before != expected {
//!             return Err(format!("{before} additions took effect, expected {expected}"));
//!         }
//!     }
//!     Ok(())
//! }
//!
//! // In a test, `check(0..100)` panics with the story of the first failure.
//! let simulation = ClientSimulation::new(client);
//! let failure = (0..20).find_map(|seed| simulation.shrink(seed)).expect("a seed finds the bug");
//! assert_eq!(failure.violation.text, "1 additions took effect, expected 0");
//! ```
//!
//! [`Connection::send`] lets requests overlap, and [`Environment::cluster_with`] adds other clients.
//!
//! A [`Connection`] leaves retries to your code. If that uses the remote clients of `raft-threaded`, take
//! [`Environment::remote_cluster`] or [`Environment::remote_hosts`]: they run the same client and port on simulated links,
//! behind the same [`ClusterClient`](raft_core::remote::ClusterClient).
//! [`RemoteCluster::spawn_client`] runs several clients at once, as async functions that crash and pause.

mod connection;
mod conversions;
mod environment;
mod fault;
mod outage;
mod remote;
mod shared_site;
mod site;
mod story;
mod tasks;

use std::fmt;
use std::ops::Range;

use raft_core::{Bytes, Options, Span};

pub use self::connection::{CallError, Connection, Ticket};
pub use self::environment::Environment;
use self::environment::Settings;
use self::fault::Cause;
pub use self::remote::{Pending, RemoteClient, RemoteCluster};
pub use self::tasks::TaskHandle;
use crate::analysis::shrink::minimize;
use crate::analysis::story::title;
use crate::judge::{Invariant, Violation};
use crate::panics::{self, quietly};
use crate::simulation::{Keep, REPETITIONS, assert_usable};
pub use crate::workload::RemoteMachine;
use crate::workload::coverage::Coverage;
use crate::workload::guidance;

/// The most runs in which a failure is shrunk.
const TRIES_MAX: u32 = 600;
/// The most events in these runs, and in the repetitions for a story. Each run with a long outage has many.
const SHRINKING_EVENTS_MAX: u64 = 4_000_000;
const REPEATED_EVENTS_MAX: u64 = 500_000;
/// The number of letters by which failures are told apart. The rest of a message may list values.
const KIND_CHARS: usize = 20;

const UNREPEATABLE: &str = "The run has another result when repeated: the client or a state machine depends on something \
                            outside the simulation, such as a clock, random numbers, the order of a hash map or an earlier run.\n";

/// Runs of a client, each from a seed.
#[derive(Clone, Debug)]
pub struct ClientSimulation<F> {
    client: F,
    settings: Settings,
}

/// A failed run of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientFailure {
    /// The seed of the run.
    pub seed: u64,
    /// The error or the panic of the client, or the invariant that a cluster broke.
    pub violation: Violation,
    /// One line for each request, with what became of it, and for each fault.
    pub story: String,
}

impl fmt::Display for ClientFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let title = title(&self.violation);
        write!(f, "seed {}\n{title}{}", self.seed, self.story)
    }
}

impl std::error::Error for ClientFailure {}

impl<F: Fn(&Environment) -> Result<(), String>> ClientSimulation<F> {
    /// Creates runs of a client. It fails by returning an error or by a panic. Its time and its random numbers must come
    /// from the environment, so that a run can be repeated.
    pub const fn new(client: F) -> Self {
        let settings = Settings {
            time_max: Span::from_millis(600_000),
            options: None,
            input: None,
        };
        Self { client, settings }
    }

    /// Sets the simulated time in which the client has to return. The default is ten minutes. Each outage beyond a timeout or a
    /// deadline adds three times its length.
    #[must_use]
    pub const fn time(mut self, time: Span) -> Self {
        self.settings.time_max = time;
        self
    }

    /// Gives the nodes of all clusters the options of your program, like [`Simulation::options`](crate::Simulation::options).
    /// They take snapshots much more often, and those with remote clients keep at most 32 sessions.
    ///
    /// # Panics
    ///
    /// If an option is out of range, or the election timeout is below 20 ms.
    #[must_use]
    #[track_caller]
    pub fn options(mut self, options: Options) -> Self {
        assert_usable(&options);
        self.settings.options = Some(options);
        self
    }

    /// Executes the run of a seed.
    ///
    /// # Errors
    ///
    /// The failure, with the story of the whole run.
    pub fn run(&self, seed: u64) -> Result<(), ClientFailure> {
        self.cover(seed).map(drop)
    }

    /// Executes the run of a seed like [`ClientSimulation::run`], and returns what it has left untested.
    ///
    /// # Errors
    ///
    /// The failure, with the story of the whole run.
    pub fn cover(&self, seed: u64) -> Result<Coverage, ClientFailure> {
        match self.attempt(seed, None, Keep::default()) {
            Ok(passed) => Ok(passed.coverage()),
            Err((violation, failed)) => Err(self.tell(seed, violation, &failed.causes(), false)),
        }
    }

    /// Executes the run of a seed. If it fails, removes the call faults and other clients' requests that the failure does not
    /// need, and moves the remaining call faults to the earliest requests. Its story omits the calls that only repeat others.
    #[must_use]
    pub fn shrink(&self, seed: u64) -> Option<ClientFailure> {
        self.pass_or_shrink(seed).err()
    }

    /// Returns the surroundings at the end of a run that passes.
    fn pass_or_shrink(&self, seed: u64) -> Result<Environment, ClientFailure> {
        // Only a quiet panic has its place in its message.
        let result = quietly(|| self.attempt(seed, None, Keep::default()));
        result.map_err(|(violation, first)| self.shrink_failure(seed, violation, &first))
    }

    fn shrink_failure(
        &self,
        seed: u64,
        violation: Violation,
        first: &Environment,
    ) -> ClientFailure {
        // Each run of a client that does not return is long.
        let mut tries = 0..if violation.invariant.is_liveness() {
            TRIES_MAX / 40
        } else {
            TRIES_MAX
        };
        let mut events = 0;
        let mut fails = |causes: &[Cause]| {
            tries.next().filter(|_| events < SHRINKING_EVENTS_MAX)?;
            let result = quietly(|| self.attempt(seed, Some(causes), Keep::default()));
            let (Ok(environment) | Err((_, environment))) = &result;
            events += environment.events();
            Some(result.is_err_and(|(found, _)| kind_of(&found) == kind_of(&violation)))
        };
        let mut causes = minimize(first.causes(), &mut fails);
        for variants in [
            fault::without_retries,
            fault::earlier,
            fault::without_retries,
        ] {
            let mut place = 0;
            while place < causes.len() {
                let found = variants(&causes, place)
                    .into_iter()
                    .find(|causes| fails(causes) == Some(true));
                place += usize::from(
                    found
                        .as_ref()
                        .is_none_or(|found| found.len() == causes.len()),
                );
                causes = found.unwrap_or(causes);
            }
        }
        let causes = minimize(causes, &mut fails);
        self.tell(seed, violation, &causes, true)
    }

    /// Executes the runs of several seeds, up to the first failure. Prints what they have [left untested](Coverage), such as the
    /// outcomes that no client has seen. Outages beyond timeouts and deadlines begin with seed 7.
    ///
    /// # Panics
    ///
    /// If a run fails, with the seed and the story of the shrunk run; if the client sends no request in any run; or if no run
    /// reaches one of the [situations](Environment::sometimes).
    #[track_caller]
    pub fn check(&self, seeds: Range<u64>) {
        let mut sent = 0;
        let mut coverage = Coverage::default();
        for seed in seeds.clone() {
            match self.pass_or_shrink(seed) {
                Ok(passed) => {
                    sent += passed.sent();
                    coverage.merge(&passed.coverage());
                }
                Err(failure) => panic!("{failure}"),
            }
        }
        assert!(
            sent > 0,
            "seeds {seeds:?} prove nothing: the client sent no request"
        );
        print!("{coverage}");
        coverage.assert_reached(&seeds);
    }

    /// Executes the run that a fuzzer's input determines: its seed, the call faults, and the numbers that the client draws. This is a whole
    /// fuzz target. A test can call it with a saved input.
    ///
    /// # Panics
    ///
    /// If the run fails, with the story of the shrunk run.
    #[track_caller]
    pub fn fuzz(&self, input: &[u8]) {
        let (seed, rest) = input.split_first().unwrap_or((&0, &[]));
        let fuzzed = ClientSimulation {
            client: &self.client,
            settings: Settings {
                input: Some(Bytes::copy_from_slice(rest)),
                ..self.settings
            },
        };
        if let Some(failure) = guidance::running(input, || fuzzed.shrink(u64::from(*seed))) {
            panic!(
                "A smaller run that fails:\n{}{}",
                title(&failure.violation),
                failure.story
            );
        }
    }

    /// Runs the client with the call faults of the seed, or with the given causes only. Returns its surroundings at the end.
    fn attempt(
        &self,
        seed: u64,
        causes: Option<&[Cause]>,
        keep: Keep,
    ) -> Result<Environment, Failed> {
        let environment = Environment::new(seed, &self.settings, causes, keep);
        let result = panics::caught(|| (self.client)(&environment));
        // Tasks that have not ended keep their environment alive.
        let tasks = std::mem::take(&mut *environment.tasks());
        let has_unstarted = tasks.has_unstarted();
        let dropped = panics::caught(|| drop(tasks));
        let (invariant, text) = match result.and_then(|result| dropped.map(|()| result)) {
            Ok(Ok(())) if has_unstarted => (
                Invariant::Own,
                "a task has never run: call `Environment::block_on`".into(),
            ),
            Ok(Ok(())) if environment.violation().is_none() => return Ok(environment),
            Ok(result) => (Invariant::Own, result.err().unwrap_or_default()),
            Err(text) => (Invariant::NothingPanics, format!("the client {text}")),
        };
        let own = Violation::new(invariant, None, text);
        Err((environment.violation().unwrap_or(own), environment))
    }

    /// Repeats a failure for its story, and says so if the repetitions differ.
    fn tell(
        &self,
        seed: u64,
        violation: Violation,
        causes: &[Cause],
        is_shrunk: bool,
    ) -> ClientFailure {
        let again = || quietly(|| self.attempt(seed, Some(causes), Keep::TRACE)).err();
        let mut runs: Vec<Option<Failed>> = vec![again()];
        let events = runs[0].as_ref().map_or(0, |(_, at)| at.events());
        let repetitions =
            (1..=REPETITIONS as u64).take_while(|count| count * events <= REPEATED_EVENTS_MAX);
        runs.extend(repetitions.map(|_| again()));
        let ending =
            |run: &Option<Failed>| run.as_ref().map(|(found, at)| (found.kind(), at.now()));
        let is_steady = runs
            .iter()
            .all(|run| run.is_some() && ending(run) == ending(&runs[0]));
        let failed = runs.into_iter().flatten().next();
        let (violation, story) = failed.map_or((violation, String::new()), |(found, at)| {
            (found, at.story(is_shrunk))
        });
        let story = story + if is_steady { "" } else { UNREPEATABLE };
        ClientFailure {
            seed,
            violation,
            story,
        }
    }
}

/// The violation of a run, and its surroundings at the end.
type Failed = (Violation, Environment);

/// Returns what stays the same while a failure is shrunk: the client's own words without the numbers, and a panic's place.
fn kind_of(violation: &Violation) -> (Invariant, String, Option<&str>) {
    let words = violation
        .text
        .chars()
        .filter(|character| character.is_alphabetic());
    let invariant = violation.invariant;
    let is_own = matches!(invariant, Invariant::Own | Invariant::NothingPanics);
    let chars = if is_own { KIND_CHARS } else { 0 };
    let place = panics::place(&violation.text).filter(|_| invariant == Invariant::NothingPanics);
    (invariant, words.take(chars).collect(), place)
}
