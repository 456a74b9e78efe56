//! [`Disk`] on files. All access to the file system during operation goes through this module.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_core::wal::{Disk, DiskError};
use raft_core::{Span, Time};
use rustix::io::Errno;
use tracing::info;

use crate::error::StartError;
use crate::os::disk_limit::DiskLimit;
use crate::os::{clock, private_files};
use crate::status::SpaceStatus;
#[cfg(target_os = "linux")]
use crate::storage::disk::direct::{DirectWriter, Mode, Written};
use crate::storage::disk::file_system::{Capacity, overwritten_block};
use crate::storage::disk::lock::{FolderLock, LOCK_NAME, Tenure};
use crate::storage::disk::new_file::folder_of;

/// Bytes that a snapshot thread writes between two syncs. Small enough to delay a concurrent sync of the log by only
/// a few milliseconds, and large enough to write at the speed of the device.
const STEP_BYTES: u64 = 1 << 20;

/// The interval at which a busy log looks whether its file was deleted. A write in between is lost like all before it, as if
/// the file had been deleted that much later.
const CHECK_INTERVAL: Span = Span::from_millis(100);

/// The errors of a read that mean lost data: a bad sector, or a wrong checksum or structure in the file system.
const LOST_DATA: &[Errno] = &[
    Errno::IO,
    Errno::BADMSG,
    #[cfg(target_os = "linux")]
    Errno::UCLEAN,
];

/// The errors of a process or a system without descriptors or memory.
const SHORTAGES: [Errno; 3] = [Errno::MFILE, Errno::NFILE, Errno::NOMEM];

/// Returns whether an error of a [`FileDisk`] is a [shortage](Disk::is_shortage).
pub(crate) fn is_shortage(error: &DiskError) -> bool {
    // A `DiskError` keeps only the text, which includes the number.
    let mut texts = SHORTAGES
        .iter()
        .map(|errno| io::Error::from(*errno).to_string());
    matches!(error, DiskError::Failed { message, .. } if texts.any(|text| message.starts_with(&text)))
}

/// A directory that is usually locked against other processes until this value and all its clones are dropped.
///
/// The log and the snapshots share a directory. Each of their threads uses its own clone.
///
/// Syncs and changes of names fail once the directory is moved or replaced.
#[derive(Clone, Debug)]
pub struct FileDisk {
    directory: PathBuf,
    /// A handle of the directory itself, for syncing it.
    handle: Arc<File>,
    /// The unit in which the device, the file system or the page cache writes.
    block_bytes: u64,
    /// Whether files are opened read-only.
    only_reads: bool,
    lock: Option<Arc<FolderLock>>,
    /// Whether it is a subfolder, which is created with its first file. `handle` is then that of the data folder.
    is_subfolder: bool,
    /// Number of written bytes after which a sync follows automatically, if any.
    step: Option<u64>,
    /// Bytes written since the last sync.
    unsynced: u64,
    /// From when a sync looks whether its file still exists.
    check_at: Time,
    check_interval: Span,
    /// The writer of whole blocks, if they bypass the page cache.
    #[cfg(target_os = "linux")]
    direct: Option<DirectWriter>,
}

/// An open file and its name, for error messages.
#[derive(Debug)]
pub struct NamedFile {
    file: File,
    /// The name with which it was opened.
    name: String,
    #[cfg(target_os = "linux")]
    mode: Mode,
}

impl NamedFile {
    fn new(file: File, name: &str) -> Self {
        Self {
            file,
            name: name.to_string(),
            #[cfg(target_os = "linux")]
            mode: Mode::default(),
        }
    }

    /// Returns the file for reads and writes through the page cache.
    fn buffered(&self) -> io::Result<&File> {
        #[cfg(target_os = "linux")]
        self.mode.set(&self.file, false)?;
        Ok(&self.file)
    }

    fn is_deleted(&self) -> io::Result<bool> {
        // After a request for its times, Linux updates them with the next write, which costs more than the write itself.
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::{AtFlags, StatxFlags, statx};
            if let Ok(found) = statx(&self.file, c"", AtFlags::EMPTY_PATH, StatxFlags::NLINK)
                && found.stx_mask & StatxFlags::NLINK.bits() != 0
            {
                return Ok(found.stx_nlink == 0);
            }
        }
        Ok(self.file.metadata()?.nlink() == 0)
    }

    /// Returns the present name, or the last one of a deleted file, as far as the system tells it. Segments are renamed
    /// while they are open.
    fn name(&self) -> String {
        let link = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        let path = fs::read_link(link).unwrap_or_default();
        let name = path.file_name().and_then(OsStr::to_str);
        let name = name.map(|name| name.strip_suffix(" (deleted)").unwrap_or(name));
        name.unwrap_or(&self.name).to_string()
    }
}

impl FileDisk {
    /// Lists a directory without locking it: a lock file must not be created in a directory that may not be a data
    /// folder.
    pub(crate) fn look_into(directory: &Path) -> Result<Vec<String>, StartError> {
        list(directory).map_err(|error| StartError::data(directory, error))
    }

    /// Opens a directory and locks it.
    ///
    /// # Errors
    ///
    /// If the directory does not exist or cannot be used, or if another process has locked it.
    pub fn open(directory: &Path) -> Result<Self, StartError> {
        Self::lock(directory, false)
    }

    /// Opens and locks a directory for reading. This also works on a read-only file system, for example after a
    /// device error, and without write permission. It creates no file.
    pub(crate) fn open_to_read(directory: &Path) -> Result<Self, StartError> {
        Self::lock(directory, true)
    }

    /// Opens a directory that is no data folder for reading, without a lock.
    pub(crate) fn unlocked(directory: &Path) -> Result<Self, StartError> {
        let data = |error| StartError::data(directory, error);
        let handle = File::open(directory).map_err(data)?;
        Ok(Self {
            directory: directory.to_path_buf(),
            block_bytes: block_bytes(&handle).map_err(data)?,
            handle: Arc::new(handle),
            only_reads: true,
            lock: None,
            is_subfolder: false,
            step: None,
            unsynced: 0,
            check_at: Time(0),
            check_interval: Span(0),
            #[cfg(target_os = "linux")]
            direct: None,
        })
    }

    fn lock(directory: &Path, only_reads: bool) -> Result<Self, StartError> {
        let data = |error| StartError::data(directory, error);
        let mut disk = Self::unlocked(directory)?;
        if !disk.handle.metadata().map_err(data)?.is_dir() {
            return Err(data(ErrorKind::NotADirectory.into()));
        }
        let lock = FolderLock::take(directory, &disk.handle, only_reads)?;
        disk.only_reads = only_reads;
        disk.lock = Some(Arc::new(lock));
        Ok(disk)
    }

    /// Returns what tells whether the directory still belongs to this process, if it is locked.
    pub(crate) fn tenure(&self) -> Option<Arc<Tenure>> {
        self.lock.as_ref().map(|lock| Arc::clone(&lock.0))
    }

    /// Fails if the files at the path of the directory may be those of another process.
    fn verify_tenure(&self) -> Result<(), DiskError> {
        match &self.lock {
            Some(lock) if !self.only_reads => lock.0.verify(),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the path for a new name, which the lock then knows as one of this process.
    fn claim_name(&self, name: &str) -> Result<PathBuf, DiskError> {
        self.verify_tenure()?;
        if let Some(lock) = &self.lock
            && !self.is_subfolder
        {
            lock.0.note_name(name);
        }
        Ok(self.directory.join(name))
    }

    /// Syncs the segments and the snapshots in the directory, and their names. Removes symbolic links at the names of
    /// temporary files, which would be reused and overwritten.
    pub(crate) fn sync_files(&self) -> io::Result<()> {
        for name in list(&self.directory)? {
            let file = self.directory.join(&name);
            if name.ends_with(".wal") || name.ends_with(".snap") {
                File::open(file)?.sync_all()?;
            } else if (name.starts_with("spare") || name.ends_with(".part")) && file.is_symlink() {
                fs::remove_file(file)?;
            }
        }
        self.handle.sync_all()
    }

    /// Returns a clone for writing large files, which syncs after each [`STEP_BYTES`]. Otherwise a sync of the log
    /// would have to wait for the whole file, because file systems also write out earlier data.
    pub(crate) fn in_steps(&self) -> Self {
        Self {
            step: Some(STEP_BYTES),
            ..self.clone()
        }
    }

    /// Returns a clone for the log of a server, which is rarely read. On Linux, its whole blocks bypass the page cache.
    pub(crate) fn direct(&self) -> Self {
        Self {
            #[cfg(target_os = "linux")]
            direct: Some(DirectWriter::new(self.block_bytes)),
            check_interval: CHECK_INTERVAL,
            ..self.clone()
        }
    }

    /// Logs how a log is synced.
    pub(crate) fn log_sync_method() {
        let method = match cfg!(target_vendor = "apple") {
            true => "F_FULLFSYNC",
            false => "fdatasync",
        };
        info!("the log is synced with {method}");
    }

    /// Returns the directory.
    pub(crate) fn path(&self) -> &Path {
        &self.directory
    }

    /// Returns a folder within this one, which need not exist. It keeps the lock.
    pub(crate) fn subfolder(&self, name: &str) -> Self {
        Self {
            directory: self.directory.join(name),
            is_subfolder: true,
            ..self.clone()
        }
    }

    /// Removes this subfolder with its files, if it exists.
    pub(crate) fn remove_folder(&self) -> io::Result<()> {
        self.verify_tenure().map_err(io::Error::other)?;
        match fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Writes bytes, past the page cache if that is possible.
    #[cfg_attr(
        not(target_os = "linux"),
        expect(clippy::needless_pass_by_ref_mut, reason = "it has no direct I/O")
    )]
    fn write(&mut self, file: &NamedFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if let Some(direct) = &mut self.direct {
            match direct.write((&file.file, &file.mode), offset, bytes)? {
                Written::Complete => return Ok(()),
                Written::Incomplete => {}
            }
        }
        file.buffered()?.write_all_at(bytes, offset)
    }

    /// Converts an error of the system, and names the limit that has caused it.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "a log treats all other kinds of errors alike"
    )]
    fn failed(&self, operation: &'static str, name: &str, error: &io::Error) -> DiskError {
        let name = name.to_string();
        let limit = DiskLimit::behind(error, &self.directory);
        let is_full = matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded
        );
        if let Some(lock) = &self.lock
            && (is_full || matches!(limit, Some(DiskLimit::OpenFiles(_))))
        {
            DiskLimit::remember(lock.0.directory(), limit);
        }
        match error.kind() {
            _ if is_full => {
                // The variant has no other field for the cause.
                let cause = limit.map(|limit| format!(" [{limit}]"));
                DiskError::Full {
                    name: name + &cause.unwrap_or_default(),
                }
            }
            ErrorKind::NotFound => DiskError::NotFound { name },
            _ => DiskError::Failed {
                operation,
                name,
                message: limit
                    .map_or_else(|| error.to_string(), |limit| format!("{error}: {limit}")),
            },
        }
    }

    /// Syncs after each step, if steps are enabled.
    fn pace(&mut self, file: &NamedFile, written: usize) -> Result<(), DiskError> {
        self.unsynced = self.unsynced.saturating_add(written as u64);
        match self.step {
            Some(step) if self.unsynced >= step => self.sync(file),
            Some(_) | None => Ok(()),
        }
    }

    /// Creates a directory and its missing parents durably, with access for their owner only. Existing parents are not synced.
    ///
    /// # Errors
    ///
    /// The error of the file system.
    pub fn create_directory(directory: &Path) -> io::Result<()> {
        let made = directory.ancestors();
        let made = made.take_while(|above| !above.as_os_str().is_empty() && !above.is_dir());
        let made: Vec<&Path> = made.collect();
        private_files::create_folder(directory)?;
        for directory in made {
            File::open(folder_of(directory))?.sync_all()?;
        }
        Ok(())
    }
}

/// Measures the space on the file system of a data folder, and the space that the folder takes. The next file of its log
/// needs `segment_bytes`. Does not need the lock of the folder.
///
/// Returns `None` if the file system reports no size, or the folder cannot be read.
pub(crate) fn space_of(directory: &Path, segment_bytes: u64) -> Option<SpaceStatus> {
    let capacity = Capacity::of(&rustix::fs::statvfs(directory).ok()?)?;
    let mut space = SpaceStatus {
        free_bytes: capacity.free_bytes,
        total_bytes: capacity.total_bytes,
        log_bytes: 0,
        snapshot_bytes: 0,
        almost_full: false,
        missing_bytes: 0,
    };
    let mut largest_snapshot = 0;
    for entry in fs::read_dir(directory).ok()? {
        let entry = entry.ok()?;
        // A file can be removed at any time.
        let Ok(metadata) = entry.metadata() else {
            continue;
        };
        let is_snapshot = entry.file_name().to_string_lossy().starts_with("snapshot-");
        let bytes = metadata.blocks() * 512;
        if is_snapshot {
            space.snapshot_bytes += bytes;
            largest_snapshot = bytes.max(largest_snapshot);
        } else {
            space.log_bytes += bytes;
        }
    }
    // All snapshots but one are deleted soon.
    let available = space.free_bytes + space.snapshot_bytes - largest_snapshot;
    space.almost_full = available < segment_bytes + largest_snapshot;
    Some(space)
}

/// Returns the largest of the page size, the physical block size of the device, and the block size of the file system.
fn block_bytes(directory: &File) -> io::Result<u64> {
    let page = rustix::param::page_size() as u64;
    let device = directory.metadata()?.dev();
    let blocks = [physical_block(device), overwritten_block(directory)];
    Ok(blocks.into_iter().flatten().fold(page, u64::max))
}

/// Returns the physical block size that the system reports for a device or for the disk that contains the partition;
/// `None` for file systems without a device.
#[cfg(target_os = "linux")]
fn physical_block(device: u64) -> Option<u64> {
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let device = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    let queues = ["queue", "../queue"].map(|queue| device.join(queue).join("physical_block_size"));
    let text = queues
        .iter()
        .find_map(|file| fs::read_to_string(file).ok())?;
    text.trim().parse().ok()
}

/// Returns `None`: only Linux reports it in a file.
#[cfg(not(target_os = "linux"))]
const fn physical_block(_device: u64) -> Option<u64> {
    None
}

/// Lists the names in a directory, except that of the lock file.
fn list(directory: &Path) -> io::Result<Vec<String>> {
    let names = fs::read_dir(directory)?
        .map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    let others = names.filter(|name| !matches!(name, Ok(name) if name == LOCK_NAME));
    others.collect()
}

impl Disk for FileDisk {
    type File = NamedFile;

    fn open(&mut self, name: &str) -> Result<NamedFile, DiskError> {
        self.verify_tenure()?;
        let mut options = OpenOptions::new();
        options.read(true).write(!self.only_reads);
        let file = options.open(self.directory.join(name));
        let file = file.map_err(|error| self.failed("opening", name, &error))?;
        Ok(NamedFile::new(file, name))
    }

    fn create(&mut self, name: &str) -> Result<NamedFile, DiskError> {
        let path = self.claim_name(name)?;
        if self.is_subfolder {
            let made = Self::create_directory(&self.directory);
            made.map_err(|error| self.failed("creating the folder of", name, &error))?;
        }
        let file = private_files::create(&path);
        let file = file.map_err(|error| self.failed("creating", name, &error))?;
        Ok(NamedFile::new(file, name))
    }

    fn length(&mut self, file: &NamedFile) -> Result<u64, DiskError> {
        let length = file.file.metadata().map(|metadata| metadata.len());
        length.map_err(|error| self.failed("reading the length of", &file.name(), &error))
    }

    fn read_at(
        &mut self,
        file: &NamedFile,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<usize, DiskError> {
        let mut filled = 0;
        while filled < buffer.len() {
            let at = offset + filled as u64;
            match file
                .buffered()
                .and_then(|file| file.read_at(&mut buffer[filled..], at))
            {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(self.failed("reading", &file.name(), &error)),
            }
        }
        Ok(filled)
    }

    fn is_unreadable(&self, error: &DiskError) -> bool {
        // A `DiskError` keeps only the text, which includes the number.
        let mut texts = LOST_DATA
            .iter()
            .map(|errno| io::Error::from(*errno).to_string());
        matches!(error, DiskError::Failed { operation: "reading", message, .. } if texts.any(|text| text == *message))
    }

    fn is_shortage(&self, error: &DiskError) -> bool {
        is_shortage(error)
    }

    fn write_at(&mut self, file: &NamedFile, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        // A new file may have been deleted before it gets its header, and can then still be replaced.
        if offset == 0 {
            self.check_at = Time(0);
        }
        let written = self.write(file, offset, bytes);
        written.map_err(|error| self.failed("writing", &file.name(), &error))?;
        self.pace(file, bytes.len())
    }

    /// A part of a block would go through the page cache, and the next direct write would have to wait for it.
    #[cfg(target_os = "linux")]
    fn write_marker(
        &mut self,
        file: &NamedFile,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), DiskError> {
        let mut block = bytes.to_vec();
        if self.direct.is_some()
            && offset.is_multiple_of(self.block_bytes)
            && offset + self.block_bytes <= self.length(file)?
        {
            block.resize(usize::try_from(self.block_bytes).unwrap_or(bytes.len()), 0);
        }
        self.write_at(file, offset, &block)
    }

    /// On file systems that copy on write, allocated blocks are no reserve for later writes.
    #[cfg(target_os = "linux")]
    fn allocate(&mut self, file: &NamedFile, offset: u64, bytes: u64) -> bool {
        use rustix::fs::{FallocateFlags, fallocate};
        overwritten_block(&self.handle).is_some()
            && fallocate(&file.file, FallocateFlags::empty(), offset, bytes).is_ok()
    }

    fn sync(&mut self, file: &NamedFile) -> Result<(), DiskError> {
        self.unsynced = 0;
        let failed = |error| self.failed("syncing", &file.name(), &error);
        // On macOS, this calls `F_FULLFSYNC`: there, `fsync` leaves the data in the cache of the device.
        file.file.sync_data().map_err(failed)?;
        self.verify_tenure()?;
        if clock::now() < self.check_at {
            return Ok(());
        }
        if file.is_deleted().map_err(failed)? {
            // The file was deleted, and its data ends with this process.
            return Err(DiskError::NotFound { name: file.name() });
        }
        self.check_at = clock::now() + self.check_interval;
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        fs::rename(self.directory.join(from), self.claim_name(to)?)
            .map_err(|error| self.failed("renaming", from, &error))
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.verify_tenure()?;
        fs::remove_file(self.directory.join(name))
            .map_err(|error| self.failed("removing", name, &error))
    }

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        match list(&self.directory) {
            Err(error) if self.is_subfolder && error.kind() == ErrorKind::NotFound => {
                Ok(Vec::new())
            }
            names => names.map_err(|error| self.failed("listing", "the directory", &error)),
        }
    }

    fn block_bytes(&self) -> u64 {
        self.block_bytes
    }

    fn free_bytes(&mut self) -> Option<u64> {
        let report = rustix::fs::fstatvfs(&*self.handle).ok()?;
        Capacity::of(&report).map(|capacity| capacity.free_bytes)
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        let synced = match self.is_subfolder {
            true => File::open(&self.directory).and_then(|handle| handle.sync_all()),
            false => self.handle.sync_all(),
        };
        synced.map_err(|error| DiskError::Failed {
            operation: "syncing",
            name: self.directory.display().to_string(),
            message: error.to_string(),
        })
    }
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;
