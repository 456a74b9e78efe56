//! Peak memory of raft-kv under overload, and its limits.

use std::process::Command;
use std::time::Duration;

use raft_core::Options;
use rustix::process::Signal;
use serde_json::Value;

use crate::Failure;
use crate::resp::{Client, request};
use crate::stage::Process;
use crate::systems::{NODES, Scene, ours};

const MIB: u64 = 1 << 20;
/// Writing clients.
const CLIENTS: u64 = 256;
/// Outstanding writes per client.
const PIPELINE: u64 = 64;
const VALUE_BYTES: u64 = 4 << 10;
const KEYS: u64 = 1_000;
/// Clients that send requests but never read a reply.
const SLOW_READERS: u64 = 64;
/// Bytes of requests that a slow reader tries to send. The replies are about a hundred times as long.
const SLOW_BYTES: usize = 1 << 20;
/// Send timeout of a slow reader. It is expected to expire, because the server stops reading.
const SLOW_PATIENCE: Duration = Duration::from_millis(100);
/// Connect timeout, for a server under overload.
const CONNECT_PATIENCE: Duration = Duration::from_secs(10);
/// Time limit of the load, in addition to its planned duration.
const LOAD_PATIENCE: Duration = Duration::from_secs(60);

/// Default of `serve --client-memory-mib`.
const CLIENT_MEMORY_BYTES: u64 = 256 * MIB;
/// Largest size of a frame without its entries, from `server.rs`.
const FRAME_REST_BYTES: u64 = 8 * MIB;
/// Frames that may wait for a peer, from `transport/tcp.rs`.
const FRAMES_WAITING: u64 = 4;

/// A limit: its name, the bytes of one item, and the number of items.
type Limit = (&'static str, u64, u64);

/// Overloads a cluster and prints the peak memory of its processes.
///
/// # Errors
///
/// A process ends, or the run was interrupted.
pub(crate) fn run(scene: &Scene, seconds: u64) -> Result<(), Failure> {
    let mut cluster = ours::Cluster::start(scene)?;
    let leader = cluster.settle()?;
    let before = peaks(&cluster)?;
    let paused = (leader + 1) % NODES;
    let mut load = start_load(scene, cluster.port(leader), seconds)?;
    // The slow readers need existing values, so that their replies are long.
    scene.stage.pause(Duration::from_secs(1))?;
    let slow = slow_readers(scene, cluster.port(leader))?;
    eprintln!("{} clients do not read their replies", slow.len());
    signal(&cluster, paused, Signal::STOP)?;
    eprintln!("node {} is stopped", paused + 1);
    scene.stage.pause(Duration::from_secs(seconds / 3))?;
    signal(&cluster, paused, Signal::CONT)?;
    eprintln!("node {} continues", paused + 1);
    let patience = LOAD_PATIENCE + Duration::from_secs(seconds);
    let ended = load.ended_within(patience)?;
    scene.stage.check()?;
    if !ended.is_some_and(|status| status.success()) {
        return Err(load.failed("the load failed"));
    }
    let report: Value = serde_json::from_str(&load.said()?)?;
    cluster.settle()?;
    print_peaks(&before, &peaks(&cluster)?, leader, paused);
    print_limits();
    println!(
        "\nIn {seconds} s {} writes of {VALUE_BYTES} B were answered, with errors: {}.",
        report["answered"],
        errors(&report)
    );
    Ok(())
}

/// Formats the number of errors of each kind.
fn errors(report: &Value) -> String {
    let kinds = report["errors"].as_object().into_iter().flatten();
    let told = kinds.map(|(kind, errors)| format!("{} {kind}", errors["count"]));
    let told: Vec<String> = told.collect();
    if told.is_empty() {
        return "none".to_string();
    }
    told.join(", ")
}

fn start_load(scene: &Scene, port: u16, seconds: u64) -> Result<Process, Failure> {
    let mut bench = Command::new(&scene.raft_kv);
    bench
        .args(["bench", "--json"])
        .arg(format!("--to=127.0.0.1:{port}"))
        .arg(format!("--clients={CLIENTS}"))
        .arg(format!("--pipeline={PIPELINE}"))
        .arg(format!("--value-bytes={VALUE_BYTES}"))
        .arg(format!("--keys={KEYS}"))
        .arg(format!("--seconds={seconds}"));
    eprintln!("{CLIENTS} clients write, {PIPELINE} pipelined, for {seconds} s");
    scene.stage.start(&mut bench, scene.log("load.log"))
}

/// Connects clients that never read a reply. They stay connected until they are dropped.
fn slow_readers(scene: &Scene, port: u16) -> Result<Vec<Client>, Failure> {
    let get = request(&[b"GET", b"key:000000000001"]);
    let gets = get.repeat(SLOW_BYTES / get.len());
    let mut clients = Vec::new();
    for _ in 0..SLOW_READERS {
        let mut client = Client::connect(port, CONNECT_PATIENCE)?;
        client.set_patience(SLOW_PATIENCE)?;
        // A timeout is expected: the server stops reading to limit its memory.
        let _ = client.send(&gets);
        clients.push(client);
        scene.stage.check()?;
    }
    Ok(clients)
}

fn signal(cluster: &ours::Cluster, node: usize, signal: Signal) -> Result<(), Failure> {
    let process = cluster.process(node);
    process.ok_or("a node is not running")?.signal(signal)
}

/// Returns the peak resident memory of each process, in KiB.
fn peaks(cluster: &ours::Cluster) -> Result<Vec<u64>, Failure> {
    let peak = |node| {
        let id = cluster.process(node)?.id();
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).ok()?;
        let line = status.lines().find(|line| line.starts_with("VmHWM:"))?;
        line.split_whitespace().nth(1)?.parse().ok()
    };
    let peaks: Option<Vec<u64>> = (0..NODES).map(peak).collect();
    Ok(peaks.ok_or("/proc has no VmHWM for a process")?)
}

fn print_peaks(before: &[u64], peaks: &[u64], leader: usize, paused: usize) {
    println!("| node | peak, MiB | idle, MiB |");
    println!("| --- | --: | --: |");
    for (node, (peak, before)) in peaks.iter().zip(before).enumerate() {
        let role = match node {
            _ if node == leader => "leader at the start",
            _ if node == paused => "follower, stopped for a third of the time",
            _ => "follower",
        };
        println!("| {role} | {} | {} |", peak / 1_024, before / 1_024);
    }
    println!();
}

/// Returns the memory limits of a leader, from the defaults of `Options` and the constants of raft-kv.
fn limits() -> [Limit; 9] {
    let options = Options::default();
    let frame = options.append_bytes_max.max(options.command_bytes_max) + FRAME_REST_BYTES;
    let peers = NODES as u64 - 1;
    let parts = u64::from(options.snapshot_chunks_max);
    [
        ("the state: keys with their values", VALUE_BYTES, KEYS),
        (
            "entries kept in memory, `tail_bytes_max`",
            options.tail_bytes_max,
            1,
        ),
        (
            "entries that are not durable yet, `undurable_bytes_max`",
            options.undurable_bytes_max,
            1,
        ),
        (
            "entries that are not committed, `uncommitted_bytes_max`",
            options.uncommitted_bytes_max,
            1,
        ),
        (
            "entries read to be applied, `apply_bytes_max`",
            options.apply_bytes_max,
            1,
        ),
        (
            "entries in flight to a peer, `inflight_bytes_max`",
            options.inflight_bytes_max,
            peers,
        ),
        (
            "frames that wait for a peer's connection",
            FRAMES_WAITING * frame,
            peers,
        ),
        (
            "snapshot chunks in flight, `snapshot_chunk_bytes`",
            options.snapshot_chunk_bytes,
            parts,
        ),
        (
            "waiting commands and unsent replies of all clients",
            CLIENT_MEMORY_BYTES,
            1,
        ),
    ]
}

fn print_limits() {
    println!("| limit of a leader | MiB each | count | MiB in total |");
    println!("| --- | --: | --: | --: |");
    let mut sum = 0;
    for (name, bytes, count) in limits() {
        let all = bytes * count;
        sum += all;
        let each = crate::figures::write_thousandths(bytes * 1_000 / MIB);
        println!("| {name} | {each} | {count} | {} |", all / MIB);
    }
    println!("| total | | | {} |", sum / MIB);
}
