//! Clusters of `raft-kv` whose nodes are connected through proxies.

use raft_core::NodeId;
use raft_threaded::InitialMember;

use crate::proxies::Links;
use crate::support::{Cluster, Node};

impl Links {
    /// Starts a cluster whose nodes are connected through these links.
    pub(crate) fn cluster(&self, count: u64) -> Cluster {
        let mut cluster = self.unstarted_cluster(count);
        cluster.start_all();
        cluster
    }

    /// Creates such a cluster without starting it.
    pub(crate) fn unstarted_cluster(&self, count: u64) -> Cluster {
        let folder = tempfile::tempdir().unwrap();
        let nodes: Vec<Node> = (1..=count).map(|id| Node::new(folder.path(), id)).collect();
        let seats = nodes.iter().map(|node| InitialMember {
            node: NodeId(node.id),
            data: node.data.clone(),
            address: format!("127.0.0.1:{}", self.door(node.id, node.peer)),
        });
        raft_threaded::init(&seats.collect::<Vec<_>>()).unwrap();
        Cluster { folder, nodes }.with_short_timeout()
    }
}
