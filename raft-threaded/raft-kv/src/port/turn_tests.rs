//! Tests of the limits of a turn, with many clients over real sockets.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use mio::{Events, Poll};

use super::connection::place::Place;
use super::intake::TURN_COMMANDS;
use super::tests::{Issued, TEST_TIMEOUT, kept, listen, no_status, serve};
use super::turn_budget::{BYTES_MAX, ITEMS_MAX, TIME_MAX};
use super::*;
use crate::execute::Scripts;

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
        Self::with_limits(count, input, &ClientLimits::default())
    }

    /// Fills all places for clients. The process has no memory beyond their budget.
    fn with_limits(count: usize, input: &str, limits: &ClientLimits) -> Self {
        let listener = listen();
        let (mut front, poll) = serve(listener, Access::default(), count, limits);
        front.ceiling_bytes = 0;
        let mut port = Self {
            poll,
            front,
            ids: RequestIds::default(),
            clients: Vec::new(),
        };
        (0..count).for_each(|_| port.connect(input));
        port
    }

    fn connect(&mut self, input: &str) {
        let mut client =
            TcpStream::connect(self.front.listening.listener.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        client.write_all(input.as_bytes()).unwrap();
        self.clients.push(client);
        while self.front.clients.connections.len() < self.clients.len() {
            assert!(self.poll(TEST_TIMEOUT), "the server accepts the client");
        }
    }

    /// Passes the events that arrive within a time to the server. Returns whether there were any.
    fn poll(&mut self, timeout: Duration) -> bool {
        let mut events = Events::with_capacity(self.clients.len());
        self.poll.poll(&mut events, Some(timeout)).unwrap();
        for event in &events {
            self.front.on_ready(event, self.poll.registry());
        }
        !events.is_empty()
    }

    /// Runs a turn with several rounds, like the main loop.
    fn turn(&mut self) -> Vec<Issued> {
        if self.front.has_input() {
            self.poll(Duration::ZERO);
        } else {
            assert!(self.poll(TEST_TIMEOUT), "more commands are expected");
        }
        let mut requests = Vec::new();
        for _ in 0..8 {
            self.front
                .take_requests(&mut self.ids, None, &no_status, &mut requests);
        }
        self.front.flush(self.poll.registry());
        requests
    }

    /// Returns whether the check of memory ends a connection, if the server does nothing else until then.
    fn cuts_any_after_a_minute(&mut self) -> bool {
        self.front.clients.due.now = self.front.clients.due.now + Span::from_millis(60_000);
        self.front.end_excessive(self.poll.registry());
        self.front
            .clients
            .connections
            .values()
            .any(Connection::is_cut)
    }

    /// Lets a client send one command, and runs turns until the server has taken it.
    fn send(&mut self, client: usize, command: &str) {
        let before = self.front.intake.commands;
        let line = format!("{command}\r\n");
        self.clients[client].write_all(line.as_bytes()).unwrap();
        while self.front.intake.commands == before || self.front.has_input() {
            self.turn();
        }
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

/// Returns limits that any pipeline exceeds, and that permit only a few pending commands.
fn little_memory() -> ClientLimits {
    ClientLimits {
        memory_bytes_max: 1 << 10,
        ..ClientLimits::default()
    }
}

/// Regression: a thousand pipelines made one turn last seconds, and the leader was replaced.
#[test]
fn pipelines_share_a_turn_and_are_served_in_rotation() {
    const CLIENTS: usize = 7;
    let mut port = BusyPort::new(CLIENTS, &"GET a\r\n".repeat(2 * TURN_COMMANDS));
    let requests = port.requests(CLIENTS * 2 * TURN_COMMANDS, ITEMS_MAX + TURN_COMMANDS);

    let first_half = requests[..CLIENTS * TURN_COMMANDS].iter();
    let served = first_half.map(|request| port.front.pending.asked.get(request.0).unwrap().token);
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

#[test]
fn a_slow_local_command_ends_the_turn_of_its_connection() {
    let mut port = BusyPort::new(1, &"PING\r\n".repeat(100));
    // Any command is too slow for the rest of this time.
    port.front.intake.spent.time = Span(TIME_MAX.0 - 1);
    port.turn();
    assert!((1..100).contains(&port.front.intake.commands));
    assert!(port.front.has_input());
}

#[test]
fn a_transaction_that_needs_several_turns_counts_as_memory_of_its_client() {
    const LISTS: usize = 2_000;
    let mut port = BusyPort::new(100, "");
    let lists = "CLIENT LIST\r\n".repeat(LISTS);
    let transaction = format!("MULTI\r\n{lists}EXEC\r\n");
    port.clients[0].write_all(transaction.as_bytes()).unwrap();
    // A line of a list is longer than 100 bytes, so this is less than half of the replies.
    while port.front.clients.due.budget.in_use()[0] < (LISTS * 100 * 50) as u64 {
        port.turn();
        assert!(port.front.routines.is_idle(), "the transaction has begun");
    }
}

/// Regression: routines did not count once they had begun, so one client could fill the memory of a node without a leader.
#[test]
fn waiting_routines_count_as_memory_of_their_client_and_hold_back_its_pipeline() {
    const LARGE: usize = 17 << 10;
    let value = "v".repeat(LARGE);
    let words = " a".repeat(LARGE / size_of::<Bytes>());
    let limits = ClientLimits {
        memory_bytes_max: LARGE,
        ..ClientLimits::default()
    };
    for routine in [
        format!("EVAL return 0 {value}\r\n"),
        format!("EVAL return 0{words}\r\n"),
        format!("MULTI\r\nEVAL return 0{words}\r\nEXEC\r\n"),
        format!("SETRANGE a 0 {value}\r\n"),
        format!("MULTI\r\n{}EXEC\r\n", "CLIENT LIST\r\n".repeat(100)),
    ] {
        let mut port = BusyPort::with_limits(1, &routine, &limits);
        let used = |port: &BusyPort| port.front.clients.due.budget.in_use()[0];
        while port.front.routines.is_idle() {
            port.turn();
        }
        let waiting = used(&port);
        assert!(
            !port
                .front
                .clients
                .connections
                .values()
                .any(Connection::has_room)
        );
        assert!(!port.cuts_any_after_a_minute());

        // The routine times out.
        let deadline = port.front.routines.next_deadline().unwrap();
        let routines = &mut port.front.routines;
        routines.take_requests(&mut port.ids, &mut Vec::new(), deadline);
        port.front.complete_routines();
        assert!(used(&port) + LARGE as u64 / 2 < waiting);
        assert!(
            port.front
                .clients
                .connections
                .values()
                .all(Connection::has_room)
        );
    }
}

#[test]
fn an_operator_in_a_reserved_place_does_not_wait_for_a_rotation() {
    let mut port = BusyPort::new(20, &"GET a\r\n".repeat(TURN_COMMANDS));
    port.connect("CLIENT KILL ID 999\r\n");
    assert!(!port.turn().is_empty(), "the others are served, too");
    let operator = port.front.clients.connections.values().last().unwrap();
    assert_eq!(operator.place, Place::Operator);
}

#[test]
fn a_connection_that_waits_for_its_turn_is_not_ended_as_idle() {
    const CLIENTS: usize = 4;
    let mut port = BusyPort::with_limits(
        CLIENTS,
        &"GET a\r\n".repeat(TURN_COMMANDS),
        &little_memory(),
    );
    for request in port.requests(CLIENTS, ITEMS_MAX) {
        port.front.answer(request.0, Ok(kept(Reply::Null)));
    }
    port.front.flush(port.poll.registry());
    assert_eq!(port.front.clients.due.ready.len(), CLIENTS);

    assert!(!port.cuts_any_after_a_minute());

    // They are served from input that has arrived long ago, and then wait for replies.
    for connection in port.front.clients.connections.values_mut() {
        connection.active = Time(0);
    }
    port.requests(CLIENTS, ITEMS_MAX);
    let now = port.front.clients.due.now;
    let mut connections = port.front.clients.connections.values();
    assert!(connections.all(|connection| connection.usage(now).active > Time(0)));
}

#[test]
fn a_client_that_has_read_is_not_ended_while_its_reply_waits_for_a_turn() {
    let mut port = BusyPort::with_limits(1, "GET a\r\n", &little_memory());
    let request = port.requests(1, 1)[0].0;
    let reply = Reply::Bulk(vec![b'x'; 64 << 20].into());
    port.front.answer(request, Ok(kept(reply)));
    port.front.flush(port.poll.registry());
    assert!(
        port.front
            .clients
            .connections
            .values()
            .all(Connection::needs_watch)
    );

    let mut scratch = vec![0; 1 << 16];
    port.clients[0].set_nonblocking(true).unwrap();
    while let Ok(1..) = port.clients[0].read(&mut scratch) {}
    assert!(port.poll(TEST_TIMEOUT), "the socket is writable");
    assert!(!port.cuts_any_after_a_minute());
}

#[test]
fn operators_share_a_turn_too() {
    let mut port = BusyPort::new(1, "");
    (0..4).for_each(|_| port.connect(&"EXISTS \"\"\r\n".repeat(TURN_COMMANDS)));
    port.requests(4 * TURN_COMMANDS, ITEMS_MAX + TURN_COMMANDS);
}

/// Regression: an upgrade limited the names to 10,000.
#[test]
fn a_command_looks_up_any_number_of_names() {
    for (command, names, expected) in [
        ("COMMAND INFO", 10_001, "*10001\r\n"),
        ("CONFIG GET *", 10_001, "*24\r\n"),
        ("COMMAND GETKEYS DEL", 10_001, "*10001\r\n"),
    ] {
        let mut port = BusyPort::new(1, &format!("{command}{}\r\n", " a".repeat(names)));
        while port.front.intake.commands == 0 {
            port.turn();
        }
        let mut reply = vec![0; expected.len()];
        port.clients[0].read_exact(&mut reply).unwrap();
        assert_eq!(String::from_utf8_lossy(&reply), expected, "{command}");
    }
}

#[test]
fn waiting_routines_do_not_end_the_transaction_of_another_client() {
    let limits = ClientLimits {
        memory_bytes_max: 4 * VALUE_BYTES,
        ..ClientLimits::default()
    };
    let mut port = BusyPort::with_limits(8, "", &limits);
    let value = "v".repeat(VALUE_BYTES);
    write!(port.clients[0], "MULTI\r\nSET a {value}\r\n").unwrap();
    for client in &mut port.clients[1..] {
        write!(client, "EVAL return 0 {value}\r\n").unwrap();
    }
    while port.front.intake.commands < 9
        || port
            .front
            .clients
            .connections
            .values()
            .any(|client| client.ready)
    {
        port.turn();
    }
    let [used, budget] = port.front.clients.due.budget.in_use();
    assert!(used > budget);
    assert!(!port.cuts_any_after_a_minute());
    assert_eq!(port.front.clients.due.budget.in_use(), [used, budget]);
}

#[test]
fn the_words_of_held_and_of_incomplete_commands_count_as_memory_of_their_client() {
    const WORDS: usize = 5_000;
    let held = format!("WATCH a\r\nDEL{}\r\n", " a".repeat(WORDS));
    let incomplete = format!("*{}\r\n{}", WORDS + 1, "$1\r\na\r\n".repeat(WORDS));
    for input in [held, incomplete] {
        let mut port = BusyPort::new(1, &input);
        // A turn fails if no input is left.
        while port.front.clients.due.budget.in_use()[0] < (WORDS * size_of::<Bytes>()) as u64 {
            port.turn();
        }
    }
}

/// Regression: a pipeline of 20 kB took 600 MiB.
#[test]
fn a_pipeline_of_scans_runs_a_few_at_a_time() {
    for command in [
        "SCAN 0",
        "RAFT.STALE SCAN 0",
        "KEYS *",
        "RAFT.STALE KEYS *",
        "MULTI\r\nscan 0\r\nEXEC",
        "MULTI\r\nKEYS *\r\nEXEC",
    ] {
        let mut port = BusyPort::new(1, &format!("{command}\r\n").repeat(500));
        while port.front.intake.commands == 0
            || port
                .front
                .clients
                .connections
                .values()
                .any(|client| client.ready)
        {
            port.turn();
        }
        let pending = port
            .front
            .clients
            .connections
            .values()
            .map(|client| client.pending);
        assert_eq!(pending.sum::<usize>(), 8, "{command}");
        assert!(
            !port
                .front
                .clients
                .connections
                .values()
                .any(Connection::has_room)
        );
    }
}

#[test]
fn a_held_command_ends_its_idle_connection_only_if_it_may_wait_without_a_limit() {
    let limits = ClientLimits {
        memory_bytes_max: VALUE_BYTES / 2,
        ..ClientLimits::default()
    };
    let words = " a".repeat(VALUE_BYTES / size_of::<Bytes>());
    let script = format!("EVAL return 0{words}");
    let computed = format!("MULTI\r\n{script}\r\nEXEC");
    let plain = format!("MULTI\r\nDEL{words}\r\nEXEC");
    for (first, held, is_ended) in [
        ("GET a", &script, false),
        ("GET a", &computed, false),
        ("WATCH a", &script, false),
        ("WATCH a", &plain, false),
        ("WAIT 3 0", &script, true),
        ("WAIT 3 0", &computed, true),
        ("WAIT 3 0", &plain, true),
    ] {
        let mut port = BusyPort::with_limits(1, &format!("{first}\r\n{held}\r\n"), &limits);
        while port
            .front
            .clients
            .connections
            .values()
            .all(|client| client.held.is_none())
        {
            port.turn();
        }
        assert_eq!(
            port.cuts_any_after_a_minute(),
            is_ended,
            "{first} {held:.11}"
        );
    }
}

/// Regression: each connection of a burst used the memory that was free before the first had its turn.
#[test]
fn a_burst_of_pipelines_is_held_back_once_the_first_have_used_up_the_budget() {
    const CLIENTS: usize = 20;
    const ROUTINE_BYTES: usize = 17 << 10;
    const FITTING: usize = 10;
    let limits = ClientLimits {
        memory_bytes_max: FITTING * ROUTINE_BYTES,
        ..ClientLimits::default()
    };
    let words = " a".repeat(ROUTINE_BYTES / size_of::<Bytes>());
    let pipeline = format!("EVAL return 0{words}\r\n").repeat(FITTING);
    let mut port = BusyPort::with_limits(CLIENTS, &pipeline, &limits);
    while port
        .front
        .clients
        .connections
        .values()
        .any(Connection::has_room)
    {
        port.turn();
    }
    let begun = usize::try_from(port.front.intake.commands).unwrap();
    assert!(begun <= FITTING + CLIENTS, "{begun}");
}

/// Regression: after an upgrade, the same budget ended clients although the node had enough memory.
#[test]
fn memory_beside_the_buffers_ends_a_connection_only_if_the_process_is_short() {
    let limits = ClientLimits {
        memory_bytes_max: VALUE_BYTES / 2,
        ..ClientLimits::default()
    };
    let value = "v".repeat(VALUE_BYTES);
    let words = " a".repeat(VALUE_BYTES / size_of::<Bytes>());
    for (first, second) in [
        ("MULTI", format!("SET a {value}")),
        ("MULTI", format!("DEL{words}")),
        ("WAIT 3 0", format!("DEL{words}")),
        ("PING", format!("CLIENT SETNAME {value}")),
        ("PING", format!("HELLO 3 SETNAME {value}")),
    ] {
        let mut port = BusyPort::with_limits(1, "", &limits);
        port.front.ceiling_bytes = u64::MAX;
        port.send(0, first);
        port.send(0, &second);
        assert!(!port.cuts_any_after_a_minute(), "{first} {second:.9}");
        port.front.ceiling_bytes = 0;
        assert!(port.cuts_any_after_a_minute(), "{first} {second:.9}");
    }
}

#[test]
fn buffers_end_a_connection_even_if_the_process_has_enough_memory() {
    let mut port = BusyPort::with_limits(1, &"v".repeat(VALUE_BYTES), &little_memory());
    port.front.ceiling_bytes = u64::MAX;
    while port.front.clients.due.buffers.share() > 0 || port.front.has_input() {
        port.turn();
    }
    assert!(port.cuts_any_after_a_minute());
}

/// Regression: after an upgrade, large scripts failed with `BUSY` at a node with enough memory.
#[test]
fn waiting_routines_are_refused_only_if_the_process_is_short() {
    const WORDS: usize = 24_000;
    const CLIENTS: usize = (36 << 20) / (WORDS * size_of::<Bytes>());
    let script = format!("EVAL return 0{}", " a".repeat(WORDS));
    for (ceiling_bytes, is_any_refused) in [(u64::MAX, false), (0, true)] {
        let mut port = BusyPort::with_limits(CLIENTS, "", &little_memory());
        port.front.ceiling_bytes = ceiling_bytes;
        // No routine times out.
        port.front.routines = Routines::new(Scripts::Thread, Span::from_millis(3_600_000), 0);
        (0..CLIENTS).for_each(|client| port.send(client, &script));
        let mut connections = port.front.clients.connections.values();
        assert_eq!(
            connections.any(|client| client.pending == 0),
            is_any_refused
        );
    }
}

/// Busy clients are not ended, so their names could fill the memory.
#[test]
fn a_process_that_is_short_refuses_only_long_names() {
    let mut port = BusyPort::with_limits(2, "", &little_memory());
    let short = "n".repeat(connection::SHORT_NAME_BYTES);
    port.send(0, &format!("CLIENT SETNAME {short}"));
    port.send(1, &format!("CLIENT SETNAME {short}"));
    port.send(1, &format!("CLIENT SETNAME {short}n"));
    let mut replies = [0; 9];
    port.clients[1].read_exact(&mut replies).unwrap();
    assert_eq!(&replies, b"+OK\r\n-OOM");
}
