//! Text scenarios: commands for a small cluster, followed by the expected states.
//!
//! ```text
//! # A partitioned leader cannot commit.
//! cluster 3
//! campaign 1
//! partition 1 | 2,3
//! propose 1 x=1
//! ----
//! 1: leader term=1 commit=1 last=2
//! 2: follower term=1 commit=1 last=1
//! 3: follower term=1 commit=1 last=1
//! ```
//!
//! | command | effect |
//! | --- | --- |
//! | `cluster N OPTION=VALUE …` | creates a cluster of N voters, with values for fields of [`raft_core::Options`]; `spares=M` adds M servers that are not members yet. The first command of every scenario |
//! | `log N TERM …` | fills a node's log with entries of these terms, before the node starts |
//! | `start N`, `kill N`, `lose-power N` | starts or kills a process; a power loss also discards everything that is not synced |
//! | `campaign N` | lets time pass until no node waits for a leader any more, then starts an election on this node |
//! | `wait 100ms` | lets time pass; timers that expire are handled |
//! | `propose N x=1`, `read N x` | sends a client request: see [`crate::RegisterCommand`] |
//! | `partition 1,2 \| 3` | cuts the links between the groups, in both directions |
//! | `cut 1>2`, `heal` | cuts a link in one direction; restores all links and removes all blocks |
//! | `block 1>2 NAME WORD …` | loses messages on this link that contain all these words; with `after N`, the first N pass. `*` stands for any node |
//! | `hold 1>2 NAME WORD …`, `release` | holds such messages back, or all messages of the link if no words follow; delivers all held messages and holds no more |
//! | `deliver 1>2 NAME WORD …`, `drop 1>2 NAME WORD …` | delivers or loses the oldest such message that is held; `all` stands for every message that is held at this moment |
//! | `order N add 4` | sends an operator's command to a node, to change the membership or the leader: see [`crate::AdminCommand`] |
//! | `fail-sync N`, `room N 100`, `turn-off N 3`, … | any step of a [`crate::Schedule`] that concerns a node, except messages and requests: see `Step` in `src/events/step.rs` |
//! | `show logs`, `show members` | includes the terms of whole logs, or the members, in all following states |
//!
//! After each command, the cluster processes everything that follows from it without time passing. `----` ends a group of
//! commands. The lines below it, up to a blank line, are compared with the state of every node and with the replies since
//! the last comparison. More commands may follow.
//!
//! A [`Playground`] builds a scenario interactively; `raft-sim play` offers one in a terminal.
//!
//! Invariant: a scenario always has the same result, and the invariant checker observes every step.

mod playground;
mod stage;
mod traffic;

use std::fmt::Write as _;

pub use self::playground::Playground;
pub use self::stage::CommandError;
use self::stage::Stage;
use crate::judge::{Invariant, Violation};

/// A scenario that is invalid or had another result than expected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScenarioError {
    /// A command is invalid or impossible.
    #[error("line {line}: {error}")]
    Command {
        /// Number of the line, from 1.
        line: usize,
        /// Reason.
        error: CommandError,
    },
    /// The states differ from the expected ones.
    #[error("line {line}: expected\n{expected}found\n{found}")]
    Differs {
        /// Line where the expected states begin.
        line: usize,
        /// Expected states.
        expected: String,
        /// Actual states.
        found: String,
    },
    /// An invariant of Raft was violated.
    #[error("line {line}: {violation}")]
    Violation {
        /// Line of the last command.
        line: usize,
        /// The violation.
        violation: Violation,
    },
}

/// Runs a scenario.
///
/// # Errors
///
/// The first command that fails, or else the first difference from the expected states.
pub fn run(text: &str) -> Result<(), ScenarioError> {
    let differs = walk(text)?.into_iter().find(|(_, one, other)| one != other);
    differs.map_or(Ok(()), |(line, expected, found)| {
        Err(ScenarioError::Differs {
            line,
            expected,
            found,
        })
    })
}

/// Returns the scenario with the actual states in place of the expected ones.
///
/// # Errors
///
/// The first command that fails.
pub fn updated(text: &str) -> Result<String, ScenarioError> {
    let mut states = walk(text)?.into_iter().map(|(_, _, found)| found);
    let mut out = String::new();
    let mut skipping = false;
    for line in text.lines() {
        if line.trim() == "----" {
            let _ = writeln!(out, "----");
            out.push_str(&states.next().unwrap_or_default());
            skipping = true;
        } else if line.trim().is_empty() || !skipping {
            skipping = false;
            let _ = writeln!(out, "{line}");
        }
    }
    Ok(out)
}

/// Executes all commands. Returns the line number, the expected states and the actual ones for each `----`.
fn walk(text: &str) -> Result<Vec<(usize, String, String)>, ScenarioError> {
    let mut stage = None;
    let mut comparisons = Vec::new();
    let mut lines = text.lines().map(str::trim).zip(1..);
    while let Some((line, number)) = lines.next() {
        if line == "----" {
            let expected = lines.by_ref().take_while(|(line, _)| !line.is_empty());
            let expected = expected.map(|(line, _)| format!("{line}\n")).collect();
            let found = stage.as_mut().map_or(String::new(), Stage::states);
            comparisons.push((number + 1, expected, found));
        } else if !line.is_empty() && !line.starts_with('#') {
            carry_out(&mut stage, number, line)?;
        }
    }
    Ok(comparisons)
}

/// Executes the command of a line. The first one creates the stage.
fn carry_out(stage: &mut Option<Stage>, line: usize, command: &str) -> Result<(), ScenarioError> {
    let carried_out = crate::panics::caught(|| match stage {
        None => Stage::new(command).map(|new| *stage = Some(new)),
        Some(stage) => stage.command(command),
    });
    let violation = match carried_out {
        Ok(Ok(())) => stage
            .as_ref()
            .and_then(|stage| stage.world.violation().cloned()),
        Ok(Err(error)) => return Err(ScenarioError::Command { line, error }),
        Err(text) => Some(Violation::new(Invariant::NothingPanics, None, text)),
    };
    violated(line, violation)
}

/// Turns a violation after a line into an error.
fn violated(line: usize, violation: Option<Violation>) -> Result<(), ScenarioError> {
    match violation {
        Some(violation) => Err(ScenarioError::Violation { line, violation }),
        None => Ok(()),
    }
}
