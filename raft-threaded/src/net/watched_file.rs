//! Values in files, read again when the files change.
//!
//! Invariant: a value stays in use until a valid one replaces it.

use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tracing::{info, warn};

use crate::mutex::lock;
use crate::threads::channel::{RecvTimeoutError, Sender, bounded};
use crate::threads::spawn;

/// Interval of checks for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Files that contain a value.
pub(crate) trait Source {
    type Value: Clone;
    type Error: Display;

    /// The name of the value in log messages.
    const NAME: &'static str;

    fn files(&self) -> Vec<&Path>;

    fn read(&self) -> Result<Self::Value, Self::Error>;

    /// Checks whether a new value may replace the present one.
    fn check(&self, _present: &Self::Value, _new: &Self::Value) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// The latest valid value of a source.
pub(crate) struct Reloaded<S: Source> {
    source: S,
    value: Mutex<S::Value>,
    changes: AtomicU64,
    /// The state of the files that the value is from. It is locked while they are read, which lasts
    /// until the next writer if one is a named pipe.
    stamps: Mutex<Stamps>,
    /// Why the changed files are not used, if there are any.
    unused: Mutex<Option<Unused<S::Value>>>,
    /// Ends the thread when it is dropped.
    _in_use: Sender<()>,
}

/// Changed files that are not used.
#[derive(Clone, Debug)]
pub(crate) struct Unused<V> {
    pub(crate) error: String,
    /// Their value, if they could be read.
    #[cfg_attr(
        not(feature = "tls"),
        expect(dead_code, reason = "only certificates use it")
    )]
    pub(crate) value: Option<V>,
}

/// Modification time, length, device and inode of each file; `None` if it is missing.
type Stamps = Vec<Option<(SystemTime, u64, u64, u64)>>;

impl<S> Reloaded<S>
where
    S: Source + Send + Sync + 'static,
    S::Value: Send,
{
    /// Reads the value, and starts a thread that checks the files until the value is dropped. A slow file system or a
    /// pipe blocks that thread only.
    pub(crate) fn new(source: S) -> Result<Arc<Self>, S::Error> {
        let stamps = stamps(&source);
        let (in_use, dropped) = bounded(0);
        let reloaded = Arc::new(Self {
            _in_use: in_use,
            value: Mutex::new(source.read()?),
            changes: AtomicU64::new(0),
            stamps: Mutex::new(stamps),
            unused: Mutex::new(None),
            source,
        });
        let watched = Arc::downgrade(&reloaded);
        let started = spawn("raft-files", move || {
            while dropped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && let Some(reloaded) = watched.upgrade()
            {
                reloaded.refresh();
            }
        });
        if let Err(error) = started {
            let name = S::NAME;
            warn!(%error, "cannot start a thread: new {name} will be used after a restart only");
        }
        Ok(reloaded)
    }
}

impl<S: Source> Reloaded<S> {
    pub(crate) const fn source(&self) -> &S {
        &self.source
    }

    /// Returns the latest valid value.
    pub(crate) fn get(&self) -> S::Value {
        lock(&self.value).clone()
    }

    /// Returns how often the value was replaced.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Returns why changed files are not used, if there are any.
    pub(crate) fn unused(&self) -> Option<Unused<S::Value>> {
        lock(&self.unused).clone()
    }

    /// Reads the files if they have changed.
    pub(crate) fn refresh(&self) {
        let mut seen = lock(&self.stamps);
        let stamps = stamps(&self.source);
        if *seen == stamps {
            *lock(&self.unused) = None;
            return;
        }
        let read = self.source.read().map_err(|error| (error, None));
        let checked = read.and_then(|new| match self.source.check(&self.get(), &new) {
            Ok(()) => Ok(new),
            Err(error) => Err((error, Some(new))),
        });
        match checked {
            Ok(value) => {
                info!("loaded new {}", S::NAME);
                *lock(&self.value) = value;
                self.changes.fetch_add(1, Ordering::SeqCst);
                *seen = stamps;
                *lock(&self.unused) = None;
            }
            // Keep the old stamps, so that the files are read again: a correction may not change their times.
            Err((error, value)) => {
                let error = error.to_string();
                if self.unused().is_none_or(|wrong| wrong.error != error) {
                    let name = S::NAME;
                    warn!(
                        error,
                        "cannot use the changed files; keeping the previous {name}"
                    );
                }
                *lock(&self.unused) = Some(Unused { error, value });
            }
        }
    }
}

fn stamps(source: &impl Source) -> Stamps {
    let stamp = |file: &Path| {
        let found = file.metadata().ok()?;
        let modified = found.modified().ok()?;
        Some((modified, found.len(), found.dev(), found.ino()))
    };
    source.files().into_iter().map(stamp).collect()
}
