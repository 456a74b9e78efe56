//! Snapshots of real processes.

use crate::support::{Cluster, check, done, eventually, refused, run, set, wait_for_log};

#[test]
fn a_node_restarts_from_a_snapshot_taken_on_request() {
    let mut cluster = Cluster::started(1);
    let to = cluster.nodes[0].to();
    set(&cluster, 0, "before");
    let said = done(&["snapshot", "--to", &to]);
    let id = said.trim().rsplit(' ').next().unwrap().to_string();
    assert_eq!(
        cluster.nodes[0].status("snapshot_id").unwrap(),
        id,
        "{said}"
    );
    set(&cluster, 0, "after");
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    check(&cluster, 0, "before");
    check(&cluster, 0, "after");
    wait_for_log(&cluster, 0, "read a snapshot");
}

/// The disk refuses the snapshot, and the node retries after increasing delays.
#[test]
fn a_node_retries_after_failing_to_receive_a_snapshot() {
    let mut cluster = Cluster::started(1);
    set(&cluster, 0, "before");
    let to = cluster.nodes[0].to();
    let said = done(&["snapshot", "--to", &to]);
    let joiner = cluster.add_joiner();
    let (term, index) = said
        .trim()
        .rsplit_once(' ')
        .unwrap()
        .1
        .split_once('.')
        .unwrap();
    let name = format!("snapshot-{index:0>20}-{term:0>20}.part");
    let obstacle = cluster.nodes[joiner].data.join(name);
    std::fs::create_dir(&obstacle).unwrap();
    // Later attempts are not in the usual log.
    cluster.nodes[joiner].stop();
    cluster.nodes[joiner].flags.push("--log=debug".to_string());
    cluster.nodes[joiner].start();
    cluster.nodes[joiner].wait_until_it_answers();
    let place = cluster.nodes[joiner].place();
    done(&["attach", "--to", &to, &place, "--learner"]);
    eventually("the third failure", || {
        let log = cluster.nodes[joiner].log();
        (log.matches("cannot receive a snapshot").count() >= 3).then_some(())
    });
    std::fs::remove_dir(&obstacle).unwrap();
    check(&cluster, joiner, "before");
}

/// Regression: a node that could not take snapshots said so in one line of its log, and halted much later.
#[test]
fn a_node_that_cannot_take_snapshots_reports_that() {
    let cluster = Cluster::started(1);
    let node = &cluster.nodes[0];
    set(&cluster, 0, "before");
    let (term, index) = (node.status("term"), node.status("applied_index"));
    let (term, index) = (term.unwrap(), index.unwrap());
    let obstacle = node
        .data
        .join(format!("snapshot-{index:0>20}-{term:0>20}.taking"));
    std::fs::create_dir(&obstacle).unwrap();
    let to = node.to();
    refused(&["snapshot", "--to", &to]);
    let status = done(&["status", "--to", &to]);
    assert!(
        status.contains("\nsnapshots      fail, so that the log grows: "),
        "{status}"
    );
    std::fs::remove_dir(&obstacle).unwrap();
    done(&["snapshot", "--to", &to]);
    assert_eq!(node.status("snapshot_failure").unwrap(), "null");
}

/// Regression: seven bytes of the leader's snapshot were overwritten. New nodes never got the data, backups failed, and
/// the log of the leader said nothing.
#[test]
fn a_damaged_snapshot_is_replaced_and_reaches_new_nodes() {
    let mut cluster = Cluster::started(1);
    let to = cluster.nodes[0].to();
    for copies in ["backup", "attach"] {
        set(&cluster, 0, copies);
        done(&["snapshot", "--to", &to]);
        let files = std::fs::read_dir(&cluster.nodes[0].data).unwrap();
        let files = files.map(|file| file.unwrap().path());
        let files = files.filter(|path| path.extension().is_some_and(|kind| kind == "snap"));
        let file = files.max().unwrap();
        let mut bytes = std::fs::read(&file).unwrap();
        let end = bytes.len() - 40;
        bytes[end..end + 7].fill(0xee);
        std::fs::write(&file, bytes).unwrap();
        if copies == "backup" {
            let copy = cluster.folder.path().join("copy");
            let copy = copy.to_str().unwrap();
            eventually("a backup", || {
                run(&["backup", "--to", &to, copy]).success.then_some(())
            });
        } else {
            let joiner = cluster.add_joiner();
            done(&["attach", "--to", &to, &cluster.nodes[joiner].place()]);
            check(&cluster, joiner, "attach");
        }
    }
    wait_for_log(&cluster, 0, "taking another one");
}

/// Regression: the snapshot file of a running node was deleted. `check` passed, and the node did not start again.
#[test]
fn a_deleted_snapshot_fails_the_check_until_it_is_replaced() {
    let mut cluster = Cluster::started(1);
    let node = &cluster.nodes[0];
    let to = node.to();
    set(&cluster, 0, "before");
    done(&["snapshot", "--to", &to]);
    let id = node.status("snapshot_id").unwrap();
    let (term, index) = id.split_once('.').unwrap();
    let index: u64 = index.parse().unwrap();
    let file = |index: u64, kind: &str| {
        node.data
            .join(format!("snapshot-{index:020}-{term:0>20}.{kind}"))
    };
    // They delay the replacement.
    let obstacles = Vec::from_iter((1..=9).map(|later| file(index + later, "taking")));
    for obstacle in &obstacles {
        std::fs::create_dir(obstacle).unwrap();
    }
    std::fs::remove_file(file(index, "snap")).unwrap();
    eventually("the check to fail", || {
        let problem = "would not serve after a restart: there is no snapshot";
        run(&["check", &to]).err.contains(problem).then_some(())
    });

    for obstacle in &obstacles {
        std::fs::remove_dir(obstacle).unwrap();
    }
    // It fails until the node has applied an entry for the replacement.
    eventually("the replacement", || {
        run(&["snapshot", "--to", &to]).success.then_some(())
    });
    done(&["check", &to]);
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    check(&cluster, 0, "before");
}
