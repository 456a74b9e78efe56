//! A planned stop hands leadership over, and leaves no outcome unknown.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use raft_core::{NodeId, Span};
use raft_threaded::{Client, ClientError, Network, NetworkOptions, Retry, Server, StopError};
use tokio::runtime::Builder;

use crate::support::{Counter, elect, eventually, network_options};

/// Returns three servers, of which the first leads. They hold no election by themselves.
fn cluster(network: &Network) -> Vec<Server<Counter>> {
    let mut options = network_options();
    options.node.set_election_timeout(Span::from_secs(600));
    cluster_with(network, options)
}

fn cluster_with(network: &Network, options: NetworkOptions) -> Vec<Server<Counter>> {
    let disks = Network::init(&[1, 2, 3].map(NodeId)).unwrap();
    let start = |disk| network.start(options, disk, Counter::default()).unwrap();
    let servers = Vec::from_iter(disks.into_iter().map(start));
    elect(&servers[0]);
    servers
}

/// Proposes commands from several threads while `stop` runs. Returns how many have succeeded.
fn acknowledged_during(client: &Client<Counter>, stop: impl FnOnce()) -> u64 {
    let acknowledged = AtomicU64::new(0);
    thread::scope(|scope| {
        for client in [client.clone(), client.clone(), client.without_retries()] {
            let acknowledged = &acknowledged;
            scope.spawn(move || {
                loop {
                    match client.propose(1) {
                        Ok(_) => drop(acknowledged.fetch_add(1, Ordering::SeqCst)),
                        Err(ClientError::Closed) => return,
                        Err(error) => assert_eq!(error.retry(), Retry::Safe, "{error}"),
                    }
                }
            });
        }
        eventually("the load", || {
            (acknowledged.load(Ordering::SeqCst) > 100).then_some(())
        });
        stop();
    });
    acknowledged.into_inner()
}

#[test]
fn exactly_the_acknowledged_commands_take_effect_across_a_stop() {
    for stopped in [0, 1] {
        let network = Network::new().unwrap();
        let servers = cluster(&network);
        let stop = || servers[stopped].shutdown().unwrap();
        let acknowledged = acknowledged_during(&servers[stopped].client(), stop);
        // Without a transfer, there would be no leader for ten minutes.
        let found = servers[2].client().query(());
        assert_eq!(found, Ok((acknowledged, acknowledged)), "node {stopped}");
    }
}

#[test]
fn requests_from_before_an_awaited_stop_are_finished() {
    const COMMANDS: u64 = 5_000;
    let network = Network::new().unwrap();
    let servers = cluster(&network);
    let client = servers[1].client().to_async();
    let executor = Builder::new_current_thread().build().unwrap();
    executor.block_on(async {
        let watcher = servers[1].stopped();
        let replies = Vec::from_iter((0..COMMANDS).map(|_| client.propose(1)));
        assert_eq!(servers[1].stop().await, Ok(()));
        assert_eq!(watcher.await, Ok(()));
        for reply in replies {
            reply.await.unwrap();
        }
        assert_eq!(client.propose(1).await, Err(ClientError::Closed));
    });
    assert_eq!(servers[0].client().query(()), Ok((COMMANDS, COMMANDS)));
}

#[test]
fn a_stop_waits_for_a_request_no_longer_than_the_request_timeout() {
    let network = Network::new().unwrap();
    let mut options = NetworkOptions::default();
    options.node.request_timeout = Span::from_millis(500);
    let servers = cluster_with(&network, options);
    network.cut_off(NodeId(2));
    let endless = servers[1].client().with_timeout(std::time::Duration::MAX);
    let pending = endless.to_async().query(());
    servers[1].shutdown().unwrap();
    assert_eq!(pending.wait(), Err(ClientError::Stopped));
}

#[test]
fn all_who_wait_learn_why_a_server_has_stopped() {
    let network = Network::new().unwrap();
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let server = network.start(network_options(), disk, Counter::default());
    let server = Arc::new(server.unwrap());
    let waiting = [(); 2].map(|()| {
        let server = Arc::clone(&server);
        thread::Builder::new().spawn(move || server.wait()).unwrap()
    });
    elect(&server);
    assert_eq!(server.client().propose(1_000), Err(ClientError::Stopped));
    let reason = server.shutdown();
    assert!(matches!(reason, Err(StopError::Machine(_))), "{reason:?}");
    for thread in waiting {
        assert_eq!(thread.join().unwrap(), reason);
    }
}

#[cfg(feature = "tls")]
#[test]
fn a_shared_host_hands_its_groups_over_and_finishes_their_requests() {
    use raft_core::{GroupId, RoleKind};

    use crate::host_remote::fixture::Hosts;

    let mut hosts = Hosts::start(3, false);
    let groups = [1, 2, 3].map(GroupId);
    groups
        .iter()
        .for_each(|group| hosts.create(group.0, &[1, 2, 3]));
    let host = Arc::new(hosts.hosts.remove(0));
    let clients = groups.map(|group| host.client(group).unwrap().to_async());
    for client in &clients {
        eventually("the leadership", || client.campaign().wait().ok());
    }

    let replies = Vec::from_iter((0..300).map(|number| clients[number % 3].propose(7)));
    let shared = Arc::clone(&host);
    let stopping = thread::Builder::new().spawn(move || shared.shutdown());
    assert_eq!(stopping.unwrap().join().unwrap(), Ok(()));
    assert_eq!(host.wait(), Ok(()));
    let replicas = hosts.hosts.iter().flat_map(raft_threaded::Host::groups);
    let leaders = replicas.filter(|replica| replica.role == RoleKind::Leader);
    assert_eq!(leaders.count(), groups.len());
    for reply in replies {
        reply.wait().unwrap();
    }
    assert_eq!(clients[0].propose(7).wait(), Err(ClientError::Closed));
    let numbers = hosts.hosts[0].client(groups[0]).unwrap().query(());
    assert_eq!(numbers, Ok(vec![7; 100]));
}
