//! A process of [`program`](super::program) in either version, as the test sees it.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::thread;

use super::program::{Answer, Order, PATIENCE, SETTINGS, Settings};
use crate::support::eventually;

/// The number of lines of each log that a failing test prints.
const LOG_LINES: usize = 15;

#[derive(Clone, Debug)]
pub(super) enum Version {
    Current,
    /// The path of the released build.
    Released(PathBuf),
}

impl Version {
    /// Call it on the thread of the test: the current version is the test program, and the thread's name selects the test.
    fn command(&self) -> Command {
        match self {
            Self::Released(program) => Command::new(program),
            Self::Current => {
                let mut command = Command::new(std::env::current_exe().unwrap());
                command.args(["--nocapture", "--exact", thread::current().name().unwrap()]);
                command
            }
        }
    }
}

pub(super) struct Process {
    version: Version,
    child: Child,
    socket: BufReader<UnixStream>,
    log: PathBuf,
    /// The latest error, which explains a wait that fails.
    last_error: Option<String>,
}

impl Process {
    /// Starts a process, and waits until it takes orders.
    pub(super) fn start(version: &Version, settings: &Settings, log: PathBuf) -> Self {
        let (ours, theirs) = UnixStream::pair().unwrap();
        // Longer than a request may take, so that its own error arrives first.
        ours.set_read_timeout(Some(2 * PATIENCE)).unwrap();
        let output = File::options().create(true).append(true).open(&log);
        let output = output.unwrap();
        let child = version
            .command()
            .env(SETTINGS, serde_json::to_string(settings).unwrap())
            .stdin(OwnedFd::from(theirs))
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn()
            .unwrap();
        let mut process = Self {
            version: version.clone(),
            child,
            socket: BufReader::new(ours),
            log,
            last_error: None,
        };
        process.receive("its start").unwrap();
        process
    }

    /// Gives an order that has to succeed at once.
    pub(super) fn order(&mut self, order: &Order) -> u64 {
        let answer = self.ask(order);
        answer.unwrap_or_else(|error| panic!("{}: {order:?}: {error}", self.name()))
    }

    /// Repeats an order until it succeeds, as the guide asks for orders that meet an election.
    pub(super) fn repeat(&mut self, order: &Order) -> u64 {
        eventually(&format!("{}: {order:?}", self.name()), || {
            self.ask(order).ok()
        })
    }

    /// Shuts the process down cleanly.
    pub(super) fn stop(&mut self) {
        self.socket.get_ref().shutdown(Shutdown::Write).unwrap();
        let status = eventually("the end of a process", || self.child.try_wait().unwrap());
        assert!(status.success(), "{}: {status}", self.name());
    }

    pub(super) fn kill(&mut self) {
        let ended = self.child.try_wait().unwrap();
        assert_eq!(ended, None, "{} has ended by itself", self.name());
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    fn name(&self) -> String {
        let name = self.log.file_stem().unwrap().display();
        format!("{name} ({:?})", self.version)
    }

    /// Gives an order once.
    pub(super) fn ask(&mut self, order: &Order) -> Answer {
        // If the process has ended, the missing answer says so.
        let line = serde_json::to_string(order).unwrap();
        let _ = writeln!(self.socket.get_ref(), "{line}");
        let answer = self.receive(&line);
        self.last_error = answer.clone().err();
        answer
    }

    fn receive(&mut self, subject: &str) -> Answer {
        let mut line = String::new();
        let read = self.socket.read_line(&mut line);
        let answer = serde_json::from_str(&line);
        answer.unwrap_or_else(|_| panic!("{} has no answer to {subject}: {read:?}", self.name()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // This fails if the process has ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let skipped = log.lines().count().saturating_sub(LOG_LINES);
            eprintln!("-- {}, last error: {:?}", self.name(), self.last_error);
            for line in log.lines().skip(skipped) {
                eprintln!("{line}");
            }
        }
    }
}
