//! A worker as its node sees it: its start, its connection with a deadline, and its end.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_core::Time;
use raft_threaded::os::clock;

use super::protocol::{Message, VERSION};
use super::worker;
use crate::execute::Scripts;

/// The interval at which a wait for the worker looks at its deadline.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The time limit for the start of a worker.
const START_TIME: Duration = Duration::from_secs(3);
/// The stack of a worker's thread, as large as that of a process.
const STACK_BYTES: usize = 8 << 20;
/// The most threads of one supervisor that have not ended. One script can occupy two, because it
/// runs again alone after its series has failed.
const THREADS_MAX: usize = 3;

/// The threads of a supervisor's workers. Unlike a process, a thread cannot be killed, and Lua
/// checks no limit during a pattern match. So each such script would leave one more running.
#[derive(Debug, Default)]
pub(super) struct WorkerThreads(Vec<JoinHandle<io::Result<()>>>);

impl WorkerThreads {
    /// Starts a thread. If there are too many, it waits for one to end as long as `may_wait` allows,
    /// because its script may only be slow.
    fn spawn(&mut self, socket: UnixStream, may_wait: impl Fn() -> bool) -> io::Result<()> {
        while self.running() >= THREADS_MAX {
            if !may_wait() {
                return Err(io::Error::other(
                    "earlier scripts still occupy all threads, which only Scripts::Process can end",
                ));
            }
            thread::park_timeout(CHECK_INTERVAL);
        }
        let thread = thread::Builder::new()
            .name("raft-script".to_string())
            .stack_size(STACK_BYTES)
            .spawn(|| worker::serve(socket, String::new()))?;
        self.0.push(thread);
        Ok(())
    }

    fn running(&mut self) -> usize {
        self.0.retain(|thread| !thread.is_finished());
        self.0.len()
    }
}

/// A running worker. Dropping it ends a process; a thread ends once it notices.
#[derive(Debug)]
pub(super) struct Worker {
    socket: BufReader<TimedSocket>,
    process: Option<Child>,
}

impl Worker {
    /// Starts a worker; also returns why it is not isolated, or an empty text.
    pub(super) fn start(
        place: &Scripts,
        threads: &mut WorkerThreads,
        is_ending: Arc<AtomicBool>,
    ) -> io::Result<(Self, String)> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(CHECK_INTERVAL))?;
        socket.set_write_timeout(Some(CHECK_INTERVAL))?;
        let process = if let Scripts::Process(program) = place {
            let mut command = Command::new(program);
            command.arg0("raft-kv").arg("script-worker").env_clear();
            // A terminal's signals are for the node, which may still have scripts to complete.
            command.process_group(0).stdin(OwnedFd::from(theirs));
            command.stdout(Stdio::null()).stderr(Stdio::null());
            Some(command.spawn()?)
        } else {
            let until = clock::after(START_TIME);
            let may_wait = || clock::now() < until && !is_ending.load(Ordering::Relaxed);
            threads.spawn(theirs, may_wait)?;
            None
        };
        let until = clock::after(START_TIME);
        let socket = BufReader::new(TimedSocket {
            socket,
            until,
            is_ending,
        });
        let mut worker = Self { socket, process };
        match worker.receive() {
            Ok(Message::Ready(VERSION, why)) => Ok((worker, why.escape_ascii().to_string())),
            Ok(_) => Err(io::Error::other(
                "expected a worker of this version, found another",
            )),
            Err(error) => Err(io::Error::other(worker.end(&error))),
        }
    }

    /// Sets the time after which sending and receiving fail with [`ErrorKind::TimedOut`].
    pub(super) fn set_deadline(&mut self, until: Time) {
        self.socket.get_mut().until = until;
    }

    pub(super) fn send(&mut self, message: Message) -> io::Result<()> {
        message.write(self.socket.get_mut())
    }

    pub(super) fn receive(&mut self) -> io::Result<Message> {
        Message::read(&mut self.socket)
    }

    /// Ends the worker after an error of its connection; returns the cause.
    pub(super) fn end(mut self, error: &io::Error) -> String {
        match (error.kind(), self.kill()) {
            (ErrorKind::InvalidData | ErrorKind::TimedOut, _) | (_, None) => error.to_string(),
            (_, Some(status)) => format!("it ended with {status}"),
        }
    }

    fn kill(&mut self) -> Option<std::process::ExitStatus> {
        let mut process = self.process.take()?;
        process.kill().and_then(|()| process.wait()).ok()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A socket whose operations end at a deadline, however slowly the other side sends or reads.
#[derive(Debug)]
struct TimedSocket {
    socket: UnixStream,
    until: Time,
    is_ending: Arc<AtomicBool>,
}

impl TimedSocket {
    fn repeat(&self, mut step: impl FnMut(&UnixStream) -> io::Result<usize>) -> io::Result<usize> {
        while clock::now() < self.until && !self.is_ending.load(Ordering::Relaxed) {
            match step(&self.socket) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result,
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}

impl Read for TimedSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.repeat(|mut socket| socket.read(buffer))
    }
}

impl Write for TimedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.repeat(|mut socket| socket.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: each script that was stuck in a pattern match left one more thread running.
    #[test]
    fn no_further_thread_starts_until_an_earlier_one_has_ended() {
        let mut threads = WorkerThreads::default();
        // A thread lives for as long as the other end of its socket is open.
        let mut spawn = |may_wait| {
            let (own, theirs) = UnixStream::pair().unwrap();
            threads.spawn(theirs, || may_wait).map(|()| own)
        };
        let [first, _second, _third] = [(); THREADS_MAX].map(|()| spawn(false).unwrap());
        assert!(spawn(false).is_err());
        drop(first);
        let _fourth = spawn(true).unwrap();
        assert_eq!(threads.running(), THREADS_MAX);
    }
}
