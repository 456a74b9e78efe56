//! An idle replica of a host takes at most 6 KiB, whatever it did before.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use raft_core::replica::{Replica, ReplicaOptions};
use raft_core::{Bytes, Event, Input, NodeId, Options, RequestId, Time};

use crate::hosts::{Blob, Hosts, Ours, Setup, Sum};

const BYTES_MAX: i64 = 6 << 10;
const LEADER: usize = 0;
const FOLLOWER: usize = 1;

/// With fewer groups, each replica has a larger share of the host's own memory.
fn hosts(groups: usize, version: u32) -> Hosts<Ours> {
    Hosts::idle(&setup(groups, version), |_| LEADER)
}

fn setup(groups: usize, version: u32) -> Setup {
    let options = ReplicaOptions::from(Options {
        // These checks take time for each pending request.
        check_invariants: false,
        snapshot_log_bytes: 128 << 20,
        ..Options::default()
    });
    Setup {
        groups,
        options,
        version,
    }
}

/// Makes a number of requests to each replica of a host, and waits for their results.
fn ask(
    hosts: &mut Hosts<Ours>,
    host: usize,
    count: u64,
    make: impl Fn(&mut Replica<Sum>, Time, RequestId),
) {
    let now = hosts.now;
    for group in 0..hosts.hosts[host].ids.len() {
        hosts.hosts[host].ask(group, count, |replica, request| make(replica, now, request));
    }
    hosts.pass(100);
    assert_eq!(hosts.hosts[host].pending, 0);
}

fn write(hosts: &mut Hosts<Ours>, host: usize, count: u64, bytes: usize) {
    let command = Blob(Bytes::from(vec![7; bytes]));
    let before = hosts.hosts[host].replied;
    ask(hosts, host, count, |replica, at, id| {
        replica.propose(at, id, &command)
    });
    let commands = count * hosts.hosts[host].ids.len() as u64;
    assert_eq!(hosts.hosts[host].replied - before, commands * bytes as u64);
}

/// Makes batches of commands and reads at the leader and at a follower.
fn load(hosts: &mut Hosts<Ours>) {
    for host in [LEADER, FOLLOWER] {
        write(hosts, host, 1_000, 128);
        ask(hosts, host, 1_000, |replica, at, id| {
            replica.query(at, id, ())
        });
    }
}

/// Lets the groups become idle, and measures each host by the memory that its end frees.
#[track_caller]
fn check(mut hosts: Hosts<Ours>) {
    hosts.pass(1_000);
    let measure = |Ours { groups, ids, .. }| {
        let freed = -allocation_counter::measure(|| drop(groups)).bytes_current;
        freed / i64::try_from(Vec::len(&ids)).unwrap()
    };
    let bytes: Vec<i64> = hosts.hosts.into_iter().map(measure).collect();
    println!("bytes per replica on each host: {bytes:?}");
    assert!(bytes.iter().all(|bytes| *bytes <= BYTES_MAX), "{bytes:?}");
}

#[test]
fn a_replica_is_small_after_its_election() {
    check(hosts(256, 0));
}

#[test]
fn a_replica_is_small_after_batches_of_commands_and_reads() {
    let mut hosts = hosts(16, 0);
    load(&mut hosts);
    write(&mut hosts, 2, 1_000, 128);
    check(hosts);
}

#[test]
fn a_replica_is_small_after_deferred_calls() {
    let mut setup = setup(16, 0);
    setup.options.defers_calls = true;
    let mut hosts = Hosts::idle(&setup, |_| LEADER);
    load(&mut hosts);
    check(hosts);
}

#[test]
fn a_replica_with_a_log_of_64_mib_is_small() {
    let mut hosts = hosts(16, 0);
    for _ in 0..256 {
        write(&mut hosts, LEADER, 4, 64 << 10);
    }
    check(hosts);
}

#[test]
fn a_replica_is_small_after_snapshots() {
    let mut hosts = hosts(16, 0);
    for host in [LEADER, FOLLOWER, LEADER] {
        write(&mut hosts, LEADER, 100, 128);
        ask(&mut hosts, host, 100, Replica::snapshot);
    }
    check(hosts);
}

#[test]
fn a_replica_is_small_after_a_failover() {
    let mut hosts = hosts(16, 0);
    // Only the last host can fail in this driver.
    ask(&mut hosts, LEADER, 1, |replica, at, request| {
        let to = Some(NodeId(3));
        let input = Input::TransferLeadership { request, to };
        replica.handle(Event { at, input });
    });
    write(&mut hosts, 2, 1_000, 128);
    hosts.pass(1_000);
    hosts.hosts.truncate(2);
    hosts.pass(2_000);
    load(&mut hosts);
    check(hosts);
}

#[test]
fn a_replica_with_versions_is_small_after_all_kinds_of_load() {
    let mut hosts = hosts(32, 1);
    ask(&mut hosts, FOLLOWER, 1, |replica, at, id| {
        replica.agree_version(at, id, 1)
    });
    load(&mut hosts);
    for host in 0..3 {
        ask(&mut hosts, host, 1, Replica::snapshot);
        write(&mut hosts, host, 100, 128);
    }
    check(hosts);
}
