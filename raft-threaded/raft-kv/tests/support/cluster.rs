//! Clusters of `raft-kv` processes.

use std::thread;

use raft_core::NodeId;
use raft_threaded::InitialMember;
use tempfile::TempDir;

use super::eventually;
use super::node::Node;

/// A cluster of real processes with its own data folders.
///
/// Its election timeout is long, so that a busy machine causes no elections.
#[derive(Debug)]
pub struct Cluster {
    pub folder: TempDir,
    pub nodes: Vec<Node>,
}

impl Cluster {
    pub fn new(nodes: u64) -> Self {
        Self::within(&std::env::temp_dir(), nodes)
    }

    /// Creates a cluster whose folders are somewhere below `parent`.
    pub fn within(parent: &std::path::Path, nodes: u64) -> Self {
        let folder = tempfile::tempdir_in(parent).unwrap();
        let nodes: Vec<Node> = (1..=nodes).map(|id| Node::new(folder.path(), id)).collect();
        let seats: Vec<InitialMember> = nodes.iter().map(seat).collect();
        raft_threaded::init(&seats).unwrap();
        Self { folder, nodes }
    }

    /// Gives all nodes the default election timeout of `raft-kv`, for tests that wait for it to pass.
    /// The leader may then change at any time.
    pub fn with_short_timeout(mut self) -> Self {
        for node in &mut self.nodes {
            node.election_timeout = None;
        }
        self
    }

    /// Creates a cluster, and [starts](Self::start) it.
    pub fn started(nodes: u64) -> Self {
        Self::new(nodes).start()
    }

    /// Starts the nodes of a new cluster, and waits until each has applied an entry of a leader.
    pub fn start(mut self) -> Self {
        self.start_all();
        for node in &self.nodes {
            eventually("the first entry", || {
                node.status("applied_index").filter(|index| index != "0")
            });
        }
        self
    }

    pub fn start_all(&mut self) {
        for node in &mut self.nodes {
            node.start();
        }
        // A majority may elect a leader before the last node listens.
        for node in &self.nodes {
            node.wait_until_it_answers();
        }
        if let [first, _, ..] = &self.nodes[..]
            && first.election_timeout.is_some()
            && self.leader().is_none()
        {
            first.campaign();
        }
        self.wait_for_leader();
    }

    /// Starts a new node, which waits to be attached.
    pub fn add_joiner(&mut self) -> usize {
        let id = self.nodes.iter().map(|node| node.id).max().unwrap_or(0) + 1;
        self.join(Node::new(self.folder.path(), id))
    }

    /// Starts a new node with the id of another one, which waits to be attached in its place.
    pub fn add_replacement(&mut self, of: usize) -> usize {
        let folder = self.folder.path().join("replacements");
        std::fs::create_dir_all(&folder).unwrap();
        self.join(Node::new(&folder, self.nodes[of].id))
    }

    fn join(&mut self, mut node: Node) -> usize {
        // All nodes of a cluster need the same election timeout.
        if let Some(member) = self.nodes.first() {
            node.election_timeout = member.election_timeout;
        }
        node.start();
        node.wait_until_it_answers();
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    pub fn leader(&self) -> Option<usize> {
        let running = self
            .nodes
            .iter()
            .enumerate()
            .filter(|(_, n)| n.is_started());
        let mut leading = running.filter_map(|(place, node)| {
            let leads = node.status("role")? == "leader";
            let term: u64 = node.status("term")?.parse().ok()?;
            leads.then_some((term, place))
        });
        let first = leading.next()?;
        Some(leading.fold(first, std::cmp::max).1)
    }

    pub fn wait_for_leader(&self) -> usize {
        eventually("a leader", || self.leader())
    }
}

impl Drop for Cluster {
    /// Prints the logs of the nodes if the test failed, because they are deleted with the folder.
    fn drop(&mut self) {
        if thread::panicking() {
            for node in &self.nodes {
                eprintln!("node {}:\n{}", node.id, node.log());
            }
        }
        // The processes take a moment to end, so let them do it together.
        for node in &mut self.nodes {
            node.begin_to_kill();
        }
    }
}

fn seat(node: &Node) -> InitialMember {
    InitialMember {
        node: NodeId(node.id),
        data: node.data.clone(),
        address: format!("127.0.0.1:{}", node.peer),
    }
}
