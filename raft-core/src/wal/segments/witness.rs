//! The witness: an empty file that reveals a missing newest segment, to which no other segment refers.
//!
//! Invariant: the number in its name is at most that of the newest segment. It is raised only after that segment's name is
//! durable, and the numbers of segments only grow. So it may lag behind or be absent: after a crash, on a full disk, or
//! because a release ran that ignores it. That weakens the check, but never refuses an intact log.

use alloc::format;
use alloc::string::String;

use crate::wal::disk::{Disk, DiskError};

use super::error::{RecoveryError, damaged};
use super::segment::{parse_number, segment_name, segment_number};

const PREFIX: &str = "newest-";

fn witness_name(number: u64) -> String {
    format!("{PREFIX}{number:020}")
}

/// Returns whether a file is the one that names the newest segment of a log.
pub fn is_witness(name: &str) -> bool {
    name.starts_with(PREFIX)
}

fn witnessed_number(name: &str) -> Option<u64> {
    parse_number(name.strip_prefix(PREFIX)?)
}

/// Records that the segment with this number exists. Its name must be durable.
///
/// Errors are ignored, and nothing is synced, because the log must go on without the witness. A disk that has failed
/// also fails the next write.
pub(crate) fn raise<D: Disk>(disk: &mut D, number: u64) {
    let Ok(names) = disk.list() else {
        return;
    };
    let wanted = witness_name(number);
    let mut exists = names.contains(&wanted);
    // There are several if the folder was copied over an earlier copy.
    let is_lower = |name: &&String| witnessed_number(name).is_some_and(|found| found < number);
    for lower in names.iter().filter(is_lower) {
        // A rename needs no new inode, and leaves no moment without a witness.
        let _ = match exists {
            true => disk.remove(lower),
            false => disk.rename(lower, &wanted),
        };
        exists = true;
    }
    if !exists {
        let _ = disk.create(&wanted);
    }
}

/// Returns an error if the names in a directory show that it had a newer segment than it has now.
pub(crate) fn check(names: &[String]) -> Result<(), RecoveryError> {
    let witnessed = names.iter().filter_map(|name| witnessed_number(name)).max();
    let newest = names.iter().filter_map(|name| segment_number(name)).max();
    let Some(witnessed) = witnessed.filter(|witnessed| Some(*witnessed) > newest) else {
        return Ok(());
    };
    let expected = format!("the segment that {} names", witness_name(witnessed));
    let remaining = newest.map_or_else(
        || String::from("no segment"),
        |newest| format!("none after {}", segment_name(newest)),
    );
    let found = format!("{remaining}; if it was moved or not copied, put it back");
    Err(damaged(witnessed, 0, expected, found))
}

/// Durably removes the witness of an earlier log, which would refuse a new one in the same directory.
pub(crate) fn remove<D: Disk>(disk: &mut D, names: &[String]) -> Result<(), DiskError> {
    for name in names.iter().filter(|name| witnessed_number(name).is_some()) {
        disk.remove(name)?;
        disk.sync_directory()?;
    }
    Ok(())
}
