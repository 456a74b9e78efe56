//! The size of a file system and that of its blocks, as far as its reports can be trusted.

use std::fs::File;

#[cfg(target_os = "linux")]
use rustix::fs::FsWord;
use rustix::fs::StatVfs;

/// Types of file systems, from `linux/magic.h`.
#[cfg(target_os = "linux")]
const EXT4: FsWord = 0xef53;
#[cfg(target_os = "linux")]
const XFS: FsWord = 0x5846_5342;
#[cfg(target_os = "linux")]
const OVERLAY: FsWord = 0x794c_7630;

/// The largest block of ext4 and XFS.
#[cfg(target_os = "linux")]
const BLOCK_BYTES_MAX: u64 = 64 << 10;

/// The size of a file system, and the part of it that this process can still use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    pub(super) total_bytes: u64,
    pub(super) free_bytes: u64,
}

impl Capacity {
    /// Returns `None` for a file system that reports no size, and therefore no free blocks however many it has: ramfs,
    /// tmpfs with `size=0`, and FUSE without `statfs`.
    pub(super) fn of(report: &StatVfs) -> Option<Self> {
        let total_bytes = report.f_blocks.saturating_mul(report.f_frsize);
        (total_bytes > 0).then_some(Self {
            total_bytes,
            free_bytes: report.f_bavail.saturating_mul(report.f_frsize),
        })
    }
}

/// Returns the block size of the file system of a directory, if it overwrites whole blocks in place.
#[cfg(target_os = "linux")]
pub(super) fn overwritten_block(directory: &File) -> Option<u64> {
    let report = rustix::fs::fstatfs(directory).ok()?;
    block_of(report.f_type, u64::try_from(report.f_bsize).ok()?)
}

/// Returns `None`: other systems report only the size of efficient transfers.
#[cfg(not(target_os = "linux"))]
pub(super) const fn overwritten_block(_directory: &File) -> Option<u64> {
    None
}

/// Returns `f_bsize` for the file systems in which it is the unit that a write replaces.
///
/// ext4 and XFS report their block there (`ext4_statfs`, `xfs_fs_statfs`), and overlayfs repeats the report of its upper
/// layer. Others report a preference, which would only waste space as padding: ZFS its largest record, which it never
/// overwrites, NFS the size of its requests, and FUSE any number. `st_blksize` is a preference even on XFS, where `largeio`
/// makes it the width of a stripe, and a huge page on tmpfs.
///
/// 9p reports the type of its server's file system. That is harmless here: the result only adds
/// padding, and allows an attempt to allocate. No sync may depend on the type.
#[cfg(target_os = "linux")]
fn block_of(kind: FsWord, f_bsize: u64) -> Option<u64> {
    let reports_block = [EXT4, XFS, OVERLAY].contains(&kind);
    // A larger size is that of another file system below an overlay.
    (reports_block && f_bsize <= BLOCK_BYTES_MAX).then_some(f_bsize)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Regression: on XFS with blocks of 16 KiB, each sync of a host rewrote the three batches before it, which a power
    /// failure could then destroy.
    #[test]
    fn only_blocks_that_are_overwritten_in_place_count() {
        const ZFS: FsWord = 0x2fc1_2fc1;
        const NFS: FsWord = 0x6969;
        const FUSE: FsWord = 0x6573_5546;
        for kind in [XFS, EXT4, OVERLAY] {
            assert_eq!(block_of(kind, 16 << 10), Some(16 << 10));
            assert_eq!(block_of(kind, 64 << 10), Some(64 << 10));
        }
        for kind in [ZFS, NFS, FUSE] {
            assert_eq!(block_of(kind, 16 << 10), None);
        }
        assert_eq!(block_of(OVERLAY, 128 << 10), None);
    }
}
