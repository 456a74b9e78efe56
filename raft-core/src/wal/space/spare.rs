//! The spare: the file of the next segment, which is prepared while the log is idle, and the steps of a switch to it.
//!
//! A *start* opens the log. *Sealing* ends a segment with a footer, which summarizes its records. Only the log of one store uses
//! `begin_whole`, `begin_small` and kept segments. The shared log has its own rules, in `shared/files/spare.rs`.
//!
//! Invariant: space for later segments is the first to be given up on a full disk: votes need it more, and so do
//! snapshots.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use crate::wal::disk::{Disk, DiskError, block_of, no_retry, unless_full};
use crate::wal::segments::record::{Footer, Kind, Seed, append_record};
use crate::wal::segments::segment::{Link, parse_number, segment_name};
use crate::wal::segments::witness;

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

/// Creates a spare of `needed` bytes, and of `headroom` more if they fit, for writes that free space or cannot wait for it.
pub(crate) fn begin_small<D: Disk>(
    disk: &mut D,
    needed: u64,
    headroom: u64,
) -> Result<Spare<D::File>, DiskError> {
    let file = disk.create(SPARE_NAME)?;
    // Even a failed attempt would take the space from a snapshot that is being written.
    let free = disk.free_bytes().unwrap_or(u64::MAX);
    if free < needed {
        return Err(full());
    }

    // Try to add space for later votes and the next start. Some file systems refuse too much only at the sync.
    let headroom = if free - needed < headroom {
        0
    } else {
        headroom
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

/// Writes and syncs the footer of a segment after its last record, at `link`. All records must be synced. The footer saves time at a start.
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
        return Ok(());
    }
    let mut bytes = Vec::new();
    append_record(seed, link.chain, Kind::Footer, &mut bytes, footer);

    // The footer may extend the file, and some file systems refuse that only at the sync. No vote may wait for it.
    let written = disk.write_at(file, link.end, &bytes);
    unless_full(written.and_then(|()| disk.sync(file))).map(drop)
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

/// Opens or creates the spare, and fills it with zeros to full size, unless those would leave less than `left_bytes` free. A start
/// calls it for the segment that it begins.
pub(crate) fn begin_whole<D: Disk>(
    disk: &mut D,
    segment_bytes: u64,
    left_bytes: u64,
) -> Result<Spare<D::File>, DiskError> {
    let file = match disk.open(SPARE_NAME) {
        Err(DiskError::NotFound { .. }) => disk.create(SPARE_NAME)?,
        opened => opened?,
    };
    let missing = segment_bytes.saturating_sub(disk.length(&file)?);
    if missing > 0
        && disk
            .free_bytes()
            .is_some_and(|free| free < missing + left_bytes)
    {
        return Err(full());
    }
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
