//! Stores, upgrades, events, time and concurrent clients: correct ones pass, and each bug is found and told on one screen.

use raft_core::Span;
use raft_core::replica::Serde;
use raft_sim::client::{ClientSimulation, Environment};
use raft_sim::{Coverage, Simulation, Workload, mutate_input};

use super::hotel::guests::{checkout, checkout_at};
use super::hotel::old::upgrade_to;
use super::hotel::uses::{CANONICAL, ENCODED, EVENTS, HOLDS, ONLY_NEW, STORE, TICKS, VERSIONS};
use super::hotel::{Bug, Order, Reception};
use super::{SEEDS_TO_FIND, panic_of, scales, seeds_to_find, seeds_to_pass};

const SCREEN_LINES: usize = 40;

fn simulation<W: Workload + Send + Sync + 'static>(workload: W) -> Simulation<W> {
    Simulation::new(workload).time(Span::from_millis(3_000))
}

const fn correct(uses: u8) -> Reception {
    Reception::new(uses, None)
}

#[track_caller]
fn assert_told(bug: Bug, says: &str, check: impl FnOnce()) {
    let story = panic_of(check);
    assert!(
        story.contains(says) && story.lines().count() <= SCREEN_LINES,
        "{bug:?}: {story}"
    );
}

fn assert_passes<W: Workload + Send + Sync + 'static>(workload: impl Fn(u64) -> W) {
    for seed in seeds_to_pass(1) {
        simulation(workload(seed)).run(seed).assert_clean();
        simulation(workload(seed))
            .groups(2..=3)
            .run(seed)
            .assert_clean();
    }
}

#[test]
fn a_periodic_deadline_passes() {
    assert_passes(|_| correct(TICKS));
}

#[test]
fn a_conversion_at_the_agreement_passes() {
    assert_passes(|_| correct(VERSIONS));
}

#[test]
fn commands_that_all_need_an_agreement_pass() {
    assert_passes(|_| correct(ONLY_NEW));
}

/// The first seed has all optional methods, and 256 seeds have each combination.
#[test]
fn all_combinations_of_optional_methods_pass() {
    assert_passes(|seed| correct(!seed.to_le_bytes()[0].wrapping_mul(157)));
}

#[test]
fn a_correct_upgrade_passes() {
    assert_passes(|seed| {
        upgrade_to(correct(
            !seed.to_le_bytes()[0].wrapping_mul(157) & !ONLY_NEW,
        ))
    });
}

#[test]
fn correct_clients_pass() {
    ClientSimulation::new(|environment: &Environment| checkout(environment, None))
        .check(seeds_to_pass(10));
}

#[test]
fn a_correct_hotel_with_large_batches_and_long_holds_passes() {
    let uses = STORE | EVENTS | HOLDS;
    let large = Reception {
        scale: 100,
        ..correct(uses)
    };
    assert_passes(|_| large);
    ClientSimulation::new(|environment: &Environment| checkout_at(environment, large))
        .check(seeds_to_pass(8));
}

#[test]
fn bugs_of_stores_events_and_time_are_found() {
    for (bug, uses, says) in [
        (Bug::RenamesBeforeSync, STORE, "before syncing `hotel`"),
        (Bug::StoresEntryApart, STORE, "M1"),
        (Bug::RestoreKeepsRows, STORE, "it then restored an image"),
        (Bug::ForgetsSessions, STORE, "`durable` must return"),
        (
            Bug::ExpiresSilently,
            EVENTS | HOLDS,
            "emits the events [], and the model [free: ",
        ),
        (
            Bug::ForgetsDeadline,
            HOLDS,
            "`next_deadline` of the machine is None",
        ),
        (Bug::QueryAfterDeadline, HOLDS, "the query TimeLeft"),
        (Bug::HaltsAtThirdBooking, 0, "the register is full"),
    ] {
        for &scale in scales() {
            let hotel = Reception {
                scale,
                ..Reception::new(uses, Some(bug))
            };
            assert_told(bug, says, || simulation(hotel).check(seeds_to_find(scale)));
        }
    }
}

#[test]
fn bugs_of_upgrades_are_found() {
    for (bug, uses, says) in [
        (Bug::UnguardedPrice, VERSIONS, "no version guards a change"),
        (Bug::UnguardedPrice, 0, "no version guards a change"),
        (
            Bug::UnguardedCommand,
            VERSIONS,
            "cannot apply Serde(Evacuate)",
        ),
        (Bug::ImageSwapsFields, VERSIONS, "misreads an image"),
        (Bug::VariantIsReused, VERSIONS, "program reads as"),
    ] {
        assert_told(bug, says, || {
            simulation(upgrade_to(Reception::new(uses, Some(bug)))).check(0..SEEDS_TO_FIND)
        });
    }
}

#[test]
fn bugs_of_concurrent_clients_are_found() {
    for (bug, says) in [
        (Bug::PaysAgainInDoubt, "the outcome is not known"),
        (Bug::PaysAgainAfterCrash, "crashes"),
        (Bug::WatchesFromLater, "the accountant has counted"),
        (Bug::TrustsStaleRead, "the stale query"),
    ] {
        for &scale in scales() {
            let hotel = Reception {
                scale,
                ..Reception::new(EVENTS, Some(bug))
            };
            let clients = |environment: &Environment| checkout_at(environment, hotel);
            assert_told(bug, says, || {
                ClientSimulation::new(clients).check(seeds_to_find(scale))
            });
        }
    }
}

#[test]
fn a_shrunk_story_has_fewer_calls_than_the_run_and_shows_events_as_values() {
    let simulation = ClientSimulation::new(|environment: &Environment| {
        checkout(environment, Some(Bug::PaysAgainInDoubt))
    });
    let shrunk = (0..SEEDS_TO_FIND)
        .find_map(|seed| simulation.shrink(seed))
        .unwrap();
    let whole = simulation.run(shrunk.seed).unwrap_err();
    let is_short = 2 * shrunk.story.lines().count() <= whole.story.lines().count();
    assert!(
        is_short && shrunk.story.contains("are left out"),
        "{shrunk}\n{whole}"
    );
    assert!(
        !whole.story.contains("are left out") && whole.story.contains("[paid: "),
        "{whole}"
    );
}

#[test]
fn a_check_begins_without_nodes_and_names_the_way_to_that_run() {
    let hotel = simulation(Reception::new(0, Some(Bug::HaltsAtThirdBooking)));
    let message = panic_of(|| hotel.check(5..9));
    assert!(message.starts_with("seed 5: without nodes"), "{message}");
    let report = hotel.without_nodes().run(5);
    assert!(
        report.events == 0 && message.contains(&report.violation.unwrap().text),
        "{message}"
    );
    simulation(correct(HOLDS)).without_nodes().check(0..2);
}

#[test]
fn a_run_names_what_it_has_not_tested() {
    let (_, plain) = simulation(correct(0)).cover(0);
    assert!(
        ["version_agreed", "settle"]
            .iter()
            .all(|method| plain.uncalled_methods().contains(method)),
        "{plain}"
    );
    assert!(
        plain.to_string().contains("no `canonical_image`"),
        "{plain}"
    );
    let mut whole = Coverage::default();
    let all = simulation(upgrade_to(correct(
        STORE | EVENTS | HOLDS | VERSIONS | CANONICAL | ENCODED,
    )));
    (0..2).for_each(|seed| whole.merge(&all.cover(seed).1));
    assert_eq!(
        whole.to_string(),
        "an upgrade uses no `model` and no `canonical_image`: simulate each workload alone for these\n"
    );
}

#[test]
fn a_model_without_events_is_reported_and_passes() {
    let (report, coverage) = simulation(Reception::new(EVENTS, Some(Bug::ModelIsSilent))).cover(0);
    report.assert_clean();
    assert!(
        coverage
            .to_string()
            .contains("events were not compared with the model: it has no `outbox`"),
        "{coverage}"
    );
}

/// Only a fuzzer finds the combination: see `.ci/fuzz-bugs`.
#[test]
fn a_situation_that_no_seed_reaches_fails_the_check() {
    let seeds = 0..if cfg!(debug_assertions) { 1 } else { 10_000 };
    let message = panic_of(|| simulation(Reception::new(0, Some(Bug::Combination))).check(seeds));
    assert!(
        message.contains("never reach")
            && message.contains("five digits")
            && !message.contains("refused"),
        "{message}"
    );
}

#[test]
fn a_fuzzer_without_nodes_determines_the_commands() {
    let input = [17, 3, 29, 8, 21, 12].map(|digit| [0, 0, digit]);
    let safe = simulation(Reception::new(0, Some(Bug::Combination)));
    safe.fuzz_machine(input[1..].as_flattened());
    assert_told(Bug::Combination, "the safe is open", || {
        safe.fuzz_machine(input.as_flattened())
    });
}

#[test]
fn the_mutator_finds_the_other_digits_after_the_first() {
    let safe = simulation(Reception::new(0, Some(Bug::Combination)));
    let mut buffer = [0; 300];
    assert!((0..20).all(|seed| mutate_input(&mut buffer, seed).is_none()));
    safe.fuzz_machine(&[0, 0, 17]);
    assert!((0..20).all(|seed| mutate_input(&mut [], seed).is_none()));
    assert_told(Bug::Combination, "the safe is open", || {
        for seed in 0..50_000 {
            if let Some(length) = mutate_input(&mut buffer, seed) {
                safe.fuzz_machine(&buffer[..length]);
            }
        }
    });
}

#[test]
fn mistakes_with_tasks_are_named() {
    let failure = |client: fn(&Environment)| {
        let simulation = ClientSimulation::new(|environment: &Environment| {
            client(environment);
            Ok(())
        });
        simulation
            .time(Span::from_millis(1_000))
            .shrink(0)
            .unwrap()
            .violation
            .text
    };
    let blocks = failure(|environment| {
        let client = environment.remote_cluster_of(correct(STORE)).client();
        environment.block_on(async { drop(client.propose(&Serde(Order::Book(1))).wait()) });
    });
    assert!(blocks.contains("a task must not block"), "{blocks}");
    let forgets = failure(|environment| drop(environment.spawn(async { Ok(()) })));
    assert!(forgets.contains("a task has never run"), "{forgets}");
    let hangs = failure(|environment| environment.block_on(std::future::pending()));
    assert!(hangs.contains("does not return"), "{hangs}");
}
