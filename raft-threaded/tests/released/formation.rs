//! Data of nodes that have formed a cluster from a list of peers, with their formation records.
//!
//! Node 3 was detached, and then lost its disk. Only the records of nodes 1 and 2 still say that it
//! was a voter, and only its own says that it has seen a cluster.

use std::fs;
use std::path::{Path, PathBuf};

use raft_core::replica::{FormationWait, Serde};
use raft_core::{NodeId, PeerList, Span};
use raft_threaded::{Server, init_if_empty};

use super::stores::Numbers;
use super::support::{PATIENCE, copy, eventually, free_port};
use super::{options, verify};

const MEMBERS: [NodeId; 2] = [NodeId(1), NodeId(2)];
const DETACHED: NodeId = NodeId(3);
const NODES: [NodeId; 3] = [MEMBERS[0], MEMBERS[1], DETACHED];
const RECORD: &str = "formation";

/// The folders and the addresses of three nodes.
struct Site {
    folder: PathBuf,
    list: PeerList,
}

impl Site {
    fn new(folder: &Path) -> Self {
        let addresses = NODES.map(|node| (node, format!("127.0.0.1:{}", free_port())));
        Self {
            folder: folder.to_path_buf(),
            list: PeerList::new(addresses).form_cluster(),
        }
    }

    fn data(&self, node: NodeId) -> PathBuf {
        self.folder.join(format!("node-{node}"))
    }

    fn start(&self, node: NodeId) -> Server<Numbers> {
        let (_, port) = self.list.address(node).unwrap().rsplit_once(':').unwrap();
        let mut options = options(&self.data(node), port.parse().unwrap());
        // Rounds of questions follow the election timeout.
        options.node.election_timeout = Span::from_millis(250);
        init_if_empty(node, &options.data).unwrap();
        let server = Server::start(options, Numbers::default()).unwrap();
        server.set_peers(self.list.clone()).unwrap();
        server
    }
}

fn add(server: &Server<Numbers>, number: u64) {
    let client = server.client();
    client
        .with_timeout(PATIENCE)
        .propose(Serde(number))
        .unwrap();
}

fn numbers(server: &Server<Numbers>) -> Vec<u64> {
    eventually("a leader", || server.client().query(()).ok())
}

fn wait_until_told_of_detachment(server: &Server<Numbers>) {
    let is_detached = |wait: &FormationWait| matches!(wait, FormationWait::Detached(_));
    eventually("the members to remember the detached node", || {
        server.waiting_for().filter(is_detached)
    });
}

pub(super) fn write(folder: &Path) {
    fs::create_dir_all(folder).unwrap();
    let site = Site::new(folder);
    let members = MEMBERS.map(|node| site.start(node));
    let detached = site.start(DETACHED);
    add(&detached, 1);
    let client = members[0].client();
    eventually("the removal", || {
        // After an unknown outcome, the repetition is refused.
        let _ = client.detach(&[DETACHED]);
        let configuration = client.status()?.node.configuration;
        configuration.member_of(DETACHED).is_none().then_some(())
    });
    add(&members[0], 2);
    // The snapshots remove the configurations with the detached node from the logs.
    for member in &members {
        numbers(member);
        eventually("a snapshot", || member.client().snapshot().ok());
    }
    add(&members[0], 3);
    drop(members);
    drop(detached);

    // The members stay down until the new disk has its first record, so that the second one shows.
    fs::remove_dir_all(site.data(DETACHED)).unwrap();
    let detached = site.start(DETACHED);
    let record = || fs::read(site.data(DETACHED).join(RECORD)).ok();
    let first = eventually("the record of a new disk", record);
    let _members = MEMBERS.map(|node| site.start(node));
    wait_until_told_of_detachment(&detached);
    eventually("the record of a node that has seen a cluster", || {
        record().filter(|record| *record != first)
    });
}

/// Checks that the node that has seen the cluster forms no second one with empty nodes.
fn check_no_second_cluster(released: &Site) {
    let folder = tempfile::tempdir().unwrap();
    let site = Site::new(folder.path());
    copy(&released.data(DETACHED), &site.data(DETACHED));
    let servers = NODES.map(|node| site.start(node));
    let expected = FormationWait::MissingCluster(DETACHED);
    eventually("the nodes to miss their cluster", || {
        servers[0].waiting_for().filter(|wait| *wait == expected)
    });
}

pub(super) fn check(folder: &Path) {
    let site = Site::new(folder);
    check_no_second_cluster(&site);
    for node in MEMBERS {
        verify(&site.data(node));
    }
    let members = MEMBERS.map(|node| site.start(node));
    for member in &members {
        assert_eq!(numbers(member), [1, 2, 3]);
    }
    wait_until_told_of_detachment(&site.start(DETACHED));
}
