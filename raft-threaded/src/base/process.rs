//! Measurements of this process.

use std::fs;

/// Returns the memory of this process that is in RAM, if the system is Linux.
pub(crate) fn memory_bytes() -> Option<u64> {
    let pages = fs::read_to_string("/proc/self/statm").ok()?;
    let resident: u64 = pages.split(' ').nth(1)?.parse().ok()?;
    Some(resident * rustix::param::page_size() as u64)
}
