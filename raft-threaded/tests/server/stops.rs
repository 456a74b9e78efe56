//! A planned stop hands leadership over, and leaves no outcome unknown.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use raft_core::{NodeId, Span};
use raft_threaded::{
    Client, ClientError, Network, NetworkOptions, Retry, Server, ServerOptions, StopError,
};
use tokio::runtime::Builder;

use crate::support::{Counter, elect, eventually, free_port, network_options, server_options};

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
    assert_eq!(pending.wait().unwrap_err().retry(), Retry::Safe);
}

/// Starts the first of so many listed nodes.
fn first_of(nodes: u64, data: &Path) -> Server<Counter> {
    let peer = |node| (NodeId(node), format!("127.0.0.1:{}", free_port()));
    let mut options = ServerOptions::with_peers(NodeId(1), data, (1..=nodes).map(peer));
    options.log = server_options(data, options.listen).log;
    options.node.request_timeout = Span::from_secs(1);
    Server::start(options, Counter::default()).unwrap()
}

/// Regression: its outcome was unknown.
#[test]
fn a_command_that_was_never_sent_may_be_repeated_after_a_stop() {
    let folder = tempfile::tempdir().unwrap();
    let server = first_of(3, folder.path());
    let pending = server.client().to_async().propose(1);
    server.shutdown().unwrap();
    let error = pending.wait().unwrap_err();
    assert_eq!(error.retry(), Retry::Safe, "{error}");
}

/// Regression: the driving thread waited for room in its own queue.
#[test]
fn a_callback_can_stop_a_server_whose_queue_is_full() {
    let folder = tempfile::tempdir().unwrap();
    let server = Arc::new(first_of(1, folder.path()));
    let client = server.client();
    client.query(()).unwrap();
    let shared = Arc::clone(&server);
    let stop = move |_| {
        while shared.client().submit(1, drop).is_ok() {}
        drop(shared.stop());
    };
    client.submit(1, stop).unwrap();
    eventually("the stop", || server.is_stopped().then_some(()));
}

/// Regression: the session stayed for an hour, and the leader of an idle group went on writing.
#[cfg(feature = "tls")]
#[test]
fn a_stopping_host_ends_its_sessions() {
    use raft_core::GroupId;

    use crate::host_remote::fixture::Hosts;

    let mut hosts = Hosts::start_with(3, false, |options| {
        // No session is idle for two of these during the test.
        options.node.request_timeout = Span::from_secs(600);
    });
    hosts.create(1, &[1, 2, 3]);
    let leader = hosts.hosts[0].client(GroupId(1)).unwrap();
    eventually("the leadership", || leader.campaign().ok());
    let stopping = hosts.hosts.pop().unwrap();
    stopping.client(GroupId(1)).unwrap().propose(1).unwrap();
    let last = || leader.status().unwrap().last_index;
    let before = last();
    stopping.shutdown().unwrap();
    eventually("the end of the session", || (last() > before).then_some(()));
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
