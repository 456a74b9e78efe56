//! Operations from the lines of their invocations and completions.
//!
//! Invariant: each line belongs to an operation or is counted as skipped.

use std::collections::BTreeMap;
use std::fmt;

use super::format::{Event, Head, HistoryError, Kind, Place};
use super::json::Json;
use super::operation::{Call, Lines, Operation, Value};

/// The content of a history file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Operations {
    /// The operations, in the order of their invocations.
    pub operations: Vec<Operation>,
    /// The numbers of skipped lines.
    pub skipped: Skipped,
}

/// The numbers of lines that say nothing about the values of the keys, by reason. `Display` prints a summary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Skipped {
    /// Lines of Jepsen's nemesis, which causes faults.
    pub nemesis: usize,
    /// Lines of operations that failed, and so had no effect.
    pub failed: usize,
    /// Lines of `cas` operations that failed, but are not marked as failed comparisons.
    pub failed_cas: usize,
    /// Lines of reads without a result.
    pub reads: usize,
}

impl Skipped {
    /// Returns the number of all skipped lines.
    #[must_use]
    pub const fn total(&self) -> usize {
        self.nemesis + self.failed + self.failed_cas + self.reads
    }
}

impl fmt::Display for Skipped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total = self.total();
        let plural = if total == 1 { "" } else { "s" };
        write!(f, "skipped {total} line{plural}")?;
        let unmarked = "of failed cas not marked as failed comparisons";
        let reasons = [
            (self.nemesis, "of the nemesis"),
            (self.failed, "of failed operations"),
            (self.failed_cas, unmarked),
            (self.reads, "of reads without a result"),
        ];
        let reasons = reasons.iter().filter(|(lines, _)| *lines > 0);
        for ((lines, reason), separator) in reasons.zip([": ", ", ", ", ", ", "]) {
            write!(f, "{separator}{lines} {reason}")?;
        }
        Ok(())
    }
}

/// An operation without a completion so far.
#[derive(Debug)]
struct Open {
    head: Head,
    /// `None` for a read.
    call: Option<Call>,
}

/// Matches invocations with their completions.
pub(super) fn pair(events: Vec<Event>) -> Result<Operations, HistoryError> {
    let mut open: BTreeMap<u64, Open> = BTreeMap::new();
    let mut history = Operations::default();
    let operations = &mut history.operations;
    let skipped = &mut history.skipped;
    for (head, kind) in events {
        let place = Place(head.line);
        let process = head.process;
        if let Kind::Invoke(call) = kind {
            if let Some(earlier) = open.get(&process) {
                let line = earlier.head.line;
                let expected =
                    format!("a completion of the invoke of process {process} on line {line}");
                return Err(place.error(expected, head.described("invoke")));
            }
            open.insert(process, Open { head, call });
            continue;
        }
        let found = |expected| place.error(expected, head.described(kind.name()));
        let Some(invoked) = open.remove(&process) else {
            let time = head.time;
            return Err(found(format!(
                "an invoke of process {process} before this, at time {time} or earlier"
            )));
        };
        let same_key = head.key.is_none() || head.key == invoked.head.key;
        if invoked.head.function != head.function || !same_key {
            let line = invoked.head.line;
            let invoke = invoked.head.described("invoke");
            return Err(found(format!("a completion of line {line}, {invoke}")));
        }
        operations.extend(complete(invoked, &head, kind, skipped)?);
    }
    for open in open.into_values() {
        operations.extend(open.unknown(None, skipped));
    }
    operations.sort_by_key(|operation| (operation.invoked, operation.lines));
    Ok(history)
}

/// Returns the completed operation, or `None` if it contains no information.
fn complete(
    open: Open,
    head: &Head,
    kind: Kind,
    skipped: &mut Skipped,
) -> Result<Option<Operation>, HistoryError> {
    let call = match (kind, &open.call) {
        (Kind::Invoke(_) | Kind::Info, _) => return Ok(open.unknown(Some(head.line), skipped)),
        (Kind::Ok(found), _) => open.result(&found, Place(head.line))?,
        (Kind::Fail { compared: true }, Some(Call::Cas { old, new, .. })) => Call::Cas {
            old: old.clone(),
            new: new.clone(),
            succeeded: false,
        },
        (Kind::Fail { .. }, Some(Call::Cas { .. })) => {
            skipped.failed_cas += 2;
            return Ok(None);
        }
        (Kind::Fail { .. }, Some(Call::Read(_) | Call::Write(_) | Call::Append(_)) | None) => {
            skipped.failed += 2;
            return Ok(None);
        }
    };
    Ok(Some(open.operation(call, Some(head.line), Some(head.time))))
}

impl Open {
    /// Returns the call with its result, from the `value` of the completion.
    fn result(&self, found: &Json, place: Place) -> Result<Call, HistoryError> {
        let call = self.call.as_ref();
        let is_missing = matches!(found, Json::Missing | Json::Scalar(Value::Null));
        let value = match (&self.head.in_value, found.split()) {
            (Some(key), Some((same, value))) if key == same => value,
            (Some(key), _) if call.is_none() || !is_missing => {
                let key = Json::Scalar(key.clone());
                return Err(place.error(format!("[{key}, value] as `value`"), found));
            }
            _ => found.clone(),
        };
        let call = match (call, &value) {
            (Some(call), _) => call,
            (None, Json::Scalar(value)) => return Ok(Call::Read(value.clone())),
            (None, _) => return Err(place.error("the scalar `value` that was read", found)),
        };
        let invoked = match call {
            Call::Read(value) | Call::Write(value) => Json::Scalar(value.clone()),
            Call::Cas { old, new, .. } => Json::Pair(old.clone(), new.clone()),
            Call::Append(suffix) => Json::Scalar(suffix.as_str().into()),
        };
        // Some tools write null if there is no value.
        if !is_missing && value != invoked {
            let expected = format!("{invoked} again, or no `value`");
            return Err(place.error(expected, found));
        }
        Ok(call.clone())
    }

    /// Returns the operation with an unknown outcome, or `None` for a read.
    fn unknown(mut self, completed: Option<usize>, skipped: &mut Skipped) -> Option<Operation> {
        let Some(call) = self.call.take() else {
            skipped.reads += 1 + usize::from(completed.is_some());
            return None;
        };
        Some(self.operation(call, completed, None))
    }

    fn operation(self, call: Call, completed: Option<usize>, returned: Option<u64>) -> Operation {
        Operation {
            process: self.head.process,
            key: self.head.key.unwrap_or_default(),
            call,
            invoked: self.head.time,
            returned,
            lines: Some(Lines {
                invoked: self.head.line,
                completed,
            }),
        }
    }
}
