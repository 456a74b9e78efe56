//! Tests of the `raft-sim` command.

#![cfg(feature = "cli")]
#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::program::{raft_sim, stderr, stdout};

fn here(path: &str) -> String {
    let path: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    path.to_str().unwrap().to_string()
}

#[test]
fn hollow_runs_exit_with_4_and_invalid_arguments_with_2() {
    let hollow = raft_sim(&[
        "run",
        "--seed",
        "1",
        "--time",
        "0ms",
        "--profile",
        "reference",
    ]);
    assert_eq!(hollow.status.code(), Some(4), "{}", stdout(&hollow));
    for wrong in [
        &["run", "--seeds", "5..5"][..],
        &["run", "--seeds", "x"],
        &["run", "--shard", "5/4"],
        &["run", "--profile", "mild"],
        &["run", "--time", "60"],
        &["run", "--nodes", "0"],
        &["graphs", "--nodes", "6"],
        &["graphs", "--nodes", "3", "--graph", "1-4"],
        &["replay", "/nonexistent/file"],
        &["merge", "/nonexistent/file"],
        &["scenario", "/nonexistent/file"],
        &["check", "/nonexistent/file"],
    ] {
        let output = raft_sim(wrong);
        assert_eq!(output.status.code(), Some(2), "{wrong:?}");
        assert!(
            stderr(&output).contains("expected")
                || stderr(&output).contains("cannot read")
                || stderr(&output).contains("not in"),
            "{}",
            stderr(&output)
        );
    }
}

#[test]
fn a_run_is_replayed_as_text_and_web_page() {
    let scope = ["--time", "2s", "--nodes", "3"];
    let story = stdout(&raft_sim(&[&["replay", "7"], &scope[..]].concat()));
    assert!(
        story.contains("leader in term") && story.contains("AppendEntries"),
        "{story}"
    );
    let roles = stdout(&raft_sim(
        &[
            &["replay", "7", "--kind", "role", "--node", "2"],
            &scope[..],
        ]
        .concat(),
    ));
    let (last, events) = {
        let mut lines: Vec<&str> = roles.lines().collect();
        (lines.pop().unwrap_or_default(), lines)
    };
    assert!(last.starts_with("seed 7"), "{last}");
    assert!(
        !events.is_empty() && events.iter().all(|line| line.contains(" 2: ")),
        "{roles}"
    );

    let folder = tempfile::tempdir().unwrap();
    let page = folder.path().join("run.html");
    let path = page.to_str().unwrap();
    let output = raft_sim(&[&["view", "7", "--html", path], &scope[..]].concat());
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let html = std::fs::read_to_string(page).unwrap();
    assert!(html.contains("seed 7, profile tolerated") && !html.contains("/*TRACE*/"));
    assert!(
        !html.contains("http://") && !html.contains("https://"),
        "nothing is fetched"
    );
}

#[test]
fn lists_add_up_in_any_spelling() {
    let replay = |filters: &[&str]| {
        let output = raft_sim(&[&["replay", "7", "--time=2s", "--nodes=3"], filters].concat());
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        stdout(&output)
    };
    let repeated = replay(&["--node=1", "--node=2", "--kind=role", "--kind=commit"]);
    assert_eq!(replay(&["--node=1, 2,", "--kind=role;commit"]), repeated);
    assert_ne!(replay(&["--node=2", "--kind=role commit"]), repeated);

    let graph = raft_sim(&["graphs", "--nodes=3", "--graph=1-3, 2>1", "--graph=2>3"]);
    assert!(stdout(&graph).contains("`1-3 2>1 2>3` led by 2"));
}

/// Regression: the flags were ignored, and the user took the result for that of another run.
#[test]
fn flags_without_effect_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let schedule = folder.path().join("schedule");
    std::fs::write(&schedule, "nodes 1\nstart 1\n").unwrap();
    let schedule = schedule.to_str().unwrap();
    for (arguments, cause) in [
        (["replay", schedule, "--nodes=3"], "its own settings"),
        (["shrink", schedule, "--compare"], "its own settings"),
        (["run", "--without-nodes", "--groups"], "cannot be used"),
    ] {
        let output = raft_sim(&arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        assert!(stderr(&output).contains(cause), "{}", stderr(&output));
    }
}

/// Regression: `UPDATE_EXPECT=0` overwrote the expected states, so every scenario passed.
#[test]
fn scenarios_are_not_updated_if_the_variable_says_no() {
    let folder = tempfile::tempdir().unwrap();
    let wrong = folder.path().join("wrong.txt");
    std::fs::write(&wrong, "cluster 1\ncampaign 1\n----\n1: down\n").unwrap();
    for off in ["", "0"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_raft-sim"));
        command
            .arg("scenario")
            .arg(&wrong)
            .env("UPDATE_EXPECT", off);
        assert_eq!(command.output().unwrap().status.code(), Some(100));
    }
}

#[test]
fn a_seed_without_a_violation_cannot_be_shrunk() {
    let output = raft_sim(&["shrink", "7", "--time", "1s"]);
    assert_eq!(output.status.code(), Some(4));
    assert!(stdout(&output).contains("no invariant is violated"));
}

#[test]
fn check_reports_its_verdict_by_exit_code() {
    for (file, model, code, says) in [
        ("concurrent", "register", 0, "linearizable"),
        ("unknown", "register", 0, "linearizable"),
        ("cas", "register", 0, "linearizable"),
        ("append", "kv", 0, "linearizable"),
        ("stale-read", "register", 100, "not linearizable"),
        ("lost-write", "register", 100, "not linearizable"),
        ("append", "register", 2, "line"),
    ] {
        let path = here(&format!("tests/histories/{file}.jsonl"));
        let output = raft_sim(&["check", &path, "--model", model]);
        let said = stdout(&output) + &stderr(&output);
        assert_eq!(output.status.code(), Some(code), "{file}: {said}");
        assert!(said.contains(says), "{file}: {said}");
    }
    let folder = tempfile::tempdir().unwrap();
    let page = folder.path().join("found.html");
    let stale = here("tests/histories/stale-read.jsonl");
    raft_sim(&["check", &stale, "--html", page.to_str().unwrap()]);
    assert!(std::fs::read_to_string(page).unwrap().contains("<svg"));
}

#[test]
fn scenarios_run_from_the_command_line() {
    let figure = here("scenarios/figure-8.txt");
    assert_eq!(raft_sim(&["scenario", &figure]).status.code(), Some(0));
    let folder = tempfile::tempdir().unwrap();
    let wrong = folder.path().join("wrong.txt");
    std::fs::write(&wrong, "cluster 1\ncampaign 1\n----\n1: down\n").unwrap();
    assert_eq!(
        raft_sim(&["scenario", wrong.to_str().unwrap()])
            .status
            .code(),
        Some(100)
    );
    std::fs::write(&wrong, "cluster 1\nexplode\n").unwrap();
    let output = raft_sim(&["scenario", wrong.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(2));
    assert!(
        stderr(&output).contains("line 2: expected"),
        "{}",
        stderr(&output)
    );
}

/// Regression: a byte-order mark made a valid history, scenario or schedule an error in line 1.
#[test]
fn files_are_read_in_common_encodings_and_line_endings() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("saved");
    let schedule = folder.path().join("schedule");
    std::fs::write(&schedule, "nodes 1\nstart 1\n").unwrap();
    for (verb, path, code) in [
        ("check", here("tests/histories/stale-read.jsonl"), 100),
        ("scenario", here("scenarios/figure-8.txt"), 0),
        ("replay", schedule.display().to_string(), 0),
    ] {
        let text = std::fs::read_to_string(path).unwrap();
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.trim_end().as_bytes().to_vec(),
            marked.replace('\n', "  \r\n").into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ] {
            std::fs::write(&file, bytes).unwrap();
            let output = raft_sim(&[verb, file.to_str().unwrap()]);
            assert_eq!(
                output.status.code(),
                Some(code),
                "{verb}: {}",
                stderr(&output)
            );
        }
        let unmarked: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, unmarked).unwrap();
        let output = raft_sim(&[verb, file.to_str().unwrap()]);
        let said = stderr(&output);
        assert_eq!(output.status.code(), Some(2), "{verb}: {said}");
        assert!(
            said.contains("found UTF-16, expected UTF-8"),
            "{verb}: {said}"
        );
    }
}

fn play(lines: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_raft-sim"));
    command.args(["play"]).stdin(Stdio::piped());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(lines.as_bytes()).unwrap();
    drop(input);
    child.wait_with_output().unwrap()
}

#[test]
fn an_interactive_session_can_be_saved_as_a_scenario() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("played.txt");
    let file = file.to_str().unwrap();
    let output = play(&format!("campaign 1\n\nhelp\nback\nrelease\nsave {file}\n"));
    let text = stdout(&output);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    for seen in [
        "waits: 1 > 2 RequestPreVote",
        "back: deliver *>*",
        "1: leader term=1",
        "draw FILE",
    ] {
        assert!(text.contains(seen), "{seen} in {text}");
    }
    assert_eq!(raft_sim(&["scenario", file]).status.code(), Some(0));

    let output = play("campaign 1\nexplode\n");
    assert_eq!(output.status.code(), Some(2));
    assert!(
        stderr(&output).contains("expected log, campaign"),
        "{}",
        stderr(&output)
    );
}

#[test]
fn completions_and_manual_pages_contain_the_verbs() {
    let completions = stdout(&raft_sim(&["completions", "bash"]));
    let folder = tempfile::tempdir().unwrap();
    let output = raft_sim(&["man", folder.path().to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    for verb in ["run", "explore", "play"] {
        assert!(completions.contains(verb));
        assert!(folder.path().join(format!("raft-sim-{verb}.1")).exists());
    }
}

#[test]
fn one_graph_prints_its_trace_and_signals_hollow_runs() {
    let story = |links| raft_sim(&["graphs", "--nodes", "3", "--graph", links]);
    let output = story("1-3 2>1 2>3");
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let text = stdout(&output);
    assert!(
        text.contains("`1-3 2>1 2>3` led by 2, round 0: commits steadily from"),
        "{text}"
    );
    assert!(
        text.contains("remaining links") && text.contains("leader in term 2"),
        "{text}"
    );
    assert_eq!(story("1>2 2>3").status.code(), Some(4));
}

#[test]
fn explore_reports_whether_the_search_was_complete() {
    let closed = raft_sim(&["explore"]);
    assert_eq!(closed.status.code(), Some(0), "{}", stderr(&closed));
    let table = stdout(&closed);
    assert!(table.starts_with("complete\ndistinct states "), "{table}");
    let cut_short = raft_sim(&["explore", "--situations", "100"]);
    assert_eq!(cut_short.status.code(), Some(3));
    assert!(stdout(&cut_short).starts_with("incomplete\n"));
    let idle = raft_sim(&["explore", "--timeouts", "0"]);
    assert_eq!(idle.status.code(), Some(4));
    assert!(
        stderr(&idle).contains("they prove nothing"),
        "{}",
        stderr(&idle)
    );
    let unknown = raft_sim(&["explore", "--preset", "z"]);
    assert_eq!(unknown.status.code(), Some(2));
    assert!(
        stderr(&unknown).contains("expected one of tiny, a, b, c, d, e"),
        "{}",
        stderr(&unknown)
    );
}

/// `.ci/compat/record` writes the command lines. Never edit them: one that is removed gets an
/// upgrade step in the changelog, and a line in `.ci/compat/breaks.txt`.
#[test]
fn command_lines_of_the_released_version_are_understood() {
    let lines = include_str!("../released/command-lines").lines();
    let understood = |line: &&str| {
        let words: Vec<&str> = line.split(' ').collect();
        match &words[..] {
            // Clap does not accept `--help` as the value of the flag, and reports that the value is missing.
            [words @ .., flag, value] if value.starts_with('<') => {
                let output = raft_sim(&[words, &[flag, "--help"]].concat());
                stderr(&output).contains(&format!("a value is required for '{flag} <"))
            }
            _ => raft_sim(&[&words[..], &["--help"]].concat())
                .status
                .success(),
        }
    };
    let gone: Vec<&str> = lines.filter(|line| !understood(line)).collect();

    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/compat/breaks.txt");
    // A published package has no list.
    let breaks = std::fs::read_to_string(file).unwrap_or_default();
    let mut listed: Vec<&str> = breaks
        .lines()
        .filter_map(|line| line.strip_prefix("raft-sim | ")?.split(" | ").next())
        .collect();
    // The recorded lines are sorted.
    listed.sort_unstable();
    assert!(
        gone == listed,
        "promise broken: the command lines of the latest release keep working, or have an upgrade \
         step.\nGone: {gone:?}\nListed: {listed:?}\n\
         If users gain from the break, add its step to the changelog, and a line to \
         .ci/compat/breaks.txt."
    );
}

#[test]
fn invalid_recordings_are_refused_with_the_cause() {
    let folder = tempfile::tempdir().unwrap();
    let refusal = |name: &str, content: &[u8]| {
        let path = folder.path().join(name);
        std::fs::write(&path, content).unwrap();
        let output = raft_sim(&["incident", path.to_str().unwrap()]);
        assert_eq!(output.status.code(), Some(2), "{name}");
        let text = stderr(&output);
        let cause = text.split_once(name).unwrap().1;
        cause.trim_end().to_string()
    };
    let none = ": this is no recording of a node: ";
    assert_eq!(refusal("a.rec", b""), format!("{none}it is empty"));
    let gzip = refusal("a.gz", b"\x1f\x8b\x08 and so on");
    assert_eq!(gzip, format!("{none}unpack it with gunzip first"));
    let page = refusal("a.html", b"<html><title>404</title>");
    assert_eq!(
        page,
        format!("{none}it is a web page; copy the recording again")
    );
    assert_eq!(
        refusal("a.txt", b"raft"),
        ": this is no recording of a node"
    );
    let output = raft_sim(&["incident", folder.path().to_str().unwrap()]);
    assert!(stderr(&output).contains(" is a folder: name the files in it"));
}
