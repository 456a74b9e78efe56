//! The port for metrics and health checks, with statuses that no server has on demand.

#![allow(
    dead_code,
    unreachable_pub,
    reason = "the helpers are those of other tests, too"
)]

#[path = "../../tests/support/crowd.rs"]
mod crowd;
#[path = "../../tests/support/http.rs"]
mod http;
#[path = "../../tests/support/waiting.rs"]
mod waiting;

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::LazyLock;

use raft_core::replica::{HealthIssue, MachineFailure};
use raft_core::{Index, NodeId};

use self::crowd::crowd;
use self::http::get;
use self::waiting::eventually;
use super::*;
use crate::client::counter::Counter;
use crate::{ClientError, Network, NetworkOptions, ReceivingStatus, ServerStatus};

/// Opens a port that stays open, and returns its number.
fn open(ask: impl Fn() -> Option<ServerStatus> + Send + 'static, reads: Option<Reads>) -> u16 {
    static PORTS: LazyLock<Ports> = LazyLock::new(Ports::default);
    let address = ([127, 0, 0, 1], 0).into();
    let listening = serve(&PORTS, address, move || ask().map(Metrics), reads);
    listening.unwrap().port()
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

/// Regression: after a panic had stopped the server, `/health` passed for ever.
#[test]
fn a_server_that_has_stopped_is_not_healthy() {
    let status = std::sync::Mutex::new(Some(healthy()));
    let once = move || status.lock().unwrap().take();
    let (line, text) = get(open(once, None), "/health").unwrap();
    assert!(line.contains("503"), "{line}");
    assert_eq!(text, "the server has stopped\n");
}

/// Regression: a load balancer sent clients to a node with a full disk, which refused every command.
#[test]
fn a_node_that_cannot_serve_its_clients_is_not_ready() {
    let well = healthy();
    let ready = |status: &ServerStatus| {
        let status = status.clone();
        let port = open(move || Some(status.clone()), None);
        get(port, "/ready").unwrap()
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
        let port = open(move || Some(status.clone()), None);
        let (_, metrics) = get(port, "/metrics").unwrap();
        let line = format!("\nraft_writes_fail {expected}\n");
        assert!(metrics.contains(&line), "{disk:?}: {metrics}");
    }
}

/// Regression: the disks of a majority were full. A load balancer sent no clients to these nodes, although they answered reads.
#[test]
fn a_read_only_node_is_ready_while_all_writes_fail() {
    let mut full = with(&healthy(), &[HealthIssue::DiskFull]);
    let ready = |status: &ServerStatus, read: Result<(), ClientError>| {
        let status = status.clone();
        let ask = move || Some(status.clone());
        let port = open(ask, Some(Reads::start(move || read.clone()).unwrap()));
        get(port, "/ready").unwrap().1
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
        let port = open(ask, Some(Reads::start(read).unwrap()));
        eventually(reason, || {
            let texts = ["/ready", "/health", "/metrics"].map(|path| get(port, path).unwrap().1);
            assert!(!texts.concat().contains(DATA), "{texts:?}");
            texts[0].contains(reason).then_some(())
        });
    }
}

#[test]
fn health_does_not_wait_for_the_read_of_a_readiness_probe() {
    let network = Network::new().unwrap();
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let server = network
        .start(NetworkOptions::default(), disk, Counter::default())
        .unwrap();
    let status = eventually("a leader", || {
        server.status().filter(|status| status.leader.is_some())
    });
    let (_hold, held) = std::sync::mpsc::channel::<()>();
    let read = move || held.recv().map_err(|_| ClientError::Stopped);
    let port = open(
        move || Some(status.clone()),
        Some(Reads::start(read).unwrap()),
    );
    let _crowd = crowd(port, 150, b"GET /ready HTTP/1.1\r\n\r\n");
    eventually("/health", || {
        get(port, "/health").filter(|(_, text)| text == "ok\n")
    });
    eventually("/ready", || {
        get(port, "/ready").filter(|(_, why)| why.contains("takes longer"))
    });
}

/// Returns the complete response of a server that has not started to these bytes. The client sends nothing more.
fn response_to(request: &[u8]) -> String {
    static PORT: LazyLock<u16> = LazyLock::new(|| open(|| None, None));
    let mut client = TcpStream::connect(("127.0.0.1", *PORT)).unwrap();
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
