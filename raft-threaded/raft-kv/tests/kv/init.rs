//! `raft-kv init`.

use std::fs;

use crate::sizes::sized;
use crate::support::{Client, Cluster, Node, Ran, Value, done, refused, run, wait_for_log};

/// A temporary folder for the cluster.
struct Place(tempfile::TempDir);

impl Place {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn dir(&self) -> std::path::PathBuf {
        self.0.path().join("data")
    }

    fn init(&self, nodes: &[&str]) -> Ran {
        let dir = self.dir().display().to_string();
        run(&[&["init", "--dir", &dir], nodes].concat())
    }
}

#[test]
fn init_refuses_duplicate_addresses() {
    for (first, second) in [
        ("db1:7101", "db1:7101"),
        ("db1:7101", "DB1:7101"),
        ("localhost:7101", "127.0.0.1:7101"),
    ] {
        let place = Place::new();
        let nodes = [
            &format!("1={first}"),
            "2=db2:7101",
            &format!("3={second}")[..],
        ];
        let ran = place.init(&nodes);
        let expected = format!("node 3 at {second} has the same address as node 1");
        assert_eq!(ran.code, Some(2), "{}", ran.err);
        assert!(ran.err.contains(&expected), "{}", ran.err);
        assert!(!place.dir().exists(), "nothing was made");
    }
}

#[test]
fn init_does_not_overwrite_a_cluster() {
    let place = Place::new();
    let nodes = ["1=127.0.0.1:7101", "2=127.0.0.1:7102"];
    let first = place.init(&nodes);
    assert!(
        first.success && first.out.contains("raft-kv serve --id 2"),
        "{}",
        first.err
    );
    let second = place.init(&nodes);
    assert_eq!(second.code, Some(1), "{}", second.err);
    assert!(second.err.contains("already"), "{}", second.err);
}

/// Regression: `init` replaced existing files that had a name used by the log.
#[test]
fn init_refuses_a_folder_with_other_files() {
    let place = Place::new();
    let foreign = place.dir().join("node-2");
    fs::create_dir_all(&foreign).unwrap();
    fs::write(foreign.join("spare"), "keys").unwrap();
    let ran = place.init(&["1=db1:7101", "2=db2:7101"]);
    assert_eq!(ran.code, Some(1), "{}", ran.err);
    assert!(
        ran.err.contains("node-2 contains spare") && ran.err.contains("use another folder"),
        "{}",
        ran.err
    );
    assert_eq!(fs::read(foreign.join("spare")).unwrap(), b"keys");
    assert!(!foreign.join("lock").exists(), "it is left as it is");
    assert!(!place.dir().join("node-1").exists(), "nothing was made");
    // `lost+found` and the leftovers of an interrupted `init` are accepted.
    fs::rename(foreign.join("spare"), foreign.join("lost+found")).unwrap();
    fs::write(foreign.join("fresh"), "").unwrap();
    let ran = place.init(&["1=db1:7101", "2=db2:7101"]);
    assert!(ran.success, "{}", ran.err);
}

/// Regression: a list with commas, as etcd takes it, became a cluster of one voter with a strange address.
#[test]
fn init_accepts_common_spellings_of_a_list_of_nodes() {
    let meant = [
        "node 1  db1:7101  ",
        "node 2  db2:7102  ",
        "node 3  db3:7103  ",
    ];
    for typed in [
        &["1=db1:7101,2=db2:7102,3=db3:7103"][..],
        &["1=db1:7101,", "2=db2:7102,", "3=db3:7103"],
        &["1=db1:7101 2=db2:7102", "3=db3:7103"],
        &["1=tcp://db1:7101", "node-2=db2:7102/", "3 = db3:7103"],
    ] {
        let ran = Place::new().init(typed);
        assert!(
            ran.success && ran.out.contains("with 3 voters:"),
            "{typed:?}: {}",
            ran.err
        );
        assert!(
            meant.iter().all(|node| ran.out.contains(node)),
            "{typed:?}: {}",
            ran.out
        );
    }
}

#[test]
fn init_refuses_invalid_nodes_with_the_expected_form() {
    for (node, expected) in [
        ("1:7101", "expected ID=HOST:PORT"),
        ("x=db1:7101", "'x' names no node: expected the id of a node"),
        ("1=db1:0", "'db1:0' is no address: expected HOST:PORT"),
        ("1=db1", "'db1' is no address: expected HOST:PORT"),
    ] {
        let ran = Place::new().init(&[node]);
        assert_eq!(ran.code, Some(2), "{node}: {}", ran.err);
        assert!(ran.err.contains(expected), "{node}: {}", ran.err);
    }
    let twice = Place::new().init(&["1=db1:7101", "1=db2:7101"]);
    assert_eq!(twice.code, Some(2), "{}", twice.err);
    assert!(
        twice
            .err
            .contains("node 1 is named twice; name each node once"),
        "{}",
        twice.err
    );
}

#[test]
fn init_prints_a_single_voter_in_the_singular() {
    let ran = Place::new().init(&["1=db1:7101"]);
    assert!(ran.out.contains("with 1 voter:"), "{}", ran.out);
}

/// Starts a node that belongs to no cluster.
fn waiting(folder: &std::path::Path, id: u64) -> Node {
    let mut node = Node::new(folder, id);
    node.start();
    node.wait_until_it_answers();
    node
}

/// An operator repeats the command after a lost connection, and a script runs it again.
#[test]
fn repeated_init_requests_create_one_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let (mut node, other) = (waiting(folder.path(), 1), waiting(folder.path(), 2));
    let said = done(&["init", "--to", &node.to(), &node.place()]);
    assert!(said.contains("created a cluster"), "{said}");
    let cluster = node.status("cluster_id").unwrap();
    for _ in 0..2 {
        let said = done(&["init", "--to", &node.to(), &node.place()]);
        assert!(said.contains("the cluster exists"), "{said}");
        assert_eq!(node.status("cluster_id").unwrap(), cluster);
        node.kill();
        node.start();
        node.wait_until_it_answers();
    }
    done(&["attach", "--to", &node.to(), &other.place()]);
    assert_eq!(other.status("cluster_id").unwrap(), cluster);
    let said = done(&["init", "--to", &other.to(), &other.place()]);
    assert!(said.contains("the cluster exists"), "{said}");
}

/// The process is killed at any moment of the request. Afterwards, the same command finishes the cluster or finds it.
#[test]
fn an_interrupted_init_is_finished_by_the_same_command() {
    let folder = tempfile::tempdir().unwrap();
    for id in 1..=sized(2, 8) {
        let mut node = waiting(folder.path(), id);
        let mut client = Client::connect(node.client).unwrap();
        let (id, address) = (id.to_string(), format!("127.0.0.1:{}", node.peer));
        let words = ["RAFT.INIT", &id, &address];
        client.send(&crate::support::request(&words)).unwrap();
        node.kill();
        node.start();
        node.wait_until_it_answers();
        done(&["init", "--to", &node.to(), &node.place()]);
        assert_eq!(node.status("voters").unwrap(), format!("[{id}]"));
        let repeated = Client::connect(node.client).unwrap().call(&words).unwrap();
        assert_eq!(repeated, Value::Integer(0));
    }
}

#[test]
fn init_refuses_an_id_or_address_that_does_not_match() {
    let folder = tempfile::tempdir().unwrap();
    let node = waiting(folder.path(), 1);
    let to = node.to();
    let said = refused(&["init", "--to", &to, "2=db2:7101"]);
    assert!(
        said.contains("this is node 1, but node 2 was requested"),
        "{said}"
    );
    assert_eq!(node.status("standing").unwrap(), "waiting");
    done(&["init", "--to", &to, &node.place()]);
    let said = refused(&["init", "--to", &to, "1=db1:7101"]);
    assert!(
        said.contains("already belongs to cluster") && said.contains("raft-kv move"),
        "{said}"
    );
    for wrong in [
        &["init", "--to", &to, "1=db1:7101", "2=db2:7101"][..],
        &["init", "--to", &to, "--dir", "data", "1=db1:7101"],
        &["init", "--timeout", "3", "1=db1:7101"],
    ] {
        let ran = run(wrong);
        assert_eq!(ran.code, Some(2), "{wrong:?}: {}", ran.err);
        assert!(ran.err.contains("--to"), "{}", ran.err);
    }
}

/// Regression: a member had lost its disk, and `init` made it a second cluster. It was ready, clients found nothing there, and
/// their writes were lost.
#[test]
fn a_member_without_its_data_cannot_create_a_second_cluster() {
    let mut cluster = Cluster::started(3);
    cluster.nodes[2].stop();
    fs::remove_dir_all(&cluster.nodes[2].data).unwrap();
    cluster.nodes[2].start();
    wait_for_log(&cluster, 2, "rejected a connection");
    let node = &cluster.nodes[2];
    let said = refused(&["init", "--to", &node.to(), &node.place()]);
    assert!(
        said.contains("the members of a cluster connect to node 3")
            && said.contains("raft-kv detach"),
        "{said}"
    );
    assert_eq!(node.status("standing").unwrap(), "waiting");
}
