//! The calls of clients, and their replies. They share the kind 4 of [`super`].
//!
//! A request is a [`Call`], followed by bytes. A reply is a value, followed by bytes. Calls and values have the standard
//! encoding of bincode, and at most 128 KiB. Variants are only appended; a server refuses those that it does not know.
//!
//! | call | bytes after it | value of the reply | bytes after that |
//! | --- | --- | --- | --- |
//! | `Stale` | query | age in nanoseconds, if known | reply |
//! | `Read` | query | position | reply |
//! | `Position` | | position | |
//! | `Events` | key or prefix, at most 4 KiB | the end of the batch, or a refusal | for each event: index (`u64`); number, length of key and of value (`u32` each); key, value |
//! | `Roster` | | roster | |
//! | `Order` | those of `AdminRequest::Host` | see [`AdminRequest`] | |
//!
//! `Events` and `Roster` are *polls*: the server keeps them until it has news, or until their time is over. A client that
//! does not poll again costs it nothing.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::replica::{Batch, Emitted, Position, WatchRefusal};
use crate::{ClusterId, Connectivity, EntryId, Index, MembershipChange, NodeId, Span};

/// The longest key or prefix of a filter.
pub(crate) const FILTER_BYTES_MAX: usize = 4 << 10;
/// The longest time for which a server keeps a poll.
pub(crate) const WAIT_MAX: Span = Span::from_millis(30_000);
/// The longest call or value. The limit keeps a forged length from making the decoder allocate much memory.
const VALUE_BYTES_MAX: usize = 128 << 10;

/// A request of the kind "call". The module's table has the bytes that follow it, and its reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Answer a query from the state of this node.
    Stale,
    /// Answer a linearizable query, with the position of the state.
    Read,
    /// Return a position at or after all acknowledged commands.
    Position,
    /// Return the events after a position, or none after `wait`. The bytes after the call are a key, or a prefix of keys.
    Events {
        after: Position,
        is_prefix: bool,
        wait: Span,
    },
    /// Return the roster when its checksum is another than this one.
    Roster { known: u32, wait: Span },
    /// Administration. The client sends it only to that node, if it names one.
    Order(Option<NodeId>, AdminRequest),
}

/// A request of an administrator. The reply to a change is its entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AdminRequest {
    /// The reply is the [`MemberList`], followed by the status in JSON.
    Status,
    /// The same, from a node that has contact with a leader.
    Members,
    /// Creates a cluster of this node, with this address for peers. The reply tells whether the cluster is new.
    Init(NodeId, String),
    /// Adds nodes.
    Attach(Vec<Joiner>),
    /// Changes the membership.
    Change(MembershipChange),
    /// Lets the members agree on a version.
    AgreeVersion(u32),
    /// Transfers the leadership. The reply is a term.
    Transfer(Option<NodeId>),
    /// Takes a snapshot. The reply is the last entry in the snapshot.
    Snapshot,
    /// The reply is the length of the snapshot, followed by its bytes from the offset on.
    ReadSnapshot(EntryId, u64),
    /// The reply has no value. Its bytes are the recording, or the attachment with this number; none after the last one.
    Record(Option<u32>),
    /// A request to a host itself, whichever group it names. The bytes and the reply are the driver's own. It has to answer at
    /// once, and to accept repetitions. The bytes follow the call.
    Host(#[serde(skip)] Bytes),
    /// Puts the empty node at this address in the place of a member that has lost its disk.
    Replace(NodeId, String),
    /// Changes the address of a member, after checking that it answers there.
    Move(NodeId, String),
}

/// A node that [`AdminRequest::Attach`] adds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Joiner {
    /// The node's id.
    pub node: NodeId,
    /// Its address for peers.
    pub address: String,
    /// Whether it joins without a vote.
    pub is_learner: bool,
}

/// The members of a cluster as one node knows them, for the clients that follow it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberList {
    /// The node's cluster.
    pub cluster: ClusterId,
    /// Whether the node [has contact](crate::replica::Replica::current_until) with a leader. Otherwise the members may have changed.
    pub is_current: bool,
    /// Each member with the address of its client port, if that is known.
    pub members: Vec<(NodeId, Option<String>)>,
}

impl Joiner {
    /// Returns a node that joins as a voter.
    #[must_use]
    pub const fn new(node: NodeId, address: String) -> Self {
        Self {
            node,
            address,
            is_learner: false,
        }
    }
}

impl AdminRequest {
    /// Returns whether the order changes the cluster, so that its outcome matters.
    #[must_use]
    pub const fn has_effect(&self) -> bool {
        match self {
            Self::Init(..)
            | Self::Attach(_)
            | Self::Change(_)
            | Self::Replace(..)
            | Self::Move(..)
            | Self::AgreeVersion(_)
            | Self::Transfer(_) => true,
            Self::Status
            | Self::Members
            | Self::Snapshot
            | Self::ReadSnapshot(..)
            | Self::Record(_)
            | Self::Host(_) => false,
        }
    }
}

impl Call {
    /// Returns how long a server may take, besides the time for an ordinary request.
    pub(crate) const fn wait(&self) -> Span {
        match self {
            Self::Events { wait, .. } | Self::Roster { wait, .. } => *wait,
            Self::Stale
            | Self::Read
            | Self::Position
            | Self::Order(
                _,
                AdminRequest::Status | AdminRequest::Members | AdminRequest::Host(_),
            ) => Span(0),
            // It may take minutes, and another server would refuse it meanwhile.
            Self::Order(..) => Span(u64::MAX),
        }
    }
}

/// Returns the encoding of a value, followed by bytes.
pub(crate) fn encode(value: &impl Serialize, rest: &[u8]) -> Bytes {
    let encoded = bincode::serde::encode_to_vec(value, bincode::config::standard());
    let mut out =
        encoded.unwrap_or_else(|error| unreachable!("encoding into memory failed: {error}"));
    out.extend_from_slice(rest);
    out.into()
}

/// Removes the value at the start of a message. Returns `None`, and removes nothing, if it does not begin with a `T`.
pub(crate) fn take<T: DeserializeOwned>(message: &mut Bytes) -> Option<T> {
    let config = bincode::config::standard().with_limit::<VALUE_BYTES_MAX>();
    let (value, length) = bincode::serde::decode_from_slice(message, config).ok()?;
    message.advance(length);
    Some(value)
}

/// Returns the encoding of a host's report of its links.
pub(crate) fn encode_connectivity(report: &Connectivity) -> Bytes {
    encode(&(report.reached, &report.unreached, &report.unnamed), &[])
}

/// Removes a host's report of its links from the start of a message, if it has one.
pub(crate) fn take_connectivity(message: &mut Bytes) -> Option<Connectivity> {
    let (reached, unreached, unnamed) = take(message)?;
    Some(Connectivity {
        reached,
        unreached,
        unnamed,
    })
}

/// Returns the reply to [`Call::Events`]: the end of the batch and its events, or only the refusal.
pub(crate) fn encode_events(batch: &Result<Batch, WatchRefusal>) -> Bytes {
    let end = batch.as_ref().map(|batch| batch.end);
    let mut out = BytesMut::from(encode(&end, &[]));
    let Ok(batch) = batch else {
        return out.freeze();
    };
    for event in &batch.events {
        out.put_u64_le(event.position.index.0);
        out.put_u32_le(event.position.events);
        for part in [&event.key, &event.value] {
            // A length that does not fit does no harm: a reply that long is not sent.
            out.put_u32_le(u32::try_from(part.len()).unwrap_or(u32::MAX));
        }
        out.put_slice(&event.key);
        out.put_slice(&event.value);
    }
    out.freeze()
}

/// Decodes the reply to [`Call::Events`]. Returns `None` if it does not have the format.
pub(crate) fn decode_events(mut reply: Bytes) -> Option<Result<Batch, WatchRefusal>> {
    let end: Position = match take(&mut reply)? {
        Ok(end) => end,
        Err(refusal) => return Some(Err(refusal)),
    };
    let mut events = Vec::new();
    while !reply.is_empty() {
        events.push(take_event(&mut reply, end)?);
    }
    Some(Ok(Batch {
        events,
        end,
        has_more: false,
    }))
}

/// Removes one event from a reply, or returns `None` if it is incomplete. Its cluster and group are those of the batch's `end`.
fn take_event(reply: &mut Bytes, end: Position) -> Option<Emitted> {
    let mut position = end;
    position.index = Index(reply.try_get_u64_le().ok()?);
    position.events = reply.try_get_u32_le().ok()?;
    let key_bytes = reply.try_get_u32_le().ok()? as usize;
    let value_bytes = reply.try_get_u32_le().ok()? as usize;
    Some(Emitted {
        position,
        key: take_bytes(reply, key_bytes)?,
        value: take_bytes(reply, value_bytes)?,
    })
}

/// Removes so many bytes from the start of a reply, unless it is shorter.
fn take_bytes(reply: &mut Bytes, length: usize) -> Option<Bytes> {
    (length <= reply.len()).then(|| reply.split_to(length))
}
