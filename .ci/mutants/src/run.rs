//! Runs the tests with one mutant at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use wait_timeout::ChildExt as _;

/// A test, with its duration and the mutants it reaches, measured without a mutant.
pub struct Test {
    program: PathBuf,
    folder: PathBuf,
    pub name: String,
    pub time: Duration,
    reaches: BTreeSet<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
            .env("RUST_BACKTRACE", "0")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("a program that just ran");
        if let Some(status) = child.wait_timeout(limit).expect("a child of ours") {
            return Some(status.success());
        }
        let _ = child.kill();
        let _ = child.wait();
        None
    }
}

/// Returns all tests that pass within a time without a mutant, with the mutants that each reaches.
#[expect(
    clippy::disallowed_methods,
    reason = "tests run in the order of their duration"
)]
pub fn look(programs: &[(PathBuf, PathBuf)], within: Duration, scratch: &Path) -> Vec<Test> {
    let mut names = Vec::new();
    for (program, folder) in programs {
        let listed = Command::new(program)
            .args(["--list", "--format", "terse"])
            .current_dir(folder)
            .output();
        let listed = listed.expect("a program that was just built").stdout;
        for line in String::from_utf8_lossy(&listed).lines() {
            if let Some(name) = line.strip_suffix(": test") {
                names.push((program, folder, name.to_owned()));
            }
        }
    }
    let tests = Mutex::new(Vec::new());
    each(&names, |place, (program, folder, name)| {
        let reached = scratch.join(format!("reached-{place}"));
        let _ = fs::remove_file(&reached);
        let mut test = Test {
            program: PathBuf::clone(program),
            folder: PathBuf::clone(folder),
            name: name.clone(),
            time: Duration::ZERO,
            reaches: BTreeSet::new(),
        };
        let started = Instant::now();
        match test.passes("0", within) {
            Some(true) => test.time = started.elapsed(),
            Some(false) => return eprintln!("skipped, fails without a mutant: {name}"),
            None => return,
        }
        test.passes(&reached.to_string_lossy(), Duration::from_secs(600));
        let ids = fs::read(&reached).unwrap_or_default();
        let _ = fs::remove_file(&reached);
        test.reaches = ids
            .chunks_exact(4)
            .map(|id| u32::from_le_bytes([id[0], id[1], id[2], id[3]]))
            .collect();
        tests.lock().expect("no thread panics").push(test);
    });
    let mut tests = tests.into_inner().expect("no thread panics");
    tests.sort_by_key(|test| test.time);
    tests
}

/// Tests every mutant; calls `tell` with each result as soon as it is known.
pub fn run(
    tests: &[Test],
    mutants: &BTreeSet<u32>,
    tell: impl Fn(u32, Fate) + Sync,
) -> BTreeMap<u32, Fate> {
    let fates = Mutex::new(BTreeMap::new());
    // The test that caught the last mutant probably catches its neighbors.
    let latest = AtomicUsize::new(0);
    let mutants: Vec<_> = mutants.iter().copied().collect();
    each(&mutants, |_, &mutant| {
        let mut order: Vec<_> = (0..tests.len())
            .filter(|&test| tests[test].reaches.contains(&mutant))
            .collect();
        let first = latest.load(Ordering::Relaxed);
        order.sort_by_key(|&test| test != first);
        let mut fate = if order.is_empty() {
            Fate::Unreached
        } else {
            Fate::Missed
        };
        for test in order {
            let limit = tests[test].time * 10 + Duration::from_secs(2);
            match tests[test].passes(&mutant.to_string(), limit) {
                Some(true) => continue,
                Some(false) => fate = Fate::Caught,
                None => fate = Fate::Hung,
            }
            latest.store(test, Ordering::Relaxed);
            break;
        }
        fates.lock().expect("no thread panics").insert(mutant, fate);
        tell(mutant, fate);
    });
    fates.into_inner().expect("no thread panics")
}

/// Calls `work` for each item, on all cores.
fn each<T: Sync>(all: &[T], work: impl Fn(usize, &T) + Sync) {
    let next = AtomicUsize::new(0);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                while let place = next.fetch_add(1, Ordering::Relaxed)
                    && let Some(one) = all.get(place)
                {
                    work(place, one);
                }
            });
        }
    });
}
