//! Hosts over a transport of the program, and reports of dead peers to hosts and servers.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_core::replica::Serde;
use raft_core::{Bytes, ClusterId, GroupId, NodeId, RoleKind};
use raft_threaded::{
    Host, HostOptions, InitialMember, Mailbox, Server, Transport, init, init_host,
};
use tempfile::TempDir;

use crate::support::{
    Counter, LONG_ELECTION_TIMEOUT, elect, eventually, kill, kill_host, server_options, sum,
};

const PATIENCE: Duration = Duration::from_secs(60);
/// An election timeout that no test outlasts.
const NEVER: Duration = Duration::from_secs(3_600);

/// Passes messages to the mailboxes of this process.
#[derive(Clone, Default)]
struct Post {
    mailboxes: Arc<Mutex<BTreeMap<String, Mailbox>>>,
}

impl Post {
    fn connect(&self, node: NodeId) -> impl FnOnce(Mailbox) -> io::Result<Self> {
        move |mailbox| {
            self.mailboxes
                .lock()
                .unwrap()
                .insert(address(node), mailbox);
            Ok(self.clone())
        }
    }

    fn report_down(&self, node: NodeId) {
        for mailbox in self.mailboxes.lock().unwrap().values() {
            mailbox.peer_down(&address(node));
        }
    }
}

impl Transport for Post {
    fn send(&mut self, address: &str, message: Bytes) {
        if let Some(mailbox) = self.mailboxes.lock().unwrap().get(address) {
            let _ = mailbox.deliver(message);
        }
    }
}

/// Returns an address that TCP would refuse.
fn address(node: NodeId) -> String {
    format!("queue://rack a/{node}")
}

fn nodes(count: u64) -> Vec<NodeId> {
    (1..=count).map(NodeId).collect()
}

fn list(count: u64) -> Vec<(NodeId, String)> {
    (1..=count)
        .map(NodeId)
        .map(|node| (node, address(node)))
        .collect()
}

/// Creates the folder of a host that knows hosts 1 to 3.
fn host_options(folder: &TempDir, node: NodeId, cluster: u128) -> HostOptions {
    let data = folder.path().join(node.to_string());
    init_host(node, ClusterId(cluster), &data).unwrap();
    let mut options = HostOptions::new(data, ([127, 0, 0, 1], 0).into(), list(3));
    options.log.segment_bytes = 1 << 20;
    options.node.election_timeout = LONG_ELECTION_TIMEOUT;
    options
}

fn start(post: &Post, node: NodeId, options: HostOptions) -> Host<Counter> {
    Host::start_with_transport(options, |_| Some(Counter::default()), post.connect(node)).unwrap()
}

fn campaign(host: &Host<Counter>, group: GroupId) {
    let client = host.client(group).unwrap();
    eventually("the leadership", || client.campaign().ok());
}

#[test]
fn hosts_replicate_and_move_a_replica_by_snapshot_over_a_custom_transport() {
    let folder = tempfile::tempdir().unwrap();
    let post = Post::default();
    let start_host = |node| {
        let mut options = host_options(&folder, node, 7);
        // Only host 4 lists host 4 at first, so the others answer at the address in its letters.
        options.hosts.insert(node, address(node));
        options.node.snapshot_log_bytes = 1 << 10;
        options.node.append_bytes_max = 256;
        options.node.compact_keep_bytes = 0;
        start(&post, node, options)
    };
    let hosts: Vec<_> = nodes(4).into_iter().map(start_host).collect();
    let groups = || (1..=20).map(GroupId);
    hosts[0]
        .create_all(groups().map(|group| (group, nodes(3))))
        .unwrap();
    for group in groups() {
        campaign(&hosts[0], group);
        let client = hosts[1].client(group).unwrap().with_timeout(PATIENCE);
        assert_eq!(client.propose(Serde(group.0)), Ok((group.0, 1)));
        assert_eq!(sum(&hosts[2].client(group).unwrap()), (group.0, 1));
    }

    let group = GroupId(1);
    let client = hosts[0].client(group).unwrap();
    let patient = client.with_timeout(PATIENCE);
    let expected = eventually("a compacted log", || {
        let reply = patient.propose(Serde(1)).unwrap();
        (client.status()?.first_index > 2).then_some(reply)
    });
    for host in &hosts {
        host.set_hosts(list(4)).unwrap();
    }
    let voters = [1, 2, 4].map(NodeId);
    let admin = hosts[0].admin();
    eventually("the move", || admin.set_group_hosts(group, &voters).ok());
    assert_eq!(sum(&hosts[3].client(group).unwrap()), expected);
    assert!(hosts[2].client(group).is_err());
}

#[test]
fn a_host_of_another_cluster_is_refused_over_a_custom_transport() {
    let folder = tempfile::tempdir().unwrap();
    let post = Post::default();
    let hosts = [(1, 7), (2, 8)].map(|(node, cluster)| {
        start(
            &post,
            NodeId(node),
            host_options(&folder, NodeId(node), cluster),
        )
    });
    for host in &hosts {
        let status = eventually("a refusal", || {
            host.status().filter(|status| status.dropped_messages > 2)
        });
        assert!(status.links.iter().all(|link| !link.is_up));
    }
}

#[test]
fn invalid_addresses_and_a_failed_transport_are_errors() {
    let folder = tempfile::tempdir().unwrap();
    let options = host_options(&folder, NodeId(1), 7);
    let fail = |_| Err::<Post, _>(io::Error::other("no broker"));
    let failed = Host::<Counter>::start_with_transport(options.clone(), |_| None, fail);
    let error = failed.unwrap_err().to_string();
    assert!(error.contains("no broker"), "{error}");

    let post = Post::default();
    let host =
        Host::<Counter>::start_with_transport(options, |_| None, post.connect(NodeId(1))).unwrap();
    for (second, expected) in [
        (String::new(), "expected 1 to 1024 bytes, found 0"),
        ("x".repeat(1_025), "expected 1 to 1024 bytes, found 1025"),
        (address(NodeId(1)), "queue://rack a/1"),
    ] {
        let hosts = [(NodeId(1), address(NodeId(1))), (NodeId(2), second)];
        let error = host.set_hosts(hosts).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

/// After a report, each follower campaigns at a random time within the election timeout, so the
/// first of many does so soon. Without one, none does before the test has given up.
#[test]
fn groups_of_a_host_that_is_reported_dead_elect_leaders_before_the_timeout() {
    let folder = tempfile::tempdir().unwrap();
    let post = Post::default();
    let start_host = |node| {
        let mut options = host_options(&folder, node, 7);
        options.set_election_timeout(2 * PATIENCE);
        start(&post, node, options)
    };
    let mut hosts: Vec<_> = nodes(3).into_iter().map(start_host).collect();
    // A creation that begins earlier is repeated only after the link timeout, which is long here.
    for host in &hosts {
        eventually("both links", || {
            let links = host.status()?.links;
            (links.iter().filter(|link| link.is_up).count() == 2).then_some(())
        });
    }
    let groups = || (1..=100).map(GroupId);
    hosts[0]
        .create_all(groups().map(|group| (group, nodes(3))))
        .unwrap();
    groups().for_each(|group| campaign(&hosts[0], group));
    for host in &hosts {
        let all_follow = || host.groups().all(|group| group.leader == Some(NodeId(1)));
        eventually("one leader of all groups", || all_follow().then_some(()));
    }

    kill_host(hosts.remove(0));
    post.report_down(NodeId(1));
    let group = eventually("an early election", || {
        let mut replicas = hosts.iter().flat_map(Host::groups);
        Some(
            replicas
                .find(|replica| replica.role == RoleKind::Leader)?
                .group,
        )
    });
    let client = hosts[0].client(group).unwrap().with_timeout(PATIENCE);
    assert_eq!(client.propose(Serde(5)), Ok((5, 1)));
}

#[test]
fn followers_give_up_a_server_that_is_reported_dead_before_the_timeout() {
    let folder = tempfile::tempdir().unwrap();
    let post = Post::default();
    let member = |(node, address): (NodeId, String)| InitialMember {
        node,
        data: folder.path().join(node.to_string()),
        address,
    };
    let members: Vec<_> = list(3).into_iter().map(member).collect();
    init(&members).unwrap();
    let start_server = |member: &InitialMember| {
        let mut options = server_options(&member.data, ([127, 0, 0, 1], 0).into());
        options.node.set_election_timeout(NEVER);
        let connect = post.connect(member.node);
        Server::start_with_transport(options, Counter::default(), connect).unwrap()
    };
    let mut servers: Vec<_> = members.iter().map(start_server).collect();
    elect(&servers[0]);
    for server in &servers {
        assert_eq!(sum(&server.client()), (0, 0));
    }

    kill(servers.remove(0));
    post.report_down(NodeId(1));
    for server in &servers {
        eventually("no leader", || {
            server.status().filter(|status| status.leader != Some(1))
        });
    }
    elect(&servers[0]);
    assert_eq!(sum(&servers[1].client()), (0, 0));
}
