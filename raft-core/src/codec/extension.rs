//! The messages of extensions, which travel in a `SnapshotChunk` because `Body` is closed.
//!
//! Read first: "Adding a message" on the page on the peer protocol.
//!
//! Invariant: a carrier that this version does not understand is dropped without a trace.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::message::{Body, CARRIER_BYTES_MAX, Envelope, Session};
use crate::types::{Boot, EntryId, Index, Term, Time};

/// [`Session::added`] of every carrier.
const SESSION_MARK: Index = Index(u64::from_le_bytes(*b"raft-ext"));

/// The number of the extension for readiness, and its kinds of messages.
const READINESS: u8 = 1;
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
}

/// Returns the carrier of a message for a receiver in this boot.
pub(crate) fn carry(bytes: Vec<u8>, receiver: Boot) -> (Session, Body) {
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

impl Extension {
    /// Returns the carrier for a receiver in this boot.
    #[must_use]
    pub fn encode(self, receiver: Boot) -> (Session, Body) {
        let mut bytes = Vec::from([READINESS]);
        match self {
            Self::AskReadiness {
                stamp,
                commit,
                is_newcomer,
            } => {
                bytes.push(QUESTION);
                bytes.extend(stamp.0.to_le_bytes());
                bytes.extend(commit.0.to_le_bytes());
                bytes.push(is_newcomer.into());
            }
            Self::Readiness { stamp, readiness } => {
                bytes.push(ANSWER);
                bytes.extend(stamp.0.to_le_bytes());
                bytes.push(readiness as u8);
            }
        }
        carry(bytes, receiver)
    }

    /// Returns the message in a carrier for this boot of the receiver.
    pub(crate) fn decode(envelope: &Envelope, receiver: Boot) -> Option<Self> {
        Self::of(&envelope.body).filter(|_| envelope.session.counter == receiver.0)
    }

    /// Returns the message in a carrier. Extra bytes are ignored, because a later version may
    /// append fields.
    #[must_use]
    pub fn of(body: &Body) -> Option<Self> {
        let bytes = body
            .carried()
            .filter(|bytes| bytes.len() <= CARRIER_BYTES_MAX)?;
        let ([extension, kind], fields) = bytes.split_first_chunk()?;
        let (stamp, fields) = fields.split_first_chunk()?;
        let stamp = Time(u64::from_le_bytes(*stamp));
        match (*extension, *kind) {
            (READINESS, QUESTION) => {
                let (commit, fields) = fields.split_first_chunk()?;
                Some(Self::AskReadiness {
                    stamp,
                    commit: Index(u64::from_le_bytes(*commit)),
                    // The question of 0.1.2 ends before this field.
                    is_newcomer: fields.first() == Some(&1),
                })
            }
            (READINESS, ANSWER) => {
                let known = [Readiness::Failed, Readiness::Loading, Readiness::Ready];
                let readiness = *known.get(usize::from(*fields.first()?))?;
                Some(Self::Readiness { stamp, readiness })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOOT: Boot = Boot(3);

    fn carrier(message: Extension, change: impl FnOnce(&mut Vec<u8>)) -> Envelope {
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
    fn a_message_may_grow_but_is_dropped_if_it_is_cut_unknown_or_for_another_boot() {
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
                |change: fn(&mut Vec<u8>)| Extension::decode(&carrier(message, change), BOOT);
            assert_eq!(decoded(|_| {}), Some(message));
            assert_eq!(decoded(|bytes| bytes.push(1)), Some(message));
            assert_eq!(decoded(|bytes| bytes.truncate(10)), None);
            assert_eq!(decoded(|bytes| bytes[0] = 2), None);
            assert_eq!(decoded(|bytes| bytes[1] = 2), None);
            assert_eq!(decoded(|bytes| bytes.resize(1_025, 0)), None);
            assert_eq!(Extension::decode(&carrier(message, |_| {}), Boot(4)), None);
        }
    }
}
