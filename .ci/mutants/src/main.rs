//! Runs the mutants of `cargo mutants` in minutes instead of days, and reports those that the tests miss.

mod build;
mod list;
mod page;
mod part;
mod run;
mod tree;
mod weave;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};

use crate::list::Mutant;
use crate::part::Part;

/// Report which mutants of a package no test catches
///
/// The mutants are those of cargo-mutants. They are all compiled into one build, and an environment variable selects
/// one when a test starts. Only tests that reach a mutant run. Exits with 1 if a missed mutant has no reason on the
/// page.
///
/// Examples, in the workspace root:
///   mutants                       test all mutants
///   mutants --missed --write      test the mutants missed last time, and update the page
///   mutants --only src/quorum.rs  test one file
///   mutants --part 2/4            test the second of four equal parts
#[derive(Parser)]
#[command(verbatim_doc_comment)]
struct Args {
    /// Package to mutate.
    #[arg(long, default_value = "raft-core")]
    package: String,
    /// Packages whose tests to run.
    #[arg(
        long = "tests",
        value_name = "PACKAGE",
        value_delimiter = ',',
        default_value = "raft-core,raft-sim"
    )]
    tests: Vec<String>,
    /// Skip tests that take longer than this.
    #[arg(long, value_name = "SECONDS", default_value_t = 1.0)]
    within: f64,
    /// Test only mutants whose name contains this text, such as a file or function.
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Test only every N-th mutant, beginning with the K-th.
    #[arg(long, value_name = "K/N", conflicts_with = "write")]
    part: Option<Part>,
    /// Test only the mutants missed last time.
    #[arg(long)]
    missed: bool,
    /// Update the page of missed mutants.
    #[arg(long)]
    write: bool,
}

fn main() -> ExitCode {
    match mutate(&Args::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("{why}");
            ExitCode::from(2)
        }
    }
}

fn mutate(args: &Args) -> Result<bool, String> {
    let mutants = list::mutants(&args.package)?;
    let mutants: BTreeMap<u32, Mutant> = (1..).zip(mutants).collect();
    let into = std::env::current_dir()
        .map_err(|error| error.to_string())?
        .join("target/mutants");
    let built = build::build(&mutants, &args.package, &args.tests, &into)?;
    let memory = 8 << 30;
    let limit = rustix::process::Rlimit {
        current: Some(memory),
        maximum: Some(memory),
    };
    rustix::process::setrlimit(rustix::process::Resource::As, limit)
        .map_err(|error| error.to_string())?;

    let within = Duration::try_from_secs_f64(args.within)
        .map_err(|_| format!("expected seconds after --within, found {}", args.within))?;
    let tests = run::look(&built.programs, within, &into);
    let list = fs::read_to_string(into.join("missed")).unwrap_or_default();
    let before: BTreeSet<_> = list.lines().collect();
    let name = |id: &u32| &*mutants[id].name;
    let wanted = |id: &u32| {
        args.only
            .as_ref()
            .is_none_or(|only| name(id).contains(only))
            && args.part.is_none_or(|part| part.contains(*id))
            && (!args.missed || before.contains(name(id)))
    };
    let chosen: BTreeSet<_> = built.woven.iter().copied().filter(wanted).collect();
    let style = ProgressStyle::with_template("{wide_bar} {pos} of {len} mutants, {eta} left")
        .expect("a template");
    let bar = ProgressBar::new(chosen.len() as u64).with_style(style);
    let fates = run::run(&tests, &chosen, |id, fate| {
        if fate.is_missed() {
            bar.suspend(|| println!("{fate:?} {}", name(&id)));
        }
        bar.inc(1);
    });
    bar.finish_and_clear();

    // Mutants that were not tested this time keep their last result.
    let tried: BTreeSet<_> = chosen.iter().map(name).collect();
    let mut missed: BTreeSet<_> = before.difference(&tried).copied().collect();
    missed.extend(
        fates
            .iter()
            .filter(|(_, fate)| fate.is_missed())
            .map(|(id, _)| name(id)),
    );
    let all: Vec<_> = built.woven.iter().map(name).collect();
    missed.retain(|name| all.contains(name));
    let lines: Vec<_> = missed.iter().copied().collect();
    fs::write(into.join("missed"), lines.join("\n")).map_err(|error| error.to_string())?;

    let path = format!("{}/docs/mutants.md", args.package);
    let mut page = fs::read_to_string(&path).unwrap_or_default();
    if args.write {
        page = page::written(&page, &all, &missed);
        fs::write(&path, &page).map_err(|error| error.to_string())?;
    }
    // A part does not fail for the mutants of another one.
    missed.retain(|name| tried.contains(name));
    let new = page::without_reason(&page, &missed);
    new.iter()
        .for_each(|name| println!("no reason in {path}: {name}"));
    println!(
        "{} of {} tested mutants are caught; {} were not tested, and {} more do not compile",
        tried.len() - missed.len(),
        tried.len(),
        all.len() - chosen.len(),
        mutants.len() - all.len()
    );
    Ok(new.is_empty())
}
