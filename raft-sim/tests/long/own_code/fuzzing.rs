//! Runs that the input of a fuzzer determines.

use quickcheck::{Arbitrary, Gen};

use super::shop::{Bug, simulation};
use super::{panic_of, seeds_to_pass};

fn input(seed: u64) -> Vec<u8> {
    Vec::arbitrary(&mut Gen::from_size_and_seed(400, seed))
}

#[test]
fn any_input_passes_with_a_correct_machine() {
    let simulation = simulation(None);
    simulation.fuzz(&[]);
    let (mut faults, mut committed) = (0, 0);
    for input in seeds_to_pass(40).map(input) {
        let report = simulation.with_input(&input).run(0);
        report.assert_clean();
        faults += report.hits.len();
        committed += report.committed;
    }
    assert!(
        faults > 40 && committed > 400,
        "{faults} faults, {committed} entries"
    );
}

#[test]
fn an_input_gives_the_same_run_for_every_seed() {
    let fuzzed = simulation(None).with_input(&input(1));
    assert_eq!(fuzzed.run(0), fuzzed.run(7));
    assert_ne!(
        fuzzed.run(0).hash,
        simulation(None).with_input(&input(2)).run(0).hash
    );
}

#[test]
fn the_input_provides_the_numbers_that_a_workload_draws_and_is_shrunk() {
    let sell = [0, 3, 0, 0, 0, 0];
    let stock_unlucky = [0, 0, 1, 0x13, 0x13, 0x13];
    let input = [&[1][..], &sell, &sell, &stock_unlucky, &sell].concat();
    let message = panic_of(|| simulation(Some(Bug::UnluckyAmount)).fuzz(&input));
    let entries: Vec<&str> = message
        .lines()
        .filter(|line| line.starts_with("entry"))
        .collect();
    assert_eq!(
        entries,
        ["entry 2: Serde(Stock { item: 2, amount: 1250067 }) -> 1250068"],
        "{message}"
    );
}

#[test]
fn a_panic_of_the_machine_is_told_as_a_story() {
    let message = panic_of(|| simulation(Some(Bug::SellsWhatItLacks)).fuzz(&[0, 0, 3, 0, 0]));
    assert!(
        message.contains("A smaller run that fails") && message.contains("Sell { item: 1 }"),
        "{message}"
    );
}
