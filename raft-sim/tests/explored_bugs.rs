//! Checks that the explorer finds each planted bug, and that its shortest course is as long as the table in
//! `docs/explorer.md` says. `UPDATE_EXPECT=1` writes the table.
//!
//! Run it with `.ci/planted test`. Elsewhere the bugs are not compiled in, and this file is empty.

#![cfg(raft_planted)]

use std::fmt::Write as _;

use raft_core::planted::{Bug, plant};
use raft_sim::Invariant;
use raft_sim::checks::explore::{Bounds, Limits, explore, wander};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/explorer.md");
const HEAD: &str = "| id | fault | within | caught by | steps | states | simulator | walks |\n| --- | --- | --- | --- | --: | --: | --- | --: |\n";

const ONCE: Bounds = Bounds {
    timeouts: 1,
    ..Bounds::SMALLEST
};

/// A process crash and a slow disk write, with a command in flight.
const DISKS: (&str, Bounds) = (
    "a crash and a slow write",
    Bounds {
        commands: 1,
        crashes: 1,
        slow_writes: 1,
        ..ONCE
    },
);
const ELECTIONS: (&str, Bounds) = (
    "two elections and a command",
    Bounds {
        commands: 1,
        timeouts: 2,
        ..ONCE
    },
);
const RESTART: (&str, Bounds) = (
    "two elections and a crash",
    Bounds {
        timeouts: 2,
        crashes: 1,
        ..ONCE
    },
);
const REPEATED: (&str, Bounds) = (
    "two elections and a duplicated message",
    Bounds {
        timeouts: 2,
        duplicates: 1,
        ..ONCE
    },
);
const SLOW: (&str, Bounds) = (
    "two slow writes",
    Bounds {
        commands: 1,
        slow_writes: 2,
        ..ONCE
    },
);
const REMOVAL: (&str, Bounds) = (
    "a removed member",
    Bounds {
        removals: 1,
        ..ONCE
    },
);
const READ: (&str, Bounds) = (
    "a read and a leadership transfer",
    Bounds {
        reads: 1,
        transfers: 1,
        ..ONCE
    },
);

const SNAPSHOT: (&str, Bounds) = (
    "a snapshot and a crash",
    Bounds {
        heartbeats: 1,
        snapshots: 1,
        crashes: 1,
        ..ONCE
    },
);
const OLD_SNAPSHOT: (&str, Bounds) = (
    "two elections and a snapshot",
    Bounds {
        timeouts: 2,
        heartbeats: 1,
        snapshots: 1,
        ..ONCE
    },
);
const SNAPSHOT_AND_REMOVAL: (&str, Bounds) = (
    "a snapshot and a removed member",
    Bounds {
        snapshots: 1,
        removals: 1,
        ..ONCE
    },
);

const CAUGHT: [(Bug, (&str, Bounds)); 26] = [
    (Bug::E01, DISKS),
    (Bug::E02, DISKS),
    (Bug::E08, DISKS),
    (Bug::E09, REMOVAL),
    (Bug::E18, ELECTIONS),
    (Bug::E21, DISKS),
    (Bug::L04, RESTART),
    (Bug::L06, REPEATED),
    (Bug::L15, DISKS),
    (Bug::L17, REMOVAL),
    (Bug::L22, ELECTIONS),
    (Bug::C04, SLOW),
    (Bug::C07, DISKS),
    (Bug::M17, REMOVAL),
    (Bug::R01, READ),
    (Bug::R02, READ),
    (Bug::R03, READ),
    (Bug::R04, READ),
    (Bug::R26, READ),
    (Bug::R09, ELECTIONS),
    (Bug::D01, DISKS),
    (Bug::T05, ELECTIONS),
    (Bug::E05, SNAPSHOT),
    (Bug::D13, SNAPSHOT),
    (Bug::S01, OLD_SNAPSHOT),
    (Bug::M05, SNAPSHOT_AND_REMOVAL),
];

/// Tests one bug at a time, because the switch is global to the process. This is the file's only test.
#[test]
fn counterexamples_of_the_explorer_match_the_table() {
    std::panic::set_hook(Box::new(|_| {}));
    let (mut table, mut rules) = (String::from(HEAD), Vec::new());
    for (bug, (within, bounds)) in CAUGHT {
        plant(Some(bug));
        let explored = explore(&bounds, Limits::default(), |_| {});
        let (rule, steps, again) = match explored.counterexample {
            Some(found) => {
                let again = found.schedule.violation();
                let again = again.map_or("-".to_string(), |again| again.invariant.to_string());
                (found.violation.invariant.to_string(), found.steps, again)
            }
            None => ("nothing".to_string(), 0, "-".to_string()),
        };
        let mut walks = (0..4).map(|seed| wander(&Bounds::WIDEST, seed, 3_000));
        let met = walks.find_map(|walked| walked.counterexample);
        let met = met.map_or("-".to_string(), |met| met.steps.to_string());
        plant(None);
        let (id, about) = (bug.id(), bug.about().trim_end_matches('.'));
        let situations = explored.progress.distinct;
        let _ = writeln!(
            table,
            "| {id} | {about} | {within} | {rule} | {steps} | {situations} | {again} | {met} |"
        );
        rules.push(rule);
    }
    let _ = std::panic::take_hook();
    let page = std::fs::read_to_string(PAGE).unwrap();
    let place = page.find(HEAD).unwrap();
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(PAGE, page[..place].to_string() + &table).unwrap();
    } else {
        assert_eq!(page[place..], table);
    }
    // The simulator never reports this invariant first, because its nodes check themselves and panic before.
    assert!(
        rules.contains(&Invariant::CommittedStays.to_string()),
        "{rules:?}"
    );
}
