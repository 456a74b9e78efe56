//! Tests of the limits of a turn, with many clients over real sockets.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use mio::{Events, Poll};

use super::tests::{Issued, TEST_TIMEOUT, kept, no_status, serve};
use super::turn_budget::{BYTES_MAX, ITEMS_MAX};
use super::*;
use crate::net::listener::listen;

/// The length of a value that a socket takes at once.
const VALUE_BYTES: usize = 48 << 10;
/// The number of clients whose values exceed a turn.
const VALUES: usize = BYTES_MAX / VALUE_BYTES + 10;

/// The server, with clients that have all sent the same bytes.
struct BusyPort {
    poll: Poll,
    front: RespFront,
    ids: RequestIds,
    clients: Vec<TcpStream>,
}

impl BusyPort {
    fn new(count: usize, input: &str) -> Self {
        let listener = listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), "clients").unwrap();
        let address = listener.local_addr().unwrap();
        let limits = ClientLimits::default();
        let (mut front, mut poll, _) = serve(listener, Access::default(), count, &limits);
        let mut events = Events::with_capacity(count);
        let mut clients = Vec::new();
        while clients.len() < count {
            let mut client = TcpStream::connect(address).unwrap();
            client.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
            client.write_all(input.as_bytes()).unwrap();
            clients.push(client);
            while front.connections.len() < clients.len() {
                poll.poll(&mut events, Some(TEST_TIMEOUT)).unwrap();
                assert!(!events.is_empty(), "the server accepts the client");
                for event in &events {
                    front.on_ready(event, poll.registry());
                }
            }
        }
        Self {
            poll,
            front,
            ids: RequestIds::default(),
            clients,
        }
    }

    /// Runs a turn with several rounds, like the main loop.
    fn turn(&mut self) -> Vec<Issued> {
        let mut events = Events::with_capacity(self.clients.len());
        if self.front.has_work() {
            self.poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        } else {
            self.poll.poll(&mut events, Some(TEST_TIMEOUT)).unwrap();
            assert!(!events.is_empty(), "more commands are expected");
        }
        for event in &events {
            self.front.on_ready(event, self.poll.registry());
        }
        let mut requests = Vec::new();
        for _ in 0..8 {
            self.front
                .take_requests(&mut self.ids, &no_status, &mut requests);
        }
        self.front.flush(self.poll.registry());
        requests
    }

    /// Runs turns until the server has issued this many requests, with at most `turn_max` in each.
    fn requests(&mut self, count: usize, turn_max: usize) -> Vec<Issued> {
        let mut requests = Vec::new();
        while requests.len() < count {
            let taken = self.turn();
            assert!(taken.len() <= turn_max, "{} requests", taken.len());
            requests.extend(taken);
        }
        requests
    }
}

/// Regression: a thousand pipelines made one turn last seconds, and the leader was replaced.
#[test]
fn pipelines_share_a_turn_and_are_served_in_rotation() {
    const CLIENTS: usize = 7;
    let mut port = BusyPort::new(CLIENTS, &"GET a\r\n".repeat(2 * TURN_COMMANDS));
    let requests = port.requests(CLIENTS * 2 * TURN_COMMANDS, ITEMS_MAX + TURN_COMMANDS);

    let first_half = requests[..CLIENTS * TURN_COMMANDS].iter();
    let served = first_half.map(|request| port.front.asked.get(request.0).unwrap().token);
    assert_eq!(BTreeSet::from_iter(served).len(), CLIENTS);
}

#[test]
fn large_commands_are_read_in_several_turns() {
    let value = "x".repeat(VALUE_BYTES);
    let command = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${VALUE_BYTES}\r\n{value}\r\n");
    let mut port = BusyPort::new(VALUES, &command);
    let requests = port.requests(VALUES, BYTES_MAX / VALUE_BYTES + 1);
    assert_eq!(requests.len(), VALUES);
}

#[test]
fn large_replies_are_written_in_several_turns() {
    let mut port = BusyPort::new(VALUES, "GET a\r\n");
    let value = Bytes::from(vec![b'x'; VALUE_BYTES]);
    for request in port.requests(VALUES, VALUES) {
        let reply = kept(Reply::Bulk(value.clone()));
        port.front.answer(request.0, Ok(reply));
    }

    assert!(port.front.flush(port.poll.registry()), "more replies wait");
    assert!(!port.front.flush(port.poll.registry()));
    for client in &mut port.clients {
        let mut reply = vec![0; format!("${VALUE_BYTES}\r\n").len() + VALUE_BYTES + 2];
        client.read_exact(&mut reply).unwrap();
        assert!(reply.ends_with(b"x\r\n"));
    }
}
