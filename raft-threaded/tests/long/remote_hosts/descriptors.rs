//! Hosts and servers whose process runs out of file descriptors.
//!
//! Each test runs itself again in a child process, so that its low limit does not reach other tests.

use std::fs::File;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use raft_core::replica::{Described, Serde};
use raft_core::{GroupId, NodeId, Span};
use raft_threaded::{
    ClientPort, InitialMember, RemoteClient, RemoteError, RemoteOptions, Server, ServerOptions,
};
use rustix::process::{Resource, Rlimit, setrlimit};

use super::fixture::{Hosts, Lists, any_port, push};
use crate::support::{Counter, PATIENCE, add, eventually, free_port};

const IS_CHILD: &str = "RAFT_TEST_FEW_FILES";
const OPEN_FILES: u64 = 256;
/// Longer than a log or a snapshot waits after other errors.
const SHORTAGE: Duration = Duration::from_secs(14);

/// Runs a test in a child process with few descriptors.
fn with_few_files(test: impl FnOnce()) {
    if env::var_os(IS_CHILD).is_some() {
        // The hard limit is lowered, too, because `free_port` raises the soft one to it.
        let limit = Rlimit {
            current: Some(OPEN_FILES),
            maximum: Some(OPEN_FILES),
        };
        setrlimit(Resource::Nofile, limit).unwrap();
        return test();
    }
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--nocapture", "--exact", thread::current().name().unwrap()]);
    let output = command.env(IS_CHILD, "1").output().unwrap();
    let has_passed = String::from_utf8_lossy(&output.stdout).contains("1 passed");
    assert!(has_passed, "{}", String::from_utf8_lossy(&output.stderr));
}

/// Takes all free descriptors, and calls `work` again and again. That returns whether the shortage
/// has had an effect, which takes longer on a busy machine. From then on, it lasts for [`SHORTAGE`].
fn during_shortage(mut work: impl FnMut() -> bool) {
    let mut taken = Vec::new();
    let mut round = || {
        crossbeam_channel::after(Duration::from_millis(1))
            .recv()
            .unwrap();
        taken.extend(std::iter::from_fn(|| File::open("/dev/null").ok()));
        work()
    };
    let too_late = crossbeam_channel::after(PATIENCE);
    while !round() {
        assert!(too_late.is_empty(), "the shortage has no effect");
    }
    let ended = crossbeam_channel::after(SHORTAGE);
    while ended.is_empty() {
        round();
    }
}

fn start_server(folder: &std::path::Path) -> Server<Counter> {
    let address = format!("127.0.0.1:{}", free_port());
    let data = folder.join("node");
    let member = InitialMember {
        node: NodeId(1),
        data: data.clone(),
        address: address.clone(),
    };
    raft_threaded::init(&[member]).unwrap();
    let mut options = ServerOptions::new(data, address.parse().unwrap());
    options.log.segment_bytes = 64 << 10;
    options.node.snapshot_log_bytes = 16 << 10;
    Server::start(options, Counter::default()).unwrap()
}

/// Takes the descriptors below the reserve, as clients would, and returns them with the error of one
/// more client. `ask` makes its request.
fn refusal_of_last_client(ask: impl FnOnce() -> Result<(), RemoteError>) -> (Vec<File>, String) {
    let mut taken = Vec::from_iter(std::iter::from_fn(|| File::open("/dev/null").ok()));
    taken.truncate(taken.len() - 40);
    let refusal = ask().unwrap_err().to_string();
    (taken, refusal)
}

fn briefly(port: SocketAddr, group: Option<GroupId>) -> RemoteOptions {
    let mut options = RemoteOptions::new([port.to_string()]);
    options.group = group;
    options.timeout = Duration::from_secs(3);
    options
}

/// Idle clients took the descriptors of the log and the snapshots, on all hosts at once.
#[test]
fn the_port_of_a_host_leaves_the_last_descriptors_to_files_and_administrators() {
    with_few_files(|| {
        let hosts = Hosts::start(1, false);
        hosts.create(0, &[1]);
        let earlier = hosts.client(0);
        push(&earlier, 1);
        let (_taken, refusal) = refusal_of_last_client(|| {
            let client: Lists =
                RemoteClient::new(briefly(hosts.settings[0].1.listen, Some(GroupId(0))))?;
            client.position().map(drop)
        });
        assert!(refusal.contains("too few open files"), "{refusal}");

        assert_eq!(push(&earlier, 2), [1, 2]);
        let backup = hosts.folder.path().join("backup");
        hosts.administrator(1).backup_all(&backup, |_| {}).unwrap();
    });
}

#[test]
fn the_port_of_a_server_leaves_the_last_descriptors_to_files() {
    with_few_files(|| {
        let folder = tempfile::tempdir().unwrap();
        let server = start_server(folder.path());
        let port = server.serve_clients(ClientPort::new(any_port())).unwrap();
        let ask = || {
            RemoteClient::<Counter>::new(briefly(port, None))?
                .position()
                .map(drop)
        };
        let (taken, refusal) = refusal_of_last_client(ask);
        assert!(refusal.contains("too few open files"), "{refusal}");
        drop(taken);
        eventually("a place", || ask().ok());
    });
}

/// A shortage of 13 s halted replicas for good, or stopped their host.
#[test]
fn a_long_shortage_halts_no_replica_of_a_host() {
    with_few_files(|| {
        let hosts = Hosts::start_with(1, false, |options| {
            options.log.segment_bytes = 64 << 10;
            // The log gets by with its own descriptors until it is full. Filling a larger one with
            // these small commands takes a busy machine longer than the test waits.
            options.log.log_bytes_max = 512 << 10;
            options.node.snapshot_log_bytes = 4 << 10;
            options.node.request_timeout = Span::from_millis(2_000);
        });
        hosts.create(0, &[1]);
        let host = &hosts.hosts[0];
        let client = host.client(GroupId(0)).unwrap().without_retries();
        eventually("a leader", || client.propose(Described(1)).ok());

        let mut is_named = false;
        let mut failures = 0;
        during_shortage(|| {
            // These only fill the log, so their results do not matter.
            (0..200).for_each(|_| drop(client.submit(Described(1), drop)));
            failures += usize::from(client.propose(Described(1)).is_err());
            let limit = host.status().expect("the host runs").disk_limit;
            is_named |= limit.is_some_and(|text| text.contains("256 open files"));
            is_named && failures > 0
        });
        eventually("a write", || client.propose(Described(2)).ok());
        eventually("a snapshot", || client.snapshot().ok());
        assert_eq!(host.status().unwrap().halted, 0);
    });
}

#[test]
fn a_long_shortage_does_not_stop_a_server() {
    with_few_files(|| {
        let folder = tempfile::tempdir().unwrap();
        let server = start_server(folder.path());
        let client = server.client().without_retries();
        add(&client, 1);
        during_shortage(|| {
            // Writes fail only if the log needs a file.
            let _ = (0..20).try_for_each(|_| client.propose(Serde(1)).map(drop));
            let limit = client.status().expect("the server runs").node.disk_limit;
            limit.is_some_and(|text| text.contains("256 open files"))
        });
        eventually("a write", || client.propose(Serde(1)).ok());
        eventually("a snapshot", || client.snapshot().ok());
    });
}
