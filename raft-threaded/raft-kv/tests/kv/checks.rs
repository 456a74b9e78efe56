//! `raft-kv check`, with which scripts test a cluster.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener};

use serde_json::{Value, json};

use crate::support::{Cluster, Node, Ran, eventually, free_port, raft_kv, run};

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
    assert!(!check(voters).err.contains("tolerates no failure"));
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
        "version": "0.2.0", "troubles": [],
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
    assert!(check_with(":0", &json!({})).success);
    expect_problem(&check_with("-CLUSTERDOWN no", &json!({})), "a read fails");
    for (changes, problem) in [
        (json!({"version": "0.1.1"}), "to 0.1.2 first"),
        (json!({"troubles": null}), "to 0.1.2 first"),
        (json!({"membership_change": "x"}), "in progress: x"),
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
fn the_server_decides_which_troubles_fail_the_check() {
    let with = |trouble: Value| check_with(":0", &json!({"troubles": [trouble]}));
    assert!(with(json!({"kind": "later", "text": "x", "fails_check": false})).success);
    let unknown = json!({"kind": "later", "text": "it is on fire", "fails_check": true});
    expect_problem(&with(unknown), "it is on fire");
    expect_problem(&with(json!({"kind": "without_verdict"})), "without_verdict");
}

/// For each alert: whether the check fails or warns, a part of its text, and the changes in the status of a node.
const VERDICTS: &str = r#"
ClustersDiffer | fails | cluster_id | {"cluster_id": "b"}
MemberUnreachable | warns | node 3 does not answer | {"members": [{"id": 3, "reachable": false, "trouble": null}]}
MemberBehind | warns | node 3 lags | {"troubles": [{"kind": "lagging", "text": "node 3 lags", "fails_check": false}]}
LeaderUnstable | warns | changed 6 times | {"leader_changes": {"silence": 4, "ended": 2}, "leader_change": {"seconds_ago": 9}}
EntriesLost | warns | losses of acknowledged entries | {"disk_losses": 1}
DiskFillsUp | warns | 90 % of its disk | {"space": {"free_bytes": 9, "total_bytes": 100}}
DataNearLimit | warns | 90 % of the room | {"data_bytes": 91, "data_limit_bytes": 100}
MemoryFillsUp | warns | 90 % of its memory | {"memory_bytes": 91, "memory_limit_bytes": 100}
MessagesRefused | warns | refused messages since its start: 2 | {"refused_messages": 2}
ClientsRefused | warns | refused clients | {"refused_clients": 2}
CertificateExpires | warns | another 30 days | {"certificates": {"authority_expires": 1}}
"#;

/// Regression: a node that would not start again passed, and most conditions with an alert were not mentioned.
#[test]
fn each_condition_with_an_alert_fails_the_check_or_is_a_warning() {
    assert_eq!(
        check_with(":0", &json!({"refused_clients": 0})).err,
        "raft-kv: warning: the cluster has 2 voters, and tolerates no failure; that takes three\n"
    );
    // These have tests of their own.
    let mut known = vec!["NodeDown", "NoFailureTolerated", "FeaturesNotEnabled"];
    // The server gives the verdict on these, which `kv::port::commands::troubles` tests.
    known.extend([
        "NoLeader",
        "WritesFail",
        "StatesDiffer",
        "SnapshotsFail",
        "DiskStalled",
        "PasswordFileUnused",
        "CertificateRefused",
    ]);
    for line in VERDICTS.trim().lines() {
        let [alert, verdict, text, changes] = Vec::from_iter(line.split(" | "))[..] else {
            panic!("expected four columns, found {line}");
        };
        let ran = check_with(":0", &serde_json::from_str(changes).unwrap());
        assert_eq!(
            ran.code,
            Some(i32::from(verdict == "fails")),
            "{alert}: {}",
            ran.err
        );
        assert!(ran.err.contains(text), "{alert}: {}", ran.err);
        known.push(alert);
    }
    let alerts = include_str!("../../deploy/alerts.yaml").lines();
    for alert in alerts.filter_map(|line| line.trim().strip_prefix("- alert: Raft")) {
        assert!(known.contains(&alert), "`check` has no verdict on {alert}");
    }
}

/// Regression: `check` said nothing while new clients got no session, or about a node that an upgrade had left out.
#[test]
fn refused_sessions_and_different_versions_are_warnings() {
    let ran = check_with(":0", &json!({"refuses_sessions": true, "version": "0.1.2"}));
    assert!(ran.success, "{}", ran.err);
    for warning in [
        "refuses requests of sessions",
        "versions: 0.1.2 on node 2; 0.2.0 on node 1",
    ] {
        assert!(ran.err.contains(warning), "{}", ran.err);
    }
}

#[test]
fn a_broken_link_fails_the_check_only_if_the_next_failure_could_be_an_outage() {
    for (voters, is_healthy) in [(3, false), (4, true), (5, true)] {
        let status = |id: u64| {
            let members = json!([{"id": 3, "reachable": id != 2, "trouble": "cannot be reached"}]);
            json!({"id": id, "standing": "member", "voters": Vec::from_iter(1..=voters), "members": members, "troubles": []})
        };
        let nodes: Vec<String> = (1..=voters).map(|id| mock(":0", &status(id))).collect();
        let ran = check(&nodes);
        assert_eq!(ran.success, is_healthy, "{voters} voters: {}", ran.err);
        assert!(
            ran.err.contains("node 2 reports: node 3 cannot be reached"),
            "{}",
            ran.err
        );
    }
}

#[test]
fn one_or_two_voters_pass_unless_they_could_not_start_again() {
    for voters in [1, 2] {
        let mut cluster = Cluster::new(voters);
        let file = cluster.folder.path().join("password");
        std::fs::write(&file, "secret").unwrap();
        for node in &mut cluster.nodes {
            node.flags
                .push(format!("--require-pass-file={}", file.display()));
            node.flags.push("--hold-versions".to_string());
            node.start();
        }
        let nodes: Vec<String> = cluster.nodes.iter().map(Node::to).collect();
        let check = || {
            let output = raft_kv()
                .args(["check", &nodes.join(",")])
                .env("REDISCLI_AUTH", "secret")
                .output()
                .unwrap();
            (
                output.status.success(),
                String::from_utf8(output.stderr).unwrap(),
            )
        };
        let (_, warnings) = eventually("a healthy cluster", || {
            Some(check()).filter(|(passes, _)| *passes)
        });
        assert!(
            warnings.contains("features that are not enabled: restart node 1 without"),
            "{warnings}"
        );
        std::fs::write(&file, "").unwrap();
        eventually("the check to fail", || {
            let (passes, problems) = check();
            (!passes && problems.contains("would not serve after a restart")).then_some(())
        });
    }
}

/// Regression: the second address became the name of the file, and the command succeeded.
#[test]
fn record_takes_no_address_for_its_file() {
    let [first, second] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let ran = run(&["record", "--from", &first, &second]);
    assert_eq!(ran.code, Some(1));
    assert!(ran.err.contains("with commas"), "{}", ran.err);
}
