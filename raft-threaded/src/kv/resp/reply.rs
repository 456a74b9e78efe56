//! Replies and their encoding.

use bytes::Bytes;

/// The protocol version of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// Version 2, the default.
    #[default]
    Resp2,
    /// Version 3, after `HELLO 3`.
    Resp3,
}

/// A reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A status such as `OK`.
    Simple(&'static str),
    /// An error; its first word is the kind.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A string.
    Bulk(Bytes),
    /// Null: no value.
    Null,
    /// A null array: `EXEC` executed nothing.
    NullArray,
    /// An array of replies.
    Array(Vec<Self>),
    /// A map; in version 2 an array of alternating keys and values.
    Map(Vec<(Self, Self)>),
}

impl Reply {
    /// Whether it can contain stored values, and so be large.
    pub(crate) const fn has_values(&self) -> bool {
        matches!(self, Self::Bulk(_) | Self::Array(_))
    }

    /// The status `OK`.
    pub const OK: Self = Self::Simple("OK");

    /// Returns a string.
    #[must_use]
    pub fn text(text: impl Into<String>) -> Self {
        Self::Bulk(Bytes::from(text.into()))
    }

    /// Returns a number, or the largest possible one if it is too large.
    #[must_use]
    pub fn number(number: impl TryInto<i64>) -> Self {
        Self::Integer(number.try_into().unwrap_or(i64::MAX))
    }

    /// Returns a string, or null if there is no value.
    #[must_use]
    pub fn optional(value: Option<Bytes>) -> Self {
        value.map_or(Self::Null, Self::Bulk)
    }

    /// Returns a map whose keys are names.
    pub(crate) fn fields<'a>(fields: impl IntoIterator<Item = (&'a str, Self)>) -> Self {
        let fields = fields.into_iter();
        Self::Map(
            fields
                .map(|(name, value)| (Self::text(name), value))
                .collect(),
        )
    }

    /// Returns the approximate size in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        16 + match self {
            Self::Simple(text) => text.len(),
            Self::Error(text) => text.len(),
            Self::Integer(_) | Self::Null | Self::NullArray => 0,
            Self::Bulk(bytes) => bytes.len(),
            Self::Array(replies) => replies.iter().map(Self::bytes).sum(),
            Self::Map(pairs) => {
                let pairs = pairs.iter();
                pairs.map(|(key, value)| key.bytes() + value.bytes()).sum()
            }
        }
    }

    /// Returns the number of values, including arrays and maps.
    pub(crate) fn values(&self) -> usize {
        if let Self::Array(replies) = self {
            1 + replies.iter().map(Self::values).sum::<usize>()
        } else if let Self::Map(pairs) = self {
            let values = |(key, value): &(Self, Self)| key.values() + value.values();
            1 + pairs.iter().map(values).sum::<usize>()
        } else {
            1
        }
    }

    /// Appends the encoded reply.
    pub fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        match self {
            Self::Simple(status) => line(out, b'+', status.as_bytes()),
            Self::Error(error) => {
                // A line break would end the reply early.
                let error = error.replace(['\r', '\n'], " ");
                line(out, b'-', error.as_bytes());
            }
            Self::Integer(number) => line(out, b':', number.to_string().as_bytes()),
            Self::Bulk(bytes) => {
                line(out, b'$', bytes.len().to_string().as_bytes());
                out.extend_from_slice(bytes);
                out.extend_from_slice(b"\r\n");
            }
            Self::Null | Self::NullArray if protocol == Protocol::Resp3 => line(out, b'_', b""),
            Self::Null => line(out, b'$', b"-1"),
            Self::NullArray => line(out, b'*', b"-1"),
            Self::Array(replies) => {
                line(out, b'*', replies.len().to_string().as_bytes());
                for reply in replies {
                    reply.encode(protocol, out);
                }
            }
            Self::Map(pairs) => {
                let (sign, count) = match protocol {
                    Protocol::Resp2 => (b'*', pairs.len() * 2),
                    Protocol::Resp3 => (b'%', pairs.len()),
                };
                line(out, sign, count.to_string().as_bytes());
                for (key, value) in pairs {
                    key.encode(protocol, out);
                    value.encode(protocol, out);
                }
            }
        }
    }
}

fn line(out: &mut Vec<u8>, sign: u8, text: &[u8]) {
    out.push(sign);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(reply: &Reply, protocol: Protocol, expected: &str) {
        let mut out = Vec::new();
        reply.encode(protocol, &mut out);
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn nulls_and_maps_depend_on_the_protocol_version() {
        let map = Reply::Map(vec![(Reply::text("proto"), Reply::Integer(3))]);
        check(&map, Protocol::Resp2, "*2\r\n$5\r\nproto\r\n:3\r\n");
        check(&map, Protocol::Resp3, "%1\r\n$5\r\nproto\r\n:3\r\n");
        check(&Reply::Null, Protocol::Resp2, "$-1\r\n");
        check(&Reply::Null, Protocol::Resp3, "_\r\n");
    }

    #[test]
    fn errors_are_encoded_on_one_line() {
        let error = Reply::Error("ERR unknown command 'a\r\n+OK'".to_string());
        check(&error, Protocol::Resp2, "-ERR unknown command 'a  +OK'\r\n");
    }
}
