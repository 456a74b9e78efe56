//! The thread of a client: gives the sans-IO [`Client`] its sockets and its time.
//!
//! This code runs on that thread, `raft-remote`, and so do the callbacks of callers. Only `Driver::new` runs before it, and `open`
//! on a thread `raft-connect` for each attempt. `Client` chooses servers, repeats requests and buffers bytes, and does no I/O. A
//! link is one connection to a server. After `ClientInput::Closed`, the socket stays until the client answers with
//! `ClientOutput::Close`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, TryRecvError};
use mio::net::TcpStream;
use mio::{Events, Poll};
use raft_core::remote::{Client, ClientInput, ClientOutput, LinkError, LinkId};
use raft_core::{Bytes, RequestId, Span, Time};

use super::handle::{Caller, Submission};
use crate::net::dial::dial;
use crate::net::dns::TimeLimit;
use crate::net::password::Password;
use crate::net::socket_options::{give_up, keep_alive};
use crate::net::stream::Stream;
use crate::os::clock;
use crate::remote::options::RemoteOptions;
use crate::remote::socket::{READ_BYTES, Socket, links_of};
use crate::remote::waiting::{EVENTS_MAX, wait};
use crate::threads::inbox::Wakeup;
use crate::threads::{channel, spawn};

/// The reads from one socket in a turn. The second usually finds nothing, which saves another turn.
const READS: usize = 2;
/// The shortest interval of TCP keepalives: the system counts in seconds.
const KEEPALIVE_MIN: Duration = Duration::from_secs(1);
/// The longest one: the system accepts only some hours.
const KEEPALIVE_MAX: Duration = Duration::from_secs(3_600);
/// The number of these intervals without an acknowledgment after which the system gives a connection up.
const GIVE_UP_AFTER: u32 = 3;

/// The end of an attempt to connect.
struct Dialed {
    link: LinkId,
    result: io::Result<Stream<TcpStream>>,
}

/// The state of the thread of a client.
pub(super) struct Driver {
    client: Client,
    options: Arc<RemoteOptions>,
    poll: Poll,
    wakeup: Arc<Wakeup>,
    /// `None` after the last handle was dropped.
    submissions: Option<Receiver<Submission>>,
    callers: BTreeMap<RequestId, Caller>,
    /// The links that other threads are connecting, and that the client still wants.
    dialing: BTreeSet<LinkId>,
    to_dialed: channel::Sender<Dialed>,
    dialed: channel::Receiver<Dialed>,
    sockets: BTreeMap<LinkId, Socket>,
    /// The sockets that may have input.
    ready: BTreeSet<LinkId>,
    now: Time,
}

impl Driver {
    pub(super) fn new(
        client: Client,
        options: RemoteOptions,
        poll: Poll,
        wakeup: Arc<Wakeup>,
        submissions: Receiver<Submission>,
    ) -> Self {
        let (to_dialed, dialed) = channel::unbounded();
        Self {
            client,
            options: Arc::new(options),
            poll,
            wakeup,
            submissions: Some(submissions),
            callers: BTreeMap::new(),
            dialing: BTreeSet::new(),
            to_dialed,
            dialed,
            sockets: BTreeMap::new(),
            ready: BTreeSet::new(),
            now: clock::now(),
        }
    }

    /// Serves the callers until all are dropped and have their replies, and the sessions have ended. Publishes the number of retries.
    pub(super) fn run(mut self, retries: &AtomicU64) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut buffer = vec![0; READ_BYTES];
        let mut outputs = Vec::new();
        loop {
            self.wakeup.clear();
            self.now = clock::now();
            for event in &events {
                for link in links_of(event, &self.sockets) {
                    if let Some(socket) = self.sockets.get_mut(&link) {
                        socket.on_ready(event);
                        self.ready.insert(link);
                    }
                }
            }
            while let Ok(Dialed { link, result }) = self.dialed.try_recv() {
                self.connected(link, result);
            }
            for link in core::mem::take(&mut self.ready) {
                self.read(link, &mut buffer);
                self.write(link);
            }
            self.take_submissions();

            self.client.handle(self.now, ClientInput::Tick);
            self.client.drain(&mut outputs);
            retries.store(self.client.retries(), Ordering::Relaxed);
            for output in outputs.drain(..) {
                self.carry_out(output);
            }
            if self.client.is_closed() {
                return;
            }

            // The poller reports no socket again that still has input.
            let due = if self.ready.is_empty() {
                self.client.next_deadline()
            } else {
                Some(self.now)
            };
            wait(&mut self.poll, &mut events, &self.wakeup, due);
        }
    }

    /// Passes all new requests to the client. Begins to close it once the last handle was dropped.
    fn take_submissions(&mut self) {
        while let Some(submissions) = &self.submissions {
            match submissions.try_recv() {
                Ok(Submission {
                    group,
                    task,
                    caller,
                }) => {
                    let request =
                        self.client
                            .ask(self.now, group, task, Span::from(caller.timeout));
                    self.callers.insert(request, caller);
                }
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => {
                    self.submissions = None;
                    self.client.close();
                }
            }
        }
    }

    /// Carries out one output of the client.
    fn carry_out(&mut self, output: ClientOutput) {
        match output {
            ClientOutput::Connect(link, address) => self.connect(link, address),
            ClientOutput::Write(link) => self.write(link),
            ClientOutput::Close(link) => {
                self.dialing.remove(&link);
                if let Some(socket) = self.sockets.remove(&link) {
                    socket.close(self.poll.registry());
                }
            }
            ClientOutput::Done(request, result) => {
                let caller = self
                    .callers
                    .remove(&request)
                    .expect("each request ends once");
                caller.end(result);
            }
            _ => {}
        }
    }

    /// Connects on another thread, because the resolution of a name blocks.
    fn connect(&mut self, link: LinkId, address: String) {
        self.dialing.insert(link);
        let options = Arc::clone(&self.options);
        let wakeup = Arc::clone(&self.wakeup);
        let dialed = self.to_dialed.clone();
        let started = spawn("raft-connect", move || {
            let result = open(&address, &options);
            // The driver may have ended.
            let _ = dialed.send(Dialed { link, result });
            wakeup.notify();
        });
        if let Err(error) = started {
            self.connected(link, Err(error));
        }
    }

    /// Tells the client the result of an attempt to connect, and gives it the present password. Drops the connection if the client has
    /// given the link up meanwhile.
    fn connected(&mut self, link: LinkId, result: io::Result<Stream<TcpStream>>) {
        let is_wanted = self.dialing.remove(&link);
        if !is_wanted {
            return;
        }
        let socket = result.and_then(|stream| Socket::new(stream, self.poll.registry(), link));
        let input = match socket {
            Ok(socket) => {
                self.sockets.insert(link, socket);
                let password = self.options.password.as_ref();
                ClientInput::Connected(link, password.map_or_else(Bytes::new, Password::first))
            }
            Err(error) => closed(link, &error),
        };
        self.client.handle(self.now, input);
    }

    /// Passes the input of a socket to the client, or its end. The socket stays ready if it may have more after [`READS`] reads.
    fn read(&mut self, link: LinkId, buffer: &mut [u8]) {
        let Some(socket) = self.sockets.get_mut(&link) else {
            return;
        };
        for _ in 0..READS {
            match socket.read(buffer) {
                Ok(None) => return,
                Ok(Some(0)) => {
                    let input = ClientInput::Closed(link, LinkError::Ended);
                    return self.client.handle(self.now, input);
                }
                Ok(Some(count)) => {
                    let input = ClientInput::Received(link, &buffer[..count]);
                    self.client.handle(self.now, input);
                }
                Err(error) => return self.client.handle(self.now, closed(link, &error)),
            }
        }
        self.ready.insert(link);
    }

    /// Writes as much of a link's output as its socket takes, and tells the client the result. It is called when the client has new
    /// output, and after each read, which continues a write for which the socket had no room. A count of zero is no error. Even
    /// without output, it sends the bytes that TLS still holds.
    fn write(&mut self, link: LinkId) {
        let Some(socket) = self.sockets.get_mut(&link) else {
            return;
        };
        let input = match socket.write(self.client.unsent(link)) {
            Ok(count) => ClientInput::Written(link, count),
            Err(error) => closed(link, &error),
        };
        self.client.handle(self.now, input);
    }
}

/// Connects to a server. Blocks for about the patience in the options.
fn open(address: &str, options: &RemoteOptions) -> io::Result<Stream<TcpStream>> {
    #[cfg(feature = "tls")]
    let ca = options.tls_ca.as_deref();
    #[cfg(not(feature = "tls"))]
    let ca = None;
    dial(address, ca, TimeLimit::strict(options.patience))?.map(|socket| {
        socket.set_nonblocking(true)?;
        let socket = TcpStream::from_std(socket);
        // A machine that disappeared must not look like one that has nothing to say.
        let interval = options.patience.clamp(KEEPALIVE_MIN, KEEPALIVE_MAX);
        keep_alive(&socket, interval, interval)?;
        give_up(&socket, interval * GIVE_UP_AFTER)?;
        Ok(socket)
    })
}

/// Returns the input that ends a link after an error. The kind of the error tells whether another attempt may succeed.
fn closed(link: LinkId, error: &io::Error) -> ClientInput<'static> {
    use ErrorKind::{InvalidData, InvalidInput, TimedOut, Unsupported, WouldBlock};
    let error = if matches!(error.kind(), WouldBlock | TimedOut) {
        LinkError::TimedOut
    } else if matches!(error.kind(), InvalidData | InvalidInput | Unsupported) {
        // Certificates, and other settings of the client or the server.
        LinkError::Refused(error.to_string())
    } else {
        LinkError::Failed(error.to_string())
    };
    ClientInput::Closed(link, error)
}
