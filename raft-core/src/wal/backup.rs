//! Backups: copies of snapshot files, from which new clusters are made.

use alloc::string::ToString;
use alloc::sync::Arc;
use core::time::Duration;

use crate::collections::map_of;
use crate::membership::configuration::Configuration;
use crate::primitives::{EntryId, Identity, Member, Span, Term};
use crate::snapshot::SnapshotMeta;
use crate::state::image::{ImageError, Sink, Source};
use crate::state::replica_image::copy_without_sessions;
use crate::wal::disk::Disk;
use crate::wal::single::options::WalOptions;
use crate::wal::snapshots::error::SnapshotError;
use crate::wal::snapshots::file::SnapshotFile;
use crate::wal::snapshots::image::SnapshotReader;

use crate::wal::salvage::{SalvageError, Store};

/// The highest term of a backup that can be restored. New members refuse terms above twice as much.
const TERM_MAX: u64 = 1 << 61;

/// Verifies every byte of a backup: a copy of a snapshot file, under any name.
///
/// # Errors
///
/// The damage, or the error of the disk.
pub fn verify_backup<D: Disk>(disk: &mut D, name: &str) -> Result<SnapshotMeta, SnapshotError> {
    let mut file = SnapshotFile::open(disk, name.to_string())?;
    let id = file.head()?.meta.id;
    file.verify(id)
}

/// Creates the store of a new cluster from a backup, on a disk that holds no log. Returns the last entry in it.
///
/// The node of `identity` is the only voter, at `address`. The cluster has to be new. It has the state of the backup, and
/// the replicated clock goes on, but all client sessions have ended: in both clusters, later sessions may get the same
/// ids.
///
/// `since_1970` is the present time by the calendar. It makes the [tokens](crate::Leadership::token) greater than those of
/// the old cluster and of earlier restores: see [`Term::after_recovery`].
///
/// # Errors
///
/// The damage in the backup, or the error of a disk. The files of the new store are useless then.
pub fn restore_backup<D: Disk, E: Disk + Clone>(
    backup: (&mut D, &str),
    to: E,
    identity: Identity,
    address: &str,
    since_1970: Duration,
    options: WalOptions,
) -> Result<EntryId, SalvageError> {
    restore_backup_with(
        backup,
        to,
        identity,
        (address, 0),
        since_1970,
        options,
        |_, _, _| Ok(()),
    )
}

/// Does the same as [`restore_backup`], and changes the image of the state machine on the way: for example, to drop what has
/// expired since the backup.
///
/// `rewrite` gets the replicated clock of the backup, its image, and the sink for the new image. Whatever it leaves unread is
/// copied after its output.
///
/// The commands of clients wait until the new cluster has
/// [`awaited_voters`](Configuration::awaited_voters). With 0 or 1, they do not wait.
///
/// # Errors
///
/// As [`restore_backup`], or the error of `rewrite`.
pub fn restore_backup_with<D: Disk, E: Disk + Clone>(
    (from, name): (&mut D, &str),
    to: E,
    identity: Identity,
    (address, awaited_voters): (&str, u32),
    since_1970: Duration,
    options: WalOptions,
    mut rewrite: impl FnMut(Span, &mut dyn Source, &mut dyn Sink) -> Result<(), ImageError>,
) -> Result<EntryId, SalvageError> {
    let mut file = SnapshotFile::open(from, name.to_string())?;
    let SnapshotMeta { id, term, .. } = file.head()?.meta;
    if term.0 > TERM_MAX {
        let why = alloc::format!("its term is {term}, expected at most {TERM_MAX}");
        return Err(SnapshotError::from(ImageError::Malformed(why)).into());
    }
    // Also in the snapshot, which may be the next backup.
    let term = term.after_recovery(since_1970);
    let mut meta = first_meta(id, term, identity.member, address);
    if awaited_voters > 1 {
        Arc::make_mut(&mut meta.configuration).awaited_voters = awaited_voters;
    }
    let mut reader = SnapshotReader::new(file, id)?;
    let last = create_store(to, identity, &meta, options, &mut |sink| {
        copy_without_sessions(&mut reader, sink, &mut rewrite)
    })?;
    reader.finish()?;
    Ok(last)
}

/// Returns the metadata of the snapshot with which a cluster of one voter begins.
pub(crate) fn first_meta(id: EntryId, term: Term, member: Member, address: &str) -> SnapshotMeta {
    let configuration = Configuration {
        addresses: map_of([(member, address.to_string())]),
        ..Configuration::of_voters([member])
    };
    SnapshotMeta {
        id,
        term,
        configured: id,
        configuration: Arc::new(configuration),
    }
}

/// Creates a store whose log begins after a snapshot, on a disk that holds no log. `write` writes
/// the contents of that snapshot. Returns its last entry.
pub(crate) fn create_store<D: Disk + Clone>(
    disk: D,
    identity: Identity,
    meta: &SnapshotMeta,
    options: WalOptions,
    write: &mut dyn FnMut(&mut dyn Sink) -> Result<(), ImageError>,
) -> Result<EntryId, SalvageError> {
    let mut store = Store::begin(disk, identity, meta.term, meta, options)?;
    store.take(meta, write)?;
    Ok(store.finish()?)
}
