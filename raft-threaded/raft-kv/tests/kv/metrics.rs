//! Metrics and health checks over HTTP.

use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::sizes::sized;
use crate::support::{
    Client, Cluster, Node, Value, asked, done, eventually, free_port, get, metrics_as, set,
};

/// Creates a cluster and starts its first node. Returns the port of its metrics.
fn answering(nodes: u64) -> (Cluster, u16) {
    let (mut cluster, port) = (Cluster::new(nodes), free_port());
    let flag = format!("--metrics-addr=127.0.0.1:{port}");
    cluster.nodes[0].flags.push(flag);
    cluster.nodes[0].start();
    (cluster, port)
}

#[test]
fn a_node_serves_metrics_health_and_readiness() {
    let (mut cluster, port) = answering(2);
    let ready = || get(port, "/ready");
    let (alone, _) = eventually("the node to answer", || {
        let expected = "no leader: node 2 cannot be reached: Connection refused\n";
        ready().filter(|(_, why)| why == expected)
    });
    assert_eq!(alone, "HTTP/1.1 503 Service Unavailable");
    assert_eq!(get(port, "/health").unwrap().0, "HTTP/1.1 200 OK");
    cluster.nodes[1].start();
    eventually("a leader", || {
        ready().filter(|(status, _)| status == "HTTP/1.1 200 OK")
    });
    set(&cluster, 0, "a");
    let (_, text) = get(port, "/metrics?x=1").unwrap();
    let value = |name: &str| -> f64 {
        let found = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        found
            .unwrap_or_else(|| panic!("no {name} in {text}"))
            .parse()
            .unwrap()
    };
    assert!(value("raft_commands_total") >= 1.0);
    assert!(value("raft_commit_index") >= 2.0 && value("raft_has_leader") == 1.0);
    let syncs = value("raft_log_sync_seconds_count");
    assert!(syncs >= 1.0 && value("raft_log_sync_seconds_bucket{le=\"+Inf\"}") == syncs);
    assert!(value("raft_log_sync_seconds_sum") > 0.0 && value("raft_log_bytes_total") > 0.0);
    assert!(value("raft_match_index{peer=\"1\"}") >= 1.0);
    assert!(value("raft_machine_calls_total{method=\"apply\"}") >= 1.0);
    assert!(value("raft_machine_time_seconds_total{method=\"apply\"}") >= 0.0);
    assert!(value("raft_machine_longest_seconds{method=\"image\"}") >= 0.0);
}

/// Regression: a load balancer sent clients to a node that refused all of them, because it could open no more files.
#[test]
fn a_node_that_refuses_all_new_clients_is_not_ready() {
    let (mut cluster, port) = (Cluster::new(1), free_port());
    let to = cluster.nodes[0].to();
    let node = &mut cluster.nodes[0];
    node.flags.push(format!("--metrics-addr=127.0.0.1:{port}"));
    node.limit("-n 530");
    node.start();
    let ready = |expected: &str| {
        eventually(expected, || {
            get(port, "/ready").filter(|(_, why)| why.starts_with(expected))
        })
    };
    ready("ok");
    let client = cluster.nodes[0].client;
    let clients: Vec<TcpStream> = (0..40)
        .map(|_| TcpStream::connect(("127.0.0.1", client)).unwrap())
        .collect();
    let (status, _) = ready("the node refuses new clients");
    assert_eq!(status, "HTTP/1.1 503 Service Unavailable");
    done(&["status", "--to", &to]);
    drop(clients);
    ready("ok");
}

/// Regression: `/ready` returned 200 on a node that knew a leader, although every read failed after five seconds.
#[test]
fn a_node_that_answers_no_reads_is_not_ready() {
    let mut cluster = Cluster::new(3);
    let port = free_port();
    let flag = format!("--metrics-addr=127.0.0.1:{port}");
    cluster.nodes[0].flags.push(flag);
    for node in &mut cluster.nodes {
        // Keeps the follower from noticing that its leader is silent.
        node.flags.push("--election-timeout-ms=600000".to_string());
        node.start();
    }
    for node in &cluster.nodes {
        node.wait_until_it_answers();
    }
    done(&["campaign", "--to", &cluster.nodes[1].to()]);
    let ready = |expected: &str| {
        eventually(expected, || {
            get(port, "/ready").filter(|(_, why)| why == expected)
        })
    };
    ready("ok\n");
    cluster.nodes[1..].iter().for_each(Node::pause);
    let (status, _) = ready("a read takes longer than 1000 ms\n");
    assert_eq!(status, "HTTP/1.1 503 Service Unavailable");
    assert_eq!(cluster.nodes[0].status("leader").as_deref(), Some("2"));
    cluster.nodes[1..].iter().for_each(Node::resume);
    ready("ok\n");
}

/// Writes through two nodes, in turns, until told to stop. Returns the number of writes, and the errors.
fn write_through(ports: [u16; 2], stop: &AtomicBool) -> (i64, Vec<Value>) {
    let mut clients = ports.map(|port| Client::connect(port).unwrap());
    let (mut written, mut refused) = (0, Vec::new());
    while !stop.load(Ordering::Relaxed) {
        for client in &mut clients {
            let reply = client.call(&["INCR", "written"]).unwrap();
            if let Value::Integer(_) = reply {
                written += 1;
            } else {
                refused.push(reply);
            }
        }
    }
    (written, refused)
}

/// The procedure of `docs/procedures.md`. A write that waits for a leader for an election timeout is refused, so there
/// is no longer gap either.
#[test]
fn a_rolling_restart_that_waits_for_ready_refuses_no_write() {
    let mut cluster = Cluster::new(3);
    let ports = [(); 3].map(|()| free_port());
    for (node, port) in cluster.nodes.iter_mut().zip(ports) {
        node.flags.push(format!("--metrics-addr=127.0.0.1:{port}"));
    }
    let wait_for_ready = |node: usize| {
        eventually("the node to be ready", || {
            get(ports[node], "/ready").filter(|(status, _)| status == "HTTP/1.1 200 OK")
        });
    };
    cluster.start_all();
    (0..3).for_each(wait_for_ready);
    let mut total = 0;
    // In two rounds, each node also restarts as the leader.
    for node in [0, 1, 2].repeat(sized(1, 2)) {
        let others = [1, 2].map(|step| cluster.nodes[(node + step) % 3].client);
        let stop = AtomicBool::new(false);
        let (written, refused) = thread::scope(|scope| {
            let writer = scope.spawn(|| write_through(others, &stop));
            cluster.nodes[node].stop();
            cluster.nodes[node].start();
            wait_for_ready(node);
            stop.store(true, Ordering::Relaxed);
            writer.join().unwrap()
        });
        assert_eq!(refused, [], "while node {} restarted", node + 1);
        total += written;
        // The node serves now: its first answer has everything.
        let found = Client::connect(cluster.nodes[node].client).unwrap();
        let found = { found }.call(&["GET", "written"]).unwrap();
        assert_eq!(found, Value::bulk(&total.to_string()));
    }
}

/// Regression: all programs received OpenMetrics, and those that only read the text format of Prometheus did not know that
/// the counters were counters.
#[test]
fn metrics_have_the_requested_format() {
    let (_cluster, port) = answering(1);
    eventually("the node to start", || {
        get(port, "/metrics").filter(|(status, _)| status == "HTTP/1.1 200 OK")
    });
    let open_metrics = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    let text = "text/plain; version=0.0.4; charset=utf-8";
    for (accept, kind, counter) in [
        (
            "application/openmetrics-text;q=0.5,text/plain;q=0.3",
            open_metrics,
            "raft_commands",
        ),
        ("*/*", text, "raft_commands_total"),
    ] {
        let (found, metrics) = metrics_as(port, accept).unwrap();
        assert_eq!(found, kind);
        let described = format!("\n# TYPE {counter} counter\nraft_commands_total 0\n");
        assert!(metrics.contains(&described), "{metrics}");
    }
}

/// Load balancers often probe with it.
#[test]
fn head_is_answered_like_get_without_a_body() {
    let (_cluster, port) = answering(1);
    eventually("the node to be ready", || {
        (get(port, "/ready")?.0 == "HTTP/1.1 200 OK").then_some(())
    });
    let head = |path| asked(port, &format!("HEAD {path} HTTP/1.1\r\n\r\n")).unwrap();
    assert_eq!(
        head("/ready"),
        ("HTTP/1.1 200 OK".to_string(), String::new())
    );
    assert_eq!(head("/nothing").0, "HTTP/1.1 404 Not Found");
}

#[test]
fn invalid_http_requests_are_refused() {
    let (_cluster, port) = answering(1);
    let nothing = eventually("the node to answer", || get(port, "/"));
    assert_eq!(nothing.0, "HTTP/1.1 404 Not Found");
    let long = format!("GET /{} HTTP/1.1\r\n", "x".repeat(9_000));
    for (request, expected) in [
        (
            "POST /metrics HTTP/1.1\r\n\r\n",
            "HTTP/1.1 405 Method Not Allowed",
        ),
        ("*1\r\n$4\r\nPING\r\n", "HTTP/1.1 400 Bad Request"),
        (&long, "HTTP/1.1 400 Bad Request"),
    ] {
        assert_eq!(asked(port, request).unwrap().0, expected, "{request}");
    }
}
