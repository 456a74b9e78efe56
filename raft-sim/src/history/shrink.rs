//! Reduction of a history without an order to a small counterexample.
//!
//! A part of such a history is a counterexample only if the omitted operations could not have helped. So each
//! change here must preserve linearizability. If the result has no order, this proves that the whole history has
//! none:
//!
//! - *The end is cut off* at some time: operations invoked later are removed, and those that had not returned have
//!   an unknown outcome. An order of the whole history also explains its beginning.
//! - *An operation that only observes is removed.* This does not affect the others.
//! - *Writes and successful comparisons are removed together* if no remaining operation compares with a value that
//!   they write, none appends, and none is a failed comparison. In an order of the whole history, each remaining
//!   comparison finds a value written by another remaining operation, or the initial value. It still does after the
//!   operations between them are removed. (A failed comparison accepts any other value, and an append any string,
//!   so these could be affected.)
//! - *Appends are removed* if no remaining operation compares with a string that contains the appended text, and
//!   none is a failed comparison: no such string can have existed up to the next write.
//! - *The start is replaced by a value*: that after a completed operation which shows it, such as a read.
//!   Operations that returned before its invocation are removed. Operations that overlap it may have come before or
//!   after it, so their outcome becomes unknown. Operations of unknown outcome remain. An order of the whole
//!   history continues from that value in the same way.
//!
//! Invariant: the search found no order for the returned operations.

use std::collections::BTreeSet;
use std::ops::Range;

use super::budget::Budget;
use super::model::ModelKind;
use super::operation::{Call, Value};
use super::search::{Item, Outcome, Refuted, search};

/// Counterexamples with more operations than this are also cut at the start.
const LARGE: usize = 12;

/// The remaining operations, and the reason why they have no order.
#[derive(Clone, Debug)]
pub(super) struct Shrunk<'a> {
    /// `returned` is also `None` if a cut made the outcome unknown.
    pub(super) items: Vec<Item<'a>>,
    pub(super) start: Start<'a>,
    pub(super) refuted: Refuted,
}

/// The initial value of the key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start<'a> {
    pub(super) value: &'a Value,
    /// The source of the operation that shows the value, if the start was cut off.
    pub(super) shown_by: Option<usize>,
}

impl Start<'_> {
    /// The start of the whole history.
    pub(super) const WHOLE: Self = Self {
        value: &Value::Null,
        shown_by: None,
    };
}

/// Shrinks `items`, which have no order, as far as the budget allows.
pub(super) fn shrink<'a>(
    items: &[Item<'a>],
    refuted: Refuted,
    model: ModelKind,
    budget: &mut Budget<'_>,
) -> Shrunk<'a> {
    let mut shrinker = Shrinker { model, budget };
    let mut whole = Shrunk {
        items: items.to_vec(),
        start: Start::WHOLE,
        refuted,
    };
    let ended = end_at(&whole.items, whole.refuted.stuck);
    shrinker.accept(&mut whole, ended);
    let mut small = whole.clone();
    // Keep half of the steps for the case that this is not enough.
    let all = shrinker.budget.left;
    shrinker.budget.left = all / 2;
    if !whole.items.iter().any(|item| item.call.is_append()) {
        shrinker.minimise(&mut small);
    }
    shrinker.budget.left += all / 2;
    // With appends, little can be removed before the start is cut off.
    if small.items.len() > LARGE
        && let Some(mut cut) = shrinker.cut_start(&whole)
    {
        shrinker.minimise(&mut cut);
        if cut.items.len() < small.items.len() {
            return cut;
        }
    }
    shrinker.minimise(&mut small);
    small
}

/// Returns the events up to `end`.
pub(super) fn end_at<'a>(items: &[Item<'a>], end: u64) -> Vec<Item<'a>> {
    let items = items.iter().filter(|item| item.invoked <= end);
    let items = items.map(|item| Item {
        returned: item.returned.filter(|returned| *returned <= end),
        ..*item
    });
    items.filter(Item::matters).collect()
}

/// Checks with the search whether the remaining operations still have no order.
pub(super) struct Shrinker<'b, 'c> {
    pub(super) model: ModelKind,
    pub(super) budget: &'b mut Budget<'c>,
}

impl Shrinker<'_, '_> {
    /// Returns the proof if `items` have no order. It uses a limited part of the budget, so that later checks are
    /// possible.
    pub(super) fn refute<'a>(
        &mut self,
        items: Vec<Item<'a>>,
        start: Start<'a>,
    ) -> Option<Shrunk<'a>> {
        let all = self.budget.left;
        self.budget.left = all / 8;
        let outcome = search(&items, start.value, self.model, self.budget);
        let used = all / 8 - self.budget.left;
        self.budget.left = all - used;
        match outcome {
            Outcome::Refuted(refuted) => Some(Shrunk {
                items,
                start,
                refuted,
            }),
            Outcome::Linearizable | Outcome::Undecided => None,
        }
    }

    /// Replaces the operations by `items` if those have no order either.
    fn accept<'a>(&mut self, shrunk: &mut Shrunk<'a>, items: Vec<Item<'a>>) -> bool {
        let fewer = self.refute(items, shrunk.start);
        fewer.map(|fewer| *shrunk = fewer).is_some()
    }

    /// Removes as many operations as possible.
    pub(super) fn minimise(&mut self, shrunk: &mut Shrunk<'_>) {
        // Usually, of the observations only those that cannot come next are relevant.
        let mut blamed = shrunk.items.clone();
        let refused = &shrunk.refuted.refused;
        blamed.retain(|item| !item.call.only_observes() || refused.contains(&item.source));
        self.accept(shrunk, blamed);
        self.leave_out(shrunk, Call::only_observes);
        self.leave_out(shrunk, |_| true);
    }

    /// Tries to remove halves, quarters and so on, down to single operations.
    fn leave_out(&mut self, shrunk: &mut Shrunk<'_>, kind: Kind) {
        let mut size = shrunk.items.len().div_ceil(2);
        while size > 0 {
            let mut from = 0;
            let before = shrunk.items.len();
            while from < shrunk.items.len() && !self.budget.is_spent() {
                let to = (from + size).min(shrunk.items.len());
                self.budget.spend(1 + shrunk.items.len() as u64 / 16);
                let accepted = without(&shrunk.items, from..to, kind)
                    .is_some_and(|fewer| self.accept(shrunk, fewer));
                if !accepted {
                    from = to;
                }
            }
            // An operation that could not be removed may be removable after others are.
            if size > 1 || shrunk.items.len() == before {
                size /= 2;
            }
        }
    }

    /// Replaces as much of the start as possible by a value.
    fn cut_start<'a>(&mut self, whole: &Shrunk<'a>) -> Option<Shrunk<'a>> {
        let cuts = cuts(&whole.items);
        // Later cuts leave less to search, so all attempts together take about as long as the last one.
        let mut distance = 1;
        while let Some(place) = cuts.len().checked_sub(distance) {
            let (cut, start) = cuts[place];
            if let Some(shrunk) = self.refute(start_at(&whole.items, cut), start) {
                return Some(shrunk);
            }
            distance *= 2;
        }
        None
    }
}

/// Selects the operations that can be removed.
type Kind = fn(&Call) -> bool;

/// Returns the items without those at `places`, as far as they can be removed together, or `None` if none can.
fn without<'a>(items: &[Item<'a>], places: Range<usize>, kind: Kind) -> Option<Vec<Item<'a>>> {
    let may_leave = |item: &Item<'a>| kind(item.call);
    if !items[places.clone()].iter().any(may_leave) {
        return None;
    }
    let leaves = |place: usize| places.contains(&place) && may_leave(&items[place]);
    let mut leaves: Vec<bool> = (0..items.len()).map(leaves).collect();
    let mut staying = Staying::default();
    for (item, leaves) in items.iter().zip(&leaves) {
        if !leaves {
            staying.add(item.call);
        }
    }
    // An operation that must remain may depend on others that are to be removed.
    let mut stable = false;
    while !stable {
        stable = true;
        for place in places.clone() {
            let call = items[place].call;
            if leaves[place] && staying.notices(call) {
                leaves[place] = false;
                staying.add(call);
                stable = false;
            }
        }
    }
    let any = leaves.contains(&true);
    let kept = items.iter().zip(leaves).filter(|(_, leaves)| !leaves);
    any.then(|| kept.map(|(item, _)| *item).collect())
}

/// Properties of the remaining operations that could depend on a removed one.
#[derive(Default)]
struct Staying<'a> {
    compared: BTreeSet<&'a Value>,
    appends: bool,
    failed_cas: bool,
}

impl<'a> Staying<'a> {
    fn add(&mut self, call: &'a Call) {
        self.compared.extend(call.observed());
        self.appends |= call.is_append();
        self.failed_cas |= call.is_failed_cas();
    }

    fn notices(&self, call: &Call) -> bool {
        if call.only_observes() {
            return false;
        }
        if self.failed_cas {
            return true;
        }
        if let Call::Append(suffix) = call {
            let has = |value: &&Value| matches!(value, Value::Text(text) if text.contains(suffix));
            return self.compared.len() > LARGE || self.compared.iter().any(has);
        }
        self.appends
            || call
                .produced()
                .is_some_and(|value| self.compared.contains(value))
    }
}

/// Returns the completed operations after which the value of the key is certain, by invocation, each with that value.
pub(super) fn cuts<'a>(items: &[Item<'a>]) -> Vec<(Item<'a>, Start<'a>)> {
    let cut = |item: &Item<'a>| {
        let value = match item.call {
            Call::Read(value) => value,
            Call::Write(_) | Call::Cas { .. } | Call::Append(_) => item.call.produced()?,
        };
        let shown_by = Some(item.source);
        item.returned.map(|_| (*item, Start { value, shown_by }))
    };
    let mut cuts: Vec<_> = items.iter().filter_map(cut).collect();
    cuts.sort_by_key(|(item, _)| item.invoked);
    cuts
}

/// Returns the operations that come after `cut`, or may.
pub(super) fn start_at<'a>(items: &[Item<'a>], cut: Item<'a>) -> Vec<Item<'a>> {
    let after = |item: &Item<'a>| cut.returned.is_some_and(|returned| returned < item.invoked);
    let before = |item: &Item<'a>| item.returned.is_some_and(|returned| returned < cut.invoked);
    let stays = |item: &&Item<'a>| item.source != cut.source && !before(item);
    let items = items.iter().filter(stays).map(|item| Item {
        returned: item.returned.filter(|_| after(item)),
        ..*item
    });
    items.filter(Item::matters).collect()
}

#[cfg(test)]
mod tests {
    use super::{Shrunk, cuts, end_at, shrink, start_at, without};
    use crate::history::model::ModelKind::{self, Kv, Register};
    use crate::history::naive::{self, Drawn};
    use crate::history::operation::{Call, Operation, Value};
    use crate::history::search::{Item, Outcome, search};
    use quickcheck::TestResult;

    /// Checks that each single change preserves linearizability.
    fn changes_keep_linearizability(drawn: &[Drawn], model: ModelKind) -> TestResult {
        let operations = naive::operations(drawn, model);
        let items = naive::items(&operations, u64::MAX);
        if !naive::is_linearizable(&items, &Value::Null) {
            return TestResult::discard();
        }
        let from_null = |items: &[Item<'_>]| naive::is_linearizable(items, &Value::Null);
        let ends = (0..15).all(|end| from_null(&end_at(&items, end)));
        let mut parts = (0..items.len())
            .flat_map(|from| (from..=items.len()).map(move |to| from..to))
            .filter_map(|places| without(&items, places, |_| true));
        let parts = parts.all(|items| from_null(&items));
        let mut cuts = cuts(&items).into_iter();
        let starts = cuts.all(|(cut, at)| naive::is_linearizable(&start_at(&items, cut), at.value));
        TestResult::from_bool(ends && parts && starts)
    }

    /// Shrinks a history if the search refutes it.
    fn shrunk(operations: &[Operation], model: ModelKind) -> Option<Shrunk<'_>> {
        let items = naive::items(operations, u64::MAX);
        let mut budget = naive::budget(1_000_000);
        let outcome = search(&items, &Value::Null, model, &mut budget);
        let Outcome::Refuted(refuted) = outcome else {
            return None;
        };
        Some(shrink(&items, refuted, model, &mut budget))
    }

    fn shrunk_histories_fail(drawn: &[Drawn], model: ModelKind) -> TestResult {
        let operations = naive::operations(drawn, model);
        let Some(small) = shrunk(&operations, model) else {
            return TestResult::discard();
        };
        TestResult::from_bool(!naive::is_linearizable(&small.items, small.start.value))
    }

    properties! {
        fn shrinking_steps_keep_registers_linearizable(drawn: Vec<Drawn>) -> TestResult {
            changes_keep_linearizability(&drawn, Register)
        }

        fn shrinking_steps_keep_strings_linearizable(drawn: Vec<Drawn>) -> TestResult {
            changes_keep_linearizability(&drawn, Kv)
        }

        fn a_shrunk_register_history_still_fails(drawn: Vec<Drawn>) -> TestResult {
            shrunk_histories_fail(&drawn, Register)
        }

        fn a_shrunk_string_history_still_fails(drawn: Vec<Drawn>) -> TestResult {
            shrunk_histories_fail(&drawn, Kv)
        }
    }

    fn sources(operations: &[Operation], model: ModelKind) -> (Vec<usize>, Option<usize>) {
        let Shrunk { items, start, .. } =
            shrunk(operations, model).expect("the history has no order");
        let mut sources: Vec<usize> = items.iter().map(|item| item.source).collect();
        sources.sort_unstable();
        (sources, start.shown_by)
    }

    #[test]
    fn a_shrunk_history_contains_only_relevant_operations() {
        let mut operations = Vec::new();
        for number in 0..100_u64 {
            let at = number * 10;
            let write = Call::Write(number.into());
            let read = Call::Read(number.into());
            operations.push(Operation::new(0, "x", write, at, Some(at + 1)));
            operations.push(Operation::new(0, "x", read, at + 3, Some(at + 4)));
        }
        operations[121].call = Call::Read(58.into());
        // Write 58, any later write, and the read.
        let (sources, start) = sources(&operations, Register);
        assert_eq!((sources.len(), start), (3, None));
        assert_eq!((sources[0], sources[2]), (116, 121));
    }

    #[test]
    fn a_long_append_history_is_cut_at_its_start() {
        let mut operations = Vec::new();
        let mut value = String::new();
        for number in 0..100_u64 {
            let at = number * 10;
            let call = Call::Append("a".to_owned());
            operations.push(Operation::new(0, "x", call, at, Some(at + 5)));
            value.push('a');
            let call = Call::Read(value.as_str().into());
            // This overlaps the next append.
            operations.push(Operation::new(1, "x", call, at + 6, Some(at + 12)));
        }
        operations[181].call = Call::Read("a".into());
        let (sources, start) = sources(&operations, Kv);
        assert!(sources.len() < 6, "{sources:?}");
        assert!(start.is_some());
    }
}
