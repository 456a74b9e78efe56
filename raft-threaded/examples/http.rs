//! A custom transport: servers that communicate over HTTP, like those of the Python library *consensual*.
//!
//! Each message is the body of a `POST /`. One thread serves each destination, and one each accepted connection. This
//! is enough to show the duties of a [`Transport`].

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};
use raft_core::{Bytes, NodeId};
use raft_threaded::conformance::{self, Journal, TestEnvironment};
use raft_threaded::{InitialMember, Mailbox, Server, ServerOptions, StartError, Transport};

/// Capacity of the queue for one address. When it is full, new messages are dropped.
const MESSAGES_WAITING: usize = 256;
/// Maximum number of destinations.
const WAYS_MAX: usize = 64;
/// Maximum length of a received message.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
const PATIENCE: Duration = Duration::from_secs(2);

/// Sends messages over HTTP.
#[derive(Debug)]
pub struct Http {
    ways: BTreeMap<String, Sender<Bytes>>,
    address: String,
    ended: Arc<AtomicBool>,
    listening: Option<JoinHandle<()>>,
}

impl Http {
    /// Listens on an address, and delivers received messages to the mailbox.
    ///
    /// # Errors
    ///
    /// If the address is in use.
    pub fn open(address: &str, mailbox: Mailbox) -> io::Result<Self> {
        let listener = TcpListener::bind(address)?;
        let ended = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&ended);
        let listening = thread::Builder::new().spawn(move || {
            for stream in listener.incoming().flatten() {
                if until.load(Ordering::Relaxed) {
                    break;
                }
                let mailbox = mailbox.clone();
                let taking = thread::Builder::new().spawn(move || take_in(&stream, &mailbox));
                // If the thread cannot be started, the connection is closed and the sender tries again.
                drop(taking);
            }
        })?;
        Ok(Self {
            ways: BTreeMap::new(),
            address: address.to_string(),
            ended,
            listening: Some(listening),
        })
    }
}

impl Drop for Http {
    /// Stops listening, because another server may want to use the address.
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
        let woken = TcpStream::connect(&self.address).is_ok();
        if let Some(listening) = self.listening.take().filter(|_| woken) {
            drop(listening.join());
        }
    }
}

impl Transport for Http {
    fn send(&mut self, address: &str, message: Bytes) {
        // Messages can contain any address for the reply, so limit the number of threads.
        if self.ways.len() >= WAYS_MAX && !self.ways.contains_key(address) {
            return;
        }
        let way = self.ways.entry(address.to_string()).or_insert_with(|| {
            let (way, messages) = crossbeam_channel::bounded(MESSAGES_WAITING);
            let to = address.to_string();
            drop(thread::Builder::new().spawn(move || carry(&to, &messages)));
            way
        });
        // If the queue is full, the message is dropped.
        let _ = way.try_send(message);
    }
}

/// Sends messages to one address. Reuses the connection as long as possible.
fn carry(address: &str, messages: &Receiver<Bytes>) {
    let mut connection = None;
    for message in messages {
        let sent = connection
            .take()
            .map_or_else(|| connect(address), Ok)
            .and_then(|connected| post(connected, address, &message));
        connection = sent.ok();
    }
}

fn connect(address: &str) -> io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    Ok(BufReader::new(stream))
}

fn post(
    mut connection: BufReader<TcpStream>,
    address: &str,
    message: &[u8],
) -> io::Result<BufReader<TcpStream>> {
    let length = message.len();
    let head = format!("POST / HTTP/1.1\r\nHost: {address}\r\nContent-Length: {length}\r\n\r\n");
    let stream = connection.get_mut();
    stream.write_all(&[head.as_bytes(), message].concat())?;
    match length_of_body(&mut connection)? {
        Some(_) => Ok(connection),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Reads the head of a request or response, and returns the length of the body. Returns `None` if the connection was
/// closed.
fn length_of_body(connection: &mut impl BufRead) -> io::Result<Option<usize>> {
    let (mut length, mut line) = (0, String::new());
    loop {
        line.clear();
        if connection.by_ref().take(4 << 10).read_line(&mut line)? == 0 {
            return Ok(None);
        }
        if line.trim_end().is_empty() {
            return Ok(Some(length));
        }
        if let Some((name, value)) = line.split_once(':')
            && name.eq_ignore_ascii_case("content-length")
        {
            let value = value.trim().parse();
            length = value.map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
        }
    }
}

fn take_in(stream: &TcpStream, mailbox: &Mailbox) -> io::Result<()> {
    let mut connection = BufReader::new(stream);
    while let Some(length) = length_of_body(&mut connection)? {
        if length > MESSAGE_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut message = Vec::new();
        connection
            .by_ref()
            .take(length as u64)
            .read_to_end(&mut message)?;
        if !mailbox.deliver(Bytes::from(message)) {
            // Another server may use this address now. Close the connection, so that the sender reconnects.
            return write!(
                connection.get_mut(),
                "HTTP/1.1 503 Service Unavailable\r\n\r\n"
            );
        }
        write!(connection.get_mut(), "HTTP/1.1 204 No Content\r\n\r\n")?;
    }
    Ok(())
}

/// Nodes with data folders and ports on this machine.
struct Folders {
    members: Vec<InitialMember>,
}

impl TestEnvironment for Folders {
    fn start(&mut self, node: NodeId) -> Result<Server<Journal>, StartError> {
        let member = self.members.iter().find(|member| member.node == node);
        let member = member.expect("there are four nodes");
        // The transport opens its own port, so this address is not used.
        let options = ServerOptions::new(&member.data, ([127, 0, 0, 1], 0).into());
        Server::start_with_transport(options, Journal::default(), |mailbox| {
            Http::open(&member.address, mailbox)
        })
    }

    fn address(&self, node: NodeId) -> String {
        let member = self.members.iter().find(|member| member.node == node);
        member
            .map(|member| member.address.clone())
            .unwrap_or_default()
    }
}

/// Runs the conformance test with four servers.
///
/// # Errors
///
/// If ports or folders are not available.
pub fn check(free_port: impl Fn() -> io::Result<u16>) -> Result<(), Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    let members = [1, 2, 3, 4].map(|node| -> io::Result<InitialMember> {
        Ok(InitialMember {
            node: NodeId(node),
            data: folder.path().join(node.to_string()),
            address: format!("127.0.0.1:{}", free_port()?),
        })
    });
    let members = members.into_iter().collect::<io::Result<Vec<_>>>()?;
    raft_threaded::init(&members[..3])?;
    raft_threaded::init_joiner(NodeId(4), &members[3].data)?;
    conformance::check(&mut Folders { members });
    println!("the servers communicate over HTTP");
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    check(|| Ok(TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port()))
}
