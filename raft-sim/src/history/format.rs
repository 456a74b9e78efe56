//! Lines of history files. The format is described in the parent module.
//!
//! Invariant: each error has a line number, and no input makes the parser panic.

use std::fmt::{Display, Write};
use std::io::{self, BufRead};

use super::edn;
use super::explain::list;
use super::json::{Fields, Json};
use super::model::ModelKind;
use super::operation::{Call, Operation, Value};
use super::pairing::{Operations, pair};

/// An error in a history file.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The file could not be read.
    #[error("cannot read line {line}: {source}")]
    Io {
        /// The line number, from 1.
        line: usize,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A line has unexpected content.
    #[error("line {line}: expected {expected}, found {found}")]
    Line {
        /// The line number, from 1.
        line: usize,
        /// The expected content.
        expected: String,
        /// The actual content.
        found: String,
    },
}

/// The reasons that mark a failed `cas` as a failed comparison. The first one is written by [`to_json_lines`].
const COMPARISON_FAILED: [&str; 4] = [
    "cas-failed",
    "comparison-failed",
    "did-not-succeed",
    "precondition-failed",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Function {
    Read,
    Write,
    Cas,
    Append,
}

impl Function {
    const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Cas => "cas",
            Self::Append => "append",
        }
    }

    /// Splits the `value` of an invocation into key and value, if it has both.
    fn split(self, value: &Json) -> Option<(&Value, Json)> {
        let (key, inner) = value.split()?;
        let has_both = match self {
            Self::Read => inner == Json::Scalar(Value::Null),
            Self::Write | Self::Append => matches!(inner, Json::Scalar(_)),
            Self::Cas => matches!(inner, Json::Pair(..)),
        };
        has_both.then_some((key, inner))
    }
}

#[derive(Debug)]
pub(super) enum Kind {
    /// The call, as far as it is known at the invocation. `None` for a read.
    Invoke(Option<Call>),
    Ok(Json),
    /// A failure, and whether it was a comparison that failed.
    Fail {
        compared: bool,
    },
    Info,
}

/// Fields that all lines have.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) line: usize,
    /// The number of the line if it has no time.
    pub(super) time: u64,
    pub(super) process: u64,
    pub(super) function: Function,
    /// `None` if the line has no key.
    pub(super) key: Option<String>,
    /// The key, if the values of the operation are arrays of the key and the value.
    pub(super) in_value: Option<Value>,
}

/// A parsed line.
pub(super) type Event = (Head, Kind);

/// Reads a history. Returns its operations in the order of their invocations.
///
/// Lines without information, such as those of failed reads, are skipped. The [module](super)
/// describes the format.
///
/// # Errors
///
/// The first line that cannot be read or parsed; otherwise the first one by time that contradicts earlier ones.
pub fn parse(text: impl BufRead, model: ModelKind) -> Result<Vec<Operation>, HistoryError> {
    Operations::parse(text, model).map(|history| history.operations)
}

impl Operations {
    /// Reads a history.
    ///
    /// # Errors
    ///
    /// Those of [`parse`].
    pub fn parse(mut text: impl BufRead, model: ModelKind) -> Result<Self, HistoryError> {
        let mut events = Vec::new();
        let mut nemesis = 0;
        let mut timed = false;
        let mut untimed = None;
        let mut bytes = Vec::new();
        for line in 1.. {
            bytes.clear();
            let unreadable = |source| HistoryError::Io { line, source };
            read_line(&mut text, &mut bytes).map_err(unreadable)?;
            if bytes.is_empty() {
                break;
            }
            let bytes = bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&bytes);
            let bytes = bytes.trim_ascii();
            if bytes.is_empty() {
                continue;
            }
            let place = Place(line);
            let fields = place.fields(bytes)?;
            if fields.process.name() == Some("nemesis") {
                nemesis += 1;
                continue;
            }
            if fields.time == Json::Missing {
                untimed = untimed.or(Some(place));
            } else {
                timed = true;
            }
            events
                .try_reserve(1)
                .map_err(|error| unreadable(error.into()))?;
            events.push(place.event(fields, model)?);
        }
        if let Some(place) = untimed.filter(|_| timed) {
            return Err(place.no_number("time", &Json::Missing));
        }
        // The sort is stable, so lines of equal times stay in order.
        events.sort_by_key(|(head, _)| head.time);
        let mut history = pair(events)?;
        history.skipped.nemesis = nemesis;
        Ok(history)
    }
}

/// Appends a line to `bytes`. Fails if it does not fit into memory, where `read_until` aborts.
fn read_line(text: &mut impl BufRead, bytes: &mut Vec<u8>) -> io::Result<()> {
    const STEP_BYTES: usize = 8 << 10;
    loop {
        bytes.try_reserve(STEP_BYTES)?;
        let mut step = io::Read::take(&mut *text, STEP_BYTES as u64);
        if step.read_until(b'\n', bytes)? == 0 || bytes.ends_with(b"\n") {
            return Ok(());
        }
    }
}

/// Some editors write it at the start of a file.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// A line number, for errors.
#[derive(Clone, Copy)]
pub(super) struct Place(pub(super) usize);

impl Place {
    pub(super) fn error(self, expected: impl Display, found: impl Display) -> HistoryError {
        HistoryError::Line {
            line: self.0,
            expected: expected.to_string(),
            found: found.to_string(),
        }
    }

    fn fields(self, bytes: &[u8]) -> Result<Fields, HistoryError> {
        if edn::is_edn(bytes) {
            return edn::fields(bytes).map_err(|found| self.error("an EDN map", found));
        }
        if bytes[0] != b'{' {
            let start = String::from_utf8_lossy(&bytes[..bytes.len().min(20)]);
            let found = format!("text that starts {start:?}");
            return Err(self.error("a JSON object or an EDN map", found));
        }
        serde_json::from_slice(bytes).map_err(|error| {
            // Each line is parsed separately, so the line number in the message is always 1.
            let reason = error.to_string();
            let reason = reason.split(" at line ").next().unwrap_or_default();
            let column = error.column();
            self.error("a JSON object", format!("{reason} at column {column}"))
        })
    }

    fn event(self, mut fields: Fields, model: ModelKind) -> Result<Event, HistoryError> {
        let function = self.function(&fields.f, model)?;
        let time = if fields.time == Json::Missing {
            self.0 as u64
        } else {
            self.number("time", &fields.time)?
        };
        let process = self.number("process", &fields.process)?;
        let mut in_value = None;
        if fields.key == Json::Missing
            && fields.kind.name() == Some("invoke")
            && let Some((key, value)) = function.split(&fields.value)
        {
            in_value = Some(key.clone());
            fields.key = Json::Scalar(key.clone());
            fields.value = value;
        }
        let key = match &fields.key {
            Json::Missing => None,
            Json::Scalar(key) => Some(key.to_string()),
            found @ (Json::Pair(..) | Json::Keyed(..) | Json::Listed(_) | Json::Other(_)) => {
                return Err(self.error("a scalar `key`", found));
            }
        };
        let head = Head {
            line: self.0,
            time,
            process,
            function,
            key,
            in_value,
        };
        Ok((head, self.kind(fields, function)?))
    }

    fn number(self, name: &str, json: &Json) -> Result<u64, HistoryError> {
        if let Json::Scalar(Value::Integer(number)) = json
            && let Ok(number) = u64::try_from(*number)
        {
            return Ok(number);
        }
        Err(self.no_number(name, json))
    }

    fn no_number(self, name: &str, found: &Json) -> HistoryError {
        self.error(format!("a whole number of 64 bits as `{name}`"), found)
    }

    fn function(self, json: &Json, model: ModelKind) -> Result<Function, HistoryError> {
        use Function::{Append, Cas, Read, Write};
        let functions: &[Function] = match model {
            ModelKind::Register => &[Read, Write, Cas],
            ModelKind::Kv => &[Read, Write, Cas, Append],
        };
        let mut all = functions.iter().copied();
        let named = all.find(|function| json.name() == Some(function.name()));
        named.ok_or_else(|| {
            let quoted = functions
                .iter()
                .map(|function| format!("`{}`", function.name()));
            let names = list(&quoted.collect::<Vec<_>>(), "or");
            self.error(format!("{names} as `f` in the model `{model}`"), json)
        })
    }

    fn kind(self, fields: Fields, function: Function) -> Result<Kind, HistoryError> {
        match fields.kind.name() {
            Some("invoke") => Ok(Kind::Invoke(self.call(function, fields.value)?)),
            Some("ok") => Ok(Kind::Ok(fields.value)),
            Some("fail") => {
                // Some clients add details: `[reason, message]`.
                let reason = fields.error.first();
                let is_comparison = |reason| COMPARISON_FAILED.contains(&reason);
                let compared = reason.name().is_some_and(is_comparison);
                Ok(Kind::Fail { compared })
            }
            Some("info") => Ok(Kind::Info),
            _ => Err(self.error("`invoke`, `ok`, `fail` or `info` as `type`", fields.kind)),
        }
    }

    fn call(self, function: Function, value: Json) -> Result<Option<Call>, HistoryError> {
        match (function, value) {
            (Function::Read, _) => Ok(None),
            (Function::Write, Json::Scalar(value)) => Ok(Some(Call::Write(value))),
            (Function::Cas, Json::Pair(old, new)) => Ok(Some(Call::Cas {
                old,
                new,
                succeeded: true,
            })),
            (Function::Append, Json::Scalar(Value::Text(suffix))) => Ok(Some(Call::Append(suffix))),
            (Function::Write, found) => Err(self.error("a scalar `value` to write", found)),
            (Function::Cas, found) => Err(self.error("[old, new] as `value` of cas", found)),
            (Function::Append, found) => Err(self.error("a string `value` to append", found)),
        }
    }
}

impl Kind {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Invoke(_) => "invoke",
            Self::Ok(_) => "ok",
            Self::Fail { .. } => "fail",
            Self::Info => "info",
        }
    }
}

impl Head {
    /// Describes the line for error messages.
    pub(super) fn described(&self, kind: &str) -> String {
        let key = self.key.as_deref().map(|key| format!(" of key {key}"));
        let key = key.unwrap_or_default();
        format!("{kind} of {}{key}", self.function.name())
    }
}

/// The `type` of a line that is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LineType {
    Invoke,
    Ok,
    Fail,
    Info,
}

impl LineType {
    const fn name(self) -> &'static str {
        match self {
            Self::Invoke => "invoke",
            Self::Ok => "ok",
            Self::Fail => "fail",
            Self::Info => "info",
        }
    }
}

/// Writes a history in the format that [`parse`] reads. Each process must have at most one open operation at a
/// time.
///
/// A key that is not valid JSON is written as a string. Reads without a result are written as `info`.
///
/// ```
/// use raft_sim::history::{Call, ModelKind, Operation, parse, to_json_lines};
///
/// let written = [Operation::new(0, "x", Call::Write(1.into()), 10, Some(20))];
/// let text = to_json_lines(&written);
/// let read = parse(text.as_bytes(), ModelKind::Register)?;
/// assert_eq!(read[0].call, written[0].call);
/// # Ok::<(), raft_sim::history::HistoryError>(())
/// ```
#[must_use]
pub fn to_json_lines(operations: &[Operation]) -> String {
    let mut operations: Vec<&Operation> = operations.iter().collect();
    operations.sort_by_key(|operation| {
        (
            operation.invoked,
            operation.returned.is_none(),
            operation.returned,
        )
    });
    let mut lines: Vec<(u64, &Operation, LineType)> = Vec::new();
    for operation in operations {
        lines.push((operation.invoked, operation, LineType::Invoke));
        lines.push(match operation.returned {
            // The time at which an outcome became unknown is irrelevant, and the process may continue.
            None => (operation.invoked, operation, LineType::Info),
            Some(time) if operation.call.is_failed_cas() => (time, operation, LineType::Fail),
            Some(time) => (time, operation, LineType::Ok),
        });
    }
    lines.sort_by_key(|(time, _, _)| *time);
    let mut text = String::new();
    for (index, (time, operation, kind)) in lines.into_iter().enumerate() {
        let process = operation.process;
        let (function, value) = match &operation.call {
            Call::Read(_) if kind == LineType::Invoke => ("read", "null".to_owned()),
            Call::Read(value) => ("read", value.to_string()),
            Call::Write(value) => ("write", value.to_string()),
            Call::Cas { old, new, .. } => ("cas", format!("[{old},{new}]")),
            Call::Append(suffix) => ("append", Value::from(suffix.as_str()).to_string()),
        };
        let key = match operation.key.as_str() {
            "" => String::new(),
            key if serde_json::from_str::<serde_json::Value>(key).is_ok() => {
                format!(r#","key":{key}"#)
            }
            key => format!(r#","key":{}"#, Value::from(key)),
        };
        let error = match kind {
            LineType::Fail => format!(r#","error":"{}""#, COMPARISON_FAILED[0]),
            LineType::Invoke | LineType::Ok | LineType::Info => String::new(),
        };
        let kind = kind.name();
        writeln!(
            text,
            r#"{{"index":{index},"time":{time},"process":{process},"type":"{kind}","f":"{function}"{key},"value":{value}{error}}}"#,
        )
        .expect("writing to a string cannot fail");
    }
    text
}
