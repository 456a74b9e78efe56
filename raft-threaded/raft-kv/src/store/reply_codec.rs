//! The encoding of replies that a session keeps for repeated commands.
//!
//! The first byte is the kind of the reply; its text, or its number in little-endian order, is at the end. If the
//! highest bit of the first byte is set, the digest of the answered command comes in between, also in little-endian
//! order. Replies without a digest come from snapshots of programs that stored none.
//!
//! Invariant: equal replies have equal encodings, and every other byte string is invalid.

use bytes::{Buf, Bytes};

use super::KvReply;
use crate::resp::Reply;

/// The kinds of kept replies. The numbers are part of the snapshot format and must not change.
mod kind {
    pub(crate) const OK: u8 = 1;
    pub(super) const INTEGER: u8 = 2;
    pub(super) const BULK: u8 = 3;
    pub(crate) const NULL: u8 = 4;
    pub(super) const ERROR: u8 = 5;
    /// A flag: a digest follows.
    pub(super) const DIGEST: u8 = 0x80;
}

/// Encodes a reply; returns none for replies that no write has.
pub(crate) fn encode(reply: &KvReply) -> Option<Bytes> {
    let (kind, rest): (u8, &[u8]) = match &reply.reply {
        Reply::Simple("OK") => (kind::OK, &[]),
        Reply::Integer(integer) => (kind::INTEGER, &integer.to_le_bytes()),
        Reply::Bulk(bytes) => (kind::BULK, bytes),
        Reply::Null => (kind::NULL, &[]),
        Reply::Error(error) => (kind::ERROR, error.as_bytes()),
        Reply::Simple(_)
        | Reply::NullArray
        | Reply::Array(_)
        | Reply::Map(_)
        | Reply::Typed(..) => return None,
    };
    let (kind, of): (u8, &[u8]) = match reply.of {
        None => (kind, &[]),
        Some(of) => (kind | kind::DIGEST, &of.to_le_bytes()),
    };
    Some([&[kind], of, rest].concat().into())
}

/// Decodes the output of [`encode`]; returns none for other input.
pub(crate) fn decode(bytes: &Bytes) -> Option<KvReply> {
    let mut rest = bytes.clone();
    let kind = rest.try_get_u8().ok()?;
    let of = if kind & kind::DIGEST == 0 {
        None
    } else {
        Some(rest.try_get_u32_le().ok()?)
    };
    let reply = match (kind & !kind::DIGEST, &rest[..]) {
        (kind::OK, []) => Reply::OK,
        (kind::INTEGER, number) => Reply::Integer(i64::from_le_bytes(number.try_into().ok()?)),
        (kind::BULK, _) => Reply::Bulk(rest),
        (kind::NULL, []) => Reply::Null,
        (kind::ERROR, error) => Reply::Error(core::str::from_utf8(error).ok()?.to_string()),
        _ => return None,
    };
    Some(KvReply { reply, of })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_stored_reply_decodes_to_itself() {
        let replies = [
            Reply::OK,
            Reply::Integer(i64::MIN),
            Reply::Bulk(Bytes::from_static(b"\0value\r\n")),
            Reply::Bulk(Bytes::new()),
            Reply::Null,
            Reply::Error("ERR größer".to_string()),
        ];
        for reply in replies {
            for of in [None, Some(7)] {
                let reply = reply.clone();
                let reply = KvReply { reply, of };
                let kept = encode(&reply).unwrap();
                assert_eq!(decode(&kept), Some(reply));
            }
        }
    }

    /// These bytes are in snapshots. If they changed, a newer program would misread older snapshots.
    #[test]
    fn the_encoding_of_stored_replies_is_stable() {
        let kept = |reply, of| encode(&KvReply { reply, of }).unwrap();
        let bytes = |reply| kept(reply, None);
        let with_digest = kept(Reply::Integer(1), Some(0x0403_0201));
        assert_eq!(with_digest[..], [0x82, 1, 2, 3, 4, 1, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(kept(Reply::OK, Some(5))[..], [0x81, 5, 0, 0, 0]);
        assert_eq!(bytes(Reply::OK)[..], [1]);
        assert_eq!(bytes(Reply::Integer(258))[..], [2, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(bytes(Reply::Bulk(Bytes::from("ab")))[..], *b"\x03ab");
        assert_eq!(bytes(Reply::Null)[..], [4]);
        assert_eq!(bytes(Reply::Error("ERR".to_string()))[..], *b"\x05ERR");
    }

    properties! {
        fn arbitrary_bytes_are_refused_or_encode_back_unchanged(bytes: Vec<u8>, kind: u8, digest: bool) -> bool {
            let mut bytes = bytes;
            bytes.insert(0, (kind % 7) | if digest { kind::DIGEST } else { 0 });
            let bytes = Bytes::from(bytes);
            decode(&bytes).is_none_or(|reply| encode(&reply) == Some(bytes))
        }
    }
}
