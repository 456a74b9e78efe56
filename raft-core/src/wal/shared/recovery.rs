//! Creating and opening a shared log.
//!
//! Invariant: as in the log of one store, replicas start only from data that was synced. Entries after the last offset
//! known to be synced are copied into a fresh segment, which begins with the state of all stores and is synced first.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::entry::Entry;
use crate::node::Restored;
use crate::types::group_map::GroupMap;
use crate::types::{Boot, ClusterId, GroupId, Identity, Index, Member, NodeId, StorageId};
use crate::wal::creation::create_log;
use crate::wal::disk::{Disk, DiskError, block_of, unless_full};
use crate::wal::segments::chain::{Chain, Segment, open_chain, read_header, remove_segments};
use crate::wal::segments::damage::{check_torn, known_synced};
use crate::wal::segments::error::{RecoveryError, damaged, missing_segment};
use crate::wal::segments::record::{Kind, Record, record_size};
use crate::wal::segments::segment::{
    Beginning, HEADER_BYTES, Header, Link, SHARED_VERSION, segment_name, segment_number,
};
use crate::wal::segments::walk::{read_all, read_one, walk};
use crate::wal::space::reserve::Reserve;
use crate::wal::space::spare::{SPARE_NAME, Spare, fill, name_segment, seal_with};

use super::appending::{FirstRecords, is_worth_replacing};
use super::cleaning::Cleaner;
use super::files::{Files, Fresh, begin, header_after};
use super::format::{Head, Image, Operation, Place, Slot, Write, decode_start, encode_start};
use super::review::Errors;
use super::store::{Store, Usage};
use super::{SharedWal, SharedWalOptions};

/// Room in the segment that a start begins, which lasts while the next one is prepared.
const FRESH_BYTES: u64 = 1 << 20;

/// The stores according to the newest segment.
pub(crate) struct Stores {
    head: Head,
    pub(crate) by_slot: BTreeMap<Slot, Box<Store>>,
    slots: BTreeMap<GroupId, Slot>,
}

/// A verified log, and what a start has to write.
pub(crate) struct Loaded<F> {
    pub(crate) stores: Stores,
    usage: Usage,
    /// The newest segment, its file and its footer.
    last: Segment,
    file: F,
    footer: Vec<u8>,
    /// The header of the fresh segment, and its records.
    header: Header,
    first: FirstRecords,
}

/// The part of the newest segment that a start keeps. It copies the other entries into the fresh one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keeping {
    Synced,
    /// The fresh segment replaces it, so that starts on a full disk do not use up the reserve.
    Nothing,
}

/// The newest segment without its torn tail.
struct Newest {
    stores: Stores,
    /// The end of the records that are known to be synced.
    link: Link,
    /// The places of those records.
    footer: Vec<u8>,
    /// The entries of later records.
    unsynced: Vec<(Write, Vec<Entry>)>,
}

impl<D: Disk> SharedWal<D> {
    /// Creates the log of a new host, without any store.
    ///
    /// # Errors
    ///
    /// [`RecoveryError::Exists`] if the disk already holds a log, or the error of the disk.
    pub fn create(disk: &mut D, node: NodeId, cluster: ClusterId) -> Result<(), RecoveryError> {
        let (group, store) = (GroupId(0), StorageId(0));
        let identity = Identity {
            group,
            cluster,
            member: Member { node, store },
        };
        let header = Header {
            version: SHARED_VERSION,
            ..Header::new(1, identity, store, Link::default())
        };
        let head = Head {
            boot: Boot(0),
            next_slot: 1,
        };
        create_log(disk, header, encode_start(head, core::iter::empty()))
    }

    /// Reads the node and the cluster of the host from one header, without opening the log.
    ///
    /// # Errors
    ///
    /// If there is no log, or the header of its newest segment is invalid. [`RecoveryError::Version`] for the log of a
    /// single store.
    pub fn peek(disk: &mut D) -> Result<(NodeId, ClusterId), RecoveryError> {
        let newest = disk
            .list()?
            .iter()
            .filter_map(|name| segment_number(name))
            .max();
        let segment = read_header(disk, newest.ok_or(RecoveryError::Empty)?, SHARED_VERSION)?;
        let identity = segment.header.identity;
        Ok((identity.member.node, identity.cluster))
    }

    /// Opens the log and begins the next boot of all its stores. Returns their contents in the order of their groups,
    /// with empty tails. Snapshots are not checked.
    ///
    /// # Errors
    ///
    /// If there is no log, or it is damaged or of another host or format; nothing was changed then. If the disk fails;
    /// its contents are still valid then.
    pub fn recover(
        mut disk: D,
        options: SharedWalOptions,
    ) -> Result<(Self, Vec<Restored>), RecoveryError> {
        options.validate()?;
        let names = disk.list()?;
        let chain = open_chain(&mut disk, &names, SHARED_VERSION)?;
        let mut loaded = Loaded::read(&mut disk, &chain)?;
        let mut reserve = Reserve::find(&mut disk, &names)?;

        // Everything above only reads. Names that may be in a cache only are made durable before anything depends on
        // them, and the fresh segment before the footer overwrites what it replaces.
        disk.sync_directory()?;
        remove_segments(&mut disk, &chain.stale)?;
        let room = options.segment_bytes.min(FRESH_BYTES);
        let mut begun = unless_full(loaded.begin_in_new_file(&mut disk, room))?;
        let is_small = begun.is_none();
        if is_small {
            let replacing = Loaded::read_keeping(&mut disk, &chain, Keeping::Nothing)?;
            if is_worth_replacing(replacing.first.bytes(), reserve.longest()) {
                loaded = replacing;
            }
            begun = unless_full(loaded.begin_in_reserve(&mut disk, &mut reserve))?;
        }
        let (fresh, beginning) = match begun {
            Some(begun) => begun,
            None => loaded.begin_in_new_file(&mut disk, 0)?,
        };
        let Loaded {
            stores,
            usage,
            last,
            file,
            footer,
            header,
            first,
        } = loaded;
        name_segment(&mut disk, header.number)?;
        let link = header.link;
        let mut sealed = chain.headers;
        if header.number == last.header.number {
            sealed.pop();
        } else if link.end + record_size(footer.len()) <= last.header.allocated {
            seal_with(&mut disk, &file, last.seed, link, |out| {
                out.extend_from_slice(&footer)
            })?;
        }
        let fresh = Fresh {
            file: fresh,
            beginning,
            footer: first.footer,
            is_small,
        };

        let Stores { head, by_slot, .. } = stores;
        // In the order of the groups, each insertion takes constant time.
        let by_group: BTreeMap<_, _> = by_slot
            .into_values()
            .map(|store| (store.identity.group, store))
            .collect();
        let mut stores = GroupMap::default();
        for (group, store) in by_group {
            stores.insert(group, store);
        }
        let restored = stores
            .values()
            .map(|store| store.restored(head.boot))
            .collect();
        let mut wal = Self {
            files: Files::new(disk, options.segment_bytes, sealed, reserve, fresh),
            options,
            head,
            unmeasured: 0,
            stores,
            usage,
            tasks: VecDeque::new(),
            reads: VecDeque::new(),
            waiting: BTreeMap::new(),
            is_freed: false,
            has_written: false,
            unsynced: Vec::new(),
            notices: Vec::new(),
            cleaner: Cleaner::default(),
            errors: Errors::default(),
        };
        wal.files.retained = wal.stores.values().map(|store| store.places.bytes).sum();
        wal.files.size_reserve(first.records[0].1.len() as u64);
        wal.cleaner.credit = wal.files.retained;
        Ok((wal, restored))
    }
}

impl<F> Loaded<F> {
    pub(crate) fn read<D: Disk<File = F>>(
        disk: &mut D,
        chain: &Chain,
    ) -> Result<Self, RecoveryError> {
        Self::read_keeping(disk, chain, Keeping::Synced)
    }

    fn read_keeping<D: Disk<File = F>>(
        disk: &mut D,
        chain: &Chain,
        keeping: Keeping,
    ) -> Result<Self, RecoveryError> {
        if let Some(pair) = chain
            .headers
            .windows(2)
            .find(|it| it[0].header.number + 1 != it[1].header.number)
        {
            return Err(missing_segment(pair[1].header.number - 1));
        }
        let last = *chain.headers.last().ok_or(RecoveryError::Empty)?;
        let file = disk.open(&segment_name(last.header.number))?;
        let Newest {
            mut stores,
            link,
            footer,
            unsynced,
        } = Newest::read(&last, &read_all(disk, &file)?, keeping)?;
        let header = match keeping {
            Keeping::Synced => header_after(&last.header, link),
            Keeping::Nothing => last.header,
        };
        let first = stores.rewrite(header.number, &unsynced);
        let mut usage = Usage::new(chain.headers[0].header.number);
        for pair in chain.headers.windows(2) {
            let footer = read_places(disk, &pair[0], pair[1].header.link)?;
            stores.take_in(pair[0].header.number, &footer, &mut usage);
        }
        stores.take_in(link.previous, &footer, &mut usage);
        stores.take_in(header.number, &first.footer, &mut usage);
        stores.check_places(chain, &mut usage)?;

        Ok(Self {
            stores,
            usage,
            last,
            file,
            footer,
            header,
            first,
        })
    }

    /// Writes the fresh segment into a new spare, with room for further records. The segment is small, so that a start fills
    /// little with zeros and restarts take little space.
    fn begin_in_new_file<D: Disk<File = F>>(
        &self,
        disk: &mut D,
        room: u64,
    ) -> Result<(F, Beginning), DiskError> {
        let filled = Beginning::size(&self.first.records, block_of(disk)) + room;
        let file = disk.create(SPARE_NAME)?;
        fill(disk, &file, filled)?;
        self.begin_in(disk, Spare { file, filled })
    }

    fn begin_in_reserve<D: Disk<File = F>>(
        &self,
        disk: &mut D,
        reserve: &mut Reserve,
    ) -> Result<(F, Beginning), DiskError> {
        let needed = Beginning::size(&self.first.records, block_of(disk));
        let chosen = reserve.choose(disk, needed, 0)?;
        let spare = reserve.take(disk, chosen)?;
        self.begin_in(disk, spare)
    }

    fn begin_in<D: Disk<File = F>>(
        &self,
        disk: &mut D,
        spare: Spare<F>,
    ) -> Result<(F, Beginning), DiskError> {
        let beginning = begin(disk, &spare, self.header, &self.first.records)?;
        Ok((spare.file, beginning))
    }
}

impl Newest {
    fn read(segment: &Segment, bytes: &Bytes, keeping: Keeping) -> Result<Self, RecoveryError> {
        let walk = walk(segment.seed, bytes, u64::MAX);
        check_torn(segment, bytes, &walk)?;
        let synced = match keeping {
            Keeping::Synced => known_synced(&segment.header, bytes, &walk),
            Keeping::Nothing => 0,
        };
        let number = segment.header.number;
        let start = walk.records.first().filter(|it| it.kind == Kind::Start);
        let start =
            start.ok_or_else(|| damaged(number, HEADER_BYTES as u64, "a start record", "none"))?;
        let (head, images) = decode_start(start)?;
        let mut stores = Stores {
            head,
            by_slot: BTreeMap::new(),
            slots: BTreeMap::new(),
        };
        let can_count = head.boot.0.max(head.next_slot).max(number) < u64::MAX / 2;
        if !can_count || !images.into_iter().all(|image| stores.open(image)) {
            return Err(misfit(start));
        }
        let link = Link {
            previous: number,
            end: start.next,
            chain: start.crc,
        };
        let mut newest = Self {
            stores,
            link,
            footer: Vec::new(),
            unsynced: Vec::new(),
        };
        for record in &walk.records {
            let is_synced = record.offset < synced;
            if is_synced {
                (newest.link.end, newest.link.chain) = (record.next, record.crc);
            }
            let Some((write, entries)) = Write::decode(record)? else {
                continue;
            };
            // The start record already includes the records that were written with it.
            if record.offset >= segment.header.begun && !newest.stores.follow(&write, &entries) {
                return Err(misfit(record));
            }
            if is_synced {
                note_place(record, &write, &mut newest.footer);
            } else if write.first != Index(0) {
                newest.unsynced.push((write, entries));
            }
        }
        Ok(newest)
    }
}

impl Stores {
    fn open(&mut self, image: Image) -> bool {
        let (slot, group) = (image.slot, image.identity.group);
        let Some(store) = Store::new(image).filter(|_| slot < self.head.next_slot) else {
            return false;
        };
        self.slots.insert(group, slot).is_none()
            && self.by_slot.insert(slot, Box::new(store)).is_none()
    }

    /// Applies a record of the newest segment. Returns false if it does not fit.
    fn follow(&mut self, write: &Write, entries: &[Entry]) -> bool {
        let slot = write.slot;
        if slot >= u64::MAX / 2 {
            return false;
        }
        self.head.next_slot = self.head.next_slot.max(slot + 1);
        match &write.operation {
            Some(Operation::Open(image)) => self.open((**image).clone()),
            Some(Operation::Delete) => {
                let store = self.by_slot.remove(&slot);
                store.is_some_and(|store| self.slots.remove(&store.identity.group).is_some())
            }
            Some(Operation::Switch(group)) => {
                let former = self.slots.insert(*group, slot);
                let Some(mut store) = former.and_then(|former| self.by_slot.remove(&former)) else {
                    return false;
                };
                store.slot = slot;
                self.by_slot.insert(slot, store).is_none()
            }
            // A slot without a store is that of a copy.
            Some(Operation::Change(_)) | None => self
                .by_slot
                .get_mut(&slot)
                .is_none_or(|store| store.follow(write, entries)),
        }
    }

    /// Begins the next boot, and returns the first records of its segment.
    fn rewrite(&mut self, segment: u64, unsynced: &[(Write, Vec<Entry>)]) -> FirstRecords {
        self.head.boot = self.head.boot.next();
        for store in self.by_slot.values_mut() {
            store.opened = store.identity.member.store;
        }
        let start = encode_start(self.head, self.by_slot.values().map(|store| store.image()));
        let mut first = FirstRecords::new(segment, start);
        for (write, entries) in unsynced {
            if self.by_slot.contains_key(&write.slot) {
                first.push(write, entries);
            }
        }
        first
    }

    /// Adds the places of a segment. Those of slots without a store are ignored.
    fn take_in(&mut self, segment: u64, footer: &[u8], usage: &mut Usage) {
        // The records of thousands of stores alternate, so visiting a store for each would miss the cache every time.
        // The sort is stable: the places of a store keep the order of their records.
        let mut places: Vec<(Slot, Place)> = Place::decode_all(segment, footer).collect();
        places.sort_by_key(|(slot, _)| *slot);
        for run in places.chunk_by(|(one, _), (other, _)| one == other) {
            if let Some(store) = self.by_slot.get_mut(&run[0].0) {
                for (_, place) in run {
                    store.places.push(*place, usage);
                }
            }
        }
    }

    /// Checks that the segments reach back to the first entry of every store.
    fn check_places(&mut self, chain: &Chain, usage: &mut Usage) -> Result<(), RecoveryError> {
        for store in self.by_slot.values_mut() {
            store.places.trim(&store.terms, usage);
            let first = store.terms.base().index.next();
            if first <= store.terms.last().index && store.places.find(first).is_none() {
                let expected = format!("entry {first} of group {}", store.identity.group.0);
                let lost = || damaged(usage.oldest, HEADER_BYTES as u64, expected, "none");
                return Err(chain.missing.map_or_else(lost, missing_segment));
            }
        }
        Ok(())
    }
}

fn misfit(record: &Record) -> RecoveryError {
    damaged(
        record.segment,
        record.offset,
        "a record that fits the stores",
        "one that does not",
    )
}

/// Adds the place of a record to a footer, if it stands for entries.
fn note_place(record: &Record, write: &Write, footer: &mut Vec<u8>) {
    if write.first != Index(0) {
        let size = record.next - record.offset;
        Place::new(write.first, record.segment, record.offset, size).encode(write.slot, footer);
    }
}

/// Returns the footer of a sealed segment. Without a valid one, it is made from the records.
fn read_places<D: Disk>(
    disk: &mut D,
    segment: &Segment,
    link: Link,
) -> Result<Bytes, RecoveryError> {
    let number = segment.header.number;
    let file = disk.open(&segment_name(number))?;
    let footer = read_one(disk, &file, segment.seed, link.end)?;
    if let Some(footer) = footer.filter(|it| it.kind == Kind::Footer && it.previous == link.chain) {
        return Ok(footer.payload);
    }
    let walk = walk(segment.seed, &read_all(disk, &file)?, link.end);
    walk.check_end(link)?;
    let mut footer = Vec::new();
    for record in &walk.records {
        if let Some((write, _)) = Write::decode(record)? {
            note_place(record, &write, &mut footer);
        }
    }
    Ok(footer.into())
}
