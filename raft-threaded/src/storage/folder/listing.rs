//! The subfolders of a data folder, whose files are named in the order of time.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use raft_core::collections::sort;

/// Returns the files whose names end like this, in the order of their names.
pub(super) fn files_in(folder: &Path, name_end: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let files = files.filter(|file| file.file_name().to_string_lossy().ends_with(name_end));
    let mut files: Vec<PathBuf> = files.map(|file| file.path()).collect();
    sort(&mut files);
    files
}

/// Returns the path of a new file, whose name follows those of the others even if the calendar was set back.
pub(super) fn next_numbered(folder: &Path, name_end: &str) -> PathBuf {
    let number = |file: &PathBuf| {
        file.file_name()?
            .to_str()?
            .strip_suffix(name_end)?
            .parse()
            .ok()
    };
    let last: u64 = files_in(folder, name_end)
        .iter()
        .filter_map(number)
        .max()
        .unwrap_or(0);
    folder.join(format!("{:08}{name_end}", last + 1))
}

/// Creates a subfolder unless it exists. A data folder that was deleted stays so.
pub(super) fn create_subfolder(data: &Path, name: &str) -> io::Result<PathBuf> {
    let folder = data.join(name);
    let made = fs::DirBuilder::new().mode(0o700).create(&folder);
    if !folder.is_dir() {
        made?;
    }
    Ok(folder)
}
