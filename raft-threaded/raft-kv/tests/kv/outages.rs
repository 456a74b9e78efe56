//! Keys that expire while their cluster is down.
#![expect(
    clippy::disallowed_methods,
    reason = "the passing of time is the subject"
)]

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::Duration;

use crate::support::{Client, Cluster, Value, ask, done, eventually, reply_to};

const LIFETIME: Duration = Duration::from_secs(3);
/// Longer than the lifetime, and than the second by which the last write before a crash may be late.
const OUTAGE: Duration = Duration::from_millis(4_500);

/// Starts a cluster with a key `long`, and keys `0` to `3` that are about to expire.
fn with_keys(nodes: u64) -> Cluster {
    let cluster = Cluster::started(nodes);
    done(&["agree", "--to", &cluster.nodes[0].to()]);
    let last = cluster.nodes.len() - 1;
    assert_eq!(
        reply_to(&cluster, last, &["SETEX", "long", "1000", "v"]),
        "OK"
    );
    let lifetime = LIFETIME.as_secs().to_string();
    for key in ["0", "1", "2", "3"] {
        assert_eq!(
            reply_to(&cluster, last, &["SETEX", key, &lifetime, "v"]),
            "OK"
        );
    }
    cluster
}

fn check_long_key(cluster: &Cluster, node: usize) {
    let left = ask(cluster, node, &["TTL", "long"], |reply| {
        (!reply.says_again()).then_some(reply)
    });
    assert!(matches!(left, Value::Integer(800..=996)), "{left:?}");
}

/// Sends requests of each kind while there is no leader yet, and then lets the cluster start.
fn check_first_requests(cluster: &mut Cluster) {
    let requests: [(&[&str], &str); 4] = [
        (&["GET", "0"], "(nil)"),
        (&["SETNX", "1", "v"], "(integer) 1"),
        (&["EXPIRETIME", "2"], "(integer) -2"),
        (&["MSETNX", "3", "v"], "(integer) 1"),
    ];
    if !cluster.nodes[0].is_started() {
        cluster.nodes[0].start();
    }
    cluster.nodes[0].wait_until_it_answers();
    let clients = requests.map(|(words, _)| {
        let mut client = Client::connect(cluster.nodes[0].client).unwrap();
        client.send(&crate::support::request(words)).unwrap();
        client
    });
    for node in &mut cluster.nodes[1..] {
        node.start();
    }
    for (mut client, (words, expected)) in clients.into_iter().zip(requests) {
        let reply = client.receive().unwrap();
        if !reply.says_again() {
            assert_eq!(crate::support::shown(&reply), expected, "{words:?}");
        }
    }
    assert_eq!(reply_to(cluster, 0, &["GET", "0"]), "(nil)");
    check_long_key(cluster, 0);
}

/// Login tokens came back after each outage, for all of their remaining lifetime.
#[test]
fn no_request_after_a_restart_finds_a_key_that_has_expired_meanwhile() {
    for nodes in [1, 3] {
        let mut cluster = with_keys(nodes);
        cluster.nodes.iter_mut().for_each(|node| node.kill());
        sleep(OUTAGE);
        check_first_requests(&mut cluster);
    }
}

#[test]
fn keys_expire_while_a_majority_is_down() {
    let mut cluster = with_keys(3);
    cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
    sleep(OUTAGE);
    check_first_requests(&mut cluster);
}

#[test]
fn keys_expire_while_their_node_is_paused() {
    let cluster = with_keys(1);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    client.typed("PING").unwrap();
    cluster.nodes[0].pause();
    sleep(OUTAGE);
    // A request from before the expiry could rightly find the key.
    client
        .send(&crate::support::request(&["GET", "0"]))
        .unwrap();
    cluster.nodes[0].resume();
    assert_eq!(client.receive().unwrap(), Value::Bulk(None));
}

/// A write in flight kept a new leader from counting the pause, or made a follower miss it.
#[test]
fn keys_expire_while_a_cluster_under_writes_with_lifetimes_is_paused() {
    let cluster = with_keys(3);
    let is_over = AtomicBool::new(false);
    let replies = std::thread::scope(|scope| {
        for node in &cluster.nodes {
            let mut client = Client::connect(node.client).unwrap();
            let write = ["SET", "busy", "v", "EX", "50"];
            let is_over = &is_over;
            scope.spawn(move || while !is_over.load(SeqCst) && client.call(&write).is_ok() {});
        }
        sleep(LIFETIME / 10);
        cluster.nodes.iter().for_each(|node| node.pause());
        sleep(OUTAGE);
        let clients = Vec::from_iter(cluster.nodes.iter().map(|node| {
            let mut client = Client::connect(node.client).unwrap();
            client
                .send(&crate::support::request(&["GET", "0"]))
                .unwrap();
            client
        }));
        cluster.nodes.iter().for_each(|node| node.resume());
        let replies = Vec::from_iter(clients.into_iter().map(|mut client| client.receive()));
        is_over.store(true, SeqCst);
        replies
    });
    for reply in replies.into_iter().map(Result::unwrap) {
        assert!(
            reply.says_again() || reply == Value::Bulk(None),
            "{reply:?}"
        );
    }
    assert_eq!(reply_to(&cluster, 0, &["GET", "0"]), "(nil)");
}

#[test]
fn keys_expire_in_a_backup() {
    let mut cluster = with_keys(1);
    let path = |name| cluster.folder.path().join(name).display().to_string();
    let (backup, data) = (path("backup"), path("restored"));
    done(&["backup", "--to", &cluster.nodes[0].to(), &backup]);
    cluster.nodes[0].kill();
    done(&[
        "restore",
        "--data",
        &data,
        &cluster.nodes[0].place(),
        &backup,
    ]);
    cluster.nodes[0].data = data.into();
    sleep(OUTAGE);
    check_first_requests(&mut cluster);
}

#[test]
fn the_log_stops_growing_after_the_last_key_has_expired() {
    let cluster = with_keys(3);
    reply_to(&cluster, 0, &["DEL", "long"]);
    eventually("a log that stays", || {
        let before = cluster.nodes[0].status("last_index")?;
        // The clock has an entry every 2.5 s while it runs.
        sleep(LIFETIME);
        (cluster.nodes[0].status("last_index")? == before).then_some(())
    });
}
