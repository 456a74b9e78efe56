//! Semantics of the operations, on plain values and on compact states.
//!
//! Invariant: all operations of the history behave the same on values with the same compact state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use super::operation::{Call, Value};

/// The data type of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModelKind {
    /// A register with reads, writes, and compare and set.
    Register,
    /// A register that also supports appends to strings.
    Kv,
}

/// An unknown name of a model.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected model `register` or `kv`, found `{0}`")]
pub struct UnknownModel(String);

impl FromStr for ModelKind {
    type Err = UnknownModel;

    fn from_str(name: &str) -> Result<Self, UnknownModel> {
        match name {
            "register" => Ok(Self::Register),
            "kv" => Ok(Self::Kv),
            other => Err(UnknownModel(other.to_owned())),
        }
    }
}

impl fmt::Display for ModelKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Register => "register",
            Self::Kv => "kv",
        })
    }
}

/// Applies `call` to `value`. Returns whether this is possible, given the value that the call observed.
pub(super) fn apply(call: &Call, value: &mut Value) -> bool {
    match call {
        Call::Read(seen) => value == seen,
        Call::Write(new) => {
            value.clone_from(new);
            true
        }
        Call::Cas {
            old,
            new,
            succeeded,
        } => {
            let equal = value == old;
            if equal && *succeeded {
                value.clone_from(new);
            }
            equal == *succeeded
        }
        Call::Append(suffix) => match value {
            Value::Text(text) => {
                text.push_str(suffix);
                true
            }
            Value::Null => {
                *value = Value::Text(suffix.clone());
                true
            }
            // A store rejects this, so it would not have answered `ok`.
            Value::Bool(_) | Value::Integer(_) | Value::Fraction(_) => false,
        },
    }
}

/// A compact representation of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum State {
    /// Any value that no operation compares with. All of them behave the same.
    Unseen,
    /// Any string that is not the beginning of a string that an operation compares with. Appends do not change that,
    /// so all of them behave the same.
    UnseenText,
    /// A value of the list.
    Listed(usize),
    /// A string that ends at this node of the tree: the beginning of a string that an operation compares with.
    Text(usize),
}

/// A [`Call`] with compact states instead of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step<'a> {
    Read(State),
    Write(State),
    Cas { old: State, new: State },
    FailedCas(State),
    Append(&'a str),
}

impl Step<'_> {
    pub(super) const fn is_write(self) -> bool {
        matches!(self, Self::Write(_))
    }

    /// Whether the step never changes the state.
    pub(super) fn only_observes(self) -> bool {
        match self {
            Self::Read(_) | Self::FailedCas(_) => true,
            // `Unseen` stands for several values, but `old` is a compared value, so it has a state of its own.
            Self::Cas { old, new } => old == new,
            Self::Write(_) | Self::Append(_) => false,
        }
    }

    /// Returns the cost of the step, in lookups.
    pub(super) fn cost(self) -> u64 {
        match self {
            Self::Append(suffix) => 1 + suffix.len() as u64 / 16,
            Self::Read(_) | Self::Write(_) | Self::Cas { .. } | Self::FailedCas(_) => 1,
        }
    }
}

/// A byte in a prefix tree of strings. The values of a key with many appends take as much memory as the longest
/// one, not as all together.
#[derive(Clone, Copy, Debug, Default)]
struct Node {
    byte: u8,
    /// The first child, or 0 if there is none. The root has index 0, and is never a child.
    child: usize,
    /// The next child of the same parent, or 0.
    sibling: usize,
}

/// All states of one key.
#[derive(Debug)]
pub(super) struct States<'a> {
    listed: BTreeMap<&'a Value, usize>,
    tree: Vec<Node>,
    /// Whether there are appends, so that prefixes of strings matter. Otherwise strings are in the list.
    appends: bool,
}

impl<'a> States<'a> {
    /// Returns the states that `calls` can distinguish.
    pub(super) fn new(model: ModelKind, calls: impl Iterator<Item = &'a Call> + Clone) -> Self {
        let appends = model == ModelKind::Kv && calls.clone().any(Call::is_append);
        let mut values: BTreeSet<&Value> = calls.filter_map(Call::observed).collect();
        let mut states = Self {
            listed: BTreeMap::new(),
            tree: vec![Node::default()],
            appends,
        };
        if appends {
            for value in &values {
                if let Value::Text(text) = value {
                    states.plant(text);
                }
            }
            values.retain(|value| !matches!(value, Value::Text(_)));
            // Appends treat it as an empty string.
            values.insert(&Value::Null);
        }
        states.listed = values.into_iter().zip(0..).collect();
        states
    }

    pub(super) fn step(&self, call: &'a Call) -> Step<'a> {
        match call {
            Call::Read(value) => Step::Read(self.state(value)),
            Call::Write(value) => Step::Write(self.state(value)),
            Call::Cas { old, .. } if call.is_failed_cas() => Step::FailedCas(self.state(old)),
            Call::Cas { old, new, .. } => Step::Cas {
                old: self.state(old),
                new: self.state(new),
            },
            Call::Append(suffix) => Step::Append(suffix),
        }
    }

    pub(super) fn state(&self, value: &Value) -> State {
        if self.appends
            && let Value::Text(text) = value
        {
            return self.extend(0, text);
        }
        let place = self.listed.get(value);
        place.map_or(State::Unseen, |place| State::Listed(*place))
    }

    /// Returns the child of `node` for `byte`, or 0 if there is none.
    fn next(&self, node: usize, byte: u8) -> usize {
        let mut next = self.tree[node].child;
        while next != 0 && self.tree[next].byte != byte {
            next = self.tree[next].sibling;
        }
        next
    }

    /// Adds `text` to the tree.
    fn plant(&mut self, text: &str) {
        let mut node = 0;
        for byte in text.bytes() {
            let mut next = self.next(node, byte);
            if next == 0 {
                next = self.tree.len();
                let sibling = std::mem::replace(&mut self.tree[node].child, next);
                self.tree.push(Node {
                    byte,
                    child: 0,
                    sibling,
                });
            }
            node = next;
        }
    }

    /// Returns the state for the string of `node` followed by `suffix`.
    fn extend(&self, mut node: usize, suffix: &str) -> State {
        for byte in suffix.bytes() {
            node = self.next(node, byte);
            if node == 0 {
                return State::UnseenText;
            }
        }
        State::Text(node)
    }

    /// Returns the state after an append, if it is possible.
    fn append(&self, state: State, suffix: &str) -> Option<State> {
        match state {
            State::UnseenText => Some(state),
            State::Text(node) => Some(self.extend(node, suffix)),
            State::Listed(place) => (self.appends && self.listed.get(&Value::Null) == Some(&place))
                .then(|| self.extend(0, suffix)),
            State::Unseen => None,
        }
    }

    /// Returns the state after `step`, or `None` if the step's observation contradicts `state`.
    pub(super) fn apply(&self, step: Step<'_>, state: State) -> Option<State> {
        match step {
            Step::Read(seen) => (state == seen).then_some(state),
            Step::Write(new) => Some(new),
            Step::Cas { old, new } => (state == old).then_some(new),
            Step::FailedCas(old) => (state != old).then_some(state),
            Step::Append(suffix) => self.append(state, suffix),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ModelKind, State, States, apply};
    use crate::history::operation::{Call, Value};

    fn call((kind, first, second): (u8, u8, u8)) -> Call {
        let value = |number: u8| match number % 6 {
            0 => Value::Null,
            1 => 1.into(),
            2 => "".into(),
            3 => "a".into(),
            4 => "aa".into(),
            _ => "ab".into(),
        };
        match kind % 5 {
            0 => Call::Read(value(first)),
            1 => Call::Write(value(first)),
            2 | 3 => Call::Cas {
                old: value(first),
                new: value(second),
                succeeded: kind % 5 == 2,
            },
            _ => Call::Append(["", "a", "b", "ab"][usize::from(first % 4)].to_owned()),
        }
    }

    properties! {
        fn compact_states_behave_like_values(calls: Vec<(u8, u8, u8)>) -> bool {
            let calls: Vec<Call> = calls.into_iter().map(call).collect();
            let states = States::new(ModelKind::Kv, calls.iter());
            let mut value = Value::Null;
            let mut state = states.state(&value);
            for call in &calls {
                let next = states.apply(states.step(call), state);
                let mut changed = value.clone();
                if apply(call, &mut changed) != next.is_some() {
                    return false;
                }
                if let Some(next) = next {
                    state = next;
                    value = changed;
                }
            }
            true
        }
    }

    #[test]
    fn values_that_are_never_compared_share_one_state() {
        let write = |value: i32| Call::Write(value.into());
        let calls = [write(1), write(2), write(3), Call::Read(3.into())];
        let states = States::new(ModelKind::Register, calls.iter());
        assert_eq!(states.state(&Value::Null), State::Unseen);
        assert_eq!(states.step(&calls[0]), states.step(&calls[1]));
        assert_ne!(states.step(&calls[1]), states.step(&calls[2]));
    }

    #[test]
    fn growing_strings_share_the_memory_of_the_longest() {
        let mut calls = vec![Call::Append("0123456789".to_owned())];
        let mut value = String::new();
        for _ in 0..100 {
            value.push_str("0123456789");
            calls.push(Call::Read(value.as_str().into()));
        }
        let states = States::new(ModelKind::Kv, calls.iter());
        assert_eq!(states.tree.len(), 1_001);
        let mut state = states.state(&Value::Null);
        for read in &calls[1..] {
            state = states.apply(states.step(&calls[0]), state).unwrap();
            assert_eq!(states.apply(states.step(read), state), Some(state));
        }
        let beyond = states.apply(states.step(&calls[0]), state);
        assert_eq!(beyond, Some(State::UnseenText));
    }

    #[test]
    fn model_names_parse_to_their_model() {
        for model in [ModelKind::Register, ModelKind::Kv] {
            assert_eq!(model.to_string().parse(), Ok(model));
        }
        assert_eq!(
            "queue".parse::<ModelKind>().unwrap_err().to_string(),
            "expected model `register` or `kv`, found `queue`"
        );
    }
}
