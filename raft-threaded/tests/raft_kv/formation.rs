//! `serve --peers` with its flags, and `replace`.

use std::fs;

use raft_threaded::resp::Reply;

use crate::support::{
    Authority, Cluster, Node, check, done, eventually, free_port, get, run, set, wait_for_log,
};

/// Gives each node the list of all, in an order of its own.
fn give_list(cluster: &mut Cluster, flags: &[&str]) {
    let mut places: Vec<String> = cluster.nodes.iter().map(Node::place).collect();
    for node in &mut cluster.nodes {
        places.rotate_left(1);
        node.flags.push(format!("--peers={}", places.join(",")));
        node.flags.extend(flags.iter().map(ToString::to_string));
    }
}

fn empty_nodes() -> Cluster {
    let cluster = Cluster::new(3).with_short_timeout();
    for node in &cluster.nodes {
        fs::remove_dir_all(&node.data).unwrap();
    }
    cluster
}

fn wait_until_member(node: &Node) {
    let is_member = |standing: &String| standing == "member";
    eventually("a member", || node.status("standing").filter(is_member));
}

#[test]
fn a_waiting_node_says_for_whom_and_the_cluster_forms_once_all_run() {
    let mut cluster = empty_nodes();
    give_list(&mut cluster, &["--form-cluster"]);
    let metrics = free_port();
    let first = &mut cluster.nodes[0];
    first
        .flags
        .push(format!("--metrics-addr=127.0.0.1:{metrics}"));
    first.start();
    cluster.nodes[2].start();
    let reason = "waiting for node 2 to answer";
    wait_for_log(&cluster, 0, reason);
    let status = run(&["status", "--to", &cluster.nodes[0].to()]).out;
    assert!(status.contains(reason), "{status}");
    wait_until_unready(metrics, reason);

    cluster.nodes[1].start();
    cluster.nodes.iter().for_each(wait_until_member);
    set(&cluster, 0, "formed");
    check(&cluster, 1, "formed");
}

/// Gives a node a list with these entries and a port for probes, starts it, and returns that port.
fn start_listed(node: &mut Node, places: &[String]) -> u16 {
    let metrics = free_port();
    node.flags.push(format!("--peers={}", places.join(",")));
    node.flags
        .push(format!("--metrics-addr=127.0.0.1:{metrics}"));
    node.start();
    metrics
}

fn wait_until_unready(metrics: u16, reason: &str) {
    eventually(reason, || {
        get(metrics, "/ready").filter(|(code, text)| code.contains("503") && text.contains(reason))
    });
}

/// Regression: the list had the client ports. The nodes only advised to start all listed nodes.
#[test]
fn a_waiting_node_says_that_a_listed_port_is_not_that_for_peers() {
    let mut cluster = empty_nodes();
    let place = |node: &Node| format!("{}={}", node.id, node.to());
    let places: Vec<String> = cluster.nodes.iter().map(place).collect();
    let probes = cluster.nodes.iter_mut().map(|node| {
        node.flags.push("--form-cluster".to_string());
        start_listed(node, &places)
    });
    let probes: Vec<u16> = probes.collect();
    for node in &cluster.nodes[1..] {
        let cause = format!(
            "node {} at {}: the service at this address",
            node.id,
            node.to()
        );
        wait_until_unready(probes[0], &cause);
        wait_for_log(&cluster, 0, &cause);
        let status = run(&["status", "--to", &cluster.nodes[0].to()]).out;
        assert_eq!(status.matches(&cause).count(), 1, "{status}");
    }
}

#[test]
fn a_member_says_why_it_cannot_reach_a_listed_newcomer() {
    let mut cluster = Cluster::new(1).with_short_timeout();
    let address = format!("127.0.0.1:{}", free_port());
    let places = [cluster.nodes[0].place(), format!("2={address}")];
    let metrics = start_listed(&mut cluster.nodes[0], &places);
    let cause = format!("node 2 at {address}: Connection refused");
    wait_for_log(&cluster, 0, &cause);
    eventually("the cause in the status", || {
        let status = run(&["status", "--to", &cluster.nodes[0].to()]).out;
        status.contains(&cause).then_some(())
    });
    // Scripts wait for this text while they give the longer list to one member after the other.
    eventually("a ready member", || {
        get(metrics, "/ready").filter(|(_, text)| text == "ok\n")
    });
    assert_eq!(cluster.nodes[0].log().matches(&cause).count(), 1);
}

/// Regression: after a restore was killed, the nodes formed an empty cluster and reported it as healthy.
#[test]
fn a_node_with_an_unfinished_restore_forms_no_cluster() {
    let mut cluster = empty_nodes();
    give_list(&mut cluster, &["--form-cluster"]);
    let unfinished = cluster.nodes[0].data.join("salvaging");
    fs::create_dir_all(&unfinished).unwrap();
    cluster.nodes[0].start();
    wait_for_log(&cluster, 0, "holds an unfinished restore or salvage");
    assert_eq!(fs::read_dir(&cluster.nodes[0].data).unwrap().count(), 1);

    // A start with `--join` alone leaves an empty store there.
    cluster.nodes[0].kill();
    let joiner = raft_threaded::init_joiner(raft_core::NodeId(1), &cluster.nodes[0].data);
    joiner.unwrap();
    cluster.nodes[0].start();
    eventually("the node to refuse its folder", || {
        cluster.nodes[0].has_ended().then_some(())
    });

    cluster.nodes[0].kill();
    fs::remove_dir(unfinished).unwrap();
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.nodes.iter().for_each(wait_until_member);
}

/// The answers to the questions of a formation also cross encrypted connections.
#[test]
fn nodes_with_certificates_form_a_cluster() {
    let mut cluster = empty_nodes();
    let authority = Authority::new(cluster.folder.path(), "ca");
    for node in &mut cluster.nodes {
        authority.equip(node, node.id);
    }
    give_list(&mut cluster, &["--form-cluster"]);
    cluster.nodes.iter_mut().for_each(Node::start);
    let mut client = authority.client(&cluster.nodes);
    eventually("a write", || {
        let reply = client.call(&["SET", "a", "1"]);
        (reply == Ok(Reply::OK)).then_some(())
    });
}

#[test]
fn replace_refills_a_node_and_can_be_repeated() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    let lost = &mut cluster.nodes[2];
    lost.stop();
    fs::remove_dir_all(&lost.data).unwrap();
    lost.start();
    lost.wait_until_it_answers();
    let place = lost.place();
    let replace = || done(&["replace", "--to", &cluster.nodes[1].to(), &place]);
    let said = replace();
    assert!(said.starts_with("node 3 is a member"), "{said}");
    wait_until_member(&cluster.nodes[2]);
    check(&cluster, 2, "before");
    assert_eq!(replace(), said);
}

/// Regression: all nodes returned with their data at new addresses. `move` needs a leader, so only
/// `solo` or a restore helped, each with two emptied nodes.
#[test]
fn all_nodes_can_return_at_new_addresses() {
    let mut cluster = Cluster::started(3).with_short_timeout();
    set(&cluster, 0, "before");
    for node in &mut cluster.nodes {
        node.stop();
        node.peer = free_port();
    }
    give_list(&mut cluster, &[]);
    cluster.start_all();
    check(&cluster, 2, "before");
    eventually("the new addresses in the configuration", || {
        let members = run(&["members", "--to", &cluster.nodes[0].to()]).out;
        let is_listed = |node: &Node| members.contains(&format!("127.0.0.1:{}", node.peer));
        cluster.nodes.iter().all(is_listed).then_some(())
    });
}

/// Regression: only the last `--peers` counted, so a node formed a cluster of its own.
#[test]
fn repeated_lists_add_up_with_that_of_the_file() {
    let mut cluster = empty_nodes();
    let places: Vec<String> = cluster.nodes.iter().map(Node::place).collect();
    for node in &mut cluster.nodes {
        // The flags override the address of node 1.
        let file = node.data.with_extension("toml");
        let text = format!("peers = ['1=127.0.0.1:1', '{}']", places[1]);
        fs::write(&file, text).unwrap();
        node.flags = vec![
            "--form-cluster".to_string(),
            format!("--config={}", file.display()),
            format!("--peers={}", places[0]),
            format!("--peers={};", places[2]),
            format!("--peers={}", node.place()),
        ];
        node.start();
    }
    for node in &cluster.nodes {
        wait_until_member(node);
        eventually("all members", || {
            let members = run(&["members", "--to", &node.to()]).out;
            let is_listed = |node: &Node| members.contains(&format!("127.0.0.1:{}", node.peer));
            cluster.nodes.iter().all(is_listed).then_some(())
        });
    }
}

#[test]
fn contradicting_settings_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("node");
    let file = folder.path().join("node.toml");
    fs::write(&file, "slow_ms = 1\nslow-ms = 2\n").unwrap();
    let config = format!("--config={}", file.display());
    for (flags, reason) in [
        (["--peers=1=a:1", "--peers=1=b:1"], "node 1 is named twice"),
        (["--join", "--peers=1=::1:2"], "lacks a port or brackets"),
        (["--join", "--id=2"], "expected one --id, found 1 and 2"),
        (["--join", &config], "duplicate field `slow_ms`"),
    ] {
        let serve = ["serve", "--id=1", "--data", data.to_str().unwrap()];
        let ran = run(&[&serve[..], &flags].concat());
        assert_eq!(ran.code, Some(2), "{flags:?}: {}", ran.err);
        assert!(ran.err.contains(reason), "{flags:?}: {}", ran.err);
    }
}

#[test]
fn a_wrong_list_is_refused_before_a_folder_is_created() {
    let folder = tempfile::tempdir().unwrap();
    let data = format!("--data={}", folder.path().join("node").display());
    for (flag, reason) in [
        ("--replace-lost", "need --peers"),
        ("--peers=2=db2:7101", "expected this node, 1,"),
        ("--peers=1=db:7101,2=db:7101", "the same"),
        ("--peers=1=db1", "port"),
    ] {
        let serve = ["serve", "--id=1", "--peer-addr=127.0.0.1:0", &data];
        let ran = run(&[&serve[..], &["--form-cluster", flag]].concat());
        assert_eq!(ran.code, Some(2), "{flag}: {}", ran.err);
        assert!(ran.err.contains(reason), "{flag}: {}", ran.err);
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
}
