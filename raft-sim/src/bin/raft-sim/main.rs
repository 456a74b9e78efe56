//! `raft-sim`: runs, replays, shrinks and displays simulated Raft clusters.

mod check;
mod degradation;
mod explore;
mod files;
mod formation;
mod graphs;
mod incident;
mod memory;
mod merge;
mod pages;
mod play;
mod replay;
mod run;
mod scenario;
mod scope;
mod shrink;
mod text;
mod view;

use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use self::files::{print, write};

/// The exit code for an argument or an input that cannot be used.
const USAGE: u8 = 2;

/// A fast general-purpose allocator: every simulated event makes a few small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Test Raft on simulated clusters: inject faults, check invariants, and replay failing runs.
///
/// Start with `raft-sim run --seeds 0..200`. Each run is deterministic: its seed decides everything that
/// happens, so a failing run can be replayed, displayed and shrunk.
///
/// A FILE may be a pipe, or - for standard input or output. If a file goes to standard output,
/// messages go to standard error.
///
/// Exit codes: 0 success; 100 an invariant was violated, or a history is not linearizable; 3 undecided within
/// the limits; 4 nothing ran, or the runs proved nothing; 2 invalid arguments, or a file that is invalid or too
/// large for the memory; 1 an internal or I/O error.
#[derive(Debug, Parser)]
#[command(name = "raft-sim", version, arg_required_else_help = true)]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
enum Verb {
    Run(run::Arguments),
    Merge(merge::Arguments),
    Replay(replay::Arguments),
    View(view::Arguments),
    Shrink(shrink::Arguments),
    Check(check::Arguments),
    Scenario(scenario::Arguments),
    Incident(incident::Arguments),
    Graphs(graphs::Arguments),
    Degradation(degradation::Arguments),
    Formation(formation::Arguments),
    Explore(explore::Arguments),
    Play(play::Arguments),
    Completions(pages::Completions),
    Man(pages::Man),
}

impl Verb {
    const fn reads_files(&self) -> bool {
        match self {
            Self::Merge(_)
            | Self::Replay(_)
            | Self::View(_)
            | Self::Shrink(_)
            | Self::Check(_)
            | Self::Scenario(_)
            | Self::Incident(_)
            | Self::Play(_) => true,
            Self::Run(_)
            | Self::Graphs(_)
            | Self::Degradation(_)
            | Self::Formation(_)
            | Self::Explore(_)
            | Self::Completions(_)
            | Self::Man(_) => false,
        }
    }
}

/// Result of a subcommand that ran to its end, with its exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Held = 0,
    Broken = 100,
    Undecided = 3,
    NothingProved = 4,
}

impl Ending {
    const fn of(has_held: bool) -> Self {
        if has_held { Self::Held } else { Self::Broken }
    }
}

/// Reason why a subcommand failed.
#[derive(Debug)]
enum Failure {
    /// An invalid argument or input file.
    Usage(String),
    /// An internal error, or an I/O error while writing.
    Own(String),
}

impl Failure {
    fn usage(error: impl Display) -> Self {
        Self::Usage(error.to_string())
    }

    fn own(error: impl Display) -> Self {
        Self::Own(error.to_string())
    }

    fn invalid(path: &Path, error: &dyn Display) -> Self {
        Self::Usage(format!("{}: {error}", path.display()))
    }

    fn reading(path: &Path, error: &dyn Display) -> Self {
        Self::Usage(format!("cannot read {}: {error}", path.display()))
    }

    fn writing(path: &Path, error: &std::io::Error) -> Self {
        Self::Own(format!("cannot write {}: {error}", path.display()))
    }
}

fn read(path: &Path) -> Result<String, Failure> {
    text::read(path).map_err(|error| Failure::reading(path, &error))
}

/// Writes an HTML page, and says so.
fn write_page(path: &Path, page: String) -> Result<(), Failure> {
    write(path, page)?;
    print(&format!("{}: open it in a browser\n", path.display()));
    Ok(())
}

/// Formats each item as a line that begins with `prefix`.
fn lines(prefix: &str, items: impl IntoIterator<Item = impl Display>) -> String {
    let line = |item| format!("{prefix}{item}\n");
    items.into_iter().map(line).collect()
}

fn main() -> ExitCode {
    let verb = Arguments::parse().verb;
    if verb.reads_files() {
        memory::guard(USAGE);
    }
    // Print no panic messages: panics inside a run are caught and reported as violations.
    std::panic::set_hook(Box::new(|_| {}));
    let work = || match verb {
        Verb::Run(arguments) => run::run(&arguments),
        Verb::Merge(arguments) => merge::run(&arguments),
        Verb::Replay(arguments) => replay::run(&arguments),
        Verb::View(arguments) => view::run(&arguments),
        Verb::Shrink(arguments) => shrink::run(&arguments),
        Verb::Check(arguments) => check::run(&arguments),
        Verb::Scenario(arguments) => scenario::run(&arguments),
        Verb::Incident(arguments) => incident::run(&arguments),
        Verb::Graphs(arguments) => graphs::run(&arguments),
        Verb::Degradation(arguments) => degradation::run(&arguments),
        Verb::Formation(arguments) => formation::run(&arguments),
        Verb::Explore(arguments) => explore::run(&arguments),
        Verb::Play(arguments) => play::run(&arguments),
        Verb::Completions(arguments) => Ok(pages::completions(&arguments)),
        Verb::Man(arguments) => pages::man(&arguments),
    };
    let work = || {
        let ending = work()?;
        // The other exit codes tell more than that of lost output.
        if ending == Ending::Held {
            files::check_printed()?;
        }
        Ok(ending)
    };
    let (code, text) = match std::panic::catch_unwind(work) {
        Ok(Ok(ending)) => return ExitCode::from(ending as u8),
        Ok(Err(Failure::Usage(text))) => (USAGE, text),
        Ok(Err(Failure::Own(text))) => (1, text),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            let text = text.unwrap_or("no message");
            (1, format!("internal error (please report it): {text}"))
        }
    };
    eprintln!("raft-sim: {text}");
    ExitCode::from(code)
}
