//! `serve --peers` with its flags, and `replace`.

use std::fs;
use std::path::Path;
use std::process::Command;

use raft_kv::resp::Reply;

use crate::support::{
    Authority, Cluster, Node, ask, check, done, eventually, free_port, get, has_only_mark, raft_kv,
    refused, reply_to, run, set, shown, wait_for_log,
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
    wait_for_log(&cluster, 0, "holds an unfinished restore");
    assert_eq!(fs::read_dir(&cluster.nodes[0].data).unwrap().count(), 1);

    // In release 0.1.2, a start with `--join` alone left an empty store there.
    cluster.nodes[0].kill();
    fs::remove_dir(&unfinished).unwrap();
    let joiner = raft_threaded::init_joiner(raft_core::NodeId(1), &cluster.nodes[0].data);
    joiner.unwrap();
    fs::create_dir(&unfinished).unwrap();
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
    // The node's own commands during a look at the data do not count as writes.
    cluster.nodes[0].start();
    check(&cluster, 0, "saved");
    cluster.nodes[0].stop();
    give_list(&mut cluster, &["--form-cluster"]);
    cluster.nodes[0].start();

    check(&cluster, 0, "saved");
    let refused = ask(&cluster, 0, &["SET", "a", "1"], |reply| Some(shown(&reply)));
    assert!(
        refused.contains("CLUSTERDOWN writes wait for voters"),
        "{refused}"
    );
    let to = cluster.nodes[0].to();
    let status = done(&["status", "--to", &to]);
    assert!(status.contains("writes wait until"), "{status}");
    done(&["allow-writes", "--to", &to]);
    set(&cluster, 0, "allowed");
}

/// Runs `serve` for node 1 with these flags, and returns why it has not started.
#[track_caller]
fn refusal_to_serve(data: &Path, flags: &[&str]) -> String {
    let data = format!("--data={}", data.display());
    let ports = ["--peer-addr=127.0.0.1:0", "--client-addr=127.0.0.1:0"];
    // A node that starts by mistake ends at once, and with success.
    let serve = ["serve", "--id=1", "--stop-with-stdin", &data];
    refused(&[&serve[..], &ports, flags].concat())
}

/// Regression: a restore from a damaged file left nothing. The nodes then formed an empty cluster,
/// and acknowledged writes.
#[test]
fn a_failed_restore_keeps_empty_nodes_out_until_one_succeeds() {
    let mut cluster = Cluster::started(1);
    set(&cluster, 0, "kept");
    let file = |name| cluster.folder.path().join(name).display().to_string();
    let [backup, damaged, missing] = ["backup", "damaged", "missing"].map(file);
    done(&["backup", "--to", &cluster.nodes[0].to(), &backup]);
    let bytes = fs::read(&backup).unwrap();
    fs::write(&damaged, &bytes[..bytes.len() - 10]).unwrap();
    let node = &mut cluster.nodes[0];
    node.stop();
    let place = node.place();
    let data = format!("--data={}", node.data.display());
    let list = format!("--peers={place}");

    // The folder of a node gets no mark.
    refused(&["restore", &data, &place, &damaged]);
    assert_eq!(run(&["restore", &data, "1=db1", &backup]).code, Some(2));
    assert!(!node.data.join("salvaging").exists());

    for (place, file) in [
        (place.as_str(), &damaged),
        (place.as_str(), &missing),
        ("1=db1", &backup),
        ("1=0.0.0.0:7101", &backup),
        ("db1:7101", &backup),
    ] {
        fs::remove_dir_all(&node.data).unwrap();
        assert!(!run(&["restore", &data, place, file]).success);
        for flags in [&["--form-cluster", &list][..], &["--join"], &[]] {
            let said = refusal_to_serve(&node.data, flags);
            assert!(said.contains("delete the subfolder salvaging"), "{said}");
        }
        let dir = format!("--dir={}", cluster.folder.path().display());
        refused(&["init", &dir, "1=db1:7101"]);
        assert!(has_only_mark(&node.data), "{place} {file}");
    }

    // A service manager has started the node once on its new disk.
    fs::remove_dir_all(&node.data).unwrap();
    raft_threaded::init_joiner(raft_core::NodeId(1), &node.data).unwrap();
    let said = refused(&["restore", &data, &place, &backup]);
    assert!(said.contains("empty it and try again"), "{said}");
    let said = refusal_to_serve(&node.data, &["--form-cluster", &list]);
    assert!(said.contains("delete the subfolder salvaging"), "{said}");

    fs::remove_dir_all(&node.data).unwrap();
    done(&["restore", &data, &place, &backup]);
    assert!(!node.data.join("salvaging").exists());
    node.start();
    check(&cluster, 0, "kept");
}

/// A restore that waited for the other end of its pipe had left no mark yet.
#[test]
fn a_restore_is_marked_before_it_opens_its_backup() {
    let folder = tempfile::tempdir().unwrap();
    let [pipe, data] = ["pipe", "node"].map(|name| folder.path().join(name));
    let made = Command::new("mkfifo").arg(&pipe).status().unwrap();
    assert!(made.success());
    let mut restore = raft_kv();
    restore.args(["restore", "1=db1:7101", "--data"]);
    let mut restore = restore.args([&data, &pipe]).spawn().unwrap();
    eventually("the mark", || has_only_mark(&data).then_some(()));
    restore.kill().unwrap();
    restore.wait().unwrap();
    let said = refusal_to_serve(&data, &["--form-cluster", "--peers=1=db1:7101"]);
    assert!(said.contains("unfinished restore"), "{said}");
}

/// Regression: nodes that started before their volumes were mounted formed an empty cluster. Its
/// acknowledged writes vanished when the volumes were back.
#[test]
fn a_node_with_a_list_does_not_start_while_its_volume_is_missing() {
    let mount_point = tempfile::tempdir().unwrap();
    let data = mount_point.path().join("raft-kv/node-1");
    // The leader's `--replace-lost` also applies to a node that has only `--join` and the list.
    for flag in ["--form-cluster", "--join"] {
        let said = refusal_to_serve(&data, &[flag, "--peers=1=127.0.0.1:1"]);
        assert!(said.contains("is missing; mount its volume"), "{said}");
    }
    raft_threaded::init_if_empty(raft_core::NodeId(1), &data).unwrap_err();
    assert_eq!(fs::read_dir(mount_point.path()).unwrap().count(), 0);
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
        ("--peers=1=db1:0", "port"),
        ("--peers=1=0.0.0.0:7101", "only for listening"),
        ("--peers=1=db1:7101,2=[::]:7101", "only for listening"),
    ] {
        let serve = ["serve", "--id=1", "--peer-addr=127.0.0.1:0", &data];
        let ran = run(&[&serve[..], &["--form-cluster", flag]].concat());
        assert_eq!(ran.code, Some(2), "{flag}: {}", ran.err);
        assert!(ran.err.contains(reason), "{flag}: {}", ran.err);
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
}
