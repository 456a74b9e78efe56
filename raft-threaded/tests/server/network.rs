//! Servers in one process, without sockets or files.

use std::sync::atomic::Ordering;
use std::thread;

use raft_core::replica::{RequestError, Serde};
use raft_core::{ChangeRefusal, DiskHealth, HaltReason, NodeId, Options, Rejection, Span};
use raft_threaded::{
    ClientError, Force, Joiner, MemberRole, MemoryDisk, Network, NetworkOptions, ProbeError,
    Server, StartError, StopError,
};

use crate::support::{
    Counter, LONG_ELECTION_TIMEOUT, Scarce, add, elect, eventually, kill, leader, lose_follower,
    network_options, scarce_cluster, sum,
};

const THREE: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn start(network: &Network, disk: &MemoryDisk) -> Server<Counter> {
    let started = network.start(network_options(), disk.clone(), Counter::default());
    started.unwrap()
}

fn start_all(network: &Network, disks: &[MemoryDisk]) -> Vec<Server<Counter>> {
    let servers = Vec::from_iter(disks.iter().map(|disk| start(network, disk)));
    elect(&servers[0]);
    servers
}

#[test]
fn servers_of_one_process_replicate_and_restart_from_their_disks() {
    let network = Network::new().unwrap();
    let disks = Network::init(&THREE).unwrap();
    for round in 1..=2 {
        let servers = start_all(&network, &disks);
        for (place, server) in servers.iter().enumerate() {
            let times = (round - 1) * 3 + place as u64 + 1;
            assert_eq!(add(&server.client(), 10), (times * 10, times));
        }
        for server in &servers {
            assert_eq!(sum(&server.client()), (round * 30, round * 3));
        }
        for server in servers {
            server.shutdown().unwrap();
        }
    }
}

#[test]
fn a_disconnected_leader_is_replaced_and_follows_later() {
    let network = Network::new().unwrap();
    let servers = start_all(&network, &Network::init(&THREE).unwrap());
    add(&servers[0].client(), 1);
    let old = leader(&servers);
    let next = servers[(old + 1) % 3].client();
    network.cut_off(THREE[old]);
    let unknown = servers[old].client().propose(Serde(100));
    assert!(unknown.is_err(), "no other node has the entry: {unknown:?}");
    // A command that still goes to the former leader would have an unknown outcome.
    assert_eq!(sum(&next), (1, 1));
    assert_eq!(add(&next, 2), (3, 2));
    network.reconnect(THREE[old]);
    assert_eq!(
        sum(&servers[old].client()),
        (3, 2),
        "the uncommitted command is gone"
    );
}

/// The leader had ended before the first step, and the call failed at once, although it promises to wait for the next one.
#[test]
fn an_attachment_waits_for_the_next_leader() {
    let network = Network::new().unwrap();
    let mut servers = start_all(&network, &Network::init(&THREE).unwrap());
    let fourth = start(&network, &Network::init_joiner(NodeId(4)).unwrap());
    add(&servers[0].client(), 5);
    // Without a majority, no election can end before the request arrives.
    let old = servers.remove(leader(&servers));
    let away = servers[1].identity().member.node;
    network.cut_off(away);
    drop(old);
    let client = servers[0].client();
    eventually("the loss of the leader", || {
        client.status()?.leader.is_none().then_some(())
    });
    let attaching = client.to_async().attach(vec![Joiner {
        node: NodeId(4),
        address: Network::address(NodeId(4)),
        part: MemberRole::Voter,
    }]);
    assert!(
        client
            .with_timeout(std::time::Duration::from_secs(1))
            .query(())
            .is_err()
    );
    network.reconnect(away);
    elect(&servers[0]);
    attaching.wait().unwrap();
    assert_eq!(sum(&fourth.client()), (5, 1));
}

#[test]
fn a_node_attached_by_its_address_receives_all_data() {
    let network = Network::new().unwrap();
    let servers = start_all(&network, &Network::init(&[NodeId(1), NodeId(2)]).unwrap());
    let client = servers[0].client();
    add(&client, 5);
    let joiner = Joiner {
        node: NodeId(3),
        address: Network::address(NodeId(3)),
        part: MemberRole::Voter,
    };
    let nobody = client.attach(vec![joiner.clone()]);
    let silent = matches!(
        &nobody,
        Err(ClientError::Probe(ProbeError::Silent {
            node: NodeId(3),
            ..
        }))
    );
    assert!(silent, "{nobody:?}");
    let third = start(&network, &Network::init_joiner(NodeId(3)).unwrap());
    client.attach(vec![joiner]).unwrap();
    assert_eq!(sum(&third.client()), (5, 1));
    client.detach(&[NodeId(2)]).unwrap();
    eventually("the new voters", || {
        (third.status()?.voters == [1, 3]).then_some(())
    });
}

#[test]
fn a_reset_server_stops_and_can_be_attached_again() {
    let network = Network::new().unwrap();
    let disks = Network::init(&[NodeId(1), NodeId(2)]).unwrap();
    let mut servers = start_all(&network, &disks);
    let client = servers[0].client();
    add(&client, 5);
    eventually("the change to be taken", || {
        client.detach(&[NodeId(2)]).ok()
    });
    let second = servers.remove(1);
    let before = second.identity();
    second.client().reset(Force::Yes).unwrap();
    assert_eq!(second.wait(), Err(StopError::Halted(HaltReason::Emptied)));
    let second = start(&network, &disks[1]);
    assert_ne!(second.identity().member.store, before.member.store);
    let joiner = Joiner {
        node: NodeId(2),
        address: Network::address(NodeId(2)),
        part: MemberRole::Learner,
    };
    client.attach(vec![joiner]).unwrap();
    assert_eq!(sum(&second.client()), (5, 1));
}

#[test]
fn a_node_cannot_run_twice_at_the_same_time() {
    let network = Network::new().unwrap();
    let disks = Network::init(&[NodeId(1)]).unwrap();
    let server = start(&network, &disks[0]);
    let (options, disk) = (network_options(), disks[0].clone());
    let twice = network.start(options, disk, Counter::default());
    assert!(matches!(
        twice,
        Err(StartError::Running { node: NodeId(1) })
    ));
    assert_eq!(add(&server.client(), 1), (1, 1), "the first one continues");
    server.shutdown().unwrap();
    assert_eq!(sum(&start(&network, &disks[0]).client()), (1, 1));
    let empty = network.start(options, MemoryDisk::new(), Counter::default());
    assert!(matches!(empty, Err(StartError::Disk(_))));
    let twins = Network::init(&[NodeId(1), NodeId(1)]);
    assert!(matches!(
        twins,
        Err(StartError::SameAddress {
            second: NodeId(1),
            ..
        })
    ));
}

/// A thread that waits for its reply drives the servers meanwhile.
#[test]
fn commands_of_many_threads_take_effect_once() {
    let network = Network::new().unwrap();
    let servers = start_all(&network, &Network::init(&THREE).unwrap());
    add(&servers[0].client(), 0);
    let leader = leader(&servers);
    thread::scope(|scope| {
        for place in 0..8 {
            let client = servers[(leader + place % 2) % 3].client();
            scope.spawn(move || {
                for _ in 0..200 {
                    client.propose(Serde(1)).unwrap();
                }
            });
        }
    });
    assert_eq!(sum(&servers[leader].client()), (1_600, 1_601));
}

/// The leader has compacted the entries that the follower missed.
#[test]
fn a_follower_behind_the_compacted_log_receives_a_snapshot() {
    let network = Network::new().unwrap();
    let options = NetworkOptions {
        node: Options {
            snapshot_log_bytes: 10_000,
            compact_keep_bytes: 1_000,
            compact_wait_bytes_max: 1_000,
            tail_bytes_max: 1_000,
            ..network_options().node
        },
        ..network_options()
    };
    let disks = Network::init(&THREE).unwrap();
    let servers = disks.into_iter();
    let servers = servers.map(|disk| network.start(options, disk, Counter::default()).unwrap());
    let servers: Vec<Server<Counter>> = servers.collect();
    elect(&servers[0]);
    add(&servers[0].client(), 0);
    let leader = leader(&servers);
    let away = (leader + 1) % 3;
    network.cut_off(THREE[away]);
    let mut queue = servers[leader].client().queue();
    for token in 0..2_000 {
        queue.submit(token, Serde(1)).unwrap();
    }
    while let Some((_, reply)) = queue.wait() {
        reply.unwrap();
    }
    eventually("a snapshot", || servers[leader].client().snapshot().ok());
    network.reconnect(THREE[away]);
    assert_eq!(sum(&servers[away].client()), (2_000, 2_001));
}

/// Returns options with small segments, so that few writes need another one.
fn soon_full() -> NetworkOptions {
    let mut options = network_options();
    options.log.segment_bytes = 64 << 10;
    options
}

/// Regression: after all pending writes were done, the disk was not tried again, and a cluster of one refused writes
/// forever.
#[test]
fn a_server_accepts_writes_again_when_its_disk_has_space() {
    let network = Network::new().unwrap();
    let disk = Scarce::new(Network::init(&[NodeId(1)]).unwrap().remove(0));
    let started = network.start(soon_full(), disk.clone(), Counter::default());
    let server = started.unwrap();
    let client = server.client();
    add(&client, 1);
    disk.fill(&server);
    let refused = client.propose(Serde(2));
    assert!(
        matches!(
            &refused,
            Err(ClientError::Request(RequestError::Rejected(_)))
        ),
        "{refused:?}"
    );
    let before = disk.in_vain.load(Ordering::SeqCst);
    // Regression: the thread tried without a pause while a write waited, and took a whole core.
    assert!(before < 2_000, "{before} attempts");
    let tries = || (disk.in_vain.load(Ordering::SeqCst) > before + 2).then_some(());
    eventually("a look at the disk though nothing happens", tries);
    disk.full.store(false, Ordering::SeqCst);
    let taken = eventually("a write", || client.propose(Serde(2)).ok());
    assert_eq!(taken.0, 3);
}

/// Regression: after space was freed, a snapshot that had not fitted still waited for its next attempt. Meanwhile the log filled
/// the disk again, and the node refused writes although its data was far below the limit.
#[test]
fn a_snapshot_that_did_not_fit_is_taken_as_soon_as_there_is_space() {
    for is_log_full in [false, true] {
        let network = Network::new().unwrap();
        let disk = Scarce::new(Network::init(&[NodeId(1)]).unwrap().remove(0));
        let mut options = soon_full();
        // The least delay of the next attempt.
        options.node.request_timeout = Span::from_millis(3_600_000);
        let started = network.start(options, disk.clone(), Counter::default());
        let server = started.unwrap();
        let client = server.client();
        add(&client, 1);
        disk.full.store(true, Ordering::SeqCst);
        // A write that finds no space has no reply, so nothing waits for one.
        let writer = client.to_async().without_retries();
        eventually("a failed snapshot", || {
            drop([(); 50].map(|()| writer.propose(Serde(0))));
            let status = server.status()?;
            (status.disk == DiskHealth::Full || !is_log_full).then_some(status.snapshot_failure?)
        });
        disk.full.store(false, Ordering::SeqCst);
        eventually("a snapshot", || {
            server.status()?.snapshot_failure.is_none().then_some(())
        });
    }
}

/// Regression: a follower was ready without a remark while the cluster accepted no write.
#[test]
fn a_follower_reports_the_full_disk_of_its_leader() {
    let network = Network::new().unwrap();
    let (disks, servers, leader) = scarce_cluster(&network);
    let follower = &servers[lose_follower(&network, &servers, leader)];
    disks[leader].fill(&servers[leader]);
    let why = eventually("a reason", || {
        let _ = follower.client().without_retries().propose(Serde(2));
        follower.status()?.writes_fail
    });
    let expected = format!("the disk of the leader (node {}) is full", THREE[leader]);
    assert_eq!(why, expected);
    disks[leader].full.store(false, Ordering::SeqCst);
    eventually("a write", || follower.client().propose(Serde(2)).ok());
    eventually("no reason", || {
        follower.status()?.writes_fail.is_none().then_some(())
    });
}

/// Starts three servers, and fills the disks of the followers. Returns the place of the leader, too.
fn with_full_followers(network: &Network) -> (Vec<Scarce>, Vec<Server<Counter>>, usize) {
    let (disks, servers, leader) = scarce_cluster(network);
    for follower in [1, 2].map(|after| (leader + after) % 3) {
        disks[follower].fill(&servers[follower]);
    }
    (disks, servers, leader)
}

/// Regression: when one of two nodes with full disks stopped, the other one reported that writes succeed again.
#[test]
fn writes_still_fail_when_a_node_with_a_full_disk_stops() {
    let network = Network::new().unwrap();
    let (_disks, mut servers, leader) = with_full_followers(&network);
    let [full, stopped] = [1, 2].map(|after| (leader + after) % 3);
    let mut expected = [
        (THREE[full], "has a full disk"),
        (THREE[stopped], "cannot be reached"),
    ];
    expected.sort_unstable();
    let expected = expected.map(|(node, why)| format!("node {node} {why}"));
    let expected = expected.join(", ");
    kill(servers.remove(stopped));
    let mut servers = servers.iter();
    let full = servers.find(|server| server.identity().member.node == THREE[full]);
    eventually(&expected, || {
        (full?.status()?.writes_fail.as_ref() == Some(&expected)).then_some(())
    });
}

/// Regression: the leader accepted writes that no majority could store, and they timed out. After the loss of the leader,
/// no status named the full disks.
#[test]
fn writes_are_refused_while_a_majority_has_full_disks() {
    let network = Network::new().unwrap();
    let (disks, mut servers, leader) = with_full_followers(&network);
    let [first, second] = [1, 2].map(|after| (leader + after) % 3);
    let client = servers[leader].client();
    eventually("a refused write", || {
        let full = RequestError::Rejected(Rejection::StorageFull);
        (client.propose(Serde(2)) == Err(ClientError::Request(full))).then_some(())
    });
    let mut full = [first, second];
    full.sort_unstable();
    let [one, other] = full.map(|follower| format!("node {} has a full disk", THREE[follower]));
    let expected = format!("{one}, {other}");
    for server in &servers {
        eventually(&expected, || {
            (server.status()?.writes_fail.as_ref() == Some(&expected)).then_some(())
        });
    }
    disks[first].full.store(false, Ordering::SeqCst);
    eventually("a write", || client.propose(Serde(2)).ok());
    kill(servers.remove(leader));
    let named = format!("node {} has a full disk", THREE[second]);
    eventually(&named, || {
        let mut found = servers.iter().filter_map(Server::status);
        let status = found.find(|status| status.disk == DiskHealth::Healthy)?;
        let why = status.no_leader.or(status.writes_fail)?;
        why.contains(&named).then_some(())
    });
}

/// Regression: the new node asked for the snapshot again and again, and the call that attached it never returned.
#[test]
fn a_node_without_space_for_the_snapshot_is_not_attached() {
    let network = Network::new().unwrap();
    let options = NetworkOptions {
        node: Options {
            catch_up_timeout: LONG_ELECTION_TIMEOUT,
            ..soon_full().node
        },
        ..soon_full()
    };
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let first = network.start(options, disk, Counter::default()).unwrap();
    add(&first.client(), 1);
    let node = NodeId(2);
    let disk = Scarce::new(Network::init_joiner(node).unwrap());
    let second = network.start(options, disk.clone(), Counter::default());
    let second = second.unwrap();
    disk.full.store(true, Ordering::SeqCst);
    let joiner = Joiner {
        node,
        address: Network::address(node),
        part: MemberRole::Voter,
    };
    let refusal = Rejection::Change(ChangeRefusal::NotCaughtUp(node));
    let refused = Err(ClientError::Request(RequestError::Rejected(refusal)));
    assert_eq!(first.client().attach(vec![joiner.clone()]), refused);
    assert_eq!(second.status().unwrap().disk, DiskHealth::Full);
    disk.full.store(false, Ordering::SeqCst);
    eventually("the node to be attached", || {
        first.client().attach(vec![joiner.clone()]).ok()
    });
    assert_eq!(sum(&second.client()), (1, 1));
}

#[test]
fn a_state_machine_panic_stops_only_its_own_server() {
    let network = Network::new().unwrap();
    let disks = Network::init(&THREE).unwrap().into_iter().zip(THREE);
    let servers = disks.map(|(disk, node)| {
        let mut machine = Counter::default();
        machine.is_fragile = node == NodeId(2);
        network.start(network_options(), disk, machine).unwrap()
    });
    let mut servers: Vec<Server<Counter>> = servers.collect();
    let client = servers[0].client();
    let taken = |error: &ClientError| {
        matches!(
            error,
            ClientError::Request(RequestError::Rejected(_) | RequestError::Superseded(_))
        )
    };
    for _ in 0..2 {
        eventually("a leader", || match client.propose(Serde(1)) {
            // The leader may be the node that panicked.
            Ok(_) | Err(ClientError::Request(RequestError::Unknown)) => Some(()),
            Err(error) => {
                assert!(taken(&error), "{error}");
                None
            }
        });
    }
    assert!(matches!(
        servers.remove(1).wait(),
        Err(StopError::Machine(_))
    ));
    assert!(servers.iter().all(|server| !server.is_stopped()));
}

#[test]
fn a_voter_that_is_cut_off_or_has_a_full_disk_counts_as_failed() {
    let network = Network::new().unwrap();
    let (disks, servers, leader) = scarce_cluster(&network);
    let wait_for = |expected: u64| {
        eventually("the tolerated failures", || {
            let mut known = servers
                .iter()
                .map(|server| server.status()?.failures_tolerated);
            known
                .any(|tolerated| tolerated == Some(expected))
                .then_some(())
        });
    };
    let follower = (leader + 1) % 3;
    wait_for(1);
    network.cut_off(THREE[follower]);
    wait_for(0);
    network.reconnect(THREE[follower]);
    wait_for(1);
    disks[follower].fill(&servers[follower]);
    wait_for(0);
}
