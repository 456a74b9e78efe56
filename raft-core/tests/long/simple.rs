//! Deadlines and comparisons of states with a `SimpleMachine`.
//!
//! `replica/reports.rs` and `replica/comparisons.rs` have the short tests.

use std::cell::Cell;

use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
use raft_core::{Alert, EntryId, NodeId, Options, Span};
use raft_sim::{Cluster, Network};

const SECOND: Span = Span::from_millis(1_000);

/// Needs as many calls of `elapsed` as its last command says. Its deadline follows the clock: the simulator would end a run
/// with a constant one.
#[derive(Debug, Default)]
struct Backlog<const COMPARES: bool> {
    calls: Cell<u64>,
    clock: Span,
}

impl<const COMPARES: bool> SimpleMachine for Backlog<COMPARES> {
    type Command = u64;
    type Query = ();
    type Reply = ();
    type Image = (u64, Span);

    fn apply(&mut self, entry: Applied<u64>) {
        self.calls.set(entry.command);
    }

    fn query(&self, (): &()) {}

    fn image(&self) -> (u64, Span) {
        (self.calls.get(), self.clock)
    }

    fn restore(&mut self, (calls, clock): (u64, Span)) {
        self.calls.set(calls);
        self.clock = clock;
    }

    fn next_deadline(&self) -> Option<Span> {
        (self.calls.get() > 0).then_some(self.clock)
    }

    fn elapsed(&mut self, _: EntryId, clock: Span) {
        self.clock = clock;
        self.calls.set(self.calls.get().saturating_sub(1));
    }

    fn canonical_image(&self) -> Option<u32> {
        COMPARES.then_some(1)
    }
}

fn cluster<const COMPARES: bool>() -> (Cluster<Simple<Backlog<COMPARES>>>, NodeId) {
    let mut cluster = Cluster::with_options(3, 0, Network::default(), Options::default());
    let leader = cluster.elect();
    (cluster, leader)
}

/// An idle leader wrote entries as fast as it could.
#[test]
fn entries_are_limited_while_a_deadline_stays_due() {
    let (mut cluster, leader) = cluster::<false>();
    cluster.propose(leader, Described(u64::MAX));
    cluster.run_for(SECOND.times(5));
    let before = cluster.commit_index();
    cluster.run_for(SECOND);
    let entries = cluster.commit_index().0 - before.0;
    assert!((9..=11).contains(&entries), "{entries} entries");

    cluster.propose(leader, Described(1));
    cluster.run_for(SECOND);
    cluster.propose(leader, Described(100));
    cluster.run_for(SECOND.times(3));
    assert_eq!(
        cluster.machine(leader).0.calls.get(),
        0,
        "still slowed down"
    );
}

/// The deadline is due after nearly every batch, but not because of `elapsed`.
#[test]
fn commands_that_keep_asking_for_the_time_get_it_at_once() {
    let (mut cluster, leader) = cluster::<false>();
    for _ in 0..3_000 {
        cluster.propose(leader, Described(1));
        cluster.run_for(Span::from_millis(1));
    }
    cluster.propose(leader, Described(100));
    cluster.run_for(SECOND.times(3));
    assert_eq!(cluster.machine(leader).0.calls.get(), 0, "slowed down");
}

fn finds_damage<const COMPARES: bool>() -> bool {
    let (mut cluster, leader) = cluster::<COMPARES>();
    cluster.compare_states(SECOND);
    cluster.propose(leader, Described(1));
    cluster.run_for(SECOND.times(3));
    assert!(cluster.alerts().is_empty());
    let follower = NodeId(leader.0 % 3 + 1);
    cluster.machine(follower).0.calls.set(7);
    cluster.run_for(SECOND.times(3));
    let mut alerts = cluster.alerts().iter();
    alerts.any(|(_, alert)| matches!(alert, Alert::StatesDiffer { nodes, .. } if nodes.first() == [follower]))
}

#[test]
fn different_states_are_found_if_the_machine_opts_in() {
    assert!(finds_damage::<true>());
    assert!(!finds_damage::<false>());
}
