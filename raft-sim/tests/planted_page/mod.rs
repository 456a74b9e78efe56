//! The page `docs/planted-bugs.md`, which `planted_bugs.rs` reads and writes.

use std::fmt::Write as _;

use raft_core::planted::Bug;
use raft_sim::Invariant;

use crate::Row;

pub(crate) const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/planted-bugs.md");

/// Returns the text of the page, with one row for each bug. The text above the table stays as it is.
pub(crate) fn table(rows: &[Row]) -> String {
    let page = std::fs::read_to_string(TABLE).unwrap();
    let (head, _) = page.split_once(COLUMNS).unwrap();
    let mut text = format!("{head}{COLUMNS}");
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
         `tests/planted_bugs.rs`\ntests V5, and `tests/long/simulation.rs` tests I19 and a state machine's own invariants.\n"
    )
}

const COLUMNS: &str = "\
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
