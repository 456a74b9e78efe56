//! `serve --peers` with its flags, and `replace`.

use std::fs;

use raft_threaded::resp::Reply;

use crate::support::{
    Authority, Cluster, Node, ask, check, done, eventually, free_port, get, reply_to, run, set,
    shown, wait_for_log,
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
    eventually("the reason in /ready", || {
        get(metrics, "/ready").filter(|(code, text)| code.contains("503") && text.contains(reason))
    });

    cluster.nodes[1].start();
    cluster.nodes.iter().for_each(wait_until_member);
    set(&cluster, 0, "formed");
    check(&cluster, 1, "formed");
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

/// Reads of keys with a lifetime need the node's own commands, which must not wait with the writes.
#[test]
fn a_restored_node_with_a_list_answers_reads_and_lets_writes_wait_until_they_are_allowed() {
    let mut cluster = Cluster::started(3).with_short_timeout();
    set(&cluster, 0, "saved");
    assert_eq!(
        reply_to(&cluster, 0, &["EXPIRE", "saved", "1000"]),
        "(integer) 1"
    );
    let backup = cluster.folder.path().join("backup").display().to_string();
    done(&["backup", "--to", &cluster.nodes[0].to(), &backup]);
    for node in &mut cluster.nodes {
        node.stop();
        fs::remove_dir_all(&node.data).unwrap();
    }
    let data = format!("--data={}", cluster.nodes[0].data.display());
    done(&["restore", &data, &cluster.nodes[0].place(), &backup]);
    give_list(&mut cluster, &["--form-cluster"]);
    cluster.nodes[0].start();

    check(&cluster, 0, "saved");
    let refused = ask(&cluster, 0, &["SET", "a", "1"], |reply| Some(shown(&reply)));
    assert!(
        refused.contains("CLUSTERDOWN writes wait for voters"),
        "{refused}"
    );
    let to = cluster.nodes[0].to();
    let status = done(&["status", "--json", "--to", &to]);
    assert!(status.contains("awaits_voters"), "{status}");
    done(&["allow-writes", "--to", &to]);
    set(&cluster, 0, "allowed");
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
