//! The compared systems, each started with new folders and ports.

pub(crate) mod etcd;
pub(crate) mod ours;
pub(crate) mod redis;

use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use crate::Failure;
use crate::clock::now;
use crate::stage::Stage;

/// Number of processes of a cluster.
pub(crate) const NODES: usize = 3;
/// Time limit for a system to become ready.
const START_PATIENCE: Duration = Duration::from_secs(60);
/// Timeout of a status request.
pub(crate) const ANSWER_PATIENCE: Duration = Duration::from_secs(2);
/// Interval between two status requests.
const LOOK: Duration = Duration::from_millis(5);

/// A compared system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum System {
    /// Three processes of raft-kv.
    Ours,
    /// One process of Redis that syncs every write.
    Redis,
    /// Three processes of etcd.
    Etcd,
    /// Three processes of another build of raft-kv.
    #[value(skip)]
    Baseline,
}

impl System {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Ours => "raft-kv",
            Self::Redis => "Redis",
            Self::Etcd => "etcd",
            Self::Baseline => "baseline",
        }
    }
}

/// Processes, programs and folders of a run.
#[derive(Debug)]
pub(crate) struct Scene {
    pub(crate) stage: Stage,
    /// Folder for all data, removed at the end.
    pub(crate) folder: tempfile::TempDir,
    /// The measured build of raft-kv; empty if the run does not use it.
    pub(crate) raft_kv: PathBuf,
    /// The other build of raft-kv; empty if the run has none.
    pub(crate) baseline: PathBuf,
    /// The delay between the nodes of a cluster, in each direction.
    pub(crate) delay: Duration,
    /// The build that generates the load for etcd, if etcd is measured.
    pub(crate) etcd_load: Option<PathBuf>,
}

impl Scene {
    /// Creates a new folder, removed when the result is dropped.
    ///
    /// # Errors
    ///
    /// The folder cannot be created.
    pub(crate) fn fresh_folder(&self, name: &str) -> Result<tempfile::TempDir, Failure> {
        let mut folder = tempfile::Builder::new();
        Ok(folder.prefix(name).tempdir_in(self.folder.path())?)
    }

    pub(crate) fn log(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
}

/// Returns a port that was free a moment ago. It is below the ephemeral ports, so that no outgoing connection takes it
/// while its process is down.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let own = u16::try_from(std::process::id() % 1_000).unwrap_or(0) * 20;
    let free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let next = || 10_000 + (own + NEXT.fetch_add(1, Ordering::Relaxed)) % 22_000;
    std::iter::repeat_with(next)
        .find(free)
        .expect("some port is free")
}

/// Calls `ask` until it returns a value.
///
/// # Errors
///
/// There is none for a minute, or the run was interrupted.
pub(crate) fn eventually<T>(
    stage: &Stage,
    what: &str,
    ask: impl FnMut() -> Result<Option<T>, Failure>,
) -> Result<T, Failure> {
    within(stage, START_PATIENCE, what, ask)
}

/// Calls `ask` until it returns a value, with a time limit.
///
/// # Errors
///
/// There is none in time, or the run was interrupted.
pub(crate) fn within<T>(
    stage: &Stage,
    patience: Duration,
    what: &str,
    mut ask: impl FnMut() -> Result<Option<T>, Failure>,
) -> Result<T, Failure> {
    let end = now() + patience;
    loop {
        if let Some(answer) = ask()? {
            return Ok(answer);
        }
        if now() >= end {
            let seconds = patience.as_secs();
            return Err(format!("waited {seconds} s for {what}").into());
        }
        stage.pause(LOOK)?;
    }
}
