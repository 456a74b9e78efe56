//! The messages of extensions, which travel in a `SnapshotChunk`.
//!
//! They cannot be variants of `Body`: their fields are the bulk part, which a driver that uses
//! serde takes only from a chunk.
//!
//! Read first: "Adding a message" on the page on the peer protocol.
//!
//! Invariant: an extension message that this version does not understand is dropped without a
//! trace.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::message::{Body, Envelope, Session};
use crate::primitives::{Boot, EntryId, Index, Term, Time};

use super::variants::Variant;

/// The most bytes in an extension message.
pub(crate) const EXTENSION_BYTES_MAX: usize = 1_024;

/// [`Session::added`] of every extension message.
const SESSION_MARK: Index = Index(u64::from_le_bytes(*b"raft-ext"));

// The numbers of the extensions, and their kinds of messages.
const READINESS: u8 = 1;
const VARIANTS: u8 = 3;
const QUESTION: u8 = 0;
const ANSWER: u8 = 1;

/// Whether a replica can serve: see `health/readiness.rs`.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub enum Readiness {
    /// Waiting does not help: its state is wrong, or its restore keeps failing.
    Failed = 0,
    /// Its state machine restores a snapshot, or has yet to apply a backlog.
    Loading = 1,
    /// It can serve.
    Ready = 2,
}

/// A message of an extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extension {
    /// A leader asks whether a member can serve.
    AskReadiness {
        /// The leader's time.
        stamp: Time,
        /// The last entry that the member has to apply first.
        commit: Index,
        /// Whether the change has added the member, and is to make it a voter.
        is_newcomer: bool,
    },
    /// The answer to that.
    Readiness {
        /// The stamp of the question.
        stamp: Time,
        /// The state of the member.
        readiness: Readiness,
    },
    /// A leader asks which variants of commands the program of a member has.
    AskVariants,
    /// The answer to that.
    KnownVariants(Vec<Variant>),
}

impl Body {
    /// Returns the bytes of an extension message, if this is one. No snapshot is empty or ends at
    /// index 0.
    #[inline]
    pub(crate) const fn extension_bytes(&self) -> Option<&Bytes> {
        if let Self::SnapshotChunk {
            id: EntryId::ZERO,
            total: 0,
            bytes,
            ..
        } = self
        {
            return Some(bytes);
        }
        None
    }
}

impl Extension {
    /// The most variants that fit into a message.
    pub(crate) const VARIANTS_MAX: usize = (EXTENSION_BYTES_MAX - 2) / 4;

    /// Returns the message for a receiver in this boot.
    #[must_use]
    pub fn encode(&self, receiver: Boot) -> (Session, Body) {
        let mut bytes = Vec::new();
        match *self {
            Self::AskReadiness {
                stamp,
                commit,
                is_newcomer,
            } => {
                bytes.extend([READINESS, QUESTION]);
                bytes.extend(stamp.0.to_le_bytes());
                bytes.extend(commit.0.to_le_bytes());
                bytes.push(is_newcomer.into());
            }
            Self::Readiness { stamp, readiness } => {
                bytes.extend([READINESS, ANSWER]);
                bytes.extend(stamp.0.to_le_bytes());
                bytes.push(readiness as u8);
            }
            Self::AskVariants => bytes.extend([VARIANTS, QUESTION]),
            Self::KnownVariants(ref variants) => {
                bytes.extend([VARIANTS, ANSWER]);
                bytes.extend(variants.iter().flat_map(|variant| variant.0.to_le_bytes()));
            }
        }
        let session = Session {
            term: Term(0),
            added: SESSION_MARK,
            counter: receiver.0,
        };
        let body = Body::SnapshotChunk {
            id: EntryId::ZERO,
            offset: 0,
            total: 0,
            bytes: bytes.into(),
        };
        (session, body)
    }

    /// Returns the boot of the receiver that an extension message is for.
    pub(crate) const fn receiver_of(envelope: &Envelope) -> Boot {
        Boot(envelope.session.counter)
    }

    /// Decodes an extension message. Extra bytes are ignored, because a later version may
    /// append fields.
    #[inline]
    #[must_use]
    pub fn of(body: &Body) -> Option<Self> {
        Self::decode(body.extension_bytes()?)
    }

    #[cold]
    fn decode(bytes: &[u8]) -> Option<Self> {
        let ([extension, kind], fields) = bytes.split_first_chunk()?;
        match (*extension, *kind) {
            _ if bytes.len() > EXTENSION_BYTES_MAX => None,
            (READINESS, QUESTION) => {
                let (stamp, fields) = fields.split_first_chunk()?;
                let (commit, fields) = fields.split_first_chunk()?;
                Some(Self::AskReadiness {
                    stamp: Time(u64::from_le_bytes(*stamp)),
                    commit: Index(u64::from_le_bytes(*commit)),
                    // The question of 0.1.2 ends before this field.
                    is_newcomer: fields.first() == Some(&1),
                })
            }
            (READINESS, ANSWER) => {
                let (stamp, fields) = fields.split_first_chunk()?;
                let stamp = Time(u64::from_le_bytes(*stamp));
                let known = [Readiness::Failed, Readiness::Loading, Readiness::Ready];
                let readiness = *known.get(usize::from(*fields.first()?))?;
                Some(Self::Readiness { stamp, readiness })
            }
            (VARIANTS, QUESTION) => Some(Self::AskVariants),
            (VARIANTS, ANSWER) => {
                let numbers = fields.as_chunks().0.iter().copied().map(u32::from_le_bytes);
                Some(Self::KnownVariants(numbers.map(Variant).collect()))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOOT: Boot = Boot(3);

    fn envelope_of(message: &Extension, change: impl FnOnce(&mut Vec<u8>)) -> Envelope {
        let mut envelope = Envelope::blank();
        (envelope.session, envelope.body) = message.encode(BOOT);
        if let Body::SnapshotChunk { bytes, .. } = &mut envelope.body {
            let mut changed = bytes.to_vec();
            change(&mut changed);
            *bytes = changed.into();
        }
        envelope
    }

    #[test]
    fn a_message_may_grow_but_is_dropped_if_it_is_cut_or_unknown() {
        let stamp = Time(7);
        let commit = Index(9);
        let readiness = Readiness::Loading;
        for message in [
            Extension::AskReadiness {
                stamp,
                commit,
                is_newcomer: true,
            },
            Extension::Readiness { stamp, readiness },
        ] {
            let decoded =
                |change: fn(&mut Vec<u8>)| Extension::of(&envelope_of(&message, change).body);
            assert_eq!(decoded(|_| {}), Some(message.clone()));
            assert_eq!(decoded(|bytes| bytes.push(1)), Some(message.clone()));
            assert_eq!(decoded(|bytes| bytes.truncate(10)), None);
            assert_eq!(decoded(|bytes| bytes[0] = 2), None);
            assert_eq!(decoded(|bytes| bytes[1] = 2), None);
            assert_eq!(decoded(|bytes| bytes.resize(1_025, 0)), None);
            assert_eq!(Extension::receiver_of(&envelope_of(&message, |_| {})), BOOT);
        }
    }
}
