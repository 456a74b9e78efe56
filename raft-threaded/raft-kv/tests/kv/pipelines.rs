//! Clients that write a whole pipeline before they read, as most client libraries do.

use std::io::ErrorKind;
use std::thread;

use crate::sizes::sized;
use crate::support::{Client, Cluster, Value, eventually, request, shown};

/// A value of half the maximum length.
const LARGE: usize = 4 << 20;

fn connect(cluster: &Cluster) -> Client {
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    eventually("a write to be taken", || {
        (client.call(&["SET", "a", "1"]).unwrap() == Value::ok()).then_some(())
    });
    client
}

/// The server stopped reading once replies piled up, and the client waited for it forever.
#[test]
fn large_values_are_read_and_written_in_one_pipeline() {
    let cluster = Cluster::started(1);
    let mut client = connect(&cluster);
    let value = "x".repeat(LARGE);
    assert_eq!(client.call(&["SET", "a", &value]).unwrap(), Value::ok());
    let (get, set) = (request(&["GET", "a"]), request(&["SET", "b", &value]));
    client
        .send(&[get.repeat(3), set.repeat(3)].concat())
        .unwrap();
    for _ in 0..3 {
        assert!(client.receive().unwrap() == Value::bulk(&value));
    }
    for _ in 0..3 {
        assert_eq!(client.receive().unwrap(), Value::ok());
    }
}

/// The same bug with small replies, which fill the buffers of the sockets, too.
#[test]
fn small_replies_wait_until_the_client_has_finished_writing() {
    const COMMANDS: usize = 20_000;
    let cluster = Cluster::started(1);
    let mut client = connect(&cluster);
    let value = "v".repeat(1_000);
    assert_eq!(client.call(&["SET", "k", &value]).unwrap(), Value::ok());
    client
        .send(&request(&["SET", "k", &value, "GET"]).repeat(COMMANDS))
        .unwrap();
    for _ in 0..COMMANDS {
        assert!(client.receive().unwrap() == Value::bulk(&value));
    }
}

/// A client that exceeds the memory limit gets an error. Other clients are not affected.
#[test]
fn sending_beyond_the_limit_without_reading_is_an_error() {
    let mut cluster = Cluster::new(1);
    cluster.nodes[0]
        .flags
        .push("--client-memory-mib=16".to_string());
    cluster.start_all();
    let (mut greedy, mut other) = (connect(&cluster), connect(&cluster));
    greedy.buffer_little().unwrap();
    let value = "x".repeat(1 << 20);
    let exchange = request(&["SET", "k", &value, "GET"]);
    // The write completes even after the error, because the server discards the rest.
    greedy.send(&exchange.repeat(64)).unwrap();
    assert_eq!(
        other.call(&["PING"]).unwrap(),
        Value::Simple("PONG".to_string())
    );
    // The kernel may have taken most of the commands, so reading now could prevent the error.
    eventually("the end of the connection", || {
        let log = cluster.nodes[0].log();
        log.contains("ending clients' connections").then_some(())
    });
    // Single commands may fail, too, so only the last reply counts.
    let mut last = greedy.receive().unwrap();
    let end = loop {
        match greedy.receive() {
            Ok(reply) => last = reply,
            Err(error) => break error,
        }
    };
    assert_eq!(end.kind(), ErrorKind::UnexpectedEof);
    let Value::Error(refused) = last else {
        panic!("expected an error at the end, found {}", shown(&last));
    };
    assert!(refused.contains("so the connection ends"), "{refused}");
}

/// Reads and writes in any order on one connection, and what a read may find.
struct Mixed {
    client: Client,
    key: String,
    next: u64,
    /// The last acknowledged write, then later ones that may have been lost.
    possible: Vec<String>,
}

impl Mixed {
    fn new(cluster: &Cluster, node: usize) -> Self {
        let mut client = Client::connect(cluster.nodes[node].client).unwrap();
        let key = format!("key-{node}");
        eventually("a write to be taken", || {
            (client.call(&["SET", &key, "0"]).unwrap() == Value::ok()).then_some(())
        });
        Self {
            client,
            key,
            next: 0,
            possible: vec!["0".to_string()],
        }
    }

    /// Whether the command with this number is a write: about half of them are, without a pattern.
    const fn writes(number: u64) -> bool {
        (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40).is_multiple_of(2)
    }

    fn send(&mut self, commands: u64) {
        let mut pipeline = Vec::new();
        for number in self.next..self.next + commands {
            pipeline.extend(if Self::writes(number) {
                request(&["SET", &self.key, &number.to_string()])
            } else {
                request(&["GET", &self.key])
            });
        }
        self.client.send(&pipeline).unwrap();
    }

    /// Checks the replies; returns how many commands succeeded.
    fn check(&mut self, commands: u64) -> u64 {
        let mut succeeded = 0;
        for number in self.next..self.next + commands {
            let reply = self.client.receive().unwrap();
            let failed = reply.says_again();
            succeeded += u64::from(!failed);
            if Self::writes(number) {
                if !failed {
                    assert_eq!(reply, Value::ok());
                    self.possible.clear();
                }
                self.possible.push(number.to_string());
            } else if !failed {
                let is_it = |value: &String| reply == Value::bulk(value);
                let possible = &self.possible;
                assert!(
                    possible.iter().any(is_it),
                    "{number}: {reply:?}, expected one of {possible:?}"
                );
            }
        }
        self.next += commands;
        succeeded
    }
}

/// The reads wait for no round trip, and neither followers nor a new leader may change the order.
#[test]
fn pipelined_reads_see_exactly_the_earlier_writes() {
    const COMMANDS: u64 = 200;
    let cluster = Cluster::started(3);
    let mut clients = [0, 1, 2].map(|node| Mixed::new(&cluster, node));
    let mut answered = 0;
    for round in 0..12 {
        for client in &mut clients {
            client.send(COMMANDS);
        }
        if round % 4 == 3 {
            let leader = cluster.nodes[cluster.wait_for_leader()].client;
            let moved = Client::connect(leader).unwrap().call(&["RAFT.TRANSFER"]);
            moved.unwrap();
        }
        let checked = clients.iter_mut().map(|client| client.check(COMMANDS));
        answered += checked.sum::<u64>();
    }
    assert!(
        answered > 6 * COMMANDS,
        "only {answered} commands succeeded"
    );
}

/// What a connection adds to the key `k` with each write. The other clients add 1.
const OWN: i64 = 1_000_000;

/// The meaning of the last number in the replies to a kind of command.
#[derive(Clone, Copy, PartialEq)]
enum Shows {
    /// The value of `k`.
    Value,
    /// The value of `k`, after the command has added [`OWN`].
    Write,
    /// The number of the other clients' writes, plus this.
    Others(i64),
}

/// One command of each way through a node. `SERIAL` stands for a session and a number.
const KINDS: &[(&str, Shows)] = &[
    ("GET k", Shows::Value),
    ("MGET absent k", Shows::Value),
    ("GETRANGE k 0 -1", Shows::Value),
    ("GETEX k", Shows::Value),
    ("MULTI;GET k;EXEC", Shows::Value),
    ("MULTI;GETRANGE k 0 -1;EXEC", Shows::Value),
    ("WATCH absent;MULTI;GET k;EXEC", Shows::Value),
    ("RAFT.STALE GET k", Shows::Value),
    ("RAFT.STALE GETRANGE k 0 -1", Shows::Value),
    ("READONLY;GET k;READWRITE", Shows::Value),
    ("RAFT.READS LEASE;GET k;READWRITE", Shows::Value),
    ("INCRBY k 1000000", Shows::Write),
    ("RAFT.ONCE SERIAL INCRBY k 1000000", Shows::Write),
    ("INCRBYFLOAT k 1000000", Shows::Write),
    ("MULTI;INCRBY k 1000000;EXEC", Shows::Write),
    ("MULTI;INCRBYFLOAT k 1000000;EXEC", Shows::Write),
    ("DBSIZE", Shows::Others(1)),
    ("KEYS other:*", Shows::Others(0)),
    ("SCAN 0 MATCH other:* COUNT 10000", Shows::Others(0)),
    #[cfg(feature = "scripts")]
    (
        "EVAL_RO return(redis.call('get',KEYS[1])) 1 k",
        Shows::Value,
    ),
    #[cfg(feature = "scripts")]
    ("EVAL return(redis.call('get','k')) 0", Shows::Value),
    #[cfg(feature = "scripts")]
    (
        "EVAL return(redis.call('incrby',KEYS[1],1e6)) 1 k",
        Shows::Write,
    ),
    #[cfg(feature = "scripts")]
    ("EVAL return(redis.call('dbsize')) 0", Shows::Others(1)),
];

/// Returns the last number in a reply, or the length of a list of the other clients' keys.
fn number_in(reply: &Value) -> Option<i64> {
    match reply {
        Value::Integer(number) => Some(*number),
        Value::Bulk(text) => str::from_utf8(text.as_ref()?).ok()?.parse().ok(),
        Value::Array(parts) => number_in(parts.last()?).or(parts.len().try_into().ok()),
        Value::Simple(_) | Value::Error(_) => None,
    }
}

/// Adds 1 to `k` and creates a key, atomically and several times.
fn write_as_other(client: &mut Client, prefix: usize) {
    for number in 0..4 {
        let key = format!("other:{prefix}:{number}");
        let commands: [&[&str]; 4] = [&["MULTI"], &["INCR", "k"], &["SET", &key, "x"], &["EXEC"]];
        client.send(&commands.map(request).concat()).unwrap();
        for _ in commands {
            client.receive().unwrap();
        }
    }
}

/// Sends commands in one pipeline, and checks that each sees exactly the earlier writes of its
/// connection, and no older state than the one before it. Returns false after a temporary error.
fn check_order(client: &mut Client, kinds: &[(&str, Shows)]) -> bool {
    let Value::Bulk(Some(session)) = client.call(&["RAFT.SESSION"]).unwrap() else {
        return false;
    };
    let session = String::from_utf8(session).unwrap();
    let mut pipeline = Vec::new();
    let mut sequence = 0;
    for (commands, _) in kinds {
        sequence += u64::from(commands.contains("SERIAL"));
        let commands = commands.replace("SERIAL", &format!("{session} {sequence} LOWEST 1"));
        for command in commands.split(';') {
            pipeline.extend(request(&Vec::from_iter(command.split(' '))));
        }
    }
    client.send(&pipeline).unwrap();
    let mut receive =
        |commands: &str| Vec::from_iter(commands.split(';').map(|_| client.receive().unwrap()));
    let replies = Vec::from_iter(kinds.iter().map(|(commands, _)| receive(commands)));
    if replies.iter().flatten().any(Value::says_again) {
        return false;
    }
    let mut own_writes = 0;
    let mut other_writes = 0;
    for ((commands, shows), own_replies) in kinds.iter().zip(&replies) {
        let number = own_replies.iter().rev().find_map(number_in);
        let number = number.unwrap_or_else(|| panic!("{commands}: {own_replies:?}"));
        own_writes += i64::from(*shows == Shows::Write);
        let seen = if let Shows::Others(further) = shows {
            number - further
        } else {
            assert_eq!(number / OWN, own_writes, "{commands}: {replies:?}");
            number % OWN
        };
        assert!(seen >= other_writes, "{commands}: {replies:?}");
        other_writes = seen;
    }
    true
}

/// Regression: `GETRANGE` and then `GET` returned 17 and then 16, while another client counted up.
#[test]
fn each_pair_of_kinds_keeps_its_order_beside_other_writers() {
    let cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let connect = |node: usize| Client::connect(cluster.nodes[node % 3].client).unwrap();
    let mut others = [leader, leader + 2].map(connect);
    for mut client in [leader, leader + 1].map(connect) {
        for first in KINDS {
            // Only at the full size does each pair also begin a pipeline.
            for seconds in KINDS.chunks(sized(12, 1)) {
                let pairs = seconds.iter().flat_map(|second| [*first, *second]);
                let kinds = Vec::from_iter(pairs.chain([*first]));
                eventually("a pipeline without errors", || {
                    for reset in ["FLUSHALL", "MSET k 1 other:first x"] {
                        (client.typed(reset).unwrap() == Value::ok()).then_some(())?;
                    }
                    thread::scope(|scope| {
                        for (prefix, other) in others.iter_mut().enumerate() {
                            scope.spawn(move || write_as_other(other, prefix));
                        }
                        check_order(&mut client, &kinds).then_some(())
                    })
                });
            }
        }
    }
}
