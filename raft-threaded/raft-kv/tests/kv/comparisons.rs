//! Comparison of the members' data while they run.

use std::path::Path;

use crate::support::{
    Cluster, Value, ask, check, done, eventually, free_port, get, reply_to, set, times_out,
    wait_for_log,
};
use raft_core::record::Recording;
use raft_core::replica::{Image, ImageError, Sink, Source};
use raft_core::wal::SnapshotStore;
use raft_threaded::FileDisk;

/// The uninterpreted bytes of a snapshot.
struct Raw(Vec<u8>);

impl Image for Raw {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        sink.write(&self.0)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let (mut bytes, mut part) = (Vec::new(), [0; 4 << 10]);
        loop {
            match source.read(&mut part)? {
                0 => return Ok(Self(bytes)),
                read => bytes.extend_from_slice(&part[..read]),
            }
        }
    }
}

/// Flips a bit of a value in the latest snapshot of a stopped node. All checksums match the damaged data, as if the bit had
/// flipped in memory before the snapshot was taken.
fn flip(data: &Path, value: &str) {
    let mut store = SnapshotStore::open(FileDisk::open(data).unwrap()).unwrap();
    let meta = store.latest().unwrap().unwrap();
    let Raw(mut bytes) = store.image(meta.id).unwrap();
    let mut places = bytes.windows(value.len());
    // The first one is the key.
    let found = places.rposition(|part| part == value.as_bytes());
    bytes[found.unwrap()] ^= 1;
    store
        .take(&meta, &mut |sink| Raw(bytes.clone()).write(sink))
        .unwrap();
}

#[test]
fn a_flipped_bit_is_reported_until_its_node_is_replaced() {
    let mut cluster = Cluster::new(3);
    let ports = [(); 3].map(|()| free_port());
    for (node, port) in cluster.nodes.iter_mut().zip(ports) {
        let metrics = format!("--metrics-addr=127.0.0.1:{port}");
        node.flags = vec![metrics, "--compare-ms=500".to_string()];
    }
    cluster.start_all();
    set(&cluster, 0, "valuable");
    // The read shows that node 2 has applied the write.
    check(&cluster, 1, "valuable");
    done(&["snapshot", "--to", &cluster.nodes[1].to()]);
    eventually("a comparison", || {
        let compared = cluster.nodes[1].status("compared_index")?;
        (compared != "null").then_some(())
    });
    cluster.nodes[1].stop();
    flip(&cluster.nodes[1].data, "valuable");
    cluster.nodes[1].start();

    let differs = "the state of node 2 differs from that of nodes 1 and 3";
    for (node, port) in ports.into_iter().enumerate() {
        let expected = if node == 1 {
            (
                "HTTP/1.1 503 Service Unavailable",
                "the node returns wrong data: ",
            )
        } else {
            ("HTTP/1.1 200 OK", "ok, but states differ: ")
        };
        eventually("the difference", || {
            let (status, text) = get(port, "/ready")?;
            let is_expected = text.starts_with(expected.1) && text.contains(differs);
            (status == expected.0 && is_expected).then_some(())
        });
        let (_, metrics) = get(port, "/metrics").unwrap();
        assert!(metrics.contains("\nraft_states_differ 1\n"), "{metrics}");
        let to = cluster.nodes[node].to();
        assert!(done(&["status", "--to", &to]).contains(differs));
        wait_for_log(&cluster, node, differs);
        wait_for_log(&cluster, node, "recorded what led to this");
        let folder = cluster.nodes[node].data.join("recordings");
        let file = std::fs::read_dir(folder).unwrap().next().unwrap().unwrap();
        let recording = std::fs::read(file.path()).unwrap();
        let recording = Recording::read(&recording.into()).unwrap();
        let reason = &recording.occasion().reason;
        assert!(reason.contains("see node 2"), "{reason}");
    }

    // The wrong data reaches nobody, even after a restart.
    cluster.nodes[1].stop();
    cluster.nodes[1].start();
    let is_refusal = |reply| matches!(reply, Value::Error(error) if error.contains("differs from that of the majority"));
    for words in [
        &["GET", "valuable"][..],
        &["RAFT.STALE", "GET", "valuable"],
        &["SET", "a", "b"],
    ] {
        ask(&cluster, 1, words, |reply| is_refusal(reply).then_some(()));
    }
    let backup = cluster.folder.path().join("backup");
    let to = cluster.nodes[1].to();
    times_out(
        &["backup", "--to", &to, backup.to_str().unwrap()],
        "differs from that of the majority",
    );
    assert!(!backup.exists());

    let to = cluster.nodes[0].to();
    done(&["detach", "--to", &to, "2"]);
    cluster.nodes[1].stop();
    let replacement = cluster.add_replacement(1);
    done(&["attach", "--to", &to, &cluster.nodes[replacement].place()]);
    check(&cluster, replacement, "valuable");
    eventually("the end of the alert", || {
        let (_, text) = get(ports[0], "/ready")?;
        (text == "ok\n").then_some(())
    });
}

/// The node forgot its verdict in a restart, and served its wrong data while no other node could remind it.
fn has_verdict(data: &Path) -> bool {
    let mut names = std::fs::read_dir(data)
        .unwrap()
        .map(|file| file.unwrap().file_name());
    names.any(|name| name.to_string_lossy().starts_with("wrong-state-"))
}

/// Returns three nodes, of which the second knows that its state is wrong.
fn with_a_wrong_node() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.start_all();
    set(&cluster, 0, "valuable");
    check(&cluster, 1, "valuable");
    done(&["snapshot", "--to", &cluster.nodes[1].to()]);
    cluster.nodes.iter_mut().for_each(|node| node.stop());
    let data = cluster.nodes[1].data.clone();
    flip(&data, "valuable");
    // The first regular comparison is ten minutes away.
    cluster.nodes.iter_mut().for_each(|node| node.start());
    eventually("the verdict", || has_verdict(&data).then_some(()));
    cluster
}

/// The wrong node never reported its calendar, and requests waited for that without an end.
#[test]
fn a_majority_with_a_wrong_node_serves_while_keys_expire() {
    let mut cluster = with_a_wrong_node();
    assert_eq!(reply_to(&cluster, 0, &["SETEX", "long", "1000", "v"]), "OK");
    cluster.nodes[2].stop();
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    check(&cluster, 0, "valuable");
}

#[test]
fn a_wrong_node_knows_it_after_a_restart_and_can_still_go_on_alone() {
    let mut cluster = with_a_wrong_node();
    let data = cluster.nodes[1].data.clone();
    cluster.nodes.iter_mut().for_each(|node| node.stop());
    cluster.nodes[1].start();
    let reply = ask(&cluster, 1, &["RAFT.STALE", "GET", "valuable"], Some);
    let is_refusal = matches!(&reply, Value::Error(error) if error.contains("differs from that of the majority"));
    assert!(is_refusal, "{reply:?}");

    done(&["solo", "--to", &cluster.nodes[1].to(), "--force"]);
    set(&cluster, 1, "later");
    eventually("the end of the verdict", || {
        (!has_verdict(&data)).then_some(())
    });
}
