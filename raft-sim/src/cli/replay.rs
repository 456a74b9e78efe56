//! `raft-sim replay`: prints the events of a run.

use std::path::{Path, PathBuf};

use crate::{Happening, Schedule, Trace, Violation};
use raft_core::NodeId;

use super::text::{List, list_of};
use super::{App, Ending, Failure, files, scope, text};

/// The run to replay: a seed or a schedule file.
#[derive(Clone, Debug)]
pub enum Source {
    Seed(u64),
    File(PathBuf),
}

impl From<&str> for Source {
    fn from(typed: &str) -> Self {
        text::whole(typed).map_or_else(|| Self::File(typed.into()), Self::Seed)
    }
}

/// A replayed run.
pub(super) struct Seen {
    pub(super) title: String,
    pub(super) subtitle: String,
    pub(super) nodes: u64,
    pub(super) trace: Trace,
    pub(super) violation: Option<Violation>,
}

impl Seen {
    /// Prints the violation, if there is one, and returns the result.
    pub(super) fn ending(&self) -> Ending {
        let Some(violation) = &self.violation else {
            return Ending::Held;
        };
        super::print(&format!("{violation}\n"));
        Ending::Broken
    }
}

impl Source {
    pub(super) fn see(&self, app: &App, scope: &scope::Arguments) -> Result<Seen, Failure> {
        match self {
            Self::Seed(seed) => {
                let simulation = scope.runner(app)?.enter();
                let (report, trace) = simulation.trace(*seed);
                let text = report.to_string();
                Ok(Seen {
                    title: format!("seed {seed}, profile {}", report.profile),
                    subtitle: text.lines().next().unwrap_or_default().to_string(),
                    nodes: simulation.plan(*seed).servers(),
                    trace,
                    violation: report.violation,
                })
            }
            Self::File(path) if !app.is_builtin => Err(Failure::Usage(format!(
                "expected a seed, found {}",
                path.display()
            ))),
            Self::File(path) => {
                let schedule = read_schedule(path, scope)?;
                let played = schedule.play(true);
                Ok(Seen {
                    title: path.display().to_string(),
                    subtitle: format!("{} steps", schedule.lines.len()),
                    nodes: schedule.plan.servers(),
                    trace: played.trace,
                    violation: played.violation,
                })
            }
        }
    }
}

pub(super) fn read_schedule(path: &Path, scope: &scope::Arguments) -> Result<Schedule, Failure> {
    let name = path.display();
    if *scope != scope::Arguments::default() {
        return Err(Failure::Usage(format!(
            "expected a seed for flags such as --nodes, --time or --profile, found {name}: a \
             schedule has its own settings"
        )));
    }
    let told = |error| format!("expected a seed or a schedule file, found {name}: {error}");
    let text = text::read(path).map_err(told).map_err(Failure::Usage)?;
    let schedule = Schedule::parse(&text).map_err(|error| Failure::invalid(path, &error))?;
    scope::plant(schedule.plant.as_deref())?;
    Ok(schedule)
}

/// Print the events of a run
///
/// Examples:
///   raft-sim replay 17 --last 50
///   raft-sim replay 17 --node 2 --kind role --kind down --kind up
///   raft-sim replay failure.schedule
///   raft-sim replay 17 --record recordings && raft-sim incident recordings/*
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Arguments {
    /// A seed, or a schedule file written by `raft-sim shrink`.
    #[arg(value_name = "SEED|FILE")]
    source: Source,
    #[command(flatten)]
    scope: scope::Arguments,
    /// Only events of these nodes, such as 1,2, and messages from or to them; may be repeated.
    #[arg(long, value_parser = list_of(text::node))]
    node: Vec<List<u64>>,
    /// Only events of these kinds: role, commit, durable, log, message, down, up, cut, heal, disk,
    /// clock, pause, ask, answer, alert, note; may be repeated.
    #[arg(long, value_parser = list_of(kind))]
    kind: Vec<List<&'static str>>,
    /// Only events at or after this simulated millisecond.
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = text::millis)]
    from: u64,
    /// Only events up to and including this simulated millisecond.
    #[arg(long, value_name = "MS", value_parser = text::millis)]
    to: Option<u64>,
    /// Only the last N matching events.
    #[arg(long, value_name = "N", value_parser = text::number::<usize>(0..=usize::MAX))]
    last: Option<usize>,
    /// Folder to write recordings of the processes of a seed to, such as servers save for `raft-sim incident`.
    #[arg(long, value_name = "FOLDER", value_parser = files::folder())]
    record: Option<PathBuf>,
}

/// The memory for the recording of a process, as in servers.
const RECORDING_BYTES: usize = 32 << 20;

/// The number of events that are formatted at once.
const LINES_PER_WRITE: usize = 1_000;

/// The values of [`Happening::kind`].
const KINDS: [&str; 16] = [
    "role", "commit", "durable", "log", "message", "down", "up", "cut", "heal", "disk", "clock",
    "pause", "ask", "answer", "alert", "note",
];

fn kind(text: &str) -> Result<&'static str, String> {
    let kind = KINDS.into_iter().find(|kind| *kind == text);
    kind.ok_or_else(|| format!("expected one of {}; found '{text}'", KINDS.join(", ")))
}

impl Arguments {
    fn wants(&self, what: &Happening) -> bool {
        let is_listed = |node: NodeId| self.node.iter().any(|list| list.contains(&node.0));
        let is_sender = matches!(what, Happening::Message { from, .. } if is_listed(*from));
        let node = self.node.is_empty() || what.node().is_some_and(is_listed) || is_sender;
        let is_of_kind = self.kind.iter().any(|list| list.contains(&what.kind()));
        node && (self.kind.is_empty() || is_of_kind)
    }
}

/// Writes a recording of each process, numbered in the order in which the processes ended.
fn record(app: &App, arguments: &Arguments, folder: &Path) -> Result<(), Failure> {
    let Source::Seed(seed) = arguments.source else {
        let text = "only runs of a seed can be recorded, not schedules";
        return Err(Failure::Usage(text.to_string()));
    };
    let simulation = arguments.scope.runner(app)?.enter();
    let (_, recordings) = simulation.recordings(seed, RECORDING_BYTES);
    std::fs::create_dir_all(folder).map_err(|error| Failure::writing(folder, &error))?;
    for (number, (node, file)) in recordings.iter().enumerate() {
        let path = folder.join(format!("{number:02}-node-{node}.rec"));
        super::write(&path, file)?;
    }
    Ok(())
}

pub fn run(app: &App, arguments: &Arguments) -> Result<Ending, Failure> {
    if let Some(folder) = &arguments.record {
        record(app, arguments, folder)?;
    }
    let seen = arguments.source.see(app, &arguments.scope)?;
    let to = arguments.to.unwrap_or(u64::MAX);
    let events = seen.trace.events.iter().filter(|event| {
        let millis = event.at.0 / 1_000_000;
        millis >= arguments.from && millis <= to && arguments.wants(&event.what)
    });
    let events: Vec<_> = events.collect();
    let last = arguments.last.unwrap_or(usize::MAX);
    let skip = events.len().saturating_sub(last);
    for some in events[skip..].chunks(LINES_PER_WRITE) {
        super::print(&super::lines("", some));
    }
    super::print(&format!("{}: {}\n", seen.title, seen.subtitle));
    Ok(seen.ending())
}
