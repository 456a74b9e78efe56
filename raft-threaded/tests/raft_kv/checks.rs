//! `raft-kv check`, with which scripts test a cluster.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener};

use serde_json::{Value, json};

use crate::support::{Cluster, Ran, eventually, free_port, run};

fn check(nodes: &[String]) -> Ran {
    run(&["check", &nodes.join(",")])
}

#[track_caller]
fn expect_problem(ran: &Ran, problem: &str) {
    assert_eq!(ran.code, Some(1), "{}{}", ran.out, ran.err);
    assert!(ran.err.contains(problem), "{}", ran.err);
}

#[test]
fn a_cluster_is_healthy_only_with_all_its_voters() {
    let mut cluster = Cluster::started(3);
    let joiner = cluster.add_joiner();
    let nodes: Vec<String> = cluster.nodes.iter().map(|node| node.to()).collect();
    let voters = &nodes[..joiner];
    eventually("a healthy cluster", || check(voters).success.then_some(()));
    expect_problem(&check(&nodes[..2]), "voter 3 answers at none");
    expect_problem(&check(&nodes), "is in no cluster");
    expect_problem(&check(&nodes), "it is no member yet");

    cluster.nodes[2].kill();
    expect_problem(&check(voters), "voter 3 answers at none");
    assert!(run(&["top", "--times=1", &voters.join(",")]).success);
    expect_problem(&run(&["top", "--times=1", &nodes[2]]), "no node has");
    cluster.nodes[2].start();
    eventually("a healthy cluster", || check(voters).success.then_some(()));
}

/// Starts a mock node that answers a read, and then a request for its status. Returns its address.
fn mock(read: &str, status: &Value) -> String {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let status = status.to_string();
    let replies = [read.to_string(), format!("${}\r\n{status}", status.len())];
    let serve = move || {
        for reply in replies {
            let (mut stream, _) = listener.accept().unwrap();
            assert!(stream.read(&mut [0; 256]).unwrap() > 0);
            stream.write_all(format!("{reply}\r\n").as_bytes()).unwrap();
        }
    };
    let thread = std::thread::Builder::new().name("mock".to_string());
    thread.spawn(serve).unwrap();
    address
}

/// Checks two voters. The second one gives this reply to a read, and has these changes in its status.
fn check_with(read: &str, changes: &Value) -> Ran {
    let first = json!({
        "id": 1, "standing": "member", "leader": 1, "voters": [1, 2], "cluster_id": "a", "configuration_id": "1.1",
        "disk": "healthy",
    });
    let mut second = first.clone();
    second["id"] = 2.into();
    for (field, value) in changes.as_object().unwrap() {
        second[field] = value.clone();
    }
    check(&[mock(":0", &first), mock(read, &second)])
}

#[test]
fn each_problem_of_one_node_fails_the_check() {
    assert!(check_with(":0", &json!({"halted": null})).success);
    expect_problem(&check_with("-CLUSTERDOWN no", &json!({})), "a read fails");
    for (changes, problem) in [
        (json!({"halted": "x"}), "halted: x"),
        (json!({"no_leader": "x"}), "no leader: x"),
        (json!({"writes_fail": "x"}), "writes fail: x"),
        (json!({"divergence": {"text": "x"}}), "states differ: x"),
        (json!({"membership_change": "x"}), "in progress: x"),
        (json!({"snapshot_failure": "x"}), "snapshots fail: x"),
        (json!({"recovering": 7}), "lost entries"),
        (json!({"disk": "stalled"}), "its disk is stalled"),
        (json!({"space": {"almost_full": true}}), "is almost full"),
        (json!({"cluster_id": "b"}), "differ in `cluster_id`"),
        (json!({"leader": 2}), "differ in `leader`"),
        (json!({"configuration_id": "1.2"}), "`configuration_id`"),
        (json!({"standing": "removed"}), "voter 2 answers at none"),
        (json!({"id": 1}), "voter 2 answers at none"),
    ] {
        expect_problem(&check_with(":0", &changes), problem);
    }
}

#[test]
fn a_server_with_a_list_of_troubles_decides_which_fail_the_check() {
    let with = |trouble: Value| check_with(":0", &json!({"troubles": [trouble]}));
    assert!(with(json!({"kind": "later", "text": "x", "fails_check": false})).success);
    let unknown = json!({"kind": "later", "text": "it is on fire", "fails_check": true});
    expect_problem(&with(unknown), "it is on fire");
    expect_problem(&with(json!({"kind": "without_verdict"})), "without_verdict");
    let changing = json!({"troubles": [], "membership_change": "x"});
    expect_problem(&check_with(":0", &changing), "in progress: x");
}

/// Regression: the second address became the name of the file, and the command succeeded.
#[test]
fn record_takes_no_address_for_its_file() {
    let [first, second] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let ran = run(&["record", "--from", &first, &second]);
    assert_eq!(ran.code, Some(1));
    assert!(ran.err.contains("with commas"), "{}", ran.err);
}
