//! Runs the tests with one mutant at a time.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde::{Deserialize, Serialize};
use wait_timeout::ChildExt as _;

use crate::list::Mutant;
use crate::tree::told;

/// A mutant may allocate without end.
const MEMORY_BYTES_MAX: u64 = 8 << 30;

/// A test, with its duration and the mutants it reaches, measured without a mutant.
#[derive(Serialize, Deserialize)]
pub struct Test {
    program: PathBuf,
    folder: PathBuf,
    name: String,
    time: Duration,
    reaches: BTreeSet<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    /// A test failed.
    Caught,
    /// A test timed out.
    Hung,
    /// All tests passed.
    Missed,
    /// No test reaches the mutant.
    Unreached,
}

impl Fate {
    pub const fn is_missed(self) -> bool {
        matches!(self, Self::Missed | Self::Unreached)
    }
}

impl Test {
    /// Returns whether the test passes, or `None` if it times out.
    fn passes(&self, mutant: &str, limit: Duration) -> Option<bool> {
        let mut child = Command::new(&self.program)
            .args(["--exact", &self.name, "--test-threads=1"])
            .current_dir(&self.folder)
            .env("CARGO_MANIFEST_DIR", &self.folder)
            .env("MUTANT", mutant)
            .env("RAFT_TESTS_FULL", "1")
            .env("RUST_BACKTRACE", "0")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("a program that just ran");
        // The programs that a test starts inherit these limits. Nothing else ends them if a mutant makes them loop.
        let seconds = (limit.as_secs() + 1) * cores() as u64;
        for (resource, most) in [(Resource::As, MEMORY_BYTES_MAX), (Resource::Cpu, seconds)] {
            let limit = Rlimit {
                current: Some(most),
                maximum: Some(most),
            };
            // It fails if the limit is lower already.
            let _ = prlimit(Some(Pid::from_child(&child)), resource, limit);
        }
        if let Some(status) = child.wait_timeout(limit).expect("a child of ours") {
            return Some(status.success());
        }
        let _ = child.kill();
        let _ = child.wait();
        None
    }
}

/// The tests of one build of a program. They are stored, because measuring them takes minutes.
#[derive(Serialize, Deserialize)]
struct Measured {
    built: SystemTime,
    within: Duration,
    tests: Vec<Test>,
}

/// Returns all tests that pass within a time without a mutant, the fastest first, with the mutants that each reaches.
pub fn look(
    programs: &[(PathBuf, PathBuf)],
    within: Duration,
    scratch: &Path,
) -> Result<Vec<Test>, String> {
    let mut tests = Vec::new();
    for (program, folder) in programs {
        let built = fs::metadata(program).and_then(|file| file.modified());
        let built = built.map_err(told(program))?;
        let path = program.with_extension("tests.json");
        let stored = serde_json::from_slice::<Measured>(&fs::read(&path).unwrap_or_default());
        let measured = match stored {
            Ok(stored) if stored.built == built && stored.within == within => stored,
            Ok(_) | Err(_) => {
                let measured = Measured {
                    built,
                    within,
                    tests: measure(program, folder, within, scratch)?,
                };
                let json = serde_json::to_string(&measured).map_err(|error| error.to_string())?;
                fs::write(&path, json).map_err(told(&path))?;
                measured
            }
        };
        tests.extend(measured.tests);
    }
    tests.sort_by_key(|test| test.time);
    Ok(tests)
}

#[expect(
    clippy::disallowed_methods,
    reason = "tests run in the order of their duration"
)]
fn measure(
    program: &Path,
    folder: &Path,
    within: Duration,
    scratch: &Path,
) -> Result<Vec<Test>, String> {
    let listed = Command::new(program)
        .args(["--list", "--format", "terse"])
        .current_dir(folder)
        .output()
        .map_err(told(program))?;
    let listed = String::from_utf8_lossy(&listed.stdout);
    let names = listed
        .lines()
        .filter_map(|line| line.strip_suffix(": test"));
    let names: Vec<_> = names.collect();
    let tests = Mutex::new(Vec::new());
    each(&names, |place, name| {
        let reached = scratch.join(format!("reached-{place}"));
        let _ = fs::remove_file(&reached);
        let mut test = Test {
            program: program.to_owned(),
            folder: folder.to_owned(),
            name: (*name).to_owned(),
            time: Duration::ZERO,
            reaches: BTreeSet::new(),
        };
        let started = Instant::now();
        match test.passes("0", within) {
            Some(true) => test.time = started.elapsed(),
            Some(false) => {
                eprintln!("skipped, fails without a mutant: {name}");
                return Ok(());
            }
            None => return Ok(()),
        }
        test.passes(&reached.to_string_lossy(), Duration::from_secs(600));
        let ids = fs::read(&reached).unwrap_or_default();
        let _ = fs::remove_file(&reached);
        test.reaches = ids
            .as_chunks::<4>()
            .0
            .iter()
            .map(|id| u32::from_le_bytes(*id))
            .collect();
        tests.lock().expect("no thread panics").push(test);
        Ok(())
    })?;
    let tests = tests.into_inner().expect("no thread panics");
    eprintln!(
        "{} of {} tests are used: {}",
        tests.len(),
        names.len(),
        program.display()
    );
    Ok(tests)
}

/// Tests every mutant; calls `tell` with each result as soon as it is known.
pub fn run(
    tests: &[Test],
    mutants: &[&Mutant],
    tell: impl Fn(&Mutant, Fate) -> Result<(), String> + Sync,
) -> Result<(), String> {
    // A test that has caught a mutant probably catches others in the same file.
    let catchers = Mutex::new(BTreeSet::new());
    each(mutants, |_, &mutant| {
        let mut order: Vec<_> = (0..tests.len())
            .filter(|&test| tests[test].reaches.contains(&mutant.id))
            .collect();
        let known = catchers.lock().expect("no thread panics");
        order.sort_by_key(|&test| !known.contains(&(&mutant.file, test)));
        drop(known);
        let mut fate = if order.is_empty() {
            Fate::Unreached
        } else {
            Fate::Missed
        };
        for test in order {
            let limit = tests[test].time * 10 + Duration::from_secs(2);
            match tests[test].passes(&mutant.id.to_string(), limit) {
                Some(true) => continue,
                Some(false) => fate = Fate::Caught,
                None => fate = Fate::Hung,
            }
            let mut known = catchers.lock().expect("no thread panics");
            known.insert((&mutant.file, test));
            break;
        }
        tell(mutant, fate)
    })
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Calls `work` for each item, on all cores. Each core stops at its first failure.
fn each<T: Sync>(
    all: &[T],
    work: impl Fn(usize, &T) -> Result<(), String> + Sync,
) -> Result<(), String> {
    let next = AtomicUsize::new(0);
    let take_turns = || {
        while let place = next.fetch_add(1, Ordering::Relaxed)
            && let Some(one) = all.get(place)
        {
            work(place, one)?;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..cores()).map(|_| scope.spawn(take_turns)).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no thread panics"))
    })
}
