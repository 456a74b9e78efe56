//! The thread that writes the history of a server, and all recordings that it saves by itself.
//!
//! Invariant: the node never waits for it, except for a limited time when it ends, and no error of it reaches the node.

use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use raft_core::record::{Archive, Kind, Note};
use raft_core::{NodeId, Span, Time};
use tracing::{error, warn};

use super::incidents::unix_nanos;
use crate::log_limit::LogLimit;
use crate::os::clock;
use crate::storage::folder::history::{self, Ending};
use crate::storage::folder::saved_recordings::{self, Cause, Saved};
use crate::threads::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use crate::threads::spawn;

/// The interval at which the thread notes that the process runs.
const INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait for the thread at a stop.
const STOP_TIME: Duration = Duration::from_secs(2);
/// The longest wait for a job that must not be lost with the process.
const URGENT_TIME: Duration = Duration::from_secs(10);
/// The number of jobs that may wait while the disk stalls.
const JOBS_MAX: usize = 1_024;

pub(crate) enum Job {
    /// Append notes, whose times are those of the node's clock.
    Note(Vec<Note>),
    /// Save a recording that begins at this time. One of an incident replaces the previous one if both begin together.
    Save(Cause, Time, Vec<Bytes>),
    /// Remove all recordings, and save no further ones.
    Erase,
    /// Call a function with the attachment that has this number.
    Read(usize, Box<dyn FnOnce(Vec<Bytes>) + Send>),
    /// Do nothing but drop this, which tells that the earlier jobs are done.
    Signal(Sender<Infallible>),
}

/// The handle of the thread. By default there is none, and jobs are dropped.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The jobs, and a channel that ends with the thread.
    thread: Option<(Sender<Job>, Receiver<Infallible>)>,
    /// The time of the first job that did not fit since the last one that did.
    lost_since: Option<Time>,
}

impl Recorder {
    pub(crate) fn start(data: PathBuf, node: NodeId) -> Self {
        let (jobs, waiting) = bounded(JOBS_MAX);
        let (running, ended) = bounded(0);
        let mut writer = Writer {
            data,
            node,
            last: None,
            unwritten: Vec::new(),
            marked: None,
            is_erased: false,
            errors: LogLimit::default(),
        };
        let started = spawn("raft-history", move || {
            writer.run(&waiting);
            drop(running);
        });
        if let Err(error) = &started {
            warn!(%error, "cannot start a thread: this node writes no history");
        }
        Self {
            thread: started.ok().map(|_| (jobs, ended)),
            lost_since: None,
        }
    }

    pub(crate) const fn is_running(&self) -> bool {
        self.thread.is_some()
    }

    /// Queues a job; returns whether it did.
    pub(crate) fn send(&mut self, job: Job) -> bool {
        let Some((jobs, _)) = &self.thread else {
            return false;
        };
        if let Some(since) = self.lost_since {
            let mut gap = Note::new(
                since,
                Kind::Gap,
                "writes to its history were dropped, because the disk did not keep up",
            );
            gap.length = clock::now() - since;
            if jobs.try_send(Job::Note(vec![gap])).is_ok() {
                self.lost_since = None;
            }
        }
        let is_sent = jobs.try_send(job).is_ok();
        if !is_sent {
            self.lost_since.get_or_insert_with(clock::now);
        }
        is_sent
    }

    /// Queues a job of a node that is about to end, and waits for it.
    pub(crate) fn complete(&self, job: Job) {
        let Some((jobs, _)) = &self.thread else {
            return;
        };
        let (signal, done) = bounded(0);
        let send = |job| jobs.send_timeout(job, URGENT_TIME).is_ok();
        if send(job) && send(Job::Signal(signal)) {
            let _ = done.recv_timeout(URGENT_TIME);
        }
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        if let Some((jobs, ended)) = self.thread.take() {
            drop(jobs);
            let _ = ended.recv_timeout(STOP_TIME);
        }
    }
}

fn remark(text: String) -> Note {
    Note::new(clock::now(), Kind::Remark, text)
}

struct Writer {
    data: PathBuf,
    node: NodeId,
    /// The latest recording of an incident, and when it begins.
    last: Option<(Time, PathBuf)>,
    /// Notes that could not be written yet, for example because the disk is full.
    unwritten: Vec<Note>,
    /// The mark that this thread has last written to the folder.
    marked: Option<Mark>,
    is_erased: bool,
    errors: LogLimit,
}

/// The statement in a data folder about its history.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mark {
    Complete,
    LacksNotes,
}

impl Writer {
    fn run(&mut self, jobs: &Receiver<Job>) {
        self.unwritten = history::ending(&self.data, false);
        loop {
            let due = clock::now() + Span::from(INTERVAL);
            let job = jobs.recv_timeout(INTERVAL);
            self.note_pause(due);
            match job {
                Ok(Job::Note(notes)) => self.add(notes),
                Ok(Job::Save(cause, start, pieces)) => self.save(cause, start, &pieces),
                Ok(Job::Erase) => self.erase(),
                Ok(Job::Read(number, take)) => take(self.attachment(number)),
                Ok(Job::Signal(signal)) => drop(signal),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if let Err(error) = self.write()
                && self.errors.allows(None, error.to_string(), clock::now())
            {
                warn!(%error, "cannot write the history of this node; trying again");
            }
        }
    }

    /// Notes a gap if this thread woke long after it was due. Clients may have waited in vain, and the node has seen none of it.
    fn note_pause(&mut self, due: Time) {
        let late = clock::now() - due;
        if late >= Span::from(INTERVAL) {
            let mut gap = Note::new(due, Kind::Gap, "its process was paused");
            gap.length = late;
            self.add(vec![gap]);
        }
    }

    /// Writes the notes that wait, and notes that the process runs.
    fn write(&mut self) -> io::Result<()> {
        let mut appended = Ok(());
        self.unwritten.retain(|note| {
            if appended.is_ok() {
                appended = history::append(&self.data, self.node, note);
            }
            appended.is_err()
        });
        // Without the mark, a later time on the file would claim that nothing has happened.
        let touched = self
            .mark()
            .and_then(|()| history::touch(&self.data, Time(unix_nanos())));
        appended.and(touched)
    }

    /// Writes to the folder whether the history lacks notes, if that has changed.
    fn mark(&mut self) -> io::Result<()> {
        let mark = if self.unwritten.is_empty() {
            Mark::Complete
        } else {
            Mark::LacksNotes
        };
        if self.marked != Some(mark) {
            let lacks_since = self.unwritten.iter().map(|note| note.at).min();
            history::mark(&self.data, lacks_since)?;
            self.marked = Some(mark);
        }
        Ok(())
    }

    /// Adds notes with the times of the calendar. If too many wait, the newest are dropped, and the last one has their period.
    fn add(&mut self, notes: Vec<Note>) {
        let now = clock::now();
        let unix = unix_nanos();
        for mut note in notes {
            note.at = Time(unix.saturating_sub((now - note.at).0));
            let is_full = self.unwritten.len() == JOBS_MAX;
            match self.unwritten.get_mut(JOBS_MAX) {
                Some(gap) => gap.add_repetitions(&note),
                None if is_full => {
                    let text = "notes were dropped, because they could not be written";
                    self.unwritten.push(Note::new(note.at, Kind::Gap, text));
                }
                None => self.unwritten.push(note),
            }
        }
    }

    /// Returns an attachment for `raft-kv record`. The notes include those that the disk has not taken.
    fn attachment(&self, number: usize) -> Vec<Bytes> {
        let running = Note::new(Time(unix_nanos()), Kind::Running, "");
        let ending = Ending {
            node: Some(self.node),
            notes: self.unwritten.iter().cloned().chain([running]).collect(),
        };
        // A file may be removed meanwhile, and an empty attachment says that it cannot be read.
        history::attachment(&self.data, number, &ending)
            .unwrap_or_else(|error| Archive::attachment(&error.to_string(), Vec::new()))
    }

    fn save(&mut self, cause: Cause, start: Time, pieces: &[Bytes]) {
        if self.is_erased {
            return;
        }
        let saved = saved_recordings::save(
            &self.data,
            cause,
            self.node,
            unix_nanos() / 1_000_000,
            pieces,
        );
        match (cause, &saved) {
            // The note of the stop stays the last.
            (Cause::Stop, _) => return,
            (Cause::Incident, Ok(Saved { file, .. })) => {
                if let Some((earlier_start, earlier)) = self.last.replace((start, file.clone()))
                    && earlier_start == start
                {
                    let _ = std::fs::remove_file(earlier);
                }
            }
            (Cause::Incident, Err(_)) => {}
            (Cause::BrokenPromise, Ok(Saved { file, .. })) => {
                error!(file = %file.display(), "recorded what led to this: see `raft-sim incident`");
            }
            (Cause::BrokenPromise, Err(error)) => {
                warn!(%error, "cannot save a recording of what led to this")
            }
        }
        let texts = match saved {
            Ok(Saved { removed, .. }) => {
                let removed = removed.iter().map(|file| {
                    let name = file.file_name().unwrap_or_default().display();
                    format!("removed the recording {name} for lack of room")
                });
                removed.collect()
            }
            Err(error) => vec![format!("saved no recording of the incident: {error}")],
        };
        self.add(texts.into_iter().map(remark).collect());
    }

    fn erase(&mut self) {
        self.is_erased = true;
        let text = match saved_recordings::remove_all(&self.data) {
            Ok(()) => "removed all recordings with its data".to_string(),
            Err(error) => {
                error!(%error, "cannot remove the recordings in the data folder, which may contain commands: remove them by hand");
                format!("could not remove its recordings: {error}")
            }
        };
        self.add(vec![remark(text)]);
    }
}
