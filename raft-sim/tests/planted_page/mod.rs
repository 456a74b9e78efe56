//! The page `docs/planted-bugs.md`, which `planted_bugs.rs` reads and writes.

use std::fmt::Write as _;

use raft_core::planted::Bug;
use raft_sim::Invariant;

use crate::Row;

pub(crate) const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/planted-bugs.md");

/// Returns the text of the page, with one row for each bug.
pub(crate) fn table(rows: &[Row]) -> String {
    let mut text = String::from(HEAD);
    for (bug, row) in Bug::ALL.iter().copied().zip(rows) {
        let number = |number: u64| match number {
            0 => "–".to_string(),
            number => number.to_string(),
        };
        let _ = writeln!(
            text,
            "| {} | {} | {} | {} | {} | {} | {} | {} |",
            row.id,
            bug.about().trim_end_matches('.'),
            row.profile,
            row.rule,
            row.seed,
            number(row.events),
            number(row.steps),
            row.faults
                .map_or("–".to_string(), |faults| faults.to_string())
        );
    }
    text.push_str(&never_first(rows));
    text
}

/// Lists the invariants that are in no row of the table.
fn never_first(rows: &[Row]) -> String {
    let found = |code: &str| rows.iter().any(|row| row.rule == code);
    let shown_elsewhere = [
        Invariant::CommittedStays,
        Invariant::LinkedMajorityGoesOn,
        Invariant::EqualLogsEqualStates,
        Invariant::Own,
    ];
    let others = Invariant::ALL.iter();
    let others = others.filter(|rule| !found(rule.code()) && !shown_elsewhere.contains(rule));
    let others: Vec<&str> = others.map(|rule| rule.code()).collect();
    let untrusted = if others.is_empty() {
        String::from("Every other invariant was the first to catch some bug.")
    } else {
        format!(
            "An invariant that was never the first to catch a bug is less proven than the others: {}.",
            others.join(", ")
        )
    };
    format!(
        "\n{untrusted}\nThe explorer tests I8, because its nodes do not check themselves (`docs/explorer.md`). \
         `tests/planted_bugs.rs`\ntests V5, and `tests/cluster/simulation.rs` tests I19 and a state machine's own invariants.\n"
    )
}

const HEAD: &str = "\
# Planted bugs

These bugs measure how well the simulator's invariants detect faults. Each bug was planted in the code under test, one
at a time, and seeds were run from 0 on until an invariant was broken. All of them are defined in
`.ci/mutants/planted.toml` in the repository. `.ci/planted` runs Cargo in a copy of the workspace where they can be
switched on:

```text
.ci/planted run --release -p raft-sim -- run --seeds 0..60 --plant R01
```

- *Profile*: the class of faults in the run (`--profile`). The bugs H01 to H24 need hosts with many groups
  (`--groups --time 20s`). H15 to H18 also need `--shared-log`. *Degradation*: the named case of `raft-sim degradation`
  fails. *Scenario*: a fixed scenario shows the bug, because random runs do not find it within minutes or do not check
  its effect. Scenarios are in `scenarios`, in `tests/cluster/links.rs`, and in the files `scenarios.rs` below
  `raft-core/tests`. *Remote*: the clients of `tests/cluster/remote/load.rs`, which pass 4,000 seeds without a bug.
- *Caught by*: the broken invariant, or the symptom that a scenario of `raft-core` reports. I20 is a panic, because
  nodes also check their own state. V1 for a scenario: no leader was elected. *Missed*: not caught in 4,000 runs.
- *Seed* and *events*: the first run that caught the bug when it was searched for, and the number of events until
  then.
- *Steps* and *faults*: the size of the run after `raft-sim shrink`, at the time of that search. Bugs that prevent
  progress have no schedule of steps, because removing steps prevents progress, too. A row without either was
  searched with `RAFT_NO_SHRINKING=1`, which saves up to minutes for each bug.

A test checks that each seed breaks its invariant after the listed number of events. With `UPDATE_EXPECT` it searches
again for the bugs whose seed no longer does, and writes this page:

```text
UPDATE_EXPECT=1 .ci/planted test --release -p raft-sim --test planted_bugs
```

Ids have gaps where a known bug of other implementations cannot be planted:

- The code has no place for it. Terms and votes are written as one value (E03). Each role accepts only replies to its
  own requests (E14). There is no scan that could stop early (C02). Entries carry their index (L14). Configurations
  take effect when they are appended (M03, M07). Members are identified by their store, so none returns without the
  entries that it acknowledged (L20, M16). Completions name the last write (D15).
- Another mechanism corrects it. A leader of an earlier term steps down (E17, check-quorum). A stale rejection is L06
  (L10). Heartbeat replies tell the leader how far its follower is (L12). A node stops fetching a snapshot when its
  log is ahead of it (S03). A snapshot is read completely before it replaces anything (S13).
- Simulated runs do not contain it. No node forges snapshots (S11).

| id | fault | profile | caught by | seed | events | steps | faults |
| --- | --- | --- | --- | --: | --: | --: | --: |
";

/// Reads the rows of the page as it is.
pub(crate) fn rows() -> Vec<Row> {
    let text = std::fs::read_to_string(TABLE).unwrap();
    let lines = text
        .lines()
        .filter(|line| line.starts_with("| ") && !line.starts_with("| id"));
    let lines = lines.filter(|line| !line.starts_with("| ---"));
    lines
        .map(|line| {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            let number = |cell: &str| cell.parse().unwrap_or(0);
            Row {
                id: cells[1].to_string(),
                profile: cells[3].to_string(),
                rule: cells[4].to_string(),
                seed: cells[5].to_string(),
                events: number(cells[6]),
                steps: number(cells[7]),
                faults: cells[8].parse().ok(),
            }
        })
        .collect()
}
