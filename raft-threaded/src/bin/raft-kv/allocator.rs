//! The allocator of the program, and the address space that the C library takes beside it.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::process::{Resource, getrlimit};

// The server passes allocations between threads in every round, which mimalloc frees cheaply.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// glibc's limit for the number of its arenas. It reads the variable only when a program starts.
const ARENAS_MAX: &str = "MALLOC_ARENA_MAX";

/// Executes this program again with a single arena of glibc, if `ulimit -v` is set and the user has
/// not chosen their number. The process keeps its id. The call must precede any reading of input.
///
/// glibc reserves 64 MiB of addresses for each thread, although it allocates almost nothing here.
/// That is more than the memory limit of a node leaves unused, so the node would abort before it
/// refuses writes.
pub(super) fn limit_reserved_addresses() {
    let is_limited = getrlimit(Resource::As).current.is_some();
    if !cfg!(target_env = "gnu") || !is_limited || env::var_os(ARENAS_MAX).is_some() {
        return;
    }
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    let error = match env::current_exe() {
        Ok(program) => Command::new(program)
            .arg0(name)
            .args(arguments)
            .env(ARENAS_MAX, "1")
            .exec(),
        Err(error) => error,
    };
    eprintln!("raft-kv: set {ARENAS_MAX}=1 under ulimit -v; the node cannot set it: {error}");
}
