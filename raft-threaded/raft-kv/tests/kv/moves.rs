//! Members that move to another address, including wrong addresses.

use std::thread;

use crate::support::{
    Client, Cluster, Gate, Held, Ran, Value, ask, check, done, eventually, free_port, let_lead,
    order, refused, request, run, set,
};

/// Starts three voters, two of which were attached. Those did not know their own addresses at the first connection.
fn grown_cluster() -> Cluster {
    let mut cluster = Cluster::started(1);
    let (two, three) = (cluster.add_joiner(), cluster.add_joiner());
    let to = cluster.nodes[0].to();
    let (two, three) = (cluster.nodes[two].place(), cluster.nodes[three].place());
    done(&["attach", "--to", &to, &two, &three]);
    cluster
}

/// Returns the node's id with an unused address.
fn unused_address(cluster: &Cluster, node: usize) -> String {
    format!("{}=127.0.0.1:{}", cluster.nodes[node].id, free_port())
}

/// Returns the address of member `id` according to the node `asked`.
fn address(cluster: &Cluster, asked: usize, id: u64) -> String {
    let ran = run(&["members", "--json", "--to", &cluster.nodes[asked].to()]);
    let members: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    let mut members = members["members"].as_array().unwrap().iter();
    let member = members.find(|member| member["id"] == id).unwrap();
    format!("{id}={}", member["address"].as_str().unwrap())
}

/// Moves a member to its current address through a [`Gate`]. Calls `meanwhile` after the member has identified itself,
/// but before its answer arrives. Returns `None` if the identification timed out.
fn move_meanwhile(
    cluster: &Cluster,
    (by, node): (usize, usize),
    meanwhile: impl FnOnce(),
) -> Option<Ran> {
    let gate = Gate::before(&cluster.nodes[node], Held::Answers);
    let place = format!("{}=127.0.0.1:{}", cluster.nodes[node].id, gate.port);
    let ran = thread::scope(|scope| {
        let moved = scope.spawn(|| order(&["move", "--to", &cluster.nodes[by].to(), &place]));
        gate.wait_until_answered();
        meanwhile();
        gate.open();
        moved.join().unwrap()
    });
    (!ran.err.contains("did not identify itself")).then_some(ran)
}

fn assert_overtaken(ran: &Ran) {
    let stale = "the configuration in force is";
    assert_eq!(ran.code, Some(1), "{}{}", ran.out, ran.err);
    assert!(ran.err.contains(stale), "{}", ran.err);
}

#[test]
fn a_node_can_move_to_another_address() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    let leader = cluster.wait_for_leader();
    let moving = (leader + 1) % 3;
    cluster.nodes[moving].peer = free_port();
    let to = cluster.nodes[leader].to();
    let place = cluster.nodes[moving].place();
    done(&["move", "--to", &to, &place, "--force"]);
    // The node still listens at the old address, and its peers still reach it there.
    set(&cluster, moving, "meanwhile");
    cluster.nodes[moving].stop();
    cluster.nodes[moving].start();
    check(&cluster, moving, "meanwhile");
    // With another node killed, the moved node is needed for a majority.
    cluster.nodes[(leader + 2) % 3].kill();
    set(&cluster, leader, "after");
    check(&cluster, moving, "after");
}

#[test]
fn a_node_already_at_its_new_address_moves_without_force() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let moving = (leader + 1) % 3;
    let to = cluster.nodes[leader].to();
    cluster.nodes[moving].stop();
    cluster.nodes[moving].peer = free_port();
    let place = cluster.nodes[moving].place();
    let said = refused(&["move", "--to", &to, &place]);
    assert!(
        said.contains("does not answer at")
            && said.contains("use force if it will start there later"),
        "{said}"
    );
    cluster.nodes[moving].start();
    cluster.nodes[moving].wait_until_it_answers();
    done(&["move", "--to", &to, &place]);
    set(&cluster, moving, "there");
    check(&cluster, leader, "there");
}

#[test]
fn an_address_of_another_node_is_refused() {
    let mut cluster = Cluster::started(3);
    let other = Cluster::started(3);
    let to = cluster.nodes[0].to();
    let before = cluster.nodes[0].status("configuration_id");
    let move_to = |address: String| refused(&["move", "--to", &to, &format!("3={address}")]);
    let joiner = cluster.add_joiner();
    let place = |node: &crate::support::Node| format!("127.0.0.1:{}", node.peer);
    let said = move_to(place(&cluster.nodes[joiner]));
    assert!(said.contains("found node 4"), "{said}");
    let said = move_to(place(&other.nodes[2]));
    assert!(said.contains("expected the member with store"), "{said}");
    let said = move_to(cluster.nodes[1].to());
    assert!(said.contains("listens for peers"), "{said}");
    let said = refused(&["move", "--to", &to, "9=127.0.0.1:1"]);
    assert!(said.contains("node 9 is not a member"), "{said}");
    assert_eq!(cluster.nodes[0].status("configuration_id"), before);
}

/// Regression: two operators moved a node at the same time, and the older address replaced the newer one.
#[test]
fn a_move_overtaken_by_another_changes_nothing() {
    let cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let moving = (leader + 1) % 3;
    let to = cluster.nodes[leader].to();
    eventually("the first move to be overtaken", || {
        let place = unused_address(&cluster, moving);
        let ran = move_meanwhile(&cluster, (leader, moving), || {
            done(&["move", "--to", &to, &place, "--force"]);
        })?;
        assert_overtaken(&ran);
        assert_eq!(address(&cluster, leader, cluster.nodes[moving].id), place);
        Some(())
    });
}

/// Regression: a follower did not have the latest change of the cluster yet, and the leader refused the next one, although
/// the operator expected none in particular.
#[test]
fn a_move_succeeds_after_a_change_of_another_member() {
    let cluster = Cluster::started(3);
    let leader = cluster.wait_for_leader();
    let [moving, other] = [1, 2].map(|after| (leader + after) % 3);
    let to = cluster.nodes[leader].to();
    eventually("the configuration to change before the move", || {
        let place = unused_address(&cluster, other);
        let ran = move_meanwhile(&cluster, (moving, moving), || {
            done(&["move", "--to", &to, &place, "--force"]);
        })?;
        assert!(ran.success, "{}", ran.err);
        assert_eq!(address(&cluster, leader, cluster.nodes[other].id), place);
        Some(())
    });
}

/// Regression: a member was replaced before its answer arrived, and the replacement got the address of the old member.
#[test]
fn a_move_of_a_replaced_member_changes_nothing() {
    eventually("the move to be overtaken", || {
        let mut cluster = Cluster::started(3);
        let leader = cluster.wait_for_leader();
        let moving = (leader + 1) % 3;
        let replacement = cluster.add_replacement(moving);
        let (to, id) = (cluster.nodes[leader].to(), cluster.nodes[moving].id);
        let place = cluster.nodes[replacement].place();
        let ran = move_meanwhile(&cluster, (leader, moving), || {
            done(&["detach", "--to", &to, &id.to_string()]);
            done(&["attach", "--to", &to, &place, "--learner"]);
        })?;
        assert_overtaken(&ran);
        assert_eq!(address(&cluster, leader, id), place);
        Some(())
    });
}

/// Regression: the expected configuration replaced the one that the node knew. It asked one member for its identity,
/// but could have moved another.
#[test]
fn a_move_that_expects_an_unknown_configuration_is_refused() {
    let cluster = Cluster::started(1);
    let to = cluster.nodes[0].to();
    for place in [unused_address(&cluster, 0), "2=127.0.0.1:1".to_string()] {
        let said = refused(&["move", "--to", &to, &place, "--expect", "9.999"]);
        assert!(said.contains("expected 9.999"), "{said}");
    }
}

/// Regression: a leader with a wrong address was cut off immediately, because replies could not reach it.
#[test]
fn a_node_with_a_wrong_address_stays_reachable() {
    let cluster = grown_cluster();
    let_lead(&cluster, 0, 2);
    let to = cluster.nodes[2].to();
    done(&["move", "--to", &to, &unused_address(&cluster, 2), "--force"]);
    for node in 0..3 {
        set(&cluster, node, "meanwhile");
        check(&cluster, node, "meanwhile");
    }
    let leader = cluster.wait_for_leader();
    assert_eq!(leader, 2, "its messages and their replies arrive");
    done(&["move", "--to", &to, &unused_address(&cluster, 2), "--force"]);
    done(&[
        "move",
        "--to",
        &cluster.nodes[0].to(),
        &cluster.nodes[2].place(),
    ]);
    check(&cluster, 2, "meanwhile");
}

/// Starts a cluster in which node 1 receives messages from its leader, node 3, but has a wrong address for it.
fn cluster_with_a_wrong_leader_address() -> Cluster {
    let mut cluster = grown_cluster();
    let_lead(&cluster, 0, 2);
    let to = cluster.nodes[2].to();
    done(&["move", "--to", &to, &unused_address(&cluster, 2), "--force"]);
    set(&cluster, 0, "moved");
    // After a restart, the node knows only the address in its log.
    cluster.nodes[0].stop();
    let large = "x".repeat(600 << 10);
    for key in ["a", "b", "c", "d"] {
        ask(&cluster, 1, &["SET", key, &large], |reply| {
            (reply == Value::ok()).then_some(())
        });
    }
    cluster.nodes[0].start();
    eventually("the restarted node to know its leader", || {
        (cluster.nodes[0].status("leader")? == "3").then_some(())
    });
    cluster
}

/// Regression: a follower with a wrong address for its leader could not reply. A leader sends no entries to a node that
/// does not reply, so the entry with the right address never arrived until the leader was restarted.
#[test]
fn a_follower_learns_the_corrected_address_from_its_leader() {
    let cluster = cluster_with_a_wrong_leader_address();
    let to = cluster.nodes[2].to();
    let place = cluster.nodes[2].place();
    let said = run(&["move", "--to", &cluster.nodes[0].to(), &place]);
    assert!(
        said.code == Some(1) && said.err.contains("not the leader"),
        "expected a refusal without effect: {}",
        said.err
    );
    done(&["move", "--to", &to, &place]);
    check(&cluster, 0, "moved");
    set(&cluster, 0, "after");
    assert_eq!(cluster.wait_for_leader(), 2);
}

/// Regression: a write that could not reach the leader waited for its timeout and ended with an unknown outcome.
#[test]
fn an_unreachable_leader_fails_writes_at_once_and_delays_reads() {
    let cluster = cluster_with_a_wrong_leader_address();
    let mut reader = Client::connect(cluster.nodes[0].client).unwrap();
    reader.send(&request(&["GET", "moved"])).unwrap();
    let mut writer = Client::connect(cluster.nodes[0].client).unwrap();
    let Value::Error(said) = writer.call(&["SET", "moved", "again"]).unwrap() else {
        panic!("expected an error");
    };
    assert!(said.starts_with("CLUSTERDOWN "), "{said}");
    let to = cluster.nodes[2].to();
    done(&["move", "--to", &to, &cluster.nodes[2].place()]);
    assert_eq!(reader.receive().unwrap(), Value::bulk("moved"));
}
