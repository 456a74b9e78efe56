//! The payloads of records in format 2. `docs/shared-log-format.md` describes the bytes.
//!
//! Format 2 is that of the shared log. A *place* is the position of a record with entries, and the *footer* of a segment lists
//! its places. Cleaning frees old segments by copying the entries of a store into a new slot.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::entry::Entry;
use crate::membership::configuration::Configuration;
use crate::primitives::{Boot, EntryId, GroupId, HardState, Identity, Index};
use crate::wal::segments::error::{RecoveryError, damaged};
use crate::wal::segments::record::{Control, Kind, NewRecord, Record, split_part};
use crate::wal::segments::state::{Change, State};

/// The number under which the records of a replica are written. It is never reused.
pub(crate) type Slot = u64;

/// The value for the segment numbers in `State` and `Change`. Only the log of one store uses them; a shared log counts the
/// places in each segment instead.
pub(super) const UNUSED_SEGMENT: u64 = 0;

/// Size of the slot and the first index in a `Persist` or `Change` record.
const SLOT_AND_INDEX_BYTES: u64 = 16;

/// The contents of a `Start` record, with which each segment begins.
pub(crate) struct Start {
    pub(crate) head: Head,
    pub(crate) images: Vec<Image>,
}

/// The first part of a `Start` record. One [`Image`] for each replica follows.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) boot: Boot,
    /// The lowest slot that was never used.
    pub(crate) next_slot: Slot,
}

/// Everything about a store except the contents and the places of its entries.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Image {
    pub(crate) slot: Slot,
    pub(crate) identity: Identity,
    /// Its boot and its oldest segment are not used.
    pub(crate) state: State,
    /// First entry of each term.
    pub(crate) runs: Vec<EntryId>,
    /// The last entry, or the base of an empty log.
    pub(crate) last: Index,
    /// The configurations in the log, each with the index of its entry.
    pub(crate) configurations: Vec<(Index, Arc<Configuration>)>,
}

/// The effect of a `Change` record on its slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Creates a store in the slot.
    Open(Box<Image>),
    /// Marks a snapshot, changes the identity or compacts.
    Change(Box<Change>),
    /// The slot holds a whole copy of the group's log, and replaces its slot.
    Switch(GroupId),
    /// Removes the store.
    Delete,
}

/// The contents of a `Persist` or `Change` record, without the entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Write {
    pub(crate) slot: Slot,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) operation: Option<Operation>,
    /// Index of the first entry, or zero. In a record without entries, it stands for entries that cleaning found damaged.
    pub(crate) first: Index,
}

/// A decoded `Persist` or `Change` record.
pub(crate) struct Decoded {
    pub(crate) write: Write,
    pub(crate) entries: Vec<Entry>,
}

impl Write {
    /// Returns a write that has only an operation.
    pub(super) fn of_operation(slot: Slot, operation: Operation) -> Self {
        Self {
            slot,
            operation: Some(operation),
            ..Self::default()
        }
    }

    /// Returns a write that has only entries, from `first` on.
    pub(super) fn of_entries(slot: Slot, first: Index) -> Self {
        Self {
            slot,
            first,
            ..Self::default()
        }
    }

    /// Returns whether the record stands for entries, even for damaged ones, and so has a place in the footer.
    #[inline]
    pub(super) fn has_place(&self) -> bool {
        self.first != Index(0)
    }

    /// Returns the kind of the record, which tells a reader whether it has an operation.
    pub(super) const fn kind(&self) -> Kind {
        if self.operation.is_some() {
            Kind::Change
        } else {
            Kind::Persist
        }
    }

    /// Appends the payload of the record to `out`. `watermark` is the offset up to which its segment is synced.
    #[inline]
    pub(super) fn encode(&self, watermark: u64, entries: &[Entry], out: &mut Vec<u8>) {
        let control = Control {
            watermark,
            hard_state: self.hard_state,
        };
        control.encode(out);
        out.extend_from_slice(&self.slot.to_le_bytes());
        out.extend_from_slice(&self.first.0.to_le_bytes());
        if let Some(operation) = &self.operation {
            codec::encode_part(operation, out);
        }
        if !entries.is_empty() {
            codec::encode_entries(entries, out);
        }
    }

    /// Decodes a record. Returns `None` for a kind that belongs to no slot, such as padding, and an error for an invalid payload.
    pub(crate) fn decode(record: &Record) -> Result<Option<Decoded>, RecoveryError> {
        if !matches!(record.kind, Kind::Persist | Kind::Change) {
            return Ok(None);
        }
        match Self::decode_payload(record.kind, record.payload.clone()) {
            Ok(decoded) => Ok(Some(decoded)),
            Err(error) => Err(undecodable(record, &error)),
        }
    }

    /// Decodes the output of [`Write::encode`], without the watermark.
    fn decode_payload(kind: Kind, mut rest: Bytes) -> Result<Decoded, DecodeError> {
        let Control { hard_state, .. } = codec::decode_value(&split_part(&mut rest)?)?;

        codec::need("a slot and an index", SLOT_AND_INDEX_BYTES, rest.len())?;
        let slot = rest.get_u64_le();
        let first = Index(rest.get_u64_le());

        let operation = if kind == Kind::Change {
            Some(codec::decode_value(&split_part(&mut rest)?)?)
        } else {
            None
        };
        let entries = if rest.is_empty() {
            Vec::new()
        } else {
            codec::decode_entries(&rest)?
        };

        let write = Self {
            slot,
            hard_state,
            operation,
            first,
        };
        Ok(Decoded { write, entries })
    }
}

/// Returns the first record of a segment: the head, and then the image of each store, each as a part with its length.
pub(super) fn encode_start(head: Head, images: impl Iterator<Item = Image>) -> NewRecord {
    let mut payload = Vec::new();
    codec::encode_part(&head, &mut payload);
    for image in images {
        codec::encode_part(&image, &mut payload);
    }
    NewRecord {
        kind: Kind::Start,
        payload,
    }
}

/// Decodes the first record of a segment. An invalid payload counts as damage.
pub(crate) fn decode_start(record: &Record) -> Result<Start, RecoveryError> {
    decode_start_payload(record.payload.clone()).map_err(|error| undecodable(record, &error))
}

/// Decodes the payload that [`encode_start`] makes. The images are not counted: they go on to its end.
fn decode_start_payload(mut rest: Bytes) -> Result<Start, DecodeError> {
    let head = codec::decode_value(&split_part(&mut rest)?)?;
    let mut images = Vec::new();
    while !rest.is_empty() {
        images.push(codec::decode_value(&split_part(&mut rest)?)?);
    }
    Ok(Start { head, images })
}

/// Returns the error for a record that has a valid checksum, but an invalid payload.
fn undecodable(record: &Record, error: &DecodeError) -> RecoveryError {
    damaged(
        record.segment,
        record.offset,
        "a record that decodes",
        error,
    )
}

/// The position of a record with entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    /// Index of the record's first entry.
    pub(crate) first: Index,
    /// The number of its segment.
    pub(crate) segment: u64,
    pub(crate) offset: u32,
    pub(crate) size: u32,
}

/// A place in a footer, with the slot under which its record was written.
pub(super) struct FooterItem {
    pub(super) slot: Slot,
    pub(super) place: Place,
}

/// Size of one place in a footer: the slot, the first index, the offset and the size.
pub(super) const PLACE_BYTES: usize = 24;

impl Place {
    /// Returns a place. An offset or size that does not fit into 32 bits becomes zero, at which reading finds damage.
    pub(super) fn new(first: Index, segment: u64, offset: u64, size: u64) -> Self {
        Self {
            first,
            segment,
            offset: u32::try_from(offset).unwrap_or(0),
            size: u32::try_from(size).unwrap_or(0),
        }
    }

    /// Adds the place to the footer of its segment.
    #[inline]
    pub(super) fn encode(&self, slot: Slot, footer: &mut Vec<u8>) {
        footer.extend_from_slice(&slot.to_le_bytes());
        footer.extend_from_slice(&self.first.0.to_le_bytes());
        footer.extend_from_slice(&self.offset.to_le_bytes());
        footer.extend_from_slice(&self.size.to_le_bytes());
    }
}

/// Returns the places in the footer of the segment with this number, in the order of their records.
pub(super) fn decode_footer(segment: u64, footer: &[u8]) -> impl Iterator<Item = FooterItem> {
    let (places, _) = footer.as_chunks::<PLACE_BYTES>();
    places.iter().map(move |fields| {
        let mut fields = fields.as_slice();
        let slot = fields.get_u64_le();
        let first = Index(fields.get_u64_le());
        let offset = fields.get_u32_le();
        let size = fields.get_u32_le();
        let place = Place {
            first,
            segment,
            offset,
            size,
        };
        FooterItem { slot, place }
    })
}
