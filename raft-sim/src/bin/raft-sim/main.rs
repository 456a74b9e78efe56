//! `raft-sim`: runs, replays, shrinks and displays simulated Raft clusters.

mod check;
mod degradation;
mod explore;
mod formation;
mod graphs;
mod incident;
mod memory;
mod pages;
mod play;
mod scenario;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use raft_sim::cli::{
    self, App, Ending, Failure, USAGE, files, lines, merge, print, read, replay, run, scope,
    shrink, text, view, write, write_page,
};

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

fn main() -> ExitCode {
    let verb = Arguments::parse().verb;
    if verb.reads_files() {
        memory::guard(USAGE);
    }
    let app = App::builtin();
    let work = || match &verb {
        Verb::Run(arguments) => run::run(&app, arguments),
        Verb::Merge(arguments) => merge::run(&app, arguments),
        Verb::Replay(arguments) => replay::run(&app, arguments),
        Verb::View(arguments) => view::run(&app, arguments),
        Verb::Shrink(arguments) => shrink::run(&app, arguments),
        Verb::Check(arguments) => check::run(arguments),
        Verb::Scenario(arguments) => scenario::run(arguments),
        Verb::Incident(arguments) => incident::run(arguments),
        Verb::Graphs(arguments) => graphs::run(arguments),
        Verb::Degradation(arguments) => degradation::run(arguments),
        Verb::Formation(arguments) => formation::run(arguments),
        Verb::Explore(arguments) => explore::run(arguments),
        Verb::Play(arguments) => play::run(arguments),
        Verb::Completions(arguments) => Ok(pages::completions(arguments)),
        Verb::Man(arguments) => pages::man(arguments),
    };
    cli::execute(&app, &work)
}
