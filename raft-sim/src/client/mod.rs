//! Your own client code in the simulation: it sends requests, waits, times out and retries, against one or several clusters.
//!
//! The client is an ordinary function. Its calls block, while the clusters run on simulated time. A seed determines the
//! mishaps of its requests: a request or a reply is lost or late, or a fault strikes the cluster as the request arrives.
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
//! A [`Connection`] leaves retries to your code. If that uses `RemoteClient` of `raft-threaded`, take
//! [`Environment::remote_cluster`] or [`Environment::remote_hosts`]: they run the same client and port on simulated links.
//! [`RemoteCluster::spawn_client`] runs several clients at once, as async functions that crash and pause.

mod connection;
mod environment;
mod mishap;
mod remote;
mod shared_site;
mod site;
mod tasks;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::ops::Range;

use raft_core::{Bytes, Span};

pub use self::connection::{CallError, Connection, Ticket};
pub use self::environment::Environment;
use self::mishap::Cause;
pub use self::remote::{Pending, RemoteClient, RemoteCluster};
pub use self::tasks::TaskHandle;
use crate::analysis::shrink::minimize;
use crate::analysis::story::title;
use crate::base::panics::{self, quietly};
use crate::judge::{Invariant, Violation};
use crate::simulation::{Keep, REPETITIONS};
pub use crate::workload::RemoteMachine;
use crate::workload::coverage::Coverage;
use crate::workload::guidance;

/// The most runs in which a failure is shrunk.
const TRIES_MAX: u32 = 600;
/// The number of letters by which failures are told apart. The rest of a message may list values.
const KIND_CHARS: usize = 20;

const UNREPEATABLE: &str = "The run has another result when repeated: the client or a state machine depends on something \
                            outside the simulation, such as a clock, random numbers, the order of a hash map or an earlier run.\n";

/// Runs of a client, each from a seed.
#[derive(Clone, Debug)]
pub struct ClientSimulation<F> {
    client: F,
    time: Span,
    /// The input of a fuzzer, if that determines the mishaps.
    input: Option<Bytes>,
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
        let time = Span::from_millis(600_000);
        Self {
            client,
            time,
            input: None,
        }
    }

    /// Sets the simulated time in which the client has to return. The default is ten minutes.
    #[must_use]
    pub const fn time(mut self, time: Span) -> Self {
        self.time = time;
        self
    }

    /// Executes the run of a seed.
    ///
    /// # Errors
    ///
    /// The failure, with the story of the whole run.
    pub fn run(&self, seed: u64) -> Result<(), ClientFailure> {
        match self.attempt(seed, None, Keep::default()) {
            Some((violation, failed)) => Err(self.tell(seed, violation, &failed.causes())),
            None => Ok(()),
        }
    }

    /// Executes the run of a seed. If it fails, removes the mishaps and other clients' requests that the failure does not
    /// need, and moves the remaining mishaps to the earliest requests.
    #[must_use]
    pub fn shrink(&self, seed: u64) -> Option<ClientFailure> {
        // Only a quiet panic has its place in its message.
        let (violation, first) = quietly(|| self.attempt(seed, None, Keep::default()))?;
        // Each run of a client that does not return is long.
        let mut tries = 0..if violation.invariant.is_liveness() {
            TRIES_MAX / 40
        } else {
            TRIES_MAX
        };
        let mut fails = |causes: &[Cause]| {
            tries.next()?;
            let failed = quietly(|| self.attempt(seed, Some(causes), Keep::default()));
            Some(failed.is_some_and(|(found, _)| kind_of(&found) == kind_of(&violation)))
        };
        let mut causes = minimize(first.causes(), &mut fails);
        for variants in [
            mishap::without_retries,
            mishap::earlier,
            mishap::without_retries,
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
        Some(self.tell(seed, violation, &causes))
    }

    /// Executes the runs of several seeds, up to the first failure.
    ///
    /// # Panics
    ///
    /// If a run fails, with the seed and the story of the shrunk run; if the client sends no request in any run; or if no run
    /// reaches one of the [situations](Environment::sometimes).
    #[track_caller]
    pub fn check(&self, seeds: Range<u64>) {
        let sent = Cell::new(0);
        let coverage = RefCell::new(Coverage::default());
        let client = |at: &Environment| {
            (self.client)(at).map(|()| {
                sent.set(sent.get() + at.sent());
                coverage.borrow_mut().merge(&at.coverage());
            })
        };
        let counting = ClientSimulation::new(client).time(self.time);
        if let Some(failure) = seeds.clone().find_map(|seed| counting.shrink(seed)) {
            panic!("{failure}");
        }
        assert!(
            sent.get() > 0,
            "seeds {seeds:?} prove nothing: the client sent no request"
        );
        coverage.borrow().assert_reached(&seeds);
    }

    /// Executes the run that a fuzzer's input determines: its seed, the mishaps, and the numbers that the client draws. This is a whole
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
            time: self.time,
            input: Some(Bytes::copy_from_slice(rest)),
        };
        if let Some(failure) = guidance::running(input, || fuzzed.shrink(u64::from(*seed))) {
            panic!(
                "A smaller run that fails:\n{}{}",
                title(&failure.violation),
                failure.story
            );
        }
    }

    /// Runs the client with the mishaps of the seed, or with the given causes only. Returns the failure, if there is one.
    fn attempt(&self, seed: u64, causes: Option<&[Cause]>, keep: Keep) -> Option<Failed> {
        let environment = Environment::new(seed, self.input.as_ref(), self.time, causes, keep);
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
            Ok(Ok(())) if environment.violation().is_none() => return None,
            Ok(result) => (Invariant::Own, result.err().unwrap_or_default()),
            Err(text) => (Invariant::NothingPanics, format!("the client {text}")),
        };
        let own = Violation::new(invariant, None, text);
        Some((environment.violation().unwrap_or(own), environment))
    }

    /// Repeats a failure for its story, and says so if the repetitions differ.
    fn tell(&self, seed: u64, violation: Violation, causes: &[Cause]) -> ClientFailure {
        let again = |_| quietly(|| self.attempt(seed, Some(causes), Keep::TRACE));
        let runs: Vec<Option<Failed>> = (0..=REPETITIONS).map(again).collect();
        let ending =
            |run: &Option<Failed>| run.as_ref().map(|(found, at)| (found.kind(), at.now()));
        let is_steady = runs
            .iter()
            .all(|run| run.is_some() && ending(run) == ending(&runs[0]));
        let failed = runs.into_iter().flatten().next();
        let (violation, story) = failed.map_or((violation, String::new()), |(found, at)| {
            (found, at.story())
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
