//! Creating a log of either kind.

use alloc::string::String;

use crate::wal::disk::{Disk, block_of};
use crate::wal::segments::error::RecoveryError;
use crate::wal::segments::record::NewRecord;
use crate::wal::segments::segment::{Beginning, Header, segment_name, segment_number};
use crate::wal::segments::witness;
use crate::wal::snapshots::name::{is_snapshot, is_whole_snapshot};
use crate::wal::space::reserve::is_reserve;
use crate::wal::space::spare::{SPARE_NAME, is_kept};

/// Temporary name of the first segment of a new store.
pub(crate) const FRESH_NAME: &str = "fresh";

/// The temporary folder of an import, inside the data folder.
pub const IMPORTING: &str = "unfinished-import";
/// The temporary folder of a salvage or a restore.
pub const SALVAGING: &str = "salvaging";

/// Writes the first segment of a log, unless the disk already holds one.
pub(crate) fn create_log<D: Disk>(
    disk: &mut D,
    header: Header,
    start: NewRecord,
) -> Result<(), RecoveryError> {
    let names = disk.list()?;
    let is_used = |name: &&String| segment_number(name).is_some() || is_whole_snapshot(name);
    if let Some(file) = names.iter().find(is_used) {
        return Err(RecoveryError::Exists { file: file.clone() });
    }
    // Remove the leftovers of an earlier store.
    witness::remove(disk, &names)?;
    let is_spare = |name: &str| name == SPARE_NAME || name == FRESH_NAME || is_kept(name);
    let is_left = |name: &&String| is_spare(name) || is_reserve(name) || is_snapshot(name);
    for name in names.iter().filter(is_left) {
        disk.remove(name)?;
    }
    let beginning = Beginning::new(header, 0, block_of(disk), &[start]);
    let file = disk.create(FRESH_NAME)?;
    disk.write_at(&file, 0, &beginning.bytes)?;
    disk.sync(&file)?;
    disk.rename(FRESH_NAME, &segment_name(1))?;
    disk.sync_directory()?;
    Ok(())
}
