//! Copies and locks of data folders.

use std::fs::File;
use std::path::Path;

/// Copies a folder with everything in it.
pub fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let (from, to) = (
            entry.as_ref().unwrap().path(),
            to.join(entry.unwrap().file_name()),
        );
        if from.is_dir() {
            copy(&from, &to);
        } else {
            std::fs::copy(from, to).unwrap();
        }
    }
}

/// Locks only the file `lock`, as a process on another machine of a network file system does.
/// Returns the locked file, if it was free.
pub fn lock_as_other_machine(data: &Path) -> Option<File> {
    let file = File::create(data.join("lock")).unwrap();
    file.try_lock().ok()?;
    Some(file)
}
