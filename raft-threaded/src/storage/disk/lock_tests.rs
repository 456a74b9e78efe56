//! Tests of the lock that need its handles. `tests/server/locks.rs` has the others.

use super::*;

fn take(directory: &Path) -> Result<FolderLock, StartError> {
    FolderLock::take(directory, &File::open(directory).unwrap(), false)
}

/// Regression: a program that created a folder and started a server in it sometimes got the error
/// that the folder is in use. Another thread was starting a process, which briefly held a copy of
/// the lock's handle.
#[test]
fn a_lock_inherited_by_a_child_process_is_released() {
    let folder = tempfile::tempdir().unwrap();
    let inherited_directory = File::open(folder.path()).unwrap();
    let taken = FolderLock::take(folder.path(), &inherited_directory, false).unwrap();
    let tenure = Arc::clone(&taken.0);
    let inherit = |held: &Held| held.file.as_ref().unwrap().file.try_clone().unwrap();
    let _inherited_file = lock(&tenure.held).as_ref().map(inherit);
    drop(taken);
    take(folder.path()).unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn the_lock_file_guards_a_directory_that_cannot_be_locked() {
    use rustix::fs::{Mode, OFlags, open};

    let folder = tempfile::tempdir().unwrap();
    // The kernel refuses to lock such a handle.
    let handle = File::from(open(folder.path(), OFlags::PATH, Mode::empty()).unwrap());
    let taken = FolderLock::take(folder.path(), &handle, false).unwrap();
    assert!(matches!(take(folder.path()), Err(StartError::InUse { .. })));
    assert!(is_in_use(folder.path()));

    fs::remove_file(folder.path().join(LOCK_NAME)).unwrap();
    taken.0.verify().unwrap();
    let _second = take(folder.path()).unwrap();
    taken.0.verify().unwrap_err();
}
