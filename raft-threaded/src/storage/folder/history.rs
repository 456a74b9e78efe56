//! The folder `history` in a data folder: the notes of a node, and the recordings of its incidents and stops.
//!
//! Read first: [`raft_core::record::History`], for the format of notes. The time at which the newest file of notes was
//! modified is the last one at which the process is known to have run.
//!
//! Invariant: each kind of file has a budget of its own, so routine events never displace an incident.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use raft_core::record::{Archive, History, Kind, Note};
use raft_core::{NodeId, Time};

use super::recordings::{RecordError, save_recording, saved};
use crate::base::clock::span;
use crate::storage::disk::file::{LOCK_NAME, space_of};
use crate::storage::disk::private;

const FOLDER: &str = "history";
/// The ends of the names of files. Their starts are in the order of time.
const NOTES: &str = ".log";
pub(crate) const INCIDENT: &str = "-incident.rec";
pub(crate) const STOP: &str = "-stop.rec";

/// The number of files of notes, and the size of each.
const NOTES_MAX: (usize, u64) = (4, 1 << 20);
/// The number of recordings of incidents and of stops, and the size of all of one kind. They take at most a twentieth of the disk.
const INCIDENTS_MAX: (usize, u64) = (32, 128 << 20);
const STOPS_MAX: (usize, u64) = (2, 32 << 20);

/// Returns the files whose names end like this, oldest first.
fn files(data: &Path, end: &str) -> Vec<PathBuf> {
    let folder = fs::read_dir(data.join(FOLDER));
    let files = folder.into_iter().flatten().flatten();
    let files = files.filter(|file| file.file_name().to_string_lossy().ends_with(end));
    let mut files: Vec<PathBuf> = files.map(|file| file.path()).collect();
    files.sort_unstable();
    files
}

/// Returns the path of a new file, whose name follows those of the others even if the calendar was set back.
fn next_file(data: &Path, end: &str) -> io::Result<PathBuf> {
    let folder = data.join(FOLDER);
    // Without its parents: a data folder that was deleted must stay so.
    let made = fs::DirBuilder::new().mode(0o700).create(&folder);
    if !folder.is_dir() {
        made?;
    }
    let number = |file: &PathBuf| file.file_name()?.to_str()?.strip_suffix(end)?.parse().ok();
    let older = files(data, end);
    let last: u64 = older.iter().filter_map(number).max().unwrap_or(0);
    Ok(folder.join(format!("{:08}{end}", last + 1)))
}

/// Appends a note, whose time is that of the calendar. It survives the end of the process, but is not synced.
pub(crate) fn append(data: &Path, node: NodeId, note: &Note) -> io::Result<()> {
    let (line, mut all) = (format!("{note}\n"), files(data, NOTES));
    let fits = |it: fs::Metadata| it.len() + (line.len() as u64) < NOTES_MAX.1;
    let newest = all.pop_if(|file| file.metadata().is_ok_and(fits));
    let newest = newest.map_or_else(|| next_file(data, NOTES), Ok)?;
    for file in all.iter().rev().skip(NOTES_MAX.0 - 1) {
        fs::remove_file(file)?;
    }
    let mut file = private::options().append(true).create(true).open(newest)?;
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
pub(crate) fn touch(data: &Path, now: SystemTime) -> io::Result<()> {
    files(data, NOTES).last().map_or(Ok(()), |file| {
        private::options().open(file)?.set_modified(now)
    })
}

/// Returns a note about the last process, unless it has stopped: that it is still running, or that it has ended.
pub(crate) fn ending(data: &Path, is_running: bool) -> Option<Note> {
    let file = files(data, NOTES).pop()?;
    let last = History::read(&fs::read(&file).ok()?).ok()?.notes.pop()?;
    let modified = file.metadata().and_then(|it| it.modified()).ok()?;
    let at = Time(span(modified.duration_since(SystemTime::UNIX_EPOCH).ok()?).0).max(last.at);
    let note = if is_running {
        Note::new(at, Kind::Running, "")
    } else {
        let text = "its process ended without a stop, within a second of this";
        Note::new(at, Kind::Ended, text)
    };
    (!matches!(last.kind, Kind::Stopped | Kind::Ended)).then_some(note)
}

/// Saves the recording of an [`INCIDENT`] or a [`STOP`]. Returns its file, and those that were removed to make room.
pub(crate) fn save(
    data: &Path,
    end: &str,
    pieces: &[Bytes],
) -> io::Result<(PathBuf, Vec<PathBuf>)> {
    let (count_max, bytes_max) = if end == STOP {
        STOPS_MAX
    } else {
        INCIDENTS_MAX
    };
    let mut bytes = pieces.iter().map(Bytes::len).sum::<usize>() as u64;
    // If the disk reports no size, only the fixed limits apply.
    let space = space_of(data, bytes);
    let bytes_max = space.map_or(bytes_max, |space| bytes_max.min(space.total_bytes / 20));
    let is_scarce = space.is_some_and(|space| space.almost_full || space.free_bytes < 10 * bytes);
    if bytes > bytes_max || is_scarce {
        return Err(io::Error::other("the disk has too little space"));
    }
    let (mut older, file) = (files(data, end), next_file(data, end)?);
    save_recording(&file, pieces).map_err(io::Error::other)?;
    let kept = older.iter().rev().take(count_max - 1).take_while(|file| {
        bytes += file.metadata().map_or(0, |it| it.len());
        bytes <= bytes_max
    });
    older.truncate(older.len() - kept.count());
    older.iter().try_for_each(fs::remove_file)?;
    Ok((file, older))
}

/// Returns the attachment with this number: first the notes, then each recording. There are no pieces after the last.
pub(crate) fn attachment(data: &Path, number: usize, is_running: bool) -> io::Result<Vec<Bytes>> {
    let notes = files(data, NOTES);
    let Some(number) = number.checked_sub(usize::from(!notes.is_empty())) else {
        let mut texts: Vec<Bytes> = Vec::new();
        for file in &notes {
            texts.extend([fs::read(file)?.into(), "\n".into()]);
        }
        texts.extend(ending(data, is_running).map(|note| note.to_string().into()));
        return Ok(Archive::attachment(FOLDER, texts));
    };
    let saved = saved(data).into_iter().map(PathBuf::from);
    let Some(file) = saved.chain(files(data, ".rec")).nth(number) else {
        return Ok(Vec::new());
    };
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    Ok(Archive::attachment(&name, vec![fs::read(&file)?.into()]))
}

/// Returns the pieces of a file for `raft-sim incident` with the history and the saved recordings of a data folder. Its node
/// need not run. [`save_recording`] writes the file.
///
/// # Errors
///
/// If the folder has no such files, or one cannot be read.
pub fn collect_history(data: &Path) -> Result<Vec<Bytes>, RecordError> {
    let lock = File::open(data.join(LOCK_NAME));
    let is_running = lock.is_ok_and(|lock| lock.try_lock_shared().is_err());
    let failed = |error| RecordError::of(data, error);
    let mut all = Vec::new();
    for number in 0.. {
        let pieces = attachment(data, number, is_running).map_err(failed)?;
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
