//! Random commands over real sockets, with clients that read slowly, and with replies and errors in any order.
//!
//! Invariant: every command gets one reply, in order. While a reply is missing, one side can proceed without a
//! timeout: the server, the replica or a client.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a test handles only the cases that it checks"
)]

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use quickcheck::{Arbitrary, Gen};
use raft_core::replica::{RequestError, SessionId, Stale};
use raft_core::{Configuration, EntryId, Options, Rejection, Restored};
use raft_threaded::front::TOKEN_MAX;
use socket2::SockRef;

use super::tests::{Issued, listen, serve};
use super::*;
use crate::fixtures::identity_with;
use crate::resp::{ReplyError, read_reply, write_request};
use crate::sizes::sized;
use crate::store::{KvCommand, KvQuery, Step};

/// The time without any event after which a test fails. Otherwise, something always happens at once.
const SILENCE: Duration = Duration::from_secs(20);
/// The size of the sockets' buffers, which the system may increase.
const SOCKET_BYTES: usize = 128 << 10;
const CLIENTS: usize = 3;

/// The expected reply to a command.
struct Expected {
    command: String,
    /// A part of the reply that no other reply contains, if possible.
    part: String,
    may_fail: bool,
}

struct Client {
    socket: TcpStream,
    /// The bytes that are still to be sent.
    unsent: VecDeque<u8>,
    received: Vec<u8>,
    expected: VecDeque<Expected>,
    /// Whether the client closes its side once it has sent everything.
    ends: bool,
    closed: bool,
    /// Whether the server has closed the connection.
    ended: bool,
}

struct World {
    random: Gen,
    poll: Poll,
    front: RespFront,
    ids: RequestIds,
    replica: Replica<KvStore>,
    /// The requests without a reply.
    requests: Vec<Issued>,
    clients: Vec<Client>,
    commands: u64,
}

fn below(random: &mut Gen, end: usize) -> usize {
    usize::try_from(u64::arbitrary(random) % end as u64).unwrap()
}

/// Returns the words of a reply, the long ones shortened.
fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => (*text).to_string(),
        Reply::Error(error) => format!("-{error}"),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(text) => String::from_utf8_lossy(&text[..text.len().min(16)]).into_owned(),
        Reply::Null | Reply::NullArray => "-null".to_string(),
        Reply::Array(replies) => {
            let shown: Vec<String> = replies.iter().map(shown).collect();
            format!("[{}]", shown.join(" "))
        }
        Reply::Map(_) => "map".to_string(),
        Reply::Typed(_, contents) => shown(contents),
    }
}

impl Client {
    fn connect(to: SocketAddr, poll: &Poll, token: Token) -> Self {
        let socket = std::net::TcpStream::connect(to).unwrap();
        socket.set_nonblocking(true).unwrap();
        SockRef::from(&socket)
            .set_recv_buffer_size(SOCKET_BYTES)
            .unwrap();
        let mut socket = TcpStream::from_std(socket);
        let interest = Interest::READABLE | Interest::WRITABLE;
        let registered = poll.registry().register(&mut socket, token, interest);
        registered.unwrap();
        Self {
            socket,
            unsent: VecDeque::new(),
            received: Vec::new(),
            expected: VecDeque::new(),
            ends: false,
            closed: false,
            ended: false,
        }
    }

    fn send(&mut self, command: &str, part: impl Into<String>, may_fail: bool) {
        let words: Vec<&str> = command.split(' ').collect();
        let mut request = Vec::new();
        write_request(&words, &mut request);
        self.unsent.extend(request);
        self.expected.push_back(Expected {
            command: command[..command.len().min(40)].to_string(),
            part: part.into(),
            may_fail,
        });
    }

    /// Sends a transaction, which is computed by the node if it contains other commands than reads and writes.
    fn send_transaction(&mut self, key: &str, first: usize, length: usize) {
        self.send("MULTI", "OK", false);
        let inner = [
            format!("SET {key} 1"),
            format!("GET {key}"),
            format!("ECHO {key}"),
            "INCRBYFLOAT shared 1".to_string(),
            "KEYS *".to_string(),
        ];
        for command in inner.iter().cycle().skip(first).take(length) {
            self.send(command, "QUEUED", false);
        }
        if first == 6 {
            self.send("DISCARD", "OK", false);
        } else {
            self.send("EXEC", "[", true);
        }
    }

    /// Returns the first command without a reply.
    fn awaits(&self) -> Option<&str> {
        self.expected.front().map(|expected| &expected.command[..])
    }

    fn is_done(&self) -> bool {
        self.unsent.is_empty() && self.expected.is_empty() && (self.ended || !self.ends)
    }

    /// Writes at most this many bytes; returns whether there was anything to do.
    fn write(&mut self, most: usize) -> bool {
        if self.unsent.is_empty() {
            let closes = self.ends && !core::mem::replace(&mut self.closed, true);
            if closes {
                // The server may have been faster, after `QUIT`.
                let _ = self.socket.shutdown(Shutdown::Write);
            }
            return closes;
        }
        let (bytes, _) = self.unsent.as_slices();
        match self.socket.write(&bytes[..bytes.len().min(most)]) {
            Ok(count) => drop(self.unsent.drain(..count)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
            Err(error) => panic!("the server has ended a connection: {error}"),
        }
        true
    }

    /// Reads at most this many bytes; returns whether there were any.
    fn read(&mut self, most: usize) -> bool {
        let mut bytes = vec![0; most];
        match self.socket.read(&mut bytes) {
            Ok(0) => {
                assert!(
                    self.expected.is_empty(),
                    "the server has ended a connection before its reply to {:?}",
                    self.awaits()
                );
                !core::mem::replace(&mut self.ended, true)
            }
            Ok(count) => {
                self.received.extend_from_slice(&bytes[..count]);
                self.check();
                true
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => false,
            Err(error) => panic!("the server has ended a connection: {error}"),
        }
    }

    /// Compares complete replies with the expected ones.
    fn check(&mut self) {
        let mut rest = &self.received[..];
        loop {
            let before = rest;
            let reply = match read_reply(&mut rest) {
                Ok(reply) => reply,
                Err(ReplyError::Io(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                    rest = before;
                    break;
                }
                Err(error) => panic!("{error}"),
            };
            let found = shown(&reply);
            let expected = self.expected.pop_front();
            let expected = expected.expect("one reply to each command");
            let failed = expected.may_fail && found.starts_with('-');
            assert!(
                failed || found.contains(&expected.part),
                "{found} is no reply to {}, expected {}",
                expected.command,
                expected.part
            );
        }
        let checked = self.received.len() - rest.len();
        self.received.drain(..checked);
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Gen::from_size_and_seed(100, seed);
        let listener = listen();
        let address = listener.local_addr().unwrap();
        // Accepted sockets have the buffers of their listener.
        SockRef::from(&*listener)
            .set_send_buffer_size(SOCKET_BYTES)
            .unwrap();
        let limits = ClientLimits {
            memory_bytes_max: 1 << (17 + below(&mut random, 10)),
            // Every command is listed as slow.
            slow: Duration::ZERO,
            ..ClientLimits::default()
        };
        let (front, poll) = serve(listener, Access::default(), CLIENTS, &limits);
        let identity = identity_with(1, 1, 1);
        let restored = Restored::new(identity, Configuration::of_voters([identity.member]));
        let replica = Replica::new(Time(1), Options::default(), restored, KvStore::default(), 0);
        let clients = 0..CLIENTS;
        let clients =
            clients.map(|client| Client::connect(address, &poll, Token(TOKEN_MAX + 2 + client)));
        Self {
            clients: clients.collect(),
            random,
            poll,
            front,
            ids: RequestIds::default(),
            replica: replica.unwrap(),
            requests: Vec::new(),
            commands: 0,
        }
    }

    fn below(&mut self, end: usize) -> usize {
        below(&mut self.random, end)
    }

    /// Lets a client send another command, or a transaction.
    fn command(&mut self, client: usize) {
        self.commands += 1;
        let number = self.commands.to_string();
        let kind = self.below(36);
        let length = self.below(3);
        let first = self.below(7);
        let client = &mut self.clients[client];
        let key = format!("k{number}.");
        match kind {
            0..8 => client.send(&format!("GET {key}"), key, true),
            8..16 => {
                let value = "x".repeat([1, 100, 20_000][length]);
                // Among routines, the port computes the reply itself, and finds no previous value.
                client.send(&format!("SET {key} {value} GET"), key, true);
            }
            16 => client.send(&format!("INCRBYFLOAT {key} {number}"), &number, true),
            17 => client.send(&format!("INCRBYFLOAT shared {number}"), "", true),
            18 => client.send(&format!("GETRANGE {key} 0 9"), "", true),
            19 => client.send(&format!("ECHO {key}"), key, false),
            20 => client.send("SELECT 0", "OK", false),
            21 => client.send("RAFT.READS STALE", "OK", false),
            22 => client.send("READWRITE", "OK", false),
            23 => client.send(&format!("RAFT.STALE GET {key}"), key, true),
            24 => client.send(&format!("WATCH {key}"), "OK", true),
            25 => client.send("UNWATCH", "OK", false),
            26 => client.send("HELLO 2", "raft_kv_version", false),
            27 => client.send("WAIT 1 0", "", false),
            28 => client.send("RAFT.SESSION", "", true),
            29 => client.send("KEYS *", "[]", true),
            30 => client.send("RAFT.STEPDOWN", "-", true),
            // Without the feature, these fail.
            31 => client.send("EVAL return(redis.call('incr',KEYS[1])) 1 shared", "", true),
            32 => client.send("EVAL return(redis.call('dbsize')) 0", "0", true),
            _ => client.send_transaction(&key, first, length),
        }
    }

    /// Returns the value that the replica has for a key, which begins with the key.
    fn value(&mut self, key: &Bytes) -> Reply {
        let length = [0, 0, 0, 0, 10, 1_000, 50_000][self.below(7)];
        Reply::Bulk([key, &vec![b'-'; length][..]].concat().into())
    }

    /// Returns the reply to a command, or to a query.
    fn outcome(&mut self, request: &Issued) -> Reply {
        match request {
            (_, Request::Query(_, query)) | (_, Request::QueryStale(query)) => match query {
                KvQuery::Get(key) => self.value(key),
                KvQuery::Versions(keys) => Reply::Array(vec![Reply::Integer(0); keys.len()]),
                _ => Reply::Integer(0),
            },
            (_, Request::Propose(KvCommand::Set { key, .. })) => self.value(key),
            (_, Request::Propose(KvCommand::All { watched, steps })) => {
                // The keys may have changed.
                if !watched.0.is_empty() && self.below(3) == 0 {
                    return Reply::NullArray;
                }
                let keys = steps.iter().flat_map(Step::keys);
                Reply::Array(keys.map(|key| self.value(key)).collect())
            }
            other => panic!("{other:?} is not expected"),
        }
    }

    fn error(&mut self) -> ClientError {
        let id = EntryId::default();
        match self.below(4) {
            0 => RequestError::Rejected(Rejection::NoQuorum).into(),
            1 => RequestError::Superseded(id).into(),
            2 => RequestError::Unknown.into(),
            _ => ClientError::Stopped,
        }
    }

    /// Answers a request.
    fn answer(&mut self, request: &Issued) {
        let error = (self.below(4) == 0).then(|| self.error());
        let mut reply = || KvReply {
            reply: self.outcome(request),
            of: None,
        };
        let result = match (&request.1, error) {
            (Request::Admin(_), _) => Err(self.error()),
            (_, Some(error)) => Err(error),
            (Request::QueryStale(_), None) => {
                let reply = reply();
                Ok(Answer::Stale(Stale { reply, age: None }))
            }
            (Request::Register | Request::EndSession(_), None) => {
                Ok(Answer::Session(SessionId(EntryId::default())))
            }
            (_, None) => Ok(Answer::Reply(reply())),
        };
        self.front.answer(request.0, result);
    }

    /// Waits for events; returns whether there were any.
    fn poll(&mut self, timeout: Duration) -> bool {
        let mut events = Events::with_capacity(64);
        self.poll.poll(&mut events, Some(timeout)).unwrap();
        for event in &events {
            if event.token().0 <= TOKEN_MAX {
                self.front.on_ready(event, self.poll.registry());
            }
        }
        !events.is_empty()
    }

    /// Does what a round of the server does, and answers some requests.
    fn turn(&mut self) {
        for _ in 0..=self.below(2) {
            let status = || unreachable!("no command here requests the status");
            self.front
                .take_requests(&mut self.ids, None, &status, &mut self.requests);
            for _ in 0..self.below(self.requests.len() + 1) {
                let place = self.below(self.requests.len());
                let request = self.requests.swap_remove(place);
                self.answer(&request);
            }
        }
        self.front
            .settled(&self.replica, &mut routines::tests::Network::default());
        // No check that is due after a while may hide that a connection was forgotten.
        self.front.clients.due.budget.is_due(Time(u64::MAX));
        self.front.flush(self.poll.registry());
    }

    /// Lets each client write and read, or not.
    fn exchange(&mut self) {
        for client in 0..CLIENTS {
            let writes = self.below(3);
            let reads = self.below(6);
            let most = [1, 100, 100_000][self.below(3)];
            if writes > 0 {
                self.clients[client].write(most);
            }
            if reads == 0 {
                self.clients[client].read(most);
            }
        }
    }

    /// Runs until every command has its reply.
    fn run(&mut self) {
        while !self.clients.iter().all(Client::is_done) {
            self.poll(Duration::ZERO);
            self.exchange();
            self.turn();
            if self.front.has_work() || !self.requests.is_empty() {
                continue;
            }
            let clients = self.clients.iter_mut();
            let went_on = clients.map(|client| client.write(usize::MAX) | client.read(1 << 16));
            if went_on.fold(false, |any, one| any | one) || self.clients.iter().all(Client::is_done)
            {
                continue;
            }
            if !self.poll(SILENCE) {
                let waiting: Vec<_> = self.clients.iter().map(Client::awaits).collect();
                let connections: Vec<_> = self.front.clients.connections.values().collect();
                panic!("no turn for {waiting:?}: {connections:#?}");
            }
        }
    }
}

/// A client waits forever if its connection has no further turn, and only `CLIENT KILL` releases it.
#[test]
fn every_command_gets_its_reply_despite_other_clients() {
    for seed in 0..sized(3, 20) {
        let mut world = World::new(seed);
        for client in 0..CLIENTS {
            for _ in 0..[1, 30, 1_500][world.below(3)] {
                world.command(client);
            }
            let end = world.below(3);
            let client = &mut world.clients[client];
            client.ends = end > 0;
            if end == 1 {
                client.send("QUIT", "OK", false);
            }
        }
        let run = AssertUnwindSafe(|| world.run());
        assert!(catch_unwind(run).is_ok(), "seed {seed} fails");
    }
}

/// `CLIENT LIST` and `CLIENT KILL` were unknown subcommands there.
#[test]
fn a_transaction_can_list_and_kill_other_clients() {
    let mut world = World::new(0);
    let client = &mut world.clients[0];
    client.send("MULTI", "OK", false);
    for command in ["CLIENT LIST", "CLIENT KILL ID 2", "SLOWLOG LEN"] {
        client.send(command, "QUEUED", false);
    }
    client.send("EXEC", "[id=1 addr=127.0. 1 0]", false);
    // The second client only waits for its end.
    world.clients[1].ends = true;
    world.clients[1].closed = true;
    world.run();
}
