//! The quota for the data, in clusters of several nodes.

use crate::support::{
    Cluster, ask, eventually, free_port, get, limit_memory, reply_to, says, set, shown,
    with_little_memory,
};

/// Regression: each restarted node was ready, so a rolling restart went on until no write succeeded.
#[test]
fn only_the_first_node_with_too_little_room_is_unready() {
    let mut cluster = Cluster::new(3);
    cluster.start_all();
    ask(&cluster, 0, &["SET", "a", &"x".repeat(2 << 20)], |reply| {
        (shown(&reply) == "OK").then_some(())
    });
    let lower_quota = |cluster: &mut Cluster, place: usize| {
        let port = free_port();
        let node = &mut cluster.nodes[place];
        node.stop();
        node.flags.push("--quota-mib=1".to_string());
        node.flags.push(format!("--metrics-addr=127.0.0.1:{port}"));
        node.start();
        port
    };
    let first = lower_quota(&mut cluster, 0);
    let cause = eventually("the cause", || {
        let (status, text) = get(first, "/ready")?;
        assert!(status.contains("503"), "{status}: {text}");
        text.contains("less room").then_some(text)
    });
    assert!(
        cause.contains("1048576") && cause.contains("--quota-mib"),
        "{cause}"
    );
    set(&cluster, 1, "others");

    // Clients of a full cluster have to reach it, to read and to delete.
    for port in [first, lower_quota(&mut cluster, 1)] {
        eventually("a ready node", || {
            get(port, "/ready")?.1.find("ok, but writes fail: OOM")
        });
    }
}

/// Regression: lifetimes counted as free, and full nodes aborted when their keys got some.
#[test]
fn new_lifetimes_exceed_the_default_quota_only_by_its_allowance() {
    let (cluster, mut client) = with_little_memory();
    let key = |number: u32| format!("{number}{}", "k".repeat(512 << 10));
    let mut keys = 0;
    while says(&mut client, &format!("SET {} 1", key(keys))) == "OK" {
        keys += 1;
    }
    let mut expiring = 0;
    while says(&mut client, &format!("EXPIRE {} 999", key(expiring))) == "(integer) 1" {
        expiring += 1;
    }
    assert!((1..keys).contains(&expiring), "{expiring} of {keys}");
    for command in [
        "PEXPIRE KEY 999999",
        "EXPIRE KEY 999 NX",
        "EXPIREAT KEY 4000000000",
        "GETEX KEY EX 999",
    ] {
        let reply = says(&mut client, &command.replace("KEY", &key(expiring)));
        assert!(reply.starts_with("(error) OOM "), "{command}: {reply}");
        // An extension adds nothing.
        let reply = says(&mut client, &command.replace("KEY", &key(0)));
        assert!(!reply.contains("(error)"), "{command}: {reply}");
    }
    let bytes: u64 = cluster.nodes[0]
        .status("data_bytes")
        .unwrap()
        .parse()
        .unwrap();
    assert!(bytes <= (28 + 8) << 20, "{bytes}");
    // An expiry in the past is a deletion.
    assert_eq!(
        says(&mut client, &format!("EXPIRE {} -1", key(expiring))),
        "(integer) 1"
    );
    assert_eq!(
        says(&mut client, &format!("PERSIST {}", key(0))),
        "(integer) 1"
    );
}

/// Regression: a node with more room let the lifetimes triple the data of the others.
#[test]
fn the_allowance_of_the_other_voters_counts() {
    let mut cluster = Cluster::new(2);
    limit_memory(&mut cluster, 1);
    cluster.start_all();
    set(&cluster, 0, "ready");
    let key = |number: u32| format!("{number}{}", "k".repeat(512 << 10));
    let mut keys = 0;
    while reply_to(&cluster, 0, &["SET", &key(keys), "1"]) == "OK" {
        keys += 1;
    }
    let refusal = (0..keys)
        .map(|number| reply_to(&cluster, 0, &["EXPIRE", &key(number), "999"]))
        .position(|reply| reply.contains("OOM"));
    assert!(
        refusal.is_some_and(|place| place > 0),
        "{refusal:?} of {keys}"
    );
}
