//! `raft-sim formation`: checks clusters that form by themselves.

use std::collections::BTreeMap;
use std::ops::Range;

use raft_sim::checks::formation;

use crate::run::{in_parallel, parse_seeds, progress};
use crate::text::number;
use crate::{Ending, Failure, lines, print};

/// The number of failing seeds that are listed after the story of the first.
const FAILURES_SHOWN: usize = 20;

/// Check that nodes form one cluster from a list of peers, and replace lost disks
///
/// Nodes crash and lose their disks at each step, get different lists, and move to other addresses.
///
/// Example:
///   raft-sim formation --seeds 0..10000
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Arguments {
    /// Seeds, from A up to but not including B.
    #[arg(long, value_name = "A..B", default_value = "0..200", value_parser = parse_seeds)]
    seeds: Range<u64>,
    /// Number of seeds in parallel; the number of cores by default.
    #[arg(long, value_parser = number::<usize>(1..=1024))]
    jobs: Option<usize>,
    #[command(flatten)]
    planting: crate::scope::Planting,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, Failure> {
    arguments.planting.plant()?;
    let seeds = arguments.seeds.clone();
    let bar = progress(seeds.end - seeds.start, "seeds");
    let mut counts = BTreeMap::<_, u64>::new();
    let mut failures = Vec::new();
    for result in in_parallel(seeds, arguments.jobs, &bar, formation::run)? {
        match result {
            Ok(outcome) => *counts.entry(outcome).or_default() += 1,
            Err(failure) => failures.push(failure),
        }
    }
    print(&lines("", failures.first()));
    let others = failures.iter().skip(1).take(FAILURES_SHOWN);
    print(&lines(
        "seed ",
        others.map(|other| format!("{}: {}", other.seed, other.violation.invariant)),
    ));
    let counts = counts
        .iter()
        .map(|(outcome, count)| format!("{count:>7} {outcome}"));
    print(&lines("", counts));
    print(&format!("{:>7} failed\n", failures.len()));
    Ok(Ending::of(failures.is_empty()))
}
