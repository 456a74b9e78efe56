//! The process of a host, as the test sees it.
//!
//! Invariant: each order gets one answer. If the process ends first, the answer is `Unknown`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_core::{GroupId, NodeId};
use rustix::process::{Pid, Signal, kill_process};

use super::program::{Answer, Order, Replica, SETTINGS, Settings, Status};
use crate::support::eventually;

/// The time after which a missing answer fails the test.
const PATIENCE: Duration = Duration::from_secs(60);

type Callback = Box<dyn FnOnce(Answer) + Send>;

/// The socket to a process, and the orders without an answer.
#[derive(Default)]
struct Connection {
    socket: Mutex<Option<UnixStream>>,
    waiting: Mutex<BTreeMap<u64, Callback>>,
    next: AtomicU64,
}

impl Connection {
    /// Passes on the answers until the process ends.
    fn receive(&self, socket: UnixStream) {
        let mut answers = BufReader::new(socket);
        let mut line = String::new();
        // A kill may cut the last line.
        while answers.read_line(&mut line).is_ok() && line.ends_with('\n') {
            let (number, answer): (u64, Answer) = serde_json::from_str(&line).unwrap();
            let done = self.waiting.lock().unwrap().remove(&number).unwrap();
            done(answer);
            line.clear();
        }
        *self.socket.lock().unwrap() = None;
        let waiting = std::mem::take(&mut *self.waiting.lock().unwrap());
        for done in waiting.into_values() {
            done(Answer::Unknown("the process has ended".to_string()));
        }
    }
}

pub(super) struct Process {
    pub(super) node: NodeId,
    settings: Settings,
    connection: Arc<Connection>,
    /// The process, and the thread that receives its answers.
    running: Mutex<Option<(Child, JoinHandle<()>)>>,
    /// The latest status of each start.
    statuses: Mutex<BTreeMap<u64, Status>>,
}

impl Process {
    pub(super) fn new(node: NodeId, settings: Settings) -> Self {
        Self {
            node,
            settings,
            connection: Arc::default(),
            running: Mutex::default(),
            statuses: Mutex::default(),
        }
    }

    /// Starts the process. Call it on the thread of the test, whose name selects the test in the process.
    pub(super) fn start(&self) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let log = self.settings.data.with_extension("log");
        let log = File::options().create(true).append(true).open(log).unwrap();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--nocapture", "--exact", thread::current().name().unwrap()])
            .env(SETTINGS, serde_json::to_string(&self.settings).unwrap())
            .stdin(OwnedFd::from(theirs))
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        *self.connection.socket.lock().unwrap() = Some(ours.try_clone().unwrap());
        let connection = Arc::clone(&self.connection);
        let receiver = thread::Builder::new().spawn(move || connection.receive(ours));
        *self.running.lock().unwrap() = Some((child, receiver.unwrap()));
    }

    /// Ends the process as `kill -9` does, if it runs.
    pub(super) fn end(&self) -> Option<ExitStatus> {
        let (mut child, receiver) = self.running.lock().unwrap().take()?;
        let _ = child.kill();
        let status = child.wait().ok();
        receiver.join().ok().and(status)
    }

    /// Kills the process, and checks that it had not ended by itself.
    pub(super) fn kill(&self) {
        let signal = self.end().and_then(|status| status.signal());
        assert_eq!(signal, Some(Signal::KILL.as_raw()), "host {}", self.node);
    }

    pub(super) fn data(&self) -> &Path {
        &self.settings.data
    }

    pub(super) fn client_port(&self) -> String {
        format!("127.0.0.1:{}", self.settings.client_port)
    }

    pub(super) fn id(&self) -> u32 {
        self.running.lock().unwrap().as_ref().unwrap().0.id()
    }

    pub(super) fn signal(&self, signal: Signal) {
        let id = Pid::from_raw(self.id().try_into().unwrap()).unwrap();
        kill_process(id, signal).unwrap();
    }

    /// Sends an order without waiting for the answer.
    pub(super) fn send(&self, order: &Order, done: impl FnOnce(Answer) + Send + 'static) {
        let connection = &self.connection;
        let mut socket = connection.socket.lock().unwrap();
        let Some(socket) = socket.as_mut() else {
            return done(Answer::Refused("the process does not run".to_string()));
        };
        let number = connection.next.fetch_add(1, Ordering::Relaxed);
        let done = Box::new(done);
        connection.waiting.lock().unwrap().insert(number, done);
        let line = serde_json::to_string(&(number, order)).unwrap() + "\n";
        // If the process has ended, the receiving thread answers.
        let _ = socket.write_all(line.as_bytes());
    }

    /// Returns the number of orders without an answer.
    pub(super) fn waiting(&self) -> usize {
        self.connection.waiting.lock().unwrap().len()
    }

    pub(super) fn ask(&self, order: &Order) -> Answer {
        let (answer, answered) = mpsc::channel();
        self.send(order, move |received| drop(answer.send(received)));
        let answer = answered.recv_timeout(PATIENCE);
        answer.unwrap_or_else(|_| panic!("host {} does not answer {order:?}", self.node))
    }

    /// Repeats an order until it succeeds.
    pub(super) fn insist(&self, order: &Order) {
        let mut last = LastWords::default();
        poll("the success of an order", || match self.ask(order) {
            Answer::Done => Some(()),
            answer => {
                last.0 = format!("host {} answers {order:?} with {answer:?}", self.node);
                None
            }
        });
    }

    /// Returns the status, and checks what has to hold under all faults.
    pub(super) fn status(&self) -> Status {
        let (node, settings) = (self.node, &self.settings);
        let status = match self.ask(&Order::Status) {
            Answer::Status(status) => status,
            answer => panic!("host {node} has no status: {answer:?}"),
        };
        assert_eq!(status.halted, 0, "no replica halts on host {node}");
        let bound = settings.log_bytes_max * 3 / 2 + 3 * settings.segment_bytes;
        assert!(status.file_bytes <= bound, "host {node}: {status:?}");
        let mut statuses = self.statuses.lock().unwrap();
        statuses.insert(status.boot, status.clone());
        status
    }

    /// Returns the sum of a counter over all starts, as far as `status` has seen it.
    pub(super) fn total(&self, counter: impl Fn(&Status) -> u64) -> u64 {
        self.statuses.lock().unwrap().values().map(counter).sum()
    }

    pub(super) fn replicas(&self) -> BTreeMap<GroupId, Replica> {
        match self.ask(&Order::Groups) {
            Answer::Groups(replicas) => replicas,
            answer => panic!("host {} lists no groups: {answer:?}", self.node),
        }
    }
}

/// Waits as `eventually` does, but asks less often, because a status takes a host time for each of its groups.
pub(super) fn poll<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    eventually(what, || {
        ask().or_else(|| {
            thread::park_timeout(Duration::from_millis(40));
            None
        })
    })
}

/// The latest reason for waiting, which is printed if the wait fails.
#[derive(Default)]
pub(super) struct LastWords(pub(super) String);

impl Drop for LastWords {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", self.0);
        }
    }
}
