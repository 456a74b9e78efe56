//! Sweeps of the `raft-sim` command.

#![cfg(feature = "cli")]

use crate::program::{raft_sim, stderr, stdout};

const FEW: [&str; 5] = ["run", "--seeds", "10..22", "--time", "2s"];

#[test]
fn a_clean_sweep_exits_with_0_and_is_repeatable() {
    let output = raft_sim(&FEW);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let table = stdout(&output);
    for row in [
        "profile tolerated, seeds 10 to 21",
        "violated an invariant",
        "hash of all runs",
        "faults injected",
    ] {
        assert!(table.contains(row), "{row} in {table}");
    }
    assert_eq!(table, stdout(&raft_sim(&FEW)));
    assert_eq!(
        table,
        stdout(&raft_sim(&[&FEW[..], &["--jobs", "1"]].concat()))
    );
}

#[test]
fn merged_shards_equal_the_unsharded_run() {
    let folder = tempfile::tempdir().unwrap();
    let whole = raft_sim(&[&FEW[..], &["--json"]].concat());
    assert_eq!(stdout(&whole).lines().count(), 12);
    let mut files = Vec::new();
    for shard in 1..=4 {
        let output = raft_sim(&[&FEW[..], &["--json", "--shard", &format!("{shard}/4")]].concat());
        assert_eq!(output.status.code(), Some(0));
        let path = folder.path().join(format!("{shard}.jsonl"));
        std::fs::write(&path, output.stdout).unwrap();
        files.push(path.to_str().unwrap().to_string());
    }
    let files: Vec<&str> = files.iter().map(String::as_str).collect();
    let merged = raft_sim(&[&["merge", "--json"], &files[..]].concat());
    assert_eq!(merged.stdout, whole.stdout);
    assert_eq!(
        raft_sim(&[&["merge"], &files[..]].concat()).stdout,
        raft_sim(&FEW).stdout
    );

    let missing = raft_sim(&[&["merge"], &files[1..]].concat());
    assert_eq!(missing.status.code(), Some(2));
    assert!(
        stderr(&missing).contains("seed 10 is missing, and 2 more"),
        "{}",
        stderr(&missing)
    );
    let twice = raft_sim(&[&["merge"], &files[..], &files[..1]].concat());
    assert_eq!(twice.status.code(), Some(2));
    assert!(
        stderr(&twice).contains("occurs twice"),
        "{}",
        stderr(&twice)
    );
}

#[test]
fn graphs_prints_tables_and_can_be_sharded() {
    let output = raft_sim(&["graphs", "--nodes", "3"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let tables = stdout(&output);
    for row in [
        "16 graphs of 3 nodes, 36 runs",
        "Violated invariants: none.",
    ] {
        assert!(tables.contains(row), "{row} in {tables}");
    }
    let json = |shard| {
        let output = raft_sim(&["graphs", "--nodes", "3", "--json", "--shard", shard]);
        stdout(&output)
            .lines()
            .map(str::to_string)
            .collect::<Vec<_>>()
    };
    let whole = json("1/1");
    assert_eq!(whole.len(), 16);
    let (one, other) = (json("1/2"), json("2/2"));
    let parts = one.iter().zip(&other).flat_map(|(a, b)| [a, b]);
    assert!(parts.eq(&whole));
}
