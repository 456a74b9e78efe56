//! Memory of real processes: it stays bounded under load, and goes back to the system afterwards.

#![cfg(target_os = "linux")]

use crate::support::{Client, Cluster, Value, eventually, request};

/// Outstanding writes.
const PIPELINE: usize = 500;
const KEYS: usize = 1_000;
const VALUE_BYTES: usize = 1 << 10;
/// Writes between two measurements.
const STEP: usize = 25_000;
/// Makes the allocator return freed memory immediately. By default it keeps up to 40 MiB on a busy machine.
const GIVE_BACK: (&str, &str) = ("MIMALLOC_PURGE_DELAY", "0");
/// Memory limit of a node. A debug build takes 70 MiB, including 16 MiB of entries (`tail_bytes_max`) and 13 MiB of
/// code, and up to 32 MiB of recorded events.
const KIB_MAX: u64 = (96 + 32) << 10;
/// Limit of the growth between the first and the last measurement, in which 150 MiB are written. The recorded events may
/// take all of their memory in that time.
const GROWTH_KIB_MAX: u64 = (16 + 32) << 10;
/// The lowest `ulimit -v` that the manual allows.
const ADDRESSES_KIB: u64 = 2 << 20;

/// Overwrites the same keys until `writes` writes are acknowledged.
fn write(client: &mut Client, writes: usize) {
    let value = [b'v'; VALUE_BYTES];
    let mut acknowledged = 0;
    while acknowledged < writes {
        let mut pipeline = Vec::new();
        for place in 0..PIPELINE {
            let key = format!("key:{}", (acknowledged + place) % KEYS);
            pipeline.extend(request(&[&b"SET"[..], key.as_bytes(), &value]));
        }
        client.send(&pipeline).unwrap();
        for _ in 0..PIPELINE {
            let reply = client.receive().unwrap();
            if !reply.says_again() {
                assert_eq!(reply, Value::ok());
                acknowledged += 1;
            }
        }
    }
}

/// Returns a size from the status of a process, such as `VmRSS`, in KiB.
fn size_kib(process: &str, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(name));
    let field = line.unwrap().split_whitespace().nth(1);
    field.unwrap().parse().unwrap()
}

/// Returns `VmRSS` of every running node, in KiB.
fn resident(cluster: &Cluster) -> Vec<u64> {
    let running = cluster.nodes.iter().filter(|node| node.is_started());
    let resident = running.map(|node| size_kib(&node.status("process_id").unwrap(), "VmRSS"));
    resident.collect()
}

/// Entries that the dead node lacks stay on disk only, and are compacted soon.
#[test]
fn memory_stays_bounded_while_a_follower_is_down() {
    let mut cluster = Cluster::new(3).with_short_timeout();
    for node in &mut cluster.nodes {
        node.variable = Some(GIVE_BACK);
    }
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    let mut client = Client::connect(cluster.nodes[leader].client).unwrap();
    // The leader is replicating to the follower when it is killed.
    write(&mut client, 1_000);
    cluster.nodes[(leader + 1) % 3].kill();
    // Enough writes for a first snapshot, after which the log is compacted.
    write(&mut client, STEP * 3);
    let mut figures = vec![resident(&cluster)];
    for _ in 0..6 {
        write(&mut client, STEP);
        figures.push(resident(&cluster));
    }
    for (place, before) in figures[0].iter().enumerate() {
        let after = figures.iter().map(|figures| figures[place]);
        let after = after.max().unwrap();
        assert!(
            after < before + GROWTH_KIB_MAX && after < KIB_MAX,
            "from {before} to {after} KiB, of both nodes every {STEP} writes: {figures:?}"
        );
    }
    let first = cluster.nodes[leader].status("first_index").unwrap();
    let first: usize = first.parse().unwrap();
    assert!(first > STEP, "the log still begins at {first}: {figures:?}");
}

/// Regression: each connection kept the buffer of its largest command, which no budget counted.
#[test]
fn idle_clients_keep_no_large_buffers() {
    let mut cluster = Cluster::new(1);
    cluster.nodes[0].variable = Some(GIVE_BACK);
    cluster.start_all();
    cluster.wait_for_leader();
    let before = resident(&cluster)[0];
    let large = vec![b'v'; 4 << 20];
    let mut pool = Vec::new();
    // The sequels leave nothing, a part of a command, a watched key and a queued command with the connection.
    let sequels = [
        "",
        "*1\r\n$4\r\nPI",
        "*2\r\n$5\r\nWATCH\r\n$1\r\na\r\n",
        "MULTI\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n",
    ];
    for sequel in sequels.repeat(25) {
        let mut client = Client::connect(cluster.nodes[0].client).unwrap();
        let mut commands = request(&[&b"ECHO"[..], &large]);
        commands.extend(sequel.as_bytes());
        client.send(&commands).unwrap();
        client.receive().unwrap();
        pool.push(client);
    }
    let after = resident(&cluster)[0];
    assert!(after < before + (64 << 10), "from {before} to {after} KiB");
}

/// Regression: a node with ample room kept the memory of deleted values, and of a script's buffers,
/// for as long as it was idle. Other processes lacked that memory, and alerts counted it.
#[test]
fn an_idle_node_returns_freed_memory_to_the_system() {
    const VALUES: u8 = 128;
    const VALUE_KIB: u16 = 1 << 10;

    let mut cluster = Cluster::new(1);
    // A snapshot would free memory of its own, which prompts the allocator.
    cluster.nodes[0].flags = vec!["--snapshot-log-mib=1024".to_string()];
    cluster.start_all();
    cluster.wait_for_leader();
    let process = cluster.nodes[0].status("process_id").unwrap();
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    let value = "v".repeat(usize::from(VALUE_KIB) << 10);
    let mut deletion = vec!["DEL".to_string()];
    for number in 0..VALUES {
        let key = format!("key:{number}");
        assert_eq!(client.call(&["SET", &key, &value]).unwrap(), Value::ok());
        deletion.push(key);
    }
    let full_kib = size_kib(&process, "VmRSS");

    let deleted = client.call(&deletion).unwrap();
    assert_eq!(deleted, Value::Integer(VALUES.into()));
    let deleted_kib = u64::from(VALUES) * u64::from(VALUE_KIB);
    // The node gets no further request, because that could prompt the allocator too.
    eventually("the return of half of the deleted memory", || {
        (size_kib(&process, "VmRSS") + deleted_kib / 2 < full_kib).then_some(())
    });
}

/// Regression: under `ulimit -v`, glibc's arenas took 768 MiB of 2 GiB. A follower at its default
/// quota aborted when it installed a snapshot.
#[test]
fn addresses_without_data_fit_into_the_eighth_that_the_memory_limit_leaves() {
    let mut cluster = Cluster::new(1);
    cluster.nodes[0].limit(&format!("-v {ADDRESSES_KIB}"));
    cluster.start_all();
    cluster.wait_for_leader();
    let process = cluster.nodes[0].status("process_id").unwrap();
    let without_data_kib = size_kib(&process, "VmSize") - size_kib(&process, "VmData");
    assert!(
        without_data_kib < ADDRESSES_KIB / 8,
        "{without_data_kib} KiB"
    );
}

/// The node executes itself again, and operators find it by the name of the link that they started.
#[test]
fn a_node_keeps_its_process_name_under_a_limit_of_addresses() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    let link = node.data.with_file_name("linked-kv");
    std::os::unix::fs::symlink(&node.program, &link).unwrap();
    node.program = link;
    node.limit(&format!("-v {ADDRESSES_KIB}"));
    cluster.start_all();
    cluster.wait_for_leader();
    let process = cluster.nodes[0].status("process_id").unwrap();
    let name = std::fs::read_to_string(format!("/proc/{process}/comm")).unwrap();
    assert_eq!(name, "linked-kv\n");
}
