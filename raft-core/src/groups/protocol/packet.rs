//! The packets between hosts, and their encoding: one byte for the kind, then a message.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::membership::versions::Versions;
use crate::message::Envelope;
use crate::primitives::{ClusterId, GroupId, Member, NodeId, StorageId};

use super::link::Pulse;
use super::messages::{Answer, Order};
use super::roster::RosterNote;

/// The first byte of a [`Packet::Group`].
const GROUP: u8 = 0;
/// The first byte of a [`Packet::Host`].
const HOST: u8 = 1;
/// The same if the note of a roster comes before the message.
const HOST_WITH_NOTE: u8 = 2;

/// A message from one host to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    /// A message between two replicas of a group.
    Group(Box<Envelope>),
    /// A message between the hosts themselves.
    #[doc(hidden)]
    Host(Box<HostMessage>),
}

/// A pulse (the heartbeat between hosts), a step in the creation of a store or a group, a comparison of the clusters of groups,
/// a step of a procedure, or the address of a client port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostMessage {
    pub(in crate::groups) from: NodeId,
    pub(in crate::groups) to: NodeId,
    pub(in crate::groups) content: Content,
    /// Only hosts of version 4 or later get one. The kind of the packet carries this.
    #[serde(skip)]
    pub(in crate::groups) note: Option<RosterNote>,
}

/// The content of a [`HostMessage`]. A `call` is a random number that the reply repeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::groups) enum Content {
    /// Keeps the link up, and carries changes of claims.
    Pulse(Pulse),
    /// Asks for the host's store of a group. The host creates a blank one if it has none, after `Confirmed`.
    Prepare { call: u64, group: GroupId },
    /// Gives a blank store among the voters its initial configuration.
    Bootstrap {
        call: u64,
        group: GroupId,
        voters: Vec<Member>,
    },
    /// The reply to `Prepare` and to `Bootstrap`.
    Prepared {
        call: u64,
        store: Result<Store, NoStore>,
    },
    /// Asks whether a call still needs a new store. Its `Prepare` may have been late or repeated.
    Confirm { call: u64, ticket: u64 },
    /// The reply if it does.
    Confirmed {
        call: u64,
        group: GroupId,
        ticket: u64,
    },
    /// Asks for the clusters of the host's replicas of these groups. The sender names its own, if it has any.
    AskClusters {
        call: u64,
        groups: Vec<(GroupId, ClusterId)>,
    },
    /// The reply, with those of the groups whose replicas belong to another cluster than the question named.
    OtherClusters {
        call: u64,
        groups: Vec<(GroupId, ClusterId)>,
    },
    /// A step of a procedure.
    Order(Box<Order>),
    /// The reply to an `Order`.
    Answer(Box<Answer>),
    /// The address of the sender's client port.
    Advertise(String),
    /// The reply, which repeats it.
    Advertised(String),
}

/// A durable store on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::groups) struct Store {
    pub(in crate::groups) id: StorageId,
    /// `ClusterId::NONE` while the store is blank.
    pub(in crate::groups) cluster: ClusterId,
    /// The versions that the program of the host knows.
    pub(in crate::groups) versions: Versions,
}

/// The reason why a host offers no store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::groups) enum NoStore {
    /// Its program has refused the store, or the replica has halted or could not be started.
    Refused,
    /// It has reached `replicas_max`.
    Full,
    /// Its disk is full.
    NoSpace,
    /// It is closed to new replicas.
    Closed,
}

impl Packet {
    /// Returns the host that sent it. A transport that authenticates its peers should compare the two.
    #[must_use]
    pub fn sender(&self) -> NodeId {
        match self {
            Self::Group(envelope) => envelope.from.member.node,
            Self::Host(message) => message.from,
        }
    }

    /// Returns the host that it is for.
    #[must_use]
    pub fn to(&self) -> NodeId {
        match self {
            Self::Group(envelope) => envelope.to.node,
            Self::Host(message) => message.to,
        }
    }

    /// Returns whether it is a pulse.
    #[must_use]
    pub fn is_pulse(&self) -> bool {
        match self {
            Self::Group(_) => false,
            Self::Host(message) => matches!(message.content, Content::Pulse(_)),
        }
    }

    /// Appends the encoding to `out`, without a length or a checksum.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Group(envelope) => {
                out.push(GROUP);
                codec::encode_control(envelope, out);
                codec::encode_bulk(&envelope.body, out);
            }
            // A tuple is encoded as its fields, so the kind is the first byte.
            Self::Host(message) => match &message.note {
                Some(note) => codec::encode_value(&(HOST_WITH_NOTE, note, message), out),
                None => codec::encode_value(&(HOST, message), out),
            },
        }
    }

    /// Decodes a packet that fills `frame` exactly.
    ///
    /// # Errors
    ///
    /// If the frame is not exactly one packet.
    // Only programs with groups optimise the decoder.
    #[cfg_attr(not(debug_assertions), inline)]
    pub fn decode(frame: &Bytes) -> Result<Self, DecodeError> {
        codec::need("a packet", 1, frame.len())?;
        match frame[0] {
            GROUP => {
                let envelope = codec::decode_envelope(&frame.slice(1..))?;
                Ok(Self::Group(envelope.into()))
            }
            HOST => codec::decode_value(&frame[1..]).map(Self::Host),
            HOST_WITH_NOTE => {
                let (note, message) = codec::decode_value(&frame[1..])?;
                let note = Some(note);
                Ok(Self::Host(HostMessage { note, ..message }.into()))
            }
            found => Err(DecodeError::Control(format!(
                "packet kind {found}, expected {GROUP} (group), {HOST} or {HOST_WITH_NOTE} (host)"
            ))),
        }
    }
}
