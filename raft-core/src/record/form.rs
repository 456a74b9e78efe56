//! The forms of messages and inputs in a recording.
//!
//! Those that busy nodes receive all the time have a form of their own, which takes few bytes and instructions.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use crate::codec::extension::EXTENSION_BYTES_MAX;
use crate::codec::{
    DecodeError, WrittenBody, encode_number, encode_value, outline, take_value, to_wire_form,
};
use crate::entry::Entry;
use crate::event::{Consistency, Input, LinkState, LogReadOutcome};
use crate::membership::change::MembershipChange;
use crate::membership::guards::Guards;
use crate::membership::versions::Versions;
use crate::message::{AppendOutcome, Body, Envelope, ForwardOutcome, Session, StateFingerprint};
use crate::primitives::{
    Boot, ClusterId, EntryId, Index, Member, NodeId, PersistId, ReadTicket, RequestId,
    SnapshotTicket, StorageId, Term, Time,
};
use crate::snapshot::SnapshotMeta;

/// A number that is written as the difference from the one before. Differences of either sign are short.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Near(pub(super) u64);

impl Near {
    #[inline]
    pub(super) fn put(&mut self, number: u64, out: &mut Vec<u8>) {
        let step = number.wrapping_sub(self.0).cast_signed();
        encode_number(((step << 1) ^ (step >> 63)).cast_unsigned(), out);
        self.0 = number;
    }

    pub(super) fn take(&mut self, rest: &mut &[u8]) -> Result<u64, DecodeError> {
        self.0 = self.0.wrapping_add_signed(take_value(rest)?);
        Ok(self.0)
    }
}

const APPEND: u8 = 0;
const MATCHED: u8 = 1;
const OTHER: u8 = 2;

/// The number of the variant [`ForwardOutcome::Appended`].
const APPENDED: u8 = 0;

/// Appends the content of a message. `near` is the last index in an earlier one.
pub(super) fn put_body(body: &Body, near: &mut Near, out: &mut Vec<u8>) {
    if let Body::AppendEntries {
        previous,
        commit,
        entries,
    } = body
    {
        out.push(APPEND);
        encode_number(previous.term.0, out);
        near.put(previous.index.0, out);
        near.put(commit.0, out);
        outline::put_entries(*previous, entries, out);
    } else if let Body::AppendReply(AppendOutcome::Matched(index)) = body {
        out.push(MATCHED);
        near.put(index.0, out);
    } else if let Body::ForwardProposalsReply { outcomes } = body {
        put_outcomes(outcomes, out);
    } else {
        out.push(OTHER);
        put_fields(body, out);
        if let Body::ForwardProposals { commands } = body {
            outline::put_commands(commands, out);
        } else if let Some(bytes) = body.extension_bytes() {
            // The node reads these bytes. It drops all that are too long in the same way.
            encode_value(&&bytes[..bytes.len().min(EXTENSION_BYTES_MAX + 1)], out);
        } else if let Body::SnapshotChunk { bytes, .. } = body {
            encode_value(&outline::Command(bytes.clone()), out);
        }
    }
}

/// Appends a message without its commands or data.
pub(super) fn put_fields(body: &Body, out: &mut Vec<u8>) {
    let recorded = recorded_body(body);
    encode_value(&WrittenBody(recorded.as_ref().unwrap_or(body)), out);
}

/// Takes what [`put_fields`] has appended.
pub(super) fn take_fields(rest: &mut &[u8]) -> Result<Body, DecodeError> {
    #[derive(Deserialize)]
    struct ReadBody(#[serde(with = "Body")] Body);
    take_value(rest).map(|ReadBody(body)| body)
}

/// Returns the session that a recording has for a message: that of its wire form.
#[inline(always)]
pub(super) fn recorded_session(session: Session, body: &Body) -> Session {
    to_wire_form(session, body).map_or(session, |(session, _)| session)
}

/// Returns the body that a recording has for a message, unless that is its own.
pub(super) fn recorded_body(body: &Body) -> Option<Body> {
    let redacted = without_state_hash(body);
    let wire = to_wire_form(Session::default(), redacted.as_ref().unwrap_or(body));
    wire.map(|(_, body)| body).or(redacted)
}

/// Returns a message without its hash of a state, if it has one. The hash reveals a short value to
/// anybody who knows the rest of the state, and the node only passes it on.
fn without_state_hash(body: &Body) -> Option<Body> {
    if let Body::StateHash {
        index, encoding, ..
    } = *body
    {
        return Some(Body::StateHash {
            index,
            encoding,
            hash: 0,
        });
    }
    let redacted = |state| StateFingerprint { hash: 0, ..state };
    if let Body::AskInitialState { state } = *body {
        let state = redacted(state);
        return Some(Body::AskInitialState { state });
    }
    if let Body::InitialState { state } = *body {
        let state = state.map(redacted);
        return Some(Body::InitialState { state });
    }
    None
}

/// Appends the same as `encode_value` does for `OTHER` and the message with these outcomes, in fewer instructions.
fn put_outcomes(outcomes: &[ForwardOutcome], out: &mut Vec<u8>) {
    let none = Body::ForwardProposalsReply {
        outcomes: Vec::new(),
    };
    encode_value(&(OTHER, WrittenBody(&none)), out);
    // The message ends with the number of outcomes.
    out.pop();
    encode_number(outcomes.len() as u64, out);
    for outcome in outcomes {
        if let ForwardOutcome::Appended(index) = outcome {
            out.push(APPENDED);
            encode_number(index.0, out);
        } else {
            encode_value(outcome, out);
        }
    }
}

/// Takes the content of a message, in its wire form, from the beginning of `rest`.
pub(super) fn take_body(near: &mut Near, rest: &mut &[u8]) -> Result<Body, DecodeError> {
    let kind: u8 = take_value(rest)?;
    if kind == APPEND {
        let previous = EntryId {
            term: take_value(rest)?,
            index: Index(near.take(rest)?),
        };
        return Ok(Body::AppendEntries {
            previous,
            commit: Index(near.take(rest)?),
            entries: outline::take_entries(previous, rest)?.into(),
        });
    }
    if kind == MATCHED {
        let index = Index(near.take(rest)?);
        return Ok(Body::AppendReply(AppendOutcome::Matched(index)));
    }
    let mut body = take_fields(rest)?;
    let is_extension = body.extension_bytes().is_some();
    if let Body::ForwardProposals { commands } = &mut body {
        *commands = outline::take_commands(rest)?;
    } else if let Body::SnapshotChunk { bytes, .. } = &mut body {
        *bytes = if is_extension {
            take_value::<Vec<u8>>(rest)?.into()
        } else {
            take_value::<outline::Command>(rest)?.0
        };
    }
    Ok(body)
}

/// An input to be written.
pub(super) struct Written<'a>(pub(super) &'a Input);

impl Serialize for Written<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        InputForm::serialize(self.0, to)
    }
}

/// An input that was read.
#[derive(Deserialize)]
pub(super) struct Read(#[serde(with = "InputForm")] pub(super) Input);

/// The form of [`Input`]. The compiler reports a variant or field that is missing here.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Input")]
enum InputForm {
    Tick,
    /// Never used, because messages are written without their ends.
    Receive(Box<Envelope>),
    Propose {
        request: RequestId,
        #[serde(with = "outline::command")]
        command: Bytes,
    },
    Read {
        request: RequestId,
        consistency: Consistency,
    },
    ChangeMembership {
        request: RequestId,
        change: MembershipChange,
    },
    TransferLeadership {
        request: RequestId,
        to: Option<NodeId>,
    },
    StepDown {
        request: RequestId,
    },
    Campaign,
    Persisted {
        store: StorageId,
        boot: Boot,
        id: PersistId,
    },
    Applied {
        index: Index,
    },
    LogRead {
        ticket: ReadTicket,
        #[serde(with = "LogReadForm")]
        outcome: LogReadOutcome,
    },
    SnapshotTaken {
        snapshot: SnapshotMeta,
    },
    SnapshotReceived {
        ticket: SnapshotTicket,
        snapshot: SnapshotMeta,
    },
    SnapshotFailed {
        ticket: SnapshotTicket,
    },
    SnapshotRestored {
        id: EntryId,
    },
    SnapshotDamaged {
        id: EntryId,
    },
    CommandUnknown {
        index: Index,
    },
    Init {
        request: RequestId,
        cluster: ClusterId,
        store: StorageId,
        address: String,
    },
    Solo {
        request: RequestId,
        expect: ClusterId,
        cluster: ClusterId,
        store: StorageId,
        term_min: Term,
    },
    Reset {
        request: RequestId,
        store: StorageId,
    },
    Wiped {
        store: StorageId,
    },
    PeerUnreachable {
        peer: Member,
    },
    PeerDown {
        peer: Member,
    },
    StorageFailed,
    StorageFull,
    StorageAvailable,
    ProposeInTerm {
        request: RequestId,
        term: Term,
        #[serde(with = "outline::command")]
        command: Bytes,
    },
    StateJudged {
        is_wrong: bool,
    },
    CommitAwaited {
        peer: Member,
    },
    Link {
        peer: Member,
        term: Term,
        state: LinkState,
        heard: Time,
    },
    Bootstrap {
        cluster: ClusterId,
        voters: Vec<Member>,
        versions: Versions,
    },
    PostponeCampaign,
    Throttle {
        is_throttled: bool,
    },
    ReleaseMemory,
    PersistedAhead {
        store: StorageId,
        boot: Boot,
        id: PersistId,
    },
    ApplyFromMemory,
    EvictEntries {
        bytes_max: u64,
    },
    RewriteHardState,
    Guard(Guards),
}

/// The form of [`LogReadOutcome`].
#[derive(Serialize, Deserialize)]
#[serde(remote = "LogReadOutcome")]
enum LogReadForm {
    Entries(#[serde(with = "outline::entries")] Vec<Entry>),
    Compacted,
    Damaged,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::value_bytes;

    #[test]
    fn outcomes_have_the_same_form_as_in_other_messages() {
        let outcomes = [0, 250, 251, 65_535, 65_536, u64::MAX].map(Index);
        let mut outcomes = Vec::from(outcomes.map(ForwardOutcome::Appended));
        outcomes.insert(1, ForwardOutcome::NotLeader);
        outcomes.push(ForwardOutcome::Busy);
        for length in 0..=outcomes.len() {
            let body = Body::ForwardProposalsReply {
                outcomes: outcomes[..length].into(),
            };
            let mut out = Vec::new();
            put_body(&body, &mut Near::default(), &mut out);
            assert_eq!(out, value_bytes(&(OTHER, WrittenBody(&body))));
            assert_eq!(take_body(&mut Near::default(), &mut &out[..]), Ok(body));
        }
    }
}
