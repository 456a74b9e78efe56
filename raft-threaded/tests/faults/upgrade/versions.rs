//! The versions that the upgrade tests run, and their order.

use std::path::PathBuf;

/// Returns the folder with the programs of a released version, which is named after its commit.
pub(super) fn released() -> Option<PathBuf> {
    std::env::var_os("RAFT_RELEASED").map(PathBuf::from)
}

/// Returns the initial version of all nodes and its replacements: the current and the old one in turn, `RAFT_UPGRADES` times.
/// Without a released version there is no way back to test.
pub(super) fn sequence<T: Clone>(old: T, current: T) -> Vec<T> {
    if released().is_none() {
        return vec![old, current];
    }
    let times = std::env::var("RAFT_UPGRADES").map_or(1, |times| times.parse().unwrap());
    let mut versions = vec![old.clone()];
    for _ in 0..times {
        versions.extend([current.clone(), old.clone()]);
    }
    versions
}
