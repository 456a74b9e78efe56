//! A query that changes the state is named as the cause.

use std::cell::Cell;

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, GroupId, Span};
use raft_sim::{Draw, Request, Simulation, Workload};

use super::shop::{self, Bug};
use super::{SEEDS_TO_FIND, panic_of};

/// The way in which a query leaves a trace that images lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trace {
    /// The next command replies with the number of queries.
    InCommands,
    /// Each query replies with their number.
    InEachQuery,
    /// One query sets a mark, which another one reads.
    InAnotherQuery,
    /// No reply shows it, so it is correct.
    Cache,
    /// Group 1 has the first kind, and the others a cache.
    InOneGroup,
}

struct Mailbox {
    trace: Trace,
    reads: Cell<u64>,
}

impl StateMachine for Mailbox {
    type Command = Serde<()>;
    /// Whether the query opens the mailbox, or only looks at it.
    type Query = bool;
    type Reply = u64;
    type Image = Serde<()>;

    fn apply(&mut self, _: Applied<Serde<()>>) -> u64 {
        self.reads.get() * u64::from(self.trace == Trace::InCommands)
    }

    fn query(&self, opens: &bool) -> u64 {
        self.reads.set(self.reads.get() + u64::from(*opens));
        match self.trace {
            Trace::InEachQuery => self.reads.get(),
            Trace::InAnotherQuery => u64::from(!opens && self.reads.get() > 0),
            Trace::InCommands | Trace::Cache | Trace::InOneGroup => 0,
        }
    }

    fn image(&self) -> Serde<()> {
        Serde(())
    }

    fn restore(&mut self, _: Serde<()>) {
        self.reads.set(0);
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

impl Workload for Trace {
    type Machine = Mailbox;

    fn machine(&self) -> Mailbox {
        Mailbox {
            trace: *self,
            reads: Cell::new(0),
        }
    }

    fn for_group(&self, group: GroupId) -> Option<Self> {
        (*self == Self::InOneGroup && group == GroupId(1)).then_some(Self::InCommands)
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<()>, bool> {
        match draw.below(4) {
            0 | 1 => Request::Command(Serde(())),
            kind => Request::Query(kind == 2),
        }
    }
}

/// The report said that `image` or `restore` loses a part of the state.
#[test]
fn a_query_that_changes_the_state_is_not_blamed_on_restore() {
    for trace in [Trace::InCommands, Trace::InEachQuery, Trace::InAnotherQuery] {
        let story = panic_of(|| Simulation::new(trace).check(0..SEEDS_TO_FIND));
        let names_query =
            story.contains("a query changes the state") && story.contains("the query true");
        assert!(
            names_query && !story.contains("`restore`"),
            "{trace:?}: {story}"
        );
    }
}

#[test]
fn a_query_may_fill_a_cache() {
    Simulation::new(Trace::Cache)
        .time(Span::from_millis(1_000))
        .check(0..2);
}

/// By chance, only the machine without queries differed.
#[test]
fn the_order_of_a_hash_map_is_not_blamed_on_a_query() {
    let simulation = shop::simulation(Some(Bug::UsesHashOrder)).without_nodes();
    for violation in (0..50).filter_map(|seed| simulation.run(seed).violation) {
        assert!(!violation.text.contains("a query changes"), "{violation}");
    }
}

/// Runs without nodes tested only group 0, or did not name their group.
#[test]
fn checks_and_fuzzers_without_nodes_reach_each_group_and_name_it() {
    let simulation = Simulation::new(Trace::InOneGroup).groups(2..=2);
    let opens_then_commands = [0, 2, 0, 0];
    simulation.fuzz_machine(&[&[0], &opens_then_commands[..]].concat());
    let fuzzed = panic_of(|| simulation.fuzz_machine(&[&[1], &opens_then_commands[..]].concat()));
    for story in [fuzzed, panic_of(|| simulation.check(0..2))] {
        assert!(
            story.contains("group 1: a query changes the state"),
            "{story}"
        );
    }
}
