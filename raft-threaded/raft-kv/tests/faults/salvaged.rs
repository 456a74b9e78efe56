//! Repair of damaged logs with `raft-kv wal salvage`.

use crate::support::{
    Cluster, Node, check, copy, done, eventually, has_only_mark, let_lead, refused, set,
    wait_for_log,
};
use raft_core::wal::InspectedFile;
use raft_core::{Entry, Payload};
use raft_threaded::inspect;

const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// Flips a bit in one of the records with the keys.
fn harm(cluster: &Cluster, node: usize, record: usize) {
    let data = &cluster.nodes[node].data;
    let mut places = Vec::new();
    let found = inspect(data, |file| {
        let InspectedFile::Segment(segment) = file else {
            return;
        };
        let is_key = |entry: &Entry| matches!(entry.payload, Payload::Command(_));
        let records = segment.records.iter();
        let with_key = records.filter(|record| record.entries.iter().any(is_key));
        places.extend(with_key.map(|record| (segment.file.clone(), record.offset)));
    });
    found.unwrap();
    let (file, offset) = &places[record];
    let path = data.join(file);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[usize::try_from(*offset).unwrap() + 40] ^= 1;
    std::fs::write(&path, bytes).unwrap();
}

/// Creates a new data folder for a node from the logs of the nodes `from`, and returns the command's output.
fn salvage(cluster: &mut Cluster, node: usize, from: &[usize]) -> String {
    let new = cluster.folder.path().join("salvaged");
    let to = format!("--to={}", new.display());
    let id = format!("--id={}", cluster.nodes[node].id);
    let folders = from
        .iter()
        .map(|from| cluster.nodes[*from].data.display().to_string());
    let folders: Vec<String> = folders.collect();
    let mut arguments = vec!["wal", "salvage", &id, &to];
    arguments.extend(folders.iter().map(String::as_str));
    let said = done(&arguments);
    cluster.nodes[node].data = new;
    said
}

#[test]
fn a_salvaged_node_gets_lost_entries_from_its_peers() {
    let mut cluster = Cluster::started(3);
    KEYS.iter().for_each(|key| set(&cluster, 0, key));
    cluster.nodes[2].stop();
    harm(&cluster, 2, 4);
    let data = cluster.nodes[2].data.display().to_string();
    let said = refused(&["wal", "verify", &data]);
    assert!(said.contains("raft-kv wal salvage"), "{said}");
    let said = salvage(&mut cluster, 2, &[2]);
    assert!(
        said.contains("are left out") && said.contains("their ends: 1, 2"),
        "{said}"
    );
    cluster.nodes[2].start();
    cluster.nodes[2].wait_until_it_answers();
    let (to, place) = (cluster.nodes[0].to(), cluster.nodes[2].place());
    done(&["detach", "--to", &to, "3"]);
    done(&["attach", "--to", &to, &place]);
    // From here on, a majority needs the repaired node.
    cluster.nodes[1].kill();
    set(&cluster, 2, "later");
    KEYS.iter().for_each(|key| check(&cluster, 2, key));
}

/// Each log has lost a different acknowledged write.
#[test]
fn logs_damaged_in_different_places_are_merged_without_loss() {
    let mut cluster = Cluster::started(3);
    KEYS.iter().for_each(|key| set(&cluster, 0, key));
    for node in 0..3 {
        cluster.nodes[node].stop();
        harm(&cluster, node, 2 * node);
    }
    let said = salvage(&mut cluster, 0, &[0, 1, 2]);
    assert!(
        said.contains("nothing that was acknowledged is missing"),
        "{said}"
    );
    let data = cluster.nodes[0].data.display().to_string();
    done(&["solo", "--data", &data, "--force"]);
    cluster.nodes[0].start();
    KEYS.iter().for_each(|key| check(&cluster, 0, key));
}

/// Regression: a backup was restored as described for operators, and the new cluster could not grow, because its node
/// had no address.
#[test]
fn a_salvaged_log_can_grow_into_a_cluster_again() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "a");
    let leader = cluster.wait_for_leader();
    cluster.nodes.iter_mut().for_each(Node::stop);
    salvage(&mut cluster, leader, &[leader]);
    let data = cluster.nodes[leader].data.display().to_string();
    done(&["solo", "--data", &data, "--force"]);
    cluster.nodes[leader].start();
    cluster.wait_for_leader();
    let joiner = cluster.add_joiner();
    let place = cluster.nodes[joiner].place();
    done(&["attach", "--to", &cluster.nodes[leader].to(), &place]);
    check(&cluster, joiner, "a");
}

/// The log contains no address for a new id.
#[test]
fn a_salvaged_node_explains_how_to_set_its_address() {
    let mut cluster = Cluster::started(1);
    set(&cluster, 0, "a");
    cluster.nodes[0].stop();
    cluster.nodes[0].id = 7;
    salvage(&mut cluster, 0, &[0]);
    let data = cluster.nodes[0].data.display().to_string();
    let said = done(&["solo", "--data", &data, "--force"]);
    assert!(said.contains("no nodes can be attached"), "{said}");
    cluster.nodes[0].start();
    let joiner = cluster.add_joiner();
    let (to, place) = (cluster.nodes[0].to(), cluster.nodes[joiner].place());
    cluster.wait_for_leader();
    let said = refused(&["attach", "--to", &to, &place]);
    assert!(
        said.contains("`raft-kv move 7=HOST:PEER-PORT`, then try again"),
        "{said}"
    );
    cluster.nodes[0].stop();
    let address = format!("--address=127.0.0.1:{}", cluster.nodes[0].peer);
    done(&["solo", "--data", &data, &address]);
    cluster.nodes[0].start();
    cluster.wait_for_leader();
    done(&["attach", "--to", &to, &place]);
    check(&cluster, joiner, "a");
}

/// Regression: nothing in the folder was readable, and the command reported success and left an empty store.
#[test]
fn a_salvage_without_readable_entries_fails() {
    let mut cluster = Cluster::started(1);
    set(&cluster, 0, "a");
    cluster.nodes[0].stop();
    let data = &cluster.nodes[0].data;
    for file in std::fs::read_dir(data).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|kind| kind == "wal") {
            let mut bytes = std::fs::read(&path).unwrap();
            // The header stays: it tells whose log this was.
            bytes[128..].fill(0xff);
            std::fs::write(&path, bytes).unwrap();
        }
    }
    let new = cluster.folder.path().join("salvaged");
    let to = format!("--to={}", new.display());
    let said = refused(&["wal", "salvage", "--id=1", &to, &data.display().to_string()]);
    assert!(said.contains("nothing can be salvaged"), "{said}");
    assert!(has_only_mark(&new));
}

/// Regression: the disk of node 2 went back in time, and a majority continued without an acknowledged write. The salvage of
/// all folders reported that nothing was missing, although node 1 had halted because of this write.
#[test]
fn a_salvage_names_the_only_folder_with_acknowledged_writes() {
    let mut cluster = Cluster::new(3).with_short_timeout().start();
    let_lead(&cluster, 0, 0);
    cluster.nodes[1].stop();
    let image = cluster.folder.path().join("image");
    copy(&cluster.nodes[1].data, &image);
    cluster.nodes[1].start();
    set(&cluster, 1, "before");
    cluster.nodes[2].stop();
    set(&cluster, 0, "lost");
    cluster.nodes[0].pause();
    cluster.nodes[1].kill();
    std::fs::remove_dir_all(&cluster.nodes[1].data).unwrap();
    copy(&image, &cluster.nodes[1].data);
    cluster.nodes[1].start();
    cluster.nodes[2].start();
    set(&cluster, 2, "later");
    cluster.nodes[0].resume();
    wait_for_log(&cluster, 0, "is committed with term");
    eventually("the node to end", || {
        cluster.nodes[0].has_ended().then_some(())
    });
    cluster.nodes.iter_mut().for_each(Node::kill);

    let original = cluster.nodes[0].data.clone();
    let said = salvage(&mut cluster, 2, &[0, 1, 2]);
    let named = format!("acknowledged entries are missing: {}", original.display());
    assert!(said.contains(&named), "{said}");
    assert!(!said.contains("nothing that was acknowledged"), "{said}");
    std::fs::remove_dir_all(&cluster.nodes[2].data).unwrap();
    salvage(&mut cluster, 0, &[0]);
    let data = cluster.nodes[0].data.display().to_string();
    done(&["solo", "--data", &data, "--force"]);
    cluster.nodes[0].start();
    check(&cluster, 0, "lost");
}
