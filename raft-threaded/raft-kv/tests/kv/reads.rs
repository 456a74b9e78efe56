//! Linearizable, lease and stale reads from real processes.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a test handles only the cases that it checks"
)]

use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};

use crate::support::{Client, Cluster, Value, eventually};

fn connect(cluster: &Cluster, node: usize) -> Client {
    Client::connect(cluster.nodes[node].client).unwrap()
}

/// Sets a key and waits until every node has it applied.
fn set_everywhere(cluster: &Cluster, key: &str, value: &str) {
    for node in 0..cluster.nodes.len() {
        let mut client = connect(cluster, node);
        eventually("the write to be taken", || {
            let reply = client.call(&["SET", key, value]).unwrap();
            (reply == Value::ok()).then_some(())
        });
    }
}

fn number(value: &Value) -> i64 {
    match value {
        Value::Integer(number) => *number,
        other => panic!("expected a number, found {other:?}"),
    }
}

/// With `RAFT.WAIT`, a stale read at another node sees a previous write.
#[test]
fn raft_wait_makes_earlier_writes_visible_to_stale_reads() {
    let cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let mut here = connect(&cluster, leader);
    let mut there = connect(&cluster, (leader + 1) % 3);
    there.call(&["READONLY"]).unwrap();
    for round in 0..10 {
        let value = round.to_string();
        eventually("the write to be taken", || {
            (here.call(&["SET", "a", &value]).unwrap() == Value::ok()).then_some(())
        });
        let index = number(&here.call(&["RAFT.WAIT", "0", "0"]).unwrap());
        let reached = there.call(&["RAFT.WAIT", &index.to_string(), "0"]);
        assert!(number(&reached.unwrap()) >= index);
        assert_eq!(there.call(&["GET", "a"]).unwrap(), Value::bulk(&value));
    }
}

/// `WAIT` works as in Redis.
#[test]
fn wait_returns_the_number_of_replicas_with_the_write() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let mut client = connect(&cluster, leader);
    let mut wait = |replicas: &str, millis: &str| {
        eventually("the write to be taken", || {
            (client.call(&["SET", "a", "1"]).unwrap() == Value::ok()).then_some(())
        });
        number(&client.call(&["WAIT", replicas, millis]).unwrap())
    };
    assert_eq!(wait("2", "0"), 2);
    cluster.nodes[(leader + 1) % 3].kill();
    assert_eq!(wait("1", "0"), 1);
    assert_eq!(wait("2", "20"), 1);
}

/// Regression: connections of clients that had disconnected during `WAIT` were kept, until the server accepted no more
/// clients.
#[test]
fn connections_closed_during_a_wait_are_released() {
    let cluster = Cluster::started(1);
    let node = &cluster.nodes[0];
    for more in ["", "QUIT\r\n", "GET a\r\n"] {
        let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, node.client)).unwrap();
        let commands = format!("WAIT 9 0\r\n{more}");
        client.write_all(commands.as_bytes()).unwrap();
    }
    eventually("only the connection of this status request", || {
        (node.status("clients")? == "1").then_some(())
    });
}

fn error(value: &Value) -> &str {
    match value {
        Value::Error(error) => error,
        other => panic!("expected an error, found {other:?}"),
    }
}

#[test]
fn an_isolated_follower_answers_only_stale_reads() {
    let mut cluster = Cluster::started(3);
    set_everywhere(&cluster, "a", "1");
    let leader = cluster.wait_for_leader();
    let left = (leader + 1) % 3;
    let mut stale = connect(&cluster, left);
    assert_eq!(stale.call(&["READONLY"]).unwrap(), Value::ok());
    eventually("the leader to say how far it is", || {
        let told = stale.call(&["RAFT.STALE", "GET", "a"]).unwrap();
        matches!(told, Value::Array(told) if matches!(told[0], Value::Integer(_))).then_some(())
    });
    for node in (0..3).filter(|node| *node != left) {
        cluster.nodes[node].kill();
    }

    // `READONLY` applies to every read command, but only on this connection.
    for (command, expected) in [
        (vec!["GET", "a"], Value::bulk("1")),
        (
            vec!["MGET", "a", "b"],
            Value::Array(vec![Value::bulk("1"), Value::Bulk(None)]),
        ),
        (vec!["EXISTS", "a"], Value::Integer(1)),
        (vec!["STRLEN", "a"], Value::Integer(1)),
        (vec!["TYPE", "a"], Value::Simple("string".to_string())),
        (vec!["DBSIZE"], Value::Integer(1)),
        (
            vec!["SCAN", "0"],
            Value::Array(vec![Value::bulk("0"), Value::Array(vec![Value::bulk("a")])]),
        ),
        (vec!["RAFT.READS"], Value::bulk("STALE")),
    ] {
        assert_eq!(stale.call(&command).unwrap(), expected, "{command:?}");
    }
    let mut other = connect(&cluster, left);
    assert_eq!(
        other.call(&["RAFT.READS"]).unwrap(),
        Value::bulk("LINEARIZABLE")
    );
    let refused = other.call(&["GET", "a"]).unwrap();
    assert!(error(&refused).starts_with("CLUSTERDOWN "), "{refused:?}");

    // The reply has the age of the state, which eventually exceeds any limit.
    let told = other.call(&["RAFT.STALE", "GET", "a"]).unwrap();
    let Value::Array(told) = told else {
        panic!("expected an age and a reply, found {told:?}");
    };
    assert!(
        matches!(told[..], [Value::Integer(0..), Value::Bulk(Some(_))]),
        "{told:?}"
    );
    assert_eq!(
        stale.call(&["RAFT.READS", "STALE", "3600000"]).unwrap(),
        Value::ok()
    );
    assert_eq!(stale.call(&["GET", "a"]).unwrap(), Value::bulk("1"));
    assert_eq!(
        stale.call(&["RAFT.READS", "STALE", "20"]).unwrap(),
        Value::ok()
    );
    let refused = eventually("the state to be too old", || {
        let reply = stale.call(&["GET", "a"]).unwrap();
        matches!(reply, Value::Error(_)).then_some(reply)
    });
    assert!(
        error(&refused).starts_with("STALE this node's state is ")
            && error(&refused)
                .ends_with("RAFT.READS allows 20 ms; ask another node, or allow more"),
        "{refused:?}"
    );
    assert_eq!(stale.call(&["READWRITE"]).unwrap(), Value::ok());
    let refused = stale.call(&["GET", "a"]).unwrap();
    assert!(error(&refused).starts_with("CLUSTERDOWN "), "{refused:?}");
    // Writes do not depend on the kind of reads.
    let refused = stale.call(&["SET", "a", "2"]).unwrap();
    assert!(error(&refused).starts_with("CLUSTERDOWN "), "{refused:?}");
}

#[test]
fn stale_reads_see_earlier_writes_of_their_connection() {
    let cluster = Cluster::started(3);
    let follower = (cluster.wait_for_leader() + 1) % 3;
    let mut client = connect(&cluster, follower);
    assert_eq!(client.call(&["READONLY"]).unwrap(), Value::ok());
    eventually("a write to be taken", || {
        (client.call(&["SET", "n", "0"]).unwrap() == Value::ok()).then_some(())
    });
    let mut left = 50;
    eventually("the writes to be taken", || {
        let sent = left;
        for _ in 0..sent {
            client.send(b"INCR n\r\nGET n\r\n").unwrap();
        }
        for _ in 0..sent {
            let (written, read) = (client.receive().unwrap(), client.receive().unwrap());
            // A write that fails at a change of leader proves nothing.
            if let Value::Integer(written) = written {
                assert_eq!(read, Value::bulk(&written.to_string()));
                left -= 1;
            }
        }
        (left == 0).then_some(())
    });
}

/// Both followers are killed, so the leader can answer only because of its lease. If the lease expires before the read,
/// the followers are restarted and the test tries again.
#[test]
fn a_leader_answers_lease_reads_without_its_followers() {
    let mut cluster = Cluster::new(3);
    for node in &mut cluster.nodes {
        node.flags = ["--lease-ms=1500", "--election-timeout-ms=1500"]
            .map(String::from)
            .to_vec();
    }
    cluster.start_all();
    eventually("a lease to outlast the followers", || {
        let leader = cluster.wait_for_leader();
        let mut client = connect(&cluster, leader);
        // Followers grant the lease in a heartbeat round, which a linearizable read starts. They have to make the grant
        // durable first.
        for _ in 0..3 {
            let set = client.call(&["SET", "a", "1"]).unwrap();
            (set == Value::ok()).then_some(())?;
            client.call(&["GET", "a"]).unwrap();
        }
        client.call(&["RAFT.READS", "LEASE"]).unwrap();
        let followers = (0..3).filter(|node| *node != leader);
        for node in followers.clone() {
            cluster.nodes[node].kill();
        }
        let reply = client.call(&["GET", "a"]).unwrap();
        for node in followers {
            cluster.nodes[node].start();
        }
        (reply == Value::bulk("1")).then_some(())
    });
}
