//! Servers with a list of peers: forming a cluster, lost disks, and new addresses.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_core::replica::{FormationWait, Serde};
use raft_core::{
    Bytes, ChangeRefusal, IdentityRefusal, NodeId, PeerList, PeerListError, Rejection, Span,
};
use raft_threaded::{
    ClientError, Force, HealthIssue, ImportOptions, Mailbox, Server, StartError, Transport, import,
    init_if_empty,
};
use tempfile::TempDir;

use crate::support::{Counter, add, eventually, free_port, kill, server_options, sum};

const THREE: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// A transport that passes messages to the mailbox at an address.
#[derive(Clone, Default)]
struct Switch(Arc<Mutex<BTreeMap<String, Mailbox>>>);

impl Transport for Switch {
    fn send(&mut self, address: &str, message: Bytes) {
        if let Some(mailbox) = self.0.lock().unwrap().get(address) {
            // A network may lose messages.
            let _ = mailbox.deliver(message);
        }
    }
}

/// Three nodes over TCP, or over a custom transport.
struct Nodes {
    servers: BTreeMap<NodeId, Server<Counter>>,
    addresses: Vec<String>,
    switch: Option<Switch>,
    replaces_lost: bool,
    folder: TempDir,
}

fn new_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

impl Nodes {
    fn new(switch: Option<Switch>) -> Self {
        Self {
            servers: BTreeMap::new(),
            addresses: THREE.iter().map(|_| new_address()).collect(),
            switch,
            replaces_lost: false,
            folder: tempfile::tempdir().unwrap(),
        }
    }

    fn list(&self) -> PeerList {
        let list = PeerList::new(THREE.into_iter().zip(&self.addresses)).form_cluster();
        if self.replaces_lost {
            list.replace_lost()
        } else {
            list
        }
    }

    fn address(&self, node: NodeId) -> String {
        self.list().address(node).unwrap().to_string()
    }

    fn data(&self, node: NodeId) -> PathBuf {
        self.folder.path().join(format!("node-{node}"))
    }

    fn import(&self, node: NodeId) {
        let place = (node, &*self.address(node));
        let options = ImportOptions::default();
        import(&self.data(node), place, &Counter::default(), &options).unwrap();
    }

    fn start_without_list(&mut self, node: NodeId) -> &Server<Counter> {
        let address = self.address(node);
        let mut options = server_options(&self.data(node), address.parse().unwrap());
        // Rounds of questions follow the election timeout.
        options.node.election_timeout = Span::from_millis(250);
        options.node.request_timeout = Span::from_secs(2);
        init_if_empty(node, &options.data).unwrap();
        let server = match self.switch.clone() {
            None => Server::start(options, Counter::default()),
            Some(switch) => Server::start_with_transport(options, Counter::default(), |mailbox| {
                switch.0.lock().unwrap().insert(address, mailbox);
                Ok(switch)
            }),
        };
        self.servers.entry(node).or_insert(server.unwrap())
    }

    fn start(&mut self, node: NodeId) {
        let list = self.list();
        self.start_without_list(node).set_peers(list).unwrap();
    }

    /// Starts all nodes, and adds 7 to the counter of their cluster.
    fn form(mut self) -> Self {
        for node in THREE.into_iter().rev() {
            self.start(node);
        }
        // The session waits until the node has a cluster.
        self.add_once(NodeId(1), 7);
        self.wait_until_complete(7);
        self
    }

    fn add_once(&self, node: NodeId, amount: u64) {
        let client = self.servers[&node].client();
        let patient = client.with_timeout(Duration::from_secs(60));
        patient.propose(Serde(amount)).unwrap();
    }

    fn lose_disk(&mut self, node: NodeId) {
        kill(self.servers.remove(&node).unwrap());
        fs::remove_dir_all(self.data(node)).unwrap();
        self.start(node);
    }

    fn wait_for(&self, node: NodeId, is_reason: impl Fn(&FormationWait) -> bool) {
        let server = &self.servers[&node];
        eventually("the reason", || server.waiting_for().filter(&is_reason));
    }

    /// Waits until the running stores are the only members, at their listed addresses.
    fn wait_until_complete(&self, expected_sum: u64) {
        for server in self.servers.values() {
            eventually("a complete cluster", || {
                let configuration = server.status()?.node.configuration;
                let is_in_place = |(node, peer): (&NodeId, &Server<Counter>)| {
                    let member = peer.status().unwrap().node.identity.member;
                    configuration.voters.contains(&member)
                        && configuration.addresses.get(&member) == Some(&self.address(*node))
                };
                let is_complete = configuration.members().len() == self.servers.len();
                (is_complete && self.servers.iter().all(is_in_place)).then_some(())
            });
            assert_eq!(sum(&server.client()).0, expected_sum);
            assert_eq!(server.waiting_for(), None);
        }
    }
}

fn forms_replaces_and_moves(mut nodes: Nodes) {
    nodes.replaces_lost = true;
    let mut nodes = nodes.form();
    // The node that proposed the cluster does not create another one.
    nodes.lose_disk(NodeId(1));
    nodes.wait_until_complete(7);

    nodes.servers.clear();
    nodes.addresses.rotate_left(1);
    nodes.addresses[0] = new_address();
    THREE.into_iter().for_each(|node| nodes.start(node));
    nodes.wait_until_complete(7);

    // The configuration has the new addresses.
    nodes.servers.clear();
    for node in THREE {
        nodes.start_without_list(node);
    }
    nodes.wait_until_complete(7);
}

#[test]
fn nodes_form_a_cluster_replace_a_lost_disk_and_change_all_addresses_over_tcp() {
    forms_replaces_and_moves(Nodes::new(None));
}

#[test]
fn nodes_form_a_cluster_replace_a_lost_disk_and_change_all_addresses_over_a_custom_transport() {
    forms_replaces_and_moves(Nodes::new(Some(Switch::default())));
}

#[test]
fn a_node_says_who_is_silent_and_who_has_another_list() {
    let [one, two, three] = THREE;
    let mut nodes = Nodes::new(None);
    nodes.start(one);
    nodes.start(two);
    nodes.wait_for(one, |wait| *wait == FormationWait::Answers(vec![three]));
    let without_two = [one, three].map(|node| (node, nodes.address(node)));
    let other_list = PeerList::new(without_two).form_cluster();
    let third = nodes.start_without_list(three);
    third.set_peers(other_list).unwrap();
    nodes.wait_for(one, |wait| *wait == FormationWait::Agreement(vec![three]));
    nodes.wait_for(three, |wait| *wait == FormationWait::Agreement(vec![one]));
    let refused = nodes.servers[&one].client().query(());
    assert_eq!(refused, Err(ClientError::NoCluster { node: one }));
    // `raft-kv members` prints this text, and the guide lists the action under these words.
    let told = refused.unwrap_err().to_string();
    assert!(told.contains("waits to be attached"), "{told}");
    let client = nodes.servers[&one].client();
    let timed_out = client
        .with_timeout(Duration::from_millis(50))
        .propose(Serde(1));
    assert_eq!(timed_out, Err(ClientError::NoCluster { node: one }));

    nodes.servers.remove(&three);
    nodes.start(three);
    nodes.wait_until_complete(0);
}

/// Regression: all mistakes gave the same advice, to start all listed nodes, although they ran.
#[test]
fn a_waiting_node_names_the_address_and_the_cause_of_each_silent_one() {
    let [one, two, three] = THREE;
    let mut nodes = Nodes::new(None);
    nodes.start(one);
    nodes.start_without_list(three);
    let expected = [
        "waiting for nodes 2, 3 to answer; ".to_string(),
        format!("node 2 at {}: Connection refused", nodes.address(two)),
        format!(
            "node 3 at {}: it has no list of peers",
            nodes.address(three)
        ),
    ];
    eventually("both causes", || {
        let why = nodes.servers[&one].status()?.no_leader?;
        expected.iter().all(|part| why.contains(part)).then_some(())
    });
}

/// Regression: a restarted node heard its leader, and could not answer. It claimed to be loading.
#[test]
fn a_node_whose_links_work_in_one_direction_is_not_loading() {
    let switch = Switch::default();
    let mut nodes = Nodes::new(Some(switch.clone())).form();
    let three = NodeId(3);
    kill(nodes.servers.remove(&three).unwrap());
    nodes.add_once(NodeId(1), 1);

    let address = nodes.address(three);
    let mut options = server_options(&nodes.data(three), address.parse().unwrap());
    options.node.request_timeout = options.node.election_timeout;
    let mute = Server::start_with_transport(options, Counter::default(), |mailbox| {
        switch.0.lock().unwrap().insert(address, mailbox);
        Ok(Switch::default())
    });
    let mute = mute.unwrap();
    eventually("the missing entry", || {
        let troubles = mute.status()?.troubles();
        matches!(troubles.first()?, HealthIssue::MissingEntry(_)).then_some(())
    });
}

/// Regression: the disk of node 3 failed while the cluster was being created, and the operator took
/// the node off the lists. The others then asked forever to start "all listed nodes", which ran.
#[test]
fn a_node_says_that_its_formation_includes_a_node_that_is_not_listed() {
    let [one, two, three] = THREE;
    let mut nodes = Nodes::new(None);
    nodes.start_without_list(three);
    // The node answers, but cannot store its record.
    fs::create_dir(nodes.data(three).join("formation-next")).unwrap();
    THREE[..2].iter().for_each(|node| nodes.start(*node));
    nodes.servers[&three].set_peers(nodes.list()).unwrap();
    nodes.wait_for(one, |wait| *wait == FormationWait::Creation(vec![three]));

    nodes.servers.clear();
    let shorter = PeerList::new([one, two].map(|node| (node, nodes.address(node)))).form_cluster();
    for node in [one, two] {
        let server = nodes.start_without_list(node);
        server.set_peers(shorter.clone()).unwrap();
    }
    nodes.wait_for(one, |wait| *wait == FormationWait::Unlisted(three));
    let client = nodes.servers[&one].client();
    client.init(one, nodes.address(one)).unwrap();
    nodes.wait_until_complete(0);
}

#[test]
fn empty_nodes_join_the_one_that_has_data() {
    let mut nodes = Nodes::new(None);
    let address = nodes.address(NodeId(3));
    let client = nodes.start_without_list(NodeId(3)).client();
    client.init(NodeId(3), address).unwrap();
    add(&client, 5);
    nodes.servers.clear();
    THREE.into_iter().for_each(|node| nodes.start(node));
    nodes.wait_until_complete(5);
}

/// The only node with data lost its disk while the others waited to join. All three formed an empty
/// cluster, which served beside the first one once the disk was mounted again.
#[test]
fn nodes_that_have_seen_a_cluster_create_no_other() {
    let [one, two, three] = THREE;
    let mut nodes = Nodes::new(None);
    let address = nodes.address(one);
    let first = nodes.start_without_list(one);
    first.client().init(one, address.clone()).unwrap();
    add(&first.client(), 5);
    // With another list, the leader adds nobody.
    first.set_peers(PeerList::new([(one, address)])).unwrap();
    nodes.start(two);
    nodes.wait_for(two, |wait| matches!(wait, FormationWait::Admission(_)));
    let refused = nodes.servers[&two].client().init(two, nodes.address(two));
    let found = nodes.servers[&one].status().unwrap().node.identity.cluster;
    let occupied = Rejection::Identity(IdentityRefusal::Occupied { found });
    assert_eq!(refused, Err(occupied.into()));

    nodes.servers.remove(&one).unwrap().shutdown().unwrap();
    nodes.wait_for(two, |wait| matches!(wait, FormationWait::Answers(_)));
    let volume = nodes.folder.path().join("volume");
    fs::rename(nodes.data(one), &volume).unwrap();
    nodes.servers.clear();
    THREE.into_iter().for_each(|node| nodes.start(node));
    for node in [one, two, three] {
        nodes.wait_for(node, |wait| *wait == FormationWait::MissingCluster(two));
    }

    nodes.servers.remove(&one).unwrap().shutdown().unwrap();
    fs::remove_dir_all(nodes.data(one)).unwrap();
    fs::rename(volume, nodes.data(one)).unwrap();
    nodes.start(one);
    nodes.wait_until_complete(5);
}

#[test]
fn init_ends_the_wait_after_all_nodes_were_emptied_one_after_another() {
    let [one, two, three] = THREE;
    let mut nodes = Nodes::new(None).form();
    for node in [one, two] {
        nodes.lose_disk(node);
        nodes.wait_for(node, |wait| wait.cluster().is_some());
    }
    nodes.lose_disk(three);
    for node in THREE {
        nodes.wait_for(node, |wait| {
            matches!(wait, FormationWait::MissingCluster(_))
        });
    }
    let client = nodes.servers[&two].client();
    eventually("init", || client.init(two, nodes.address(two)).ok());
    nodes.wait_until_complete(0);
}

#[test]
fn nodes_that_have_seen_a_cluster_join_its_survivor_after_solo() {
    let [one, two, three] = THREE;
    let mut nodes = Nodes::new(None).form();
    for node in [one, two] {
        nodes.lose_disk(node);
        nodes.wait_for(node, |wait| wait.cluster().is_some());
    }
    let client = nodes.servers[&three].client();
    let cluster = client.status().unwrap().node.identity.cluster;
    client.solo(cluster, Force::Yes).unwrap();
    nodes.wait_until_complete(7);
}

#[test]
fn listed_nodes_of_different_clusters_report_each_other() {
    let [one, two, _] = THREE;
    let mut nodes = Nodes::new(None);
    for node in [one, two] {
        let address = nodes.address(node);
        let list = nodes.list();
        let server = nodes.start_without_list(node);
        server.client().init(node, address).unwrap();
        server.set_peers(list).unwrap();
    }
    let reports = |nodes: &Nodes, node, other| {
        let troubles = nodes.servers[&node].status().unwrap().troubles();
        troubles.contains(&HealthIssue::OtherCluster(other))
    };
    eventually("the troubles", || {
        (reports(&nodes, one, two) && reports(&nodes, two, one)).then_some(())
    });
    let client = nodes.servers[&one].client().without_retries();
    let refused = client.propose(Serde(1));
    assert_eq!(refused, Err(Rejection::OtherCluster(two).into()));
    nodes.lose_disk(two);
    nodes.wait_until_complete(0);
    assert!(!reports(&nodes, one, two));
}

#[test]
fn after_solo_a_node_takes_writes_beside_the_old_cluster() {
    let [one, two, _] = THREE;
    let nodes = Nodes::new(None).form();
    let server = &nodes.servers[&one];
    let cluster = server.status().unwrap().node.identity.cluster;
    server.client().solo(cluster, Force::Yes).unwrap();
    eventually("the trouble", || {
        let troubles = server.status()?.troubles();
        troubles
            .contains(&HealthIssue::OtherCluster(two))
            .then_some(())
    });
    assert_eq!(server.client().propose(Serde(1)).map(|(sum, _)| sum), Ok(8));
}

/// Regression: the node acknowledged writes with one copy, and reported no trouble.
#[test]
fn an_imported_node_takes_writes_alone_only_when_an_operator_allows_it() {
    let [one, ..] = THREE;
    let mut nodes = Nodes::new(None);
    nodes.import(one);
    nodes.start(one);
    let client = nodes.servers[&one].client();
    assert_eq!(sum(&client).0, 0);
    let waits = Rejection::AwaitsVoters {
        found: 1,
        needed: 2,
    };
    let hasty = client.with_timeout(Duration::from_secs(3));
    assert_eq!(hasty.propose(Serde(1)), Err(waits.into()));
    let troubles = client.status().unwrap().troubles();
    assert_eq!(troubles, [HealthIssue::AwaitsVoters(2)]);
    client.allow_writes().unwrap();
    assert_eq!(client.propose(Serde(1)).map(|(sum, _)| sum), Ok(1));
}

#[test]
fn a_first_list_makes_writes_wait_only_if_the_import_has_taken_none() {
    let [one, ..] = THREE;
    for has_served in [false, true] {
        let mut nodes = Nodes::new(None);
        nodes.import(one);
        let client = nodes.start_without_list(one).client();
        assert_eq!(sum(&client).0, 0);
        if has_served {
            add(&client, 1);
            let record = nodes.data(one).join("formation");
            eventually("the record", || record.exists().then_some(()));
        }
        nodes.servers.clear();
        nodes.start(one);
        let troubles = nodes.servers[&one].status().unwrap().troubles();
        let waits = troubles.contains(&HealthIssue::AwaitsVoters(2));
        assert_eq!(waits, !has_served);
    }
}

/// A program gives its list only after the start, and an old start script may come first.
#[test]
fn a_bound_store_refuses_init_also_without_its_list() {
    let [one, _, three] = THREE;
    let mut nodes = Nodes::new(None);
    nodes.start_without_list(three);
    // The node answers, but cannot store its record.
    fs::create_dir(nodes.data(three).join("formation-next")).unwrap();
    THREE[..2].iter().for_each(|node| nodes.start(*node));
    nodes.servers[&three].set_peers(nodes.list()).unwrap();
    nodes.wait_for(one, |wait| *wait == FormationWait::Creation(vec![three]));
    let forming = Err(Rejection::Identity(IdentityRefusal::Forming).into());
    let address = nodes.address(one);
    assert_eq!(nodes.servers[&one].client().init(one, &address), forming);

    nodes.servers.clear();
    let client = nodes.start_without_list(one).client();
    assert_eq!(client.init(one, address), forming);
}

#[test]
fn one_call_replaces_a_lost_disk_and_can_be_repeated() {
    let [one, two, _] = THREE;
    let mut nodes = Nodes::new(None).form();
    nodes.lose_disk(two);
    nodes.wait_for(two, |wait| {
        matches!(wait, FormationWait::ManualReplacement(_))
    });
    let client = nodes.servers[&one].client();
    let replace = || {
        eventually("the change", || {
            client.replace(two, nodes.address(two)).ok()
        })
    };
    let changed = replace();
    nodes.wait_until_complete(7);
    assert_eq!(replace(), changed);
}

#[test]
fn a_detached_node_does_not_return_with_an_empty_disk() {
    let [one, _, three] = THREE;
    let mut nodes = Nodes::new(None);
    nodes.replaces_lost = true;
    let mut nodes = nodes.form();
    let client = nodes.servers[&one].client();
    eventually("the removal", || {
        let _ = client.detach(&[three]);
        let configuration = client.status()?.node.configuration;
        configuration.member_of(three).is_none().then_some(())
    });
    nodes.lose_disk(three);
    nodes.wait_for(three, |wait| matches!(wait, FormationWait::Detached(_)));
    let refused = client.replace(three, nodes.address(three));
    let no_member = Rejection::Change(ChangeRefusal::NotAMember(three));
    assert_eq!(refused, Err(no_member.into()));
}

/// Regression: a leader committed its listed address, 0.0.0.0, at which no peer could reach it.
#[test]
fn an_address_for_listening_is_refused_over_any_transport() {
    const WRONG: [&str; 3] = ["0.0.0.0:7101", "[::]:7101", "127.0.0.1:0"];
    let [one, two, _] = THREE;
    for switch in [None, Some(Switch::default())] {
        let mut nodes = Nodes::new(switch);
        let address = nodes.address(one);
        let server = nodes.start_without_list(one);
        let client = server.client();
        for wrong in WRONG {
            for [own, other] in [[wrong, "127.0.0.1:1"], ["127.0.0.1:1", wrong]] {
                let refused = server.set_peers(PeerList::new([(one, own), (two, other)]));
                assert!(matches!(refused, Err(ClientError::Address { .. })));
            }
            let refused = client.init(one, wrong);
            assert!(matches!(refused, Err(ClientError::Address { .. })));
        }

        client.init(one, address).unwrap();
        for wrong in WRONG {
            let refused = client.set_address(one, wrong, Force::Yes);
            assert!(matches!(refused, Err(ClientError::Address { .. })));
            let refused = client.replace(two, wrong);
            assert!(matches!(refused, Err(ClientError::Address { .. })));
        }
    }
}

#[test]
fn a_wrong_list_or_folder_is_refused() {
    let [one, two, _] = THREE;
    let mut nodes = Nodes::new(None);
    let list = nodes.list();
    let data = nodes.data(one);
    let server = nodes.start_without_list(one);
    let lacks_own = server.set_peers(PeerList::new([(two, "db2:7101")]));
    assert_eq!(lacks_own, Err(PeerListError::OwnNodeMissing(one).into()));
    let lacks_port = server.set_peers(PeerList::new([(one, "db1")]));
    assert!(matches!(lacks_port, Err(ClientError::Address { .. })));
    server.set_peers(list.clone()).unwrap();
    assert_eq!(server.set_peers(list), Err(ClientError::HasPeers));

    nodes.servers.clear();
    let other_node = init_if_empty(two, &data);
    assert!(matches!(other_node, Err(StartError::WrongNode { .. })));
}
