//! The events of a user's machine are checked like its replies.

use std::sync::atomic::{AtomicU64, Ordering};

use raft_core::replica::{Applied, Described, Outbox, Serde, Simple, SimpleMachine};
use raft_core::{EntryId, Span};
use raft_sim::{Draw, Invariant, Request, Simulation, Violation, Workload};

/// The value of an event.
#[derive(Clone, Copy)]
enum Emits {
    Sum,
    /// A number that differs between instances.
    Instance,
    /// A count that images lack.
    Count,
}

struct Sum {
    sum: u64,
    count: u64,
    instance: u64,
    emits: Emits,
    outbox: Outbox,
}

impl SimpleMachine for Sum {
    type Command = u64;
    type Query = ();
    type Reply = u64;
    type Image = u64;

    fn apply(&mut self, entry: Applied<u64>) -> u64 {
        (self.sum, self.count) = (self.sum + entry.command, self.count + 1);
        let value = match self.emits {
            Emits::Sum => self.sum,
            Emits::Instance => self.instance,
            Emits::Count => self.count,
        };
        (0..entry.command).for_each(|_| self.outbox.emit("a", &Described(value)));
        self.sum
    }
    fn elapsed(&mut self, _: EntryId, clock: Span) {
        self.outbox.emit("b", &Serde(clock.0));
    }
    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.outbox)
    }
    fn query(&self, (): &()) -> u64 {
        self.sum
    }
    fn image(&self) -> u64 {
        self.sum
    }
    fn restore(&mut self, image: u64) {
        self.sum = image;
        self.outbox.emit("restored", &Serde(self.instance));
    }
}

impl Workload for Emits {
    type Machine = Simple<Sum>;

    fn machine(&self) -> Simple<Sum> {
        static INSTANCES: AtomicU64 = AtomicU64::new(0);
        let (instance, mut outbox) = (INSTANCES.fetch_add(1, Ordering::Relaxed), Outbox::default());
        outbox.emit("created", &Serde(instance));
        Simple(Sum {
            sum: 0,
            count: 0,
            instance,
            emits: *self,
            outbox,
        })
    }

    fn request(&self, draw: &mut Draw) -> Request<Described<u64>, Described<()>> {
        if draw.percent(30) {
            return Request::Query(Described(()));
        }
        Request::Command(Described(draw.below(6)))
    }
}

fn violation(emits: Emits, seed: u64) -> Option<Violation> {
    let simulation = Simulation::new(emits).time(Span::from_millis(3_000));
    simulation.run(seed).violation
}

/// Events from the constructor and from `restore` belong to no entry, so they may differ.
#[test]
fn deterministic_events_pass_with_small_and_large_budgets() {
    for seed in [1, 4, 6] {
        assert_eq!(violation(Emits::Sum, seed), None, "seed {seed}");
    }
}

#[test]
fn events_that_differ_between_instances_are_reported_with_the_cause() {
    let violation = violation(Emits::Instance, 1).unwrap();
    assert_eq!(violation.invariant, Invariant::EqualLogsEqualStates);
    for part in ["emits the events [a: ", "something outside the log"] {
        assert!(violation.text.contains(part), "{violation}");
    }
}

#[test]
fn events_that_depend_on_state_outside_the_image_are_reported() {
    let violation = violation(Emits::Count, 1).unwrap();
    assert_eq!(violation.invariant, Invariant::SnapshotsMatchLog);
    // The values describe themselves, so the workload does not have to.
    assert!(
        violation.text.contains("emits the events [a: 1"),
        "{violation}"
    );
}
