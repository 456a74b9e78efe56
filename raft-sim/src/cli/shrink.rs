//! `raft-sim shrink`: reduces a failing run to a minimal one, and writes it as a schedule or a test.

use std::path::{Path, PathBuf};

use crate::simulation::{Runner, Settings};
use crate::{Schedule, Shrunk, Violation};
use indicatif::ProgressBar;

use super::replay::{Source, read_schedule};
use super::{App, Ending, Failure, files, scope};

/// Reduce a failing run to a minimal one
///
/// Removes faults and requests from the plan, then single events from the run, while the same invariant is
/// still violated.
///
/// Example: raft-sim shrink 17 --schedule failure.schedule --emit-test failure.rs
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Arguments {
    /// Seed of a run that violates an invariant, or a schedule that does.
    #[arg(value_name = "SEED|FILE")]
    source: Source,
    #[command(flatten)]
    scope: scope::Arguments,
    /// Write a regression test that fails while the invariant is violated.
    #[arg(long, value_name = "FILE")]
    emit_test: Option<PathBuf>,
    /// Write the minimal run as a schedule, for `raft-sim replay` and `raft-sim view`.
    #[arg(long, value_name = "FILE")]
    schedule: Option<PathBuf>,
}

pub fn run(app: &App, arguments: &Arguments) -> Result<Ending, Failure> {
    files::announce([arguments.emit_test.as_ref(), arguments.schedule.as_ref()])?;
    match &arguments.source {
        Source::Seed(seed) => shrink_seed(app, arguments, *seed),
        Source::File(path) => shrink_file(arguments, path),
    }
}

/// Runs `work`, which reports the number of its attempts, and shows them on a terminal.
fn showing_attempts<T>(work: impl FnOnce(&dyn Fn(u64)) -> T) -> T {
    let bar = super::run::shown(ProgressBar::new_spinner(), "{spinner} {msg}");
    let result = work(&|tries| {
        bar.set_message(format!("attempt {tries}"));
        bar.tick();
    });
    bar.finish_and_clear();
    result
}

fn shrink_file(arguments: &Arguments, path: &Path) -> Result<Ending, Failure> {
    let schedule = read_schedule(path, &arguments.scope)?;
    let shrunk = showing_attempts(|progress| schedule.shrink_with(progress));
    let Some((violation, shrunk)) = shrunk else {
        super::print(&format!("{}: no invariant is violated\n", path.display()));
        return Ok(Ending::NothingProved);
    };
    super::print(&format!("# {violation}\n{shrunk}"));
    let before = schedule.lines.len();
    let after = shrunk.lines.len();
    eprintln!("reduced {before} steps to {after}");
    if let Some(path) = &arguments.emit_test {
        let planting = scope::planting_lines(shrunk.plant.as_deref());
        let body = planting + &body_of(&shrunk);
        super::write(path, test_of("the_schedule", &violation, &body))?;
    }
    if let Some(path) = &arguments.schedule {
        super::write(path, format!("# {violation}\n{shrunk}"))?;
    }
    Ok(Ending::Broken)
}

/// Shrinks the failure of a seed. Says so if there is none.
pub(super) fn shrink_showing_attempts(runner: &Runner, seed: u64) -> Option<Shrunk> {
    let shrunk = showing_attempts(|progress| runner.shrink(seed, &mut |tries| progress(tries)));
    if shrunk.is_none() {
        super::print(&format!("seed {seed}: no invariant is violated\n"));
    }
    shrunk
}

fn shrink_seed(app: &App, arguments: &Arguments, seed: u64) -> Result<Ending, Failure> {
    let simulation = arguments.scope.runner(app)?.enter();
    let Some(shrunk) = shrink_showing_attempts(&simulation, seed) else {
        return Ok(Ending::NothingProved);
    };
    let schedule = Schedule::of(&shrunk, arguments.scope.planting.planted());
    if shrunk.lines.is_empty() {
        super::print(&simulation.story(&shrunk));
    } else {
        super::print(&format!("# {}\n{schedule}", shrunk.violation));
    }
    let events = shrunk.events_before;
    let steps = shrunk.lines.len();
    let tries = shrunk.tries;
    let faults = shrunk.plan.faults.len();
    let requests = shrunk.plan.requests.len();
    eprintln!(
        "reduced {events} events to {steps} steps, {faults} faults and {requests} requests in {tries} attempts"
    );
    if let Some(path) = &arguments.emit_test {
        super::write(path, test(&simulation.settings, &shrunk, &schedule))?;
    }
    if let Some(path) = &arguments.schedule {
        if shrunk.lines.is_empty() {
            return Err(Failure::Usage(format!(
                "no schedule of single events violates {} again (a schedule cannot show missing progress \
                 or every fault of a disk); use --emit-test, or view the seed",
                shrunk.violation.invariant
            )));
        }
        super::write(path, format!("# {}\n{schedule}", shrunk.violation))?;
    }
    Ok(Ending::Broken)
}

/// Returns the source of a test that fails while the invariant is violated.
fn test(settings: &Settings, shrunk: &Shrunk, schedule: &Schedule) -> String {
    let mut body = scope::planting_lines(schedule.plant.as_deref());
    if shrunk.lines.is_empty() {
        let plan = &shrunk.plan;
        body += &format!(
            "    let simulation = raft_sim::Simulation::new(raft_sim::RegisterWorkload)\n        \
             .time(raft_core::Span({}))\n        \
             .profile(raft_sim::Profile::{:?})",
            settings.scope.time.0, plan.profile
        );
        if let Some(nodes) = settings.scope.nodes {
            body += &format!("\n        .nodes({nodes})");
        }
        if let Some((fewest, most)) = settings.groups {
            body += &format!("\n        .groups({fewest}..={most})");
        }
        if settings.shares_log {
            body += "\n        .shared_log()";
        }
        if settings.runs_procedures {
            body += "\n        .procedures()";
        }
        if !settings.has_nodes {
            body += "\n        .without_nodes()";
        }
        if let interval @ 1.. = settings.compare_interval.0 {
            body += &format!("\n        .comparing(raft_core::Span({interval}))");
        }
        body += &format!(
            ";\n    let mut plan = simulation.plan({});\n    \
             plan.keep(&{:?}, &{:?});\n    \
             plan.network = raft_sim::{:?};\n    \
             plan.time = raft_core::Span({});\n    \
             simulation.run_plan(&plan).assert_clean();\n",
            plan.seed, shrunk.faults, shrunk.requests, plan.network, plan.time.0
        );
    } else {
        body += &body_of(schedule);
    }
    let keeper = format!("seed_{}", shrunk.plan.seed);
    test_of(&keeper, &shrunk.violation, &body)
}

/// Returns a test with a name that says what keeps the invariant.
fn test_of(keeper: &str, violation: &Violation, body: &str) -> String {
    let code = violation.invariant.code().to_lowercase();
    format!("/// {violation}\n#[test]\nfn {keeper}_keeps_{code}() {{\n{body}}}\n")
}

/// Returns the lines of a test that plays a schedule. It is a raw string: schedules contain no quotes.
fn body_of(schedule: &Schedule) -> String {
    format!(
        "    let schedule = raft_sim::Schedule::parse(\n        r\"\n{}        \",\n    );\n    \
         schedule.expect(\"a schedule\").assert_clean();\n",
        super::lines("        ", schedule.to_string().lines())
    )
}
