//! Compares instructions and allocations per commit with the committed table in `counts.txt`.
//!
//! Counts, unlike times, do not depend on the load of the machine, so they can fail a build: `cargo bench -p raft-core
//! --bench counts` exits with 1 if a count grew by more than a tenth. `UPDATE_EXPECT=1` updates the table. This needs
//! valgrind. A count is the difference of two runs of this program under callgrind, which excludes the startup.
//!
//! It also fails if the work of a failover grows faster than the number of pending requests, or if idle groups on a
//! host send messages or make requests more expensive.

mod callgrind;
#[path = "cluster/case.rs"]
mod case;
mod cluster;
#[path = "cluster/failover.rs"]
mod failover;
#[path = "../tests/allocations/hosts.rs"]
mod hosts;
#[path = "cluster/idle_groups.rs"]
mod idle_groups;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::num::NonZero;
use std::process::ExitCode;
use std::thread::{self, ScopedJoinHandle};

use crate::callgrind::{instructions, profile};
use crate::case::Case;
use crate::cluster::Cluster;

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/counts.txt");
const HEADER: &str = "nodes  bytes  outstanding  instructions/commit  allocations/commit\n";
/// Rounds before counting begins, so that buffers have reached their final size.
const WARM_UP: u64 = 64;

/// Counts of a whole run, or thousandths per commit.
struct Counts {
    instructions: u64,
    allocations: u64,
}

fn run(case: Case, rounds: u64) {
    let mut cluster = Cluster::new(case.nodes, case.bytes);
    for _ in 0..WARM_UP + rounds {
        cluster.round(case.outstanding);
    }
}

fn count(case: Case) -> Result<Counts, String> {
    let rounds = case.rounds(4_096);
    let commits = rounds * case.outstanding;
    let (few, many) = (whole_run(case, 0)?, whole_run(case, rounds)?);
    Ok(Counts {
        instructions: (many.instructions - few.instructions) * 1_000 / commits,
        allocations: (many.allocations - few.allocations) * 1_000 / commits,
    })
}

/// Counts several cases in parallel.
fn count_all(cases: &[Case]) -> Vec<Result<Counts, String>> {
    thread::scope(|scope| {
        let counting = cases.iter().map(|case| scope.spawn(|| count(*case)));
        let counting: Vec<_> = counting.collect();
        let counted = counting.into_iter().map(ScopedJoinHandle::join);
        counted
            .map(|counts| counts.unwrap_or_else(|_| Err("a count panicked".into())))
            .collect()
    })
}

/// Counts a whole run of a case, startup included.
fn whole_run(case: Case, rounds: u64) -> Result<Counts, String> {
    let numbers = [case.nodes, case.bytes as u64, case.outstanding, rounds];
    let profile = profile(&numbers.map(|number| number.to_string()))?;
    Ok(Counts {
        instructions: instructions(&profile)?,
        allocations: calls_of_allocator(&profile),
    })
}

/// Returns the number of allocator calls. The profile gives the name of a function once, and refers to it by number
/// after that.
fn calls_of_allocator(profile: &str) -> u64 {
    const ALLOCATOR: [&str; 4] = ["malloc", "calloc", "realloc", "posix_memalign"];
    let mut allocator = BTreeSet::new();
    let (mut is_called, mut calls) = (false, 0);
    for line in profile.lines() {
        let called = line.strip_prefix("cfn=(");
        if let Some(function) = called.or_else(|| line.strip_prefix("fn=(")) {
            let (number, name) = function.split_once(')').unwrap_or((function, ""));
            if ALLOCATOR.contains(&name.trim()) {
                allocator.insert(number);
            }
            is_called = called.is_some() && allocator.contains(number);
        } else if let Some(times) = line.strip_prefix("calls=").filter(|_| is_called) {
            let times = times.split_whitespace().next();
            calls += times
                .and_then(|times| times.parse::<u64>().ok())
                .unwrap_or(0);
        }
    }
    calls
}

fn line(case: Case, counts: &Counts) -> String {
    let thousandths = |count: u64| format!("{}.{:03}", count / 1_000, count % 1_000);
    format!(
        "{:>5}  {:>5}  {:>11}  {:>19}  {:>18}\n",
        case.nodes,
        case.bytes,
        case.outstanding,
        counts.instructions / 1_000,
        thousandths(counts.allocations)
    )
}

/// Returns the two counts of a line, the second in thousandths.
fn parse(line: &str) -> Option<(u64, u64)> {
    let mut columns = line.split_whitespace().skip(3);
    let instructions = columns.next()?.parse().ok()?;
    let (whole, part) = columns.next()?.split_once('.')?;
    let allocations = whole.parse::<u64>().ok()? * 1_000 + part.parse::<u64>().ok()?;
    Some((instructions, allocations))
}

/// Describes the growth if a line is more than a tenth above the committed one.
fn growth(committed: &str, now: &str) -> Option<String> {
    let (Some(before), Some(after)) = (parse(committed), parse(now)) else {
        return Some("is not in the committed table".into());
    };
    let grown = |before: u64, after: u64, spare: u64| after > before + before / 10 + spare;
    if grown(before.0, after.0, 0) {
        return Some(format!("took {} instructions", before.0));
    }
    // Allow a hundredth more, which is one allocation per round of the smallest batch.
    grown(before.1, after.1, 10).then(|| {
        let (whole, part) = (before.1 / 1_000, before.1 % 1_000);
        format!("took {whole}.{part:03} allocations")
    })
}

fn main() -> ExitCode {
    let numbers: Vec<u64> = std::env::args()
        .filter_map(|arg| arg.parse().ok())
        .collect();
    if let [nodes, bytes, outstanding, rounds] = numbers[..] {
        let case = Case {
            nodes,
            bytes: usize::try_from(bytes).unwrap_or(0),
            outstanding,
        };
        run(case, rounds);
        return ExitCode::SUCCESS;
    }
    if let [groups, rounds] = numbers[..] {
        idle_groups::run(groups, rounds);
        return ExitCode::SUCCESS;
    }
    if let [requests] = numbers[..] {
        failover::run(requests);
        return ExitCode::SUCCESS;
    }
    let checks = [check, check_failover, idle_groups::check];
    match checks.into_iter().try_for_each(|check| check()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(said) => {
            eprintln!("{said}");
            ExitCode::FAILURE
        }
    }
}

/// Checks that a forwarded request costs about the same in a failover, however many are pending.
fn check_failover() -> Result<(), String> {
    let count = |requests: u64| instructions(&profile(&[requests.to_string()])?);
    let start = count(0)?;
    let (few, many) = ((count(500)? - start) / 500, (count(8_000)? - start) / 8_000);
    let found = format!(
        "instructions per forwarded request in a failover: {few} with 500 pending, {many} with 8,000"
    );
    if many > 2 * few {
        return Err(format!("{found}; expected at most twice as many"));
    }
    println!("{found}");
    Ok(())
}

fn check() -> Result<(), String> {
    let committed = std::fs::read_to_string(TABLE).unwrap_or_default();
    let mut lines = committed.lines().skip(1);
    let mut table = HEADER.to_owned();
    let mut grown = String::new();
    print!("{HEADER}");
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    for cases in Case::all(&[3, 5], &[16, 128, 1_024]).chunks(processors) {
        for (case, counts) in cases.iter().zip(count_all(cases)) {
            let now = line(*case, &counts?);
            print!("{now}");
            if let Some(was) = growth(lines.next().unwrap_or_default(), &now) {
                let _ = write!(grown, "\n{}  {was}", now.trim_end());
            }
            table.push_str(&now);
        }
    }
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        let written = std::fs::write(TABLE, table);
        return written.map_err(|e| format!("{TABLE}: {e}"));
    }
    if grown.is_empty() {
        return Ok(());
    }
    Err(format!(
        "more than a tenth above {TABLE}:{grown}\nFind the reason. If the growth is justified, update the table with \
         UPDATE_EXPECT=1"
    ))
}
