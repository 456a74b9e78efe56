//! The result of a command: its text, its JSON, and its exit code.
//!
//! Invariant: with `--json`, standard output has one object, whose `error` is null exactly if the
//! command has succeeded.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use raft_core::groups::{ProcedureError, Report};
use raft_threaded::{AdminError, RemoteError};
use serde_json::{Value, json};

/// The exit codes, which are those of `raft-kv`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Failed = 1,
    Usage = 2,
    OutcomeUnknown = 3,
    OutputLost = 4,
}

/// The result of a command, as text and as JSON.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) lines: Vec<String>,
    /// A JSON object, or null.
    pub(crate) fields: Value,
}

/// A command that has not succeeded.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    pub(crate) message: String,
    /// Its partial result.
    partial: Outcome,
}

impl Outcome {
    /// Returns the outcome of a command that has only a sentence to say.
    pub(crate) fn said(sentence: String) -> Self {
        Self {
            lines: vec![sentence],
            fields: Value::Null,
        }
    }

    /// Returns the outcome of a procedure, with a line for each unfinished group after the summary.
    pub(crate) fn of_report(report: &Report, summary: Option<String>) -> Self {
        let mut outcome = Self::of_groups(
            report
                .unfinished
                .iter()
                .map(|(group, error)| (group.0, error)),
        );
        outcome.lines.splice(0..0, summary);
        outcome.fields["total"] = json!(report.total);
        outcome.fields["finished"] = json!(report.finished);
        outcome.fields["silent"] = json!(report.silent);
        outcome.fields["cut_off"] = json!(report.cut_off);
        outcome
    }

    /// Returns the outcome of a check, which says `summary` if it has found no problem.
    pub(crate) fn of_check(
        problems: &[String],
        warnings: &[String],
        summary: String,
    ) -> Result<Self, Failure> {
        let fields = json!({ "problems": problems, "warnings": warnings });
        let mut lines = Vec::from_iter(warnings.iter().map(|text| format!("warning: {text}")));
        if problems.is_empty() {
            lines.push(summary);
            return Ok(Self { lines, fields });
        }
        lines.extend_from_slice(problems);
        Self { lines, fields }.unless(&["the cluster is not healthy".to_string()])
    }

    fn of_groups(unfinished: impl Iterator<Item = (u64, impl Display)>) -> Self {
        let mut lines = Vec::new();
        let mut items = Vec::new();
        for (group, error) in unfinished {
            lines.push(format!("group {group}: {error}"));
            items.push(json!({ "group": group, "error": error.to_string() }));
        }
        let fields = json!({ "unfinished": items });
        Self { lines, fields }
    }

    /// Returns this outcome as a success, or as the partial result of a failure if there are problems.
    pub(crate) fn unless(self, problems: &[String]) -> Result<Self, Failure> {
        if problems.is_empty() {
            return Ok(self);
        }
        Err(Failure {
            code: Code::Failed,
            message: problems.join("; "),
            partial: self,
        })
    }
}

impl Failure {
    pub(crate) fn usage(message: impl Display) -> Self {
        Self::new(Code::Usage, message)
    }

    pub(crate) fn new(code: Code, message: impl Display) -> Self {
        Self {
            code,
            message: message.to_string(),
            partial: Outcome::default(),
        }
    }

    /// Replaces the message, and keeps the details.
    pub(crate) fn saying(self, message: String) -> Self {
        Self { message, ..self }
    }
}

impl From<RemoteError> for Failure {
    fn from(error: RemoteError) -> Self {
        AdminError::from(error).into()
    }
}

impl From<AdminError> for Failure {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the enum is open")]
    fn from(error: AdminError) -> Self {
        let (message, partial) = match &error {
            AdminError::Incomplete(report) => {
                // The lines of the output name all groups.
                let mut summary = Report::clone(report);
                summary.unfinished.clear();
                (summary.to_string(), Outcome::of_report(report, None))
            }
            AdminError::Groups(failed) => (
                format!("{} groups have failed; any others are done", failed.len()),
                Outcome::of_groups(failed.iter().map(|(group, cause)| (group.0, cause))),
            ),
            AdminError::Obstacle(ProcedureError::InvalidHosts) | AdminError::Placement { .. } => {
                return Self::usage(error);
            }
            AdminError::Remote(RemoteError::Unknown { .. } | RemoteError::ReplyLost(_)) => {
                return Self::new(
                    Code::OutcomeUnknown,
                    format_args!("{error}; repeat the command to finish"),
                );
            }
            _ => return Self::new(Code::Failed, error),
        };
        Self {
            code: Code::Failed,
            message,
            partial,
        }
    }
}

/// Returns the lines of a table, whose columns are as wide as their widest cells.
pub(crate) fn table<const N: usize>(head: [&str; N], rows: Vec<[String; N]>) -> Vec<String> {
    let rows = Vec::from_iter([head.map(String::from)].into_iter().chain(rows));
    let mut widths = [0; N];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.len().max(*width);
        }
    }
    let line = |row: &[String; N]| {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"));
        Vec::from_iter(cells).join("  ").trim_end().to_string()
    };
    rows.iter().map(line).collect()
}

/// Returns items with commas between them, or a dash for none.
pub(crate) fn joined(items: impl IntoIterator<Item = impl Display>) -> String {
    let texts = Vec::from_iter(items.into_iter().map(|item| item.to_string()));
    if texts.is_empty() {
        "-".to_string()
    } else {
        texts.join(",")
    }
}

/// Returns a number of groups in words.
pub(crate) fn counted(groups: usize) -> String {
    match groups {
        1 => "1 group".to_string(),
        _ => format!("{groups} groups"),
    }
}

/// Prints the result of a command, and returns its exit code.
pub(crate) fn finish(result: Result<Outcome, Failure>, as_json: bool) -> ExitCode {
    let (mut outcome, error) = match result {
        Ok(outcome) => (outcome, None),
        Err(Failure {
            code,
            message,
            partial,
        }) => (partial, Some((code, message))),
    };
    if as_json {
        outcome.fields["error"] = json!(error.as_ref().map(|(_, message)| message));
        outcome.lines = vec![outcome.fields.to_string()];
    }

    // A reader that closes the pipe early, like `head`, is no error.
    let lost = print(&outcome.lines)
        .err()
        .filter(|error| error.kind() != ErrorKind::BrokenPipe);
    let lost = lost.map(|error| {
        (
            Code::OutputLost,
            format!("the command was carried out, but its output is lost: {error}"),
        )
    });
    let Some((code, message)) = error.or(lost) else {
        return ExitCode::SUCCESS;
    };
    let _ = writeln!(io::stderr(), "raft-hosts: {message}");
    ExitCode::from(code as u8)
}

fn print(lines: &[String]) -> io::Result<()> {
    let mut output = io::BufWriter::new(io::stdout().lock());
    for line in lines {
        writeln!(output, "{line}")?;
    }
    output.flush()
}
