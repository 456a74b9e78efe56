//! Log lines about the state of the cluster.
//!
//! The log belongs to the whole process, so no other test of this program may fill the disk of a server in it.

use raft_core::NodeId;
use raft_core::replica::Serde;
use raft_threaded::Network;

use crate::support::{eventually, log, lose_follower, scarce_cluster};

const THREE: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Regression: a follower looked for reasons only after its timer had expired, which heartbeats prevent.
#[test]
fn a_healthy_follower_logs_the_full_disk_of_its_leader() {
    log();
    let network = Network::new().unwrap();
    let (disks, servers, leader) = scarce_cluster(&network);
    let follower = lose_follower(&network, &servers, leader);
    disks[leader].fill(&servers[leader]);
    // The leader also names the silent node, so only the follower writes this line.
    let expected = format!(
        "writes fail: the disk of the leader (node {}) is full\n",
        THREE[leader]
    );
    let follower = servers[follower].client().without_retries();
    eventually("a line of the follower", || {
        let _ = follower.propose(Serde(2));
        log().contains(&expected).then_some(())
    });
}
