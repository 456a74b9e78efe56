//! Tests of `raft-sim check`.

#![cfg(feature = "cli")]
#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::path::Path;
use std::process::Command;

/// Returns the exit code, and the output with the errors.
fn check(path: &Path) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_raft-sim"));
    let output = command.arg("check").arg(path).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).unwrap())
}

#[test]
fn a_jepsen_file_is_checked_and_skipped_lines_are_counted() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/histories/jepsen.edn");
    let skipped = "skipped 6 lines: 2 of the nemesis, 2 of failed operations, 2 of failed cas not \
                   marked as failed comparisons\n";
    let expected = format!("{skipped}linearizable: 5 operations\n");
    assert_eq!(check(&path), (Some(0), expected));
}

#[test]
fn an_unknown_client_function_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("history.edn");
    std::fs::write(
        &path,
        "{:time 1, :process 0, :type :invoke, :f :add, :value 1}\n",
    )
    .unwrap();
    let (code, text) = check(&path);
    assert_eq!(code, Some(2), "{text}");
    let expected =
        "line 1: expected `read`, `write` or `cas` as `f` in the model `register`, found";
    assert!(text.contains(expected), "{text}");
}

#[test]
fn a_history_without_operations_exits_with_4() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("history.jsonl");
    std::fs::write(&path, r#"{"process":"nemesis","type":"info","f":"kill"}"#).unwrap();
    let expected =
        "skipped 1 line: 1 of the nemesis\nthe history contains no operations to check\n";
    assert_eq!(check(&path), (Some(4), expected.to_owned()));
}
