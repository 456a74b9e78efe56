//! The logs answer why the leader changed, and who changed the membership.

use raft_core::NodeId;
use raft_threaded::{InitialMember, init};

use crate::support::{
    Client, Cluster, Node, Value, done, eventually, free_port, get, set, wait_for_log,
};

/// Waits until another node than this one leads.
fn next_leader(cluster: &Cluster, former: usize) -> usize {
    let other = |node: &usize| *node != former;
    eventually("another leader", || cluster.leader().filter(other))
}

/// Waits until a node has logged that the leadership of `from` ended for one of these reasons.
fn wait_for_reason(cluster: &Cluster, node: usize, from: usize, reasons: &[String]) {
    let before = format!("before={} reason=", cluster.nodes[from].id);
    eventually(&format!("node {}: {reasons:?}", node + 1), || {
        let log = cluster.nodes[node].log();
        let mut lines = log.lines().filter(|line| line.contains(&before));
        lines
            .any(|line| reasons.iter().any(|reason| line.contains(reason)))
            .then_some(())
    });
}

/// Messages of earlier boots and terms are no reason for an alarm.
fn check_refused(cluster: &Cluster) {
    for node in &cluster.nodes {
        let refused = eventually("a status", || node.status("refused_messages"));
        assert_eq!(refused, "0", "node {}", node.id);
    }
}

/// Regression: the counter for this mistake grew after each restart of a leader, but not when the mistake was made.
#[test]
fn messages_from_another_cluster_are_counted_as_refused() {
    let cluster = Cluster::started(1);
    check_refused(&cluster);
    let folder = cluster.folder.path().join("other");
    std::fs::create_dir(&folder).unwrap();
    let [mut strange, absent] = [8, 9].map(|id| Node::new(&folder, id));
    let seat = |node: &Node, port| InitialMember {
        node: NodeId(node.id),
        data: node.data.clone(),
        address: format!("127.0.0.1:{port}"),
    };
    let wrong = cluster.nodes[0].peer;
    init(&[seat(&strange, strange.peer), seat(&absent, wrong)]).unwrap();
    strange.start();
    eventually("a refused message", || {
        let refused = cluster.nodes[0].status("refused_messages")?;
        (refused != "0").then_some(())
    });
    wait_for_log(&cluster, 0, "rejected a connection");
}

#[test]
fn the_reason_after_a_leader_crash_is_logged() {
    let mut cluster = Cluster::started(3);
    let killed = cluster.wait_for_leader();
    cluster.nodes[killed].kill();
    let next = next_leader(&cluster, killed);
    let id = cluster.nodes[killed].id;
    let gone = [
        format!("node {id} refuses connections"),
        format!("heard nothing from node {id} for"),
    ];
    wait_for_reason(&cluster, next, killed, &gone);
    cluster.nodes[killed].start();
    wait_for_log(&cluster, killed, &format!("node {id} has started"));
    check_refused(&cluster);
}

#[test]
fn the_reason_after_a_leader_pause_is_logged() {
    let cluster = Cluster::started(3);
    let paused = cluster.wait_for_leader();
    cluster.nodes[paused].pause();
    let running = (0..3).filter(|node| *node != paused);
    let next = eventually("another leader", || {
        let mut running = running.clone();
        running.find(|node| cluster.nodes[*node].status("role").as_deref() == Some("leader"))
    });
    cluster.nodes[paused].resume();
    let id = cluster.nodes[paused].id;
    let silent = [format!("heard nothing from node {id} for")];
    wait_for_reason(&cluster, next, paused, &silent);
    let late = [format!("node {id} did nothing for")];
    wait_for_reason(&cluster, paused, paused, &late);
    check_refused(&cluster);
}

#[test]
fn a_transfer_is_traced_to_the_client_that_ordered_it() {
    let cluster = Cluster::started(3);
    let former = cluster.wait_for_leader();
    let (asked, next) = ((former + 1) % 3, (former + 2) % 3);
    let [from, at, to] = [former, asked, next].map(|node| cluster.nodes[node].id.to_string());
    done(&[
        "transfer",
        "--to",
        &cluster.nodes[asked].to(),
        "--node",
        &to,
    ]);
    let ordered = [format!(
        "node {at} received an order to transfer leadership"
    )];
    wait_for_reason(&cluster, former, former, &ordered);
    let handed_over = [format!("node {from} transferred leadership; its log")];
    wait_for_reason(&cluster, next, former, &handed_over);
    let order = format!("done: transfer leadership to node {to} by=\"client 127.0.0.1:");
    wait_for_log(&cluster, asked, &order);
}

/// Regression: after a planned stop, the former leader said that it had received an order to transfer leadership, and the next
/// one did not know the reason.
#[test]
fn all_nodes_know_the_reason_after_a_planned_stop() {
    let mut cluster = Cluster::new(3);
    let ports: Vec<u16> = (0..3).map(|_| free_port()).collect();
    for (node, port) in cluster.nodes.iter_mut().zip(&ports) {
        node.flags.push(format!("--metrics-addr=127.0.0.1:{port}"));
        node.start();
    }
    let stopped = cluster.wait_for_leader();
    cluster.nodes[stopped].stop();
    let reason = format!("node {} was stopping", cluster.nodes[stopped].id);
    for (node, port) in ports.iter().enumerate() {
        wait_for_reason(&cluster, node, stopped, std::slice::from_ref(&reason));
        if node == stopped {
            let log = cluster.nodes[node].log();
            assert!(!log.contains("ordered:"), "{log}");
            continue;
        }
        let status = cluster.nodes[node].status("leader_change").unwrap();
        assert!(status.contains(&reason), "{status}");
        let (_, metrics) = get(*port, "/metrics").unwrap();
        let counted = "raft_leader_changes_total{reason=\"stopping\"} 1";
        assert!(metrics.contains(counted), "{metrics}");
    }
}

#[test]
fn the_logs_name_the_client_that_removed_a_node() {
    let cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let [asked, removed] = [1, 2].map(|after| (leader + after) % 3);
    let id = cluster.nodes[removed].id.to_string();
    let entry = eventually("the removal", || {
        let mut client = Client::connect(cluster.nodes[asked].client).ok()?;
        client.call(&["CLIENT", "SETNAME", "ops"]).ok()?;
        match client.call(&["RAFT.DETACH", &id]).ok()? {
            Value::Bulk(Some(entry)) => String::from_utf8(entry).ok(),
            Value::Simple(entry) => Some(entry),
            Value::Bulk(None) | Value::Error(_) | Value::Integer(_) | Value::Array(_) => None,
        }
    });
    let done = eventually("the result", || {
        let log = cluster.nodes[asked].log();
        let line = log.lines().find(|line| line.contains("done: remove node"));
        line.map(ToString::to_string)
    });
    assert!(
        done.contains(&format!("remove node {id} by=\"client 127.0.0.1:")),
        "{done}"
    );
    assert!(
        done.contains("(ops)") && done.contains(&format!("configuration={entry}")),
        "{done}"
    );
    // The other nodes log the same entry, and the leader also names the node that received the order.
    wait_for_log(&cluster, asked, &format!("entry={entry}"));
    let at = cluster.nodes[asked].id;
    wait_for_log(&cluster, leader, &format!("entry={entry} ordered_at={at}"));
}

/// Regression: nothing showed which voters a node without a leader was waiting for.
#[test]
fn a_node_without_a_leader_names_the_unreachable_voters() {
    let mut cluster = Cluster::started(3);
    cluster.nodes[0].kill();
    cluster.nodes[2].kill();
    let missing = "node 1 and node 3 cannot be reached: Connection refused";
    eventually("the reason", || {
        let why = cluster.nodes[1].status("no_leader")?;
        (why == missing).then_some(())
    });
    wait_for_log(&cluster, 1, &format!("no leader: {missing}"));
}

/// Regression: a node was started at another address. It was told to start the other nodes, which were running.
#[test]
fn a_node_at_another_address_names_the_expected_one() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let moved = &mut cluster.nodes[(leader + 1) % 3];
    let (id, before) = (moved.id, moved.peer);
    moved.stop();
    moved.peer = free_port();
    moved.start();
    let expected = format!(
        "cannot reach this node at 127.0.0.1:{before}: check the network, start this node there again, or correct the address with `raft-kv move \
         --to CLIENT-ADDRESS-OF-A-MEMBER {id}=HOST:PEER-PORT`"
    );
    eventually(&expected, || {
        let why = moved.status("no_leader")?;
        why.contains(&expected).then_some(())
    });
}

/// Regression: a data folder was copied, and both copies were in use. The other nodes only logged that connections ended,
/// twice a second, and the node was out of service.
#[test]
fn a_second_process_with_copied_data_is_refused() {
    let mut cluster = Cluster::started(3);
    cluster.nodes[0].stop();
    let folder = cluster.folder.path().join("copies");
    std::fs::create_dir(&folder).unwrap();
    let mut twin = Node::new(&folder, 1);
    crate::support::copy(&cluster.nodes[0].data, &twin.data);
    twin.start();
    cluster.nodes[0].start();
    let found = "node 1 also runs at its address in the cluster, and the connecting process uses a copy of its data";
    wait_for_log(&cluster, 1, found);
    wait_for_log(&cluster, 2, found);
    eventually("the reason at the copy", || {
        twin.log().contains(found).then_some(())
    });
    set(&cluster, 0, "served");
    // Regression: the leader called the node slow.
    let leader = cluster.leader().unwrap_or(1).max(1);
    eventually("the cause in the status", || {
        let members = cluster.nodes[leader].status("members")?;
        members
            .contains("runs twice, both on 127.0.0.1")
            .then_some(())
    });
}
