//! Search for an order of one key's operations that explains all results: Wing and Gong's algorithm (1993), without
//! recursion and with a cache of tried positions (Lowe 2016).
//!
//! Unlike Lowe's, this search considers only orders in a *normal form*. If there is any order, there is also one in
//! this form:
//!
//! 1. *Operations that only observe come as early as possible.* Moving such an operation to an earlier moment with
//!    the same value does not affect the others. So the search never has to choose them.
//! 2. *Operations of unknown outcome occur only if they are needed.* Take an order with as few of them as possible.
//!    Then none leaves the value unchanged, none is directly followed by a write, and none comes last, because the
//!    others would have the same results without it. For the same reason no append creates a string that is not the
//!    beginning of an observed value. The exception is a history with failed comparisons, which may have observed
//!    only that the value *differs*: such an append can be followed by nothing but appends up to the next write.
//! 3. *Of equal operations with unknown outcome, the one invoked first comes first.* Neither has returned, so they
//!    can be swapped.
//!
//! Rules 1 and 3 do not change the number that rule 2 minimizes, so all three can hold together. The possible
//! continuations depend only on the set of operations that are done, the state, and whether the last operation had
//! an unknown outcome. This is what the cache stores. The rules do not depend on anything earlier, so they also
//! hold for the continuations.
//!
//! Invariant: the state is the result of the operations on the stack, in their order.

use std::collections::BTreeMap;

use super::budget::Budget;
use super::events::{Done, Event, Events};
use super::memory::{Memory, Position};
use super::model::{ModelKind, State, States, Step};
use super::operation::{Call, Operation, Value};

/// An operation as the search sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Item<'a> {
    /// Its position in the caller's list.
    pub(super) source: usize,
    pub(super) call: &'a Call,
    pub(super) invoked: u64,
    /// `None` if the operation may or may not take effect.
    pub(super) returned: Option<u64>,
}

impl<'a> Item<'a> {
    /// Returns the operations, with their positions as sources.
    pub(super) fn all(operations: impl IntoIterator<Item = &'a Operation>) -> Vec<Self> {
        let item = |(source, operation): (usize, &'a Operation)| Self {
            source,
            call: &operation.call,
            invoked: operation.invoked,
            returned: operation.returned,
        };
        operations.into_iter().enumerate().map(item).collect()
    }

    /// Whether the operation has information: observations of unknown outcome have none.
    pub(super) fn matters(&self) -> bool {
        self.returned.is_some() || !self.call.only_observes()
    }
}

/// The result for one key, with a proof if there is no order.
#[derive(Debug)]
pub(super) enum Outcome<P = Refuted> {
    Linearizable,
    Refuted(P),
    /// The budget was spent before there was a result, or the method does not suit the history.
    Undecided,
}

/// The reason why there is no order. Operations are given by their sources.
#[derive(Clone, Debug)]
pub(super) struct Refuted {
    /// The longest possible order.
    pub(super) order: Vec<usize>,
    /// Completed operations of which one must come next, but none can.
    pub(super) refused: Vec<usize>,
    /// Operations of unknown outcome that could come next, but do not help.
    pub(super) useless: Vec<usize>,
    /// The events up to this time have no order, regardless of later ones.
    pub(super) stuck: u64,
}

/// Searches for an order of `items`, all of one key, that starts with the value `initial`.
pub(super) fn search(
    items: &[Item<'_>],
    initial: &Value,
    model: ModelKind,
    budget: &mut Budget<'_>,
) -> Outcome {
    Search::new(items, initial, model).run(budget)
}

/// An operation with its compact step.
struct Candidate<'a> {
    step: Step<'a>,
    source: usize,
    invoked: u64,
    /// If the outcome is unknown: the latest earlier such operation with the same step.
    previous_equal: Option<usize>,
}

#[derive(Clone, Copy)]
enum Choice {
    Required(usize),
    Optional(usize),
}

/// The position from which to search for the next choice.
#[derive(Clone, Copy)]
enum Cursor {
    Place(usize),
    Optional(usize),
}

struct Frame {
    choice: Choice,
    /// Whether rule 1 forced this choice.
    forced: bool,
    state_before: State,
    after_optional_before: bool,
}

struct Search<'a> {
    states: States<'a>,
    required: Vec<Candidate<'a>>,
    optional: Vec<Candidate<'a>>,
    failed_cas: bool,
    events: Events,
    required_done: Done,
    optional_done: Done,
    state: State,
    after_optional: bool,
    stack: Vec<Frame>,
    memory: Memory,
    best: Option<Refuted>,
    best_done: usize,
    done: usize,
}

impl<'a> Search<'a> {
    fn new(items: &[Item<'a>], initial: &'a Value, model: ModelKind) -> Self {
        let mut items: Vec<Item<'a>> = items.to_vec();
        items.retain(Item::matters);
        // Sorted so that the operations that are done are mostly the first ones.
        items.sort_by_key(|item| (item.returned.is_none(), item.invoked));
        let calls = || items.iter().map(|item| item.call);
        let states = States::new(model, calls());
        let mut required = Vec::new();
        let mut times = Vec::new();
        let mut optional = Vec::new();
        let mut latest_by_step = BTreeMap::new();
        for item in &items {
            let mut candidate = Candidate {
                step: states.step(item.call),
                source: item.source,
                invoked: item.invoked,
                previous_equal: None,
            };
            if let Some(returned) = item.returned {
                required.push(candidate);
                times.push((item.invoked, returned));
            } else {
                candidate.previous_equal = latest_by_step.insert(candidate.step, optional.len());
                optional.push(candidate);
            }
        }
        Self {
            state: states.state(initial),
            states,
            events: Events::new(&times),
            required_done: Done::new(required.len()),
            optional_done: Done::new(optional.len()),
            required,
            optional,
            failed_cas: calls().any(Call::is_failed_cas),
            after_optional: false,
            stack: Vec::new(),
            memory: Memory::default(),
            best: None,
            best_done: 0,
            done: 0,
        }
    }

    fn run(mut self, budget: &mut Budget<'_>) -> Outcome {
        self.observe(budget);
        let mut cursor = Cursor::Place(self.events.first());
        while self.done < self.required.len() {
            if budget.is_spent() {
                return Outcome::Undecided;
            }
            if let Some((choice, state)) = self.choose(cursor, budget) {
                self.push(choice, state, false);
                self.observe(budget);
                if self.is_new(budget) {
                    cursor = Cursor::Place(self.events.first());
                    continue;
                }
            } else {
                self.remember_dead_end();
            }
            match self.back() {
                Some(after) => cursor = after,
                None => break,
            }
        }
        if self.done == self.required.len() {
            return Outcome::Linearizable;
        }
        Outcome::Refuted(self.best.expect("a search that ends has met a dead end"))
    }

    /// Takes all operations that only observe and can come next (rule 1).
    fn observe(&mut self, budget: &mut Budget<'_>) {
        let mut place = self.events.first();
        while let Event::Invoked(operation) = self.events.event(place) {
            budget.spend(1);
            let step = self.required[operation].step;
            if step.only_observes() && self.states.apply(step, self.state).is_some() {
                place = self.events.next_without(operation);
                self.push(Choice::Required(operation), self.state, true);
            } else {
                place = self.events.next(place);
            }
        }
    }

    /// Returns the next operation from `cursor` on that can take effect, with the state after it.
    fn choose(&self, cursor: Cursor, budget: &mut Budget<'_>) -> Option<(Choice, State)> {
        let first_optional = match cursor {
            Cursor::Optional(place) => place,
            Cursor::Place(mut place) => {
                while let Event::Invoked(operation) = self.events.event(place) {
                    let step = self.required[operation].step;
                    budget.spend(step.cost());
                    if !(self.after_optional && step.is_write())
                        && let Some(state) = self.states.apply(step, self.state)
                    {
                        return Some((Choice::Required(operation), state));
                    }
                    place = self.events.next(place);
                }
                0
            }
        };
        if first_optional >= self.optional.len() {
            return None;
        }
        let (window, returned) = self.events.window();
        for place in first_optional..self.optional.len() {
            let Candidate { step, invoked, .. } = self.optional[place];
            if returned.is_none_or(|returned| invoked > returned) {
                break;
            }
            budget.spend(step.cost());
            if let Some(state) = self.try_optional(place) {
                budget.spend(window.len() as u64);
                if self.is_needed(place, state, &window) {
                    return Some((Choice::Optional(place), state));
                }
            }
        }
        None
    }

    /// Returns the state after an operation of unknown outcome, if the order is still in normal form.
    fn try_optional(&self, place: usize) -> Option<State> {
        let Candidate {
            step,
            previous_equal,
            ..
        } = self.optional[place];
        if self.optional_done.contains(place)
            || previous_equal
                .is_some_and(|previous_equal| !self.optional_done.contains(previous_equal))
            || (self.after_optional && step.is_write())
        {
            return None;
        }
        let state = self.states.apply(step, self.state)?;
        let is_append = matches!(step, Step::Append(_));
        let in_vain = is_append && !self.failed_cas && state == State::UnseenText;
        (state != self.state && !in_vain).then_some(state)
    }

    /// Whether an operation other than a write can directly follow the optional operation at `place`.
    fn is_needed(&self, place: usize, state: State, window: &[usize]) -> bool {
        let follows = |step: Step<'_>| !step.is_write() && self.states.apply(step, state).is_some();
        window
            .iter()
            .any(|operation| follows(self.required[*operation].step))
            || self.optional.iter().enumerate().any(|(other, optional)| {
                other != place && !self.optional_done.contains(other) && follows(optional.step)
            })
    }

    fn push(&mut self, choice: Choice, state: State, forced: bool) {
        self.stack.push(Frame {
            choice,
            forced,
            state_before: self.state,
            after_optional_before: self.after_optional,
        });
        self.state = state;
        match choice {
            Choice::Required(operation) => {
                self.events.take_out(operation);
                self.required_done.insert(operation);
                self.done += 1;
                self.after_optional = false;
            }
            Choice::Optional(place) => {
                self.optional_done.insert(place);
                self.after_optional = true;
            }
        }
    }

    /// Reverses the latest choice. Returns the position of the next alternative, or `None` if no choice is left.
    fn back(&mut self) -> Option<Cursor> {
        while let Some(frame) = self.stack.pop() {
            self.state = frame.state_before;
            self.after_optional = frame.after_optional_before;
            let after = match frame.choice {
                Choice::Required(operation) => {
                    self.events.put_back(operation);
                    self.required_done.remove(operation);
                    self.done -= 1;
                    Cursor::Place(self.events.after_invocation(operation))
                }
                Choice::Optional(place) => {
                    self.optional_done.remove(place);
                    Cursor::Optional(place + 1)
                }
            };
            if !frame.forced {
                return Some(after);
            }
        }
        None
    }

    /// Records the present position, and returns whether it is new.
    fn is_new(&mut self, budget: &mut Budget<'_>) -> bool {
        let (full_words, words) = self.required_done.compact();
        let position = Position {
            state: self.state,
            after_optional: self.after_optional,
            full_words,
            words: words.into(),
        };
        self.memory
            .is_new(position, self.optional_done.words(), budget)
    }

    /// Keeps the longest order, and the latest time that any order has reached.
    fn remember_dead_end(&mut self) {
        let (window, returned) = self.events.window();
        let returned = returned.expect("at a dead end something has not returned");
        let stuck = returned.max(self.best.as_ref().map_or(0, |best| best.stuck));
        if let Some(best) = &mut self.best
            && self.best_done >= self.done
        {
            best.stuck = stuck;
            return;
        }
        self.best_done = self.done;
        let order = self.stack.iter().map(|frame| match frame.choice {
            Choice::Required(operation) => self.required[operation].source,
            Choice::Optional(place) => self.optional[place].source,
        });
        let refused = window.into_iter().map(|place| self.required[place].source);
        let open = self.optional.iter().enumerate();
        let open = open.filter(|(place, _)| !self.optional_done.contains(*place));
        let open = open.filter(|(_, optional)| optional.invoked <= returned);
        self.best = Some(Refuted {
            order: order.collect(),
            refused: refused.collect(),
            useless: open.map(|(_, optional)| optional.source).collect(),
            stuck,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::{Outcome, search};
    use crate::history::model::ModelKind::{self, Kv, Register};
    use crate::history::model::apply;
    use crate::history::naive::{self, Drawn};
    use crate::history::operation::Value;

    fn matches_naive_check(drawn: &[Drawn], model: ModelKind) -> bool {
        let operations = naive::operations(drawn, model);
        let items = naive::items(&operations, u64::MAX);
        let mut budget = naive::budget(u64::MAX);
        let expected = naive::is_linearizable(&items, &Value::Null);
        match search(&items, &Value::Null, model, &mut budget) {
            Outcome::Linearizable => expected,
            Outcome::Refuted(refuted) => {
                // The events up to this time already have no order.
                let before = naive::items(&operations, refuted.stuck);
                let stuck = !naive::is_linearizable(&before, &Value::Null);
                // The order that was found is possible, and none of the operations that must come next is.
                let mut value = Value::Null;
                let call = |source: &usize| &operations[*source].call;
                let ordered = refuted
                    .order
                    .iter()
                    .all(|source| apply(call(source), &mut value));
                let is_refused = |source| !apply(call(source), &mut value.clone());
                let refused = refuted.refused.iter().all(is_refused);
                !expected && stuck && ordered && refused
            }
            Outcome::Undecided => false,
        }
    }

    properties! {
        fn verdicts_match_an_exhaustive_search(drawn: Vec<Drawn>) -> bool {
            matches_naive_check(&drawn, Register) && matches_naive_check(&drawn, Kv)
        }
    }
}
