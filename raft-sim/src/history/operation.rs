//! Operations of clients with their results, recorded in code or parsed from a file.
//!
//! Invariant: two values are equal if and only if their texts are.

use std::fmt;

/// The value of a key: a JSON scalar.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    /// The value of a key that was never written.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// An integer. `1` and `1.0` are equal.
    Integer(i128),
    /// A number with a fraction, as its shortest JSON text. Only the parser creates these.
    Fraction(String),
    /// A string.
    Text(String),
}

macro_rules! value_from {
    ($($from:ty => $variant:ident),*) => {$(
        impl From<$from> for Value {
            fn from(value: $from) -> Self {
                Self::$variant(value.into())
            }
        }
    )*};
}

value_from!(bool => Bool, &str => Text, String => Text);
// `i32` is the type of an integer literal such as `1`.
value_from!(i32 => Integer, i64 => Integer, u64 => Integer);

/// Prints JSON. Control characters are escaped, so that a terminal does not interpret them.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Bool(value) => value.fmt(f),
            Self::Integer(value) => value.fmt(f),
            Self::Fraction(text) => f.write_str(text),
            Self::Text(text) => {
                f.write_str("\"")?;
                for char in text.chars() {
                    match char {
                        '"' => f.write_str("\\\"")?,
                        '\\' => f.write_str("\\\\")?,
                        // All control characters are below U+00A0, so four digits are enough.
                        char if char.is_control() => write!(f, "\\u{:04x}", u32::from(char))?,
                        char => write!(f, "{char}")?,
                    }
                }
                f.write_str("\"")
            }
        }
    }
}

/// A call with its arguments and result.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Call {
    /// A read that returned this value.
    Read(Value),
    /// A write of this value.
    Write(Value),
    /// Compare and set.
    Cas {
        /// The expected value.
        old: Value,
        /// The new value.
        new: Value,
        /// Whether the value was `old`. `false` means that the key had a different value. Operations of unknown
        /// outcome have `true`, because without an effect they are irrelevant.
        succeeded: bool,
    },
    /// An append to the key's string. `Null` counts as an empty string.
    Append(String),
}

impl Call {
    /// Returns the value that the call compares with the key's value.
    pub(super) const fn observed(&self) -> Option<&Value> {
        match self {
            Self::Read(value) | Self::Cas { old: value, .. } => Some(value),
            Self::Write(_) | Self::Append(_) => None,
        }
    }

    /// Returns the key's value after the call, if the call has an effect and the value is known.
    pub(super) const fn produced(&self) -> Option<&Value> {
        match self {
            Self::Write(value) => Some(value),
            Self::Cas { new, .. } if !self.is_failed_cas() => Some(new),
            Self::Read(_) | Self::Cas { .. } | Self::Append(_) => None,
        }
    }

    pub(super) const fn is_append(&self) -> bool {
        matches!(self, Self::Append(_))
    }

    pub(super) const fn is_failed_cas(&self) -> bool {
        matches!(self, Self::Cas { succeeded, .. } if !*succeeded)
    }

    /// Whether the call never changes the value.
    pub(super) fn only_observes(&self) -> bool {
        match self {
            Self::Read(_) => true,
            Self::Cas { old, new, .. } => self.is_failed_cas() || old == new,
            Self::Write(_) | Self::Append(_) => false,
        }
    }
}

/// The line numbers of a parsed operation, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lines {
    /// The line of the invocation.
    pub invoked: usize,
    /// The line of the completion, if the file has one.
    pub completed: Option<usize>,
}

/// An operation of a client.
///
/// ```
/// use raft_sim::history::{Call, Operation};
///
/// let write = Operation::new(0, "x", Call::Write(1.into()), 10, Some(20));
/// assert_eq!(write.key, "\"x\"");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client. It has one open operation at a time, besides those of unknown outcome.
    pub process: u64,
    /// The JSON text of the key, so that `1` and `"1"` are different keys. Empty if the history has no keys.
    pub key: String,
    /// The call with its result.
    pub call: Call,
    /// The time of the invocation, in any unit.
    pub invoked: u64,
    /// The time of the return, at or after `invoked`. `None` if the outcome is unknown: the operation takes effect at
    /// any time after `invoked`, or never.
    pub returned: Option<u64>,
    /// The lines that the operation was parsed from.
    pub lines: Option<Lines>,
}

impl Operation {
    /// Creates an operation that was recorded in code.
    pub fn new(
        process: u64,
        key: impl Into<Value>,
        call: Call,
        invoked: u64,
        returned: Option<u64>,
    ) -> Self {
        Self {
            process,
            key: key.into().to_string(),
            call,
            invoked,
            returned,
            lines: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Call, Operation, Value};

    #[test]
    fn values_are_shown_as_json() {
        for (value, text) in [
            (Value::Null, "null"),
            (true.into(), "true"),
            ((-3).into(), "-3"),
            (u64::MAX.into(), "18446744073709551615"),
            ("a\"b\\c\n\u{9b}é".into(), r#""a\"b\\c\u000a\u009bé""#),
        ] {
            assert_eq!(value.to_string(), text);
            serde_json::from_str::<serde_json::Value>(text).unwrap();
        }
    }

    #[test]
    fn keys_of_different_types_are_distinct() {
        let key = |key: Value| Operation::new(0, key, Call::Read(Value::Null), 0, None).key;
        let keys = [Value::Null, "null".into(), 1.into(), "1".into(), "".into()].map(key);
        assert_eq!(keys, ["null", "\"null\"", "1", "\"1\"", "\"\""]);
    }
}
