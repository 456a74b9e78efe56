//! Search for contradictions within a short time, without a search of the whole history.
//!
//! Invariant: a result is a proof, by the rules in `shrink`. No result proves nothing.

use std::collections::BTreeSet;

use super::budget::Budget;
use super::model::ModelKind;
use super::operation::Value;
use super::search::Item;
use super::shrink::{Shrinker, Shrunk, Start, cuts, end_at, start_at};

/// The number of operations that show a value, in one section of [`refute_locally`].
const STRETCH: usize = 48;

/// The number of steps for a section.
const STEPS_PER_STRETCH: u64 = 20_000;

/// Searches for a value that was observed but never written, and then for a short section of `items` that has no
/// order, regardless of the rest. The time is proportional to the square of the number of items, while the
/// complete search may take exponential time.
pub(super) fn refute_locally<'a>(
    items: &[Item<'a>],
    model: ModelKind,
    budget: &mut Budget<'_>,
) -> Option<Shrunk<'a>> {
    let cuts = cuts(items);
    let mut shrinker = Shrinker { model, budget };
    if let Some(alone) = refute_unwritten(&mut shrinker, items) {
        return Some(alone);
    }
    for first in (0..cuts.len()).step_by(STRETCH / 2) {
        let (cut, start) = cuts[first];
        let last = cuts.get(first + STRETCH);
        let end = last.and_then(|(last, _)| last.returned);
        let ended = end_at(items, end.unwrap_or(u64::MAX));
        let stretch = start_at(&ended, cut);
        shrinker.budget.left = 8 * STEPS_PER_STRETCH;
        let refuted = shrinker.refute(stretch, start);
        shrinker.budget.spend(items.len() as u64 / 16);
        if let Some(mut small) = refuted {
            shrinker.budget.left = STEPS_PER_STRETCH * 100;
            shrinker.minimise(&mut small);
            return Some(small);
        }
        if shrinker.budget.is_stopped() {
            break;
        }
    }
    None
}

/// Searches for an operation that observed a value which no operation wrote. All other operations can be omitted.
fn refute_unwritten<'a>(shrinker: &mut Shrinker<'_, '_>, items: &[Item<'a>]) -> Option<Shrunk<'a>> {
    if items.iter().any(|item| item.call.is_append()) {
        return None;
    }
    let writers = items.iter().filter(|item| !item.call.only_observes());
    let written: BTreeSet<&Value> = writers.filter_map(|item| item.call.produced()).collect();
    let unwritten = items.iter().find(|item| {
        let seen = item.call.observed().filter(|_| !item.call.is_failed_cas());
        item.returned.is_some()
            && seen.is_some_and(|value| *value != Value::Null && !written.contains(value))
    })?;
    shrinker.budget.left = 8 * STEPS_PER_STRETCH;
    shrinker.refute(vec![*unwritten], Start::WHOLE)
}

#[cfg(test)]
mod tests {
    use super::refute_locally;
    use crate::history::model::ModelKind::{self, Kv, Register};
    use crate::history::naive::{self, Drawn};
    use crate::history::operation::{Call, Operation, Value};

    fn refutation_is_correct(drawn: &[Drawn], model: ModelKind) -> bool {
        let operations = naive::operations(drawn, model);
        let items = naive::items(&operations, u64::MAX);
        let mut budget = naive::budget(0);
        refute_locally(&items, model, &mut budget).is_none_or(|small| {
            !naive::is_linearizable(&items, &Value::Null)
                && !naive::is_linearizable(&small.items, small.start.value)
        })
    }

    properties! {
        fn only_non_linearizable_histories_are_refuted(drawn: Vec<Drawn>) -> bool {
            refutation_is_correct(&drawn, Register) && refutation_is_correct(&drawn, Kv)
        }
    }

    #[test]
    fn a_stale_read_far_from_the_start_is_found() {
        let mut operations = Vec::new();
        for number in 0..500_u64 {
            let at = number * 10;
            let process = number % 5;
            let call = Call::Write(number.into());
            operations.push(Operation::new(process, "x", call, at, Some(at + 25)));
        }
        let read = Call::Read(100.into());
        operations.push(Operation::new(9, "x", read, 4_000, Some(4_010)));
        let items = naive::items(&operations, u64::MAX);
        let mut budget = naive::budget(0);
        let found = refute_locally(&items, Register, &mut budget).unwrap();
        assert!(found.start.shown_by.is_some());
        assert_eq!(found.items.len(), 1);
    }
}
