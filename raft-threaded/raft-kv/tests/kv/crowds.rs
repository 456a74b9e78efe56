//! Probes and operators get through while other connections occupy the ports.

use std::io::Read;
use std::time::Duration;

use raft_kv::resp::{Link, Reply};

use crate::support::{
    Authority, Client, Cluster, Value, crowd, done, eventually, free_port, get, raft_kv, run, set,
};

/// The time limit after which a test fails; no result depends on it.
const PATIENCE: Duration = Duration::from_secs(60);
const FULL: &str = "ERR max number of clients reached";

/// Prepares a node with two places for clients. Returns the port of its metrics.
fn limited(cluster: &mut Cluster) -> u16 {
    let port = free_port();
    let node = &mut cluster.nodes[0];
    node.flags.push(format!("--metrics-addr=127.0.0.1:{port}"));
    node.limit("-n 514");
    port
}

fn wait_for_metric(port: u16, line: &str) {
    eventually(line, || {
        let (_, metrics) = get(port, "/metrics")?;
        metrics.lines().any(|found| found == line).then_some(())
    });
}

/// Regression: each idle connection delayed `/health` by two seconds, so Kubernetes restarted a healthy node. One after
/// the other, these connections would take longer than a test may.
#[test]
fn health_does_not_wait_for_other_connections() {
    let mut cluster = Cluster::new(1);
    let port = limited(&mut cluster);
    cluster.start_all();
    for bytes in [
        "",
        "GET /hea",
        "GET /metrics HTTP/1.1\r\n\r\n",
        "GET /ready HTTP/1.1\r\n\r\n",
        "\0",
    ] {
        let _crowd = crowd(port, 150, bytes.as_bytes());
        eventually("/health", || {
            get(port, "/health").filter(|(_, text)| text == "ok\n")
        });
    }
    let mut idle = crowd(port, 1, b"GET /hea");
    assert_eq!(
        idle[0].read(&mut [0]).unwrap(),
        0,
        "it is closed in the end"
    );
}

/// Regression: while all places were taken, the operator could neither see nor end the connections that took them.
#[test]
fn operators_get_through_while_clients_are_refused() {
    let mut cluster = Cluster::new(1);
    let metrics = limited(&mut cluster);
    cluster.nodes[0].start();
    let (port, to) = (cluster.nodes[0].client, cluster.nodes[0].to());
    wait_for_metric(metrics, "raft_leader 1");
    let _clients = crowd(port, 2, b"");
    wait_for_metric(metrics, "raft_clients 2");
    let refusal = Value::Error(FULL.to_string());
    for command in ["SET a 1", "PING", "EXISTS a", "MULTI", "NONSENSE"] {
        let mut client = Client::connect(port).unwrap();
        assert_eq!(client.typed(command).unwrap(), refusal, "{command}");
        assert!(client.is_closed(), "{command}");
    }
    assert_eq!(Client::connect(port).unwrap().receive().unwrap(), refusal);
    wait_for_metric(metrics, "raft_refused_clients_total 6");
    let mut operator = Client::connect(port).unwrap();
    let list = operator.typed("CLIENT LIST").unwrap();
    assert!(matches!(list, Value::Bulk(_)), "{list:?}");
    let _floods = ["", "CLIENT SETNAME a\r\n"].map(|greeting| crowd(port, 50, greeting.as_bytes()));
    assert_eq!(
        operator.typed("CLIENT KILL ID 999").unwrap(),
        Value::Integer(0)
    );
    assert_eq!(operator.typed("GET a").unwrap(), refusal);
    wait_for_metric(metrics, "raft_refused_clients_total 107");
    let backup = cluster.folder.path().join("backup");
    done(&["status", "--to", &to]);
    let problems = run(&["check", &to]).err;
    assert!(
        problems.ends_with(&format!("healthy:\n  {to}: it refuses new clients\n")),
        "{problems}"
    );
    done(&["members", "--to", &to]);
    done(&["agree", "--to", &to]);
    done(&["backup", "--to", &to, backup.to_str().unwrap()]);
    let killed = Client::connect(port)
        .unwrap()
        .typed("CLIENT KILL TYPE normal");
    assert!(matches!(killed.unwrap(), Value::Integer(2..)));
    set(&cluster, 0, "a");
}

#[test]
fn operators_get_through_with_tls_and_a_password() {
    let mut cluster = Cluster::new(1);
    let authority = Authority::new(cluster.folder.path(), "ca");
    authority.equip(&mut cluster.nodes[0], 1);
    let metrics = limited(&mut cluster);
    let file = cluster.folder.path().join("password");
    std::fs::write(&file, "sesame\n").unwrap();
    let node = &mut cluster.nodes[0];
    node.flags
        .push(format!("--require-pass-file={}", file.display()));
    node.start();
    wait_for_metric(metrics, "raft_leader 1");
    let connect = || {
        let link = Link::connect(&node.to(), Some(&authority.file), PATIENCE);
        let mut link = link.unwrap();
        link.call(&["AUTH", "sesame"], PATIENCE).unwrap();
        link
    };
    let _clients = [connect(), connect()];
    let reply = connect().call(&["GET", "a"], PATIENCE);
    assert_eq!(reply.unwrap(), Reply::Error(FULL.to_string()));
    let _flood = crowd(node.client, 100, b"");
    let status = |password| {
        let mut command = raft_kv();
        command
            .args(["status", "--to", &node.to()])
            .env("REDISCLI_AUTH", password);
        command
            .env("RAFT_KV_TLS_CA", &authority.file)
            .output()
            .unwrap()
            .status
            .success()
    };
    eventually("the status", || status("sesame").then_some(()));
    assert!(!status("wrong"));
    wait_for_metric(metrics, "raft_clients 2");
}

#[test]
fn idle_connections_to_the_port_for_peers_keep_no_peer_out() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[0].start();
    cluster.nodes[0].wait_until_it_answers();
    let _crowd = crowd(cluster.nodes[0].peer, 270, b"");
    cluster.nodes[1].start();
    set(&cluster, 0, "a");
}
