//! Downgrades of a node that knows that its disk has lost entries.
//!
//! The mark of the loss is a commit index above the last entry. The other version has to read it as that.

use std::fs;
use std::path::PathBuf;

use super::{HOLD, compare, install, programs};
use crate::proxies::{Link, Links};
use crate::support::{Client, Cluster, Value, ask, check, copy, eventually, let_lead, set, shown};

/// Drops everything that node 3 sends.
fn mute(links: &Links) {
    links.set(3, 1, Link::Broken);
    links.set(3, 2, Link::Broken);
}

/// Stops node 3, and returns a copy of its data folder.
fn image(cluster: &mut Cluster) -> PathBuf {
    cluster.nodes[2].stop();
    let image = cluster.nodes[2].data.with_extension("old");
    copy(&cluster.nodes[2].data, &image);
    image
}

/// Lets node 3 acknowledge more entries, go back to the image, learn of its loss, and run the released version before it is
/// repaired.
fn downgrade(cluster: &mut Cluster, links: &Links, image: PathBuf) {
    links.heal();
    cluster.nodes[2].start();
    for key in ["one", "two", "three"] {
        set(cluster, 0, key);
    }
    check(cluster, 2, "three");
    // Its read follows its acknowledgements on one connection.
    check(cluster, 2, "three");
    cluster.nodes[2].stop();
    fs::remove_dir_all(&cluster.nodes[2].data).unwrap();
    fs::rename(image, &cluster.nodes[2].data).unwrap();
    mute(links);
    cluster.nodes[2].start();
    eventually("the node to learn of its loss", || {
        cluster.nodes[2]
            .status("recovering")
            .filter(|index| index != "null")
    });
    cluster.nodes[2].stop();
    install(&mut cluster.nodes[2], &programs()[0]);
    cluster.nodes[2].start();
    eventually("the node to apply what it takes for committed", || {
        let node = &cluster.nodes[2];
        (node.status("applied_index")? == node.status("commit_index")?).then_some(())
    });
    let found = ask(cluster, 2, &["RAFT.STALE", "GET", "never"], Some);
    assert!(
        matches!(&found, Value::Array(parts) if parts[1] == Value::Bulk(None)),
        "{}",
        shown(&found)
    );
    links.heal();
    check(cluster, 2, "three");
    assert!(!compare(cluster).contains_key("never"));
}

/// Returns three nodes. Their long election timeout keeps the leader, which alone knows what a node has acknowledged.
fn cluster(links: &Links) -> Cluster {
    let mut cluster = links.unstarted_cluster(3);
    for node in &mut cluster.nodes {
        node.flags.push("--election-timeout-ms=1000".to_string());
        node.flags.push(HOLD.to_string());
    }
    cluster.start_all();
    cluster
}

#[test]
fn a_node_whose_loss_is_marked_on_its_disk_is_downgraded() {
    let links = Links::default();
    let mut cluster = cluster(&links);
    let_lead(&cluster, 0, 0);
    set(&cluster, 0, "before");
    check(&cluster, 2, "before");
    let image = image(&mut cluster);
    downgrade(&mut cluster, &links, image);
}

#[test]
fn a_downgrade_during_a_recovery_commits_no_conflicting_tail() {
    let links = Links::default();
    let mut cluster = cluster(&links);
    eventually("an entry that only node 3 has", || {
        links.heal();
        let_lead(&cluster, 0, 2);
        set(&cluster, 2, "before");
        links.set(3, 1, Link::Silent);
        links.set(3, 2, Link::Silent);
        let node = &cluster.nodes[2];
        let mut client = Client::connect(node.client).ok()?;
        client.send(b"SET never committed\r\n").ok()?;
        eventually("node 3 to step down", || {
            node.status("role").filter(|role| role != "leader")
        });
        (node.status("durable_index")? != node.status("commit_index")?).then_some(())
    });
    mute(&links);
    let image = image(&mut cluster);
    let_lead(&cluster, 0, 0);
    downgrade(&mut cluster, &links, image);
}
