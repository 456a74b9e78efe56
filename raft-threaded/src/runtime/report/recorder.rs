//! The thread that writes the history of a server and the recordings of its incidents.
//!
//! Invariant: the node never waits for it, except for a moment at its stop, and no error of it reaches the node.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use raft_core::record::{Kind, Note};
use raft_core::{NodeId, Time};
use tracing::warn;

use super::incidents::unix_nanos;
use crate::base::clock;
use crate::base::log_limit::LogLimit;
use crate::base::threads::spawn;
use crate::storage::folder::history;

/// The interval at which the thread notes that the process runs.
const INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait for the thread at a stop.
const STOP_TIME: Duration = Duration::from_secs(2);
/// The number of jobs that may wait while the disk stalls.
const JOBS_MAX: usize = 1_024;

pub(crate) enum Job {
    /// Append notes, whose times are those of the node's clock.
    Note(Vec<Note>),
    /// Save a recording, in a file whose name has this end. It replaces the previous one if both begin at the same time.
    Save(&'static str, Time, Vec<Bytes>),
    /// Call a function with the data folder, once the earlier jobs are done.
    Read(Box<dyn FnOnce(&Path) + Send>),
}

/// The handle of the thread. By default there is none, and jobs are dropped.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The jobs, and a channel that ends with the thread.
    thread: Option<(Sender<Job>, Receiver<Infallible>)>,
    /// The number of jobs that did not fit since the last one that did.
    lost: u64,
}

impl Recorder {
    pub(crate) fn start(data: PathBuf, node: NodeId) -> Self {
        let ((jobs, waiting), (running, ended)) = (bounded(JOBS_MAX), bounded(0));
        let mut writer = Writer {
            data,
            node,
            last: None,
            unwritten: Vec::new(),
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
            lost: 0,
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
        if self.lost > 0 {
            let text = format!(
                "{} writes to its history were dropped, because the disk did not keep up",
                self.lost
            );
            if jobs.try_send(Job::Note(vec![remark(text)])).is_ok() {
                self.lost = 0;
            }
        }
        let is_sent = jobs.try_send(job).is_ok();
        self.lost += u64::from(!is_sent);
        is_sent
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
    errors: LogLimit,
}

impl Writer {
    fn run(&mut self, jobs: &Receiver<Job>) {
        self.unwritten.extend(history::ending(&self.data, false));
        loop {
            match jobs.recv_timeout(INTERVAL) {
                Ok(Job::Note(notes)) => self.add(notes),
                Ok(Job::Save(end, start, pieces)) => self.save(end, start, &pieces),
                Ok(Job::Read(read)) => read(&self.data),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            let (data, node) = (&self.data, self.node);
            let mut result = Ok(());
            self.unwritten.retain(|note| {
                result = std::mem::replace(&mut result, Ok(()))
                    .and_then(|()| history::append(data, node, note));
                result.is_err()
            });
            let now = SystemTime::UNIX_EPOCH + clock::since_1970();
            let result = result.and_then(|()| history::touch(data, now));
            if let Err(error) = result
                && self.errors.allows(None, error.to_string(), clock::now())
            {
                warn!(%error, "cannot write the history of this node; trying again");
            }
        }
    }

    /// Adds notes with the times of the calendar. If too many wait, the newest are dropped, and the last says so.
    fn add(&mut self, notes: Vec<Note>) {
        let (now, unix) = (clock::now(), unix_nanos());
        for mut note in notes {
            note.at = Time(unix.saturating_sub((now - note.at).0));
            if self.unwritten.len() >= JOBS_MAX {
                self.unwritten.truncate(JOBS_MAX - 1);
                let text = "earlier notes were dropped, because they could not be written";
                note = Note::new(note.at, Kind::Remark, text);
            }
            self.unwritten.push(note);
        }
    }

    fn save(&mut self, end: &'static str, start: Time, pieces: &[Bytes]) {
        let texts = match history::save(&self.data, end, pieces) {
            // The note of the stop stays the last.
            _ if end == history::STOP => return,
            Ok((file, removed)) => {
                if let Some((earlier_start, earlier)) = self.last.replace((start, file))
                    && earlier_start == start
                {
                    let _ = std::fs::remove_file(earlier);
                }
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
}
