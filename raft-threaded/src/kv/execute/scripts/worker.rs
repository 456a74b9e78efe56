//! The worker, which runs scripts for a node.
//!
//! It has copies of the declared keys, and predicts the replies of plain commands with them, by the code that the node
//! uses. So a typical script needs one round trip. From the first other command on, the node answers each.

use std::io::{self, BufReader};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use bytes::Bytes;
use raft_core::Span;

use super::protocol::{Invocation, Message, VERSION, Words};
use super::sandbox;
use crate::kv::compute::overlay::{Overlay, Rights};
use crate::kv::execute::program::{execute_command, parse};
use crate::kv::lua::{Aborted, Host, Interpreter, sha1};
use crate::kv::parse::Parsed;
use crate::kv::resp::Reply;
use crate::kv::store::KvStore;

/// The maximum memory of the predicted commands of one run.
const PREDICTED_BYTES_MAX: usize = 256 << 10;

/// Makes this process a worker for the scripts of the server that started it; see [`Scripts::Process`].
///
/// Call it at the start of `main`, before any thread is started, if the first argument is `script-worker`. On Linux, the
/// process limits its memory, starts the program again with the same arguments, and gives up all system calls that
/// scripts do not need. It ends with the server.
///
/// ```no_run
/// fn main() -> std::process::ExitCode {
///     if std::env::args_os().nth(1).is_some_and(|word| word == "script-worker") {
///         return raft_threaded::kv::run_script_worker();
///     }
///     let mut limits = raft_threaded::kv::ClientLimits::default();
///     limits.scripts = raft_threaded::kv::Scripts::Process("/proc/self/exe".into());
///     // Start the server with `KvServer::start_with(options, &limits)`.
///     std::process::ExitCode::SUCCESS
/// }
/// ```
///
/// [`Scripts::Process`]: crate::kv::Scripts::Process
#[must_use]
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
    let mut node = BufReader::new(socket);
    let mut interpreter = Interpreter::default();
    let mut scratch = KvStore::default();
    let mut answer = Message::Ready(VERSION, why_open.into());
    loop {
        answer.write(node.get_mut())?;
        let request = Message::read(&mut node)?;
        answer = if let Message::Compile(text) = request {
            let digest = interpreter.compile(&text).map(|()| sha1(&text));
            Message::Done(Vec::new(), digest.map_or_else(Reply::Error, Reply::Bulk))
        } else if let Message::Run(invocation) = request {
            run(&invocation, &mut interpreter, &mut scratch, &mut node)
        } else {
            return Err(io::ErrorKind::InvalidData.into());
        };
    }
}

fn run(
    script: &Invocation,
    interpreter: &mut Interpreter,
    scratch: &mut KvStore,
    node: &mut BufReader<UnixStream>,
) -> Message {
    let mut state = Overlay::new(&script.excerpt, Span(0), scratch);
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
    let time = script.processor_time;
    let result = interpreter.run(&script.text, keys, arguments, time, &mut host);
    host.state.finish();
    match result {
        Ok(reply) => Message::Done(host.predicted, reply),
        Err(Aborted::Limit(error)) => Message::Aborted(host.predicted, Some(error.into())),
        Err(Aborted::Time) => Message::Aborted(host.predicted, None),
    }
}

/// The node, as a running script sees it.
struct NodeAccess<'a> {
    node: &'a mut BufReader<UnixStream>,
    state: Overlay<'a>,
    /// The commands that the node has not seen yet.
    predicted: Vec<Words>,
    /// The memory for further ones; none once the node has executed a command that `state` lacks.
    room: Option<usize>,
}

impl NodeAccess<'_> {
    fn predict(&mut self, words: &[Bytes]) -> Option<Reply> {
        let bytes = words.iter().map(|word| size_of::<Bytes>() + word.len());
        let room = self.room.take()?.checked_sub(bytes.sum())?;
        let command = parse(words, &self.state);
        // Computed commands may depend on the time of day.
        if let Ok(Parsed::Program(_)) = command {
            return None;
        }
        let reply = execute_command(command, &mut self.state).ok()?;
        self.room = Some(room);
        Some(reply)
    }
}

impl Host for NodeAccess<'_> {
    fn call(&mut self, words: Words) -> Option<Reply> {
        let predicted = self.predict(&words);
        self.predicted.push(words);
        if predicted.is_some() {
            return predicted;
        }
        let call = Message::Call(core::mem::take(&mut self.predicted));
        call.write(self.node.get_mut()).ok()?;
        let Message::Replied(reply) = Message::read(self.node).ok()? else {
            return None;
        };
        reply
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        let text = Bytes::copy_from_slice(&text[..text.len().min(super::LINE_BYTES_MAX)]);
        // If the node is gone, the next message fails, too.
        let _ = Message::Log(level.into(), text).write(self.node.get_mut());
    }
}
