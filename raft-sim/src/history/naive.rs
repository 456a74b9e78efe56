//! Test support: random histories, and a checker that tries every order.

use super::budget::Budget;
use super::model::{ModelKind, apply};
use super::operation::{Call, Operation, Value};
use super::search::Item;

/// The kind, two values, the invocation time and the duration.
pub(super) type Drawn = (u8, (u8, u8), u8, u8);

/// Returns a budget of this many steps, without a time limit.
pub(super) fn budget(steps: u64) -> Budget<'static> {
    let mut budget = Budget::new(Box::leak(Box::new(|| false)));
    budget.left = steps;
    budget
}

fn value(number: u8, text: bool) -> Value {
    match (number % 4, text) {
        (0, _) => Value::Null,
        (number, false) => u64::from(number).into(),
        (1, true) => "a".into(),
        (2, true) => "ab".into(),
        (_, true) => "".into(),
    }
}

fn call(kind: u8, first: u8, second: u8, text: bool) -> Call {
    match kind % if text { 7 } else { 5 } {
        0 | 1 => Call::Read(value(first, text)),
        2 => Call::Write(value(first, text)),
        kind @ (3 | 4) => Call::Cas {
            old: value(first, text),
            new: value(second, text),
            succeeded: kind == 3,
        },
        _ => Call::Append(["a", "b", "ab", ""][usize::from(first % 4)].to_owned()),
    }
}

/// The most operations for which the checker is fast enough.
const MOST: usize = 7;

/// Creates operations with few different values and times, so that many histories are linearizable and many are
/// not. Each operation has its own process.
pub(super) fn operations(drawn: &[Drawn], model: ModelKind) -> Vec<Operation> {
    let mut operations = Vec::new();
    for ((kind, (first, second), start, length), process) in drawn.iter().take(MOST).zip(0..) {
        let invoked = u64::from(start % 8);
        let returned = (length % 4 != 0).then(|| invoked + u64::from(length % 7));
        let call = call(*kind, *first, *second, model == ModelKind::Kv);
        operations.push(Operation::new(process, "x", call, invoked, returned));
    }
    operations
}

/// Returns the events up to `end`.
pub(super) fn items(operations: &[Operation], end: u64) -> Vec<Item<'_>> {
    let mut items = Item::all(operations);
    items.retain(|item| item.invoked <= end);
    for item in &mut items {
        item.returned.take_if(|returned| *returned > end);
    }
    items
}

/// Tries every order of every subset of the operations with an unknown outcome.
pub(super) fn is_linearizable(items: &[Item<'_>], initial: &Value) -> bool {
    let required = |item: &Item<'_>| item.returned.is_some();
    if !items.iter().any(required) {
        return true;
    }
    (0..items.len()).any(|place| {
        let item = items[place];
        let precedes = |other: &Item<'_>| other.returned.is_some_and(|at| at < item.invoked);
        let too_early = items.iter().any(precedes);
        let mut value = initial.clone();
        let mut rest = items.to_vec();
        rest.remove(place);
        !too_early && apply(item.call, &mut value) && is_linearizable(&rest, &value)
    })
}
