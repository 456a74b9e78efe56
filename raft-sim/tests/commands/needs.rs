//! The needs of tests beyond Linux, Rust and a C compiler. `raft-sim` links to this file.
//!
//! A test whose need is not met says that it was skipped. It fails instead if the need is in
//! `RAFT_TESTS_REQUIRE`, a comma-separated list of `mount`, `root` and names of programs.

use std::io::{self, Write};
use std::{env, thread};

const REQUIRE: &str = "RAFT_TESTS_REQUIRE";

/// Reports that the calling test leaves out checks, or fails it if the need is required.
pub(crate) fn skip_for_lack_of(need: &str, cause: &str) {
    let required = env::var(REQUIRE).unwrap_or_default();
    let is_required = required.split(',').any(|name| name.trim() == need);
    assert!(!is_required, "{REQUIRE} names {need}, but {cause}");
    let thread = thread::current();
    let test = thread.name().unwrap_or("a test");
    let line = format!("skipped: {test} needs {need}, but {cause}\n");
    // The test harness would capture `eprintln!`, and show it only after a failure.
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Returns whether one of these programs is missing, and then reports the calling test as skipped.
#[must_use]
pub(crate) fn lacks_programs(programs: &[&str]) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut is_any_missing = false;
    for program in programs {
        if !env::split_paths(&path).any(|folder| folder.join(program).is_file()) {
            skip_for_lack_of(program, "it is not installed");
            is_any_missing = true;
        }
    }
    is_any_missing
}
