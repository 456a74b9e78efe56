//! The encoding of whole messages: a control part, followed by a bulk part.

use alloc::vec::Vec;

use bytes::{Buf, Bytes};

use crate::message::{Body, Envelope};

use super::bulk::{commands_in, encode_commands, entries_in, finish, need, take};
use super::{DecodeError, decode_value, encode_entries, encode_part};

/// Appends the control part of a message to `out`, preceded by its length.
///
/// ```
/// use raft_core::codec;
/// # use raft_core::*;
/// # let member = Member { node: NodeId(1), store: StorageId(1) };
/// # let identity = Identity { group: GroupId(0), cluster: ClusterId(7), member };
/// # let envelope = Envelope {
/// #     from: identity, boot: Boot(1), to: Member { node: NodeId(2), store: StorageId(2) },
/// #     term: Term(3), session: Session::default(), body: Body::StaleTerm,
/// # };
/// let mut frame = Vec::new();
/// codec::encode_control(&envelope, &mut frame);
/// codec::encode_bulk(&envelope.body, &mut frame);
/// assert_eq!(codec::decode_envelope(&Bytes::from(frame)), Ok(envelope));
/// ```
pub fn encode_control(envelope: &Envelope, out: &mut Vec<u8>) {
    encode_part(envelope, out);
}

/// Returns whether messages of this kind have a bulk part.
#[must_use]
pub const fn has_bulk(body: &Body) -> bool {
    matches!(
        body,
        Body::AppendEntries { .. } | Body::ForwardProposals { .. } | Body::SnapshotChunk { .. }
    )
}

/// Appends the bulk part of a message to `out`. Most messages have none.
///
/// The data depends only on the entries. So appends that share their entries can share the encoded data.
pub fn encode_bulk(body: &Body, out: &mut Vec<u8>) {
    if let Body::AppendEntries { entries, .. } = body {
        encode_entries(entries, out);
    } else if let Body::ForwardProposals { commands } = body {
        encode_commands(commands, out);
    } else if let Body::SnapshotChunk { bytes, .. } = body {
        out.extend_from_slice(bytes);
    }
}

/// Decodes a message that fills `frame` exactly. The payloads are slices of `frame`.
///
/// # Errors
///
/// If the frame is not exactly one message in its canonical encoding.
pub fn decode_envelope(frame: &Bytes) -> Result<Envelope, DecodeError> {
    let mut rest = &frame[..];
    need("a message", 4, rest.len())?;
    let control = take("the control part", rest.get_u32_le().into(), &mut rest)?;
    let mut envelope: Envelope = decode_value(control)?;
    if let Body::AppendEntries { entries, .. } = &mut envelope.body {
        *entries = entries_in(frame, rest)?.into();
    } else if let Body::ForwardProposals { commands } = &mut envelope.body {
        *commands = commands_in(frame, rest)?;
    } else if let Body::SnapshotChunk { bytes, .. } = &mut envelope.body {
        *bytes = frame.slice_ref(rest);
    } else {
        finish("the control part", rest)?;
    }
    Ok(envelope)
}
