//! The fields of a history line as JSON.
//!
//! Invariant: the recursion is limited, and skipped values take no memory.

use std::fmt;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor,
};

use super::explain::brief;
use super::operation::Value;

/// The value of a field.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Json {
    /// The line does not have this field.
    #[default]
    Missing,
    Scalar(Value),
    /// An array of two scalars.
    Pair(Value, Value),
    /// An array of a scalar, and an array of two scalars.
    Keyed(Value, Value, Value),
    /// Any other array that begins with a scalar.
    Listed(Value),
    /// Any other value, with a description.
    Other(&'static str),
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("none"),
            Self::Scalar(value) => f.write_str(&brief(value)),
            Self::Pair(first, second) => write!(f, "[{},{}]", brief(first), brief(second)),
            Self::Keyed(key, first, second) => {
                let key = brief(key);
                let first = brief(first);
                let second = brief(second);
                write!(f, "[{key},[{first},{second}]]")
            }
            Self::Listed(_) => f.write_str("an array"),
            Self::Other(what) => f.write_str(what),
        }
    }
}

/// The first integer that floating point cannot distinguish from its neighbours.
const EXACT_BELOW: f64 = 9_007_199_254_740_992.0;

impl Json {
    pub(super) fn number(value: f64) -> Self {
        if !value.is_finite() || value.abs() >= EXACT_BELOW {
            return Self::Other("a number too large to compare exactly");
        }
        // `1.0` is printed as `1`, and the sign of zero is ignored.
        let whole = value.to_string().parse().map(Value::Integer);
        Self::Scalar(whole.unwrap_or_else(|_| Value::Fraction(format!("{value:?}"))))
    }

    /// Returns an array, given its first element, and its second one if there are exactly two.
    pub(super) fn array(first: Self, second: Option<Self>) -> Self {
        match (first, second) {
            (Self::Scalar(first), Some(Self::Scalar(second))) => Self::Pair(first, second),
            (Self::Scalar(key), Some(Self::Pair(first, second))) => Self::Keyed(key, first, second),
            (Self::Scalar(first), _) => Self::Listed(first),
            _ => Self::Other("an array"),
        }
    }

    /// Splits an array of a key and a value.
    pub(super) fn split(&self) -> Option<(&Value, Self)> {
        match self {
            Self::Pair(key, value) => Some((key, Self::Scalar(value.clone()))),
            Self::Keyed(key, old, new) => Some((key, Self::Pair(old.clone(), new.clone()))),
            Self::Missing | Self::Scalar(_) | Self::Listed(_) | Self::Other(_) => None,
        }
    }

    /// Returns the name, if this is a string or a keyword.
    pub(super) fn name(&self) -> Option<&str> {
        let Self::Scalar(Value::Text(name)) = self else {
            return None;
        };
        Some(name.strip_prefix(':').unwrap_or(name))
    }

    /// Returns the first element of an array, or the value itself.
    pub(super) fn first(self) -> Self {
        match self {
            Self::Pair(first, _) | Self::Keyed(first, ..) | Self::Listed(first) => {
                Self::Scalar(first)
            }
            Self::Missing | Self::Scalar(_) | Self::Other(_) => self,
        }
    }
}

/// The known fields of a line.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct Fields {
    pub(super) time: Json,
    pub(super) process: Json,
    #[serde(rename = "type")]
    pub(super) kind: Json,
    pub(super) f: Json,
    pub(super) key: Json,
    pub(super) value: Json,
    pub(super) error: Json,
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Arrays(2).deserialize(deserializer)
    }
}

/// The number of nested arrays that are read. Deeper ones are skipped.
#[derive(Clone, Copy)]
struct Arrays(u8);

impl<'de> DeserializeSeed<'de> for Arrays {
    type Value = Json;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Json, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Arrays {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Scalar(Value::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json, E> {
        Ok(Json::number(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Json, A::Error> {
        let mut elements = (None, None);
        if let Some(arrays) = self.0.checked_sub(1) {
            elements.0 = array.next_element_seed(Self(arrays))?;
            elements.1 = array.next_element_seed(Self(arrays))?;
        }
        let mut more = false;
        while array.next_element::<IgnoredAny>()?.is_some() {
            more = true;
        }
        Ok(match elements {
            (Some(first), second) => Json::array(first, second.filter(|_| !more)),
            (None, _) => Json::Other("an array"),
        })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Json, A::Error> {
        while object.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(Json::Other("an object"))
    }
}
