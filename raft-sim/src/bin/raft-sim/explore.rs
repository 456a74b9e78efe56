//! `raft-sim explore`: exhaustive state-space exploration within bounds.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use indicatif::ProgressBar;
use raft_sim::Timeline;
use raft_sim::checks::explore::{Bounds, Explored, Limits, Preset, explore, wander};

use crate::run::{in_parallel, parse_seeds, progress, shown};
use crate::text::number;
use crate::{Ending, Failure, files};

/// Check every possible execution of a small cluster, within bounds
///
/// Explores the state space exhaustively, without randomness: messages are delayed arbitrarily or lost, timers
/// expire on any node, and processes crash with any part of their pending writes durable. The real raft-core
/// computes each step. States that differ only by a renaming of nodes count once. The search is breadth-first, so
/// the first violation found has the fewest steps; its events are printed.
///
/// Options for single bounds override those of the preset.
///
/// If a space is too large, --walks takes random steps instead, and checks every possible successor of each
/// state on the way. Without a preset, walks use the widest bounds.
///
/// Examples:
///   raft-sim explore                              the smallest preset, takes seconds
///   raft-sim explore --preset a                   two elections and a crash
///   raft-sim explore --preset a --crashes 0 --duplicates 1
///   raft-sim explore --preset a --html run.html   draw the counterexample, if there is one
///   raft-sim explore --preset a --save failure    save it for raft-sim replay and for tests
///   raft-sim explore --walks 0..100 --nodes 5     100 random walks, on all cores
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Arguments {
    /// Named bounds; `tiny` by default.
    #[arg(long, value_name = "NAME", value_parser = parse_preset)]
    preset: Option<Preset>,
    /// Number of voters [1 to 5].
    #[arg(long, value_parser = number::<u8>(1..=5))]
    nodes: Option<u8>,
    /// Highest term [1 to 7].
    #[arg(long, value_parser = number::<u8>(1..=7))]
    terms: Option<u8>,
    /// Commands proposed to leaders [0 to 7, like the following bounds].
    #[arg(long, value_parser = number::<u8>(0..=7))]
    commands: Option<u8>,
    /// Number of election timeouts.
    #[arg(long, value_parser = number::<u8>(0..=7))]
    timeouts: Option<u8>,
    /// Number of expired heartbeat timers.
    #[arg(long, value_parser = number::<u8>(0..=7))]
    heartbeats: Option<u8>,
    /// Messages delivered twice.
    #[arg(long, value_parser = number::<u8>(0..=7))]
    duplicates: Option<u8>,
    /// Crashes, each followed by a restart.
    #[arg(long, value_parser = number::<u8>(0..=7))]
    crashes: Option<u8>,
    /// Writes that a node does not wait for: it continues before they are durable.
    #[arg(long, value_parser = number::<u8>(0..=7))]
    slow_writes: Option<u8>,
    /// Linearizable reads requested from leaders [0 or 1].
    #[arg(long, value_parser = number::<u8>(0..=1))]
    reads: Option<u8>,
    /// Leadership transfers.
    #[arg(long, value_parser = number::<u8>(0..=7))]
    transfers: Option<u8>,
    /// Members removed.
    #[arg(long, value_parser = number::<u8>(0..=7))]
    removals: Option<u8>,
    /// Snapshots taken; each compacts the log.
    #[arg(long, value_parser = number::<u8>(0..=7))]
    snapshots: Option<u8>,
    /// Number of times that a leader receives nothing for an election timeout.
    #[arg(long, value_parser = number::<u8>(0..=7))]
    silences: Option<u8>,
    /// Take random walks instead, one for each of these seeds.
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, conflicts_with = "situations")]
    walks: Option<Range<u64>>,
    /// Steps of each walk.
    #[arg(long, value_name = "N", default_value_t = 10_000, requires = "walks", value_parser = number::<u64>(1..=u64::MAX))]
    steps: u64,
    /// Stop after N states; 100 million take 4 GiB of memory.
    #[arg(long, value_name = "N", default_value_t = Limits::default().situations, value_parser = number::<u64>(1..=u64::MAX))]
    situations: u64,
    /// Number of threads; the number of cores by default.
    #[arg(long, value_parser = number::<usize>(1..=1024))]
    jobs: Option<usize>,
    /// Save the counterexample as a schedule, for `raft-sim replay FILE`.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Draw the timeline of the counterexample.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    #[command(flatten)]
    planting: crate::scope::Planting,
}

fn parse_preset(name: &str) -> Result<Preset, String> {
    let names = Preset::ALL.map(Preset::name);
    let preset = Preset::ALL.into_iter().find(|preset| preset.name() == name);
    preset.ok_or_else(|| format!("expected one of {}", names.join(", ")))
}

impl Arguments {
    fn bounds(&self) -> Bounds {
        let preset = match (self.preset, &self.walks) {
            (Some(preset), _) => preset.bounds(),
            (None, Some(_)) => Bounds::WIDEST,
            (None, None) => Preset::Tiny.bounds(),
        };
        Bounds {
            nodes: self.nodes.unwrap_or(preset.nodes),
            terms: self.terms.unwrap_or(preset.terms),
            commands: self.commands.unwrap_or(preset.commands),
            timeouts: self.timeouts.unwrap_or(preset.timeouts),
            heartbeats: self.heartbeats.unwrap_or(preset.heartbeats),
            duplicates: self.duplicates.unwrap_or(preset.duplicates),
            crashes: self.crashes.unwrap_or(preset.crashes),
            slow_writes: self.slow_writes.unwrap_or(preset.slow_writes),
            reads: self.reads.unwrap_or(preset.reads),
            transfers: self.transfers.unwrap_or(preset.transfers),
            removals: self.removals.unwrap_or(preset.removals),
            snapshots: self.snapshots.unwrap_or(preset.snapshots),
            silences: self.silences.unwrap_or(preset.silences),
            keep_answers: preset.keep_answers,
        }
    }
}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, Failure> {
    files::announce([arguments.save.as_ref(), arguments.html.as_ref()])?;
    arguments.planting.plant()?;
    let bounds = arguments.bounds();
    let bar = shown(ProgressBar::new_spinner(), "{spinner} {elapsed} {msg}");
    let limits = Limits {
        situations: arguments.situations,
        threads: arguments.jobs.unwrap_or(Limits::default().threads),
    };
    let explored = match &arguments.walks {
        Some(seeds) => walk(&bounds, seeds, arguments)?,
        None => explore(&bounds, limits, |progress| {
            let distinct = progress.distinct;
            let depth = progress.depth;
            let rate = per_second(distinct, bar.elapsed());
            bar.set_message(format!("{distinct} states, {rate}/s, depth {depth}"));
        }),
    };
    bar.finish_and_clear();
    let distinct = explored.progress.distinct;
    let took = bar.elapsed();
    let rate = per_second(distinct, took);
    eprintln!(
        "{distinct} states in {took:.1?}, {rate}/s; raft-core computed {} steps of single nodes",
        explored.steps
    );
    crate::print(&table(&explored));
    if let Some(found) = &explored.counterexample {
        let story = crate::lines("", &found.trace.events);
        crate::print(&format!("\n{story}{}\n", found.violation));
        if let Some(path) = &arguments.save {
            let mut schedule = found.schedule.clone();
            schedule.plant = arguments.planting.planted();
            crate::write(path, schedule.to_string())?;
            let path = path.display();
            crate::print(&format!("{path}: replay it with raft-sim replay {path}\n"));
        }
        if let Some(path) = &arguments.html {
            let page = Timeline {
                title: &found.violation.invariant.to_string(),
                subtitle: &format!("counterexample with {} steps", found.steps),
                nodes: bounds.nodes.into(),
                trace: &found.trace,
                violation: Some(&found.violation),
            };
            crate::write_page(path, page.html())?;
        }
        return Ok(Ending::Broken);
    }
    Ok(if explored.sometimes.elected == 0 {
        eprintln!("no leader is elected within these bounds: they prove nothing");
        Ending::NothingProved
    } else if !explored.is_closed && arguments.walks.is_none() {
        eprintln!("stopped at the limit of states: raise it with --situations");
        Ending::Undecided
    } else {
        Ending::Held
    })
}

/// Takes all walks in parallel and adds up their results. Keeps the first violation.
fn walk(bounds: &Bounds, seeds: &Range<u64>, arguments: &Arguments) -> Result<Explored, Failure> {
    let bar = progress(seeds.end - seeds.start, "walks, {per_sec}");
    let walk = |seed| wander(bounds, seed, arguments.steps);
    let walks = in_parallel(seeds.clone(), arguments.jobs, &bar, walk)?;
    let sum = walks.into_iter().reduce(Explored::and);
    Ok(sum.unwrap_or_else(|| unreachable!("a range of seeds has at least one")))
}

fn per_second(states: u64, took: Duration) -> u128 {
    u128::from(states) * 1_000 / took.as_millis().max(1)
}

/// Formats the result. The text is the same in every run.
fn table(explored: &Explored) -> String {
    let progress = &explored.progress;
    let sometimes = &explored.sometimes;
    let is_closed = explored.is_closed;
    let closed = if is_closed { "complete" } else { "incomplete" };
    let rows = [
        ("distinct states", progress.distinct),
        ("transitions", progress.generated),
        ("depth", progress.depth),
        ("  a leader was elected", sometimes.elected),
        ("  after another leader", sometimes.replaced),
        ("  an entry was committed", sometimes.committed),
        ("  entries were overwritten", sometimes.cut),
        ("  a crash lost writes", sometimes.lost),
        ("  a snapshot was installed", sometimes.installed),
    ];
    let rows = rows.map(|(name, count)| format!("{name:<32}{count:>13}\n"));
    format!("{closed}\n{}", rows.concat())
}
