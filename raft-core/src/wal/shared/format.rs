//! The payloads of records in format 2. `docs/shared-log-format.md` describes the bytes.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::entry::Entry;
use crate::membership::configuration::Configuration;
use crate::types::{Boot, EntryId, GroupId, HardState, Identity, Index};
use crate::wal::segments::error::{RecoveryError, damaged};
use crate::wal::segments::record::{Control, Kind, Record, split_part};
use crate::wal::segments::state::{Change, State};

/// The number under which the records of a replica are written. It is never reused.
pub(crate) type Slot = u64;

/// The first part of a `Start` record. One [`Image`] for each replica follows.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) boot: Boot,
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
    pub(crate) last: Index,
    pub(crate) configurations: Vec<(Index, Arc<Configuration>)>,
}

/// The effect of a `Change` record on its slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    Open(Box<Image>),
    Change(Box<Change>),
    /// The slot holds a whole copy of the group's log, and replaces its slot.
    Switch(GroupId),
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

impl Write {
    pub(crate) fn of(slot: Slot, operation: Operation) -> Self {
        Self {
            slot,
            operation: Some(operation),
            ..Self::default()
        }
    }

    pub(crate) const fn kind(&self) -> Kind {
        if self.operation.is_some() {
            Kind::Change
        } else {
            Kind::Persist
        }
    }

    #[inline]
    pub(crate) fn encode(&self, watermark: u64, entries: &[Entry], out: &mut Vec<u8>) {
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

    /// Decodes a record; returns `None` for a kind that belongs to no slot.
    pub(crate) fn decode(record: &Record) -> Result<Option<(Self, Vec<Entry>)>, RecoveryError> {
        if !matches!(record.kind, Kind::Persist | Kind::Change) {
            return Ok(None);
        }
        let decoded = Self::decode_payload(record.kind, record.payload.clone());
        decoded
            .map(Some)
            .map_err(|error| undecodable(record, &error))
    }

    fn decode_payload(kind: Kind, mut rest: Bytes) -> Result<(Self, Vec<Entry>), DecodeError> {
        let Control { hard_state, .. } = codec::decode_value(&split_part(&mut rest)?)?;
        codec::need("a slot and an index", 16, rest.len())?;
        let (slot, first) = (rest.get_u64_le(), Index(rest.get_u64_le()));
        let operation =
            (kind == Kind::Change).then(|| codec::decode_value(&split_part(&mut rest)?));
        let operation = operation.transpose()?;
        let entries = if rest.is_empty() {
            Vec::new()
        } else {
            codec::decode_entries(&rest)?
        };
        Ok((
            Self {
                slot,
                hard_state,
                operation,
                first,
            },
            entries,
        ))
    }
}

/// Returns the first record of a segment.
pub(crate) fn encode_start(head: Head, images: impl Iterator<Item = Image>) -> (Kind, Vec<u8>) {
    let mut out = Vec::new();
    codec::encode_part(&head, &mut out);
    images.for_each(|image| codec::encode_part(&image, &mut out));
    (Kind::Start, out)
}

pub(crate) fn decode_start(record: &Record) -> Result<(Head, Vec<Image>), RecoveryError> {
    let decode = |mut rest: Bytes| {
        let head = codec::decode_value(&split_part(&mut rest)?)?;
        let mut images = Vec::new();
        while !rest.is_empty() {
            images.push(codec::decode_value(&split_part(&mut rest)?)?);
        }
        Ok((head, images))
    };
    decode(record.payload.clone()).map_err(|error| undecodable(record, &error))
}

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
    pub(crate) first: Index,
    pub(crate) segment: u64,
    pub(crate) offset: u32,
    pub(crate) size: u32,
}

/// Size of one place in a footer.
pub(crate) const PLACE_BYTES: usize = 24;

impl Place {
    /// Returns a place. A number that is too large becomes one at which reading finds damage.
    pub(crate) fn new(first: Index, segment: u64, offset: u64, size: u64) -> Self {
        let narrow = |number| u32::try_from(number).unwrap_or(0);
        Self {
            first,
            segment,
            offset: narrow(offset),
            size: narrow(size),
        }
    }

    /// Adds the place to a footer.
    #[inline]
    pub(crate) fn encode(&self, slot: Slot, footer: &mut Vec<u8>) {
        footer.extend_from_slice(&slot.to_le_bytes());
        footer.extend_from_slice(&self.first.0.to_le_bytes());
        footer.extend_from_slice(&self.offset.to_le_bytes());
        footer.extend_from_slice(&self.size.to_le_bytes());
    }

    /// Returns the places in the footer of a segment, in the order of their records.
    pub(crate) fn decode_all(segment: u64, footer: &[u8]) -> impl Iterator<Item = (Slot, Self)> {
        footer.chunks_exact(PLACE_BYTES).map(move |mut fields| {
            let (slot, first) = (fields.get_u64_le(), Index(fields.get_u64_le()));
            let (offset, size) = (fields.get_u32_le(), fields.get_u32_le());
            (
                slot,
                Self {
                    first,
                    segment,
                    offset,
                    size,
                },
            )
        })
    }
}
