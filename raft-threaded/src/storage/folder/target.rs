//! The data folder that an import, a restore or a salvage creates.
//!
//! The new store is written to a temporary folder inside the target folder, so the target may be
//! any folder, including the root of a file system. Its files are then listed, and moved one by one.
//! The removal of the list completes the store. Until then, the next attempt starts over.
//!
//! The temporary folder is also the mark of an unfinished attempt. It stays after any failure, and
//! no empty node is created beside it: such nodes could form an empty cluster in place of the data.
//!
//! Invariant: a file is deleted from the target folder only while the list names all files there.
//! A node adds a segment at each start, so the folder of a node that has run is never emptied.

use std::cmp::Reverse;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::{fs, io};

use raft_core::ClusterId;
use raft_core::collections::sort_by_key;
use raft_core::wal::is_witness;
use raft_core::wal::{Disk, RecoveryError};

use crate::error::{IMPORTING, SALVAGING, StartError};
use crate::os::private_files;
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::{NOBODYS, check_names, identity_of, is_log};

/// The list in a temporary folder: the names of the store's files, in the order of their moves.
const MOVES: &str = "moves";

/// Marks a data folder as one whose import or restore has begun. Until one has succeeded there, or
/// an operator has deleted the mark, no empty node is created in the folder.
///
/// [`import`](crate::import) and [`restore_backup`](crate::restore_backup) do this as their first
/// step. Call it before steps of your own that can fail, such as opening or downloading the data.
/// The folder of a member stays unchanged, and those calls refuse it.
///
/// # Errors
///
/// If the folder cannot be created, is in use, or has other files or an empty node.
pub fn mark_unfinished(data: &Path) -> Result<(), StartError> {
    if has_interrupted_import(data) {
        return Ok(());
    }
    match Target::claim(data) {
        Ok(_)
        | Err(StartError::Recovery {
            error: RecoveryError::Exists { .. },
            ..
        }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// The steps of an attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Any files are those of an earlier attempt.
    Marked,
    Writing,
    Filled,
}

/// The target folder. Dropping it before it is filled removes what was written, but not the mark.
pub(crate) struct Target<'a> {
    folder: &'a Path,
    /// The temporary folder.
    begun: PathBuf,
    step: Step,
    /// Keeps a node or a second attempt out of the target folder.
    _lock: FileDisk,
}

impl<'a> Target<'a> {
    /// Claims and marks a folder for a salvage or a restore.
    pub(crate) fn claim(folder: &'a Path) -> Result<Self, StartError> {
        let found = match identity_of(folder) {
            Err(error @ StartError::InUse { .. }) => return Err(error),
            found => found,
        };
        // A node that has started once on its new disk would go on to form an empty cluster.
        if found.is_ok_and(|found| found.cluster == ClusterId::NONE) {
            let failed = |error| StartError::data(folder, error);
            FileDisk::create_directory(&folder.join(SALVAGING)).map_err(failed)?;
            return Err(failed(io::Error::other(format!(
                "it belongs to a node without a cluster; empty it and try again, or delete the \
                 subfolder {SALVAGING} to give up"
            ))));
        }
        Self::claim_with(folder, SALVAGING)
    }

    /// Claims and marks a folder for an import.
    pub(crate) fn claim_for_import(folder: &'a Path) -> Result<Self, StartError> {
        Self::claim_with(folder, IMPORTING)
    }

    fn claim_with(folder: &'a Path, temporary: &str) -> Result<Self, StartError> {
        let failed = |error| StartError::data(folder, error);
        if folder.is_dir() {
            check_claimable(folder, temporary)?;
        }
        FileDisk::create_directory(folder).map_err(failed)?;
        let lock = FileDisk::open_to_read(folder)?;
        // Another process may have filled the folder before it was locked.
        check_claimable(folder, temporary)?;

        let begun = folder.join(temporary);
        FileDisk::create_directory(&begun).map_err(failed)?;
        Ok(Self {
            folder,
            begun,
            step: Step::Marked,
            _lock: lock,
        })
    }

    /// Deletes what an earlier attempt has left, and returns the disk for the new store.
    pub(crate) fn begin_store(&mut self) -> Result<FileDisk, StartError> {
        self.step = Step::Writing;
        let cleared = self.clear(&mut || ());
        cleared.map_err(|error| StartError::data(self.folder, error))?;
        FileDisk::open(&self.begun)
    }

    /// Moves the complete new store into the target folder.
    pub(crate) fn fill(self, new: FileDisk) -> io::Result<()> {
        self.fill_in_steps(new, &mut || ())
    }

    /// Fills the folder, and calls `after_step` in each state that a crash can leave.
    ///
    /// The newest segment is moved before the older ones: recovery rejects it without its
    /// predecessors, whereas older segments alone would pass for a complete, shorter log.
    fn fill_in_steps(mut self, mut new: FileDisk, after_step: &mut dyn FnMut()) -> io::Result<()> {
        let mut names = new.list().map_err(io::Error::other)?;
        sort_by_key(&mut names, |name| {
            (is_witness(name), is_log(name), Reverse(name.clone()))
        });
        let mut list = private_files::create(&self.begun.join(MOVES))?;
        after_step();
        list.write_all(names.join("\n").as_bytes())?;
        list.sync_all()?;
        sync(&self.begun)?;
        after_step();

        for name in names {
            fs::rename(self.begun.join(&name), self.folder.join(&name))?;
            sync(self.folder)?;
            after_step();
        }

        fs::remove_file(self.begun.join(MOVES))?;
        self.step = Step::Filled;
        sync(&self.begun)?;
        after_step();
        Ok(())
    }

    /// Deletes the files of an unfinished attempt, and calls `after_step` after each. The temporary
    /// folder stays.
    fn clear(&self, after_step: &mut dyn FnMut()) -> io::Result<()> {
        for name in moves(&self.begun)?.iter().rev() {
            match fs::remove_file(self.folder.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                removed => removed?,
            }
            sync(self.folder)?;
            after_step();
        }
        for entry in fs::read_dir(&self.begun)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else {
                fs::remove_file(entry.path())?;
            }
            after_step();
        }
        sync(&self.begun)
    }
}

impl Drop for Target<'_> {
    /// Ignores errors: the next attempt deletes the files, and a member ignores a mark.
    fn drop(&mut self) {
        if self.step != Step::Marked {
            let _ = self.clear(&mut || ());
        }
        if self.step == Step::Filled {
            // An import may follow a failed restore, or `mark_unfinished`.
            for mark in [IMPORTING, SALVAGING] {
                let _ = fs::remove_dir(self.folder.join(mark));
            }
        }
    }
}

/// Returns whether a folder holds nothing but an import that was interrupted, or still runs. Such
/// a folder is not that of an empty node: only another import may use it.
pub(super) fn has_interrupted_import(folder: &Path) -> bool {
    has_only_attempt(folder, IMPORTING)
}

/// Returns whether a folder holds nothing but a restore or salvage that was interrupted, or still
/// runs.
pub(super) fn has_interrupted_salvage(folder: &Path) -> bool {
    has_only_attempt(folder, SALVAGING)
}

fn has_only_attempt(folder: &Path, temporary: &str) -> bool {
    // Few folders have the mark, so look for it before listing anything.
    folder.join(temporary).is_dir()
        && other_names(folder, temporary)
            .is_ok_and(|names| names.iter().all(|name| NOBODYS.contains(&name.as_str())))
}

/// Checks that a folder holds at most the remains of an attempt with this temporary folder.
fn check_claimable(folder: &Path, temporary: &str) -> Result<(), StartError> {
    check_names(folder, other_names(folder, temporary)?)
}

/// Returns the names in a folder, except those of an attempt with this temporary folder.
fn other_names(folder: &Path, temporary: &str) -> Result<Vec<String>, StartError> {
    let moved = moves(&folder.join(temporary)).map_err(|error| StartError::data(folder, error))?;
    let mut names = FileDisk::look_into(folder)?;
    names.retain(|name| name != temporary && !moved.contains(name));
    Ok(names)
}

/// Reads the list in a temporary folder. It is empty if there is none.
fn moves(begun: &Path) -> io::Result<Vec<String>> {
    let list = match fs::read(begun.join(MOVES)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        list => list?,
    };
    // A crash may have left any bytes in a list that was not synced. No file was moved then.
    let is_name = |line: &&str| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
        line.starts_with(char::is_alphanumeric) && line.bytes().all(is_plain)
    };
    let list = String::from_utf8_lossy(&list);
    Ok(list.lines().filter(is_name).map(String::from).collect())
}

fn sync(folder: &Path) -> io::Result<()> {
    fs::File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use raft_core::wal::Wal;
    use raft_core::{Configuration, NodeId};

    use super::*;
    use crate::storage::folder::backup::{restore_backup, small_log};
    use crate::storage::folder::{init_if_empty, init_joiner, open};
    use crate::storage::identity::{identity_in, new_member};

    /// Copies of a folder, as crashes leave it.
    struct Crashes {
        root: tempfile::TempDir,
        folders: Vec<PathBuf>,
    }

    impl Crashes {
        fn new() -> Self {
            Self {
                root: tempfile::tempdir().unwrap(),
                folders: Vec::new(),
            }
        }

        fn add(&mut self, folder: &Path) {
            let to = self.root.path().join(self.folders.len().to_string());
            copy(folder, &to);
            self.folders.push(to);
        }
    }

    fn copy(from: &Path, to: &Path) {
        fs::create_dir(to).unwrap();
        for name in FileDisk::look_into(from).unwrap() {
            if from.join(&name).is_dir() {
                copy(&from.join(&name), &to.join(&name));
            } else {
                fs::copy(from.join(&name), to.join(&name)).unwrap();
            }
        }
    }

    /// Writes a store of several files to the temporary folder.
    fn write_store(target: &mut Target<'_>, node: u64) -> FileDisk {
        let identity = identity_in(ClusterId(1), new_member(NodeId(node)).unwrap());
        let mut disk = target.begin_store().unwrap();
        Wal::create(&mut disk, identity, &Configuration::default()).unwrap();
        Wal::recover(disk.clone(), small_log()).unwrap();
        fs::write(target.begun.join(format!("{node}.snap")), "").unwrap();
        disk
    }

    /// Returns the states that a crash can leave while a folder is filled. The last one is complete.
    fn crashes_of_fill(temporary: &str) -> Crashes {
        let mut crashes = Crashes::new();
        let folder = crashes.root.path().join("data");
        let mut target = Target::claim_with(&folder, temporary).unwrap();
        crashes.add(&folder);
        let new = write_store(&mut target, 1);
        let filled = target.fill_in_steps(new, &mut || crashes.add(&folder));
        filled.unwrap();
        crashes
    }

    #[test]
    fn an_attempt_can_be_repeated_after_a_crash_at_each_step() {
        for temporary in [IMPORTING, SALVAGING] {
            let mut crashes = crashes_of_fill(temporary);
            let complete = crashes.folders.pop().unwrap();
            assert!(Target::claim_with(&complete, temporary).is_err());
            assert_eq!(identity_of(&complete).unwrap().member.node, NodeId(1));
            fs::remove_dir_all(&complete).unwrap();

            // The next attempt crashes too, while it deletes the files of the first.
            let folder = crashes.root.path().join("again");
            let target = Target::claim_with(&folder, temporary).unwrap();
            fs::remove_dir_all(&folder).unwrap();
            copy(crashes.folders.last().unwrap(), &folder);
            target.clear(&mut || crashes.add(&folder)).unwrap();

            for folder in &crashes.folders {
                assert_eq!(has_interrupted_import(folder), temporary == IMPORTING);
                if temporary == IMPORTING {
                    open(folder).unwrap_err();
                }
                init_joiner(NodeId(3), folder).unwrap_err();
                // Only the moves of a salvage can have left a whole store.
                let found = init_if_empty(NodeId(1), folder).map(|identity| identity.cluster);
                assert_ne!(found.ok(), Some(ClusterId::NONE));
                let mut target = Target::claim_with(folder, temporary).unwrap();
                let new = write_store(&mut target, 2);
                target.fill(new).unwrap();
                assert_eq!(identity_of(folder).unwrap().member.node, NodeId(2));
                assert!(!folder.join("1.snap").exists() && !folder.join(temporary).exists());
            }
        }
    }

    /// Regression: a failed attempt removed the mark, and the nodes formed an empty cluster.
    #[test]
    fn an_attempt_that_fails_at_any_step_leaves_only_its_mark() {
        for temporary in [IMPORTING, SALVAGING] {
            let folder = tempfile::tempdir().unwrap();
            for has_written in [false, true] {
                let mut target = Target::claim_with(folder.path(), temporary).unwrap();
                if has_written {
                    write_store(&mut target, 1);
                }
                drop(target);
                let refused = init_if_empty(NodeId(1), folder.path()).unwrap_err();
                assert!(matches!(refused, StartError::NotEmpty { file, .. } if file == temporary));
            }
            // The mark is empty, and its removal gives the attempt up.
            fs::remove_dir(folder.path().join(temporary)).unwrap();
            init_if_empty(NodeId(1), folder.path()).unwrap();
        }
    }

    #[test]
    fn an_early_mark_lasts_until_an_attempt_succeeds_and_spares_the_folder_of_a_node() {
        for temporary in [IMPORTING, SALVAGING] {
            let root = tempfile::tempdir().unwrap();
            let folder = root.path().join("data");
            mark_unfinished(&folder).unwrap();
            init_if_empty(NodeId(1), &folder).unwrap_err();
            drop(Target::claim_with(&folder, temporary).unwrap());

            mark_unfinished(&folder).unwrap();
            let mut target = Target::claim_with(&folder, temporary).unwrap();
            let new = write_store(&mut target, 1);
            target.fill(new).unwrap();
            mark_unfinished(&folder).unwrap();
            assert!(!folder.join(IMPORTING).exists() && !folder.join(SALVAGING).exists());
        }
    }

    /// Regression: with only the snapshot moved, the error advised to replace the node.
    #[test]
    fn a_crash_before_the_log_is_moved_is_reported_as_an_unfinished_restore() {
        let mut crashes = crashes_of_fill(SALVAGING);
        crashes.folders.retain(|folder| {
            let names = FileDisk::look_into(folder).unwrap();
            folder.join("1.snap").exists() && !names.iter().any(|name| is_log(name))
        });
        let [folder] = crashes.folders.as_slice() else {
            panic!("expected one such state, found {:?}", crashes.folders);
        };
        for refused in [
            open(folder).unwrap_err(),
            init_joiner(NodeId(1), folder).unwrap_err(),
            init_if_empty(NodeId(1), folder).unwrap_err(),
        ] {
            let list = format!("{SALVAGING}/{MOVES}");
            assert!(matches!(&refused, StartError::NotEmpty { file, .. } if *file == list));
            assert!(
                refused
                    .to_string()
                    .ends_with("empty the folder to give it up")
            );
        }

        // The restore did not move this snapshot, so it belongs to a node that has lost its log.
        fs::write(folder.join("2.snap"), "").unwrap();
        assert!(matches!(open(folder), Err(StartError::LogMissing { .. })));
    }

    /// The files may be the only copy of a backup that came through a pipe.
    #[test]
    fn a_restore_without_its_backup_keeps_the_files_of_an_interrupted_one() {
        let crashes = crashes_of_fill(SALVAGING);
        let all_moved = &crashes.folders[crashes.folders.len() - 2];
        let missing = crashes.root.path().join("missing.backup");
        restore_backup(&missing, (NodeId(1), "127.0.0.1:1"), all_moved).unwrap_err();
        assert_eq!(identity_of(all_moved).unwrap().member.node, NodeId(1));
    }

    #[test]
    fn a_node_is_told_that_a_restore_still_uses_its_folder() {
        let folder = tempfile::tempdir().unwrap();
        let _restore = Target::claim(folder.path()).unwrap();
        let refused = init_if_empty(NodeId(1), folder.path()).unwrap_err();
        assert!(matches!(refused, StartError::InUse { .. }), "{refused}");
    }

    /// An earlier release does not know the list, and starts once all files are moved.
    #[test]
    fn the_folder_of_a_node_that_has_run_is_kept_despite_a_list() {
        let crashes = crashes_of_fill(IMPORTING);
        let all_moved = &crashes.folders[crashes.folders.len() - 2];
        Wal::recover(FileDisk::open(all_moved).unwrap(), small_log()).unwrap();
        assert!(!has_interrupted_import(all_moved));
        assert!(Target::claim_for_import(all_moved).is_err());
        Wal::recover(open(all_moved).unwrap(), small_log()).unwrap();
    }
}
