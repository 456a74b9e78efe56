//! Types and traits with two names. Declarations may use either, so they are compared by the first.
//!
//! Invariant: each released path still exists, and both names lead to one item. A type alias is not
//! enough, because `use Alias::*` and the constructor of a tuple struct do not work through it.

use std::collections::BTreeMap;

use rustdoc_types::Id;

/// The crate, the first name and the present name of each renamed type or trait.
const RENAMED: [(&str, &str, &str); 15] = [
    ("raft_core", "Obstacle", "ProcedureError"),
    ("raft_core", "Order", "AdminRequest"),
    ("raft_core", "Roster", "MemberList"),
    ("raft_core", "Trouble", "HealthIssue"),
    ("raft_sim", "Mistake", "ContractViolation"),
    ("raft_sim", "Order", "AdminCommand"),
    ("raft_sim", "OrderError", "AdminCommandError"),
    ("raft_sim", "Part", "Capability"),
    ("raft_sim", "Programs", "VersionedMachine"),
    ("raft_threaded", "Alone", "SoloOutcome"),
    ("raft_threaded", "Courier", "Transport"),
    ("raft_threaded", "Ground", "TestEnvironment"),
    ("raft_threaded", "Part", "MemberRole"),
    ("raft_threaded", "Seat", "InitialMember"),
    ("raft_threaded", "Trouble", "HealthIssue"),
];

/// Returns a path with the first name of its type. Variants, fields and methods keep their names.
pub fn with_first_name(path: &str) -> String {
    // The path of a trait is followed by a colon if it has supertraits.
    let mut segments: Vec<&str> = path.split(':').collect();
    let root = segments[0];
    let mut types = segments
        .iter_mut()
        .filter(|segment| segment.starts_with(char::is_uppercase));
    if let Some(name) = types.next() {
        for (owner, first, present) in RENAMED {
            if owner == root && present == *name {
                *name = first;
            }
        }
    }
    segments.join(":")
}

/// The item at each path that ends in one of the names of [`RENAMED`].
#[derive(Default)]
pub struct TypePaths(BTreeMap<String, Id>);

impl TypePaths {
    /// Notes a struct, an enum or a trait, if it has one of these names.
    pub fn add(&mut self, path: &str, item: Id) {
        let (_, name) = path.rsplit_once("::").unwrap_or_default();
        if RENAMED
            .iter()
            .any(|(_, first, present)| name == *first || name == *present)
        {
            self.0.insert(path.to_string(), item);
        }
    }

    /// Returns the changes in a later version that a comparison by first names cannot see.
    pub fn breaks_in(&self, new: &Self) -> Vec<String> {
        let mut lines = Vec::new();
        for path in self.0.keys().filter(|path| !new.0.contains_key(*path)) {
            lines.push(format!("{path} was removed, or is only a type alias"));
        }
        for (path, item) in &new.0 {
            let first = with_first_name(path);
            if new.0.get(&first) != Some(item) {
                lines.push(format!("{first} is not a re-export of {path}"));
            }
        }
        lines
    }
}
