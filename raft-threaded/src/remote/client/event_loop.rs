//! The thread of a client: gives the sans-IO [`Client`] its sockets and its time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TryRecvError, unbounded};
use mio::net::TcpStream;
use mio::{Events, Poll};
use raft_core::remote::{Client, ClientInput, ClientOutput, LinkError, LinkId};
use raft_core::{Bytes, RequestId, Time};

use super::handle::{Caller, Submission};
use crate::base::clock::{self, span};
use crate::base::inbox::Wakeup;
use crate::base::threads::spawn;
use crate::net::dial::dial;
use crate::net::dns::TimeLimit;
use crate::net::password::Password;
use crate::net::socket_options::{give_up, keep_alive};
use crate::net::stream::Stream;
use crate::remote::options::RemoteOptions;
use crate::remote::socket::{READ_BYTES, Socket, link_of};
use crate::remote::waiting::wait;

type Dialed = (LinkId, io::Result<Stream<TcpStream>>);

pub(super) struct Driver {
    client: Client,
    options: Arc<RemoteOptions>,
    poll: Poll,
    wakeup: Arc<Wakeup>,
    /// `None` after the last handle was dropped.
    submissions: Option<Receiver<Submission>>,
    callers: BTreeMap<RequestId, Caller>,
    dialing: BTreeSet<LinkId>,
    to_dialed: Sender<Dialed>,
    dialed: Receiver<Dialed>,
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
        let (to_dialed, dialed) = unbounded();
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

    /// Serves the callers until all are dropped and have their replies.
    pub(super) fn run(mut self, retries: &AtomicU64) {
        let mut events = Events::with_capacity(1_024);
        let mut buffer = vec![0; READ_BYTES];
        let mut outputs = Vec::new();
        loop {
            self.wakeup.clear();
            self.now = clock::now();
            for event in &events {
                if let Some(socket) = self.sockets.get_mut(&link_of(event)) {
                    socket.on_ready(event);
                    self.ready.insert(link_of(event));
                }
            }
            while let Ok((link, result)) = self.dialed.try_recv() {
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
            outputs.drain(..).for_each(|output| self.carry_out(output));
            if self.client.is_closed() {
                return;
            }
            let due = if self.ready.is_empty() {
                self.client.next_deadline()
            } else {
                Some(self.now)
            };
            wait(&mut self.poll, &mut events, &self.wakeup, due);
        }
    }

    fn take_submissions(&mut self) {
        while let Some(submissions) = &self.submissions {
            match submissions.try_recv() {
                Ok(Submission {
                    group,
                    task,
                    caller,
                }) => {
                    let request = self.client.ask(self.now, group, task, span(caller.timeout));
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
            ClientOutput::Done(request, result) => self
                .callers
                .remove(&request)
                .expect("each request ends once")
                .end(result),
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
            // The driver may have ended.
            let _ = dialed.send((link, open(&address, &options)));
            wakeup.notify();
        });
        if let Err(error) = started {
            self.connected(link, Err(error));
        }
    }

    fn connected(&mut self, link: LinkId, result: io::Result<Stream<TcpStream>>) {
        if !self.dialing.remove(&link) {
            return;
        }
        let input = match result.and_then(|stream| Socket::new(stream, self.poll.registry(), link))
        {
            Ok(socket) => {
                self.sockets.insert(link, socket);
                ClientInput::Connected(
                    link,
                    self.options
                        .password
                        .as_ref()
                        .map_or_else(Bytes::new, Password::first),
                )
            }
            Err(error) => closed(link, &error),
        };
        self.client.handle(self.now, input);
    }

    fn read(&mut self, link: LinkId, buffer: &mut [u8]) {
        // The second read usually finds nothing, and saves a turn.
        for _ in 0..2 {
            match self
                .sockets
                .get_mut(&link)
                .map_or(Ok(None), |socket| socket.read(buffer))
            {
                Ok(None) => return,
                Ok(Some(0)) => {
                    return self
                        .client
                        .handle(self.now, ClientInput::Closed(link, LinkError::Ended));
                }
                Ok(Some(count)) => self
                    .client
                    .handle(self.now, ClientInput::Received(link, &buffer[..count])),
                Err(error) => return self.client.handle(self.now, closed(link, &error)),
            }
        }
        self.ready.insert(link);
    }

    fn write(&mut self, link: LinkId) {
        if let Some(socket) = self.sockets.get_mut(&link) {
            let written = socket.write(self.client.unsent(link));
            let input = written.map_or_else(
                |error| closed(link, &error),
                |count| ClientInput::Written(link, count),
            );
            self.client.handle(self.now, input);
        }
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
        // The system counts in seconds, and only up to some hours.
        let patience = options
            .patience
            .clamp(Duration::from_secs(1), Duration::from_secs(3_600));
        keep_alive(&socket, patience, patience)?;
        give_up(&socket, patience * 3)?;
        Ok(socket)
    })
}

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
