//! Changes of membership that are refused, or replace all members.

use crate::support::{Cluster, check, done, free_port, refused, run, set};

/// Regression: one of three nodes had lost its disk, and another one was removed by mistake. No leader was elected again.
#[test]
fn voters_are_not_removed_if_the_rest_would_have_no_majority() {
    let mut cluster = Cluster::new(3).with_short_timeout().start();
    set(&cluster, 0, "before");
    cluster.nodes[2].kill();
    for has_new_disk in [false, true] {
        if has_new_disk {
            std::fs::remove_dir_all(&cluster.nodes[2].data).unwrap();
            let flags = ["--join", "--id=3"].map(String::from);
            cluster.nodes[2].flags.extend(flags);
            cluster.nodes[2].start();
            cluster.nodes[2].wait_until_it_answers();
        }
        // One of them leads, and the other one follows.
        for (node, verb) in [(0, "detach"), (0, "demote"), (1, "detach"), (1, "demote")] {
            set(&cluster, node, verb);
            let said = refused(&[verb, "--to", &cluster.nodes[node].to(), "2"]);
            assert!(said.contains("no contact with node 3;"), "{said}");
        }
    }
    done(&["detach", "--to", &cluster.nodes[0].to(), "3"]);
    set(&cluster, 0, "after");
    assert_eq!(cluster.nodes[0].status("voters").unwrap(), "[1,2]");
}

#[test]
fn refused_attachments_name_the_cause_and_a_remedy() {
    let mut cluster = Cluster::started(1);
    let other = Cluster::started(1);
    let to = cluster.nodes[0].to();
    let attach = |place: &str| refused(&["attach", "--to", &to, place]);
    let nobody = attach(&format!("4=127.0.0.1:{}", free_port()));
    assert!(
        nobody.contains("does not answer") && nobody.contains("raft-kv serve --join --id 4"),
        "{nobody}"
    );
    let client_port = attach(&format!("4={}", other.nodes[0].to()));
    assert!(
        client_port.contains("the address at which the node listens for peers"),
        "{client_port}"
    );
    let joiner = cluster.add_joiner();
    let peer = cluster.nodes[joiner].peer;
    let misnamed = attach(&format!("4=127.0.0.1:{peer}"));
    assert!(misnamed.contains("found node 2"), "{misnamed}");
    let occupied = attach(&other.nodes[0].place());
    assert!(
        occupied.contains("belongs to cluster") && occupied.contains("reset"),
        "{occupied}"
    );
    let place = cluster.nodes[joiner].place();
    let stale = refused(&["attach", "--to", &to, &place, "--expect", "1.7777"]);
    let found = cluster.nodes[0].status("configuration_id").unwrap();
    let expected = format!("the configuration in force is {found}, expected 1.7777:");
    assert!(stale.contains(&expected), "{stale}");
    let nonsense = run(&["attach", "--to", &to, "db4:7104"]);
    assert_eq!(nonsense.code, Some(2));
    assert!(
        nonsense.err.contains("expected ID=HOST:PORT"),
        "{}",
        nonsense.err
    );
    done(&["attach", "--to", &to, &place]);
    // The operator repeats an interrupted command.
    done(&["attach", "--to", &to, &place]);
    let again = refused(&["attach", "--to", &to, &place, "--learner"]);
    assert!(
        again.contains("node 2 is a voter, not a learner; `raft-kv demote`"),
        "{again}"
    );
}

/// A node was down while all other members were replaced. It knows neither the new leader nor its address, so it
/// replies to the address in the leader's messages.
#[test]
fn a_node_rejoins_after_all_other_members_were_replaced() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    cluster.nodes[2].kill();
    let leader = cluster.wait_for_leader();
    let (four, five) = (cluster.add_joiner(), cluster.add_joiner());
    let to = cluster.nodes[leader].to();
    done(&[
        "attach",
        "--to",
        &to,
        &cluster.nodes[four].place(),
        &cluster.nodes[five].place(),
    ]);
    done(&["detach", "--to", &to, "1", "2"]);
    set(&cluster, four, "after");
    for gone in &mut cluster.nodes[..2] {
        gone.kill();
    }
    // The log may start after the snapshot for the joiners, so the node may need a snapshot too.
    cluster.nodes[2].start();
    check(&cluster, 2, "before");
    check(&cluster, 2, "after");
    assert_eq!(cluster.nodes[2].status("voters").unwrap(), "[3,4,5]");
}
