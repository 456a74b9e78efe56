//! Bugs that need a machine of their own: a cached deadline, a large state, a model.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, EntryId, Span};
use raft_sim::{Draw, Request, Simulation, Workload};

use super::panic_of;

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

    fn encode_reply(_: &usize) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<usize> {
        None
    }
}

struct Tenants;

impl Workload for Tenants {
    type Machine = Leases;
    fn machine(&self) -> Leases {
        Leases::default()
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<u8>, ()> {
        Request::Command(Serde(draw.pick(&[1, 2, 3, 4])))
    }
}

#[test]
fn a_restore_that_loses_the_deadline_is_found() {
    let found = panic_of(|| short(Tenants).check(0..20));
    assert!(
        found.contains("returns None from `next_deadline`"),
        "{found}"
    );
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

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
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
    let text = panic_of(|| short(load).check(0..5));
    let first = text.lines().find(|line| line.starts_with("entry")).unwrap();
    assert!(first.contains("777001"), "{first}");
}

#[test]
fn a_story_with_a_large_state_fits_on_a_screen() {
    let load = Load {
        state: 10_000,
        command: 1,
        forgets: true,
    };
    let text = panic_of(|| short(load).check(0..5));
    assert!(text.len() < 3_000 && text.contains("count: 2"), "{text}");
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
    for seed in (0..200).filter(is_slow).take(1) {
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

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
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
    let missed: Vec<u64> = (0..4)
        .filter(|seed| short(Modelled).run(*seed).violation.is_none())
        .collect();
    assert_eq!(missed, [0; 0]);
}

/// Its machines begin with the time of a clock that moves between two runs only: when a model is made.
struct SlowClock(AtomicU64);

impl Workload for SlowClock {
    type Machine = Wraps;

    fn machine(&self) -> Wraps {
        Wraps(self.0.load(Ordering::Relaxed), u64::MAX)
    }

    fn model(&self) -> Box<dyn StateMachine<Command = Serde<()>, Query = (), Reply = u64>> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::new(self.machine())
    }

    fn request(&self, _: &mut Draw) -> Request<Serde<()>, ()> {
        Request::Command(Serde(()))
    }
}

#[test]
fn a_clock_that_no_run_notices_is_found_at_the_end_of_the_check() {
    let message = panic_of(|| short(SlowClock(AtomicU64::new(0))).check(0..1));
    assert!(
        message.contains("when the check began") && message.contains("such as a clock"),
        "{message}"
    );
}
