//! Creates files and folders that only their owner can use.
//!
//! Invariant: they are private from their creation, and no file is created or emptied through a link.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

/// The permissions of the group and of all other users.
const OTHERS: u32 = 0o077;

/// Returns options that open a file for reading and writing, and refuse a symbolic link.
#[must_use]
pub fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    options.custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed());
    options
}

/// Creates a file, or empties it. A link, or a file that others may have opened, is replaced instead.
///
/// # Errors
///
/// Those of the file system.
pub fn create(file: &Path) -> io::Result<File> {
    let is_shared = |found: Metadata| {
        let is_link = !found.is_file() || found.nlink() > 1;
        let is_open_to_others = found.mode() & OTHERS != 0;
        is_link || is_open_to_others
    };
    if file.symlink_metadata().is_ok_and(is_shared) {
        fs::remove_file(file)?;
    }
    options().create(true).truncate(true).open(file)
}

/// Creates a folder and its missing parents. Existing ones keep their permissions.
pub(crate) fn create_folder(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Returns a warning if other users have access to a data folder.
#[must_use]
pub fn warning(folder: &Path) -> Option<String> {
    let quoted = folder.display().to_string().replace('\'', r"'\''");
    (folder.metadata().ok()?.mode() & OTHERS != 0).then(|| {
        format!("other users can read the data folder; make it private: chmod 700 '{quoted}'")
    })
}
