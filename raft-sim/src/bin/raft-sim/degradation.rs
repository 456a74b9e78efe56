//! `raft-sim degradation`: checks what gray failures and overload cost.

use std::ops::Range;

use raft_core::Options;
use raft_sim::RegisterWorkload;
use raft_sim::checks::degradation::{Degradation, Summary};

use crate::run::{Shard, in_parallel, parse_seeds, parse_shard, progress};
use crate::text::number;
use crate::{Ending, Failure};

/// Check that a sick node costs no more than a dead one, and that overload ends
///
/// Each case runs a cluster with processors and links of limited speed, at half of its capacity. The tables give the
/// longest time until all requests succeed again, in election timeouts (T).
///
/// Examples:
///   raft-sim degradation --list
///   raft-sim degradation --seeds 0..20
///   raft-sim degradation "sick leader" hosts
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Arguments {
    /// Run only the cases whose names contain all of these texts.
    #[arg(value_name = "TEXT")]
    texts: Vec<String>,
    /// Seeds of each case, from A up to but not including B.
    #[arg(long, value_name = "A..B", default_value = "0..2", value_parser = parse_seeds)]
    seeds: Range<u64>,
    /// Run only every N-th case, starting with the K-th.
    #[arg(long, value_name = "K/N", default_value = "1/1", value_parser = parse_shard)]
    shard: Shard,
    /// Number of seeds in parallel; the number of cores by default.
    #[arg(long, value_parser = number::<usize>(1..=1024))]
    jobs: Option<usize>,
    /// Print the names of the cases, and run none.
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    planting: crate::scope::Planting,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, Failure> {
    arguments.planting.plant()?;
    let mut checks = Degradation::new(RegisterWorkload, Options::default());
    for text in &arguments.texts {
        checks = checks.only(text);
    }
    let own = arguments.shard.pick(checks.cases().to_vec());
    if own.is_empty() {
        let texts = &arguments.texts;
        return Err(Failure::usage(format!(
            "no case matches {texts:?}; `raft-sim degradation --list` prints their names"
        )));
    }
    if arguments.list {
        crate::print(&crate::lines("", own));
        return Ok(Ending::Held);
    }
    let checks = checks.filter(|case| own.contains(case));
    let seeds = arguments.seeds.clone();
    let bar = progress(seeds.end - seeds.start, "seeds");
    let reports = in_parallel(seeds, arguments.jobs, &bar, |seed| checks.run(seed))?;
    let summary: Summary = reports.into_iter().flatten().collect();
    crate::print(&summary.to_string());
    Ok(Ending::of(summary.failures().next().is_none()))
}
