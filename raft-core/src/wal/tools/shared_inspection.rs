//! Inspecting a shared log without opening it.
//!
//! Invariant: nothing is written. The checksum of every synced record is verified, including those that a start does not
//! read.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use crate::snapshot::SnapshotMark;
use crate::types::{GroupId, Index};
use crate::wal::disk::Disk;
use crate::wal::segments::chain::open_chain;
use crate::wal::segments::error::{RecoveryError, damaged};
use crate::wal::segments::record::{Kind, Record};
use crate::wal::segments::segment::{SHARED_VERSION, segment_name};
use crate::wal::shared::SharedWal;
use crate::wal::shared::format::{Operation, Slot, Write, decode_start};
use crate::wal::shared::recovery::Loaded;
use crate::wal::shared::store::Store;

use super::inspection::{
    InspectedFile, InspectedRecord, InspectedSegment, inspect_snapshots, read,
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
        let loaded = Loaded::read(disk, &chain).map(|loaded| loaded.stores.by_slot);
        let none = BTreeMap::new();
        let stores = loaded.as_ref().unwrap_or(&none);
        let oldest = stores
            .values()
            .filter_map(|store| Some(store.places.first()?.segment))
            .min();
        let mut groups = stores
            .iter()
            .map(|(slot, store)| (*slot, store.identity.group))
            .collect();
        for (position, segment) in chain.headers.iter().enumerate() {
            let (number, next) = (segment.header.number, chain.headers.get(position + 1));
            let (walk, mut damage) = read(disk, segment, next.map(|next| next.header.link))?;
            let (mut records, mut owners) = (Vec::new(), Vec::new());
            for record in &walk.records {
                let (inspected, write) = describe(record, &mut groups)?;
                let store = write
                    .as_ref()
                    .and_then(|write| Some((stores.get(&write.slot)?, write.first)));
                if inspected.entries.is_empty()
                    && store.is_some_and(|(store, first)| store.needs(record, first))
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
                is_needed: loaded.is_err()
                    || next.is_none()
                    || oldest.is_some_and(|oldest| number >= oldest),
                records,
                end: walk.end,
                damage,
            });
            show(InspectedHostFile {
                file,
                groups: owners,
            });
        }
        for store in loaded?.values() {
            let group = store.identity.group;
            let mut folder = snapshots(group);
            let names = folder.as_mut().map_or(Ok(Vec::new()), Disk::list)?;
            inspect_snapshots(
                folder.as_mut().unwrap_or(disk),
                names,
                &store.state,
                false,
                |snapshot| {
                    let (file, groups) = (InspectedFile::Snapshot(snapshot), vec![Some(group)]);
                    show(InspectedHostFile { file, groups });
                },
            );
        }
        Ok(())
    }
}

impl Store {
    /// Returns whether a record that begins with this index is the place of a retained entry.
    fn needs(&self, record: &Record, first: Index) -> bool {
        let found = self.places.find(first);
        found.is_some_and(|(place, _)| {
            (place.segment, place.offset.into()) == (record.segment, record.offset)
        })
    }
}

/// Decodes a record, and notes the groups of the slots that it names.
fn describe(
    record: &Record,
    groups: &mut BTreeMap<Slot, GroupId>,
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
        let (head, images) = decode_start(record)?;
        inspected.boot = Some(head.boot);
        groups.extend(
            images
                .iter()
                .map(|image| (image.slot, image.identity.group)),
        );
    }
    let Some((write, entries)) = Write::decode(record)? else {
        return Ok((inspected, None));
    };
    (inspected.hard_state, inspected.entries) = (write.hard_state, entries);
    match &write.operation {
        Some(Operation::Open(image)) => {
            (inspected.kind, inspected.identity) = ("open", Some(image.identity));
            groups.insert(write.slot, image.identity.group);
        }
        Some(Operation::Change(change)) => {
            inspected.snapshot = change
                .snapshot
                .as_ref()
                .map(SnapshotMark::meta)
                .map(|meta| meta.id);
            let compacted = change.compacted.as_ref().map(|compacted| &compacted.base);
            inspected.base = change.installed().or(compacted).map(|meta| meta.id);
            inspected.identity = change.identity;
        }
        Some(Operation::Switch(group)) => {
            inspected.kind = "switch";
            groups.insert(write.slot, *group);
        }
        Some(Operation::Delete) => inspected.kind = "delete",
        None => {}
    }
    Ok((inspected, Some(write)))
}
