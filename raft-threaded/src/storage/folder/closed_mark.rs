//! The empty file in a host's data folder that closes the host to new replicas.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::os::private_files;

const NAME: &str = "closed";

/// Returns whether a data folder has the mark.
pub(crate) fn is_marked(data: &Path) -> io::Result<bool> {
    data.join(NAME).try_exists()
}

/// Durably sets or removes the mark.
pub(crate) fn set_mark(data: &Path, is_closed: bool) -> io::Result<()> {
    let path = data.join(NAME);
    if is_closed {
        private_files::create(&path)?.sync_all()?;
    } else if let Err(error) = fs::remove_file(&path)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }
    File::open(data)?.sync_all()
}
