//! Backups of a running node, and new clusters made from them.
//!
//! A backup is a copy of a snapshot file.
//!
//! Invariant: a file has the name of a backup only once it is complete, verified and synced.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::Path;

use raft_core::replica::{Image, ImageError, ReplicaImage, Sink, Source};
use raft_core::wal::{self, Chunk, Disk, DiskError, SnapshotError, SnapshotStore, Wal, WalOptions};
use raft_core::{ClusterId, EntryId, Identity, Index, NodeId, Restored, Span};

use crate::address::parse_member_address;
use crate::error::storage::StorageError;
use crate::error::{ClientError, StartError};
use crate::os::clock::since_1970;
use crate::os::random::random;
use crate::storage::disk::file::FileDisk;
use crate::storage::disk::memory::MemoryDisk;
use crate::storage::disk::new_file::{NewFile, folder_of};
use crate::storage::disk::stream::StreamDisk;
use crate::storage::export::export_id;
use crate::storage::folder::recovery;
use crate::storage::folder::target::Target;
use crate::storage::identity::{identity_in, new_member};
use crate::text;

/// Writes a backup from the parts of a snapshot, which `read` returns by their offset.
///
/// # Errors
///
/// The error of `read`, [`StorageError::File`] if the file exists or cannot be written, or the damage that was found.
pub fn save_backup<E: From<StorageError>>(
    to: &Path,
    read: impl FnMut(u64) -> Result<Chunk, E>,
) -> Result<(), E> {
    save(to, Index(0), read).map(drop)
}

/// Writes a backup of a node that has no space for a snapshot, and returns the last entry in it. `read` returns the part of a
/// snapshot with an id at an offset, as for [`save_backup`]: for this id, the node encodes its present state instead.
///
/// # Errors
///
/// As [`save_backup`]. [`StorageError::Behind`] if the backup lacks the entry at `least`.
pub fn save_export<E: From<StorageError>>(
    to: &Path,
    least: Index,
    mut read: impl FnMut(EntryId, u64) -> Result<Chunk, E>,
) -> Result<EntryId, E> {
    let id = new_export_id()?;
    save(to, least, |offset| read(id, offset))
}

pub(super) fn new_export_id() -> Result<EntryId, StorageError> {
    let number = random().map_err(StartError::from)?;
    Ok(export_id(u64::try_from(number >> 64).unwrap_or(0)))
}

fn save<E: From<StorageError>>(
    to: &Path,
    least: Index,
    mut read: impl FnMut(u64) -> Result<Chunk, E>,
) -> Result<EntryId, E> {
    let failed = |error| StorageError::File {
        file: to.to_path_buf(),
        error,
    };
    let mut file = NewFile::create(to).map_err(failed)?;
    let mut written = 0;
    loop {
        let Chunk { total, bytes } = read(written)?;
        file.append(&bytes).map_err(failed)?;
        written += bytes.len() as u64;
        // A file that ends too early is reported as damage.
        if written >= total || bytes.is_empty() {
            break;
        }
    }
    let last = verify(file.path())?;
    if last.index < least {
        let expected = least;
        let found = last.index;
        return Err(StorageError::Behind { expected, found }.into());
    }
    file.publish().map_err(failed)?;
    Ok(last)
}

fn verify(backup: &Path) -> Result<EntryId, StorageError> {
    let (mut disk, name) = opened(backup)?;
    Ok(wal::verify_backup(&mut disk, &name)?.id)
}

/// Returns the folder of a backup, and its name there.
fn opened(backup: &Path) -> Result<(FileDisk, String), StorageError> {
    Ok((FileDisk::unlocked(folder_of(backup))?, name_of(backup)))
}

/// Opens a backup for one pass, so it may be a pipe. Also returns its name.
fn streamed(backup: &Path) -> Result<(StreamDisk<File>, String), SnapshotError> {
    let file = text::open(backup).map_err(|error| {
        let name = backup.display().to_string();
        if error.kind() == io::ErrorKind::NotFound {
            return DiskError::NotFound { name };
        }
        DiskError::Failed {
            operation: "opening",
            name,
            message: error.to_string(),
        }
    })?;
    let name = name_of(backup);
    Ok((StreamDisk::new(file, &name), name))
}

fn name_of(backup: &Path) -> String {
    let name = backup.file_name().map(OsStr::to_string_lossy);
    name.unwrap_or_default().into_owned()
}

/// Returns the options for the log that a restore creates, if only the snapshot is needed.
pub(super) fn small_log() -> WalOptions {
    WalOptions {
        segment_bytes: 64 << 10,
        ..WalOptions::default()
    }
}

/// Creates the data folder of a new cluster from a backup: with one node, which its peers will reach at `address`.
/// Returns the new cluster and the last entry of the backup. Start the node, then attach others.
/// The backup may be a pipe.
///
/// The replicated clock goes on, and all client sessions have ended. Fencing tokens
/// [go on growing](raft_core::Term::after_recovery), also if the backup was restored before.
///
/// # Errors
///
/// If the folder cannot be created or is not empty; it is then left as it was. Also if the backup is
/// missing or damaged, the address is invalid, or the disk is full. The folder then keeps a
/// [mark](crate::mark_unfinished), as after a crash, and the call can be repeated.
pub fn restore_backup(
    backup: &Path,
    node: (NodeId, &str),
    data: &Path,
) -> Result<(ClusterId, EntryId), StorageError> {
    restore_backup_with(backup, node, data, |_, _, _| Ok(()))
}

/// Does the same as [`restore_backup`], and changes the image of the state machine on the way, as [`wal::restore_backup_with`]
/// does.
///
/// # Errors
///
/// As [`restore_backup`], or the error of `rewrite`.
pub fn restore_backup_with(
    backup: &Path,
    (node, address): (NodeId, &str),
    data: &Path,
    rewrite: impl FnMut(Span, &mut dyn Source, &mut dyn Sink) -> Result<(), ImageError>,
) -> Result<(ClusterId, EntryId), StorageError> {
    let mut target = Target::claim(data)?;
    let address =
        parse_member_address(address).map_err(|error| ClientError::address(address, error))?;
    // The files of an interrupted attempt may be the only copy, so a wrong path has to fail first.
    let (mut disk, name) = streamed(backup)?;
    let cluster = ClusterId(random().map_err(StartError::from)?);
    let identity = identity_in(cluster, new_member(node)?);
    let new = target.begin_store()?;
    let from = (&mut disk, name.as_str());
    let last = wal::restore_backup_with(
        from,
        new.clone(),
        identity,
        (&address, 0),
        since_1970(),
        WalOptions::default(),
        rewrite,
    );
    let last = last.map_err(|error| not_restored(data, error))?;
    let filled = target.fill(new);
    filled.map_err(|error| StartError::data(data, error))?;
    Ok((identity.cluster, last))
}

/// Writes the snapshot of a new group to its folder on a host. Returns the store, in which this member is the only voter.
pub(crate) fn restore_snapshot(
    backup: &Path,
    identity: Identity,
    awaited_voters: u32,
    folder: FileDisk,
) -> Result<Restored, StorageError> {
    let (mut disk, name) = opened(backup)?;
    let options = small_log();
    let restored = wal::restore_backup_with(
        (&mut disk, &name),
        folder.clone(),
        identity,
        ("", awaited_voters),
        since_1970(),
        options,
        |_, _, _| Ok(()),
    );
    restored.map_err(|error| not_restored(folder.path(), error))?;
    Ok(into_group_store(folder)?)
}

/// Returns the contents of a new store with a [`small_log`], and removes all but its snapshot: the
/// shared log of a host takes the place of that log.
pub(super) fn into_group_store(mut folder: FileDisk) -> Result<Restored, StartError> {
    let path = folder.path().to_path_buf();
    let failed = |error: DiskError| recovery(&path, error.into());
    let recovered = Wal::recover(folder.clone(), small_log());
    let (_, restored) = recovered.map_err(|error| recovery(&path, error))?;
    for name in folder.list().map_err(failed)? {
        if !name.ends_with(".snap") {
            folder.remove(&name).map_err(failed)?;
        }
    }
    Ok(restored)
}

/// Verifies a backup, and decodes it by restoring it in memory, which takes the size of the file in addition to that of
/// the image. Returns the last entry in it, and the image of a state machine.
///
/// # Errors
///
/// If the backup is damaged, or has an image of another type.
pub fn load_backup<I: Image>(backup: &Path) -> Result<(EntryId, ReplicaImage<I>), StorageError> {
    let (mut disk, name) = streamed(backup)?;
    let new = MemoryDisk::new();
    let identity = identity_in(ClusterId(1), new_member(NodeId(1))?);
    let from = (&mut disk, name.as_str());
    let last = wal::restore_backup(
        from,
        new.clone(),
        identity,
        "",
        since_1970(),
        WalOptions::default(),
    );
    let last = last.map_err(|error| not_restored(backup, error))?;
    let mut snapshots = SnapshotStore::open(new).map_err(SnapshotError::from)?;
    Ok((last, snapshots.image(last)?))
}

/// Verifies a backup, which may be a pipe, without keeping it in memory. `read` gets the image of
/// the state machine, and has to read all of it. Returns the last entry in the backup.
///
/// # Errors
///
/// If the backup is damaged, or `read` fails or leaves bytes over.
pub fn read_backup(
    backup: &Path,
    mut read: impl FnMut(&mut dyn Source) -> Result<(), ImageError>,
) -> Result<EntryId, StorageError> {
    let (mut disk, name) = streamed(backup)?;
    let identity = identity_in(ClusterId(1), new_member(NodeId(1))?);
    // A restore that drops the image makes all checks of a real one.
    let drop_image = |_: Span, source: &mut dyn Source, _: &mut dyn Sink| {
        read(source)?;
        if source.read(&mut [0])? > 0 {
            let cause = "bytes are left over after the state machine";
            return Err(ImageError::Malformed(cause.to_string()));
        }
        Ok(())
    };
    let from = (&mut disk, name.as_str());
    wal::restore_backup_with(
        from,
        MemoryDisk::new(),
        identity,
        ("", 0),
        since_1970(),
        small_log(),
        drop_image,
    )
    .map_err(|error| not_restored(backup, error))
}

fn not_restored(data: &Path, error: wal::SalvageError) -> StorageError {
    match error {
        wal::SalvageError::Snapshot(error) => StorageError::Snapshot(error),
        wal::SalvageError::Log(error) => recovery(data, error).into(),
        wal::SalvageError::Strange { .. } => unreachable!("a backup is of one cluster"),
    }
}
