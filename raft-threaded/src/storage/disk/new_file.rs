//! Files that appear under their name only when they are complete.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use crate::os::disk_limit::explained;
use crate::os::private_files;

/// A file that is being written. If it is dropped before [`NewFile::publish`], nothing is left of it.
#[derive(Debug)]
pub(crate) struct NewFile<'a> {
    to: &'a Path,
    file: File,
    /// The path of the file until it is published.
    here: PathBuf,
    /// Whether that path is a name in the folder, and not only this process's handle.
    is_named: bool,
}

impl<'a> NewFile<'a> {
    /// Begins a file. Fails if `to` exists.
    pub(crate) fn create(to: &'a Path) -> io::Result<Self> {
        if let Ok(found) = to.symlink_metadata() {
            let text = if found.is_dir() {
                "this is a folder; add the name of a file to create in it"
            } else {
                "the file exists; choose another name, or remove it"
            };
            return Err(io::Error::new(ErrorKind::AlreadyExists, text));
        }
        if let Some((file, here)) = nameless(folder_of(to)) {
            return Ok(Self {
                to,
                file,
                here,
                is_named: false,
            });
        }
        Self::named(to).map_err(|error| explained(error, to))
    }

    /// Begins a file under a temporary name that nobody can predict.
    fn named(to: &'a Path) -> io::Result<Self> {
        let random = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
        let mut here = to.to_path_buf();
        here.as_mut_os_string().push(format!(".{random:08x}.part"));
        Ok(Self {
            to,
            file: private_files::options().create_new(true).open(&here)?,
            here,
            is_named: true,
        })
    }

    /// Writes the next bytes to the device. One sync for all of a large file would delay the log of a node on the same
    /// disk.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let written = self.file.write_all(bytes);
        written.map_err(|error| explained(error, self.to))?;
        self.file.sync_data()
    }

    /// Returns a path under which this process can read the file.
    pub(crate) fn path(&self) -> &Path {
        &self.here
    }

    /// Gives the complete file its name, durably. Fails if another file has taken that name meanwhile.
    pub(crate) fn publish(self) -> io::Result<()> {
        self.file.sync_all()?;
        match link(&self.here, self.to) {
            // Some file systems have no hard links.
            Err(_) if self.is_named && self.to.symlink_metadata().is_err() => {
                fs::rename(&self.here, self.to)?;
            }
            linked => linked?,
        }
        File::open(folder_of(self.to))?.sync_all()
    }
}

impl Drop for NewFile<'_> {
    /// Removes the temporary name.
    fn drop(&mut self) {
        if self.is_named {
            let _ = fs::remove_file(&self.here);
        }
    }
}

/// Returns the folder that contains a file.
pub(crate) fn folder_of(file: &Path) -> &Path {
    let folder = file
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    folder.unwrap_or(Path::new("."))
}

/// Creates a file without a name, which disappears even if the process is killed. Returns `None` if the file system
/// cannot do that.
#[cfg(target_os = "linux")]
fn nameless(folder: &Path) -> Option<(File, PathBuf)> {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::OpenOptionsExt;

    let flags = rustix::fs::OFlags::TMPFILE.bits().cast_signed();
    let file = private_files::options()
        .custom_flags(flags)
        .open(folder)
        .ok()?;
    let here = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    here.exists().then_some((file, here))
}

#[cfg(not(target_os = "linux"))]
const fn nameless(_folder: &Path) -> Option<(File, PathBuf)> {
    None
}

/// Gives a file a further name, or its first one.
fn link(file: &Path, to: &Path) -> io::Result<()> {
    use rustix::fs::{AtFlags, CWD};

    rustix::fs::linkat(CWD, file, CWD, to, AtFlags::SYMLINK_FOLLOW)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(folder: &Path) -> Vec<std::ffi::OsString> {
        let names = fs::read_dir(folder).unwrap();
        names.map(|entry| entry.unwrap().file_name()).collect()
    }

    #[test]
    fn a_file_gets_its_name_only_when_complete() {
        let folder = tempfile::tempdir().unwrap();
        let to = folder.path().join("backup");
        let mut file = NewFile::create(&to).unwrap();
        file.append(b"all ").unwrap();
        assert!(!to.exists());
        file.append(b"of it").unwrap();
        assert_eq!(fs::read(file.path()).unwrap(), b"all of it");
        file.publish().unwrap();
        assert_eq!(fs::read(&to).unwrap(), b"all of it");
        assert_eq!(names(folder.path()), ["backup"]);
        let error = NewFile::create(&to).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        let error = NewFile::create(folder.path()).unwrap_err();
        assert!(error.to_string().contains("is a folder"), "{error}");
    }

    /// Regression: where files need a name, a backup was readable by all, and replaced `NAME.part` and `NAME`.
    #[test]
    fn a_file_with_a_temporary_name_is_private_and_replaces_none() {
        let folder = tempfile::tempdir().unwrap();
        let to = folder.path().join("backup");
        fs::write(to.with_extension("part"), "other").unwrap();
        let [first, second] = [&to, &to].map(|to| NewFile::named(to).unwrap());
        first.publish().unwrap();
        second.publish().unwrap_err();
        let mode = std::os::unix::fs::MetadataExt::mode(&to.metadata().unwrap());
        assert_eq!((mode & 0o777, names(folder.path()).len()), (0o600, 2));
    }

    #[test]
    fn an_unpublished_file_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let to = folder.path().join("backup");
        let mut file = NewFile::create(&to).unwrap();
        file.append(b"half").unwrap();
        drop(file);
        assert!(names(folder.path()).is_empty());
    }
}
