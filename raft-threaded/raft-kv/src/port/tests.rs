//! Tests of the RESP server over real sockets, without a replica.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::sync::Arc;
use std::task::Wake;
use std::time::Duration;

use mio::{Events, Interest, Poll, Token};
use raft_core::replica::{RequestError, Stale};
use raft_core::{Consistency, Rejection};
use raft_threaded::Password;
use raft_threaded::front::TOKEN_MAX;
use raft_threaded::net::Endpoint;

use super::turn_budget::TurnBudget;
use super::*;
use crate::execute::Scripts;
use crate::fixtures::{assert_contains, assert_matches};
use crate::store::{KvCommand, KvQuery, Step};

/// The time limit after which a test fails; no result depends on it.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The memory for clients.
const MEMORY: usize = 64 << 20;

/// A request of the server to its replica.
pub(super) type Issued = (RequestId, Request<KvStore>);

/// The server, with one client.
struct TestPort {
    poll: Poll,
    front: RespFront,
    ids: RequestIds,
    client: BufReader<TcpStream>,
}

pub(super) fn no_status() -> ServerStatus {
    unreachable!("no test here requests the status")
}

/// Returns a server that accepts clients at once, with its poller and what wakes that.
pub(super) fn serve(
    listener: Listener,
    access: Access,
    clients_max: usize,
    limits: &ClientLimits,
) -> (RespFront, Poll) {
    let timeout = Span::from(TEST_TIMEOUT * 100);
    let limits = ClientLimits {
        scripts: Scripts::Thread,
        ..limits.clone()
    };
    let mut front = RespFront::new(listener, access, clients_max, &limits, (timeout, 0));
    front.listening.leader_wait_until = None;
    front.timekeeper = None;
    front.quota.measure_at = Time(u64::MAX);
    let poll = Poll::new().unwrap();
    // The tokens above it are for the sockets of clients.
    let waker = waker(&poll, Token(TOKEN_MAX + 1));
    let acceptor = Acceptor::without_tls();
    front.start(poll.registry(), acceptor, &waker).unwrap();
    (front, poll)
}

/// Returns a waker that ends the next or the present wait of a poller.
pub(super) fn waker(poll: &Poll, token: Token) -> Waker {
    struct OfPoller(mio::Waker);

    impl Wake for OfPoller {
        fn wake(self: Arc<Self>) {
            self.0.wake().unwrap();
        }
    }

    Arc::new(OfPoller(mio::Waker::new(poll.registry(), token).unwrap())).into()
}

/// Returns a listener on this machine.
pub(super) fn listen() -> Listener {
    let any_port = (Ipv4Addr::LOCALHOST, 0).into();
    Endpoint::new(any_port).listen().unwrap()
}

impl TestPort {
    fn open() -> Self {
        Self::with_access(Access::default())
    }

    fn with_access(access: Access) -> Self {
        let listener = listen();
        let address = listener.local_addr().unwrap();
        let limits = ClientLimits {
            memory_bytes_max: MEMORY,
            slow: Duration::from_millis(100),
            ..ClientLimits::default()
        };
        let (front, poll) = serve(listener, access, 2, &limits);
        let client = TcpStream::connect(address).unwrap();
        client.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        Self {
            poll,
            front,
            ids: RequestIds::default(),
            client: BufReader::new(client),
        }
    }

    /// Sends commands, one per line, and runs the server until it has issued this many requests.
    fn requests_for(&mut self, commands: &str, count: usize) -> Vec<Issued> {
        let client = self.client.get_mut();
        client.write_all(commands.as_bytes()).unwrap();
        let mut requests = Vec::new();
        while requests.len() < count {
            if self.front.has_work() {
                self.poll_for(Duration::ZERO);
            } else {
                self.handle_events(&format!("expected {count} requests, found {requests:?}"));
            }
            requests.extend(self.take_requests());
        }
        requests
    }

    /// Returns the requests that the server issues in a new turn, for input that it has already received.
    fn take_requests(&mut self) -> Vec<Issued> {
        let mut requests = Vec::new();
        loop {
            self.front.intake.spent = TurnBudget::default();
            self.front.intake.spent_on_reserve = TurnBudget::default();
            self.front
                .take_requests(&mut self.ids, None, &no_status, &mut requests);
            // On a busy machine, any command can use up the time.
            if !self.front.intake.spent.is_overtime() {
                return requests;
            }
        }
    }

    /// Writes all output to a client that reads it and sends nothing.
    fn write_all(&mut self) {
        let mut scratch = vec![0; 1 << 20];
        let mut events = Events::with_capacity(8);
        self.client.get_ref().set_nonblocking(true).unwrap();
        let client = self.client.get_ref().try_clone().unwrap();
        let mut client = mio::net::TcpStream::from_std(client);
        let registry = self.poll.registry();
        registry
            .register(&mut client, Token(TOKEN_MAX + 2), Interest::READABLE)
            .unwrap();
        self.front.flush(self.poll.registry());
        while self
            .front
            .clients
            .connections
            .values()
            .any(Connection::wants_write)
        {
            while let Ok(1..) = client.read(&mut scratch) {}
            self.poll.poll(&mut events, Some(TEST_TIMEOUT)).unwrap();
            let expected = "the client receives bytes, or the socket is writable";
            assert!(!events.is_empty(), "{expected}");
            // Not with `on_ready`: the event would report the client's end again.
            let front = &mut self.front;
            for (token, connection) in &mut front.clients.connections {
                front.clients.due.note(*token, connection);
            }
            self.front.flush(self.poll.registry());
        }
        self.poll.registry().deregister(&mut client).unwrap();
        self.client.get_ref().set_nonblocking(false).unwrap();
    }

    /// Closes the client's side, and lets the server notice.
    fn disconnect(&mut self) {
        self.client.get_ref().shutdown(Shutdown::Write).unwrap();
        let mut heard = false;
        while !heard {
            let events = self.handle_events("the server notices the client's end");
            heard = events.iter().any(Event::is_read_closed);
        }
    }

    /// Waits for events, which `expected` describes, and passes them to the server.
    fn handle_events(&mut self, expected: &str) -> Events {
        let events = self.poll_for(TEST_TIMEOUT);
        assert!(!events.is_empty(), "{expected}");
        events
    }

    /// Passes the events that arrive within a time to the server.
    fn poll_for(&mut self, timeout: Duration) -> Events {
        let mut events = Events::with_capacity(8);
        self.poll.poll(&mut events, Some(timeout)).unwrap();
        for event in &events {
            self.front.on_ready(event, self.poll.registry());
        }
        events
    }

    /// Lets a request succeed with this reply.
    fn reply(&mut self, request: &Issued, reply: Reply) {
        self.front.answer(request.0, Ok(kept(reply)));
    }

    #[track_caller]
    fn expect_lines<'a>(&mut self, lines: impl IntoIterator<Item = &'a str>) {
        for expected in lines {
            assert_eq!(self.line(), expected);
        }
    }

    /// Checks the beginnings of the next lines.
    #[track_caller]
    fn expect_starts<'a>(&mut self, starts: impl IntoIterator<Item = &'a str>) {
        for expected in starts {
            let line = self.line();
            assert!(line.starts_with(expected), "{line}, expected {expected}");
        }
    }

    /// Returns the lines before `end`, at most this many.
    fn lines_until(&mut self, end: &str, most: usize) -> Vec<String> {
        let lines = (0..most).map(|_| self.line());
        lines.take_while(|line| line != end).collect()
    }

    /// Returns the next line that the client receives.
    fn line(&mut self) -> String {
        self.front.flush(self.poll.registry());
        let mut line = String::new();
        let read = self.client.read_line(&mut line);
        read.expect("the client receives a line in time");
        line.trim_end().to_string()
    }
}

/// Returns a reply without a digest.
pub(super) const fn kept(reply: Reply) -> Answer<KvReply> {
    Answer::Reply(KvReply { reply, of: None })
}

/// Returns the id and the consistency of a `GET` request.
fn shown(request: &Issued) -> (RequestId, String) {
    match request {
        (id, Request::Query(consistency, KvQuery::Get(_))) => (*id, format!("{consistency:?}")),
        (id, Request::QueryStale(KvQuery::Get(_))) => (*id, "Stale".to_string()),
        other => panic!("{other:?} is not a GET"),
    }
}

#[test]
fn each_read_uses_the_consistency_selected_before_it() {
    let mut port = TestPort::open();
    let commands = "GET a\r\nRAFT.READS LEASE\r\nGET a\r\nREADONLY\r\nGET a\r\nRAFT.READS STALE 9\r\n\
                    RAFT.READS\r\nGET a\r\nREADWRITE\r\nRAFT.STALE GET a\r\nGET a\r\n";
    // Each waits for the one before it, which it could overtake.
    let mut asked = Vec::new();
    for commands in [commands, "", "", "", "", ""] {
        let requests = port.requests_for(commands, 1);
        assert_eq!(requests.len(), 1, "{requests:?}");
        let (id, consistency) = shown(&requests[0]);
        let age = Some(Span::from_millis(10));
        let reply = Reply::Integer(7);
        let of = None;
        let reply = KvReply { reply, of };
        let answer = match consistency.as_str() {
            "Stale" => Answer::Stale(Stale { reply, age }),
            _ => kept(Reply::Integer(1)),
        };
        port.front.answer(id, Ok(answer));
        port.front.clients.look_at_replied();
        asked.push(consistency);
    }
    let fresh = [Consistency::Linearizable, Consistency::Lease];
    let [default, lease] = &fresh.map(|consistency| format!("{consistency:?}"));
    let expected: [&str; 6] = [default, lease, "Stale", "Stale", "Stale", default];
    assert_eq!(asked, expected);
    port.expect_starts(":1 +OK :1 +OK :7 +OK $7 STALE".split(' '));
    port.expect_starts(["-STALE this node's state is 10 ms old"]);
    port.expect_lines(["+OK", "*2", ":10", ":7", ":1"]);
}

#[test]
fn a_stale_read_waits_for_earlier_writes() {
    let mut port = TestPort::open();
    let first = port.requests_for("READONLY\r\nSET a 1\r\nGET a\r\n", 1);
    let [(id, Request::Propose(_))] = &first[..] else {
        panic!("expected only the write, found {first:?}");
    };
    port.front.answer(*id, Ok(kept(Reply::OK)));
    assert_matches!(port.take_requests()[..], [(_, Request::QueryStale(..))]);
}

/// Returns a reply that fills the output buffer until part of it is written.
fn large() -> Answer<KvReply> {
    kept(Reply::Bulk(vec![b'x'; 2 << 20].into()))
}

/// A write behind a read of a large value was never executed: it waited for the read, then for capacity, and the server
/// did not check it again. The client waited forever, and its connection was never closed.
#[test]
fn a_write_delayed_by_a_large_reply_is_executed() {
    let mut port = TestPort::open();
    let first = port.requests_for("SCAN 0\r\nSET x 1\r\n", 1);
    port.front.answer(first[0].0, Ok(large()));
    assert_eq!(asked(&port.take_requests()), "", "there is no capacity");
    port.write_all();
    assert!(port.front.has_work(), "the write can be executed");
    assert_eq!(asked(&port.take_requests()), "Wx");
}

/// The same bug, where the last reply was not encoded because the output buffer was full.
#[test]
fn a_hello_delayed_by_large_replies_is_executed() {
    let mut port = TestPort::open();
    let first = port.requests_for("GET big\r\nGET big\r\nHELLO 3\r\nGET x\r\n", 2);
    for request in &first {
        port.front.answer(shown(request).0, Ok(large()));
    }
    assert_eq!(asked(&port.take_requests()), "", "there is no capacity");
    port.write_all();
    assert!(port.front.has_work(), "HELLO can be executed");
    assert_eq!(asked(&port.take_requests()), "Rx");
}

/// The end of a client that was noticed while the output buffer was full was not handled, and its connection stayed
/// open.
#[test]
fn a_disconnect_noticed_with_a_full_buffer_closes_the_connection() {
    let mut port = TestPort::open();
    let asked = port.requests_for("GET big\r\nGET big\r\n", 2);
    port.front.answer(shown(&asked[0]).0, Ok(large()));
    port.disconnect();
    port.write_all();
    assert!(port.front.has_work(), "there is capacity to handle the end");
    port.front.answer(shown(&asked[1]).0, Ok(large()));
    assert!(port.take_requests().is_empty(), "nothing more was sent");
    port.write_all();
    assert!(port.take_requests().is_empty(), "nothing more was sent");
    port.write_all();
    assert!(
        port.front.clients.connections.is_empty(),
        "the client is gone"
    );
}

#[test]
fn commands_before_authentication_are_refused() {
    let mut port = TestPort::with_access(Access {
        password: Some(Password::from_secret("sesame").unwrap()),
        open_orders: true,
        ..Access::default()
    });
    let long = "x".repeat(20_000);
    let commands = format!(
        "get a\r\nraft.detach 1\r\ninfo\r\nhello 3\r\nauth wrong\r\nhello 3 auth nobody sesame\r\n\
             *2\r\n$4\r\necho\r\n$20000\r\n{long}\r\nauth sesame\r\nreset\r\nget b\r\n\
             auth sesame\r\nget a\r\n"
    );
    let asked = port.requests_for(&commands, 1);
    assert!(matches!(asked[..], [(_, Request::Query(..))]), "{asked:?}");
    port.expect_starts(["-NOAUTH "; 4]);
    port.expect_starts(["-WRONGPASS "; 2]);
    port.expect_starts(["-ERR a value of ", "+OK", "+RESET", "-NOAUTH ", "+OK"]);
}

/// Otherwise a proxy or a sidecar would make all of its clients administrators.
#[test]
fn local_clients_need_the_password_for_administration_also_in_reserved_places() {
    for clients_max in [2, 0] {
        let mut port = TestPort::with_access(Access {
            password: Some(Password::from_secret("sesame").unwrap()),
            open_orders: true,
            ..Access::default()
        });
        port.front.clients.count_max = clients_max;
        let orders = "raft.detach 1\r\nraft.status\r\nclient list\r\nclient kill id 1\r\n";
        let commands = format!("{orders}auth sesame\r\nraft.campaign\r\n");
        port.requests_for(&commands, 1);
        port.expect_starts(["-NOAUTH "; 4]);
        port.expect_lines(["+OK"]);
    }
}

/// Idle connections without a password used up the limit, so even the operator's requests were refused.
#[test]
fn unauthenticated_connections_make_room_for_new_ones() {
    let mut port = TestPort::with_access(Access {
        password: Some(Password::from_secret("sesame").unwrap()),
        ..Access::default()
    });
    let address = port.front.listening.listener.local_addr().unwrap();
    let _others = [(); 2].map(|()| TcpStream::connect(address).unwrap());
    while port.front.clients.last_token < 3 {
        port.handle_events("three clients connect");
    }
    assert_eq!(port.front.clients.connections.len(), 2);
    assert_eq!(port.line(), "", "the first connection is closed");
}

/// With 32 bits, the node panicked at the connection after the largest token.
#[test]
fn tokens_begin_again_without_those_that_may_still_get_replies() {
    let mut port = TestPort::open();
    port.requests_for("get a\r\n", 1);
    let address = port.front.listening.listener.local_addr().unwrap();
    let tokens_with_two_clients = |port: &mut TestPort| {
        while port.front.clients.connections.len() < 2 {
            port.handle_events("another client connects");
        }
        let tokens = port.front.clients.connections.keys();
        Vec::from_iter(tokens.map(|token| token.0))
    };

    port.front.clients.last_token = TOKEN_MAX;
    let _second = TcpStream::connect(address).unwrap();
    assert_eq!(tokens_with_two_clients(&mut port), [1, 2]);

    // The first connection ends just before its token is due again, and its query has no reply yet.
    port.front.clients.last_token = TOKEN_MAX;
    port.front.clients.end(Token(1), port.poll.registry());
    let _third = TcpStream::connect(address).unwrap();
    assert_eq!(tokens_with_two_clients(&mut port), [2, 3]);
}

/// A quadratic comparison took seconds before the limit was checked.
#[test]
fn too_many_watched_keys_are_refused() {
    let mut port = TestPort::open();
    let keys = String::from_iter((0..1_025).map(|key| format!("{key} ")));
    let commands = format!("watch {keys}\r\nmulti\r\nexec\r\nget a\r\n");
    let asked = port.requests_for(&commands, 1);
    assert!(matches!(asked[..], [(_, Request::Query(..))]), "{asked:?}");
    port.expect_starts(["-ERR more than 1024 keys", "+OK", "-EXECABORT "]);
}

/// redis-cli and ioredis ignore the refusal. Their commands reached database 0, and overwrote another application's data.
#[test]
fn commands_are_refused_while_another_database_is_selected() {
    let mut port = TestPort::open();
    let refused = "set a 1\r\nget a\r\nwatch a\r\nraft.stale get a\r\nraft.once 1.1 1 set a 1\r\n";
    let commands = format!(
        "select 1\r\n{refused}multi\r\nset a 1\r\nexec\r\nping\r\nselect 0\r\nmulti\r\nselect 1\r\nset a 1\r\nexec\r\nget b\r\n"
    );
    let asked = port.requests_for(&commands, 1);
    assert_matches!(asked[..], [(_, Request::Query(_, KvQuery::Get(key)))] if key == "b");
    assert!(port.line().starts_with("-ERR DB index is out of range"));
    port.expect_starts(["-ERR this connection selected database 1"; 5]);
    let aborted = "-EXECABORT ";
    let refused = "-ERR DB index";
    port.expect_starts(["+OK", "-ERR this ", aborted, "+PONG"]);
    port.expect_starts(["+OK", "+OK", refused, "+QUEUED", aborted]);
}

/// The replies of such clients stayed in memory for as long as their connections existed.
#[test]
fn clients_that_never_read_are_disconnected_with_an_error() {
    let mut port = TestPort::open();
    let first = port.requests_for("GET big\r\n", 1);
    assert_eq!(asked(&first), "Rbig");
    let value = vec![b'x'; 32 << 20].into();
    port.reply(&first[0], Reply::Bulk(value));
    port.front.flush(port.poll.registry());
    let deadline = port.front.next_deadline().expect("the server checks again");
    assert!(port.front.clients.due.budget.share() < MEMORY);
    let unsent = |port: &TestPort| -> usize {
        port.front
            .clients
            .connections
            .values()
            .map(Connection::unsent_bytes)
            .sum()
    };
    port.front.clients.due.now = deadline;
    let mut unread_minutes = 0;
    while unread_minutes < 2 {
        assert!(
            !port
                .front
                .clients
                .connections
                .values()
                .any(Connection::is_gone)
        );
        let before = unsent(&port);
        port.front.clients.due.now = port.front.clients.due.now + Span::from_millis(60_000);
        port.front.flush(port.poll.registry());
        unread_minutes += 1;
        // After a delayed acknowledgement, the kernel takes more bytes. That counts as reading.
        if unread_minutes == 1 && unsent(&port) < before {
            unread_minutes = 0;
        }
    }
    assert!(
        port.front
            .clients
            .connections
            .values()
            .all(Connection::is_gone)
    );
    // The client reads after all: it receives the value, then the reason.
    let mut client = port.client.get_ref().try_clone().unwrap();
    let read = std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut read = Vec::new();
            client.read_to_end(&mut read).map(|_| read)
        });
        while !port
            .front
            .clients
            .connections
            .values()
            .any(|connection| connection.bytes() == 0)
        {
            port.handle_events("the socket is writable");
            port.front.flush(port.poll.registry());
        }
        reader.join().unwrap().unwrap()
    });
    let end = String::from_utf8_lossy(&read[32 << 20..]);
    assert_contains(&end, "\r\n-UNKNOWN the replies were not read for too long");
    assert_eq!(port.front.clients.due.budget.share(), MEMORY);
}

/// A node that was short of memory ended each connection that grew, and kept the idle one that had taken the memory.
#[test]
fn the_connection_whose_end_frees_most_memory_is_the_largest() {
    let mut port = TestPort::open();
    port.requests_for("GET a\r\n", 1);
    let second = TcpStream::connect(port.client.get_ref().peer_addr().unwrap()).unwrap();
    let _first = core::mem::replace(&mut port.client, BufReader::new(second));
    let key = "k".repeat(50_000);
    let watch = port.requests_for(&format!("*2\r\n$5\r\nWATCH\r\n$50000\r\n{key}\r\n"), 1);
    port.reply(&watch[0], Reply::Array(vec![Reply::Integer(1)]));
    let tokens = Vec::from_iter(port.front.clients.connections.keys().copied());
    let [growing, watching] = tokens[..] else {
        panic!("expected two connections, found {tokens:?}");
    };
    assert_eq!(port.front.largest(growing, 0), Some(watching));
    assert_eq!(port.front.largest(growing, 1 << 20), Some(growing));

    // An unsent reply would stay after the end of its connection.
    let read = port.requests_for("GET big\r\n", 1);
    port.front.answer(read[0].0, Ok(large()));
    assert_eq!(port.front.largest(growing, 1 << 20), Some(growing));
}

/// Returns the request as text: `R` for a read, `W` for a write, `L` for a read in the log, each with its key.
fn short(request: &Issued) -> String {
    let key = |key: &Bytes| String::from_utf8_lossy(key).into_owned();
    match request {
        (_, Request::Query(_, KvQuery::Get(read))) => format!("R{}", key(read)),
        (_, Request::Propose(KvCommand::Set { key: written, .. })) => format!("W{}", key(written)),
        (_, Request::Propose(KvCommand::All { steps, .. })) => match &steps[..] {
            [Step::Read(KvQuery::Get(read))] => format!("L{}", key(read)),
            other => panic!("{other:?} is not a read"),
        },
        other => panic!("{other:?} is neither a GET nor a SET"),
    }
}

fn asked(requests: &[Issued]) -> String {
    let shown: Vec<String> = requests.iter().map(short).collect();
    shown.join(" ")
}

/// Alternating reads and writes waited for each other, which made them 13 times slower than grouped ones.
#[test]
fn reads_between_writes_go_through_the_log_in_order() {
    let mut port = TestPort::open();
    let commands = "get a\r\nset b 1\r\nget c\r\nget d\r\nset e 1\r\nget f\r\n";
    let first = port.requests_for(commands, 6);
    assert_eq!(asked(&first), "La Wb Lc Ld We Lf");
    for (place, request) in first.iter().enumerate().rev() {
        let reply = match short(request).starts_with('L') {
            true => Reply::Array(vec![Reply::number(place)]),
            false => Reply::OK,
        };
        port.reply(request, reply);
    }
    port.expect_lines([":0", "+OK", ":2", ":3", "+OK", ":5"]);
    // Without a write, a read needs no log entry, and a later write must not overtake it.
    let alone = port.requests_for("get a\r\n", 1);
    assert_eq!(asked(&alone), "Ra");
    port.client.get_mut().write_all(b"set a 1\r\n").unwrap();
    port.handle_events("the write arrives");
    assert_eq!(asked(&port.take_requests()), "");
    port.reply(&alone[0], Reply::Null);
    assert_eq!(asked(&port.take_requests()), "Wa");
}

/// With a full disk or without a leader, a read must not fail only because a write was refused before it.
#[test]
fn reads_that_fail_in_the_log_are_retried_without_it() {
    let refused = || Err(RequestError::Rejected(Rejection::StorageFull).into());
    let mut port = TestPort::open();
    let first = port.requests_for("set a 1\r\nget b\r\nset c 1\r\nget d\r\n", 4);
    assert_eq!(asked(&first), "Wa Lb Wc Ld");
    for request in &first {
        assert_eq!(asked(&port.take_requests()), "", "requests are pending");
        port.front.answer(request.0, refused());
    }
    let again = port.take_requests();
    assert_eq!(asked(&again), "Rb Rd");
    for request in &again {
        port.reply(request, Reply::Integer(1));
    }
    port.expect_starts(["-MISCONF ", ":1", "-MISCONF ", ":1"]);
    let second = port.requests_for("set a 1\r\nget b\r\nset c 1\r\nget d\r\n", 4);
    for (place, request) in second.iter().enumerate() {
        let reply = match place {
            2 => Ok(kept(Reply::OK)),
            _ => Err(RequestError::Unknown.into()),
        };
        port.front.answer(request.0, reply);
    }
    let again = port.take_requests();
    assert_eq!(asked(&again), "Rd");
    port.reply(&again[0], Reply::Integer(1));
    port.expect_starts(["-UNKNOWN ", "-UNKNOWN ", "+OK", ":1"]);
}

#[test]
fn clients_are_listed_and_killed_as_in_redis() {
    let mut port = TestPort::open();
    let address = port.front.listening.listener.local_addr().unwrap();
    let mut other = TcpStream::connect(address).unwrap();
    let from = port.client.get_ref().local_addr().unwrap();
    other.write_all(b"client setname other\r\n").unwrap();
    let commands = "client setinfo lib-name redis-py\r\nclient setinfo lib-ver 5.1\r\nclient setinfo lib-ver 5\x01\r\n\
                    client no-touch on\r\nclient list\r\nclient kill id 77\r\nclient kill addr 1.2.3.4:5\r\n\
                    client kill 1.2.3.4:5\r\nclient info\r\nclient kill type normal\r\nget a\r\n";
    let asked = port.requests_for(commands, 1);
    assert_eq!(short(&asked[0]), "Ra");
    port.expect_starts(["+OK", "+OK", "-ERR lib-ver cannot contain", "+OK", "$"]);
    let own = port.line();
    let expected =
        format!("id=1 addr={from} laddr={address} fd=-1 name= age=0 idle=0 flags=N db=0 ");
    assert!(own.starts_with(&expected), "{own}, expected {expected}");
    let expected = "cmd=client|list user=default redir=-1 resp=2 lib-name=redis-py lib-ver=5.1";
    assert!(own.ends_with(expected), "{own}, expected {expected}");
    let rest = port.lines_until(":1", 20);
    assert_contains(&rest.join("|"), ":0|:0|-ERR No such client|$");
    let unread = other.read_to_end(&mut Vec::new()).unwrap_or(0);
    assert_eq!(unread, 0, "the other client is gone");
}

#[test]
fn slow_commands_are_listed_with_client_and_shortened_values() {
    let mut port = TestPort::open();
    let long = "v".repeat(200);
    let commands = format!("client setname app\r\nset k {long}\r\nget k\r\nset k 2\r\n");
    let asked = port.requests_for(&commands, 3);
    port.front.slow.now = port.front.slow.now + Span::from_millis(99);
    port.reply(&asked[1], Reply::Array(vec![Reply::Null]));
    port.front.slow.now = port.front.slow.now + Span::from_millis(1);
    for request in [&asked[0], &asked[2]] {
        port.reply(request, Reply::OK);
    }
    port.expect_lines(["+OK", "+OK", "$-1", "+OK"]);
    let _ = port.requests_for("slowlog len\r\nslowlog get 1\r\nslowlog get -1\r\nslowlog reset\r\nslowlog len\r\necho end\r\nget x\r\n", 1);
    assert_eq!(port.line(), ":2");
    let all = port.lines_until("end", 60).join(" ");
    let from = port.client.get_ref().local_addr().unwrap();
    assert!(all.starts_with("*1 *6 :1 :"), "{all}");
    assert!(all.ends_with("+OK :0 $3"), "{all}");
    let length = from.to_string().len();
    let newest = format!("*3 $3 set $1 k $1 2 ${length} {from} $3 app");
    assert_contains(&all, &newest);
    assert_contains(&all, &format!("{}... (72 more bytes)", &long[..128]));
}
