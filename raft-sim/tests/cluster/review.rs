//! Findings of the review of issue 48. A test that fails proves a fault.

#![allow(warnings, clippy::all, reason = "reproductions")]

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, EntryId, NodeId, RestoreError, Span};
use raft_sim::client::{ClientSimulation, Connection, Environment};
use raft_sim::{Draw, Registers, Request, Simulation, Workload, conformance};

#[path = "review_driver.rs"]
mod driver;
use driver::{Bug, Driver};

fn failure(work: impl FnOnce()) -> Option<String> {
    let panic = catch_unwind(AssertUnwindSafe(work)).err()?;
    Some(*panic.downcast::<String>().unwrap())
}

fn short<W: Workload + Send + Sync + 'static>(workload: W) -> Simulation<W> {
    Simulation::new(workload).time(Span::from_millis(2_000))
}

/// Leases that expire. `next` caches the earliest deadline, and `restore` forgets to compute it.
#[derive(Default, Debug)]
struct Leases {
    ends: BTreeMap<u8, Option<u64>>,
    next: Option<Span>,
}

impl StateMachine for Leases {
    type Command = Serde<u8>;
    type Query = ();
    type Reply = usize;
    type Image = Serde<BTreeMap<u8, Option<u64>>>;
    fn apply(&mut self, entry: Applied<Serde<u8>>) -> usize {
        self.ends.insert(entry.command.0, None);
        self.next = Some(Span(0));
        self.ends.len()
    }
    fn query(&self, _: &()) -> usize {
        self.ends.len()
    }
    fn next_deadline(&self) -> Option<Span> {
        self.next
    }
    fn elapsed(&mut self, _: EntryId, clock: Span) {
        (self.ends).retain(|_, end| *end.get_or_insert(clock.0 + 300_000_000) > clock.0);
        self.next = self.ends.values().flatten().min().map(|end| Span(*end));
    }
    fn image(&self) -> Self::Image {
        Serde(self.ends.clone())
    }
    fn restore(&mut self, image: Self::Image) {
        (self.ends, self.next) = (image.0, None);
    }
}

struct Tenants;
impl Workload for Tenants {
    type Machine = Leases;
    fn machine(&self) -> Leases {
        Leases::default()
    }
    fn request(&self, draw: &mut Draw) -> Request<Serde<u8>, ()> {
        match draw.percent(60) {
            true => Request::Command(Serde(draw.below(8) as u8)),
            false => Request::Query(()),
        }
    }
}

#[test]
fn a_restore_that_loses_the_deadline_is_found() {
    let found = failure(|| short(Tenants).check(0..20));
    assert!(found.is_some(), "leases never expire after a restore");
}

/// Adds up the values of its commands, which are hash maps.
#[derive(Default)]
struct Sum(u64);
impl StateMachine for Sum {
    type Command = Serde<HashMap<u8, u8>>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;
    fn apply(&mut self, entry: Applied<Self::Command>) -> u64 {
        self.0 += entry.command.0.values().map(|it| *it as u64).sum::<u64>();
        self.0
    }
    fn query(&self, _: &()) -> u64 {
        self.0
    }
    fn image(&self) -> Serde<u64> {
        Serde(self.0)
    }
    fn restore(&mut self, image: Serde<u64>) {
        self.0 = image.0;
    }
}

/// One of this many requests is a command.
struct Batches(u64);
impl Workload for Batches {
    type Machine = Sum;
    fn machine(&self) -> Sum {
        Sum(0)
    }
    fn request(&self, draw: &mut Draw) -> Request<Serde<HashMap<u8, u8>>, ()> {
        match draw.below(self.0) {
            0 => Request::Command(Serde(
                (0..6).map(|key| (key, draw.below(9) as u8)).collect(),
            )),
            _ => Request::Query(()),
        }
    }
}

#[test]
fn commands_with_hash_maps_pass() {
    short(Batches(2)).check(0..8);
}

#[test]
fn a_workload_with_rare_commands_passes() {
    short(Batches(1_000)).check(0..12);
}

/// Counts commands behind some ballast. With `forgets`, the count is missing in the image.
#[derive(Debug)]
struct Heavy {
    ballast: String,
    count: u64,
    forgets: bool,
}
impl StateMachine for Heavy {
    type Command = Serde<String>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<(String, u64)>;
    fn apply(&mut self, _: Applied<Serde<String>>) -> u64 {
        self.count += 1;
        self.count + 777_000
    }
    fn query(&self, _: &()) -> u64 {
        0
    }
    fn image(&self) -> Self::Image {
        Serde((
            self.ballast.clone(),
            if self.forgets { 0 } else { self.count },
        ))
    }
    fn restore(&mut self, image: Self::Image) {
        (self.ballast, self.count) = image.0;
    }
}

struct Load {
    state: usize,
    command: usize,
    forgets: bool,
}
impl Workload for Load {
    type Machine = Heavy;
    fn machine(&self) -> Heavy {
        let (ballast, forgets) = ("x".repeat(self.state), self.forgets);
        Heavy {
            ballast,
            count: 0,
            forgets,
        }
    }
    fn request(&self, _: &mut Draw) -> Request<Serde<String>, ()> {
        Request::Command(Serde("y".repeat(self.command)))
    }
    fn describe(&self, machine: &Heavy) -> Option<String> {
        Some(format!("{machine:?}"))
    }
}

#[test]
fn a_story_keeps_the_reply_of_a_long_command() {
    let load = Load {
        state: 0,
        command: 400,
        forgets: true,
    };
    let text = failure(|| short(load).check(0..5)).unwrap();
    let first = text.lines().find(|it| it.starts_with("entry")).unwrap();
    assert!(first.contains("777001"), "{first}");
}

#[test]
fn a_story_with_a_large_state_fits_on_a_screen() {
    let load = Load {
        state: 10_000,
        command: 1,
        forgets: true,
    };
    let text = failure(|| short(load).check(0..5)).unwrap();
    assert!(text.len() < 10_000, "{} bytes", text.len());
}

#[test]
fn the_work_of_a_run_does_not_grow_with_a_state_that_never_changes() {
    let simulation = |state| {
        short(Load {
            state,
            command: 1,
            forgets: false,
        })
    };
    let is_slow = |seed: &u64| {
        let options = simulation(0).plan(*seed).options;
        matches!(options.snapshot_bytes_per_timeout, 1..=40)
    };
    for seed in (0..200).filter(is_slow).take(3) {
        let [small, large] = [0, 20_000].map(|state| simulation(state).run(seed));
        let (few, many) = (small.events, large.events);
        println!(
            "seed {seed}: {few} and {many} events, {:?}",
            large.violation
        );
        assert!(large.violation.is_none() && many < 10 * few);
    }
}

/// A bug that only a model shows, in the 60th command.
struct Wraps(u64, u64);
impl StateMachine for Wraps {
    type Command = Serde<()>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;
    fn apply(&mut self, _: Applied<Serde<()>>) -> u64 {
        self.0 = (self.0 + 1) % self.1;
        self.0
    }
    fn query(&self, _: &()) -> u64 {
        self.0
    }
    fn image(&self) -> Serde<u64> {
        Serde(self.0)
    }
    fn restore(&mut self, image: Serde<u64>) {
        self.0 = image.0;
    }
}
struct Modelled;
impl Workload for Modelled {
    type Machine = Wraps;
    fn machine(&self) -> Wraps {
        Wraps(0, 60)
    }
    fn model(&self) -> Box<dyn StateMachine<Command = Serde<()>, Query = (), Reply = u64>> {
        Box::new(Wraps(0, u64::MAX))
    }
    fn request(&self, _: &mut Draw) -> Request<Serde<()>, ()> {
        Request::Command(Serde(()))
    }
}

#[test]
fn the_extension_of_a_run_is_compared_with_the_model() {
    let missed: Vec<u64> = (0..10)
        .filter(|seed| short(Modelled).run(*seed).violation.is_none())
        .collect();
    assert_eq!(missed, [0; 0]);
}

/// Releases a lock when it is dropped, and retries until that works.
struct Guard<'a>(Connection<Registers>, &'a Cell<u64>);
impl Drop for Guard<'_> {
    fn drop(&mut self) {
        let timeout = Span::from_millis(500);
        while self.1.get() < 5_000
            && self
                .0
                .propose(NodeId(1), "a+=1".parse().unwrap(), timeout)
                .is_err()
        {
            self.1.set(self.1.get() + 1);
        }
    }
}

#[test]
fn a_guard_that_retries_in_drop_does_not_hang_the_test() {
    let tries = Cell::new(0);
    let client = |environment: &Environment| {
        let _guard = Guard(environment.cluster(Registers::default), &tries);
        environment.sleep(Span::from_millis(5_000));
        Ok(())
    };
    let result = ClientSimulation::new(client)
        .time(Span::from_millis(2_000))
        .run(0);
    assert!(
        result.is_err() && tries.get() < 5_000,
        "only the test's own limit ended the retries"
    );
}

#[test]
fn a_client_that_polls_with_a_backoff_of_zero_reaches_its_time_limit() {
    let client = |environment: &Environment| {
        (0..5_000_000).for_each(|_| environment.sleep(Span(0)));
        assert!(environment.now().0 > 0, "no time passes");
        Ok(())
    };
    let result = ClientSimulation::new(client)
        .time(Span::from_millis(100))
        .run(0);
    let text = result.unwrap_err().violation.text;
    assert!(text.contains("does not return"), "{text}");
}

#[test]
fn a_shrunk_client_failure_is_the_failure_that_was_found() {
    let client = |environment: &Environment| {
        let cluster = environment.cluster(Registers::default);
        let mut retries = 0;
        for expected in 0..20 {
            let before = loop {
                match cluster.propose(NodeId(1), "a+=1".parse()?, Span::from_millis(500)) {
                    Ok(before) => break before.unwrap_or(0),
                    Err(_) => retries += 1,
                }
            };
            if before != expected {
                return Err("an addition took effect twice".to_string());
            }
        }
        if retries == 0 {
            Err("the test needs a retry".to_string())
        } else {
            Ok(())
        }
    };
    let simulation = ClientSimulation::new(client);
    let is_twice = |seed: &u64| {
        simulation
            .run(*seed)
            .is_err_and(|it| it.violation.text.contains("twice"))
    };
    let seed = (0..20).find(is_twice).unwrap();
    let shrunk = simulation.shrink(seed).unwrap();
    assert!(
        shrunk.violation.text.contains("twice"),
        "{}",
        shrunk.violation.text
    );
}

fn check_driver(bug: Bug, expected: &str) {
    let found = conformance::cover(0..20, |_| Driver::new(bug));
    let text = found.map_or_else(
        |it| it.to_string(),
        |untested| format!("passes, untested: {untested:?}"),
    );
    println!("{bug:?}: {text}");
    assert!(!text.starts_with("passes") && text.contains(expected));
}

macro_rules! drivers {
    ($($name:ident: $bug:ident, $words:literal;)*) => {$(
        #[test]
        fn $name() {
            check_driver(Bug::$bug, $words);
        }
    )*};
}

drivers! {
    driver_with_little_endian_keys: LittleEndianKeys, "";
    driver_that_stores_commands_as_text: CommandsAsText, "";
    driver_that_takes_empty_commands_for_noops: EmptyIsNoop, "";
    driver_with_a_length_of_one_byte: LengthInOneByte, "";
    driver_that_syncs_no_write_without_entries: SyncsOnlyEntries, "sync";
    driver_that_syncs_no_vote: SyncsNoVote, "sync";
    driver_that_stores_no_outgoing_voters: ForgetsOutgoing, "configuration";
    driver_that_keeps_the_configuration_of_the_old_base: KeepsBaseConfiguration, "configuration";
    driver_that_acknowledges_unknown_outcomes: AcknowledgesUnknown, "acknowledge";
    driver_that_transfers_no_term: TransfersNoTerm, "";
}

#[test]
fn the_unchanged_driver_passes() {
    assert_eq!(
        conformance::cover(0..3, |_| Driver::new(Bug::None)),
        Ok(vec![])
    );
}

/// The variants of 9b253b3. The enum is exhaustive, so a `match` of that time no longer compiles.
#[test]
fn restore_error_has_no_new_variants() {
    let error = RestoreError::NoCluster {
        last: EntryId::ZERO,
    };
    use RestoreError::*;
    assert!(matches!(
        error,
        Options(_)
            | Gap { .. }
            | NoSnapshot { .. }
            | Snapshot { .. }
            | StateMachine { .. }
            | Term { .. }
            | Sessions { .. }
            | ProgramOutdated { .. }
    ));
}

/// Replies with the first key of a hash map. Its image and `restore` are correct.
#[derive(Default)]
struct First(HashMap<u8, ()>);
impl StateMachine for First {
    type Command = Serde<u8>;
    type Query = ();
    type Reply = Option<u8>;
    type Image = Serde<HashMap<u8, ()>>;
    fn apply(&mut self, entry: Applied<Serde<u8>>) -> Option<u8> {
        self.0.insert(entry.command.0, ());
        self.query(&())
    }
    fn query(&self, _: &()) -> Option<u8> {
        self.0.keys().next().copied()
    }
    fn image(&self) -> Self::Image {
        Serde(self.0.clone())
    }
    fn restore(&mut self, image: Self::Image) {
        self.0 = image.0;
    }
}

#[test]
fn a_client_run_that_depends_on_a_hash_map_says_so() {
    let simulation = ClientSimulation::new(|environment: &Environment| {
        let cluster = environment.cluster(First::default);
        for key in 0..10 {
            cluster
                .propose(NodeId(1), Serde(key), Span::from_millis(500))
                .ok();
        }
        Ok(())
    });
    let texts = (0..60).filter_map(|seed| simulation.shrink(seed));
    let texts = texts.map(|it| it.to_string());
    let wrong: Vec<_> = texts.filter(|it| !it.contains("hash map")).collect();
    assert!(wrong.is_empty(), "{} of 60: {}", wrong.len(), wrong[0]);
}
