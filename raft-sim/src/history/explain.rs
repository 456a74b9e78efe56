//! Explanations of counterexamples in words.
//!
//! Invariant: every statement about an operation follows from the operations of its key.

use std::{fmt, ptr};

use raft_core::collections::sort_by_key;

use super::model::{ModelKind, apply};
use super::operation::{Call, Operation, Value};
use super::shrink::Shrunk;

/// The most operations that are listed in a sentence.
const IN_A_SENTENCE: usize = 3;

/// The most operations in a separate list. Of more, it shows the last ones.
const IN_A_LIST: usize = 20;

/// A few operations of one key that no order explains, and the longest possible order.
///
/// `Display` prints an explanation of one or more lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// The JSON text of the key, or an empty string if the history has no keys.
    pub key: String,
    /// The relevant operations, by invocation.
    #[doc(hidden)]
    pub operations: Vec<Shown>,
    /// The value of the key before these operations.
    pub start: Value,
    /// The earlier operation that shows this value, if there is one.
    pub started_by: Option<Operation>,
    /// The longest possible order, as positions in `operations`.
    #[doc(hidden)]
    pub order: Vec<usize>,
    /// The value of the key after this order.
    pub value: Value,
    /// The operations of which one must come next, but none can.
    #[doc(hidden)]
    pub impossible: Vec<Impossible>,
    /// Operations that could come next, but make none of the impossible ones possible, as positions in `operations`.
    pub(super) useless: Vec<usize>,
    /// The total number of operations on this key.
    pub operations_of_key: usize,
}

/// An operation of a [`Counterexample`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shown {
    /// The recorded operation.
    pub operation: Operation,
    /// Whether the order must contain it. Otherwise its outcome was unknown at the end of the counterexample, or it
    /// may have taken effect before the start.
    pub required: bool,
}

/// An operation that cannot come next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Impossible {
    /// Its position in `operations`.
    pub operation: usize,
    /// The reason, as a clause.
    pub reason: String,
}

/// Creates the explanation of a shrunk counterexample.
pub(super) fn counterexample(
    key: &str,
    operations: &[&Operation],
    shrunk: Shrunk<'_>,
    model: ModelKind,
) -> Counterexample {
    let mut items = shrunk.items;
    let start = shrunk.start;
    let refuted = shrunk.refuted;
    sort_by_key(&mut items, |item| (item.invoked, item.source));
    let mut value = start.value.clone();
    for source in &refuted.order {
        let possible = apply(&operations[*source].call, &mut value);
        assert!(possible, "the order that the search found is possible");
    }
    let places = |sources: &[usize]| -> Vec<usize> {
        let place = |source: &usize| items.iter().position(|item| item.source == *source);
        sources.iter().filter_map(place).collect()
    };
    let past = Past { operations, model };
    let reason = |place: usize| Impossible {
        operation: place,
        reason: past.reason(operations[items[place].source], &value),
    };
    let shown = items.iter().map(|item| Shown {
        operation: operations[item.source].clone(),
        required: item.returned.is_some(),
    });
    Counterexample {
        key: key.to_owned(),
        start: start.value.clone(),
        started_by: start.shown_by.map(|source| operations[source].clone()),
        order: places(&refuted.order),
        impossible: places(&refuted.refused).into_iter().map(reason).collect(),
        useless: places(&refuted.useless),
        operations: shown.collect(),
        operations_of_key: operations.len(),
        value,
    }
}

/// All operations of the key, in which reasons are searched.
struct Past<'a> {
    operations: &'a [&'a Operation],
    model: ModelKind,
}

impl Past<'_> {
    /// Returns the reason why `operation` cannot come next while the key has this value.
    fn reason(&self, operation: &Operation, value: &Value) -> String {
        let verb = verb(&operation.call);
        let by = by(operation);
        let found = |seen| brief(seen) + &self.fate(operation, seen, value);
        match &operation.call {
            Call::Read(seen) => format!("read {by} returned {}", found(seen)),
            Call::Cas { old, .. } if operation.call.is_failed_cas() => {
                format!("{verb} {by} found a value other than {}", brief(old))
            }
            Call::Cas { old, .. } => format!("{verb} {by} found {}", found(old)),
            Call::Write(_) | Call::Append(_) => {
                let what = match self.model {
                    ModelKind::Register => "a register",
                    ModelKind::Kv => "a value that is not a string",
                };
                format!("{verb} {by} was applied to {what}")
            }
        }
    }

    fn others(&self, operation: &Operation) -> impl Iterator<Item = &Operation> {
        let all = self.operations.iter().copied();
        all.filter(move |other| !ptr::eq(*other, operation))
    }

    /// Returns a relative clause about the origin of the value that `operation` observed.
    fn fate(&self, operation: &Operation, seen: &Value, value: &Value) -> String {
        if self.operations.iter().any(|other| other.call.is_append()) {
            return compare_texts(seen, value);
        }
        let writes = |other: &&Operation| other.call.produced() == Some(seen);
        let writers: Vec<&Operation> = self.others(operation).filter(writes).collect();
        if *seen == Value::Null && writers.is_empty() {
            return self.overwriter(operation, seen, None);
        }
        let Some(earliest) = writers.iter().min_by_key(|writer| writer.invoked) else {
            return self.unwritten(operation, seen);
        };
        if *seen == Value::Null {
            return String::new();
        }
        if operation.returned.is_some_and(|at| at < earliest.invoked) {
            return format!(", which was written only later: {}", named(earliest));
        }
        // If the last value to be completed was certainly overwritten, all were.
        let returns: Option<Vec<u64>> = writers.iter().map(|writer| writer.returned).collect();
        let last = returns.and_then(|returns| returns.into_iter().max());
        let clause = last.map(|last| self.overwriter(operation, seen, Some(last)));
        clause.unwrap_or_default()
    }

    /// Returns the clause for a value that was never written. Some clients write numbers and read them as strings.
    fn unwritten(&self, operation: &Operation, seen: &Value) -> String {
        let plain = |value: &Value| value.to_string().trim_matches('"').to_owned();
        let seen = plain(seen);
        let mut written = self
            .others(operation)
            .filter_map(|other| other.call.produced());
        match written.find(|value| plain(value) == seen).map(brief) {
            Some(it) => format!(", which was never written: the type differs from that of {it}"),
            None => ", which was never written".to_owned(),
        }
    }

    /// Describes the operation that certainly replaced `seen`, which was written at `since`, before `operation`
    /// began.
    fn overwriter(&self, operation: &Operation, seen: &Value, since: Option<u64>) -> String {
        let replaces = |other: &&Operation| {
            !other.call.only_observes()
                && other.call.produced().is_some_and(|value| value != seen)
                && other.returned.is_some_and(|time| time < operation.invoked)
        };
        let replacing = self.others(operation).filter(replaces);
        let latest = replacing.max_by_key(|other| other.invoked);
        let latest = latest.filter(|other| since.is_none_or(|since| since < other.invoked));
        let clause = |other| format!(", which was overwritten before it began by {other}");
        latest.map(named).map_or_else(String::new, clause)
    }
}

/// Describes the difference between an observed string and the value of the key.
fn compare_texts(seen: &Value, value: &Value) -> String {
    let (Value::Text(seen), Value::Text(value)) = (seen, value) else {
        return String::new();
    };
    if let Some(rest) = value.strip_prefix(seen.as_str()) {
        return format!(", without the last {}", brief(&rest.into()));
    }
    if let Some(rest) = seen.strip_prefix(value.as_str()) {
        return format!(", with {} more", brief(&rest.into()));
    }
    let same = seen.bytes().zip(value.bytes()).take_while(|(a, b)| a == b);
    format!(", which differs from byte {} on", same.count())
}

/// Returns a value as one line, shortened if it is long.
pub(super) fn brief(value: &Value) -> String {
    let text = value.to_string();
    let length = text.chars().count();
    if length <= 48 {
        return text;
    }
    let start: String = text.chars().take(24).collect();
    let end: String = text.chars().skip(length - 12).collect();
    format!("{start}…{end} ({length} characters)")
}

/// Describes a call.
pub(super) fn verb(call: &Call) -> String {
    match call {
        Call::Read(value) => format!("read {}", brief(value)),
        Call::Write(value) => format!("write {}", brief(value)),
        Call::Cas { old, new, .. } => {
            let failed = if call.is_failed_cas() { "failed " } else { "" };
            format!("{failed}cas {} to {}", brief(old), brief(new))
        }
        Call::Append(suffix) => format!("append {}", brief(&suffix.as_str().into())),
    }
}

/// Returns the lines or times of an operation.
fn origin(operation: &Operation) -> String {
    let place = match (operation.lines, operation.returned) {
        (Some(lines), _) => match lines.completed {
            Some(completed) => format!("lines {}..{completed}", lines.invoked),
            None => format!("line {}", lines.invoked),
        },
        (None, Some(returned)) => format!("at {}..{returned}", operation.invoked),
        (None, None) => format!("at {}", operation.invoked),
    };
    match operation.returned {
        Some(_) => place,
        None => format!("{place}, outcome unknown"),
    }
}

fn by(operation: &Operation) -> String {
    format!("by process {} ({})", operation.process, origin(operation))
}

/// Describes an operation with its process and its lines or times.
pub(super) fn named(operation: &Operation) -> String {
    let verb = verb(&operation.call);
    let origin = origin(operation);
    format!("{verb} (process {}, {origin})", operation.process)
}

/// Joins names as in `a, b and c`.
pub(super) fn list(names: &[String], conjunction: &str) -> String {
    match names {
        [] => String::new(),
        [only] => only.clone(),
        [first @ .., last] => format!("{} {conjunction} {last}", first.join(", ")),
    }
}

impl Counterexample {
    /// Returns the verdict, as the start of a sentence.
    pub(super) fn title(&self) -> String {
        if self.key.is_empty() {
            "the history is not linearizable".to_owned()
        } else {
            format!("key {} is not linearizable", self.key)
        }
    }

    /// Describes the operations of the order, with the one that shows the start.
    fn ordered(&self) -> Vec<String> {
        let order = self.order.iter();
        let order = order.map(|place| &self.operations[*place].operation);
        self.started_by.iter().chain(order).map(named).collect()
    }

    /// Returns a clause about the result of the order.
    pub(super) fn reached(&self) -> String {
        let value = brief(&self.value);
        let names = self.ordered();
        let count = names.len();
        match names.as_slice() {
            [] => format!("initially the value is {value}"),
            _ if count <= IN_A_SENTENCE => {
                format!("after {} the value is {value}", list(&names, "and"))
            }
            [.., last] => {
                format!("after {count} operations, the last of them {last}, the value is {value}")
            }
        }
    }

    /// Returns clauses with the reasons why the order cannot continue.
    pub(super) fn obstacles(&self) -> Vec<String> {
        let mut clauses: Vec<String> = self
            .impossible
            .iter()
            .map(|impossible| impossible.reason.clone())
            .collect();
        if !self.useless.is_empty() {
            let first = self.useless.iter().take(IN_A_SENTENCE);
            let first = first.map(|place| &self.operations[*place].operation);
            let mut named: Vec<String> = first.map(named).collect();
            let more = self.useless.len() - named.len();
            if more > 0 {
                named.push(format!("{more} more of unknown outcome"));
            }
            let verdict = " may have taken effect, but that does not explain the results";
            clauses.push(list(&named, "and") + verdict);
        }
        clauses
    }

    /// Returns a clause about the number of relevant operations.
    pub(super) fn extent(&self) -> String {
        let shown = self.operations.len() + usize::from(self.started_by.is_some());
        let all = self.operations_of_key;
        if shown == all {
            format!("all {all} operations of the key matter")
        } else {
            format!("{shown} of {all} operations of the key matter")
        }
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let obstacles = self.obstacles().join("; ");
        write!(f, "{}: {}; {obstacles}", self.title(), self.reached())?;
        let names = self.ordered();
        if names.len() > IN_A_SENTENCE {
            write!(f, "\nthe longest possible order ends with:")?;
            let skipped = names.len().saturating_sub(IN_A_LIST);
            for (name, number) in names.iter().zip(1..).skip(skipped) {
                write!(f, "\n{number:>6}. {name}")?;
            }
        }
        write!(f, "\n{}", self.extent())
    }
}
