//! Measures the heap of hosts, with an allocator that counts.

use std::process::ExitCode;

use cap::Cap;
use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: Cap<MiMalloc> = Cap::new(MiMalloc, usize::MAX);

fn main() -> ExitCode {
    raft_threaded_hosts::main(Some(|| ALLOCATOR.allocated()))
}
