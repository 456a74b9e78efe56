//! The two sizes of heavy tests. The other crates link to this file, because each package needs it.

use std::io::Write;
use std::{env, fs, thread};

/// Returns the full size in a release build or with `RAFT_TESTS_FULL=1`, else the short one.
///
/// Call it on the thread of the test. The name of that thread is appended to the file
/// `RAFT_TESTS_SHORTENED`, from which `.ci/run` repeats the tests at their full size.
pub(crate) fn sized<T>(short: T, full: T) -> T {
    if !cfg!(debug_assertions) || env::var("RAFT_TESTS_FULL").is_ok_and(|value| value == "1") {
        return full;
    }
    if let Some(path) = env::var_os("RAFT_TESTS_SHORTENED") {
        let line = format!("{}\n", thread::current().name().expect("a test has a name"));
        let list = fs::File::options().append(true).open(path);
        let written = list.and_then(|mut list| list.write_all(line.as_bytes()));
        written.expect("RAFT_TESTS_SHORTENED names a writable file");
    }
    short
}
