//! The notes of a node, in the folder `history` of its data folder.
//!
//! Read first: [`raft_core::record::History`], for the format of notes. The time at which the newest file of notes was
//! modified is the last one at which the process is known to have run.
//!
//! Invariant: while notes wait for space, the folder says so.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use raft_core::record::{Archive, History, Kind, Note};
use raft_core::{NodeId, Span, Time};
use rustix::fs::{Timespec, Timestamps, UTIME_NOW, futimens};

use super::listing::{create_subfolder, files_in, next_numbered};
use super::saved_recordings::{self, HISTORY};
use crate::error::storage::StorageError;
use crate::os::clock::since_1970;
use crate::os::private_files;
use crate::storage::disk::lock::{LOCK_NAME, is_in_use};

/// The end of the names of files with notes.
const NOTES: &str = ".log";
const FILES_MAX: usize = 4;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The two names of an empty file that tells whether all notes are written. A full disk may refuse a new file, but takes a new
/// name. While notes are missing, the file has the time of the first one. `history/*` does not match these names.
const COMPLETE: &str = ".complete";
const INCOMPLETE: &str = ".incomplete";
/// The name of that file while it is being replaced.
const REPLACEMENT: &str = ".new";

/// How long after the end of its history a node may have written its log, if no notes are missing.
const LOG_LAG_MAX: Span = Span::from_millis(5_000);

/// The end of a history that is not in its files.
#[derive(Debug)]
pub(crate) struct Ending {
    /// The node, if it is known without a file.
    pub(crate) node: Option<NodeId>,
    pub(crate) notes: Vec<Note>,
}

/// Returns the files of notes, oldest first.
fn files(data: &Path) -> Vec<PathBuf> {
    files_in(&data.join(HISTORY), NOTES)
}

fn calendar(at: Time) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(at.0)
}

fn modified(file: &Path) -> Option<Time> {
    let modified = file.metadata().ok()?.modified().ok()?;
    let since_1970 = modified.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    Some(Time(Span::from(since_1970).0))
}

/// Sets the time at which a file was modified. Only its owner may name a time. Other users with
/// write access may set the present one, if they do so for the access time too (`utimensat(2)`).
fn set_modified(file: &fs::File, at: Time) -> io::Result<()> {
    file.set_modified(calendar(at)).or_else(|_| {
        let now = Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_NOW,
        };
        let times = Timestamps {
            last_access: now,
            last_modification: now,
        };
        Ok(futimens(file, &times)?)
    })
}

/// Returns whether this process may not write a file, for example after its user id has changed.
fn is_denied(file: &Path) -> bool {
    let opened = private_files::options().open(file);
    opened.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// Appends a note, whose time is that of the calendar. It survives the end of the process, but is not synced.
pub(crate) fn append(data: &Path, node: NodeId, note: &Note) -> io::Result<()> {
    let line = format!("{note}\n");
    let mut all = files(data);
    let fits = |file: fs::Metadata| file.len() + (line.len() as u64) < FILE_BYTES_MAX;
    let newest = match all.pop_if(|file| file.metadata().is_ok_and(fits) && !is_denied(file)) {
        Some(newest) => newest,
        None => next_numbered(&create_subfolder(data, HISTORY)?, NOTES),
    };
    for file in all.iter().rev().skip(FILES_MAX - 1) {
        fs::remove_file(file)?;
    }
    let mut file = private_files::options()
        .append(true)
        .create(true)
        .open(newest)?;
    let mut last = [0];
    let start = match file.metadata()?.len() {
        0 => History::header(node),
        length if file.read_at(&mut last, length - 1).is_ok() && last == *b"\n" => String::new(),
        // A full disk or the end of a process has cut a line.
        _ => "\n".to_string(),
    };
    file.write_all((start + &line).as_bytes())
}

/// Notes that the process still runs.
pub(crate) fn touch(data: &Path, now: Time) -> io::Result<()> {
    files(data).last().map_or(Ok(()), |file| {
        set_modified(&private_files::options().open(file)?, now)
    })
}

/// Marks the history as complete, or as lacking its notes from a time on.
pub(crate) fn mark(data: &Path, lacks_since: Option<Time>) -> io::Result<()> {
    let folder = create_subfolder(data, HISTORY)?;
    let [old, new] = match lacks_since {
        Some(_) => [COMPLETE, INCOMPLETE],
        None => [INCOMPLETE, COMPLETE],
    };
    // There is no such file at the first start, or if it has the new name already.
    let _ = fs::rename(folder.join(old), folder.join(new));
    let marker = folder.join(new);
    // If a full disk refuses a new file, the old one has to do.
    let _ = take_over(&marker);
    let marker = private_files::options().create(true).open(marker)?;
    lacks_since.map_or(Ok(()), |since| set_modified(&marker, since))
}

/// Replaces the marker of another user, so that this process can give it a time in the past.
fn take_over(marker: &Path) -> io::Result<()> {
    if marker.metadata()?.uid() == rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    let replacement = marker.with_file_name(REPLACEMENT);
    private_files::create(&replacement)?;
    fs::rename(replacement, marker)
}

fn last_note(files: &[PathBuf]) -> Option<Note> {
    // A full disk may have left the newest file empty.
    let last_of = |file: &PathBuf| History::read(&fs::read(file).ok()?).ok()?.notes.pop();
    files.iter().rev().find_map(last_of)
}

/// Returns whether this is the folder in which the node has run, and not a copy, beside which it may have run again.
///
/// A node creates its lock file before its notes, and never changes it. No copy can keep the time of a file's last change.
fn is_original(data: &Path) -> bool {
    let (Ok(lock), Some(last)) = (data.join(LOCK_NAME).metadata(), last_note(&files(data))) else {
        return false;
    };
    let changed = Duration::from_secs(lock.ctime().unsigned_abs())
        + Duration::from_nanos(lock.ctime_nsec().unsigned_abs());
    // Notes have whole milliseconds.
    Time(Span::from(changed).0) <= last.at + last.length + Span::from_millis(1)
}

/// Returns the notes that the folder implies about the last process: that it could not write all of its own, and that it is
/// still running, or has ended without a stop.
pub(crate) fn ending(data: &Path, is_running: bool) -> Vec<Note> {
    let files = files(data);
    let Some(last) = last_note(&files) else {
        return Vec::new();
    };
    let at = files
        .last()
        .and_then(|file| modified(file))
        .unwrap_or_default()
        .max(last.at);
    let mut notes = Vec::new();
    let lacks_since = modified(&data.join(HISTORY).join(INCOMPLETE));
    if let Some(since) = lacks_since {
        let mut gap = Note::new(since, Kind::Gap, "it could not write its history");
        gap.length = at - since;
        notes.push(gap);
    }
    if lacks_since.is_none() && matches!(last.kind, Kind::Stopped | Kind::Ended) {
        return notes;
    }
    notes.push(match (is_running, lacks_since) {
        (true, _) => Note::new(at, Kind::Running, ""),
        (false, Some(_)) => Note::new(at, Kind::Ended, "its process ended within a second of this"),
        (false, None) => Note::new(
            at,
            Kind::Ended,
            "its process ended without a stop, within a second of this",
        ),
    });
    notes
}

/// Returns a note about the time since the end of the history of a node that does not run.
fn since_the_end(data: &Path, now: Time) -> Note {
    let history_end = files(data).last().and_then(|file| modified(file));
    let segments = files_in(data, ".wal");
    let log_end = segments.iter().filter_map(|file| modified(file)).max();
    match history_end.zip(log_end) {
        // The node ran without access to its history, so the time of its end is not known.
        Some((history_end, log_end)) if log_end > history_end + LOG_LAG_MAX => {
            let text = "its log was written after the end of its history";
            let mut gap = Note::new(history_end, Kind::Gap, text);
            gap.length = now - history_end;
            gap
        }
        Some(_) | None => Note::new(now, Kind::Down, "its history was collected"),
    }
}

/// Returns the attachment with this number: first the notes, then each recording. There are no pieces after the last.
pub(crate) fn attachment(data: &Path, number: usize, ending: &Ending) -> io::Result<Vec<Bytes>> {
    let files = files(data);
    let has_notes = ending.node.is_some()
        || files
            .iter()
            .any(|file| file.metadata().is_ok_and(|file| file.len() > 0));
    let Some(number) = number.checked_sub(usize::from(has_notes)) else {
        let mut texts = Vec::from_iter(ending.node.map(History::header).map(Bytes::from));
        for file in &files {
            let text = fs::read(file)?;
            if !text.is_empty() {
                texts.extend([text.into(), "\n".into()]);
            }
        }
        texts.extend(ending.notes.iter().map(|note| format!("{note}\n").into()));
        return Ok(Archive::attachment(HISTORY, texts));
    };
    let Some(file) = saved_recordings::all(data).nth(number) else {
        return Ok(Vec::new());
    };
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    Ok(Archive::attachment(&name, vec![fs::read(&file)?.into()]))
}

/// Returns the pieces of a file for `raft-sim incident` with the history and the saved recordings of a data folder. Its node
/// need not run. [`save_recording`](crate::save_recording) writes the file.
///
/// # Errors
///
/// If the folder has no such files, or one cannot be read.
pub fn collect_history(data: &Path) -> Result<Vec<Bytes>, StorageError> {
    let is_running = is_in_use(data);
    let failed = |error| StorageError::file(data, error);
    let mut notes = ending(data, is_running);
    if !is_running && is_original(data) {
        let now = Time(Span::from(since_1970()).0);
        notes.push(since_the_end(data, now));
    }
    let ending = Ending { node: None, notes };
    let mut all = Vec::new();
    for number in 0.. {
        let pieces = attachment(data, number, &ending).map_err(failed)?;
        if pieces.is_empty() {
            break;
        }
        all.extend(pieces);
    }
    if all.is_empty() {
        let text = "expected the data folder of a node that has run (as in serve --data), found no history";
        return Err(failed(io::Error::new(io::ErrorKind::NotFound, text)));
    }
    Ok(all)
}
