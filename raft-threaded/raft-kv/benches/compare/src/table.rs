//! Prints the results as Markdown tables.

use crate::case::CASES;
use crate::figures::{Spread, write_millis, write_rate, write_thousandths};
use crate::rounds::Rounds;
use crate::systems::System;

/// Prints throughput, ratios and latencies.
pub(crate) fn print(rounds: &Rounds, systems: &[System]) {
    print_rates(rounds, systems);
    print_latencies(rounds, systems);
}

/// Prints the head of a table with columns of figures.
pub(crate) fn print_head(title: &str, columns: impl Iterator<Item = String>) {
    let columns: Vec<String> = columns.collect();
    println!("| {title} | {} |", columns.join(" | "));
    println!("| --- |{}", " --: |".repeat(columns.len()));
}

fn print_rates(rounds: &Rounds, systems: &[System]) {
    let others = systems
        .iter()
        .copied()
        .filter(|system| *system != System::Ours);
    let names = systems.iter().map(|system| system.name().to_string());
    let ratios = others
        .clone()
        .map(|system| format!("raft-kv / {}", system.name()));
    print_head("requests per second", names.chain(ratios));
    for (place, case) in CASES.iter().enumerate() {
        let mut line = format!("| {} |", case.name);
        for &system in systems {
            let rates = rounds.spread(place, system, |figure| figure.rate);
            line.push_str(&cell(rates, write_rate));
        }
        for system in others.clone() {
            let ratios = rounds.ratio(place, system, |figure| figure.rate);
            line.push_str(&cell(ratios, write_thousandths));
        }
        println!("{line}");
    }
    println!();
}

fn print_latencies(rounds: &Rounds, systems: &[System]) {
    print_head(
        "p50; p99, ms",
        systems.iter().map(|system| system.name().to_string()),
    );
    for (place, case) in CASES.iter().enumerate() {
        let mut line = format!("| {} |", case.name);
        for &system in systems {
            let p50 = rounds.spread(place, system, |figure| figure.p50);
            let p99 = rounds.spread(place, system, |figure| figure.p99);
            let both = p50.zip(p99).map_or("–".to_string(), |(p50, p99)| {
                format!("{}; {}", p50.show(write_millis), p99.show(write_millis))
            });
            line.push_str(&format!(" {both} |"));
        }
        println!("{line}");
    }
}

fn cell(spread: Option<Spread>, write: fn(u64) -> String) -> String {
    let shown = spread.map_or("–".to_string(), |spread| spread.show(write));
    format!(" {shown} |")
}
