//! Metrics and health checks over HTTP.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::{
    Client, Cluster, Counter, Node, Value, asked, done, eventually, free_port, get, metrics_as, set,
};
use raft_core::replica::{HealthIssue, MachineFailure};
use raft_core::{Index, NodeId};
use raft_threaded::{
    ClientError, Network, NetworkOptions, ReceivingStatus, ServerStatus, serve_metrics,
    serve_metrics_with_reads,
};

use crate::sizes::sized;

/// Creates a cluster and starts its first node. Returns the port of its metrics.
fn answering(nodes: u64) -> (Cluster, u16) {
    let (mut cluster, port) = (Cluster::new(nodes), free_port());
    let flag = format!("--metrics-addr=127.0.0.1:{port}");
    cluster.nodes[0].flags.push(flag);
    cluster.nodes[0].start();
    (cluster, port)
}

/// Returns the status of a node without any trouble.
fn healthy() -> ServerStatus {
    let network = Network::new().unwrap();
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let server = network.start(NetworkOptions::default(), disk, Counter::default());
    let server = server.unwrap();
    eventually("a leader", || {
        server.status().filter(ServerStatus::is_leader)
    })
}

/// Returns a status in which the replica has found these troubles.
fn with(status: &ServerStatus, troubles: &[HealthIssue]) -> ServerStatus {
    let mut status = status.clone();
    status.node.troubles = troubles.to_vec();
    status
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

/// Regression: after a panic had stopped the server, `/health` passed for ever.
#[test]
fn a_server_that_has_stopped_is_not_healthy() {
    let status = std::sync::Mutex::new(Some(healthy()));
    let once = move || status.lock().unwrap().take();
    let listening = serve_metrics(([127, 0, 0, 1], 0).into(), once).unwrap();
    let (line, text) = get(listening.port(), "/health").unwrap();
    assert!(line.contains("503"), "{line}");
    assert_eq!(text, "the server has stopped\n");
}

/// Regression: a load balancer sent clients to a node with a full disk, which refused every command.
#[test]
fn a_node_that_cannot_serve_its_clients_is_not_ready() {
    let well = healthy();
    let ready = |status: &ServerStatus| {
        let status = status.clone();
        let listening = serve_metrics(([127, 0, 0, 1], 0).into(), move || Some(status.clone()));
        get(listening.unwrap().port(), "/ready").unwrap()
    };
    assert_eq!(ready(&well), ("HTTP/1.1 200 OK".into(), "ok\n".into()));
    // No other node is better for reads.
    let mut read_only = well.clone();
    read_only.writes_fail = Some("the disk of the leader (node 2) is full".to_string());
    let expected = "ok, but writes fail: the disk of the leader (node 2) is full\n";
    assert_eq!(
        ready(&read_only),
        ("HTTP/1.1 200 OK".into(), expected.into())
    );
    let serving = with(
        &well,
        &[HealthIssue::SnapshotsFail, HealthIssue::Lagging(NodeId(2))],
    );
    assert_eq!(ready(&serving), ready(&well));
    let mut lagging = with(&well, &[HealthIssue::ReceivingSnapshot]);
    lagging.receiving = Some(ReceivingStatus {
        snapshot_id: "2.9".to_string(),
        received_bytes: 1,
        total_bytes: 3,
    });
    let restarted = with(
        &lagging,
        &[HealthIssue::Loading, HealthIssue::ReceivingSnapshot],
    );
    let full = with(&well, &[HealthIssue::DiskFull]);
    let stalled = with(&well, &[HealthIssue::DiskStalled]);
    let forgetful = with(&well, &[HealthIssue::Recovering(Index(7))]);
    let hanging = with(&well, &[HealthIssue::MachineHangs]);
    // Regression: an operator who followed the advice for a removed node would have deleted what it had received.
    let mut joining = with(&well, &[HealthIssue::Joining]);
    joining.applied_index = 5;
    joining.awaited_index = Some(9);
    let cramped = with(&joining, &[HealthIssue::DiskFull, HealthIssue::Joining]);
    for (status, reason) in [
        (cramped, "the disk is full"),
        (lagging, "receiving a snapshot: 1 of 3 bytes"),
        (restarted, "receiving a snapshot: 1 of 3 bytes"),
        (full, "the disk is full"),
        (stalled, "takes too long"),
        (forgetful, "entries up to 7 again"),
        (hanging, "its state machine hangs"),
        (joining, "receives the log: entry 5 of 9"),
    ] {
        let (answer, why) = ready(&status);
        assert!(
            answer.contains("503") && why.contains(reason),
            "{answer}: {why}"
        );
    }
}

/// Regression: every write through a follower with a stalled disk timed out, and the metric was 0.
#[test]
fn writes_fail_through_a_node_whose_own_disk_is_unusable() {
    let well = healthy();
    for (disk, expected) in [
        (None, 0),
        (Some(HealthIssue::DiskFull), 1),
        (Some(HealthIssue::DiskStalled), 1),
    ] {
        let status = with(&well, disk.as_slice());
        let listening = serve_metrics(([127, 0, 0, 1], 0).into(), move || Some(status.clone()));
        let (_, metrics) = get(listening.unwrap().port(), "/metrics").unwrap();
        let line = format!("\nraft_writes_fail {expected}\n");
        assert!(metrics.contains(&line), "{disk:?}: {metrics}");
    }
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

/// Regression: the disks of a majority were full. A load balancer sent no clients to these nodes, although they answered reads.
#[test]
fn a_read_only_node_is_ready_while_all_writes_fail() {
    let mut full = with(&healthy(), &[HealthIssue::DiskFull]);
    let ready = |status: &ServerStatus, read: Result<(), ClientError>| {
        let status = status.clone();
        let ask = move || Some(status.clone());
        let address = ([127, 0, 0, 1], 0).into();
        let listening = serve_metrics_with_reads(address, ask, move || read.clone());
        get(listening.unwrap().port(), "/ready").unwrap().1
    };
    assert_eq!(ready(&full, Ok(())), "the disk is full\n");
    let mut behind = with(&full, &[]);
    (behind.applied_index, behind.awaited_index) = (5, Some(9));
    let refused = ready(&behind, Err(ClientError::Overloaded));
    assert!(refused.ends_with("applied entry 5 of 9\n"), "{refused}");
    full.writes_fail = Some("node 1 has a full disk, node 2 has a full disk".to_string());
    let expected = "ok, but writes fail: node 1 has a full disk, node 2 has a full disk\n";
    assert_eq!(ready(&full, Ok(())), expected);
    let refused = ready(&full, Err(ClientError::Overloaded));
    assert!(
        refused.starts_with("the disk is full; a read failed") && refused.contains("node 2 has"),
        "{refused}"
    );
}

/// Regression: anybody could read the words of a state machine, which may quote its data.
#[test]
fn probes_and_metrics_show_no_error_of_the_state_machine() {
    const DATA: &str = "4111-1111";
    let panic = MachineFailure::catch("StateMachine::query", || panic!("card {DATA}"));
    let error = ClientError::Panicked(panic.unwrap_err());
    for (troubles, reason) in [
        (&[][..], "a read failed: the state machine failed"),
        (&[HealthIssue::SnapshotsFail], "a read failed"),
        (&[HealthIssue::RestoreFails], "cannot restore its snapshot"),
    ] {
        let mut status = with(&healthy(), troubles);
        status.snapshot_failure = Some(format!("cannot store card {DATA}"));
        let ask = move || Some(status.clone());
        let error = error.clone();
        let read = move || Err(error.clone());
        let listening = serve_metrics_with_reads(([127, 0, 0, 1], 0).into(), ask, read);
        let port = listening.unwrap().port();
        eventually(reason, || {
            let texts = ["/ready", "/health", "/metrics"].map(|path| get(port, path).unwrap().1);
            assert!(!texts.concat().contains(DATA), "{texts:?}");
            texts[0].contains(reason).then_some(())
        });
    }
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

/// Returns the complete response of a server that has not started to these bytes. The client sends nothing more.
fn response_to(request: &[u8]) -> String {
    static ADDRESS: LazyLock<SocketAddr> =
        LazyLock::new(|| serve_metrics(([127, 0, 0, 1], 0).into(), || None).unwrap());
    let mut client = TcpStream::connect(*ADDRESS).unwrap();
    client.write_all(request).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).unwrap();
    response
}

/// Parts of requests, right and wrong ones.
const PARTS: [&[u8]; 12] = [
    b"GET ",
    b"HEAD ",
    b"POST ",
    b"/ready",
    b"/metrics?a=1",
    b"/",
    b" HTTP/1.1\r\n",
    b" HTTP/9\r\n",
    b"Accept: */*\r\n",
    b"\r\n",
    b"\n",
    b"\0\xff:",
];

properties! {
    fn each_request_gets_a_complete_response_or_none(parts: Vec<u8>) -> bool {
        let parts = parts.iter().map(|part| PARTS[usize::from(*part) % PARTS.len()]);
        let request: Vec<u8> = parts.take(40).flatten().copied().collect();
        let response = response_to(&request);
        let status = response.get(..13).unwrap_or_default();
        let is_known = ["200", "400", "404", "405", "503"]
            .iter()
            .any(|code| status == format!("HTTP/1.1 {code} "));
        response.is_empty() || (is_known && response.contains("\r\n\r\n"))
    }
}

#[test]
fn a_request_without_an_end_is_refused_after_eight_kibibytes() {
    let long = [&b"GET /ready HTTP/1.1\r\nA: "[..], &[b'a'; 10 << 10]].concat();
    assert!(response_to(&long).starts_with("HTTP/1.1 400 "));
    assert!(response_to(b"GET /ready HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 503 "));
}
