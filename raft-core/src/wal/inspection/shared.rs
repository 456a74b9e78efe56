//! Inspecting a shared log without opening it.
//!
//! Invariant: nothing is written. The checksum of every synced record is verified, including those that a start does not
//! read.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use crate::collections::IdMap;
use crate::primitives::{GroupId, Index};
use crate::wal::disk::Disk;
use crate::wal::segments::chain::{Segment, open_chain};
use crate::wal::segments::error::{RecoveryError, damaged};
use crate::wal::segments::record::{Kind, Record};
use crate::wal::segments::segment::{Link, SHARED_VERSION, segment_name};
use crate::wal::shared::SharedWal;
use crate::wal::shared::format::{Decoded, Operation, Slot, Write, decode_start};
use crate::wal::shared::loading::{Keeping, Loaded};
use crate::wal::shared::store::Store;

use crate::wal::inspection::{
    InspectedFile, InspectedRecord, InspectedSegment, LogEnd, inspect_snapshots, read_segment,
};

/// A file of a host, as reported by [`SharedWal::inspect`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InspectedHostFile {
    /// The segment or the snapshot. A `change` record that opens, switches or deletes a store has that word as its kind.
    pub file: InspectedFile,
    /// For a segment, the group of each record, if it has one that is known. For a snapshot, its group.
    pub groups: Vec<Option<GroupId>>,
}

impl<D: Disk> SharedWal<D> {
    /// Reports every segment, oldest first, and then the snapshots of every store. `snapshots` returns the folder of a
    /// group's snapshots, if it has one. A segment counts as needed unless it is older than all retained entries.
    ///
    /// # Errors
    ///
    /// The error that a start would return. If the segments form a chain, they are reported first.
    pub fn inspect(
        disk: &mut D,
        mut snapshots: impl FnMut(GroupId) -> Option<D>,
        mut show: impl FnMut(InspectedHostFile),
    ) -> Result<(), RecoveryError> {
        let names = disk.list()?;
        let chain = open_chain(disk, &names, SHARED_VERSION)?;

        // The segments of a log that a start refuses are reported, too. All of them count as needed then.
        let loaded =
            Loaded::read(disk, &chain, Keeping::Synced).map(|loaded| loaded.stores.by_slot);
        let no_stores = IdMap::new();
        let stores = loaded.as_ref().unwrap_or(&no_stores);
        let oldest_needed = stores
            .values()
            .filter_map(|store| store.places.first_segment())
            .min();

        let mut groups = IdMap::new();
        for (slot, store) in stores {
            groups.insert(*slot, store.identity.group);
        }
        for (position, segment) in chain.headers.iter().enumerate() {
            let link = chain.headers.get(position + 1).map(|next| next.header.link);
            let is_newest = link.is_none();
            let is_retained = oldest_needed.is_some_and(|oldest| segment.header.number >= oldest);
            let is_needed = loaded.is_err() || is_newest || is_retained;
            show(inspect_segment(
                disk,
                segment,
                link,
                is_needed,
                stores,
                &mut groups,
            )?);
        }

        for store in loaded?.values() {
            let group = store.identity.group;
            let mut folder = snapshots(group);
            // Without a folder there are no files, so only a missing snapshot is reported, and `disk` is not read.
            let names = match &mut folder {
                Some(folder) => folder.list()?,
                None => Vec::new(),
            };
            let folder = folder.as_mut().unwrap_or(disk);
            inspect_snapshots(folder, names, &store.state, LogEnd::Intact, |snapshot| {
                show(InspectedHostFile {
                    file: InspectedFile::Snapshot(snapshot),
                    groups: vec![Some(group)],
                });
            });
        }
        Ok(())
    }
}

/// Reads and describes all records of a segment. `link` says where they end, unless it is the newest one. `groups` has the group
/// of each slot, and gets those that the segment names.
fn inspect_segment<D: Disk>(
    disk: &mut D,
    segment: &Segment,
    link: Option<Link>,
    is_needed: bool,
    stores: &IdMap<Slot, Box<Store>>,
    groups: &mut IdMap<Slot, GroupId>,
) -> Result<InspectedHostFile, RecoveryError> {
    let number = segment.header.number;
    let (walk, mut damage) = read_segment(disk, segment, link)?;
    let mut records = Vec::new();
    let mut owners = Vec::new();
    for record in &walk.records {
        let (inspected, write) = describe(record, groups)?;

        // Cleaning copies a damaged record as one without entries. Its checksum is valid, but the entries are still lost.
        if let Some(write) = &write
            && let Some(store) = stores.get(&write.slot)
            && inspected.entries.is_empty()
            && is_place_of(store, record, write.first)
        {
            let found = "none: they were damaged when they were copied";
            damage.get_or_insert_with(|| damaged(number, record.offset, "entries", found));
        }
        owners.push(write.and_then(|write| groups.get(&write.slot).copied()));
        records.push(inspected);
    }

    let file = InspectedFile::Segment(InspectedSegment {
        file: segment_name(number),
        identity: segment.header.identity,
        is_needed,
        records,
        end: walk.end,
        damage,
    });
    Ok(InspectedHostFile {
        file,
        groups: owners,
    })
}

/// Returns whether a store would read its entry `first` from this record.
fn is_place_of(store: &Store, record: &Record, first: Index) -> bool {
    let Some(found) = store.places.find(first) else {
        return false;
    };
    found.place.segment == record.segment && u64::from(found.place.offset) == record.offset
}

/// Returns the description of a record, and its write if it belongs to a slot. Notes the groups of the slots that it names.
fn describe(
    record: &Record,
    groups: &mut IdMap<Slot, GroupId>,
) -> Result<(InspectedRecord, Option<Write>), RecoveryError> {
    let mut inspected = InspectedRecord {
        offset: record.offset,
        kind: record.kind.as_str(),
        boot: None,
        hard_state: None,
        base: None,
        snapshot: None,
        identity: None,
        entries: Vec::new(),
    };
    if record.kind == Kind::Start {
        let start = decode_start(record)?;
        inspected.boot = Some(start.head.boot);
        for image in &start.images {
            groups.insert(image.slot, image.identity.group);
        }
    }

    let Some(Decoded { write, entries }) = Write::decode(record)? else {
        return Ok((inspected, None));
    };
    inspected.hard_state = write.hard_state;
    inspected.entries = entries;
    match &write.operation {
        Some(Operation::Open(image)) => {
            inspected.kind = "open";
            inspected.identity = Some(image.identity);
            groups.insert(write.slot, image.identity.group);
        }
        Some(Operation::Change(change)) => inspected.note_change(change),
        Some(Operation::Switch(group)) => {
            inspected.kind = "switch";
            groups.insert(write.slot, *group);
        }
        Some(Operation::Delete) => inspected.kind = "delete",
        None => {}
    }
    Ok((inspected, Some(write)))
}
