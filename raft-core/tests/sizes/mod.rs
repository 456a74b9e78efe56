//! The two sizes of heavy tests. `raft-threaded` links to this file, because each package needs it.

/// Returns the full size in a release build or if `RAFT_TESTS_FULL` is set, else the short one.
pub(crate) fn sized<T>(short: T, full: T) -> T {
    let is_full = !cfg!(debug_assertions) || std::env::var_os("RAFT_TESTS_FULL").is_some();
    if is_full { full } else { short }
}
