//! Runs the mutants of `cargo mutants` in hours instead of days, and reports those that the tests miss.

mod build;
mod list;
mod page;
mod part;
mod results;
mod run;
mod sample;
mod tree;
mod weave;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::time::Duration;

use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};

use crate::list::Mutant;
use crate::part::Part;
use crate::results::{Origin, Outcome, Results};
use crate::run::Test;
use crate::tree::told;

/// Report which mutants of a package no test catches
///
/// The mutants are those of cargo-mutants. They are all compiled into one build, and an environment variable selects
/// one when a test starts. Only tests that reach a mutant run. Exits with 1 if a missed mutant has no reason on the
/// page. Results are stored in target/mutants/results as they arrive.
///
/// Examples, in the workspace root:
///   mutants                                 test all mutants
///   mutants --sample 2000 --seed 1 --write  test a random sample, and update the page
///   mutants --resume --write                go on after an interruption
///   mutants --missed --write                test the mutants missed last time, and update the page
///   mutants --only src/quorum.rs            test one file
///   mutants --part 2/4                      test the second of four parts
///
/// Repeat --sample and --seed in each command that is about the sample.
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
    /// Limit the run and the page to a random sample of this many mutants.
    #[arg(long, value_name = "N")]
    sample: Option<usize>,
    /// Seed of the sample. With the same seed, a larger sample contains a smaller one, and tests it first.
    #[arg(long, default_value_t = 0, requires = "sample")]
    seed: u64,
    /// Test only mutants whose name contains this text, such as a file or function.
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Test only the K-th of N parts of about the same size.
    #[arg(long, value_name = "K/N")]
    part: Option<Part>,
    /// Test only the mutants missed last time.
    #[arg(long)]
    missed: bool,
    /// Test only the mutants that were never tested, or that an interrupted run has left.
    #[arg(long)]
    resume: bool,
    /// Update the page with the stored results, also those of earlier runs.
    #[arg(long)]
    write: bool,
}

impl Args {
    fn selects(&self, mutant: &Mutant) -> bool {
        let is_named = |only: &String| mutant.name.contains(only);
        let hash = sample::hash(self.seed, mutant.key.as_bytes());
        self.only.as_ref().is_none_or(is_named) && self.part.is_none_or(|part| part.contains(hash))
    }

    /// Returns the options that decide on a result.
    fn options(&self) -> String {
        let sample = self
            .sample
            .map(|size| format!("--sample {size} --seed {} ", self.seed));
        let missed = if self.missed { "--missed " } else { "" };
        format!(
            "{}{missed}--tests {} --within {}",
            sample.unwrap_or_default(),
            self.tests.join(","),
            self.within
        )
    }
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
    let within = Duration::try_from_secs_f64(args.within)
        .map_err(|_| format!("expected seconds after --within, found {}", args.within))?;
    let page = format!("{}/docs/mutants.md", args.package);
    let origin = Origin {
        commit: commit(&page)?,
        options: args.options(),
    };
    let listed = list::mutants(&args.package)?;
    let into = std::env::current_dir()
        .map_err(|error| error.to_string())?
        .join("target/mutants");
    let goes_on = args.missed || args.resume;
    let built = build::build(&listed, &args.package, &args.tests, &into, goes_on)?;
    let is_woven = |mutant: &&Mutant| built.woven.contains(&mutant.id);
    let woven: Vec<_> = listed.iter().filter(is_woven).collect();
    let size = args.sample.unwrap_or(woven.len());
    let sampled = sample::draw(woven.clone(), size, args.seed, |mutant| &mutant.key);

    let mut results = Results::open(&into.join("results"))?;
    let mut selected = sampled.clone();
    selected.retain(|mutant| args.selects(mutant));
    selected.retain(|mutant| !args.missed || results.is_missed(&mutant.key));
    if selected.is_empty() && !args.missed {
        return Err("the options select no mutant that compiles".to_owned());
    }
    let mut due = selected.clone();
    due.retain(|mutant| !args.resume || results.is_due(&mutant.key));
    if !due.is_empty() {
        results.plan(due.iter().map(|mutant| mutant.key.clone()).collect())?;
        let tests = run::look(&built.programs, within, &into)?;
        test(&tests, &due, &origin, &mut results)?;
    }
    if args.write {
        write(Path::new(&page), &woven, &sampled, args.seed, &results)?;
    }

    // A part does not fail for the mutants of another one.
    let missed = selected
        .iter()
        .filter(|mutant| results.is_missed(&mutant.key));
    let missed: Vec<_> = missed.map(|mutant| &*mutant.name).collect();
    let unexplained = page::without_reason(&fs::read_to_string(&page).unwrap_or_default(), &missed);
    for name in &unexplained {
        println!("no reason in {page}: {name}");
    }
    println!(
        "{} of {} selected mutants are caught, and {} were tested in this run; {} were not selected, and {} more do not compile",
        selected.len() - missed.len(),
        selected.len(),
        due.len(),
        woven.len() - selected.len(),
        listed.len() - woven.len()
    );
    Ok(unexplained.is_empty())
}

/// Returns the commit of the workspace, and whether files other than the page differ from it.
fn commit(page: &str) -> Result<String, String> {
    let git = |args: &[&str]| match Command::new("git").args(args).output() {
        Ok(output) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
        }
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        Err(error) => Err(format!("git did not start: {error}")),
    };
    let mut commit = git(&["rev-parse", "--short=8", "HEAD"])?;
    if !git(&["status", "--porcelain", "--", ".", &format!(":!{page}")])?.is_empty() {
        commit.push_str(" with changes");
    }
    Ok(commit)
}

/// Tests the mutants, and stores each result at once.
fn test(
    tests: &[Test],
    mutants: &[&Mutant],
    origin: &Origin,
    results: &mut Results,
) -> Result<(), String> {
    let style = ProgressStyle::with_template("{wide_bar} {pos} of {len} mutants, {eta} left")
        .expect("a template");
    let bar = ProgressBar::new(mutants.len() as u64).with_style(style);
    let results = Mutex::new(results);
    let tested = run::run(tests, mutants, |mutant, fate| {
        if fate.is_missed() {
            bar.suspend(|| println!("{fate:?} {}", mutant.name));
        }
        bar.inc(1);
        let origin = origin.clone();
        let mut results = results.lock().expect("no thread panics");
        results.add(mutant.key.clone(), Outcome { fate, origin })
    });
    bar.finish_and_clear();
    tested
}

fn write(
    path: &Path,
    woven: &[&Mutant],
    sampled: &[&Mutant],
    seed: u64,
    results: &Results,
) -> Result<(), String> {
    let sampled: BTreeSet<_> = sampled.iter().map(|mutant| mutant.id).collect();
    let mut entries = Vec::new();
    for mutant in woven {
        let is_sampled = sampled.contains(&mutant.id);
        entries.push(page::Entry {
            name: &mutant.name,
            is_sampled,
            // Mutants that were chosen in another way would bias the sample.
            outcome: results.outcome(&mutant.key).filter(|_| is_sampled),
        });
    }
    let before = fs::read_to_string(path).unwrap_or_default();
    let written = page::written(&before, &entries, seed);
    for reason in written.dropped {
        println!("dropped the reason of a mutant that is caught or gone: {reason}");
    }
    fs::write(path, written.page).map_err(told(path))
}
