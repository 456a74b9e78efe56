//! The quota for the data, against real nodes. `.ci/scripts/full` and `.ci/scripts/memory` have real limits of disks and memory.

use crate::sizes::sized;
use crate::support::{Client, Cluster, eventually, reply_to, says, set, shown, with_little_memory};

/// Nodes aborted when their data filled the memory.
#[test]
fn above_the_quota_only_writes_that_add_data_are_refused() {
    let mut cluster = Cluster::started(1);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    let large = "x".repeat(1 << 20);
    for key in ["a", "b", "c"] {
        assert_eq!(says(&mut client, &format!("SET {key} {large}")), "OK");
    }
    // The log is replayed at any size.
    cluster.nodes[0].stop();
    cluster.nodes[0].flags.push("--quota-mib=2".to_string());
    cluster.nodes[0].start();
    let mut client = eventually("the port", || Client::connect(cluster.nodes[0].client).ok());
    eventually("the data is back", || {
        (says(&mut client, "DBSIZE") == "(integer) 3").then_some(())
    });
    let session = says(&mut client, "RAFT.SESSION").replace('"', "");
    let once = format!("RAFT.ONCE {session} 1 SET d 1");
    for write in [
        "SET d 1",
        "SETNX d 1",
        "MSET d 1",
        "INCR d",
        "APPEND a 1",
        "SETRANGE d 1 x",
        "COPY a d",
        &once,
    ] {
        let reply = says(&mut client, write);
        assert!(reply.starts_with("(error) OOM "), "{write}: {reply}");
    }
    for queued in ["MULTI", "DEL absent", "SET d 1"] {
        says(&mut client, queued);
    }
    assert!(says(&mut client, "EXEC").starts_with("(error) OOM "));
    assert_eq!(
        says(&mut client, "CONFIG GET maxmemory"),
        r#"["maxmemory" "2097152"]"#
    );
    for allowed in [
        "EXISTS a",
        "EXPIRE a 999",
        "EXPIRE a 9999 GT",
        "PERSIST a",
        "DEL a",
        "UNLINK b",
    ] {
        assert_eq!(says(&mut client, allowed), "(integer) 1", "{allowed}");
    }
    assert_eq!(says(&mut client, &once), "OK");
}

fn with_quota(mebibytes: u32) -> (Cluster, Client) {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    node.flags.push(format!("--quota-mib={mebibytes}"));
    node.start();
    set(&cluster, 0, "ready");
    let client = Client::connect(cluster.nodes[0].client).unwrap();
    (cluster, client)
}

/// Returns a node that has reached its quota, with a lock, a counter, and a large value `a`.
fn at_its_quota() -> (Cluster, Client) {
    let (cluster, mut client) = with_quota(1);
    let large = format!("SET a {}", "x".repeat(2 << 20));
    for write in ["SET lock mine EX 999", "SET count 9", "SET b 12345", &large] {
        assert_eq!(says(&mut client, write), "OK");
    }
    assert!(says(&mut client, "SET new 1").starts_with("(error) OOM "));
    (cluster, client)
}

/// Regression: a full cluster refused to extend locks, so their holders lost them.
#[test]
fn commands_that_add_no_data_work_at_the_quota() {
    let (_cluster, mut client) = at_its_quota();
    let session = says(&mut client, "RAFT.SESSION").replace('"', "");
    let once = format!("RAFT.ONCE {session} 1 SET lock mine EX 999");
    let mut commands = vec![
        "SET lock mine XX PX 999999",
        "SET lock mine KEEPTTL",
        "SET lock mine EXAT 4000000000",
        "SETEX lock 999 mine",
        "SET lock somebody-else NX EX 999",
        "SETNX lock somebody-else",
        "SET absent 1 XX",
        "INCR count",
        "MSET count 1 b 1234",
        "GETSET b 4321",
        "SETRANGE b 1 x",
        "RENAME b c",
        "MULTI",
        "DEL c",
        "SET b 1",
        "EXEC",
        &once,
    ];
    if cfg!(feature = "scripts") {
        commands.push("EVAL redis.call('set',KEYS[1],'mine','ex',999) 1 lock");
        commands.push("EVAL redis.call('set','lock','mine','ex',999) 0");
    }
    for command in commands {
        let reply = says(&mut client, command);
        assert!(!reply.contains("(error)"), "{command}: {reply}");
    }
    for growing in [
        "SET b 12",
        "SET b 1 EX 999",
        "RENAME b longer",
        "MSET b 1 c 1",
    ] {
        let reply = says(&mut client, growing);
        assert!(reply.starts_with("(error) OOM "), "{growing}: {reply}");
    }
    assert_eq!(says(&mut client, "MGET lock b"), r#"["mine" "1"]"#);
}

#[test]
fn a_pipeline_spends_the_room_of_a_deleted_key_once() {
    let (_cluster, mut client) = at_its_quota();
    let moves = (0..9).map(|key| format!("MULTI\r\nDEL b\r\nSET {key} 1\r\nEXEC\r\n"));
    let pipeline = String::from_iter(moves) + "DEL count\r\nSETNX count 123456789\r\n";
    client.send(pipeline.as_bytes()).unwrap();
    for _ in pipeline.lines() {
        client.receive().unwrap();
    }
    assert_eq!(
        says(&mut client, "EXISTS 0 1 2 3 4 5 6 7 8 count"),
        "(integer) 1"
    );
}

/// Regression: the writes behind it counted as overwrites, and passed the quota without bound.
#[test]
fn an_aborted_transaction_makes_no_room() {
    let (_cluster, mut client) = at_its_quota();
    says(&mut client, "WATCH count");
    says(&mut client, "INCR count");
    let pipeline = "MULTI\r\nDEL b\r\nSET c 1\r\nEXEC\r\nSET c 1\r\nSET b 123456789 XX\r\n";
    client.send(pipeline.as_bytes()).unwrap();
    for _ in pipeline.lines() {
        client.receive().unwrap();
    }
    assert_eq!(says(&mut client, "EXISTS c"), "(integer) 0");
    assert_eq!(says(&mut client, "STRLEN b"), "(integer) 5");
}

/// Regression: release 0.1.1 counted more for the same data, and limited single writes and lifetimes.
#[test]
fn a_configured_quota_admits_what_it_did_in_its_first_release() {
    let (cluster, mut client) = with_quota(1);
    let value = "x".repeat(7 << 20);
    let below = format!(
        "SET ready {}",
        "x".repeat((1 << 20) - "ready".len() - 64 - 1)
    );
    let wait_for_size = |bytes: usize| {
        eventually("the size of the data", || {
            (cluster.nodes[0].status("data_bytes")? == bytes.to_string()).then_some(())
        });
    };
    assert_eq!(says(&mut client, &below), "OK");
    wait_for_size((1 << 20) - 1);
    assert_eq!(says(&mut client, &format!("SET a {value}")), "OK");
    assert_eq!(says(&mut client, "EXPIRE a 999"), "(integer) 1");
    wait_for_size((1 << 20) - 1 + (1 + value.len() + 64) + (2 + 144));
}

/// Regression: the repetition of an executed command got `OOM`, which says that it was not executed.
#[test]
fn a_repetition_in_a_session_gets_its_reply_above_the_quota() {
    let (_cluster, mut client) = with_quota(1);
    let session = says(&mut client, "RAFT.SESSION").replace('"', "");
    let fills = format!("RAFT.ONCE {session} 1 APPEND a {}", "x".repeat(1 << 20));
    assert_eq!(says(&mut client, &fills), "(integer) 1048576");
    let next = format!("RAFT.ONCE {session} 2 INCR b");
    eventually("the quota to be measured", || {
        says(&mut client, "APPEND c 1")
            .contains("OOM")
            .then_some(())
    });
    assert!(says(&mut client, &next).starts_with("(error) OOM "));
    assert_eq!(says(&mut client, &fills), "(integer) 1048576");
    let other = format!("RAFT.ONCE {session} 1 INCR b");
    assert!(says(&mut client, &other).starts_with("(error) REUSED "));
}

/// Regression: most of these writes failed with `OOM` or `BUSY`, although the data stays far below the quota.
#[test]
fn a_long_pipeline_waits_instead_of_failing() {
    let (_cluster, mut client) = with_quota(8);
    let value = "x".repeat(100_000);
    let write = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$100000\r\n{value}\r\n");
    client.send(write.repeat(400).as_bytes()).unwrap();
    for _ in 0..400 {
        assert_eq!(shown(&client.receive().unwrap()), "OK");
    }
}

/// Regression: the history had neither the refused writes, nor the leader after a start.
#[test]
fn the_history_counts_refused_writes() {
    let (cluster, mut client) = with_quota(1);
    says(&mut client, &format!("SET a {}", "x".repeat(1 << 20)));
    eventually("a refused write in the history", || {
        says(&mut client, "APPEND b 1");
        let files = std::fs::read_dir(cluster.folder.path().join("node-1/history")).ok()?;
        let texts = files.filter_map(|file| std::fs::read_to_string(file.ok()?.path()).ok());
        let text: String = texts.collect();
        (text.contains(" failed OOM ") && text.contains(" leader-heard node 1, term "))
            .then_some(())
    });
}

/// Regression: nothing counted these, and a few clients made a node abort.
#[test]
fn transactions_and_names_count_as_client_memory_and_pages_are_limited() {
    let (cluster, mut client) = with_quota(0);
    let long = "k".repeat(300_000);
    let name = long.repeat(10);
    assert_eq!(says(&mut client, &format!("CLIENT SETNAME {name}")), "OK");

    says(&mut client, "MULTI");
    for number in 0..20 {
        assert_eq!(
            says(&mut client, &format!("SET {number}{long} 1")),
            "QUEUED"
        );
    }
    let counted: usize = cluster.nodes[0]
        .status("client_memory_bytes")
        .unwrap()
        .parse()
        .unwrap();
    assert!(counted > 20 * long.len() + name.len(), "{counted}");
    says(&mut client, "EXEC");

    let page = says(&mut client, "SCAN 0 COUNT 1000");
    assert!((1 << 20..2 << 20).contains(&page.len()), "{}", page.len());
}

#[test]
fn no_single_write_exceeds_the_allowance() {
    let (_cluster, mut client) = with_little_memory();
    // With their pages, these leave less than 1 MiB.
    for key in 0..26 {
        assert_eq!(
            says(&mut client, &format!("SETRANGE large:{key} 999999 x")),
            "(integer) 1000000"
        );
    }
    let reply = says(&mut client, "SETRANGE a 8388600 x");
    assert!(reply.starts_with("(error) OOM "), "{reply}");
    // At the full size, the overhead of each key exceeds the allowance; otherwise the values do.
    let value = "1".repeat(sized(8_300, 1));
    let pairs: Vec<String> = (0..sized(1_000, 120_000))
        .map(|key| format!("{key} {value}"))
        .collect();
    let reply = says(&mut client, &format!("MSET {}", pairs.join(" ")));
    assert!(reply.starts_with("(error) OOM "), "{reply}");
    assert_eq!(says(&mut client, "SET a 1"), "OK");
}

/// Regression: it took the size of its data during the replay for the limit of its peers.
#[test]
fn a_restarted_node_of_a_full_cluster_sets_lifetimes() {
    let mut cluster = Cluster::new(3);
    for node in &mut cluster.nodes {
        node.flags.push(format!("--quota-mib={}", sized(2, 24)));
    }
    cluster.start_all();
    set(&cluster, 2, "ready");
    cluster.nodes[2].kill();
    let (value, mut keys) = ("x".repeat(512 << 10), 0);
    while reply_to(&cluster, 0, &["SET", &keys.to_string(), &value]) == "OK" {
        keys += 1;
    }
    cluster.nodes[2].start();
    assert_eq!(reply_to(&cluster, 2, &["EXISTS", "0"]), "(integer) 1");
    assert_eq!(
        reply_to(&cluster, 2, &["EXPIRE", "0", "999"]),
        "(integer) 1"
    );
}
