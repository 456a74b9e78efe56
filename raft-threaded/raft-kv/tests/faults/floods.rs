//! A leader under the load of many pipelines.

use std::time::Duration;

use crate::support::{Client, Cluster, Value};

const CLIENTS: usize = 200;

/// Runs a load with many connections to the leader. The term must stay the same.
fn leader_survives(load: impl FnOnce(&mut [Client])) {
    let _processor = crate::processor::reserve();
    let mut cluster = Cluster::new(3);
    for node in &mut cluster.nodes {
        // A debug build takes ten times as long for a turn.
        node.flags.push("--election-timeout-ms=1000".to_string());
    }
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    let leader = &cluster.nodes[leader];
    let term = leader.status("term").unwrap();

    let connect = |_| {
        let client = Client::connect(leader.client).unwrap();
        // A single reply can wait for the whole load: seconds of processor time, of which a busy machine gives a node a small part.
        client.wait_up_to(Duration::from_secs(300)).unwrap();
        client
    };
    load(&mut Vec::from_iter((0..CLIENTS).map(connect)));
    assert_eq!(leader.status("term").unwrap(), term);
}

/// Sends a pipeline on each connection, and reads all replies.
fn send_pipelines(clients: &mut [Client], command: &str, pipeline: usize) {
    for client in &mut *clients {
        client.send(command.repeat(pipeline).as_bytes()).unwrap();
    }
    for client in clients {
        for _ in 0..pipeline {
            if let Value::Error(error) = client.receive().unwrap() {
                assert!(error.starts_with("BUSY "), "{error}");
            }
        }
    }
}

/// Regression: one turn took the commands of all connections, and no heartbeat was sent meanwhile.
#[test]
fn a_leader_survives_many_pipelines_of_reads() {
    leader_survives(|clients| send_pipelines(clients, "GET a\r\n", 2_000));
}

/// Only their time ends a turn early enough, because they are few.
#[test]
fn a_leader_survives_many_pipelines_of_slow_local_commands() {
    leader_survives(|clients| send_pipelines(clients, "CLIENT LIST\r\n", 20));
}

/// Regression: all local commands of a transaction ran in one turn.
#[test]
fn a_leader_survives_a_transaction_of_slow_local_commands() {
    const LISTS: usize = 4_000;
    leader_survives(|clients| {
        let client = &mut clients[0];
        let Value::Integer(id) = client.call(&["CLIENT", "ID"]).unwrap() else {
            panic!("an id is a number");
        };
        // A client that ends its own connection still gets the reply.
        let kill = format!("CLIENT KILL ID {id} SKIPME no\r\n");
        let lists = "CLIENT LIST\r\n".repeat(LISTS);
        let commands = format!("MULTI\r\n{kill}{lists}SET a b\r\n");
        client.send(commands.as_bytes()).unwrap();
        for _ in commands.lines() {
            assert!(matches!(client.receive().unwrap(), Value::Simple(_)));
        }

        let Value::Array(replies) = client.call(&["EXEC"]).unwrap() else {
            panic!("the transaction is executed");
        };
        assert_eq!(replies.len(), LISTS + 2);
        assert_eq!(replies[0], Value::Integer(1));
        assert!(matches!(replies[1], Value::Bulk(Some(_))));
        let too_large = "ERR the replies of a transaction exceed the limit of 67108864 bytes";
        assert_eq!(replies[LISTS], Value::Error(too_large.to_string()));
        assert_eq!(clients[1].call(&["GET", "a"]).unwrap(), Value::bulk("b"));
    });
}
