//! Membership changes by operators, in clusters of real processes.

use crate::support::{
    Client, Cluster, Value, ask, check, done, eventually, free_port, refused, run, set,
    wait_for_log,
};

#[test]
fn an_attached_node_receives_all_data_and_votes() {
    let mut cluster = Cluster::started(1);
    set(&cluster, 0, "before");
    let joiner = cluster.add_joiner();
    wait_for_log(&cluster, joiner, "raft-kv attach --to");
    let to = cluster.nodes[0].to();
    let said = done(&["attach", "--to", &to, &cluster.nodes[joiner].place()]);
    assert!(
        said.starts_with("attached 2; the configuration is "),
        "{said}"
    );
    check(&cluster, joiner, "before");
    set(&cluster, joiner, "after");
    check(&cluster, 0, "after");
    assert_eq!(cluster.nodes[joiner].status("voters").unwrap(), "[1,2]");
    // The membership survives a restart of both nodes.
    for node in &mut cluster.nodes {
        node.stop();
    }
    cluster.start_all();
    for node in 0..2 {
        check(&cluster, node, "before");
        check(&cluster, node, "after");
    }
}

/// Waits until a node replies to a command with the expected error.
fn expect_error(cluster: &Cluster, node: usize, words: &[&str], expected: &str) {
    ask(cluster, node, words, |reply| match reply {
        Value::Error(error) => error.contains(expected).then_some(()),
        Value::Simple(_) | Value::Bulk(_) | Value::Integer(_) | Value::Array(_) => None,
    });
}

#[test]
fn a_waiting_node_refuses_commands_and_explains_attach() {
    let mut cluster = Cluster::started(1);
    let joiner = cluster.add_joiner();
    let mut client = Client::connect(cluster.nodes[joiner].client).unwrap();
    for words in [
        &["GET", "a"][..],
        &["SET", "a", "1"],
        &["RAFT.SESSION"],
        &["RAFT.ONCE", "1.2", "1", "INCR", "a"],
        &["RAFT.STALE", "GET", "a"],
        &["RAFT.TRANSFER"],
        &["RAFT.DETACH", "2"],
    ] {
        let Value::Error(error) = client.call(words).unwrap() else {
            panic!("{words:?} is refused");
        };
        assert!(
            error.starts_with("NOTMEMBER node 2 is in no cluster")
                && error
                    .contains("raft-kv attach --to CLIENT-ADDRESS-OF-A-MEMBER 2=HOST:PEER-PORT"),
            "{words:?}: {error}"
        );
    }
    let to = cluster.nodes[joiner].to();
    let status = run(&["status", "--to", &to]);
    assert!(
        status.out.contains("role           waiting"),
        "{}",
        status.out
    );
    for json in [None, Some("--json")] {
        let mut arguments = vec!["members", "--to", &to];
        arguments.extend(json);
        let members = run(&arguments);
        assert_eq!((members.code, members.out.as_str()), (Some(1), ""));
        assert!(
            members.err.contains("node 2 is in no cluster")
                && members.err.contains("waits to be attached"),
            "{}",
            members.err
        );
    }
    let said = refused(&["detach", "--to", &to, "1"]);
    assert!(said.contains("in no cluster"), "{said}");
}

/// Returns a field of a member, as reported by the node `asked`.
fn member(cluster: &Cluster, asked: usize, id: u64, field: &str) -> Option<String> {
    let ran = run(&["members", "--json", "--to", &cluster.nodes[asked].to()]);
    let members: serde_json::Value = serde_json::from_str(&ran.out).ok()?;
    let members = members["members"].as_array()?;
    let found = members.iter().find(|member| member["id"] == id)?;
    Some(found[field].to_string().replace('"', ""))
}

#[test]
fn a_learner_replicates_and_can_be_promoted_and_demoted() {
    let mut cluster = Cluster::started(1);
    let to = cluster.nodes[0].to();
    let joiner = cluster.add_joiner();
    let place = cluster.nodes[joiner].place();
    done(&["attach", "--to", &to, &place, "--learner"]);
    assert_eq!(member(&cluster, 0, 2, "role").unwrap(), "learner");
    assert_eq!(cluster.nodes[0].status("voters").unwrap(), "[1]");
    assert_eq!(cluster.nodes[0].status("learners").unwrap(), "[2]");
    set(&cluster, 0, "a");
    check(&cluster, joiner, "a");
    let said = refused(&["transfer", "--to", &to, "--node", "2"]);
    assert!(said.contains("node 2 is not a voter"), "{said}");
    done(&["promote", "--to", &to, "2"]);
    assert_eq!(member(&cluster, 0, 2, "role").unwrap(), "voter");
    done(&["demote", "--to", &cluster.nodes[joiner].to(), "2"]);
    assert_eq!(member(&cluster, 0, 2, "role").unwrap(), "learner");
    let table = run(&["members", "--to", &to]).out;
    assert!(
        table.contains("2      learner") && table.contains("1      voter     leader"),
        "{table}"
    );
}

/// Regression: with one node for each command, a cluster of three had four voters in between.
#[test]
fn several_nodes_are_promoted_and_demoted_in_one_change() {
    let mut cluster = Cluster::started(1);
    let to = cluster.nodes[0].to();
    let joiners = [cluster.add_joiner(), cluster.add_joiner()];
    let [one, other] = joiners.map(|joiner| cluster.nodes[joiner].place());
    done(&["attach", "--to", &to, &one, &other, "--learner"]);
    let said = done(&["promote", "--to", &to, "2", "3"]);
    assert!(said.starts_with("nodes 2, 3 are voters; "), "{said}");
    assert_eq!(cluster.nodes[0].status("voters").unwrap(), "[1,2,3]");
    let said = done(&["demote", "--to", &to, "2,3"]);
    assert!(said.starts_with("nodes 2, 3 are learners; "), "{said}");
    assert_eq!(cluster.nodes[0].status("voters").unwrap(), "[1]");
}

/// Regression: a cluster was created at the address of another node, and no node could be attached to it.
#[test]
fn no_cluster_is_created_at_the_address_of_another_node() {
    let mut cluster = Cluster::started(1);
    let joiner = cluster.add_joiner();
    let [member, waiting] = [0, joiner].map(|node| cluster.nodes[node].to());
    let create = |address: &str| {
        let place = format!("2={address}");
        refused(&["init", "--to", &waiting, &place])
    };
    let other = create(&format!("127.0.0.1:{}", cluster.nodes[0].peer));
    assert!(other.contains("expected node 2 at"), "{other}");
    assert!(other.contains("found node 1;"), "{other}");
    for client_port in [member, waiting.clone()] {
        let said = create(&client_port);
        assert!(said.contains("the service at this address"), "{said}");
    }
    assert_eq!(cluster.nodes[joiner].status("standing").unwrap(), "waiting");
    // The node need not reach itself at its address.
    let elsewhere = format!("2=127.0.0.1:{}", free_port());
    done(&["init", "--to", &waiting, &elsewhere]);
}

/// Regression: of two operators who attached the same nodes, one was told that a healthy member had lost its data.
#[test]
fn nodes_are_attached_together_with_one_that_is_a_member_already() {
    let mut cluster = Cluster::started(1);
    let to = cluster.nodes[0].to();
    let joiners = [cluster.add_joiner(), cluster.add_joiner()];
    let [first, second] = joiners.map(|joiner| cluster.nodes[joiner].place());
    done(&["attach", "--to", &to, &first]);
    done(&["attach", "--to", &to, &first, &second]);
    assert_eq!(cluster.nodes[0].status("voters").unwrap(), "[1,2,3]");
}

#[test]
fn dangerous_membership_orders_are_refused() {
    let mut cluster = Cluster::started(1);
    let to = cluster.nodes[0].to();
    let last = refused(&["detach", "--to", &to, "1"]);
    assert!(last.contains("would leave no voter"), "{last}");
    let unknown = refused(&["detach", "--to", &to, "9"]);
    assert!(unknown.contains("node 9 is not a member"), "{unknown}");
    let alone = refused(&["transfer", "--to", &to]);
    assert!(alone.contains("no other voter"), "{alone}");
    let member = refused(&["reset", "--to", &to]);
    assert!(
        member.contains("node 1 is a member") && member.contains("detach it first"),
        "{member}"
    );
    let joiner = cluster.add_joiner();
    done(&["attach", "--to", &to, &cluster.nodes[joiner].place()]);
    let others = refused(&["solo", "--to", &to]);
    assert!(
        others.contains("1 other voter exists") && others.contains("diverging histories"),
        "{others}"
    );
    let elsewhere = "00000000000000000000000000000001";
    let other = refused(&["solo", "--to", &to, "--force", "--expect", elsewhere]);
    let found = cluster.nodes[0].status("cluster_id").unwrap();
    let expected = format!("the node is in cluster {found}, expected {elsewhere}");
    assert!(other.contains(&expected), "{other}");
}

#[test]
fn leadership_can_be_transferred_or_given_up() {
    let cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let target = (leader + 1) % 3;
    // Any node accepts the command, even one that is neither the leader nor the target.
    let to = cluster.nodes[(leader + 2) % 3].to();
    let id = cluster.nodes[target].id.to_string();
    done(&["transfer", "--to", &to, "--node", &id]);
    eventually("the target to lead", || {
        (cluster.leader() == Some(target)).then_some(())
    });
    let said = refused(&["transfer", "--to", &to, "--node", &id]);
    assert!(said.contains("leads already"), "{said}");
    done(&["step-down", "--to", &to]);
    eventually("another leader", || {
        cluster.leader().filter(|other| *other != target)
    });
}

#[test]
fn a_detached_leader_can_be_reset_and_attached_again() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    let leader = cluster.wait_for_leader();
    let (leader_to, id) = (
        cluster.nodes[leader].to(),
        cluster.nodes[leader].id.to_string(),
    );
    let to = cluster.nodes[(leader + 1) % 3].to();
    done(&["detach", "--to", &leader_to, &id]);
    eventually("a leader among the others", || {
        cluster.leader().filter(|other| *other != leader)
    });
    set(&cluster, (leader + 1) % 3, "without");
    wait_for_log(&cluster, leader, "removed from its cluster");
    let removed = "NOTMEMBER node";
    expect_error(&cluster, leader, &["GET", "before"], removed);
    expect_error(&cluster, leader, &["RAFT.STALE", "GET", "before"], removed);
    let status = run(&["status", "--to", &leader_to]).out;
    assert!(status.contains("role           removed"), "{status}");
    let members = run(&["members", "--to", &leader_to]);
    assert!(members.success && members.err.contains("ask a member"));
    let store = cluster.nodes[leader].status("store_id").unwrap();
    done(&["reset", "--to", &leader_to]);
    // The process restarts automatically and waits to be attached.
    let zero = "0".repeat(32);
    let emptied = eventually("the node to wait again", || {
        cluster.nodes[leader]
            .status("cluster_id")
            .filter(|id| *id == zero)?;
        cluster.nodes[leader].status("store_id")
    });
    assert_ne!(emptied, store, "a reset node has a new store");
    let log = cluster.nodes[leader].log();
    assert!(!log.contains("ERROR"), "a reset is no error: {log}");
    done(&["attach", "--to", &to, &cluster.nodes[leader].place()]);
    check(&cluster, leader, "before");
    check(&cluster, leader, "without");
    cluster.nodes[leader].stop();
}

#[test]
fn a_node_detached_while_down_learns_it_and_can_return() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    cluster.nodes[2].kill();
    let leader = cluster.wait_for_leader();
    let to = cluster.nodes[leader].to();
    done(&["detach", "--to", &to, "3"]);
    // The leader that removed the node still replicates to it for a while, but the next leader does not.
    done(&["transfer", "--to", &to]);
    cluster.nodes[2].start();
    wait_for_log(&cluster, 2, "this node was removed from its cluster");
    expect_error(
        &cluster,
        2,
        &["SET", "a", "1"],
        "while it was offline: ask a member",
    );
    assert_eq!(cluster.nodes[2].status("standing").unwrap(), "removed");
    cluster.nodes[2].stop();
    let data = cluster.nodes[2].data.display().to_string();
    let said = refused(&["reset", "--data", &data]);
    assert!(
        said.contains("use force if it was detached while it was offline"),
        "{said}"
    );
    done(&["reset", "--data", &data, "--force"]);
    cluster.nodes[2].start();
    cluster.nodes[2].wait_until_it_answers();
    done(&["attach", "--to", &to, &cluster.nodes[2].place()]);
    check(&cluster, 2, "before");
}

/// Regression: the log said that the order had failed, and the node was removed later.
#[test]
fn an_order_without_an_answer_in_time_has_an_unknown_outcome() {
    let mut cluster = Cluster::new(2);
    for node in &mut cluster.nodes {
        // The order must arrive before the leader misses its majority.
        node.flags = vec!["--election-timeout-ms=3000".to_string()];
    }
    cluster.start_all();
    // A leader refuses changes until it has committed an entry.
    set(&cluster, 0, "before");
    let leader = cluster.wait_for_leader();
    let other = 1 - leader;
    cluster.nodes[other].kill();
    let (to, id) = (
        cluster.nodes[leader].to(),
        cluster.nodes[other].id.to_string(),
    );
    let ran = run(&["detach", "--to", &to, &id]);
    assert!(!ran.success, "{}", ran.out);
    wait_for_log(
        &cluster,
        leader,
        &format!("unknown outcome: remove node {id}"),
    );
}
