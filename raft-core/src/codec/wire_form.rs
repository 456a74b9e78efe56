//! The forms in which release 0.1.2 expects the messages that have no tag of their own.
//!
//! Read first: "Reserved values" on the page on the peer protocol.
//!
//! Invariant: a message is translated back only if that gives its wire form again, so each message
//! has one encoding. No translated message has a bulk part, because a driver that uses serde adds
//! that part after the translation.

use alloc::vec::Vec;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::membership::versions::Versions;
use crate::message::{Body, ControlOutcome, Envelope, Session, StateFingerprint};
use crate::primitives::{Boot, EntryId, Identity, Index, Member, Round, Span, Term};

use super::session::MARK_MASK;

// The values of `Session::added` in a question for the initial state, and in its answer.
const ASKS_STATE: Index = Index(u64::from_le_bytes(*b"init-ask"));
const TELLS_STATE: Index = Index(u64::from_le_bytes(*b"init-ans"));

/// Set in `Session::added` of a founder's ballot. The versions have the other bits.
const HAS_VERSIONS: u64 = 1 << 63;

// The marks of the replies to forwarded requests that have no outcome.
const UNDER_WAY: u64 = 2;
const RECEIPT: u64 = 3;

/// The fields of an envelope in its wire form.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Envelope", rename = "Envelope")]
struct WireEnvelope {
    from: Identity,
    boot: Boot,
    to: Member,
    term: Term,
    session: Session,
    #[serde(with = "Body")]
    body: Body,
}

/// A body in its wire form, to be written.
#[derive(Serialize)]
pub(crate) struct WrittenBody<'a>(#[serde(with = "Body")] pub(crate) &'a Body);

impl Serialize for Envelope {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match to_wire_form(self.session, &self.body) {
            Some((session, body)) => {
                let wire = Self {
                    session,
                    body,
                    ..*self
                };
                WireEnvelope::serialize(&wire, to)
            }
            None => WireEnvelope::serialize(self, to),
        }
    }
}

impl<'de> Deserialize<'de> for Envelope {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut envelope = WireEnvelope::deserialize(from)?;
        from_wire_form(&mut envelope.session, &mut envelope.body);
        Ok(envelope)
    }
}

/// Returns the session and the body that stand for a message on the wire, unless they are its own.
/// They have only the variants and fields of release 0.1.2.
///
/// This codec and the serde implementation of [`Envelope`] call it. Call it yourself only if you
/// encode the fields of an envelope one by one. `#[serde(with = "Body")]` serializes such a body.
#[inline(always)]
#[must_use]
pub fn to_wire_form(session: Session, body: &Body) -> Option<(Session, Body)> {
    let is_frequent = matches!(body, Body::AppendEntries { .. } | Body::AppendReply(_));
    if is_frequent {
        None
    } else {
        translate(session, body)
    }
}

/// Reverses [`to_wire_form`], for a message that has arrived.
pub fn from_wire_form(session: &mut Session, body: &mut Body) {
    if let Some(meant) = meaning(*session, body)
        && translate(meant.0, &meant.1).is_some_and(|wire| wire.0 == *session && wire.1 == *body)
    {
        (*session, *body) = meant;
    }
}

#[inline(never)]
#[expect(clippy::wildcard_enum_match_arm, reason = "the others have a tag")]
fn translate(mut session: Session, body: &Body) -> Option<(Session, Body)> {
    let wire = match *body {
        Body::DiskReport { disk } => Body::HeartbeatReply {
            round: Round(0),
            received: Index(0),
            matched: Index(0),
            promised: Span(0),
            disk,
        },
        Body::SnapshotProgress {
            id,
            at_least,
            received_bytes,
        } => Body::FetchSnapshot {
            id: Some(id),
            at_least,
            offset: received_bytes,
        },
        Body::AskInitialState { state } => {
            session.added = ASKS_STATE;
            fetch_of(state)
        }
        Body::InitialState { state } => {
            // A node of 0.1.2 returns the session of the question.
            session.added = state.map_or(ASKS_STATE, |_| TELLS_STATE);
            state.map_or(Body::NoSnapshot, fetch_of)
        }
        Body::ProposalsReceipt => {
            session.added.0 |= RECEIPT;
            let outcomes = Vec::new();
            Body::ForwardProposalsReply { outcomes }
        }
        Body::ControlUnderWay => {
            session.added.0 |= UNDER_WAY;
            let outcome = ControlOutcome::Busy;
            Body::ForwardControlReply { outcome }
        }
        Body::PreVoteReply { versions, .. } | Body::VoteReply { versions, .. } => {
            session.added.0 = HAS_VERSIONS | u64::from_le_bytes(versions?.to_bytes());
            with_versions(body, None)
        }
        Body::ClientAddress {
            asker: Boot(counter @ 1..),
            ..
        } => {
            session.counter = counter;
            with_asker(body, Boot(0))
        }
        _ => return None,
    };
    Some((session, wire))
}

/// Returns the message that a wire form may stand for. The caller checks the remaining fields.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others mean themselves")]
fn meaning(mut session: Session, wire: &Body) -> Option<(Session, Body)> {
    let added = core::mem::take(&mut session.added);
    let is_zero = added == Index(0) && session == Session::default();
    let body = match *wire {
        Body::HeartbeatReply { disk, .. } if is_zero => Body::DiskReport { disk },
        Body::FetchSnapshot {
            id,
            at_least,
            offset,
        } => match added {
            ASKS_STATE => Body::AskInitialState {
                state: state_in(id?, offset)?,
            },
            TELLS_STATE => Body::InitialState {
                state: state_in(id?, offset),
            },
            // No request has the zero session, because tickets begin at 1.
            _ if is_zero => Body::SnapshotProgress {
                id: id?,
                at_least,
                received_bytes: offset,
            },
            _ => return None,
        },
        Body::NoSnapshot => Body::InitialState { state: None },
        Body::ForwardProposalsReply { .. } if added.0 & MARK_MASK == RECEIPT => {
            session.added.0 = added.0 ^ RECEIPT;
            Body::ProposalsReceipt
        }
        Body::ForwardControlReply { .. } if added.0 & MARK_MASK == UNDER_WAY => {
            session.added.0 = added.0 ^ UNDER_WAY;
            Body::ControlUnderWay
        }
        Body::PreVoteReply { .. } | Body::VoteReply { .. } => {
            session = session.asking_for_versions();
            let versions = Versions::from_bytes(added.0.checked_sub(HAS_VERSIONS)?.to_le_bytes());
            with_versions(wire, Some(versions))
        }
        Body::ClientAddress { .. } => with_asker(wire, Boot(core::mem::take(&mut session.counter))),
        _ => return None,
    };
    Some((session, body))
}

/// Returns a request for a snapshot that no node has, which carries an initial state.
fn fetch_of(state: StateFingerprint) -> Body {
    let term = Term(state.program.into());
    let index = Index(u64::from(state.has_snapshot) | u64::from(state.is_replaced) << 1);
    Body::FetchSnapshot {
        id: Some(EntryId { term, index }),
        at_least: Index(u64::MAX),
        offset: state.hash,
    }
}

fn state_in(id: EntryId, offset: u64) -> Option<StateFingerprint> {
    Some(StateFingerprint {
        hash: offset,
        program: u32::try_from(id.term.0).ok()?,
        is_replaced: id.index.0 & 2 != 0,
        has_snapshot: id.index.0 & 1 != 0,
    })
}

fn with_versions(ballot: &Body, offered: Option<Versions>) -> Body {
    let mut ballot = ballot.clone();
    if let Body::PreVoteReply { versions, .. } | Body::VoteReply { versions, .. } = &mut ballot {
        *versions = offered;
    }
    ballot
}

fn with_asker(address: &Body, boot: Boot) -> Body {
    let mut address = address.clone();
    if let Body::ClientAddress { asker, .. } = &mut address {
        *asker = boot;
    }
    address
}
