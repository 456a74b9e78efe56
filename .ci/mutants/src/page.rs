//! Updates `raft-core/docs/mutants.md`, the list of missed mutants with reasons.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use crate::results::{Origin, Outcome};

/// Marks the beginning of the generated part of the page.
const MARK: &str = "<!-- .ci/mutants -->\n";
const NO_REASON: &str = "nobody has looked yet";
/// The folders with a row of their own.
const FOLDERS: [&str; 5] = ["node/", "groups/", "wal/", "remote/", "replica/"];

/// A mutant that compiles.
pub struct Entry<'a> {
    pub name: &'a str,
    pub is_sampled: bool,
    /// Absent outside of the sample, and if the mutant was never tested.
    pub outcome: Option<&'a Outcome>,
}

impl Entry<'_> {
    fn is_missed(&self) -> bool {
        self.outcome.is_some_and(|outcome| outcome.fate.is_missed())
    }
}

pub struct Written {
    pub page: String,
    /// The reasons that the page no longer has, because their mutants are caught or gone.
    pub dropped: Vec<String>,
}

/// A mutant without its line and column. Several may be equal, and share a reason.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Known<'a> {
    file: &'a str,
    description: &'a str,
}

fn known(name: &str) -> Known<'_> {
    let mut parts = name.splitn(4, ':');
    let file = parts.next().unwrap_or_default();
    Known {
        file: file.split_once("/src/").map_or(file, |(_, file)| file),
        description: parts.nth(2).unwrap_or_default().trim(),
    }
}

/// Returns the reasons on the page, by mutant.
fn reasons(page: &str) -> BTreeMap<Known<'_>, &str> {
    let mut file = "";
    let mut reasons = BTreeMap::new();
    for line in page.lines() {
        if let Some(heading) = line.strip_prefix("### ") {
            file = heading;
        } else if let Some((description, reason)) = line
            .strip_prefix("- `")
            .and_then(|line| line.split_once("`: "))
            && reason != NO_REASON
        {
            reasons.insert(Known { file, description }, reason);
        }
    }
    reasons
}

/// Returns the missed mutants that have no reason on the page.
pub fn without_reason<'a>(page: &str, missed: &[&'a str]) -> Vec<&'a str> {
    let reasons = reasons(page);
    let lacks_reason = |name: &&str| !reasons.contains_key(&known(name));
    missed.iter().copied().filter(lacks_reason).collect()
}

/// Returns the page with new scores and missed mutants. It keeps the reasons of missed and of untested mutants.
pub fn written(page: &str, entries: &[Entry], seed: u64) -> Written {
    let mut reasons = reasons(page);
    let mut missed = BTreeMap::new();
    for entry in entries.iter().filter(|entry| entry.is_missed()) {
        let mutant = known(entry.name);
        missed
            .entry(mutant)
            .or_insert_with(|| reasons.remove(&mutant).unwrap_or(NO_REASON));
    }
    let untested = entries.iter().filter(|entry| entry.outcome.is_none());
    let untested: BTreeSet<_> = untested.map(|entry| known(entry.name)).collect();
    let (kept, dropped): (BTreeMap<_, _>, BTreeMap<_, _>) = reasons
        .into_iter()
        .partition(|(mutant, _)| untested.contains(mutant));

    let head = page.split_once(MARK).map_or(page, |(head, _)| head);
    let mut out = format!("{head}{MARK}");
    write_scope(&mut out, entries, seed);
    write_scores(&mut out, entries);
    write_origins(&mut out, entries);
    write_reasons(&mut out, "Missed", &missed);
    write_reasons(&mut out, "Missed earlier, and not tested again", &kept);
    let dropped = dropped
        .iter()
        .map(|(mutant, reason)| format!("{}: `{}`: {reason}", mutant.file, mutant.description));
    Written {
        page: out,
        dropped: dropped.collect(),
    }
}

fn write_scope(out: &mut String, entries: &[Entry], seed: u64) {
    let all = entries.len();
    let sampled = entries.iter().filter(|entry| entry.is_sampled).count();
    let tested = entries.iter().filter_map(|entry| entry.outcome).count();
    if sampled < all {
        // `.ci/sections` reads these options.
        let _ = write!(
            out,
            "\nThis is a random sample of {sampled} of the {all} mutants that compile: `--sample {sampled} --seed {seed}`."
        );
    } else {
        let _ = write!(out, "\n{all} mutants compile.");
    }
    if tested < sampled {
        let _ = write!(out, " Only {tested} of the {sampled} were tested.");
    }
    out.push('\n');
}

fn write_scores(out: &mut String, entries: &[Entry]) {
    out.push_str("\n| code | mutants | tested | caught | share of the tested |\n");
    out.push_str("| --- | --: | --: | --: | --: |\n");
    let folder_of = |entry: &Entry| {
        let file = known(entry.name).file;
        FOLDERS.into_iter().find(|folder| file.starts_with(folder))
    };
    for folder in FOLDERS {
        let row = entries
            .iter()
            .filter(|entry| folder_of(entry) == Some(folder));
        write_score(out, &format!("`{folder}`"), row.collect());
    }
    let rest = entries.iter().filter(|entry| folder_of(entry).is_none());
    write_score(out, "the rest", rest.collect());
    write_score(out, "all", entries.iter().collect());
}

fn write_score(out: &mut String, title: &str, row: Vec<&Entry>) {
    let tested = row.iter().filter_map(|entry| entry.outcome).count();
    let caught = tested - row.iter().filter(|entry| entry.is_missed()).count();
    let share = match tested {
        0 => String::new(),
        _ => format!("{:.1} %", 100.0 * caught as f64 / tested as f64),
    };
    let all = row.len();
    let _ = writeln!(out, "| {title} | {all} | {tested} | {caught} | {share} |");
}

fn write_origins(out: &mut String, entries: &[Entry]) {
    let mut counts: BTreeMap<&Origin, usize> = BTreeMap::new();
    for outcome in entries.iter().filter_map(|entry| entry.outcome) {
        *counts.entry(&outcome.origin).or_default() += 1;
    }
    out.push_str("\n| commit | command | results |\n| --- | --- | --: |\n");
    for (Origin { commit, options }, count) in counts {
        let _ = writeln!(out, "| {commit} | `mutants {options}` | {count} |");
    }
}

fn write_reasons(out: &mut String, title: &str, reasons: &BTreeMap<Known, &str>) {
    if !reasons.is_empty() {
        let _ = writeln!(out, "\n## {title}");
    }
    let mut file = "";
    for (mutant, reason) in reasons {
        if mutant.file != file {
            file = mutant.file;
            let _ = writeln!(out, "\n### {file}\n");
        }
        let _ = writeln!(out, "- `{}`: {reason}", mutant.description);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::Fate;

    const IN_WAL: &str = "a/src/wal/b.rs:1:2: replace || with && in c";
    const IN_REST: &str = "a/src/d.rs:5:6: delete ! in e";
    const PAGE: &str = "Head\n<!-- .ci/mutants -->\n### d.rs\n- `delete ! in e`: it is the same\n";

    /// Writes the page for some mutants. Those without a fate are outside of the sample.
    fn write(fates: &[(&str, Option<Fate>)]) -> Written {
        let origin = Origin {
            commit: "1234abcd".into(),
            options: "--within 1".into(),
        };
        let outcome = |fate| Outcome {
            fate,
            origin: origin.clone(),
        };
        let outcomes: Vec<_> = fates.iter().map(|(_, fate)| fate.map(outcome)).collect();
        let entries = fates
            .iter()
            .zip(&outcomes)
            .map(|((name, _), outcome)| Entry {
                name,
                is_sampled: outcome.is_some(),
                outcome: outcome.as_ref(),
            });
        written(PAGE, &entries.collect::<Vec<_>>(), 7)
    }

    #[test]
    fn reasons_are_kept_when_line_numbers_change() {
        let moved = "a/src/d.rs:7:8: delete ! in e";
        let page = write(&[(IN_WAL, Some(Fate::Missed)), (moved, Some(Fate::Missed))]).page;
        assert_eq!(without_reason(&page, &[IN_WAL, moved]), [IN_WAL]);
        assert!(page.starts_with("Head\n"), "{page}");
    }

    /// Mutants that had never been tested counted as caught, so the page showed a share that no run supported.
    #[test]
    fn a_mutant_outside_of_the_sample_is_not_counted_and_keeps_its_reason() {
        let Written { page, dropped } = write(&[(IN_WAL, Some(Fate::Caught)), (IN_REST, None)]);
        for line in [
            "sample of 1 of the 2 mutants that compile: `--sample 1 --seed 7`.",
            "| `wal/` | 1 | 1 | 1 | 100.0 % |",
            "| the rest | 1 | 0 | 0 |  |",
            "| all | 2 | 1 | 1 | 100.0 % |",
            "| 1234abcd | `mutants --within 1` | 1 |",
        ] {
            assert!(page.contains(line), "{line} in {page}");
        }
        assert!(without_reason(&page, &[IN_REST]).is_empty() && dropped.is_empty());
    }

    #[test]
    fn the_reason_of_a_mutant_that_is_caught_or_gone_is_reported_as_dropped() {
        for name in [IN_REST, IN_WAL] {
            let dropped = write(&[(name, Some(Fate::Caught))]).dropped;
            assert_eq!(dropped, ["d.rs: `delete ! in e`: it is the same"]);
        }
    }
}
