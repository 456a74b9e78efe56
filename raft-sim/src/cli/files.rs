//! The files in arguments, for which `-` is standard input or output, and the output of messages.
//!
//! Invariant: if an argument sends a file to standard output, messages go to standard error.

use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use clap::builder::{PathBufValueParser, TypedValueParser};

use super::Failure;

pub const DASH: &str = "-";

static IS_INPUT_TAKEN: AtomicBool = AtomicBool::new(false);
static IS_OUTPUT_TAKEN: AtomicBool = AtomicBool::new(false);
/// The first error in printing a message.
static PRINT_ERROR: OnceLock<io::Error> = OnceLock::new();

fn is_dash(path: &Path) -> bool {
    path.as_os_str() == DASH
}

// Linux refuses to open these paths if they lead to a socket, or to the pipe of another user.
fn is_standard_input(path: &Path) -> bool {
    matches!(
        path.to_str(),
        Some(DASH | "/dev/stdin" | "/dev/fd/0" | "/proc/self/fd/0")
    )
}

fn is_standard_output(path: &Path) -> bool {
    matches!(
        path.to_str(),
        Some(DASH | "/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1")
    )
}

/// Returns whether an input can be read only once.
pub fn is_stream(path: &Path) -> bool {
    is_standard_input(path)
        || path
            .metadata()
            .is_ok_and(|found| !found.is_file() && !found.is_dir())
}

/// Returns a parser for a folder.
pub fn folder() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        if is_dash(&path) {
            return Err("expected a folder, which cannot be standard output; write ./- for a folder of this name");
        }
        Ok(path)
    })
}

/// Takes note of the files that a command may write. Call it before the first message.
pub fn announce<P: AsRef<Path>>(
    outputs: impl IntoIterator<Item = Option<P>>,
) -> Result<(), Failure> {
    for path in outputs.into_iter().flatten() {
        if is_standard_output(path.as_ref()) && IS_OUTPUT_TAKEN.swap(true, Relaxed) {
            return Err(Failure::usage("only one file can go to standard output"));
        }
    }
    Ok(())
}

/// Opens an input.
pub fn open(path: &Path) -> io::Result<impl Read + use<>> {
    /// No format begins like this. A sparse file or a device does, and may have no end.
    const ZEROS: [u8; 16] = [0; 16];

    let mut input: Box<dyn Read> = if !is_standard_input(path) {
        Box::new(File::open(path)?)
    } else if IS_INPUT_TAKEN.swap(true, Relaxed) {
        return Err(io::Error::other(
            "only one file can come from standard input",
        ));
    } else {
        Box::new(io::stdin())
    };
    let mut start = Vec::new();
    input
        .by_ref()
        .take(ZEROS.len() as u64)
        .read_to_end(&mut start)?;
    if start == ZEROS {
        let cause = "expected a text or a recording, found zero bytes (NUL) at its start";
        return Err(io::Error::new(ErrorKind::InvalidData, cause));
    }
    Ok(Cursor::new(start).chain(input))
}

/// Writes a file. A closed pipe is an error, because its reader lacks a part.
pub fn write(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), Failure> {
    let written = if is_standard_output(path) {
        write_through(io::stdout(), contents.as_ref())
    } else {
        std::fs::write(path, contents)
    };
    written.map_err(|error| Failure::writing(path, &error))
}

/// Prints a message. A reader that closes the pipe early, like `head`, is no error.
pub fn print(text: &str) {
    let written = if IS_OUTPUT_TAKEN.load(Relaxed) {
        write_through(io::stderr(), text.as_bytes())
    } else {
        write_through(io::stdout(), text.as_bytes())
    };
    if let Err(error) = written
        && error.kind() != ErrorKind::BrokenPipe
    {
        let _ = PRINT_ERROR.set(error);
    }
}

/// Fails if a message was lost.
pub fn check_printed() -> Result<(), Failure> {
    match PRINT_ERROR.get() {
        Some(error) => Err(Failure::Own(format!("cannot write the output: {error}"))),
        None => Ok(()),
    }
}

fn write_through(mut to: impl Write, bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes)?;
    to.flush()
}
