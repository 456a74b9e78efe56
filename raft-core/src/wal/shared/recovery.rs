//! Creating and opening a shared log.
//!
//! Read first: "Starting" in `docs/shared-log-format.md`. `loading.rs` reads and verifies the log; this file writes.
//!
//! A *start* is one call of `recover`. It never continues the *newest* segment that it finds, but begins a *fresh* one. That is
//! written under the name of the *spare*, and then renamed. The *reserve* is a set of small files that are kept for a full disk.
//!
//! Invariant: as in the log of one store, replicas start only from data that was synced. Entries after the last offset
//! known to be synced are copied into a fresh segment, which begins with the state of all stores and is synced first.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use crate::collections::IdMap;
use crate::collections::group_map::GroupMap;
use crate::node::Restored;
use crate::primitives::{Boot, ClusterId, GroupId, Identity, Member, NodeId, StorageId};
use crate::wal::creation::create_log;
use crate::wal::disk::{Disk, DiskError, block_of, unless_full};
use crate::wal::segments::chain::{Chain, open_chain, read_header, remove_segments};
use crate::wal::segments::error::RecoveryError;
use crate::wal::segments::record::record_size;
use crate::wal::segments::segment::{Beginning, Header, Link, SHARED_VERSION, segment_number};
use crate::wal::space::reserve::Reserve;
use crate::wal::space::spare::{SPARE_NAME, Spare, fill, name_segment, seal_with};

use super::appending::is_worth_replacing;
use super::cleaning::Cleaner;
use super::files::{Files, Fresh, SegmentSize, write_beginning};
use super::format::{Head, Slot, encode_start};
use super::loading::{Keeping, Loaded};
use super::places::Usage;
use super::review::Errors;
use super::store::Store;
use super::{SharedWal, SharedWalOptions};

/// Space for new records in the segment that a start begins, which lasts while the next one is prepared. With a whole segment, a
/// start would fill much with zeros, and repeated starts would take much space.
const FRESH_BYTES: u64 = 1 << 20;

/// The fresh segment, synced but still with the name of the spare.
struct Begun<F> {
    file: F,
    beginning: Beginning,
}

impl<D: Disk> SharedWal<D> {
    /// Creates the log of a new host, without any store.
    ///
    /// # Errors
    ///
    /// [`RecoveryError::Exists`] if the disk already holds a log, or the error of the disk.
    pub fn create(disk: &mut D, node: NodeId, cluster: ClusterId) -> Result<(), RecoveryError> {
        // The header is that of a single store's log. A shared log has zeros for the group and the store.
        let store = StorageId(0);
        let identity = Identity {
            group: GroupId(0),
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
        let names = disk.list()?;
        let Some(newest) = names.iter().filter_map(|name| segment_number(name)).max() else {
            return Err(RecoveryError::Empty);
        };
        let identity = read_header(disk, newest, SHARED_VERSION)?.header.identity;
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
        let mut loaded = Loaded::read(&mut disk, &chain, Keeping::Synced)?;
        let mut reserve = Reserve::find(&mut disk, &names)?;

        // Everything above only reads. Names that may be in a cache only are made durable before anything depends on them.
        disk.sync_directory()?;
        // Stale segments were left behind by a crash, and no other one refers to them.
        remove_segments(&mut disk, &chain.stale)?;

        let extra_bytes = options.segment_bytes.min(FRESH_BYTES);
        let mut size = SegmentSize::Whole;
        let begun = match unless_full(loaded.begin_in_new_file(&mut disk, extra_bytes))? {
            Some(begun) => begun,
            None => {
                size = SegmentSize::Small;
                loaded.begin_on_full_disk(&mut disk, &chain, &mut reserve)?
            }
        };

        // The fresh segment is durable under its name before a footer overwrites the records that it has copied.
        name_segment(&mut disk, loaded.fresh_header.number)?;
        let mut sealed = chain.headers;
        if loaded.replaces_newest() {
            sealed.pop();
        } else {
            loaded.seal_newest(&mut disk)?;
        }

        let start_bytes = loaded.fresh_records.start_bytes();
        let fresh = Fresh {
            file: begun.file,
            beginning: begun.beginning,
            footer: loaded.fresh_records.footer,
            size,
        };
        let mut files = Files::new(disk, options.segment_bytes, sealed, reserve, fresh);
        files.size_reserve(start_bytes);

        let head = loaded.stores.head;
        let stores = by_group(loaded.stores.by_slot);
        let restored = stores
            .values()
            .map(|store| store.restored(head.boot))
            .collect();
        Ok((
            Self::new(files, options, head, stores, loaded.usage),
            restored,
        ))
    }

    /// Returns a log with these files and stores, and without any task.
    fn new(
        mut files: Files<D>,
        options: SharedWalOptions,
        head: Head,
        stores: GroupMap<Store>,
        usage: Usage,
    ) -> Self {
        files.retained = stores.values().map(|store| store.places.bytes).sum();
        // The credit of the last boot is forgotten. A start grants one copy of everything, so that cleaning can go on at once.
        let mut cleaner = Cleaner::default();
        cleaner.credit = files.retained;
        Self {
            files,
            options,
            head,
            stores,
            usage,
            unmeasured: 0,
            tasks: VecDeque::new(),
            reads: VecDeque::new(),
            waiting: BTreeMap::new(),
            is_freed: false,
            has_written: false,
            unsynced: Vec::new(),
            notices: Vec::new(),
            cleaner,
            errors: Errors::default(),
        }
    }
}

/// Returns the same stores, by their groups.
fn by_group(by_slot: IdMap<Slot, Box<Store>>) -> GroupMap<Store> {
    // Sort them first: in the order of the groups, each insertion takes constant time.
    let sorted: IdMap<GroupId, Box<Store>> = by_slot
        .into_values()
        .map(|store| (store.identity.group, store))
        .collect();
    let mut stores = GroupMap::default();
    for (group, store) in sorted {
        stores.insert(group, store);
    }
    stores
}

impl<F> Loaded<F> {
    /// Writes the fresh segment into a new spare, with `extra_bytes` for further records.
    fn begin_in_new_file<D: Disk<File = F>>(
        &self,
        disk: &mut D,
        extra_bytes: u64,
    ) -> Result<Begun<F>, DiskError> {
        let filled = self.fresh_bytes(disk) + extra_bytes;
        let file = disk.create(SPARE_NAME)?;
        fill(disk, &file, filled)?;
        self.begin_in(disk, Spare { file, filled })
    }

    /// Writes the fresh segment into a file of the reserve, or else into a new file that is just large enough.
    ///
    /// If possible, it first changes the plan in `self`, so that the fresh segment replaces the newest one. That frees the newest
    /// one's file, and so repeated starts do not use up the reserve.
    fn begin_on_full_disk<D: Disk<File = F>>(
        &mut self,
        disk: &mut D,
        chain: &Chain,
        reserve: &mut Reserve,
    ) -> Result<Begun<F>, RecoveryError> {
        // Plan again, with a copy of all entries of the newest segment. That pays if they leave a third of the file free.
        let replacing = Self::read(disk, chain, Keeping::Nothing)?;
        if is_worth_replacing(replacing.fresh_records.bytes(), reserve.longest()) {
            *self = replacing;
        }
        match unless_full(self.begin_in_reserve(disk, reserve))? {
            Some(begun) => Ok(begun),
            None => Ok(self.begin_in_new_file(disk, 0)?),
        }
    }

    /// Writes the fresh segment into a file of the reserve.
    fn begin_in_reserve<D: Disk<File = F>>(
        &self,
        disk: &mut D,
        reserve: &mut Reserve,
    ) -> Result<Begun<F>, DiskError> {
        // A start may take the last file, because nothing can free space without it.
        let files_kept = 0;
        let needed = self.fresh_bytes(disk);
        let chosen = reserve.choose(disk, needed, files_kept)?;
        let spare = reserve.take(disk, chosen)?;
        self.begin_in(disk, spare)
    }

    /// Writes the fresh segment into a spare, and syncs it.
    fn begin_in<D: Disk<File = F>>(
        &self,
        disk: &mut D,
        spare: Spare<F>,
    ) -> Result<Begun<F>, DiskError> {
        let records = &self.fresh_records.records;
        let beginning = write_beginning(disk, &spare, self.fresh_header, records)?;
        Ok(Begun {
            file: spare.file,
            beginning,
        })
    }

    /// Returns the size of the header and the first records of the fresh segment, in whole blocks.
    fn fresh_bytes<D: Disk>(&self, disk: &D) -> u64 {
        Beginning::size(&self.fresh_records.records, block_of(disk))
    }

    /// Returns whether the fresh segment takes the number and the name of the newest one.
    const fn replaces_newest(&self) -> bool {
        self.fresh_header.number == self.newest.header.number
    }

    /// Writes the footer of the newest segment after its synced records, if it fits. A segment never grows, and without a footer,
    /// later starts read its records instead.
    fn seal_newest<D: Disk<File = F>>(&self, disk: &mut D) -> Result<(), DiskError> {
        let link = self.fresh_header.link;
        if link.end + record_size(self.newest_footer.len()) > self.newest.header.allocated {
            return Ok(());
        }
        seal_with(disk, &self.newest_file, self.newest.seed, link, |out| {
            out.extend_from_slice(&self.newest_footer);
        })
    }
}
