//! An encoding of replies that keeps their kinds apart, for messages to script workers and to peers.
//!
//! A value is the byte of its kind, a number of eight bytes in little-endian order, and its contents. The number is the
//! integer itself, or the length of the contents. It is part of the wire format, so the bytes must not change.
//!
//! Invariant: no input makes decoding panic, recurse deeply, or allocate more than [`VALUES_MAX`] values.

use bytes::{Buf, Bytes};

use super::{Reply, ReplyType};

/// The maximum number of values in a message: the longest reply of a script, and room for what goes with it.
const VALUES_MAX: usize = 1_200_000;
/// The maximum depth of a message, likewise.
const DEPTH_MAX: u8 = 110;
/// The statuses that all releases know.
const STATUSES: [&str; 6] = ["OK", "PONG", "QUEUED", "string", "none", "FULL"];
/// The kind of a [`Reply::Typed`]. Its number is the type, and its contents are the next value.
const TYPED: u8 = b'!';

pub(crate) fn encode(reply: &Reply, out: &mut Vec<u8>) {
    let mut put = |kind: u8, number: u64, text: &[u8]| {
        out.push(kind);
        out.extend_from_slice(&number.to_le_bytes());
        out.extend_from_slice(text);
    };
    match reply {
        Reply::Simple(text) => put(b'+', text.len() as u64, text.as_bytes()),
        Reply::Error(text) => put(b'-', text.len() as u64, text.as_bytes()),
        Reply::Bulk(text) => put(b'$', text.len() as u64, text),
        Reply::Integer(number) => put(b':', number.cast_unsigned(), &[]),
        Reply::Null => put(b'_', 0, &[]),
        Reply::NullArray => put(b'_', 1, &[]),
        Reply::Array(replies) => {
            put(b'*', replies.len() as u64, &[]);
            replies.iter().for_each(|reply| encode(reply, out));
        }
        Reply::Map(pairs) => {
            put(b'%', pairs.len() as u64, &[]);
            for (key, value) in pairs {
                encode(key, out);
                encode(value, out);
            }
        }
        Reply::Typed(kind, contents) => {
            put(TYPED, number_of(*kind), &[]);
            encode(contents, out);
        }
    }
}

fn number_of(kind: ReplyType) -> u64 {
    match kind {
        ReplyType::Status => 0,
        ReplyType::Boolean => 1,
        ReplyType::Double => 2,
        ReplyType::BigNumber => 3,
        ReplyType::Set => 4,
        ReplyType::Verbatim([a, b, c]) => u32::from_le_bytes([5, a, b, c]).into(),
    }
}

fn type_of(number: u64) -> Option<ReplyType> {
    Some(match u32::try_from(number).ok()?.to_le_bytes() {
        [0, 0, 0, 0] => ReplyType::Status,
        [1, 0, 0, 0] => ReplyType::Boolean,
        [2, 0, 0, 0] => ReplyType::Double,
        [3, 0, 0, 0] => ReplyType::BigNumber,
        [4, 0, 0, 0] => ReplyType::Set,
        [5, format @ ..] => ReplyType::Verbatim(format),
        _ => return None,
    })
}

/// Decodes one value that fills `bytes` exactly. Its strings are copies, so that a short one does not keep the whole message.
pub(crate) fn decode(mut bytes: &[u8]) -> Option<Reply> {
    take(&mut bytes, DEPTH_MAX, &mut { VALUES_MAX }).filter(|_| bytes.is_empty())
}

fn take(bytes: &mut &[u8], depth: u8, values: &mut usize) -> Option<Reply> {
    let Some((&TYPED, rest)) = bytes.split_first() else {
        return take_untyped(bytes, depth, values);
    };
    *bytes = rest;
    let kind = type_of(bytes.try_get_u64_le().ok()?)?;
    Some(take_untyped(bytes, depth, values)?.typed(kind))
}

fn take_untyped(bytes: &mut &[u8], depth: u8, values: &mut usize) -> Option<Reply> {
    let depth = depth.checked_sub(1)?;
    *values = values.checked_sub(1)?;
    let kind = bytes.try_get_u8().ok()?;
    let number = bytes.try_get_u64_le().ok()?;
    let mut text = || bytes.split_off(..usize::try_from(number).ok()?);
    Some(match (kind, number) {
        (b'+', _) => Reply::status(Bytes::copy_from_slice(text()?)),
        (b'-', _) => Reply::Error(str::from_utf8(text()?).ok()?.to_string()),
        (b'$', _) => Reply::Bulk(Bytes::copy_from_slice(text()?)),
        (b':', _) => Reply::Integer(number.cast_signed()),
        (b'_', 0) => Reply::Null,
        (b'_', 1) => Reply::NullArray,
        (b'*', _) => {
            let mut replies = Vec::new();
            for _ in 0..number {
                replies.push(take(bytes, depth, values)?);
            }
            Reply::Array(replies)
        }
        (b'%', _) => {
            let mut next = || take(bytes, depth, values);
            let pairs = (0..number).map(|_| Some((next()?, next()?)));
            Reply::Map(pairs.collect::<Option<_>>()?)
        }
        _ => return None,
    })
}

impl Reply {
    /// Returns a status with any text.
    pub(crate) fn status(text: Bytes) -> Self {
        let known = STATUSES.into_iter().find(|known| *known == text);
        known.map_or_else(|| Self::Bulk(text).typed(ReplyType::Status), Self::Simple)
    }

    /// Returns an array of strings.
    pub(crate) fn of_words(words: &[Bytes]) -> Self {
        Self::Array(words.iter().cloned().map(Self::Bulk).collect())
    }

    /// Returns an integer with the bits of an unsigned one.
    pub(crate) const fn of_unsigned(number: u64) -> Self {
        Self::Integer(number.cast_signed())
    }

    pub(crate) fn into_array(self) -> Option<Vec<Self>> {
        let Self::Array(replies) = self else {
            return None;
        };
        Some(replies)
    }

    /// Returns the values of an array of this length.
    pub(crate) fn into_parts<const N: usize>(self) -> Option<[Self; N]> {
        self.into_array()?.try_into().ok()
    }

    pub(crate) fn into_bytes(self) -> Option<Bytes> {
        let Self::Bulk(bytes) = self else {
            return None;
        };
        Some(bytes)
    }

    pub(crate) fn into_words(self) -> Option<Vec<Bytes>> {
        let words = self.into_array()?.into_iter();
        words.map(Self::into_bytes).collect()
    }

    pub(crate) const fn unsigned(&self) -> Option<u64> {
        let Self::Integer(number) = self else {
            return None;
        };
        Some(number.cast_unsigned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(reply: &Reply) -> Bytes {
        let mut out = Vec::new();
        encode(reply, &mut out);
        out.into()
    }

    #[test]
    fn replies_decode_to_themselves_and_parts_of_them_are_refused() {
        let reply = Reply::Array(vec![
            Reply::OK,
            Reply::Error("ERR a\r\n".to_string()),
            Reply::NullArray,
            Reply::text("a"),
            Reply::verbatim("b".to_string()),
            Reply::Array(vec![Reply::status("FINE".into())]).typed(ReplyType::Set),
            Reply::Map(vec![(Reply::Null, Reply::Integer(-7))]),
        ]);
        let bytes = encoded(&reply);
        assert!((0..bytes.len()).all(|end| decode(&bytes[..end]).is_none()));
        assert_eq!(decode(&bytes), Some(reply));
        assert_eq!(encoded(&Reply::text("a"))[..], *b"$\x01\0\0\0\0\0\0\0a");
    }

    #[test]
    fn deep_and_long_messages_are_refused() {
        let deep = b"*\x01\0\0\0\0\0\0\0".repeat(100_000);
        assert_eq!(decode(&deep), None);
        let long = Reply::Array(vec![Reply::Null; VALUES_MAX]);
        assert_eq!(decode(&encoded(&long)), None);
    }
}
