//! The lists of names of the latest release, and the names that this version shows.
//!
//! `.ci/compat/record` writes the lists in `tests/released`. Never edit them: a name that is
//! removed gets an upgrade step in the changelog, and a line in `.ci/compat/breaks.txt`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;

use super::breaks;
use super::support::metrics_as;

fn list_file(list: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/released")
        .join(list)
}

pub(super) fn read(list: &str) -> String {
    let names = std::fs::read_to_string(list_file(list)).unwrap();
    assert!(!names.is_empty(), "the list {list} is empty");
    names
}

/// Replaces a list if `RAFT_RECORD_LISTS` is set: a new release is being recorded.
pub(super) fn record(list: &str, names: &BTreeSet<String>) {
    if std::env::var_os("RAFT_RECORD_LISTS").is_some() {
        let lines: String = names.iter().map(|name| format!("{name}\n")).collect();
        std::fs::write(list_file(list), lines).unwrap();
    }
}

/// Checks that the names of a list are among those that this version shows.
pub(super) fn check_shown(kind: &str, list: &str, shown: &BTreeSet<String>) {
    record(list, shown);
    breaks::check(kind, read(list).lines(), |name| shown.contains(name));
}

/// Returns the paths of all values below `path`, as `jq` writes them.
pub(super) fn paths(path: &str, json: &Json) -> Vec<String> {
    let field = |(name, value)| {
        let path = format!("{path}.{name}");
        [paths(&path, value), vec![path]].concat()
    };
    let item = |item| paths(&format!("{path}[]"), item);
    match json {
        Json::Object(fields) => fields.iter().flat_map(field).collect(),
        Json::Array(items) => items.iter().flat_map(item).collect(),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => Vec::new(),
    }
}

/// Returns the metrics of a port in a format, each with the names of its labels and its type.
fn metrics(port: u16, format: &str) -> BTreeSet<String> {
    let (_, text) = metrics_as(port, format).unwrap();
    let is_open_metrics = format.contains("openmetrics");
    assert_eq!(text.ends_with("# EOF\n"), is_open_metrics, "{text}");
    let (mut kind, mut found) = ("", BTreeSet::new());
    for line in text.lines() {
        if let Some(described) = line.strip_prefix("# TYPE ") {
            kind = described.split_once(' ').unwrap().1;
        } else if !line.starts_with('#') {
            // Label values are in quotes; leave them out.
            let name = line.rsplit_once(' ').unwrap().0;
            let name: String = name.split('"').step_by(2).collect();
            found.insert(format!("{} {kind}", name.replace('=', "")));
        }
    }
    found
}

/// Returns the metrics that a port has in both formats.
pub(super) fn metrics_in_both_formats(port: u16) -> BTreeSet<String> {
    let open_metrics = metrics(port, "application/openmetrics-text;version=1.0.0");
    &open_metrics & &metrics(port, "text/plain;version=0.0.4")
}
