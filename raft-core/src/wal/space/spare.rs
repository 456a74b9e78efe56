//! The spare: the file of the next segment, which is prepared while the log is idle, and the steps of a switch to it.
//!
//! A *start* opens the log. *Sealing* ends a segment with a footer, which summarizes its records. Only the log of one store uses the
//! functions that leave space for the next snapshot, `begin_whole`, `begin_small` and kept segments. The shared log has its own
//! rules, in `shared/files/spare.rs`.
//!
//! Invariant: space for later segments is the first to be given up on a full disk: votes need it more, and so do
//! snapshots.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use crate::wal::disk::{Disk, DiskError, block_of, no_retry};
use crate::wal::segments::record::{Footer, Kind, Seed, append_record};
use crate::wal::segments::segment::{Link, parse_number, segment_name};
use crate::wal::segments::witness;
use crate::wal::snapshots::name::is_whole_snapshot;

/// A file for the next segment: one that is being zero-filled, or a recycled segment.
#[derive(Debug)]
pub(crate) struct Spare<F> {
    pub(crate) file: F,
    /// The length of the file so far.
    pub(crate) filled: u64,
}

/// The name of the spare, until it is renamed to a segment.
pub(crate) const SPARE_NAME: &str = "spare";
/// Bytes filled by one step. The next sync waits for the step.
const FILL_BYTES: usize = 1 << 20;
/// Extra space for votes in a segment made on a full disk.
pub(crate) const HEADROOM_BYTES: u64 = 256 << 10;

/// Returns the error for a record without space.
pub(crate) fn full() -> DiskError {
    let name = SPARE_NAME.to_string();
    DiskError::Full { name }
}

/// Returns [`DiskError::Full`] unless a file of this size leaves space for the next snapshot. `since_snapshot` is the size of the
/// records since the latest one. A disk that cannot tell its free space passes.
pub(crate) fn check_room<D: Disk>(
    disk: &mut D,
    size: u64,
    since_snapshot: u64,
) -> Result<(), DiskError> {
    let Some(free) = disk.free_bytes() else {
        return Ok(());
    };
    if free < room_needed(disk, size, since_snapshot)? {
        return Err(full());
    }
    Ok(())
}

/// Returns the space for a file of this size and the next snapshot, which may be as large as the latest one plus
/// everything written since.
pub(crate) fn room_needed<D: Disk>(
    disk: &mut D,
    size: u64,
    since_snapshot: u64,
) -> Result<u64, DiskError> {
    // The names of snapshots sort by their last entries.
    let names = disk.list()?.into_iter();
    let latest = names.filter(|name| is_whole_snapshot(name)).max();
    let snapshot_bytes = match latest {
        Some(name) => {
            let file = disk.open(&name)?;
            disk.length(&file)?
        }
        None => 0,
    };
    Ok(size + snapshot_bytes + since_snapshot)
}

/// Creates a spare of `needed` bytes, and of [`HEADROOM_BYTES`] more if they fit, for writes that free space or cannot wait for it.
pub(crate) fn begin_small<D: Disk>(disk: &mut D, needed: u64) -> Result<Spare<D::File>, DiskError> {
    let file = disk.create(SPARE_NAME)?;
    // Even a failed attempt would take the space from a snapshot that is being written.
    let free = disk.free_bytes().unwrap_or(u64::MAX);
    if free < needed {
        return Err(full());
    }

    // Try to add space for later votes and the next start. Some file systems refuse too much only at the sync.
    let headroom = if free - needed < HEADROOM_BYTES {
        0
    } else {
        HEADROOM_BYTES
    };
    match fill(disk, &file, needed + headroom) {
        Err(DiskError::Full { .. }) => fill(disk, &file, needed)?,
        filled => filled?,
    }
    let filled = disk.length(&file)?;
    Ok(Spare { file, filled })
}

/// Returns the file name under which a removed segment is kept, to become a later spare without being filled again.
pub(crate) fn kept_name(number: u64) -> String {
    format!("{SPARE_NAME}-{number:020}")
}

/// Returns whether a file is a kept segment.
pub(crate) fn is_kept(name: &str) -> bool {
    let Some(suffix) = name.strip_prefix(SPARE_NAME) else {
        return false;
    };
    suffix.strip_prefix('-').and_then(parse_number).is_some()
}

/// Writes the footer of a segment after its last record, at `link`, and syncs the file. The footer saves time at a start.
///
/// Without a footer a start reads all records instead. That happens if there is no space for it, or if the log was
/// written for smaller blocks and the footer would share a block with synced records.
pub(crate) fn seal<D: Disk>(
    disk: &mut D,
    file: &D::File,
    seed: Seed,
    link: Link,
    footer: &Footer,
) -> Result<(), DiskError> {
    seal_with(disk, file, seed, link, |out| {
        crate::codec::encode_value(footer, out)
    })
}

/// As [`seal`], for a footer in any format.
pub(crate) fn seal_with<D: Disk>(
    disk: &mut D,
    file: &D::File,
    seed: Seed,
    link: Link,
    footer: impl FnOnce(&mut Vec<u8>),
) -> Result<(), DiskError> {
    // A torn write of the footer could destroy the synced records in its block.
    if !link.end.is_multiple_of(block_of(disk)) {
        return disk.sync(file);
    }
    let mut bytes = Vec::new();
    append_record(seed, link.chain, Kind::Footer, &mut bytes, footer);

    // Some file systems report a lack of space only at the sync, and then at each later one. No vote could pass that.
    let size = bytes.len() as u64;
    let lacks_space = disk
        .free_bytes()
        .is_some_and(|free| free < size.next_multiple_of(block_of(disk)));
    // A footer within the length of the file needs no new space.
    if lacks_space && link.end + size > disk.length(file)? {
        return disk.sync(file);
    }

    // The records have to be synced with or without a footer.
    match disk.write_at(file, link.end, &bytes) {
        Ok(()) | Err(DiskError::Full { .. }) => disk.sync(file),
        Err(error) => Err(error),
    }
}

/// Accepts a failed [`seal`] of a segment whose records were synced before, unless the disk reports that it has no space at all.
///
/// Only the footer is lost then. Under a quota, each further attempt would fail in the same way.
pub(crate) fn forgo_footer<D: Disk>(
    disk: &mut D,
    sealed: Result<(), DiskError>,
) -> Result<(), DiskError> {
    match sealed {
        Err(DiskError::Full { .. }) if disk.free_bytes().is_none_or(|free| free > 0) => Ok(()),
        sealed => sealed,
    }
}

/// Writes the next zeros of a file that will have `size` bytes; returns its new length.
pub(crate) fn fill_step<D: Disk>(
    disk: &mut D,
    file: &D::File,
    filled: u64,
    size: u64,
) -> Result<u64, DiskError> {
    let step = (size - filled).min(FILL_BYTES as u64);
    let zeroes = vec![0; usize::try_from(step).unwrap_or(FILL_BYTES)];
    disk.write_at(file, filled, &zeroes)?;
    Ok(filled + step)
}

/// As [`fill_step`], but without writing the zeros if the disk can.
pub(crate) fn allocate_step<D: Disk>(
    disk: &mut D,
    file: &D::File,
    filled: u64,
    size: u64,
) -> Result<u64, DiskError> {
    let step = (size - filled).min(FILL_BYTES as u64);
    if disk.allocate(file, filled, step) {
        return Ok(filled + step);
    }
    fill_step(disk, file, filled, size)
}

/// Durably renames the spare, which must be synced, to the segment with this number, and records that it is the newest one.
///
/// Every error is final, because the rename may or may not have taken effect.
pub(crate) fn name_segment<D: Disk>(disk: &mut D, number: u64) -> Result<(), DiskError> {
    disk.rename(SPARE_NAME, &segment_name(number))
        .map_err(no_retry)?;
    disk.sync_directory().map_err(no_retry)?;
    // The witness lets a start notice that the newest segment is missing.
    witness::raise(disk, number);
    Ok(())
}

/// Durably turns the file of a removed segment into the spare if it is large enough. Otherwise deletes it, and returns `None`.
pub(crate) fn recycle<D: Disk>(
    disk: &mut D,
    file: D::File,
    number: u64,
    segment_bytes: u64,
) -> Result<Option<Spare<D::File>>, DiskError> {
    let name = segment_name(number);
    let filled = disk.length(&file)?;
    if filled < segment_bytes {
        disk.remove(&name)?;
        disk.sync_directory()?;
        return Ok(None);
    }
    disk.rename(&name, SPARE_NAME)?;
    disk.sync_directory()?;
    Ok(Some(Spare { file, filled }))
}

/// Opens the spare if it is among `names`, or else creates it if it leaves space for the next snapshot. Then fills it with zeros
/// to full size. A start calls it for the segment that it begins.
pub(crate) fn begin_whole<D: Disk>(
    disk: &mut D,
    names: &[String],
    segment_bytes: u64,
) -> Result<Spare<D::File>, DiskError> {
    let file = if names.iter().any(|name| name == SPARE_NAME) {
        disk.open(SPARE_NAME)?
    } else {
        check_room(disk, segment_bytes, 0)?;
        disk.create(SPARE_NAME)?
    };
    fill(disk, &file, segment_bytes)?;
    let filled = disk.length(&file)?;
    Ok(Spare { file, filled })
}

/// Extends a file with zeros to a size.
pub(crate) fn fill<D: Disk>(disk: &mut D, file: &D::File, size: u64) -> Result<(), DiskError> {
    let mut filled = disk.length(file)?;
    while filled < size {
        filled = fill_step(disk, file, filled, size)?;
    }
    Ok(())
}
