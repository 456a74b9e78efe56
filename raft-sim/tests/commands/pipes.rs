//! `-`, pipes and memory limits, for each command that takes a file.

#![cfg(all(feature = "cli", target_os = "linux"))]
#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::process::Command;

use crate::needs::lacks_programs;
use crate::program::{stderr, stdout};

const READERS: [&str; 8] = [
    "check", "incident", "merge", "play", "replay", "scenario", "shrink", "view",
];

/// Runs a script, in which `sim` is the program. Checks its exit code and a part of its standard
/// error, and returns its standard output.
#[track_caller]
fn shell(script: &str, code: i32, expected: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new("bash")
        .args([
            "-c",
            &format!("set -eo pipefail; sim() {{ \"$SIM\" \"$@\"; }}; {script}"),
        ])
        .env("SIM", env!("CARGO_BIN_EXE_raft-sim"))
        .env("CRATE", env!("CARGO_MANIFEST_DIR"))
        .env_remove("UPDATE_EXPECT")
        .current_dir(&folder)
        .output()
        .unwrap();
    let said = stderr(&output);
    assert_eq!(output.status.code(), Some(code), "{script}: {said}");
    assert!(said.contains(expected), "{script}: {said}");
    assert!(!folder.path().join("-").exists(), "{script}");
    stdout(&output)
}

/// Regression: `--html -` created a file with that name.
#[test]
fn a_page_on_standard_output_has_no_messages() {
    if lacks_programs(&["bash"]) {
        return;
    }
    let check = r#"sim check - < "$CRATE/tests/histories/stale-read.jsonl""#;
    let incident = "sim replay 1 --time 1s --nodes 3 --record all --last 0 > events; \
        cat all/00-* | sim incident -";
    for (script, code, expected) in [
        (format!("{check} --html -"), 100, "not linearizable"),
        (
            format!("{check} --html /dev/stdout"),
            100,
            "not linearizable",
        ),
        (format!("{incident} --html -"), 0, "wrote -"),
        ("echo | sim view - --html -".to_string(), 0, "events"),
    ] {
        let page = shell(&script, code, expected);
        assert!(
            page.starts_with('<') && page.trim_end().ends_with('>'),
            "{script}"
        );
    }
}

#[test]
fn a_scenario_from_a_pipe_is_run_and_updated() {
    if lacks_programs(&["bash", "cmp"]) {
        return;
    }
    let cat = r#"cat "$CRATE/scenarios/figure-8.txt""#;
    assert_eq!(shell(&format!("{cat} | sim scenario -"), 0, ""), "-: ok\n");
    let update = format!("UPDATE_EXPECT=1 sim scenario <({cat}) | cmp - <({cat})");
    shell(&update, 0, ": ok");
    shell(&format!("{cat} | sim scenario - -"), 2, "only one file");
    shell("true | sim scenario -", 2, "no input");
    shell("true | sim replay -", 2, "no input");
}

#[test]
fn a_dash_that_cannot_work_is_refused() {
    if lacks_programs(&["bash"]) {
        return;
    }
    shell("sim man -", 2, "expected a folder");
    shell("sim replay 1 --record -", 2, "expected a folder");
    shell(
        "sim shrink 1 --schedule - --emit-test -",
        2,
        "only one file",
    );
    shell("sim explore --save - --html -", 2, "only one file");
    shell("sim incident - --test test.rs", 2, "save them to files");
}

#[test]
fn lost_output_is_no_success() {
    if lacks_programs(&["bash"]) {
        return;
    }
    shell("sim completions bash > /dev/full", 1, "cannot write");
    shell("sim view <(echo) --html - > /dev/full", 1, "cannot write");
}

/// Regression: `check` aborted on 2 GiB of zeros.
#[test]
fn an_endless_input_is_refused_with_the_cause() {
    if lacks_programs(&["bash"]) {
        return;
    }
    for verb in READERS {
        shell(
            &format!("ulimit -d 100000; sim {verb} /dev/zero"),
            2,
            "zero bytes",
        );
        let script = format!("ulimit -d 100000; (printf text; cat /dev/zero) | sim {verb} -");
        shell(&script, 2, "out of memory");
    }
    let line = format!(
        r#"{{"process":1,"type":"invoke","f":"write","value":"{}"}}"#,
        "v".repeat(20_000)
    );
    shell(
        &format!("ulimit -d 100000; yes '{line}' | sim check -"),
        2,
        "memory",
    );
}
