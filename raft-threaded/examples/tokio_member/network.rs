//! Whole messages over TCP, without encryption or authentication: keep strangers from the port.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::{Buf, Bytes};
use raft_core::engine::Endpoint;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const QUEUE_MESSAGES: usize = 256;
/// A connection is given up after this time without progress.
const STALL: Duration = Duration::from_secs(2);
const IDLE: Duration = Duration::from_secs(600);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The sockets of tokio, or those of a simulator.
pub(crate) trait Listener: Send + Sync + 'static {
    type Stream: AsyncRead + AsyncWrite + Send + Unpin;
    fn accept(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;
    fn connect(address: &str) -> impl Future<Output = io::Result<Self::Stream>> + Send;
}

pub(crate) struct Network<L> {
    listener: L,
    queues: BTreeMap<String, Sender<Bytes>>,
    arrivals: (Sender<Bytes>, Receiver<Bytes>),
    tasks: JoinSet<io::Result<()>>,
}

impl<L: Listener> Network<L> {
    pub(crate) fn new(listener: L) -> Self {
        Self {
            listener,
            queues: BTreeMap::new(),
            arrivals: mpsc::channel(QUEUE_MESSAGES),
            tasks: JoinSet::new(),
        }
    }

    /// Never waits: a full queue loses the message, and the engine repeats it.
    pub(crate) fn send(&mut self, address: String, message: Bytes) {
        let queue = self.queues.entry(address).or_insert_with_key(|address| {
            let (queue, messages) = mpsc::channel(QUEUE_MESSAGES);
            self.tasks.spawn(send_to::<L>(address.clone(), messages));
            queue
        });
        queue.try_send(message).ok();
    }

    pub(crate) async fn receive(&mut self) -> Bytes {
        loop {
            tokio::select! {
                Some(message) = self.arrivals.1.recv() => return message,
                Some(_) = self.tasks.join_next() => {}
                accepted = self.listener.accept() => match accepted {
                    Ok(stream) => drop(self.tasks.spawn(read(stream, self.arrivals.0.clone()))),
                    Err(_) => sleep(RETRY_PAUSE).await,
                },
            }
        }
    }
}

async fn read(mut stream: impl AsyncRead + Unpin, arrivals: Sender<Bytes>) -> io::Result<()> {
    loop {
        let length = timeout(IDLE, stream.read_u64_le()).await??;
        if length > Endpoint::MESSAGE_BYTES_MAX {
            return Err(ErrorKind::InvalidData.into());
        }
        let (mut rest, mut message) = ((&mut stream).take(length), Vec::new());
        timeout(IDLE, rest.read_to_end(&mut message)).await??;
        arrivals.send(message.into()).await.ok();
    }
}

async fn send_to<L: Listener>(address: String, mut messages: Receiver<Bytes>) -> io::Result<()> {
    while let Err(error) = write::<L>(&address, &mut messages).await {
        tracing::debug!("cannot send to {address}: {error}");
        sleep(RETRY_PAUSE).await;
        // Old messages would only delay new ones.
        while messages.try_recv().is_ok() {}
    }
    Ok(())
}

/// Connects for the next message, and writes until an error, or until the reader may soon close.
async fn write<L: Listener>(address: &str, messages: &mut Receiver<Bytes>) -> io::Result<()> {
    let mut next = messages.recv().await;
    let mut stream = timeout(STALL, L::connect(address)).await??;
    while let Some(message) = next {
        let length = (message.len() as u64).to_le_bytes();
        let mut frame = Buf::chain(&length[..], message);
        while frame.has_remaining() {
            timeout(STALL, stream.write_buf(&mut frame)).await??;
        }
        next = timeout(IDLE / 2, messages.recv()).await?;
    }
    Ok(())
}
