//! The incidents that nodes save in their data folders.

use std::fs;

use raft_sim::incident::Incident;

use crate::replay::archive_of;
use crate::support::{Client, Cluster, Value, done, eventually, set};

#[test]
fn a_killed_leader_is_saved_without_secrets_and_what_it_displaces_is_named() {
    let mut cluster = Cluster::new(3).with_short_timeout().start();
    let leader = cluster.wait_for_leader();
    let other = (leader + 1) % 3;
    let folder = cluster.nodes[other].data.join("history");
    fs::create_dir_all(&folder).unwrap();
    for number in 101..=132 {
        fs::write(folder.join(format!("{number:08}-incident.rec")), "old").unwrap();
    }
    set(&cluster, other, "secret-key");
    let mut client = Client::connect(cluster.nodes[other].client).unwrap();
    let reply = client.call(&["AUTH", "secret-password"]).unwrap();
    assert!(matches!(reply, Value::Error(_)));
    client.call(&["INCR", "secret-key"]).unwrap();
    cluster.nodes[leader].kill();
    client.call(&["SET", "secret-key", "secret-value"]).unwrap();
    eventually("the name of the removed recording", || {
        let notes = fs::read_to_string(folder.join("00000001.log")).ok()?;
        notes.find("removed the recording 00000101-incident.rec")
    });

    let file = cluster.folder.path().join("night.rec");
    let from = format!("--from={}", cluster.nodes[other].to());
    let data = format!("--data={}", cluster.nodes[leader].data.display());
    done(&["record", &from, &data, file.to_str().unwrap()]);
    let bytes = fs::read(file).unwrap();
    assert!(!bytes.windows(7).any(|part| part == b"secret-"));
    let summary = Incident::of(archive_of(bytes)).to_string();
    let ended = format!("node {}: its process ended without a stop", leader + 1);
    for expected in [&ended, "00000133-incident.rec), ", "left out ("] {
        assert!(summary.contains(expected), "{expected}: {summary}");
    }
}
