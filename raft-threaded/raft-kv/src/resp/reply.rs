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
    /// A reply of another type, with its contents in one of the types above.
    Typed(ReplyType, Box<Self>),
}

/// A type that the other variants of [`Reply`] lack. In version 2, all but a status are sent as
/// their contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyType {
    /// A string that is sent as a status.
    Status,
    /// An integer that stands for false if it is 0, and otherwise for true.
    Boolean,
    /// A string with a floating-point number.
    Double,
    /// A string with an integer of any size.
    BigNumber,
    /// A string for people to read, in this format, such as `txt`.
    Verbatim([u8; 3]),
    /// An array without an order.
    Set,
}

impl Reply {
    /// Whether it can contain stored values, and so be large.
    pub(crate) const fn has_values(&self) -> bool {
        matches!(self, Self::Bulk(_) | Self::Array(_) | Self::Typed(..))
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

    /// Returns a text for people to read, such as that of `INFO`.
    pub(crate) fn verbatim(text: String) -> Self {
        Self::text(text).typed(ReplyType::Verbatim(*b"txt"))
    }

    /// Returns this reply as the contents of another type.
    pub(crate) fn typed(self, kind: ReplyType) -> Self {
        Self::Typed(kind, Box::new(self))
    }

    /// Replaces each [`Self::Typed`] by its contents.
    pub(crate) fn untyped(self) -> Self {
        match self {
            Self::Typed(_, contents) => contents.untyped(),
            Self::Array(replies) => Self::Array(replies.into_iter().map(Self::untyped).collect()),
            Self::Map(pairs) => {
                let untyped = |(key, value): (Self, Self)| (key.untyped(), value.untyped());
                Self::Map(pairs.into_iter().map(untyped).collect())
            }
            Self::Simple(_)
            | Self::Error(_)
            | Self::Integer(_)
            | Self::Bulk(_)
            | Self::Null
            | Self::NullArray => self,
        }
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
            Self::Typed(_, contents) => return contents.bytes(),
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
        } else if let Self::Typed(_, contents) = self {
            contents.values()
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
            Self::Typed(kind, contents) => kind.encode(contents, protocol, out),
        }
    }
}

impl ReplyType {
    /// Whether a client of this version receives only the contents.
    pub(crate) fn is_absent_in(self, protocol: Protocol) -> bool {
        protocol == Protocol::Resp2 && self != Self::Status
    }

    fn encode(self, contents: &Reply, protocol: Protocol, out: &mut Vec<u8>) {
        match (self, contents) {
            _ if self.is_absent_in(protocol) => contents.encode(protocol, out),
            (Self::Status, Reply::Bulk(text)) => line(out, b'+', &on_one_line(text)),
            (Self::Double, Reply::Bulk(text)) => line(out, b',', &on_one_line(text)),
            (Self::BigNumber, Reply::Bulk(text)) => line(out, b'(', &on_one_line(text)),
            (Self::Boolean, Reply::Integer(0)) => line(out, b'#', b"f"),
            (Self::Boolean, Reply::Integer(_)) => line(out, b'#', b"t"),
            (Self::Verbatim(format), Reply::Bulk(text)) => {
                let parts = [&format[..], b":", text];
                let length: usize = parts.iter().map(|part| part.len()).sum();
                line(out, b'=', length.to_string().as_bytes());
                for part in parts {
                    out.extend_from_slice(part);
                }
                out.extend_from_slice(b"\r\n");
            }
            (Self::Set, Reply::Array(members)) => {
                line(out, b'~', members.len().to_string().as_bytes());
                for member in members {
                    member.encode(protocol, out);
                }
            }
            // The contents do not fit the type.
            _ => contents.encode(protocol, out),
        }
    }
}

/// Replaces the line breaks that would end a reply early.
fn on_one_line(text: &[u8]) -> Vec<u8> {
    let replace = |byte: &u8| if b"\r\n".contains(byte) { b' ' } else { *byte };
    text.iter().map(replace).collect()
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
    fn further_types_have_the_forms_of_redis() {
        let text = || Reply::text("1\n");
        let set = Reply::Array(vec![Reply::OK]);
        let cases = [
            (ReplyType::Status, text(), "+1 \r\n"),
            (ReplyType::Double, text(), ",1 \r\n"),
            (ReplyType::BigNumber, text(), "(1 \r\n"),
            (ReplyType::Verbatim(*b"txt"), text(), "=6\r\ntxt:1\n\r\n"),
            (ReplyType::Boolean, Reply::Integer(0), "#f\r\n"),
            (ReplyType::Set, set, "~1\r\n+OK\r\n"),
        ];
        for (kind, contents, expected) in cases {
            let mut plain = Vec::new();
            contents.encode(Protocol::Resp2, &mut plain);
            let plain = String::from_utf8(plain).unwrap();
            let reply = contents.typed(kind);
            check(&reply, Protocol::Resp3, expected);
            let is_status = kind == ReplyType::Status;
            check(
                &reply,
                Protocol::Resp2,
                if is_status { expected } else { &plain },
            );
            crate::resp::read_reply(&mut expected.as_bytes()).unwrap();
        }
    }

    #[test]
    fn errors_are_encoded_on_one_line() {
        let error = Reply::Error("ERR unknown command 'a\r\n+OK'".to_string());
        check(&error, Protocol::Resp2, "-ERR unknown command 'a  +OK'\r\n");
    }
}
