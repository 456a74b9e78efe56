//! The memory of clients, with connections that `RemoteClient` would not make.
//!
//! The clients run on the threads of the tests, against a port with its own thread.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use raft_core::remote::internal::Excess;
use raft_core::replica::{Applied, Serde, StateMachine, decode_reply, encode_reply};
use raft_core::{Bytes, NodeId};

use crate::net::frame::{small_frame, take_frame};
use crate::remote::client::RemoteClient;
use crate::remote::options::{ClientPort, RemoteOptions};
use crate::server::Server;
use crate::server::network::{Network, NetworkOptions};
use crate::status::ServerStatus;

/// Counts the bytes of its commands, and answers a query with as many bytes as it asks for.
#[derive(Default)]
struct Bulk(u64);

impl StateMachine for Bulk {
    type Command = Bytes;
    type Query = usize;
    type Reply = Vec<u8>;
    type Image = Serde<u64>;

    fn apply(&mut self, entry: Applied<Bytes>) -> Vec<u8> {
        self.0 += entry.command.len() as u64;
        Vec::new()
    }

    fn query(&self, length: &usize) -> Vec<u8> {
        vec![7; *length]
    }

    fn encode_reply(reply: &Vec<u8>) -> Option<Bytes> {
        Some(encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<Vec<u8>> {
        decode_reply(bytes)
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.0)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.0 = image.0;
    }
}

fn start(change: impl FnOnce(&mut ClientPort)) -> (Network, Server<Bulk>, SocketAddr) {
    let network = Network::new().unwrap();
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let options = NetworkOptions::default();
    let server = network.start(options, disk, Bulk::default()).unwrap();
    let client = server.client().with_timeout(Duration::from_secs(60));
    client.query(0_usize).expect("a leader");
    let mut port = ClientPort::new("127.0.0.1:0".parse().unwrap());
    change(&mut port);
    let address = server.serve_clients(port).unwrap();
    (network, server, address)
}

fn patient_client(address: SocketAddr) -> RemoteClient<Bulk> {
    let mut options = RemoteOptions::new([address.to_string()]);
    options.timeout = Duration::from_secs(120);
    options.patience = Duration::from_secs(60);
    RemoteClient::new(options).unwrap()
}

/// Waits until the status has something.
fn wait_for(server: &Server<Bulk>, found: impl Fn(&ServerStatus) -> bool) {
    while !found(&server.status().unwrap()) {
        thread::park_timeout(Duration::from_millis(10));
    }
}

#[test]
fn large_requests_of_many_clients_share_the_memory_limit() {
    const CLIENTS: usize = 12;
    const COMMAND_BYTES: usize = 1 << 20;
    let (_network, server, address) = start(|port| {
        port.memory_bytes_max = 4 << 20;
        port.request_bytes_max = 2 << 20;
    });
    let (done, replies) = crossbeam_channel::unbounded();
    let clients = (0..CLIENTS).map(|_| {
        let client = patient_client(address);
        for _ in 0..4 {
            let done = done.clone();
            let command = Bytes::from(vec![1; COMMAND_BYTES]);
            let reply = move |reply| done.send(reply).unwrap();
            client.submit(&command, reply).unwrap();
        }
        client
    });
    let clients: Vec<_> = clients.collect();
    let mut most = 0;
    for _ in 0..4 * CLIENTS {
        let status = server.status().unwrap();
        assert_eq!(status.client_memory_limit_bytes, Some(4 << 20));
        most = most.max(status.client_memory_bytes.unwrap());
        replies.recv().unwrap().unwrap();
    }
    // Small requests and replies are counted later.
    assert!(most < (4 << 20) + (64 << 10), "{most} bytes were in use");
    assert_eq!(clients.iter().map(RemoteClient::retries).sum::<u64>(), 0);
    drop(clients);
    wait_for(&server, |status| status.client_memory_bytes == Some(0));
}

/// Returns the frame of a linearizable query.
fn query(id: u64, query: &[u8]) -> Bytes {
    small_frame(&[&id.to_le_bytes()[..], &[2, 0], query].concat())
}

/// Connects and sends a hello, then `more`.
fn connect(address: SocketAddr, more: &[u8]) -> TcpStream {
    let sent = [&small_frame(b"raft-cli\x01\0\x05\0\0\0"), more].concat();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(&sent).unwrap();
    stream
}

/// Regression: requests that were sent in part kept all others waiting for ten minutes.
#[test]
fn a_stalled_upload_is_closed_for_another_clients_request() {
    const COMMAND_BYTES: usize = 1 << 20;
    let (_network, server, address) = start(|port| {
        port.request_bytes_max = COMMAND_BYTES as u64;
        port.memory_bytes_max = 2 * COMMAND_BYTES + (64 << 10);
    });
    let command = Bytes::from(vec![1; COMMAND_BYTES]);
    let upload = query(1, &command);
    let _stalled = [(); 2].map(|()| connect(address, &upload[..100]));
    let occupied = Some(2 * COMMAND_BYTES as u64);
    wait_for(&server, |status| status.client_memory_bytes > occupied);
    let client = patient_client(address);
    assert_eq!(client.propose(&command), Ok(Vec::new()));
    assert_eq!(server.status().unwrap().refused_clients, Some(1));
}

#[test]
fn a_client_that_never_reads_is_disconnected_with_the_reason() {
    let (_network, server, address) = start(|port| port.waiting_bytes_max = 1);
    let mut sent = BytesMut::new();
    for id in 1..=500 {
        sent.extend_from_slice(&query(id, &encode_reply(&(256 << 10))));
    }
    let mut stream = connect(address, &sent);
    wait_for(&server, |status| status.refused_clients == Some(1));

    let mut input = BytesMut::new();
    let mut chunk = vec![0; 64 << 10];
    let mut answers = 0;
    let reason = loop {
        match take_frame(&mut input, u64::MAX).unwrap() {
            None => {
                let count = stream.read(&mut chunk).unwrap();
                assert!(count > 0, "no reason after {answers} answers");
                input.extend_from_slice(&chunk[..count]);
            }
            Some(body) if body.starts_with(b"raft-cli") => {
                // The code after the version is zero in a welcome.
                if body[12] != 0 {
                    break String::from_utf8_lossy(&body[13..]).into_owned();
                }
            }
            Some(body) => {
                assert_eq!(body[8], 0, "expected a reply, found {body:?}");
                answers += 1;
            }
        }
    };
    assert!(answers < 500, "all answers arrived");
    assert_eq!(reason, Excess::Pipeline.describe(""));
}
