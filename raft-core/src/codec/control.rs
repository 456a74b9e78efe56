//! Optimisation: the control part of appends and acknowledgements, without serde.
//!
//! They are nearly all messages of a busy node. With the derived code, a command in a busy host
//! takes 11 % more CPU time: see "Optimisations" in the benchmarks of hosts.
//!
//! Invariant: the bytes are those of the derived encoding, which also explains all errors.

use alloc::vec::Vec;

use crate::message::{AppendOutcome, Body, Envelope};
use crate::primitives::{
    Boot, ClusterId, EntryId, GroupId, Index, Member, NodeId, StorageId, Term,
};

use super::{WrittenBody, encode_value, to_wire_form};

/// The positions of variants in [`Body`] and [`AppendOutcome`].
const APPEND_ENTRIES: u8 = 4;
const APPEND_REPLY: u8 = 5;
const MATCHED: u8 = 0;

/// The first byte of a number that takes so many bits. Smaller numbers are their own byte.
const BITS_16: u8 = 251;
const BITS_32: u8 = 252;
const BITS_64: u8 = 253;
const BITS_128: u8 = 254;

/// An append has eleven numbers, three ids and its variant.
const FREQUENT_BYTES_MAX: usize = 11 * 9 + 3 * 17 + 1;

/// The control part of a frequent body.
pub(super) enum Frequent {
    Append { previous: EntryId, commit: Index },
    Matched(Index),
}

/// Appends the control part of any message.
#[inline]
pub(super) fn encode(envelope: &Envelope, out: &mut Vec<u8>) {
    let Envelope {
        from,
        boot,
        to,
        term,
        session,
        body,
    } = envelope;
    let start = out.len();
    // One check of the capacity is enough for all fields.
    out.extend_from_slice(&[0; FREQUENT_BYTES_MAX]);
    let Some(bytes) = out.last_chunk_mut() else {
        unreachable!("the bytes were just added");
    };
    let mut writer = Writer { bytes, length: 0 };
    writer.number(from.group.0);
    writer.id(from.cluster.0);
    writer.member(from.member);
    writer.number(boot.0);
    writer.member(*to);
    writer.number(term.0);
    writer.number(session.term.0);
    writer.number(session.added.0);
    writer.number(session.counter);
    let is_frequent = writer.frequent(body);
    let end = start + writer.length;
    out.truncate(end);
    if !is_frequent {
        encode_other(envelope, start, out);
    }
}

/// Completes the control part of a rare message, which `out` has from `start` on without its body.
#[inline(never)]
fn encode_other(envelope: &Envelope, start: usize, out: &mut Vec<u8>) {
    if to_wire_form(envelope.session, &envelope.body).is_some() {
        // Its wire form may have another session.
        out.truncate(start);
        encode_value(envelope, out);
    } else {
        encode_value(&WrittenBody(&envelope.body), out);
    }
}

struct Writer<'a> {
    bytes: &'a mut [u8; FREQUENT_BYTES_MAX],
    length: usize,
}

impl Writer<'_> {
    #[inline(always)]
    fn put<const N: usize>(&mut self, first: u8, rest: [u8; N]) {
        self.bytes[self.length] = first;
        self.bytes[self.length + 1..][..N].copy_from_slice(&rest);
        self.length += 1 + N;
    }

    #[inline(always)]
    fn number(&mut self, number: u64) {
        if let Ok(byte @ ..BITS_16) = u8::try_from(number) {
            self.put(byte, []);
        } else if let Ok(short) = u16::try_from(number) {
            self.put(BITS_16, short.to_le_bytes());
        } else if let Ok(medium) = u32::try_from(number) {
            self.put(BITS_32, medium.to_le_bytes());
        } else {
            self.put(BITS_64, number.to_le_bytes());
        }
    }

    #[inline(always)]
    fn id(&mut self, id: u128) {
        match u64::try_from(id) {
            Ok(number) => self.number(number),
            Err(_) => self.put(BITS_128, id.to_le_bytes()),
        }
    }

    #[inline(always)]
    fn member(&mut self, member: Member) {
        self.number(member.node.0);
        self.id(member.store.0);
    }

    /// Writes a body if it is a frequent one, and returns whether it is.
    #[inline(always)]
    fn frequent(&mut self, body: &Body) -> bool {
        if let Body::AppendEntries {
            previous,
            commit,
            entries: _,
        } = body
        {
            self.put(APPEND_ENTRIES, []);
            self.number(previous.term.0);
            self.number(previous.index.0);
            self.number(commit.0);
        } else if let Body::AppendReply(AppendOutcome::Matched(index)) = body {
            self.put(APPEND_REPLY, [MATCHED]);
            self.number(index.0);
        } else {
            return false;
        }
        true
    }
}

/// Decodes the control part of a frequent message, and sets all fields of `envelope` except the
/// body. Returns `None` for all other bytes.
#[inline(always)]
pub(super) fn decode(bytes: &[u8], envelope: &mut Envelope) -> Option<Frequent> {
    let Envelope {
        from,
        boot,
        to,
        term,
        session,
        body: _,
    } = envelope;
    let mut reader = Reader(bytes);
    from.group = GroupId(reader.number()?);
    from.cluster = ClusterId(reader.id()?);
    from.member = reader.member()?;
    *boot = Boot(reader.number()?);
    *to = reader.member()?;
    *term = Term(reader.number()?);
    session.term = Term(reader.number()?);
    session.added = Index(reader.number()?);
    session.counter = reader.number()?;
    let frequent = match reader.bytes()? {
        [APPEND_ENTRIES] => Frequent::Append {
            previous: EntryId {
                term: Term(reader.number()?),
                index: Index(reader.number()?),
            },
            commit: Index(reader.number()?),
        },
        [APPEND_REPLY] if reader.bytes()? == [MATCHED] => {
            Frequent::Matched(Index(reader.number()?))
        }
        _ => return None,
    };
    reader.0.is_empty().then_some(frequent)
}

/// The bytes that are left. It accepts each number only in its shortest form.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    #[inline(always)]
    fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*first)
    }

    #[inline(always)]
    fn number(&mut self) -> Option<u64> {
        let [first] = self.bytes()?;
        if first < BITS_16 {
            return Some(first.into());
        }
        let (number, least) = match first {
            BITS_16 => (u16::from_le_bytes(self.bytes()?).into(), BITS_16.into()),
            BITS_32 => (u32::from_le_bytes(self.bytes()?).into(), 1 << 16),
            BITS_64 => (u64::from_le_bytes(self.bytes()?), 1 << 32),
            _ => return None,
        };
        (number >= least).then_some(number)
    }

    #[inline(always)]
    fn id(&mut self) -> Option<u128> {
        let [BITS_128, rest @ ..] = self.0 else {
            return self.number().map(u128::from);
        };
        self.0 = rest;
        let id = u128::from_le_bytes(self.bytes()?);
        (id >= 1 << 64).then_some(id)
    }

    #[inline(always)]
    fn member(&mut self) -> Option<Member> {
        Some(Member {
            node: NodeId(self.number()?),
            store: StorageId(self.id()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::sync::Arc;

    use super::*;
    use crate::codec::{decode_value, value_bytes};
    use crate::message::Session;
    use crate::primitives::Identity;

    /// The first and the last number of each length.
    const NUMBERS: [u64; 8] = [0, 250, 251, 0xffff, 1 << 16, 0xffff_ffff, 1 << 32, u64::MAX];
    const IDS: [u128; 4] = [7, u64::MAX as u128, 1 << 64, u128::MAX];

    fn body_of(frequent: Frequent) -> Body {
        match frequent {
            Frequent::Append { previous, commit } => Body::AppendEntries {
                previous,
                commit,
                entries: Arc::default(),
            },
            Frequent::Matched(index) => Body::AppendReply(AppendOutcome::Matched(index)),
        }
    }

    fn decoded(bytes: &[u8]) -> Option<Envelope> {
        let mut envelope = Envelope::blank();
        let frequent = decode(bytes, &mut envelope)?;
        Some(Envelope {
            body: body_of(frequent),
            ..envelope
        })
    }

    /// Returns messages in which each field has each length, and neighboring fields differ.
    fn samples() -> impl Iterator<Item = Envelope> {
        (0..2 * NUMBERS.len()).map(|sample| {
            let number = |field: usize| NUMBERS[(sample + field) % NUMBERS.len()];
            let id = |field: usize| IDS[(sample + field) % IDS.len()];
            let member = |field| Member {
                node: NodeId(number(field)),
                store: StorageId(id(field)),
            };
            let frequent = if sample < NUMBERS.len() {
                let previous = EntryId {
                    term: Term(number(8)),
                    index: Index(number(9)),
                };
                Frequent::Append {
                    previous,
                    commit: Index(number(10)),
                }
            } else {
                Frequent::Matched(Index(number(8)))
            };
            Envelope {
                from: Identity {
                    group: GroupId(number(0)),
                    cluster: ClusterId(id(0)),
                    member: member(1),
                },
                boot: Boot(number(2)),
                to: member(3),
                term: Term(number(4)),
                session: Session {
                    term: Term(number(5)),
                    added: Index(number(6)),
                    counter: number(7),
                },
                body: body_of(frequent),
            }
        })
    }

    #[test]
    fn the_bytes_are_those_of_the_derived_encoding() {
        for envelope in samples() {
            let mut bytes = Vec::new();
            encode(&envelope, &mut bytes);
            assert_eq!(bytes, value_bytes(&envelope));
            assert_eq!(decoded(&bytes), Some(envelope));
        }
    }

    #[test]
    fn changed_bytes_are_accepted_only_as_the_derived_decoding_does() {
        for envelope in samples() {
            let bytes = value_bytes(&envelope);
            assert_eq!(decoded(&[&bytes[..], &[0]].concat()), None);
            for position in 0..bytes.len() {
                assert_eq!(decoded(&bytes[..position]), None);
                for byte in [0, 1, 250, BITS_16, BITS_32, BITS_64, BITS_128, 255] {
                    let mut changed = bytes.clone();
                    changed[position] = byte;
                    if let Some(found) = decoded(&changed) {
                        assert_eq!(decode_value(&changed), Ok(found));
                    }
                }
            }
        }
    }
}
