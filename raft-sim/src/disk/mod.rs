//! An in-memory disk that simulates the loss of unsynced data.
//!
//! Invariant: after a power failure, a file has its synced contents and any subset of the sectors written since.
//! It may have its latest length without these sectors.
//! File names are those of the last sync of the directory, or the latest ones. With blocks larger than a sector,
//! each block with an unsynced write is destroyed.

mod faults;
mod file;
mod injection;
mod operations;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use raft_core::collections::set_of;
use raft_core::wal::DiskError;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

pub use self::faults::DiskFaults;
pub(crate) use self::faults::Operation;
use self::file::{Blocks, File, index};
use self::injection::SharedInjector;
pub(crate) use self::injection::{Extent, Injection, Injector};

/// The end of the names of the files that hold the segments of a log.
pub(crate) const SEGMENT_SUFFIX: &str = ".wal";

/// The default unit that the device writes atomically.
const SECTOR_BYTES: u64 = 512;
/// The free space that a disk with a quota reports.
const FREE_BYTES_BESIDE_QUOTA: u64 = 1 << 40;
/// The message of a read that meets lost bytes.
const BAD_SECTOR: &str = "the simulated device has a bad sector";

/// A directory of files in memory. Clones share it, as processes share a disk.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    contents: Arc<Mutex<Contents>>,
}

/// Differences from an ordinary disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskTraits {
    /// Blocks have eight sectors, and an interrupted write destroys the whole block.
    pub(crate) large_blocks: bool,
    /// Writes succeed on a full disk, and only the sync reports the error.
    pub(crate) late: bool,
    /// The number of files that can be opened or read at a start before one attempt fails.
    pub(crate) refusing: Option<u64>,
    /// A failed sync makes the disk read-only.
    pub(crate) guarded: bool,
    /// Writes sync themselves where those of a server do.
    pub(crate) syncs_writes: bool,
    /// The capacity is a quota, so the disk reports free space even when it is full.
    pub(crate) has_quota: bool,
}

/// An open file of a [`MemoryDisk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryFile(u64);

#[derive(Clone, Debug, Default)]
struct Contents {
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    /// The names that may differ between these two.
    changed_names: Vec<String>,
    /// The files that may have no name any more.
    unlinked: Vec<u64>,
    files: BTreeMap<u64, File>,
    next_file: u64,
    capacity: Option<u64>,
    /// Whether the capacity is a quota, so that the disk reports `reported_free` in place of its free space.
    hides_capacity: bool,
    reported_free: Option<u64>,
    /// The other directories whose files count against the capacity.
    neighbors: Vec<Weak<Mutex<Self>>>,
    /// Whether a write of whole blocks syncs itself, if the file has that length and no unsynced data.
    syncs_writes: bool,
    /// The block size, if it is larger than a sector.
    block: Option<u64>,
    failing_sync: bool,
    has_failed_sync: bool,
    /// A failed sync makes the disk read-only.
    guarded: bool,
    read_only: bool,
    /// The number of attempts to open, create or read a file until one fails.
    refusing: Option<u64>,
    /// Only the sync reports that the disk is full.
    late: bool,
    operations: u64,
    /// The number of operations after which the machine turns off, so that all later ones fail.
    operations_max: Option<u64>,
    injector: Option<SharedInjector>,
    faults: Option<DiskFaults>,
    /// The last copy that the injector has asked for.
    copy: Option<MemoryDisk>,
    syncs: u64,
    failed_reads: u64,
    /// Syncs report success, but make nothing durable.
    lying: bool,
}

impl Contents {
    /// Counts an operation that changes the disk. Fails if the machine is off or the disk is read-only.
    fn operate(&mut self, operation: &'static str, on: On<'_>) -> Result<(), DiskError> {
        let is_off = |max| self.operations >= max;
        if self.operations_max.is_some_and(is_off) {
            return Err(on.failed(operation, "the machine is off"));
        }
        if self.read_only {
            return Err(on.failed(operation, "the simulated file system is read-only"));
        }
        self.operations += 1;
        self.inject(operation, on)
    }

    /// Counts an operation that can fail for lack of other resources, such as file descriptors.
    fn attempt(&mut self, operation: &'static str, on: On<'_>) -> Result<(), DiskError> {
        let before = self.refusing;
        self.refusing = before.and_then(|others| others.checked_sub(1));
        if before == Some(0) {
            return Err(on.failed(operation, "too many open files in the simulated system"));
        }
        Ok(())
    }

    /// Whether the disk has space for a file that grows by this many bytes.
    fn has_room(&self, growth: u64) -> bool {
        growth == 0 || self.free().is_none_or(|free| growth <= free)
    }

    fn free(&self) -> Option<u64> {
        let capacity = self.capacity?;
        let neighbors = self.neighbors.iter().filter_map(Weak::upgrade);
        let others: u64 = neighbors
            .map(|contents| MemoryDisk { contents }.used())
            .sum();
        Some(capacity.saturating_sub(self.used() + others))
    }

    fn syncs_itself(&self, file: MemoryFile, offset: u64, length: u64) -> bool {
        let open = &self.files[&file.0];
        let is_aligned = (offset | length).is_multiple_of(self.block_bytes());
        let is_inside = offset + length <= open.bytes.len() as u64;
        self.syncs_writes && open.is_synced() && is_aligned && is_inside
    }

    /// Forgets unsynced writes to a file that will not be synced again.
    fn drop_unsynced(&mut self, id: u64) {
        if let Some(file) = self.files.get_mut(&id) {
            file.unsynced.clear();
        }
    }

    /// Gives a name to a file, in place of any file that had it.
    fn give_name(&mut self, name: &str, id: u64) {
        self.changed_names.push(name.to_string());
        if let Some(replaced) = self.names.insert(name.to_string(), id) {
            self.unlink(replaced);
        }
    }

    /// Removes a name. Returns the file that had it.
    fn take_name(&mut self, name: &str) -> Result<u64, DiskError> {
        self.changed_names.push(name.to_string());
        self.names.remove(name).ok_or_else(|| not_found(name))
    }

    /// Records that a file has lost its name. It stays readable until the directory is synced.
    fn unlink(&mut self, id: u64) {
        self.drop_unsynced(id);
        self.unlinked.push(id);
    }

    /// Makes the names durable, in a time that does not depend on the number of files.
    fn sync_names(&mut self) {
        for name in self.changed_names.drain(..) {
            match self.names.get(&name) {
                Some(id) => self.durable_names.insert(name, *id),
                None => self.durable_names.remove(&name),
            };
        }
        for id in self.unlinked.drain(..) {
            self.files.remove(&id);
        }
    }

    fn block_bytes(&self) -> u64 {
        self.block.unwrap_or(SECTOR_BYTES)
    }

    fn used(&self) -> u64 {
        let lengths = self.names.values().map(|id| self.files[id].bytes.len());
        lengths.sum::<usize>() as u64
    }
}

/// The target of an operation, for its error message.
#[derive(Clone, Copy)]
enum On<'a> {
    Name(&'a str),
    Rename {
        from: &'a str,
        to: &'a str,
    },
    File(u64),
    /// A part of a file.
    Extent(u64, Extent),
    Directory,
}

impl On<'_> {
    fn failed(self, operation: &'static str, message: &str) -> DiskError {
        DiskError::Failed {
            operation,
            name: self.to_string(),
            message: message.to_string(),
        }
    }
}

fn not_found(name: &str) -> DiskError {
    let name = name.to_string();
    DiskError::NotFound { name }
}

impl fmt::Display for On<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) | Self::Rename { from: name, .. } => f.write_str(name),
            Self::Directory => f.write_str("the directory"),
            Self::File(number) | Self::Extent(number, _) => write!(f, "file {number}"),
        }
    }
}

impl MemoryDisk {
    /// Returns an empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub(crate) fn with(traits: DiskTraits) -> Self {
        let disk = Self::new();
        if traits.large_blocks {
            disk.set_block_bytes(8 * SECTOR_BYTES);
        }
        disk.set_late(traits.late);
        disk.contents().guarded = traits.guarded;
        disk.set_syncing_writes(traits.syncs_writes);
        if traits.has_quota {
            disk.set_reported_free(Some(FREE_BYTES_BESIDE_QUOTA));
        }
        disk
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an independent copy of the disk.
    #[must_use]
    pub fn image(&self) -> Self {
        let mut contents = self.contents().detached();
        if !contents.neighbors.is_empty() {
            contents.capacity = contents.free().map(|free| contents.used() + free);
            contents.neighbors.clear();
        }
        let contents = Arc::new(Mutex::new(contents));
        Self { contents }
    }

    /// Simulates a power failure and restart. Each unsynced sector survives or is lost at random, determined by the
    /// pattern. So does the unsynced length of each file: an append can leave zeros in place of its data. The changes
    /// of file names survive or are lost together.
    ///
    /// Pattern 0 loses all unsynced data, and `u64::MAX` loses none.
    pub fn lose_power(&self, pattern: u64) {
        let choices = |stream| {
            let mut chance = ChaCha8Rng::seed_from_u64(pattern);
            chance.set_stream(stream);
            move || match pattern {
                0 => false,
                u64::MAX => true,
                _ => chance.next_u64().is_multiple_of(2),
            }
        };
        let mut keeps_length = choices(1);
        self.lose_power_with(&mut choices(0), &mut |_| keeps_length());
    }

    /// Simulates a power failure as [`MemoryDisk::lose_power`] does, but `survives` decides about the names, and then
    /// for each sector. A file ends with its last surviving sector, unless [`MemoryDisk::set_length`] has changed it.
    pub fn lose_power_where(&self, mut survives: impl FnMut() -> bool) {
        self.lose_power_with(&mut survives, &mut |was_resized| was_resized);
    }

    /// Does the same. `keeps_length` decides for each file with unsynced changes, and learns whether it was resized.
    /// Returns the names of the files whose contents have changed.
    pub(crate) fn lose_power_with(
        &self,
        survives: &mut dyn FnMut() -> bool,
        keeps_length: &mut dyn FnMut(bool) -> bool,
    ) -> Vec<String> {
        let mut contents = self.contents();
        contents.operations_max = None;
        contents.read_only = false;
        if survives() {
            contents.durable_names = contents.names.clone();
        } else {
            contents.names = contents.durable_names.clone();
        }
        let named = set_of(contents.names.values().copied());
        let files = contents.files.keys().copied();
        contents.unlinked = files.filter(|id| !named.contains(id)).collect();
        let blocks = Blocks {
            bytes: contents.block_bytes(),
            are_destroyed: contents.block.is_some(),
        };
        let mut damaged = Vec::new();
        for (id, file) in &mut contents.files {
            let keeps_length = !file.is_synced() && keeps_length(file.resized.is_some());
            if file.lose_power(blocks, keeps_length, survives) {
                damaged.push(*id);
            }
        }
        let names = contents.names.iter().filter(|(_, id)| damaged.contains(id));
        names.map(|(name, _)| name.clone()).collect()
    }

    /// Limits the total length of all files. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.contents().capacity = bytes;
    }

    /// Makes the disk report this free space whatever its capacity, as under a user quota. With `None`, it cannot tell.
    pub fn set_reported_free(&self, bytes: Option<u64>) {
        let mut contents = self.contents();
        contents.hides_capacity = true;
        contents.reported_free = bytes;
    }

    /// Puts directories on one file system that has this many bytes free, or any number.
    pub(crate) fn share_space(disks: &[Self], free: Option<u64>) {
        let used: u64 = disks.iter().map(Self::used).sum();
        for disk in disks {
            let others = disks
                .iter()
                .filter(|other| !Arc::ptr_eq(&other.contents, &disk.contents));
            let mut contents = disk.contents();
            contents.capacity = free.map(|free| used.saturating_add(free));
            contents.neighbors = others
                .map(|other| Arc::downgrade(&other.contents))
                .collect();
        }
    }

    /// Sets whether a write of whole blocks is durable when it returns, if it leaves the length of a file without unsynced data
    /// as it is. The log of a server writes so on ext4 and XFS. Such a write also reports the errors of a sync.
    pub fn set_syncing_writes(&self, syncs_writes: bool) {
        self.contents().syncs_writes = syncs_writes;
    }

    /// Makes one attempt to open, create or read a file fail, after this many successful ones. The disk itself is not
    /// damaged. `None` cancels the failure.
    pub fn set_refusing(&self, attempts: Option<u64>) {
        self.contents().refusing = attempts;
    }

    /// Makes reads fail, as with bad sectors, for all that has been written to the segments of a log so far. That includes
    /// their headers, so no start succeeds while they exist. Bytes that are written later can be read.
    pub fn make_unreadable(&self) {
        let contents = &mut *self.contents();
        for (name, id) in &contents.names {
            if name.ends_with(SEGMENT_SUFFIX)
                && let Some(file) = contents.files.get_mut(id)
                && let Some(last) = file.bytes.iter().rposition(|byte| *byte != 0)
            {
                file.unreadable.push(0..last + 1);
            }
        }
    }

    /// Returns how many reads have failed because of [`MemoryDisk::make_unreadable`].
    #[must_use]
    pub fn failed_reads(&self) -> u64 {
        self.contents().failed_reads
    }

    /// Sets whether writes succeed on a full disk and only the sync reports the error, as on network file systems or
    /// with quotas.
    pub fn set_late(&self, late: bool) {
        self.contents().late = late;
    }

    /// Sets the block size, a power of two greater than 512 bytes. If the power fails before a write to a block is
    /// synced, the whole block is lost.
    pub fn set_block_bytes(&self, bytes: u64) {
        self.contents().block = Some(bytes);
    }

    /// Returns the number of operations that have changed the disk.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.contents().operations
    }

    /// Turns the machine off as soon as this total number of operations has changed the disk, which simulates a crash
    /// in the middle of an operation.
    pub fn turn_off_after(&self, operations: u64) {
        self.contents().operations_max = Some(operations);
    }

    /// Shortens a file or extends it with zeros, as databases do. The new length needs a sync.
    ///
    /// # Errors
    ///
    /// If the disk is full, or accepts no writes.
    pub fn set_length(&self, file: &MemoryFile, length: u64) -> Result<(), DiskError> {
        let mut contents = self.contents();
        contents.operate("resizing", On::File(file.0))?;
        if !contents.has_room(length.saturating_sub(contents.files[&file.0].bytes.len() as u64)) {
            return Err(DiskError::Full {
                name: On::File(file.0).to_string(),
            });
        }
        if let Some(open) = contents.files.get_mut(&file.0) {
            open.set_length(length);
        }
        Ok(())
    }

    /// Makes the next sync fail. The data that it should have synced may be lost, as after a crash.
    pub fn fail_next_sync(&self) {
        self.contents().failing_sync = true;
    }

    /// Cancels [`MemoryDisk::fail_next_sync`].
    pub fn clear_failing_sync(&self) {
        self.contents().failing_sync = false;
    }

    /// Sets whether all operations that change the disk fail. Many file systems do this after an error, until they
    /// are remounted. A power failure ends it, too.
    pub fn set_read_only(&self, read_only: bool) {
        self.contents().read_only = read_only;
    }

    /// Whether the power has failed in the middle of its work, so that it refuses all of it.
    pub(crate) fn is_off(&self) -> bool {
        let contents = self.contents();
        contents
            .operations_max
            .is_some_and(|max| contents.operations >= max)
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.contents().read_only
    }

    /// Whether a sync has failed after [`Self::fail_next_sync`].
    pub(crate) fn has_failed_sync(&self) -> bool {
        self.contents().has_failed_sync
    }

    pub(crate) fn mend(&self) {
        self.clear_failing_sync();
        self.set_read_only(false);
    }

    /// Whether the disk accepts writes, and the next sync succeeds.
    pub(crate) fn is_whole(&self) -> bool {
        let contents = self.contents();
        !contents.failing_sync && !contents.read_only
    }

    /// Whether the disk works, and its space is not limited.
    pub(crate) fn is_sound(&self) -> bool {
        self.is_whole() && self.contents().capacity.is_none()
    }

    /// Returns whether the last file whose name has this ending is durable, with its name and contents.
    #[must_use]
    pub fn is_durable(&self, ending: &str) -> bool {
        let contents = self.contents();
        let mut names = contents.names.iter();
        let newest = names.rfind(|(name, _)| name.ends_with(ending));
        newest.is_some_and(|(name, id)| {
            contents.durable_names.get(name) == Some(id) && contents.files[id].is_synced()
        })
    }

    /// Sets whether syncs report success without making anything durable.
    pub fn set_lying(&self, lying: bool) {
        self.contents().lying = lying;
    }

    /// Replaces the contents with those of an image, as when a backup or a virtual machine's snapshot is restored.
    pub fn become_image(&self, image: &Self) {
        let image = image.contents().clone();
        let mut contents = self.contents();
        contents.names = image.names;
        contents.durable_names = image.durable_names;
        contents.changed_names = image.changed_names;
        contents.unlinked = image.unlinked;
        contents.files = image.files;
        contents.next_file = image.next_file.max(contents.next_file);
    }

    /// Returns the total size of all files in bytes.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.contents().used()
    }

    /// Returns how often a file was synced.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.contents().syncs
    }

    /// Returns the present contents of a file.
    #[must_use]
    pub fn file(&self, name: &str) -> Option<Vec<u8>> {
        let contents = self.contents();
        let id = contents.names.get(name)?;
        Some(contents.files[id].bytes.clone())
    }

    /// Flips a bit of a file durably, to simulate corruption.
    pub fn flip(&self, name: &str, bit: u64) {
        if let Some(mut bytes) = self.file(name)
            && let Some(byte) = bytes.get_mut(index(bit / 8))
        {
            *byte ^= 1 << (bit % 8);
            self.set_file(name, bytes);
        }
    }

    /// Replaces the contents of a file durably, to simulate corruption or a change by an operator.
    pub fn set_file(&self, name: &str, bytes: Vec<u8>) {
        let mut contents = self.contents();
        let known = contents.names.get(name).copied();
        let id = known.unwrap_or(contents.next_file);
        contents.next_file = contents.next_file.max(id + 1);
        contents.names.insert(name.to_string(), id);
        contents.durable_names.insert(name.to_string(), id);
        contents.files.insert(id, File::durable(bytes));
    }

    /// Returns the names of all files, in order.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.contents().names.keys().cloned().collect()
    }
}
