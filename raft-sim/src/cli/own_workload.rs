//! The command line for the workload of a user's program.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Command, CommandFactory, FromArgMatches, Parser, Subcommand};

use super::text::number;
use super::{App, Ending, Failure, execute, files, merge, replay, run, scope, shrink, view};
use crate::simulation::{Runner, Simulation};
use crate::workload::Workload;

/// Test a state machine on simulated clusters.
///
/// Start with `run`. Each run is deterministic: its seed decides everything that happens, so a failing run can be
/// replayed, displayed and shrunk.
///
/// Exit codes: 0 success; 100 an invariant was violated; 4 the runs proved nothing, or never reached a required
/// situation; 2 invalid arguments; 1 another error.
#[derive(Debug, Parser)]
#[command(arg_required_else_help = true)]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Run(run::Arguments),
    Merge(merge::Arguments),
    Replay(replay::Arguments),
    View(view::Arguments),
    Shrink(ShrinkArguments),
}

/// Reduce a failing run to a minimal one, and print its story
#[derive(Debug, clap::Args)]
struct ShrinkArguments {
    /// Seed of a run that violates an invariant.
    #[arg(value_parser = number::<u64>(0..=u64::MAX))]
    seed: u64,
    #[command(flatten)]
    scope: scope::Arguments,
    /// Also draw the minimal run as an HTML page.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

impl<W: Workload + Send + Sync + 'static> Simulation<W> {
    /// Gives this simulation the subcommands `run`, `merge`, `replay`, `view` and `shrink` of `raft-sim`. Reads the
    /// arguments of the process, and returns its exit code. Arguments such as `--time` replace the settings made here.
    ///
    /// ```no_run
    /// # use raft_sim::{RegisterWorkload, Simulation};
    /// fn main() -> std::process::ExitCode {
    ///     Simulation::new(RegisterWorkload).main()
    /// }
    /// ```
    ///
    /// It needs the feature `cli`, and replaces the panic hook of the process.
    pub fn main(&self) -> ExitCode {
        main(self.erased())
    }
}

/// Has no type parameter, so that a program does not compile the commands again.
#[inline(never)]
fn main(runner: Runner) -> ExitCode {
    // The commands that a sweep suggests begin as this one was typed.
    let typed = std::env::args_os().next().unwrap_or_default();
    let app = App {
        name: typed.to_string_lossy().into_owned(),
        runner,
        is_builtin: false,
    };
    let arguments = Arguments::from_arg_matches(&command().get_matches());
    let verb = arguments.unwrap_or_else(|error| error.exit()).verb;
    execute(&app, &|| match &verb {
        Verb::Run(arguments) => run::run(&app, arguments),
        Verb::Merge(arguments) => merge::run(&app, arguments),
        Verb::Replay(arguments) => replay::run(&app, arguments),
        Verb::View(arguments) => view::run(&app, arguments),
        Verb::Shrink(arguments) => shrink_seed(&app, arguments),
    })
}

/// Returns the commands without the examples and the schedule files of `raft-sim`.
fn command() -> Command {
    let takes_seed = |command: Command| {
        command.mut_arg("source", |source| {
            source.value_name("SEED").help("Seed of the run")
        })
    };
    let takes_records = |command: Command| {
        command.mut_arg("files", |files| files.help("Files written by `run --json`"))
    };
    Arguments::command()
        .mut_subcommands(|command| command.long_about(None))
        .mut_subcommand("replay", takes_seed)
        .mut_subcommand("view", takes_seed)
        .mut_subcommand("merge", takes_records)
}

fn shrink_seed(app: &App, arguments: &ShrinkArguments) -> Result<Ending, Failure> {
    files::announce([arguments.html.as_ref()])?;
    let runner = arguments.scope.runner(app)?.enter();
    let Some(shrunk) = shrink::shrink_showing_attempts(&runner, arguments.seed) else {
        return Ok(Ending::NothingProved);
    };
    super::print(&runner.story(&shrunk));
    if let Some(path) = &arguments.html {
        super::write_page(path, runner.picture(&shrunk))?;
    }
    Ok(Ending::Broken)
}
