//! Verdicts without a search, for keys on which every observed value was written once: Gibbons and Korach, *Testing
//! shared memories*, 1997, extended by compare and set.
//!
//! If values are unique, an observation tells which operation wrote the value:
//!
//! - A *block* is a write with all operations that observed its value. In every order they stand together, and the
//!   write comes first. The initial value has a block, whose write precedes the history.
//! - A successful comparison is the last operation of the block that it found, and the write of the next one. Blocks
//!   that are linked in this way form a *chain*, which nothing can interrupt.
//! - The *zone* of a chain lies between its first return and its last invocation. A chain must precede another one if
//!   its first return is earlier than the other's last invocation. The chains have an order unless two of them must
//!   precede each other, because every longer cycle contains such a pair.
//! - An operation of *unknown outcome* takes effect only if an operation that took effect observed its value. Then it
//!   has no return. An order with others of them is also one without these.
//! - *Failed comparisons* are removed first. If the others have no order, neither has the whole. Otherwise each has to
//!   fit into one of a few orders, which differ around those that did not fit before. If one never fits, only the
//!   search can tell whether there is another order.
//!
//! Invariant: the number of steps is proportional to `n log n`, and to `n log² n` if there is no order.

use std::collections::BTreeMap;
use std::iter::successors;

use super::budget::Budget;
use super::operation::Value;
use super::search::{Item, Outcome};
use super::shrink::end_at;

/// Judges the operations of one key. A proof consists of operations that have no order, regardless of the others.
pub(super) fn judge_by_zones<'a>(items: &[Item<'a>], budget: &mut Budget<'_>) -> Judged<'a> {
    if items.iter().any(|item| item.call.is_append()) {
        return Judged::Undecided;
    }
    let mut judged = judge(items, budget);
    if let Judged::Refuted(part) = &mut judged {
        refute_earlier(items, part, budget);
    }
    judged
}

type Judged<'a> = Outcome<Vec<Item<'a>>>;

fn judge<'a>(items: &[Item<'a>], budget: &mut Budget<'_>) -> Judged<'a> {
    let mut blocks = Blocks::new(items, budget);
    match blocks.judge() {
        Ok(()) => Judged::Linearizable,
        Err(Obstacle::Contradiction(between)) => Judged::Refuted(blocks.proof(&between)),
        Err(Obstacle::Unsuited) => Judged::Undecided,
    }
}

/// Replaces `part`, a proof for the whole history, by one for the earliest time up to which the events have no order.
fn refute_earlier<'a>(items: &[Item<'a>], part: &mut Vec<Item<'a>>, budget: &mut Budget<'_>) {
    let last = part.iter().filter_map(|item| item.returned).max();
    let returns = items.iter().filter_map(|item| item.returned);
    let mut ends: Vec<u64> = returns.filter(|end| Some(*end) < last).collect();
    ends.sort_unstable();
    let mut possible = &ends[..];
    while !possible.is_empty() && !budget.is_stopped() {
        let middle = possible.len() / 2;
        let ended = end_at(items, possible[middle]);
        if let Judged::Refuted(earlier) = judge(&ended, budget) {
            *part = earlier;
            possible = &possible[..middle];
        } else {
            possible = &possible[middle + 1..];
        }
    }
}

/// The reason why there is no order, or none was found.
enum Obstacle {
    /// These operations, with those that wrote the observed values, have no order.
    Contradiction(Vec<usize>),
    Unsuited,
}

impl Obstacle {
    fn between(moments: &[Moment]) -> Self {
        let operations = moments.iter().filter_map(|moment| moment.operation);
        Self::Contradiction(operations.collect())
    }
}

/// A time of the history, or one before or after all of them.
type Time = i128;
const BEFORE: Time = -1;
const NEVER: Time = Time::MAX;

/// A time with the operation that was invoked or returned then. The initial write is not an operation.
#[derive(Clone, Copy)]
struct Moment {
    time: Time,
    operation: Option<usize>,
}

#[derive(Clone, Copy)]
struct Zone {
    first_return: Moment,
    last_invocation: Moment,
}

impl Zone {
    /// The zone of the initial write.
    const INITIAL: Self = Self::new(None, BEFORE, BEFORE);

    /// Returns the zone of a single operation.
    const fn new(operation: Option<usize>, invoked: Time, returned: Time) -> Self {
        const fn at(time: Time, operation: Option<usize>) -> Moment {
            Moment { time, operation }
        }
        Self {
            first_return: at(returned, operation),
            last_invocation: at(invoked, operation),
        }
    }

    fn add(&mut self, other: Self) {
        if other.first_return.time < self.first_return.time {
            self.first_return = other.first_return;
        }
        if other.last_invocation.time > self.last_invocation.time {
            self.last_invocation = other.last_invocation;
        }
    }

    const fn must_precede(&self, other: &Self) -> bool {
        self.first_return.time < other.last_invocation.time
    }

    /// Returns the moments because of which the zone must precede or follow another one.
    const fn ends(&self) -> [Moment; 2] {
        [self.first_return, self.last_invocation]
    }
}

/// A chain of blocks, by the first one.
struct Chain {
    head: usize,
    zone: Zone,
    /// The number of previous orders with a failed comparison nearby that did not fit.
    moved: usize,
}

impl Chain {
    /// Returns the part of the time between two limits at which the chain is placed, in eighths. The middle is closest
    /// to what happened. Later, neighbours get different parts.
    const fn eighths(&self) -> Time {
        match self.moved {
            0 => 4,
            moved => ((self.head + moved) * 5 % 9) as Time,
        }
    }
}

/// The number of orders in which failed comparisons are placed.
const ORDERS: usize = 10;

/// The blocks of a key. A block has the index of its write. The initial one has the index after all operations.
struct Blocks<'a, 'b, 'c> {
    items: &'b [Item<'a>],
    budget: &'b mut Budget<'c>,
    /// The operation that writes a value, or `None` if there are several.
    writers: BTreeMap<&'a Value, Option<usize>>,
    /// For each operation that takes effect, one that would be impossible without it. Following them leads to a completed one.
    needed_by: Vec<Option<usize>>,
    zones: Vec<Zone>,
    /// For each block, the successful comparison that ends it.
    next: Vec<Option<usize>>,
}

impl<'a, 'b, 'c> Blocks<'a, 'b, 'c> {
    fn new(items: &'b [Item<'a>], budget: &'b mut Budget<'c>) -> Self {
        let mut writers = BTreeMap::new();
        for (place, item) in items.iter().enumerate() {
            budget.spend(1);
            if let Some(value) = item.call.produced()
                && !item.call.only_observes()
            {
                let writer = writers.entry(value).or_insert(Some(place));
                *writer = writer.filter(|writer| *writer == place);
            }
        }
        let mut zones: Vec<Zone> = (0..items.len()).map(|place| zone(items, place)).collect();
        zones.push(Zone::INITIAL);
        Self {
            items,
            budget,
            writers,
            needed_by: vec![None; items.len()],
            next: vec![None; zones.len()],
            zones,
        }
    }

    fn judge(&mut self) -> Result<(), Obstacle> {
        self.link()?;
        let mut chains = self.chains()?;
        for _ in 0..ORDERS {
            chains = self.order(chains)?;
            let misfits = self.place_failed_comparisons(&chains)?;
            if misfits.is_empty() {
                return Ok(());
            }
            for Chain { zone, moved, .. } in &mut chains {
                // Misfits are few, so the nearest one is enough.
                let next = misfits.partition_point(|(_, end)| *end < zone.last_invocation.time);
                let near = misfits.get(next);
                *moved +=
                    usize::from(near.is_some_and(|(start, _)| *start <= zone.first_return.time));
            }
        }
        Err(Obstacle::Unsuited)
    }

    /// Returns the block of an observed value, or `None` if the value was never written.
    fn block(&self, value: &Value) -> Result<Option<usize>, Obstacle> {
        match (self.writers.get(value), *value == Value::Null) {
            (None, true) => Ok(Some(self.items.len())),
            (None, false) => Ok(None),
            (Some(Some(writer)), false) => Ok(Some(*writer)),
            (Some(_), _) => Err(Obstacle::Unsuited),
        }
    }

    /// Finds the operations that take effect, and adds each to the block that it observed.
    fn link(&mut self) -> Result<(), Obstacle> {
        let items = self.items;
        let mut found: Vec<usize> = (0..items.len()).collect();
        found.retain(|at| items[*at].returned.is_some() && !items[*at].call.is_failed_cas());
        for place in &found {
            self.needed_by[*place] = Some(*place);
        }
        let mut at = 0;
        while let Some(place) = found.get(at).copied() {
            at += 1;
            self.budget.spend(1);
            let call = items[place].call;
            let Some(value) = call.observed() else {
                continue;
            };
            let Some(block) = self.block(value)? else {
                return Err(Obstacle::Contradiction(vec![place]));
            };
            if let Some(needed_by) = self.needed_by.get_mut(block)
                && needed_by.is_none()
            {
                *needed_by = Some(place);
                found.push(block);
            }
            if call.only_observes() {
                self.zones[block].add(zone(items, place));
            } else if let Some(other) = self.next[block].replace(place) {
                return Err(Obstacle::Contradiction(vec![other, place]));
            }
        }
        Ok(())
    }

    /// Returns all chains, each of which has an order.
    fn chains(&mut self) -> Result<Vec<Chain>, Obstacle> {
        let items = self.items;
        let initial = items.len();
        let mut is_linked = vec![false; items.len()];
        let mut chains = Vec::new();
        let takes_effect = |place: &usize| self.needed_by[*place].is_some();
        let mut writes: Vec<usize> = (0..items.len()).filter(takes_effect).collect();
        writes.retain(|place| !items[*place].call.only_observes());
        let heads = writes.iter().copied();
        let heads = heads.filter(|place| items[*place].call.observed().is_none());
        for head in [initial].into_iter().chain(heads) {
            let mut zone = Zone::INITIAL;
            for block in successors(Some(head), |block| self.next[*block]) {
                self.budget.spend(1);
                let own = self.zones[block];
                if let Some(write) = items.get(block) {
                    is_linked[block] = true;
                    // A value was observed before it was written.
                    if own.first_return.time < Time::from(write.invoked) {
                        return Err(Obstacle::between(&[own.first_return]));
                    }
                }
                if block == head {
                    zone = own;
                } else if own.must_precede(&zone) {
                    let moments = [own.first_return, zone.last_invocation];
                    return Err(Obstacle::between(&moments));
                } else {
                    zone.add(own);
                }
            }
            chains.push(Chain {
                head,
                zone,
                moved: 0,
            });
        }
        // Comparisons that found each other's values have no first one.
        match writes.into_iter().find(|write| !is_linked[*write]) {
            Some(write) => Err(Obstacle::Contradiction(vec![write])),
            None => Ok(chains),
        }
    }

    /// Sorts the chains so that each precedes those that it must precede.
    ///
    /// A zone is *forward* if its first return is earlier than its last invocation: the chain covers all times
    /// between them. Another chain fits in at any time between its last invocation and its first return that no
    /// forward zone covers.
    fn order(&mut self, chains: Vec<Chain>) -> Result<Vec<Chain>, Obstacle> {
        let is_forward = |chain: &Chain| chain.zone.must_precede(&chain.zone);
        let (mut forward, backward): (Vec<_>, Vec<_>) = chains.into_iter().partition(is_forward);
        self.budget.spend(sorting(forward.len()));
        forward.sort_by_key(|chain| chain.zone.first_return.time);
        for pair in forward.windows(2) {
            if pair[1].zone.must_precede(&pair[0].zone) {
                let conflict = [pair[0].zone.ends(), pair[1].zone.ends()];
                return Err(Obstacle::between(conflict.as_flattened()));
            }
        }
        let mut ordered = Vec::with_capacity(forward.len() + backward.len());
        for chain in backward {
            let zone = &chain.zone;
            let mut earliest = zone.last_invocation.time;
            let latest = zone.first_return.time;
            if let Some(other) = covering(&forward, earliest) {
                if zone.must_precede(other) {
                    return Err(Obstacle::between(&[other.ends(), zone.ends()].concat()));
                }
                earliest = other.last_invocation.time;
            }
            let mut time = earliest;
            if latest != NEVER {
                time += (latest - earliest) * chain.eighths() / 8;
            }
            if let Some(other) = covering(&forward, time) {
                time = other.first_return.time;
            }
            ordered.push((time, false, chain));
        }
        // At equal times, a forward zone only begins after the other chain.
        let forward = forward.into_iter();
        ordered.extend(forward.map(|chain| (chain.zone.first_return.time, true, chain)));
        self.budget.spend(sorting(ordered.len()));
        ordered.sort_by_key(|(time, is_forward, _)| (*time, *is_forward));
        Ok(ordered.into_iter().map(|(_, _, chain)| chain).collect())
    }

    /// Returns the failed comparisons for which this order has no moment with another value: their invocations and
    /// returns, sorted by returns.
    fn place_failed_comparisons(
        &mut self,
        chains: &[Chain],
    ) -> Result<Vec<(Time, Time)>, Obstacle> {
        let mut failed: Vec<Vec<&Item<'a>>> = vec![Vec::new(); self.zones.len()];
        for item in self.items.iter().filter(|item| item.call.is_failed_cas()) {
            let value = item.call.observed().expect("a comparison has a value");
            if let Some(block) = self.block(value)? {
                failed[block].push(item);
            }
        }
        let mut misfits = Vec::new();
        if failed.iter().all(Vec::is_empty) {
            return Ok(misfits);
        }
        // The earliest start of each block.
        let mut now = BEFORE;
        let mut starts = Vec::new();
        for chain in chains {
            for block in successors(Some(chain.head), |block| self.next[*block]) {
                self.budget.spend(1);
                let write = self.items.get(block);
                now = now.max(write.map_or(BEFORE, |write| write.invoked.into()));
                starts.push((block, now));
                now = now.max(self.zones[block].last_invocation.time);
            }
        }
        // A comparison that returned before the block ended was made before the block started.
        let mut end = NEVER;
        for (block, mut start) in starts.into_iter().rev() {
            let latest = self.zones[block].first_return.time;
            assert!(
                start <= latest,
                "an order of zones must respect every return"
            );
            for item in &failed[block] {
                self.budget.spend(1);
                let invoked = Time::from(item.invoked);
                if returned(item) >= end {
                    continue;
                } else if invoked <= latest {
                    start = start.max(invoked);
                } else {
                    misfits.push((invoked, returned(item)));
                }
            }
            end = start;
        }
        misfits.sort_unstable_by_key(|(_, end)| *end);
        Ok(misfits)
    }

    /// Returns these operations with all that wrote the observed values, directly or indirectly.
    fn proof(&self, between: &[usize]) -> Vec<Item<'a>> {
        let mut is_part = vec![false; self.items.len()];
        let mut open = between.to_vec();
        while let Some(place) = open.pop() {
            if std::mem::replace(&mut is_part[place], true) {
                continue;
            }
            let item = self.items[place];
            // Without an operation that observed its effect, one of unknown outcome proves nothing.
            open.extend(self.needed_by[place]);
            let value = item.call.observed();
            open.extend(value.and_then(|value| self.writers.get(value).copied().flatten()));
        }
        let items = self.items.iter().zip(is_part);
        let part = items.filter(|(_, is_part)| *is_part);
        part.map(|(item, _)| *item).collect()
    }
}

/// Returns the forward zone that covers a time, without its limits. `forward` is sorted.
fn covering(forward: &[Chain], time: Time) -> Option<&Zone> {
    let before = forward.partition_point(|chain| chain.zone.first_return.time < time);
    let last = &forward[before.checked_sub(1)?].zone;
    (time < last.last_invocation.time).then_some(last)
}

fn returned(item: &Item<'_>) -> Time {
    item.returned.map_or(NEVER, Time::from)
}

fn zone(items: &[Item<'_>], place: usize) -> Zone {
    let item = &items[place];
    Zone::new(Some(place), item.invoked.into(), returned(item))
}

/// Returns the number of steps for sorting.
fn sorting(length: usize) -> u64 {
    length as u64 * u64::from(length.max(1).ilog2())
}

#[cfg(test)]
mod tests {
    use super::{Judged, judge_by_zones};
    use crate::history::model::ModelKind;
    use crate::history::naive::{self, Drawn};
    use crate::history::operation::{Call, Operation, Value};
    use crate::history::search::{Item, Outcome, search};
    use quickcheck::{Arbitrary, Gen};

    /// Creates a history in which each value is written once, by the operation of this number.
    fn unique(drawn: &[Drawn]) -> Vec<Operation> {
        let mut operations = naive::operations(drawn, ModelKind::Register);
        let count = operations.len() as u64;
        for ((operation, drawn), number) in operations.iter_mut().zip(drawn).zip(1_u64..) {
            let (kind, (first, _), ..) = *drawn;
            let seen = match u64::from(first) % (count + 1) {
                0 => Value::Null,
                number => number.into(),
            };
            operation.call = match kind % 8 {
                0..=2 => Call::Read(seen),
                3 | 4 => Call::Write(number.into()),
                kind => Call::Cas {
                    old: seen,
                    new: number.into(),
                    succeeded: kind != 7,
                },
            };
        }
        operations
    }

    fn judged<'a>(items: &[Item<'a>]) -> (Judged<'a>, u64) {
        let mut budget = naive::budget(u64::MAX);
        let judged = judge_by_zones(items, &mut budget);
        (judged, u64::MAX - budget.left)
    }

    fn is_found_by_search(items: &[Item<'_>]) -> bool {
        let mut budget = naive::budget(u64::MAX);
        let outcome = search(items, &Value::Null, ModelKind::Register, &mut budget);
        matches!(outcome, Outcome::Linearizable)
    }

    #[test]
    fn verdicts_match_the_search_and_an_exhaustive_check() {
        let mut good = 0;
        let mut bad = 0;
        for seed in 0..5_000 {
            let drawn = Vec::arbitrary(&mut Gen::from_size_and_seed(8, seed));
            // A history with values that are written twice, and one without.
            let repeating = naive::operations(&drawn, ModelKind::Register);
            for operations in [repeating, unique(&drawn)] {
                let items = naive::items(&operations, u64::MAX);
                let expected = naive::is_linearizable(&items, &Value::Null);
                assert_eq!(is_found_by_search(&items), expected, "seed {seed}");
                match judged(&items).0 {
                    Judged::Linearizable => {
                        assert!(expected, "seed {seed}: {operations:?}");
                        good += 1;
                    }
                    Judged::Refuted(part) => {
                        assert!(!expected, "seed {seed}: {operations:?}");
                        let has_order = naive::is_linearizable(&part, &Value::Null);
                        assert!(!has_order, "seed {seed}: {part:?}");
                        bad += 1;
                    }
                    Judged::Undecided => {}
                }
            }
        }
        assert!(good > 1_000 && bad > 1_000, "{good} good, {bad} bad");
    }

    /// Returns a history of 50 clients that are always busy. Operation `n` takes effect at time `n`.
    fn busy(count: u64, chained: bool) -> Vec<Operation> {
        let mut value = Value::Null;
        let mut operations = Vec::new();
        for number in 0..count {
            let call = match number % 4 {
                0 if chained => Call::Cas {
                    old: value.clone(),
                    new: number.into(),
                    succeeded: true,
                },
                1 => Call::Cas {
                    old: (number / 2).into(),
                    new: number.into(),
                    succeeded: false,
                },
                0 => Call::Write(number.into()),
                _ => Call::Read(value.clone()),
            };
            value = call.produced().cloned().unwrap_or(value);
            // The return is at least 25, and the next invocation of the client after it.
            let before = number * 7 % 25;
            let after = number * 11 % 25;
            let invoked = 25 + number - before;
            let returned = 25 + number + after;
            let process = number % 50;
            operations.push(Operation::new(process, "x", call, invoked, Some(returned)));
        }
        operations
    }

    #[test]
    fn steps_grow_less_than_quadratically_with_the_history() {
        for chained in [false, true] {
            for stale in [false, true] {
                let steps = [1_000, 20_000].map(|count| {
                    let mut operations = busy(count, chained);
                    if stale {
                        let middle = operations.len() / 2 + 2;
                        operations[middle].call = Call::Read(0.into());
                    }
                    let items = naive::items(&operations, u64::MAX);
                    let (judged, steps) = judged(&items);
                    assert!(stale == matches!(judged, Judged::Refuted(_)), "{judged:?}");
                    let has_order = matches!(judged, Judged::Linearizable);
                    assert!(stale != has_order, "{judged:?}");
                    steps
                });
                assert!(steps[0] > 1_000 && steps[1] < 50 * steps[0], "{steps:?}");
            }
        }
    }
}
