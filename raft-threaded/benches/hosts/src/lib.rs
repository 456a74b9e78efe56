//! Compares `Host` with tikv's `raft` and `raft-engine`, and with separate `Server`s.
//!
//! Read first: `raft-threaded/docs/benchmarks-hosts.md`, which has the method and the results.
//!
//! The program starts itself for each node (`cluster`), and sends it orders (`orders`). A node runs one of the systems and
//! its share of the load (`node`). `cases` measures the targets, and `table` judges and prints them.

mod cases;
mod clock;
mod cluster;
#[path = "../../../raft-kv/benches/compare/src/figures.rs"]
#[expect(dead_code, reason = "only `compare` measures latencies")]
mod figures;
mod node;
mod orders;
mod table;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use std::{env, fs};

use clap::{Parser, ValueEnum};

use crate::cases::{Bench, Case};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Returns the number of bytes that the process has allocated and not freed.
pub type HeapBytes = fn() -> usize;

/// The file system type of tmpfs, whose syncs do nothing.
const TMPFS: rustix::fs::FsWord = 0x0102_1994;

/// Measures Host against its targets, on three processes of this machine.
#[derive(Debug, Parser)]
struct Args {
    /// The cases to run; by default all. The program `heap` has only its own.
    cases: Vec<Case>,
    /// Rounds of each case. The order of the systems rotates.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of each measurement, after its warm-up.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Duration of the load before each measurement of rates.
    #[arg(long, default_value_t = 500)]
    warm_up_ms: u64,
    /// A folder on a disk, for the data. By default the folder of this program.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Run as a node that reads orders from the standard input.
    #[arg(long, hide = true)]
    node: bool,
}

/// Runs the program. With a counting allocator it measures the heap, otherwise everything else.
pub fn main(heap: Option<HeapBytes>) -> ExitCode {
    let args = Args::parse();
    let result = if args.node {
        node::serve(heap)
    } else {
        measure(args, heap.is_some())
    };
    if let Err(error) = result {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn measure(args: Args, counts_heap: bool) -> Result<()> {
    if counts_heap && !args.cases.is_empty() {
        return Err("counting allocations distorts times: run this case with `--bin hosts`".into());
    }
    let dir = match args.dir {
        Some(dir) => dir,
        None => env::current_exe()?.with_file_name("hosts-data"),
    };
    fs::create_dir_all(&dir)?;
    if rustix::fs::statfs(&dir)?.f_type == TMPFS {
        let dir = dir.display();
        return Err(format!("{dir} is in memory: choose a folder on a disk with --dir").into());
    }
    let bench = Bench {
        dir,
        rounds: args.rounds.into(),
        warm_up: Duration::from_millis(args.warm_up_ms),
        duration: Duration::from_secs(args.seconds),
    };
    table::print_header();
    if counts_heap {
        table::print(&bench.heap()?);
        return Ok(());
    }
    for case in Case::value_variants() {
        if args.cases.is_empty() || args.cases.contains(case) {
            table::print(&bench.run(*case)?);
        }
    }
    Ok(())
}
