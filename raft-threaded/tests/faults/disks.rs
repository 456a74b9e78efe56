//! Disk errors: `strace` makes system calls of a running process fail.

use std::fs::{self, DirEntry};
use std::iter;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::eventually;

/// Operation that fails.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refusing {
    /// Every write fails because the disk is full.
    Writes,
    /// Every sync fails.
    Syncs,
}

/// Disk errors of a process, until this is dropped.
#[derive(Debug)]
pub(crate) struct Failing {
    strace: Child,
    process: u32,
}

impl Failing {
    /// Attaches to a process. Returns `None` if `strace` is not installed or not allowed to attach.
    pub(crate) fn new(process: u32, refusing: Refusing) -> Option<Self> {
        let (call, error) = match refusing {
            Refusing::Writes => ("pwrite64,pwritev2", "ENOSPC"),
            // A direct write reaches the device, so it fails like a sync.
            Refusing::Syncs => ("fdatasync,pwritev2", "EIO"),
        };
        let mut strace = Command::new("strace")
            .args(["--follow-forks", "--output=/dev/null"])
            .arg(format!("--attach={process}"))
            .arg(format!("--trace={call}"))
            .arg(format!("--inject={call}:error={error}"))
            .stderr(Stdio::null())
            .spawn()
            .ok()?;
        let attached = eventually("strace to attach, or to end", || {
            let has_ended = strace.try_wait().unwrap().is_some();
            (has_ended || is_watched(process)).then_some(!has_ended)
        });
        attached.then_some(Self { strace, process })
    }

    /// Returns whether the process still runs.
    fn is_attached(&self) -> bool {
        let tracer = format!("TracerPid:\t{}\n", self.strace.id());
        let mut threads = threads(self.process).into_iter();
        threads.any(|status| status.contains(&tracer))
    }

    /// Returns whether the process is stopped and `strace` has nothing left to do, so that no system call is half done.
    fn is_at_rest(&self) -> bool {
        let is_stopped = |state| matches!(state, 't' | 'T');
        states(self.process).into_iter().all(is_stopped) && states(self.strace.id()) == ['S']
    }
}

/// Returns whether all threads of a process are traced.
fn is_watched(process: u32) -> bool {
    let mut threads = threads(process).into_iter();
    threads.all(|status| !status.contains("TracerPid:\t0\n"))
}

/// Returns the state of each thread of a process, as in `ps`.
fn states(process: u32) -> Vec<char> {
    let state = |status: String| status.split("State:\t").nth(1)?.chars().next();
    threads(process).into_iter().filter_map(state).collect()
}

/// Returns what the kernel reports of each thread of a process.
fn threads(process: u32) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter();
    let status = |thread: DirEntry| fs::read_to_string(thread.path().join("status"));
    threads.flatten().flatten().flat_map(status).collect()
}

fn signal(process: u32, signal: Signal) {
    let process = Pid::from_raw(i32::try_from(process).unwrap()).unwrap();
    let _ = kill_process(process, signal);
}

impl Drop for Failing {
    /// Ends `strace` with SIGTERM, because killing it could kill the traced process too. The process is stopped
    /// meanwhile: a system call that `strace` has begun to replace would fail with ENOSYS.
    fn drop(&mut self) {
        let runs = self.is_attached();
        if runs {
            signal(self.process, Signal::STOP);
            eventually("the process to stop", || {
                let mut looks = iter::repeat_with(|| self.is_at_rest()).take(3);
                looks.all(|is_at_rest| is_at_rest).then_some(())
            });
        }
        signal(self.strace.id(), Signal::TERM);
        let _ = self.strace.wait();
        if runs {
            signal(self.process, Signal::CONT);
        }
    }
}
