//! The transport: one gRPC stream to each peer. One task for each means that none delays another.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use raft_threaded::raft_core::Bytes;
use raft_threaded::{Mailbox, Transport};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status, Streaming};

use crate::proto::peer_client::PeerClient;
use crate::proto::peer_server::{Peer, PeerServer};
use crate::proto::{Closed, Letter};

/// A note has up to 4 MiB, the default limit of tonic, and a letter can be 8 MiB longer.
const LETTER_BYTES_MAX: usize = 12 << 20;
/// The capacity of the queue for one peer. The flow control of Raft keeps most of it empty.
const LETTERS_MAX: usize = 512;
const TIMEOUT: Duration = Duration::from_secs(2);

pub struct Peers {
    mailbox: Mailbox,
    runtime: Handle,
    queues: BTreeMap<String, Sender<Letter>>,
}

impl Peers {
    pub fn new(mailbox: Mailbox) -> Self {
        Self {
            mailbox,
            runtime: Handle::current(),
            queues: BTreeMap::new(),
        }
    }
}

impl Transport for Peers {
    fn send(&mut self, address: &str, message: Bytes) {
        self.queues.retain(|_, queue| !queue.is_closed());
        let queue = self.queues.entry(address.into()).or_insert_with(|| {
            let (queue, letters) = mpsc::channel(LETTERS_MAX);
            let task = carry(address.into(), letters, self.mailbox.clone());
            self.runtime.spawn(task);
            queue
        });
        if queue.try_send(Letter { message }).is_err() {
            self.mailbox.peer_unreachable(address);
        }
    }
}

/// Sends letters until the connection fails, and then finds out whether the peer has died.
async fn carry(address: String, letters: Receiver<Letter>, mailbox: Mailbox) {
    let _ = stream(&address, letters).await;
    mailbox.peer_unreachable(&address);
    // A process that ends may close its connections just before its port.
    sleep(Duration::from_millis(10)).await;
    if let Ok(Err(error)) = timeout(TIMEOUT, TcpStream::connect(&address)).await
        && error.kind() == ErrorKind::ConnectionRefused
    {
        mailbox.peer_down(&address);
    }
}

async fn stream(address: &str, letters: Receiver<Letter>) -> crate::Result<()> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(TIMEOUT)
        .http2_keep_alive_interval(TIMEOUT)
        .keep_alive_timeout(TIMEOUT);
    let mut peer = PeerClient::new(endpoint.connect().await?);
    peer.deliver(ReceiverStream::new(letters)).await?;
    Ok(())
}

pub struct Inbox(Mailbox);

pub fn service(mailbox: Mailbox) -> PeerServer<Inbox> {
    PeerServer::new(Inbox(mailbox)).max_decoding_message_size(LETTER_BYTES_MAX)
}

#[tonic::async_trait]
impl Peer for Inbox {
    async fn deliver(&self, call: Request<Streaming<Letter>>) -> Result<Response<Closed>, Status> {
        let mut letters = call.into_inner();
        // If the mailbox is full, the end of the stream tells the sender that a letter was lost.
        while let Some(letter) = letters.message().await?
            && self.0.deliver(letter.message)
        {}
        Ok(Response::new(Closed {}))
    }
}
