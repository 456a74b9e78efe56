//! Keeps glibc from reserving the addresses that a node needs under `ulimit -v`.
//!
//! glibc reserves an arena of 64 MiB for each thread, although mimalloc serves almost all
//! allocations. That is more than the memory limit of a node leaves unused, so the node would abort
//! before it refuses writes.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::{env, fs, io};

use rustix::param::linux_execfn;
use rustix::process::{Resource, getrlimit};
use signal_hook::consts::SIGPIPE;

/// glibc's limit for the number of its arenas. It reads the variable only when a program starts.
const ARENAS_MAX: &str = "MALLOC_ARENA_MAX";
/// Marks the second start. [`ARENAS_MAX`] cannot, because glibc ignores or removes it for a program
/// with file capabilities or a set user id.
const IS_SECOND_START: &str = "_RAFT_KV_SECOND_START";

/// Executes this program again with a single arena, if `ulimit -v` is set and the user has not
/// chosen their number. The process keeps its id. The call must precede any reading of input.
pub(super) fn limit_arenas() {
    let is_chosen = env::var_os(ARENAS_MAX).is_some_and(|value| !value.is_empty());
    let is_limited = getrlimit(Resource::As).current.is_some();
    if !is_limited || is_chosen || env::var_os(IS_SECOND_START).is_some() {
        return;
    }
    let error = match original_command() {
        Ok(mut command) => command
            .envs([(ARENAS_MAX, "1"), (IS_SECOND_START, "1")])
            .exec(),
        Err(error) => error,
    };
    // A failed `exec` no longer ignores this signal, so a client that leaves would end the node.
    let _ = signal_hook::flag::register(SIGPIPE, Arc::default());
    eprintln!("raft-kv: set {ARENAS_MAX}=1 under ulimit -v; the node cannot set it: {error}");
}

/// Returns the command that started this process.
fn original_command() -> io::Result<Command> {
    let mut arguments = env::args_os();
    // The kernel also lists a dynamic loader and its options. The program may not run without them.
    let of_kernel = fs::read("/proc/self/cmdline")?;
    if of_kernel.iter().filter(|byte| **byte == 0).count() != arguments.len() {
        return Err(io::Error::other("a loader has started it"));
    }
    // `current_exe` would resolve links, which changes the name of the process. Without a folder,
    // `Command` would search `PATH`.
    let program = Path::new(".").join(OsStr::from_bytes(linux_execfn().to_bytes()));
    let mut command = Command::new(program);
    command.arg0(arguments.next().unwrap_or_default());
    command.args(arguments);
    Ok(command)
}
