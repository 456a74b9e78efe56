//! Failures and removed keys in the metrics, in `members` and in the log.

use crate::support::{
    Client, Cluster, Value, check, done, eventually, free_port, get, let_lead, set,
};

/// Starts a cluster that its first node leads. Returns the ports of the metrics.
fn observed(nodes: u64) -> (Cluster, Vec<u16>) {
    let mut cluster = Cluster::new(nodes);
    let ports: Vec<u16> = (0..nodes).map(|_| free_port()).collect();
    for (node, port) in cluster.nodes.iter_mut().zip(&ports) {
        node.flags.push(format!("--metrics-addr=127.0.0.1:{port}"));
        // The leader must stay the same on a busy machine.
        node.flags.push("--election-timeout-ms=600000".to_string());
        node.flags.push("--heartbeat-ms=50".to_string());
        node.start();
    }
    for node in &cluster.nodes {
        node.wait_until_it_answers();
    }
    if nodes > 1 {
        done(&["campaign", "--to", &cluster.nodes[0].to()]);
        let_lead(&cluster, 0, 0);
    }
    (cluster, ports)
}

/// Waits until the metrics have all these lines, and returns them.
fn metrics_with(port: u16, lines: &[&str]) -> String {
    eventually(&lines.join(", "), || {
        let (_, metrics) = get(port, "/metrics")?;
        let has = |line: &&str| metrics.lines().any(|found| found == *line);
        lines.iter().all(has).then_some(metrics)
    })
}

/// Regression: without traffic, a dead voter looked current, and nothing warned that the next failure stops the cluster.
#[test]
fn a_dead_or_frozen_voter_is_shown_without_traffic() {
    let (mut cluster, ports) = observed(3);
    let well = [
        "raft_peer_reachable{peer=\"3\"} 1",
        "raft_failures_tolerated 1",
    ];
    let lost = [
        "raft_peer_reachable{peer=\"2\"} 1",
        "raft_peer_reachable{peer=\"3\"} 0",
        "raft_failures_tolerated 0",
    ];
    let wait_for_row = |to: String, expected: &str| {
        eventually(expected, || {
            let table = done(&["members", "--to", &to]);
            let row = table.lines().find(|row| row.starts_with("3 "))?;
            (row.split_whitespace().last() == Some(expected)).then_some(())
        });
    };
    metrics_with(ports[0], &well);
    wait_for_row(cluster.nodes[0].to(), "yes");
    wait_for_row(cluster.nodes[1].to(), "?");
    let follower = metrics_with(ports[1], &["raft_peer_reachable{peer=\"1\"} 1"]);
    assert!(!follower.contains("raft_failures_tolerated"), "{follower}");
    cluster.nodes[2].pause();
    metrics_with(ports[0], &lost);
    wait_for_row(cluster.nodes[0].to(), "no");
    cluster.nodes[2].resume();
    metrics_with(ports[0], &well);
    cluster.nodes[2].kill();
    metrics_with(ports[0], &lost);
    wait_for_row(cluster.nodes[1].to(), "no");
}

#[test]
fn a_learner_does_not_count_for_the_tolerated_failures() {
    let (mut cluster, ports) = observed(3);
    let (learner, to) = (cluster.add_joiner(), cluster.nodes[0].to());
    done(&[
        "attach",
        "--to",
        &to,
        &cluster.nodes[learner].place(),
        "--learner",
    ]);
    for reachable in [1, 0] {
        let line = format!("raft_peer_reachable{{peer=\"4\"}} {reachable}");
        metrics_with(ports[0], &[&line, "raft_failures_tolerated 1"]);
        cluster.nodes[learner].kill();
    }
}

#[test]
fn the_metrics_have_the_id_of_the_cluster_and_the_agreed_version() {
    let (cluster, ports) = observed(2);
    let id = cluster.nodes[0].status("cluster_id").unwrap();
    let info = format!("raft_cluster_info{{cluster_id=\"{id}\"}} 1");
    let metrics = metrics_with(ports[1], &[&info]);
    let known = metrics
        .lines()
        .find(|line| line.starts_with("raft_commands_version "));
    metrics_with(ports[1], &[&known.unwrap().replace("commands", "agreed")]);
}

/// Regression: all keys were gone, and no log said when or through whom.
#[test]
fn the_removal_of_all_keys_is_logged_once() {
    const REMOVED: &str = "FLUSHALL or FLUSHDB removed all keys";
    let mut cluster = Cluster::started(1);
    set(&cluster, 0, "a");
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    client.typed("CLIENT SETNAME cleaner").unwrap();
    // The commands, and whether the log names the client.
    let mut cases = vec![
        (vec!["FLUSHALL"], true),
        (vec!["FLUSHDB ASYNC"], true),
        (vec!["MULTI", "FLUSHALL", "EXEC"], true),
        (vec!["MULTI", "INCRBYFLOAT b 1", "FLUSHDB", "EXEC"], true),
    ];
    if cfg!(feature = "scripts") {
        cases.push((vec!["EVAL redis.call('flushall') 0"], false));
    }
    let (mut removed, mut named) = (0, 0);
    for (commands, is_named) in cases {
        for command in &commands {
            let reply = client.typed(command).unwrap();
            assert!(!matches!(reply, Value::Error(_)), "{command}: {reply:?}");
        }
        (removed, named) = (removed + 1, named + usize::from(is_named));
        eventually(&commands.join(", "), || {
            let log = cluster.nodes[0].log();
            let found = [REMOVED, "(cleaner)"].map(|words| log.matches(words).count());
            (found == [removed, named]).then_some(())
        });
    }
    set(&cluster, 0, "a");
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    check(&cluster, 0, "a");
    cluster.nodes[0].stop();
    assert_eq!(cluster.nodes[0].log().matches(REMOVED).count(), removed);
}
