//! Rolling upgrades and downgrades of a cluster under load.
//!
//! `.ci/compat/upgrade` runs this test with the folder of the last release in `RAFT_RELEASED`. Without that variable,
//! all nodes run the current version, and each is restarted once. No request may fail.

mod agreement;
mod commands;
mod quota;
mod rolled_back;
mod security;
mod versions;
mod writer;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::clients::Clients;
use crate::support::{
    Cluster, Node, Promise, RAFT_KV, Value, ask, done, eventually, let_lead, reply_to, shown,
};
use versions::{released, sequence};
use writer::Writer;

/// Returns the [`sequence`] of the programs of `raft-kv`.
fn programs() -> Vec<PathBuf> {
    let today = PathBuf::from(RAFT_KV);
    let old = released().map_or_else(|| today.clone(), |folder| folder.join("raft-kv"));
    sequence(old, today)
}

/// Waits until a condition holds. Fails if a node halts.
fn wait_for(cluster: &mut Cluster, what: &str, is_so: impl Fn(&Cluster) -> bool) {
    eventually(what, || {
        for node in &mut cluster.nodes {
            assert!(!node.has_ended(), "node {} has halted", node.id);
        }
        is_so(cluster).then_some(())
    });
}

fn wait_until_whole(cluster: &mut Cluster) {
    wait_for(cluster, "every node to know its leader", |cluster| {
        let knows = |node: &Node| node.status("leader").is_some_and(|leader| leader != "null");
        cluster.nodes.iter().all(knows)
    });
}

const HOLD: &str = "--hold-versions";

/// Gives a node a program. This version gets a hold, which keeps the way back open.
fn install(node: &mut Node, program: &Path) {
    node.program = program.to_path_buf();
    node.flags.retain(|flag| flag != HOLD);
    if program == Path::new(RAFT_KV) {
        node.flags.push(HOLD.to_string());
    }
}

fn replace(cluster: &mut Cluster, place: usize, program: &Path) {
    cluster.nodes[place].stop();
    install(&mut cluster.nodes[place], program);
    cluster.nodes[place].start();
    wait_until_whole(cluster);
}

fn version(program: &Path) -> &str {
    if program == Path::new(RAFT_KV) {
        "this version"
    } else {
        "the released version"
    }
}

/// Clients that switch between nodes, and writers that each use one node.
struct Load {
    clients: Clients,
    writers: Vec<Writer>,
}

impl Load {
    fn start(cluster: &Cluster) -> Self {
        let addresses: Vec<String> = cluster.nodes.iter().map(Node::to).collect();
        let writers = cluster.nodes.iter().map(|node| Writer::start(node.client));
        Self {
            clients: Clients::start(&addresses),
            writers: writers.collect(),
        }
    }

    /// Prints an event with its time.
    fn tell(&self, what: &str) {
        println!("{:3} s: {what}", self.clients.now().as_secs());
    }

    fn wait_for_progress(&self, cluster: &mut Cluster) {
        let rounds = || self.writers.iter().map(Writer::rounds);
        let before: Vec<u64> = rounds().collect();
        wait_for(cluster, "two rounds of every writer", |_| {
            rounds().zip(&before).all(|(now, before)| now > before + 1)
        });
        self.clients.wait_for_progress();
    }

    /// Stops all clients, and checks that no acknowledged write is lost and that all replies were right.
    fn stop(self, cluster: &Cluster) {
        self.clients.stop().judge();
        let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.client).collect();
        for writer in self.writers {
            writer.stop(&ports);
        }
    }
}

/// Compacts every log, so that a node that joins needs a snapshot.
fn fill(cluster: &Cluster) {
    let value = "v".repeat(1 << 20);
    let values = std::iter::repeat_n(value.as_str(), 20).chain([""]);
    for value in values {
        write(cluster, 0, &["SET", "large", value]);
    }
    for node in &cluster.nodes {
        done(&["snapshot", "--to", &node.to()]);
        eventually("the log to begin later", || {
            (node.status("first_index")? != "1").then_some(())
        });
    }
}

fn write(cluster: &Cluster, node: usize, words: &[&str]) {
    ask(cluster, node, words, |reply| {
        (reply == Value::ok()).then_some(())
    });
}

/// A node of each version leads for a while, and attaches a node of the other version, which needs a snapshot.
fn work_together(cluster: &mut Cluster, load: &Load) {
    for leader in 0..2 {
        // Commands go to another node, which forwards them to the leader.
        let other = (leader + 1) % 3;
        let to = cluster.nodes[other].to();
        load.tell(&format!("node {} leads", leader + 1));
        if cluster.leader() != Some(leader) {
            let_lead(cluster, other, leader);
        }
        load.wait_for_progress(cluster);
        let mut joiner = Node::new(cluster.folder.path(), 4);
        joiner.flags.clone_from(&cluster.nodes[leader].flags);
        let there = |node: &&Node| node.program != cluster.nodes[leader].program;
        if let Some(there) = cluster.nodes.iter().find(there) {
            install(&mut joiner, &there.program);
        }
        let place = joiner.place();
        joiner.start();
        cluster.nodes.push(joiner);
        wait_for(cluster, "the joiner to answer", |cluster| {
            cluster.nodes[3].status("id").is_some()
        });
        done(&["attach", "--learner", "--to", &to, &place]);
        promote_joiner(cluster, &to);
        let snapshot = cluster.nodes[3].status("snapshot_id");
        assert!(
            snapshot.is_some_and(|id| id != "null"),
            "it gets a snapshot"
        );
        load.wait_for_progress(cluster);
        done(&["detach", "--to", &to, "4"]);
        cluster.nodes[3].kill();
        std::fs::remove_dir_all(&cluster.nodes[3].data).unwrap();
        cluster.nodes.pop();
    }
}

/// Makes node 4 a voter, while it may still receive a long log.
fn promote_joiner(cluster: &mut Cluster, to: &str) {
    done(&["promote", "--to", to, "4"]);
    wait_for(cluster, "the joiner to be a voter", |cluster| {
        cluster.nodes[3].status("voters").as_deref() == Some("[1,2,3,4]")
    });
}

/// Returns all keys and values of a node.
fn contents(cluster: &Cluster, node: usize) -> BTreeMap<String, String> {
    let (mut cursor, mut found) = ("0".to_string(), BTreeMap::new());
    loop {
        let page = ask(cluster, node, &["SCAN", &cursor], |reply| match reply {
            Value::Array(page) => Some(page),
            _ => None,
        });
        let [next, Value::Array(keys)] = &page[..] else {
            panic!("SCAN answers a cursor and keys");
        };
        for key in keys {
            let key = shown(key).replace('"', "");
            let value = reply_to(cluster, node, &["GET", &key]);
            found.insert(key, value);
        }
        cursor = shown(next).replace('"', "");
        if cursor == "0" {
            return found;
        }
    }
}

/// Checks that all nodes have the same contents, and returns them.
fn compare(cluster: &Cluster) -> BTreeMap<String, String> {
    let first = contents(cluster, 0);
    for node in 1..3 {
        assert_eq!(contents(cluster, node), first, "nodes 1 and {}", node + 1);
    }
    first
}

#[test]
fn a_cluster_is_upgraded_and_downgraded_node_by_node() {
    let _processor = crate::processor::share();
    let _promise = Promise(
        "nodes of the released version and of this one form one cluster, whichever of them leads, and each opens the \
         other's data. A new kind of record, message or command may be used only once every node knows it."
            .to_string(),
    );
    let programs = programs();
    // An election would interrupt the changes of membership, and could give the other version the leadership.
    let mut cluster = Cluster::new(3);
    for node in &mut cluster.nodes {
        node.program.clone_from(&programs[0]);
        node.flags.push("--lease-ms=200".to_string());
        node.start();
    }
    wait_until_whole(&mut cluster);
    fill(&cluster);
    let load = Load::start(&cluster);
    for program in &programs[1..] {
        for place in 0..3 {
            load.tell(&format!("node {} becomes {}", place + 1, version(program)));
            replace(&mut cluster, place, program);
            load.wait_for_progress(&mut cluster);
            if place == 0 {
                work_together(&mut cluster, &load);
            }
        }
    }
    load.stop(&cluster);
    assert_ne!(compare(&cluster).len(), 0);
    replace(&mut cluster, 0, Path::new(RAFT_KV));
    for node in 0..3 {
        write(&cluster, node, &["SET", "last", ""]);
        write(&cluster, node, &["FLUSHALL"]);
        assert_eq!(compare(&cluster).len(), 0);
    }
}
