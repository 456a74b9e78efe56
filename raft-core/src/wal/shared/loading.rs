//! Reading and verifying a shared log, for a start or an inspection.
//!
//! The newest segment gives the state of all stores: its start record, and the records after that. The footers of all segments
//! give the places of their entries. The result includes the *fresh* segment, with which a start continues the log.
//!
//! A *start* is an opening of the log, whereas a *start record* begins every segment. A *slot* is the number under which the
//! records of a store are written. Cleaning copies a store's entries into a new slot, and then *switches* the store to it.
//!
//! Invariant: nothing is written, and no contents of the disk cause a panic.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::collections::IdMap;
use crate::entry::Entry;
use crate::primitives::GroupId;
use crate::wal::disk::Disk;
use crate::wal::segments::chain::{Chain, Segment};
use crate::wal::segments::damage::{check_torn, known_synced};
use crate::wal::segments::error::{RecoveryError, damaged, missing_segment};
use crate::wal::segments::record::{Kind, Record};
use crate::wal::segments::segment::{HEADER_BYTES, Header, Link, segment_name};
use crate::wal::segments::walk::{read_all, read_one, walk};

use super::appending::FirstRecords;
use super::files::header_after;
use super::format::{
    Decoded, FooterItem, Head, Image, Operation, Place, Slot, Start, Write, decode_footer,
    decode_start, encode_start,
};
use super::places::Usage;
use super::store::Store;

/// Boots, slots and numbers of segments from here on are refused as damage, so that counting on cannot overflow.
const COUNTER_LIMIT: u64 = u64::MAX / 2;

/// The stores according to the newest segment.
pub(crate) struct Stores {
    pub(super) head: Head,
    pub(crate) by_slot: IdMap<Slot, Box<Store>>,
    /// The slot of each group's store.
    slots: IdMap<GroupId, Slot>,
}

/// A verified log, and what a start has to write.
pub(crate) struct Loaded<F> {
    /// The stores in the next boot. Their places include those in the fresh segment.
    pub(crate) stores: Stores,
    pub(super) usage: Usage,
    /// The newest segment on the disk.
    pub(super) newest: Segment,
    pub(super) newest_file: F,
    /// The encoded places of the records that stay in the newest segment.
    pub(super) newest_footer: Vec<u8>,
    pub(super) fresh_header: Header,
    pub(super) fresh_records: FirstRecords,
}

/// The part of the newest segment that a start keeps. It copies the other entries into the fresh one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keeping {
    /// The records that are known to be synced. Later ones may be in the page cache only.
    Synced,
    /// The fresh segment replaces it, so that starts on a full disk do not use up the reserve.
    Nothing,
}

/// The newest segment without its torn tail.
struct Newest {
    /// The stores after all of its records, without their places.
    stores: Stores,
    /// The end of the records that are kept.
    link: Link,
    /// The encoded places of those records.
    footer: Vec<u8>,
    /// The later records with entries, which are copied into the fresh segment.
    to_copy: Vec<Decoded>,
}

impl<F> Loaded<F> {
    /// Reads the newest segment of a chain and the footers of the others, and plans the fresh segment. Returns an error if the log
    /// is damaged, or lacks entries that a store retains.
    pub(crate) fn read<D: Disk<File = F>>(
        disk: &mut D,
        chain: &Chain,
        keeping: Keeping,
    ) -> Result<Self, RecoveryError> {
        check_consecutive(chain)?;
        let newest = *chain.headers.last().ok_or(RecoveryError::Empty)?;
        let newest_file = disk.open(&segment_name(newest.header.number))?;
        let Newest {
            mut stores,
            link,
            footer: newest_footer,
            to_copy,
        } = Newest::read(&newest, &read_all(disk, &newest_file)?, keeping)?;

        let fresh_header = match keeping {
            Keeping::Synced => header_after(&newest.header, link),
            Keeping::Nothing => newest.header,
        };
        let fresh_records = stores.begin_next_boot(fresh_header.number, &to_copy);

        // Places are added oldest first, because later records replace the entries of earlier ones.
        let mut usage = Usage::new(chain.headers[0].header.number);
        for (sealed, next) in chain.headers.iter().zip(&chain.headers[1..]) {
            let footer = read_footer(disk, sealed, next.header.link)?;
            stores.add_places(sealed.header.number, &footer, &mut usage);
        }
        stores.add_places(newest.header.number, &newest_footer, &mut usage);
        stores.add_places(fresh_header.number, &fresh_records.footer, &mut usage);
        stores.trim_and_check_places(chain, &mut usage)?;

        Ok(Self {
            stores,
            usage,
            newest,
            newest_file,
            newest_footer,
            fresh_header,
            fresh_records,
        })
    }
}

/// Returns an error if the numbers of the segments have a gap. A shared log removes segments only from the oldest on.
fn check_consecutive(chain: &Chain) -> Result<(), RecoveryError> {
    for (older, newer) in chain.headers.iter().zip(chain.headers.iter().skip(1)) {
        if older.header.number + 1 != newer.header.number {
            return Err(missing_segment(newer.header.number - 1));
        }
    }
    Ok(())
}

impl Newest {
    /// Verifies the `bytes` of the newest segment, applies all its records to the stores, and divides the records into those that
    /// are kept and those that are copied.
    fn read(segment: &Segment, bytes: &Bytes, keeping: Keeping) -> Result<Self, RecoveryError> {
        let walk = walk(segment.seed, bytes, u64::MAX);
        // The walk ends at the first invalid record. That is an error unless it is a write that a crash has torn.
        check_torn(segment, bytes, &walk)?;
        let kept_end = match keeping {
            Keeping::Synced => known_synced(&segment.header, bytes, &walk),
            Keeping::Nothing => 0,
        };

        let start = walk.start_record()?;
        let mut newest = Self {
            stores: Stores::from_start(start)?,
            link: link_after(start),
            footer: Vec::new(),
            to_copy: Vec::new(),
        };
        for record in &walk.records {
            let is_kept = record.offset < kept_end;
            if is_kept {
                newest.link = link_after(record);
            }
            let Some(decoded) = Write::decode(record)? else {
                continue;
            };

            // The start record already includes the records that were written with it.
            let is_in_start = record.offset < segment.header.begun;
            if !is_in_start && !newest.stores.follow(&decoded.write, &decoded.entries) {
                return Err(does_not_fit(record));
            }

            // A record without entries needs no copy: the next start record has its effect.
            if is_kept {
                add_to_footer(record, &decoded.write, &mut newest.footer);
            } else if decoded.write.has_place() {
                newest.to_copy.push(decoded);
            }
        }
        Ok(newest)
    }
}

impl Stores {
    /// Returns the stores in a start record, or an error if they are inconsistent.
    fn from_start(record: &Record) -> Result<Self, RecoveryError> {
        let Start { head, images } = decode_start(record)?;
        let highest_counter = head.boot.0.max(head.next_slot).max(record.segment);
        if highest_counter >= COUNTER_LIMIT {
            return Err(does_not_fit(record));
        }

        let mut stores = Self {
            head,
            by_slot: IdMap::new(),
            slots: IdMap::new(),
        };
        for image in images {
            if !stores.open(image) {
                return Err(does_not_fit(record));
            }
        }
        Ok(stores)
    }

    /// Adds a store. Returns false if its image is inconsistent, its slot was never given out, or its group or its slot has a
    /// store already. The log is refused then, so nothing is undone.
    fn open(&mut self, image: Image) -> bool {
        let slot = image.slot;
        let group = image.identity.group;
        let Some(store) = Store::new(image) else {
            return false;
        };
        if slot >= self.head.next_slot {
            return false;
        }

        let is_new_group = self.slots.insert(group, slot).is_none();
        let is_new_slot = self.by_slot.insert(slot, Box::new(store)).is_none();
        is_new_group && is_new_slot
    }

    /// Removes the store in a slot. Returns false if there is none.
    fn delete(&mut self, slot: Slot) -> bool {
        let Some(store) = self.by_slot.remove(&slot) else {
            return false;
        };
        self.slots.remove(&store.identity.group).is_some()
    }

    /// Moves the store of a group to the slot of its copy. Returns false if the group has no store, or the slot has another one.
    fn switch(&mut self, group: GroupId, slot: Slot) -> bool {
        let Some(former_slot) = self.slots.insert(group, slot) else {
            return false;
        };
        let Some(mut store) = self.by_slot.remove(&former_slot) else {
            return false;
        };
        store.slot = slot;
        self.by_slot.insert(slot, store).is_none()
    }

    /// Applies a record of the newest segment. Returns false if it does not fit the stores; the log is then refused as damaged.
    fn follow(&mut self, write: &Write, entries: &[Entry]) -> bool {
        let slot = write.slot;
        if slot >= COUNTER_LIMIT {
            return false;
        }
        // No slot is ever used again, not even that of an interrupted copy.
        self.head.next_slot = self.head.next_slot.max(slot + 1);

        match &write.operation {
            Some(Operation::Open(image)) => self.open(Image::clone(image)),
            Some(Operation::Delete) => self.delete(slot),
            Some(Operation::Switch(group)) => self.switch(*group, slot),
            Some(Operation::Change(_)) | None => match self.by_slot.get_mut(&slot) {
                Some(store) => store.follow(write, entries),
                // A slot without a store is that of a copy, which has no effect before its switch.
                None => true,
            },
        }
    }

    /// Counts the boot up, and returns the first records of the fresh segment, which has the number `segment`: the state of all
    /// stores, and the entries of `to_copy`.
    fn begin_next_boot(&mut self, segment: u64, to_copy: &[Decoded]) -> FirstRecords {
        self.head.boot = self.head.boot.next();
        // The id of a replica follows a change of its identity only at a start.
        for store in self.by_slot.values_mut() {
            store.opened = store.identity.member.store;
        }

        let images = self.by_slot.values().map(|store| store.image());
        let mut records = FirstRecords::new(segment, encode_start(self.head, images));
        for Decoded { write, entries } in to_copy {
            // Other slots are those of deleted stores, of interrupted copies, or from before a switch.
            if self.by_slot.contains_key(&write.slot) {
                records.push(write, entries);
            }
        }
        records
    }

    /// Adds the places in the footer of a segment to their stores. Those of slots without a store are ignored.
    fn add_places(&mut self, segment: u64, footer: &[u8], usage: &mut Usage) {
        // The records of thousands of stores alternate, so visiting a store for each would miss the cache every time.
        // The sort is stable: the places of a store keep the order of their records.
        let mut items: Vec<FooterItem> = decode_footer(segment, footer).collect();
        items.sort_by_key(|item| item.slot);

        for of_one_slot in items.chunk_by(|item, next| item.slot == next.slot) {
            let Some(store) = self.by_slot.get_mut(&of_one_slot[0].slot) else {
                continue;
            };
            for item in of_one_slot {
                store.places.push(item.place, usage);
            }
        }
    }

    /// Drops the places of compacted and replaced entries. Returns an error unless the segments reach back to the first entry of
    /// every store.
    fn trim_and_check_places(
        &mut self,
        chain: &Chain,
        usage: &mut Usage,
    ) -> Result<(), RecoveryError> {
        for store in self.by_slot.values_mut() {
            store.places.trim(&store.terms, usage);

            let first = store.terms.base().index.next();
            let has_entries = first <= store.terms.last().index;
            if !has_entries || store.places.find(first).is_some() {
                continue;
            }
            // If the oldest segment has a predecessor without a file, name that file: the operator may be able to put it back.
            if let Some(missing) = chain.missing {
                return Err(missing_segment(missing));
            }
            let expected = format!("entry {first} of group {}", store.identity.group.0);
            return Err(damaged(usage.oldest, HEADER_BYTES as u64, expected, "none"));
        }
        Ok(())
    }
}

/// Returns the link to a segment whose records end with this one.
const fn link_after(record: &Record) -> Link {
    Link {
        previous: record.segment,
        end: record.next,
        chain: record.crc,
    }
}

/// Returns the error for a record that has a valid checksum, but contradicts the state of the stores.
fn does_not_fit(record: &Record) -> RecoveryError {
    damaged(
        record.segment,
        record.offset,
        "a record that fits the stores",
        "one that does not",
    )
}

/// Adds the place of a record to a footer, if it stands for entries.
fn add_to_footer(record: &Record, write: &Write, footer: &mut Vec<u8>) {
    if write.has_place() {
        let size = record.next - record.offset;
        let place = Place::new(write.first, record.segment, record.offset, size);
        place.encode(write.slot, footer);
    }
}

/// Returns the footer of a sealed segment, whose records end at `link`. Without a valid one, it is made from the records, and all
/// of them have to be intact.
fn read_footer<D: Disk>(
    disk: &mut D,
    segment: &Segment,
    link: Link,
) -> Result<Bytes, RecoveryError> {
    let file = disk.open(&segment_name(segment.header.number))?;
    if let Some(record) = read_one(disk, &file, segment.seed, link.end)?
        && record.kind == Kind::Footer
        && record.previous == link.chain
    {
        return Ok(record.payload);
    }

    // A crash or a full disk has prevented the footer, or it is damaged.
    let walk = walk(segment.seed, &read_all(disk, &file)?, link.end);
    walk.check_end(link)?;
    let mut footer = Vec::new();
    for record in &walk.records {
        if let Some(decoded) = Write::decode(record)? {
            add_to_footer(record, &decoded.write, &mut footer);
        }
    }
    Ok(footer.into())
}
