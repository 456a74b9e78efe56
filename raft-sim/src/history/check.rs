//! The verdict on a whole history. Keys are independent, so each is checked separately.
//!
//! Invariant: a verdict other than `Unknown` is exact.

use std::collections::BTreeMap;

use super::budget::Budget;
use super::explain::{self, Counterexample};
use super::local::refute_locally;
use super::model::ModelKind;
use super::operation::{Operation, Value};
use super::search::{Item, Outcome, search};
use super::shrink::{Shrunk, shrink};
use super::zones::judge_by_zones;

/// The first limit of steps for a key: a base, and an amount for each operation. Harder keys are postponed until
/// the others are checked, because a hard key must not hide a violation. Ten concurrent clients rarely need as
/// many steps.
const STEPS_AT_FIRST: (u64, u64) = (200_000, 100);

/// The minimum number of steps for shrinking a counterexample.
const STEPS_TO_SHRINK: u64 = 2_000_000;

/// The result of a linearizability check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Each key has an order of its operations that explains all results.
    Linearizable,
    /// A key has no such order. Other keys may not have been checked.
    NotLinearizable(Box<Counterexample>),
    /// The caller stopped the check before it found a violation.
    Unknown {
        /// The keys that were not completely checked, in order.
        keys: Vec<String>,
    },
}

/// Checks whether `operations`, in any order, are linearizable.
///
/// The time is nearly proportional to the length of the history if no observed value was written twice, or if few
/// operations overlap. Otherwise time and memory are exponential in the worst case. This needs many operations that
/// overlap and contradict each other, or many of unknown outcome that others observed. `out_of_time` is therefore
/// called about every thousand steps, and stops the check by returning true.
///
/// # Panics
///
/// If an operation returned before it was invoked.
pub fn check(
    operations: &[Operation],
    model: ModelKind,
    mut out_of_time: impl FnMut() -> bool,
) -> Verdict {
    let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        let invoked = operation.invoked;
        assert!(
            operation.returned.is_none_or(|time| invoked <= time),
            "an operation must not return before it was invoked"
        );
        keys.entry(&operation.key).or_default().push(operation);
    }
    let mut undecided: Vec<(&str, Vec<&Operation>)> = keys.into_iter().collect();
    let mut budget = Budget::new(&mut out_of_time);
    for effort in [Effort::Zones, Effort::Little, Effort::Local, Effort::All] {
        let mut put_off = Vec::new();
        for (key, operations) in undecided {
            if budget.is_stopped() {
                put_off.push((key, operations));
                continue;
            }
            let items = Item::all(operations.iter().copied());
            match judge(&items, model, effort, &mut budget) {
                Outcome::Linearizable => {}
                Outcome::Refuted(shrunk) => {
                    let found = explain::counterexample(key, &operations, shrunk, model);
                    return Verdict::NotLinearizable(Box::new(found));
                }
                Outcome::Undecided => put_off.push((key, operations)),
            }
        }
        undecided = put_off;
    }
    if undecided.is_empty() {
        return Verdict::Linearizable;
    }
    let keys = undecided.iter().map(|(key, _)| (*key).to_owned()).collect();
    Verdict::Unknown { keys }
}

/// The ways to check a key, in the order in which they are tried.
#[derive(Clone, Copy)]
enum Effort {
    /// No search. This decides most keys on which no value is written twice.
    Zones,
    /// A search limited by `STEPS_AT_FIRST`.
    Little,
    /// A search for a contradiction within a short time.
    Local,
    /// A search without a limit.
    All,
}

fn judge<'a>(
    items: &[Item<'a>],
    model: ModelKind,
    effort: Effort,
    budget: &mut Budget<'_>,
) -> Outcome<Shrunk<'a>> {
    let steps = match effort {
        Effort::Zones => {
            return match judge_by_zones(items, budget) {
                Outcome::Linearizable => Outcome::Linearizable,
                // The search explains why these few operations have no order. The verdict is certain, so it needs no more of
                // the caller's time.
                Outcome::Refuted(part) => {
                    let mut never = || false;
                    match judge(&part, model, Effort::Little, &mut Budget::new(&mut never)) {
                        Outcome::Undecided => judge(&part, model, Effort::All, budget),
                        decided @ (Outcome::Linearizable | Outcome::Refuted(_)) => decided,
                    }
                }
                Outcome::Undecided => Outcome::Undecided,
            };
        }
        Effort::Little => STEPS_AT_FIRST.0 + STEPS_AT_FIRST.1 * items.len() as u64,
        Effort::Local => {
            return refute_locally(items, model, budget)
                .map_or(Outcome::Undecided, Outcome::Refuted);
        }
        Effort::All => u64::MAX,
    };
    budget.left = steps;
    match search(items, &Value::Null, model, budget) {
        Outcome::Linearizable => Outcome::Linearizable,
        Outcome::Refuted(refuted) => {
            // The explanation may take somewhat longer than the verdict, but not much.
            let used = steps - budget.left;
            budget.left = used.saturating_mul(8).saturating_add(STEPS_TO_SHRINK);
            Outcome::Refuted(shrink(items, refuted, model, budget))
        }
        Outcome::Undecided => Outcome::Undecided,
    }
}
