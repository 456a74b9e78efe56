//! Standard output and pipes in place of a file that a command creates.
//!
//! Invariant: the stream gets the bytes of the file and no message.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use crate::failure::{Failure, not_understood};

/// The destination of a binary file, which cannot take back what it has received.
pub(crate) struct Stream {
    file: File,
    pub(crate) name: String,
    /// Whether it has received any bytes.
    pub(crate) is_begun: bool,
}

pub(crate) fn is_standard_output(path: &Path) -> bool {
    matches!(
        path.to_str(),
        Some("-" | "/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1")
    )
}

/// Returns a standard stream as a file, which has no buffer and reports every error.
pub(crate) fn as_file(stream: impl AsFd) -> io::Result<File> {
    Ok(stream.as_fd().try_clone_to_owned()?.into())
}

/// Returns whether a path names a pipe, a device, or a file that the shell has opened.
fn is_stream(path: &Path) -> bool {
    let kind = path.metadata().map(|found| found.file_type());
    let is_inherited = path.parent() == Some(Path::new("/dev/fd"));
    is_inherited || kind.is_ok_and(|kind| kind.is_fifo() || kind.is_char_device())
}

impl Stream {
    /// Opens the stream that a path names. Returns `None` for an ordinary file.
    ///
    /// Call it before other steps can fail, or the reader of a named pipe waits forever.
    pub(crate) fn open(path: &Path) -> Result<Option<Self>, Failure> {
        let (name, opened) = if is_standard_output(path) {
            ("standard output".to_string(), as_file(io::stdout()))
        } else if is_stream(path) {
            // With `create`, `fs.protected_fifos` refuses the pipe of another user in `/tmp`.
            let opened = File::options()
                .append(true)
                .create(true)
                .mode(0o600)
                .open(path);
            (path.display().to_string(), opened)
        } else {
            return Ok(None);
        };
        let file = opened.map_err(|error| format!("{name}: {error}"))?;
        if file.is_terminal() {
            return Err(not_understood(format!(
                "{name} is a terminal, which would change the data: redirect it, and run ssh, \
                 docker or kubectl without -t"
            )));
        }
        Ok(Some(Self {
            file,
            name,
            is_begun: false,
        }))
    }

    /// Writes a line to standard error, unless `2>&1` would make it a part of the data.
    pub(crate) fn report(&self, message: &str) {
        let identity = |file: &File| file.metadata().ok().map(|found| (found.dev(), found.ino()));
        let errors = as_file(io::stderr()).ok();
        if errors.as_ref().and_then(identity) != identity(&self.file) {
            eprintln!("{message}");
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_begun = true;
        let count = self.file.write(bytes)?;
        // One sync for all of a large file would delay the log of a node on the same disk.
        if self.file.metadata()?.is_file() {
            self.file.sync_data()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
