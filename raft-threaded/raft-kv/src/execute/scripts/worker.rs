//! The worker, which runs scripts for a node.
//!
//! It has copies of the declared keys, and predicts the replies of plain commands with them, by the code that the node
//! uses. So a series of typical scripts needs one round trip. From the first other command on, the node
//! answers each, and the series ends with that script.

use std::io::{self, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use bytes::Bytes;
use raft_core::{Span, Time};
use raft_threaded::os::clock;

use super::protocol::{Invocation, Message, Series, Task, VERSION, Words};
use super::sandbox;
use crate::compute::overlay::{Overlay, Rights};
use crate::execute::routine::{execute_command, parse};
use crate::lua::{Aborted, Host, Interpreter, sha1};
use crate::parse::Parsed;
use crate::resp::Reply;
use crate::store::KvStore;

/// The maximum memory of the predicted commands of one run.
const PREDICTED_BYTES_MAX: usize = 256 << 10;
/// The time and the size from which answers are sent before the next script begins. The node then
/// executes their commands while the worker goes on.
const UNSENT_TIME_MAX: Span = Span(300_000);
const UNSENT_BYTES_MAX: usize = 32 << 10;

/// Makes this process a worker for the scripts of the server that started it; see [`Scripts::Process`].
///
/// Call it at the start of `main`, before any thread is started, if the first argument is `script-worker`. On Linux, the
/// process limits its memory, starts the program again with the same arguments, and gives up all system calls that
/// scripts do not need. It ends with the server.
///
/// ```no_run
/// fn main() -> std::process::ExitCode {
///     if std::env::args_os().nth(1).is_some_and(|word| word == "script-worker") {
///         return raft_kv::run_script_worker();
///     }
///     let mut limits = raft_kv::ClientLimits::default();
///     limits.scripts = raft_kv::Scripts::Process("/proc/self/exe".into());
///     // Start the server with `KvServer::start_with(options, &limits)`.
///     std::process::ExitCode::SUCCESS
/// }
/// ```
///
/// [`Scripts::Process`]: crate::Scripts::Process
pub fn run_script_worker() -> ExitCode {
    let input = io::stdin().as_fd().try_clone_to_owned();
    let socket = input.ok().map(UnixStream::from);
    let Some(socket) = socket.filter(|socket| socket.peer_addr().is_ok()) else {
        eprintln!(
            "script-worker: expected a server's socket as standard input; only a server starts this command"
        );
        return ExitCode::from(2);
    };
    let why_open = sandbox::enter().err().unwrap_or_default();
    // The end of the connection is the usual end.
    let _ = serve(socket, why_open);
    ExitCode::SUCCESS
}

/// Answers a node until the connection ends.
pub(super) fn serve(socket: UnixStream, why_open: String) -> io::Result<()> {
    let mut node = Node {
        socket: BufReader::new(socket),
        unsent: Vec::new(),
        sent: clock::now(),
    };
    let mut interpreter = Interpreter::default();
    let mut scratch = KvStore::default();
    node.send(Message::Ready(VERSION, why_open.into()))?;
    loop {
        let request = Message::read(&mut node.socket)?;
        if let Message::Compile(text) = request {
            let digest = interpreter.compile(&text).map(|()| sha1(&text));
            let reply = digest.map_or_else(Reply::Error, Reply::Bulk);
            node.send(Message::Done(Vec::new(), reply))?;
        } else if let Message::Run(series) = request {
            run_series(*series, &mut interpreter, &mut scratch, &mut node)?;
        } else {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
}

/// The connection to the node.
struct Node {
    socket: BufReader<UnixStream>,
    /// Answers that wait for further ones.
    unsent: Vec<u8>,
    /// When the last ones were sent.
    sent: Time,
}

impl Node {
    /// Sends a message after those that wait.
    fn send(&mut self, message: Message) -> io::Result<()> {
        message.encode(&mut self.unsent);
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.get_mut().write_all(&self.unsent)?;
        self.unsent.clear();
        self.unsent.shrink_to(2 * UNSENT_BYTES_MAX);
        self.sent = clock::now();
        Ok(())
    }
}

fn run_series(
    series: Series,
    interpreter: &mut Interpreter,
    scratch: &mut KvStore,
    node: &mut Node,
) -> io::Result<()> {
    let mut state = Overlay::new(&series.excerpt, Span(0), scratch);
    node.sent = clock::now();
    let end = node.sent + series.time;
    // Whether `state` is what the node will have, and there is time for another script.
    let mut goes_on = true;
    for task in series.tasks {
        if !goes_on {
            Message::Skipped.encode(&mut node.unsent);
            break;
        }
        match task {
            Task::Write(command) => {
                state.begin(Rights {
                    is_fresh: false,
                    may_write: true,
                });
                goes_on = state.execute(command).is_ok();
            }
            Task::Script(script) => {
                let is_predicted = run(
                    &script,
                    series.processor_time,
                    interpreter,
                    &mut state,
                    node,
                );
                let now = clock::now();
                goes_on = is_predicted && now <= end;
                if now - node.sent > UNSENT_TIME_MAX || node.unsent.len() > UNSENT_BYTES_MAX {
                    node.flush()?;
                }
            }
        }
    }
    node.flush()?;
    state.finish();
    Ok(())
}

/// Runs a script, and queues its last answer. Returns whether `state` has exactly its effects.
fn run(
    script: &Invocation,
    time: Span,
    interpreter: &mut Interpreter,
    state: &mut Overlay<'_>,
    node: &mut Node,
) -> bool {
    state.begin(Rights {
        is_fresh: false,
        may_write: script.may_write,
    });
    let mut host = NodeAccess {
        node,
        state,
        predicted: Vec::new(),
        room: Some(PREDICTED_BYTES_MAX),
    };
    let keys = &script.keys;
    let arguments = &script.arguments;
    let result = interpreter.run(&script.text, keys, arguments, time, &mut host);
    let is_predicted = result.is_ok() && host.room.is_some();
    let answer = match result {
        Ok(reply) => Message::Done(host.predicted, reply),
        Err(Aborted::Limit(error)) => Message::Aborted(host.predicted, Some(error.into())),
        Err(Aborted::Time) => Message::Aborted(host.predicted, None),
    };
    answer.encode(&mut node.unsent);
    is_predicted
}

/// The node, as a running script sees it.
struct NodeAccess<'a, 'base> {
    node: &'a mut Node,
    state: &'a mut Overlay<'base>,
    /// The commands that the node has not seen yet.
    predicted: Vec<Words>,
    /// The memory for further ones; none once the node has executed a command that `state` lacks.
    room: Option<usize>,
}

impl NodeAccess<'_, '_> {
    fn predict(&mut self, words: &[Bytes]) -> Option<Reply> {
        let bytes = words.iter().map(|word| size_of::<Bytes>() + word.len());
        let room = self.room.take()?.checked_sub(bytes.sum())?;
        let command = parse(words, self.state);
        // Computed commands may depend on the time of day.
        if let Ok(Parsed::Routine(_)) = command {
            return None;
        }
        let reply = execute_command(command, self.state).ok()?;
        self.room = Some(room);
        Some(reply)
    }
}

impl Host for NodeAccess<'_, '_> {
    fn call(&mut self, words: Words) -> Option<Reply> {
        let predicted = self.predict(&words);
        self.predicted.push(words);
        if predicted.is_some() {
            return predicted;
        }
        let call = Message::Call(core::mem::take(&mut self.predicted));
        self.node.send(call).ok()?;
        let Message::Replied(reply) = Message::read(&mut self.node.socket).ok()? else {
            return None;
        };
        reply
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        let text = Bytes::copy_from_slice(&text[..text.len().min(super::LINE_BYTES_MAX)]);
        // If the node is gone, the next message fails, too.
        let _ = self.node.send(Message::Log(level.into(), text));
    }
}
