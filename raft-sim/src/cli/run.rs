//! `raft-sim run`: runs a range of seeds on all cores and prints a summary.

use std::io::IsTerminal as _;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use crate::analysis::sweep::{Record, Sweep, simulated};
use crate::{Coverage, Report, Verdict};
use indicatif::{ProgressBar, ProgressStyle};
use raft_core::Span;
use rayon::iter::{IntoParallelIterator, ParallelIterator as _};

use super::text::{number, whole};
use super::{App, Ending, Failure, scope};

/// Run many seeds, and print a summary
///
/// Examples:
///   raft-sim run --seeds 0..2000
///   raft-sim run --seeds 0..100000 --profile detected --shard 3/16 --json > shard-3.jsonl
///   parallel raft-sim run --seeds 0..100000 --shard {#}/16 --json '>' {#}.jsonl ::: $(seq 16)
///
/// In a Kubernetes indexed job, pass --shard $((JOB_COMPLETION_INDEX + 1))/N. In a Slurm array, pass
/// --shard $SLURM_ARRAY_TASK_ID/$SLURM_ARRAY_TASK_COUNT. `raft-sim merge` combines the output of all shards.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Arguments {
    /// Range of seeds; B is excluded.
    #[arg(long, value_name = "A..B", default_value = "0..200", value_parser = parse_seeds)]
    seeds: Range<u64>,
    /// Run a single seed.
    #[arg(long, conflicts_with = "seeds", value_parser = number::<u64>(0..=u64::MAX))]
    seed: Option<u64>,
    #[command(flatten)]
    scope: scope::Arguments,
    /// Run only every N-th seed, starting with the K-th.
    #[arg(long, value_name = "K/N", default_value = "1/1", value_parser = parse_shard)]
    shard: Shard,
    /// Number of runs in parallel; the number of cores by default.
    #[arg(long, value_parser = number::<usize>(1..=1024))]
    jobs: Option<usize>,
    /// Print one line of JSON for each run instead of the summary.
    #[arg(long)]
    json: bool,
}

/// The part of the work that this process does: every `of`-th item, starting with item `number`.
#[derive(Clone, Copy, Debug)]
pub struct Shard {
    number: u64,
    of: u64,
}

impl Shard {
    /// Returns the items of this shard.
    pub fn pick<T>(self, all: impl IntoIterator<Item = T>) -> Vec<T> {
        let turns = all.into_iter().zip((1..=self.of).cycle());
        let own = turns.filter(|(_, turn)| *turn == self.number);
        own.map(|(one, _)| one).collect()
    }
}

pub fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let parse = || {
        let (from, to) = text.split_once("..")?;
        let from = whole(from)?;
        let to = whole(to)?;
        (from < to).then_some(from..to)
    };
    parse().ok_or_else(|| "expected two ascending numbers like 0..2000".to_string())
}

pub fn parse_shard(text: &str) -> Result<Shard, String> {
    let parse = || {
        let (number, of) = text.split_once('/')?;
        let number = whole(number)?;
        let of = whole(of)?;
        (1 <= number && number <= of).then_some(Shard { number, of })
    };
    parse().ok_or_else(|| "expected k/n with k from 1 to n, like 1/4".to_string())
}

/// Totals so far, for the progress bar.
#[derive(Debug, Default)]
struct Done {
    events: AtomicU64,
    simulated_ms: AtomicU64,
    faults: AtomicU64,
}

impl Done {
    fn add(&self, report: &Report) {
        self.events.fetch_add(report.events, Relaxed);
        self.simulated_ms
            .fetch_add(report.time.0 / 1_000_000, Relaxed);
        self.faults.fetch_add(report.hits.values().sum(), Relaxed);
    }

    fn rates(&self, bar: &ProgressBar) -> String {
        let millis = bar.elapsed().as_millis().max(1);
        let rate = |total: &AtomicU64| u128::from(total.load(Relaxed)) / millis;
        let events = rate(&self.events);
        let seconds = rate(&self.simulated_ms);
        let faults = self.faults.load(Relaxed);
        format!("{events} k events/s, {seconds} simulated s/s, {faults} faults injected")
    }
}

pub fn run(app: &App, arguments: &Arguments) -> Result<Ending, Failure> {
    let single = arguments.seed.map(|seed| seed..seed.saturating_add(1));
    let seeds = single.unwrap_or(arguments.seeds.clone());
    let own: Vec<u64> = arguments.shard.pick(seeds.clone());
    let runner = arguments.scope.runner(app)?;
    let planted = arguments.scope.planting.planted();
    let bar = progress(own.len() as u64, "seeds, {per_sec}, {msg}");
    let done = Done::default();
    let coverage = Mutex::new(Coverage::default());
    let records = in_parallel(own, arguments.jobs, &bar, |seed| {
        let (report, covered) = runner.clone().enter().cover(seed);
        let mut coverage = coverage.lock().unwrap_or_else(PoisonError::into_inner);
        coverage.merge(&covered);
        done.add(&report);
        bar.set_message(done.rates(&bar));
        Record::new(&runner.settings.scope, &seeds, planted.clone(), &report)
    })?;
    // The speed goes to standard error, so that standard output is the same in every run.
    let millis = done.simulated_ms.load(Relaxed);
    let simulated = simulated(Span(millis.saturating_mul(1_000_000)));
    let rates = done.rates(&bar);
    eprintln!("{simulated} simulated in {:.1?}: {rates}", bar.elapsed());
    let sweep = Sweep::new(records).map_err(Failure::own)?;
    let ending = show(
        app,
        &sweep,
        arguments.json,
        arguments.scope.unrecorded_flags(),
    )?;
    if app.is_builtin || ending == Ending::Broken {
        return Ok(ending);
    }
    let coverage = coverage
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner);
    if arguments.json {
        eprint!("{coverage}");
    } else {
        super::print(&coverage.to_string());
    }
    // Another shard may reach the situations that this one has not.
    let lacks_situations = arguments.shard.of == 1 && !coverage.unreached().is_empty();
    Ok(if lacks_situations {
        Ending::NothingProved
    } else {
        ending
    })
}

/// Does `work` for each item, on `jobs` threads or one for each core. Returns the results in the order of the items.
pub fn in_parallel<I: Send, T: Send>(
    items: impl IntoParallelIterator<Item = I> + Send,
    jobs: Option<usize>,
    bar: &ProgressBar,
    work: impl Fn(I) -> T + Send + Sync,
) -> Result<Vec<T>, Failure> {
    let jobs = jobs.unwrap_or(0);
    let pool = rayon::ThreadPoolBuilder::new().num_threads(jobs).build();
    let pool = pool.map_err(Failure::own)?;
    let all = || items.into_par_iter().map(work).inspect(|_| bar.inc(1));
    let results = pool.install(|| all().collect());
    bar.finish_and_clear();
    Ok(results)
}

/// Creates a progress bar for `length` items.
pub fn progress(length: u64, of_what: &str) -> ProgressBar {
    let template = format!("{{wide_bar}} {{pos}}/{{len}} {of_what}, {{eta}} left");
    shown(ProgressBar::new(length), &template)
}

/// Gives a progress bar its template. It is hidden unless standard error is a terminal.
pub fn shown(bar: ProgressBar, template: &str) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar
}

/// Prints a line of JSON.
pub fn print_json(record: impl serde::Serialize) -> Result<(), Failure> {
    super::print(&(serde_json::to_string(&record).map_err(Failure::own)? + "\n"));
    Ok(())
}

/// Prints a sweep and returns its result. The commands for its violations end with `flags`.
pub(super) fn show(app: &App, sweep: &Sweep, json: bool, flags: &str) -> Result<Ending, Failure> {
    if json {
        sweep.records().try_for_each(print_json)?;
    } else {
        super::print(&sweep.summary(&app.name, flags).to_string());
    }
    Ok(match sweep.verdict() {
        Some(Verdict::Violation) => Ending::Broken,
        Some(Verdict::Clean) => Ending::Held,
        Some(Verdict::Hollow) | None => Ending::NothingProved,
    })
}
