//! A leader under the load of many pipelines.

use crate::support::{Client, Cluster, Value};

const CLIENTS: usize = 200;

/// Sends a pipeline on each of many connections to the leader, and reads all replies. The term must stay the same.
fn leader_survives(command: &str, pipeline: usize) {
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

    let connect = |_| Client::connect(leader.client).unwrap();
    let mut clients = Vec::from_iter((0..CLIENTS).map(connect));
    for client in &mut clients {
        client.send(command.repeat(pipeline).as_bytes()).unwrap();
    }
    for client in &mut clients {
        for _ in 0..pipeline {
            if let Value::Error(error) = client.receive().unwrap() {
                assert!(error.starts_with("BUSY "), "{error}");
            }
        }
    }
    assert_eq!(leader.status("term").unwrap(), term);
}

/// Regression: one turn took the commands of all connections, and no heartbeat was sent meanwhile.
#[test]
fn a_leader_survives_many_pipelines_of_reads() {
    leader_survives("GET a\r\n", 2_000);
}

/// Only their time ends a turn early enough, because they are few.
#[test]
fn a_leader_survives_many_pipelines_of_slow_local_commands() {
    leader_survives("CLIENT LIST\r\n", 20);
}
