//! Every client command, against a real node.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a test handles only the cases that it checks"
)]

mod admin;
mod identity;
mod sessions;
mod values;

use crate::sizes::sized;
use crate::support::{Client, Cluster, Node, Value, done, eventually, request, shown};

fn one_node() -> (Cluster, Client) {
    let cluster = Cluster::started(1);
    let client = Client::connect(cluster.nodes[0].client).unwrap();
    (cluster, client)
}

/// Runs a script. Each line has a command, `->`, and the reply in the format of redis-cli.
fn check(client: &mut Client, script: &str) {
    for line in script
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
    {
        let (command, expected) = line.split_once(" -> ").unwrap();
        let reply = client.typed(command).unwrap();
        assert_eq!(shown(&reply), expected, "{command}");
    }
}

#[test]
fn strings_work_as_in_redis() {
    let (_cluster, mut client) = one_node();
    check(
        &mut client,
        r#"
        GET a -> (nil)
        SET a 1 -> OK
        GET a -> "1"
        SET a 2 NX -> (nil)
        SET a 2 XX GET -> "1"
        SET b 1 XX -> (nil)
        SET b 1 NX GET -> (nil)
        SETNX b 2 -> (integer) 0
        SETNX c '' -> (integer) 1
        GETSET b 3 -> "1"
        GETDEL b -> "3"
        GETDEL b -> (nil)
        MSET x 1 y 2 -> OK
        MGET x nothing y -> ["1" (nil) "2"]
        EXISTS x x nothing -> (integer) 2
        DEL x y nothing -> (integer) 2
        INCR n -> (integer) 1
        INCRBY n 41 -> (integer) 42
        DECR n -> (integer) 41
        DECRBY n 1 -> (integer) 40
        APPEND n 2 -> (integer) 3
        GET n -> "402"
        STRLEN n -> (integer) 3
        STRLEN nothing -> (integer) 0
        TYPE n -> string
        TYPE nothing -> none
        SET word abc -> OK
        INCR word -> (error) ERR value is not an integer or out of range
        SET big 9223372036854775807 -> OK
        INCR big -> (error) ERR increment or decrement would overflow
        DBSIZE -> (integer) 5
        FLUSHALL -> OK
        DBSIZE -> (integer) 0
        WAIT 0 0 -> (integer) 0
        WAIT 1 1 -> (integer) 0
        "#,
    );
}

#[test]
fn keys_expire_as_in_redis() {
    let (_cluster, mut client) = one_node();
    check(
        &mut client,
        r#"
        SET a 1 EX 100 -> OK
        TTL a -> (integer) 100
        SET a 2 KEEPTTL -> OK
        INCR a -> (integer) 3
        APPEND a 0 -> (integer) 2
        TTL a -> (integer) 100
        PERSIST a -> (integer) 1
        PERSIST a -> (integer) 0
        TTL a -> (integer) -1
        PTTL a -> (integer) -1
        TTL nothing -> (integer) -2
        EXPIRE nothing 5 -> (integer) 0
        EXPIRE a 200 -> (integer) 1
        TTL a -> (integer) 200
        SET a 1 -> OK
        TTL a -> (integer) -1
        SETEX b 300 1 -> OK
        TTL b -> (integer) 300
        EXPIRE b 0 -> (integer) 1
        EXISTS b -> (integer) 0
        SET a 1 PX 0 -> (error) ERR invalid expire time in 'set' command
        PSETEX a 1 gone -> OK
        SET c 1 PX 1 NX -> OK
        "#,
    );
    eventually("the end of both", || {
        let left = client.call(&["EXISTS", "a", "c"]).unwrap();
        (left == Value::Integer(0)).then_some(())
    });
}

#[test]
fn lifetimes_survive_snapshots_and_restarts() {
    let (mut cluster, mut client) = one_node();
    check(&mut client, "SET a 1 EX 1000 -> OK");
    done(&["snapshot", "--to", &cluster.nodes[0].to()]);
    check(&mut client, "SET b 1 EX 2000 -> OK");
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    cluster.wait_for_leader();
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    for (key, expected) in [("a", 1_000), ("b", 2_000)] {
        let Value::Integer(left) = client.call(&["TTL", key]).unwrap() else {
            panic!("TTL answers a number");
        };
        assert!((expected - 100..=expected).contains(&left), "{left}");
    }
}

/// The reply was later than the time that was set, by the duration of the command.
#[test]
fn the_exact_time_of_an_expiry_is_kept_once_the_members_have_agreed() {
    const TIME: i64 = 4_102_444_800_123;
    let mut cluster = Cluster::started(3);
    let time = |node: &Node, key: &str| {
        let mut client = Client::connect(node.client).unwrap();
        let Value::Integer(time) = client.call(&["PEXPIRETIME", key]).unwrap() else {
            panic!("PEXPIRETIME answers a number");
        };
        time
    };
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    check(&mut client, &format!("SET early 1 PXAT {TIME} -> OK"));
    assert!((TIME..TIME + 60_000).contains(&time(&cluster.nodes[1], "early")));
    done(&["agree", "--to", &cluster.nodes[1].to()]);
    done(&["agree", "--to", &cluster.nodes[2].to()]);
    // The state of this node includes the agreement after a read.
    check(
        &mut client,
        &format!("GET early -> \"1\"\nSET a 1 PXAT {TIME} -> OK\nSET b 1 -> OK"),
    );
    for node in &cluster.nodes {
        assert_eq!(time(node, "a"), TIME);
    }
    done(&["snapshot", "--to", &cluster.nodes[0].to()]);
    check(&mut client, &format!("PEXPIREAT b {TIME} -> (integer) 1"));
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    for key in ["a", "b"] {
        eventually("the restarted node to answer", || {
            let mut client = Client::connect(cluster.nodes[0].client).ok()?;
            (client.call(&["PEXPIRETIME", key]).ok()? == Value::Integer(TIME)).then_some(())
        });
    }
}

#[test]
fn transactions_are_atomic_and_respect_watched_keys() {
    let (cluster, mut client) = one_node();
    let mut other = Client::connect(cluster.nodes[0].client).unwrap();
    check(
        &mut client,
        r#"
        MULTI -> OK
        SET a 1 -> QUEUED
        INCR a -> QUEUED
        GET a -> QUEUED
        MGET a nothing -> QUEUED
        EXEC -> [OK (integer) 2 "2" ["2" (nil)]]
        EXEC -> (error) ERR EXEC without MULTI
        MULTI -> OK
        SET a 9 -> QUEUED
        DISCARD -> OK
        GET a -> "2"
        MULTI -> OK
        SET a 9 -> QUEUED
        LPUSH a 1 -> (error) ERR unknown command 'LPUSH', with args beginning with: 'a' '1'
        EXEC -> (error) EXECABORT Transaction discarded because of previous errors.
        GET a -> "2"
        MULTI -> OK
        SET b 1 EX 100 -> QUEUED
        TTL b -> QUEUED
        EXEC -> [OK (integer) 100]
        WATCH a nothing -> OK
        GET a -> "2"
        "#,
    );
    // A watched key that was changed and changed back still aborts the transaction.
    check(
        &mut other,
        "INCR a -> (integer) 3\nDECR a -> (integer) 2\nMULTI -> OK\nINCR a -> QUEUED\nEXEC -> [(integer) 3]",
    );
    check(
        &mut client,
        r#"
        EXEC -> (error) ERR EXEC without MULTI
        DISCARD -> (error) ERR DISCARD without MULTI
        MULTI -> OK
        SET a 9 -> QUEUED
        EXEC -> (nil)
        GET a -> "3"
        WATCH a nothing -> OK
        MULTI -> OK
        MULTI -> (error) ERR MULTI calls can not be nested
        SET a 9 -> QUEUED
        EXEC -> [OK]
        WATCH a -> OK
        SET a 10 -> OK
        UNWATCH -> OK
        MULTI -> OK
        EXEC -> []
        "#,
    );
}

/// Transactions failed after every `FLUSHALL`, although it had changed nothing that they watched.
#[test]
fn a_removal_of_all_keys_changes_only_those_that_existed() {
    let (_cluster, mut client) = one_node();
    for flush in ["FLUSHALL", "FLUSHDB"] {
        let there = format!(
            "SET x 1 -> OK\nWATCH x -> OK\n{flush} -> OK\nMULTI -> OK\nSET y 1 -> QUEUED\nEXEC -> (nil)"
        );
        check(&mut client, &there);
        for queued in [
            "PING -> QUEUED\nEXEC -> [PONG]",
            "SET y 1 -> QUEUED\nEXEC -> [OK]",
            // This node computes the transaction.
            "SETRANGE y 0 12 -> QUEUED\nEXEC -> [(integer) 2]",
        ] {
            let absent = format!(
                "DEL x -> (integer) 0\nWATCH x -> OK\nSET z 1 -> OK\n{flush} -> OK\n{flush} -> OK\nMULTI -> OK\n{queued}"
            );
            check(&mut client, &absent);
        }
        let came_and_went = format!(
            "WATCH x -> OK\nSET x 1 -> OK\n{flush} -> OK\nMULTI -> OK\nSET y 1 -> QUEUED\nEXEC -> (nil)"
        );
        check(&mut client, &came_and_went);
    }
}

/// Not every client checks the reply to `WATCH`.
#[test]
fn a_refused_watch_aborts_the_next_transaction() {
    let (_cluster, mut client) = one_node();
    for command in [["SELECT", "1"], ["WATCH", "a"]] {
        let reply = client.call(&command).unwrap();
        assert!(matches!(reply, Value::Error(_)), "{reply:?}");
    }
    check(
        &mut client,
        r#"
        SELECT 0 -> OK
        MULTI -> OK
        SET a 1 -> QUEUED
        EXEC -> (error) EXECABORT Transaction discarded because WATCH had failed.
        MULTI -> OK
        INCR a -> QUEUED
        EXEC -> [(integer) 1]
        "#,
    );
}

/// `WATCH` takes effect before the commands that follow it in the pipeline.
#[test]
fn a_transaction_may_be_sent_in_one_pipeline() {
    let (_cluster, mut client) = one_node();
    let mut pipeline = Vec::new();
    for words in [
        &["WATCH", "n"][..],
        &["MULTI"],
        &["INCR", "n"],
        &["EXEC"],
        &["GET", "n"],
    ] {
        pipeline.extend(request(words));
    }
    client.send(&pipeline.repeat(100)).unwrap();
    for n in 1..=100 {
        assert_eq!(client.receive().unwrap(), Value::ok());
        assert_eq!(client.receive().unwrap(), Value::ok());
        assert_eq!(shown(&client.receive().unwrap()), "QUEUED");
        assert_eq!(
            shown(&client.receive().unwrap()),
            format!("[(integer) {n}]")
        );
        assert_eq!(client.receive().unwrap(), Value::bulk(&n.to_string()));
    }
}

#[test]
fn unsupported_commands_are_refused_as_in_redis() {
    let (_cluster, mut client) = one_node();
    check(
        &mut client,
        r"
        LPUSH a 1 -> (error) ERR unknown command 'LPUSH', with args beginning with: 'a' '1'
        GET -> (error) ERR wrong number of arguments for 'get' command
        SELECT 1 -> (error) ERR DB index is out of range: there is only 0
        SELECT 0 -> OK
        SELECT x -> (error) ERR value is not an integer or out of range
        GET a -> (nil)
        CONFIG SET a b -> (error) ERR unknown subcommand 'SET' of CONFIG
        HELLO 4 -> (error) NOPROTO unsupported protocol version
        PING -> PONG
        ",
    );
}

#[test]
fn scan_returns_each_matching_key_once() {
    let (_cluster, mut client) = one_node();
    let mut words = vec!["MSET".to_string()];
    for key in 0..1_000 {
        words.extend([format!("key:{key}"), key.to_string()]);
    }
    assert_eq!(client.call(&words).unwrap(), Value::ok());
    let (mut cursor, mut found) = ("0".to_string(), Vec::new());
    loop {
        let words = ["SCAN", &cursor, "MATCH", "key:*5", "COUNT", "17"];
        let Value::Array(page) = client.call(&words).unwrap() else {
            panic!("SCAN answers an array");
        };
        let [Value::Bulk(Some(next)), Value::Array(keys)] = &page[..] else {
            panic!("SCAN answers a cursor and keys: {page:?}");
        };
        found.extend(keys.iter().map(shown));
        cursor = String::from_utf8(next.clone()).unwrap();
        if cursor == "0" {
            break;
        }
    }
    found.sort();
    let before = found.len();
    found.dedup();
    assert_eq!((before, found.len()), (100, 100));
}

#[test]
fn both_protocol_versions_are_supported() {
    let (_cluster, mut client) = one_node();
    let Value::Array(two) = client.call(&["HELLO"]).unwrap() else {
        panic!("HELLO answers an array in version 2");
    };
    assert_eq!(two.len(), 16);
    assert!(
        matches!(client.call(&["HELLO", "3"]).unwrap(), Value::Array(three) if three == {
            let mut expected = two.clone();
            expected[5] = Value::Integer(3);
            expected
        })
    );
    client.send(&request(&["GET", "nothing"])).unwrap();
    assert_eq!(client.receive().unwrap(), Value::Bulk(None));
}

#[test]
fn pipelined_commands_are_executed_and_answered_in_order() {
    let (_cluster, mut client) = one_node();
    let mut pipeline = Vec::new();
    for round in 0..200 {
        let round = round.to_string();
        pipeline.extend(request(&["SET", "a", &round]));
        pipeline.extend(request(&["GET", "a"]));
        pipeline.extend(request(&["PING"]));
    }
    client.send(&pipeline).unwrap();
    for round in 0..200 {
        assert_eq!(client.receive().unwrap(), Value::ok());
        assert_eq!(client.receive().unwrap(), Value::bulk(&round.to_string()));
        assert_eq!(client.receive().unwrap(), Value::Simple("PONG".to_string()));
    }
}

/// Regression: back-pressure has to end when the buffer has space again.
#[test]
fn a_pipeline_larger_than_any_buffer_is_answered_completely() {
    let descriptions = sized(200, 3_000);
    let reads = sized(40, 100);
    let (_cluster, mut client) = one_node();
    client
        .send(&request(&["COMMAND"]).repeat(descriptions))
        .unwrap();
    for _ in 0..descriptions {
        assert!(matches!(client.receive().unwrap(), Value::Array(_)));
    }
    let value = vec![b'v'; 1 << 20];
    client.call(&[&b"SET"[..], &b"big"[..], &value]).unwrap();
    client
        .send(&request(&["GET", "big"]).repeat(reads))
        .unwrap();
    for _ in 0..reads {
        assert_eq!(client.receive().unwrap(), Value::Bulk(Some(value.clone())));
    }
}

#[test]
fn a_half_closed_connection_still_gets_every_reply() {
    let (_cluster, mut client) = one_node();
    let mut pipeline = Vec::new();
    for _ in 0..500 {
        pipeline.extend(request(&["INCR", "n"]));
        pipeline.extend(request(&["GET", "n"]));
    }
    client.send(&pipeline).unwrap();
    client.end().unwrap();
    for n in 1..=500 {
        assert_eq!(client.receive().unwrap(), Value::Integer(n));
        assert_eq!(client.receive().unwrap(), Value::bulk(&n.to_string()));
    }
    assert!(client.is_closed(), "then the connection ends");
}

#[test]
fn hello_changes_the_protocol_of_later_replies_only() {
    let (_cluster, mut client) = one_node();
    let mut pipeline = request(&["GET", "nothing"]);
    pipeline.extend(request(&["HELLO", "3"]));
    pipeline.extend(request(&["GET", "nothing"]));
    client.send(&pipeline).unwrap();
    assert_eq!(client.line().unwrap(), "$-1");
    assert!(matches!(client.receive().unwrap(), Value::Array(_)));
    assert_eq!(client.line().unwrap(), "_");
}

#[test]
fn values_above_the_size_limit_are_refused() {
    let cluster = Cluster::started(3);
    for node in &cluster.nodes {
        let mut client = Client::connect(node.client).unwrap();
        let key = format!("big:{}", node.id);
        let value = vec![b'v'; 8 << 20];
        let reply = eventually("a leader for this node", || {
            match client.call(&[&b"SET"[..], key.as_bytes(), &value]).unwrap() {
                Value::Error(_) => None,
                reply => Some(reply),
            }
        });
        assert_eq!(reply, Value::ok());
        assert_eq!(
            client.call(&["GET", &key]).unwrap(),
            Value::Bulk(Some(value))
        );
        let value = vec![b'v'; (8 << 20) + 1];
        let refused = client.call(&[&b"SET"[..], key.as_bytes(), &value]).unwrap();
        let expected = "(error) ERR a value of 8388609 bytes exceeds the limit of 8388608 bytes";
        assert_eq!(shown(&refused), expected);
        let half = &value[..8 << 20];
        let refused = client.call(&[&b"MSET"[..], &b"a"[..], half, b"b", half]);
        let expected =
            "(error) ERR a command of 16777222 bytes exceeds the limit of 16777216 bytes";
        assert_eq!(shown(&refused.unwrap()), expected);
        assert_eq!(
            client.call(&["PING"]).unwrap(),
            Value::Simple("PONG".to_string())
        );
    }
}

#[test]
fn a_malformed_request_closes_only_its_own_connection() {
    let (cluster, mut client) = one_node();
    let port = cluster.nodes[0].client;
    for (nonsense, expected) in [
        ("*1\r\n:1\r\n", "ERR Protocol error: expected '$', got ':'"),
        (
            "*2\r\n$3\r\nGET\r\n$629145600\r\n",
            "ERR Protocol error: invalid bulk length '629145600'",
        ),
        (
            "*99999999\r\n",
            "ERR Protocol error: invalid multibulk length '99999999' (the limit is 524288 words)",
        ),
    ] {
        let mut other = Client::connect(port).unwrap();
        other.send(nonsense.as_bytes()).unwrap();
        assert_eq!(other.receive().unwrap(), Value::Error(expected.to_string()));
        assert!(other.is_closed(), "the connection is closed");
    }
    check(&mut client, "PING -> PONG");
}

#[test]
fn without_a_majority_requests_fail_with_clusterdown() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    for other in (0..3).filter(|other| *other != leader) {
        cluster.nodes[other].kill();
    }
    let mut client = Client::connect(cluster.nodes[leader].client).unwrap();
    // If the leader accepted the first write before it stepped down, the outcome is unknown.
    let first = shown(&client.call(&["SET", "a", "1"]).unwrap());
    assert!(
        first.starts_with("(error) UNKNOWN ") || first.starts_with("(error) CLUSTERDOWN "),
        "{first}"
    );
    let later = eventually("the leader to step down", || {
        let reply = shown(&client.call(&["SET", "a", "1"]).unwrap());
        reply.starts_with("(error) CLUSTERDOWN ").then_some(reply)
    });
    assert_eq!(
        later,
        "(error) CLUSTERDOWN not the leader, and none is known"
    );
    let read = shown(&client.call(&["GET", "a"]).unwrap());
    assert!(read.starts_with("(error) CLUSTERDOWN "), "{read}");
}
