//! The clients in the process of a server repeat requests until their deadline, and apply each
//! command once.

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use raft_core::replica::{Applied, RequestError, Simple, SimpleMachine};
use raft_core::{NodeId, Options, Span};
use raft_threaded::{ClientError, Network, NetworkOptions, Pending, Retry, Server, ServerOptions};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::support::{
    Counter, PATIENCE, elect, eventually, free_port, leader, network_options, server_options, sum,
};

fn start(network: &Network, nodes: u64, options: NetworkOptions) -> Vec<Server<Counter>> {
    let disks = Network::init(&Vec::from_iter((1..=nodes).map(NodeId))).unwrap();
    let start = |disk| network.start(options, disk, Counter::default()).unwrap();
    disks.into_iter().map(start).collect()
}

/// Starts a cluster whose first node leads.
fn led(network: &Network, nodes: u64, adjust: fn(&mut Options)) -> Vec<Server<Counter>> {
    let mut options = network_options();
    adjust(&mut options.node);
    let servers = start(network, nodes, options);
    elect(&servers[0]);
    servers
}

fn short_timeouts(options: &mut Options) {
    options.set_election_timeout(Span::from_millis(250));
    options.request_timeout = Span::from_millis(1_000);
}

/// Returns an executor without timers.
fn executor() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(2)
        .build()
        .unwrap()
}

#[test]
fn commands_take_effect_once_across_leader_changes() {
    const COMMANDS: u64 = 300;
    let network = Network::new().unwrap();
    let servers = start(&network, 3, NetworkOptions::default());
    // There is no leader yet.
    let client = servers[0].client().with_timeout(PATIENCE);
    thread::scope(|scope| {
        let adding = scope.spawn(|| {
            for times in 1..=COMMANDS {
                let (_, done) = client.propose(1).unwrap();
                assert_eq!(done, times, "each command takes effect once, in order");
            }
        });
        let mut calm = Duration::from_millis(100);
        while !adding.is_finished() {
            let led = servers[leader(&servers)].identity().member.node;
            network.cut_off(led);
            thread::park_timeout(Duration::from_millis(400));
            network.reconnect(led);
            thread::park_timeout(calm);
            // A busy machine needs longer to make progress between two faults.
            calm += Duration::from_millis(20);
        }
    });
    assert_eq!(sum(&client), (COMMANDS, COMMANDS));
}

#[test]
fn a_command_not_accepted_in_time_has_no_effect() {
    let network = Network::new().unwrap();
    let servers = start(&network, 3, NetworkOptions::default());
    leader(&servers);
    for other in [2, 3] {
        network.cut_off(NodeId(other));
    }
    let hasty = servers[0].client().with_timeout(Duration::from_millis(50));
    let error = hasty.propose(1).unwrap_err();
    assert_eq!(error.retry(), Retry::Safe, "{error}");
    for other in [2, 3] {
        network.reconnect(NodeId(other));
    }
    servers[0]
        .client()
        .with_timeout(PATIENCE)
        .propose(1)
        .unwrap();
    assert_eq!(sum(&servers[1].client()), (1, 1));
}

#[test]
fn commands_of_many_tasks_take_effect_once_although_outcomes_are_lost() {
    const TASKS: u64 = 100;
    let network = Network::new().unwrap();
    let servers = led(&network, 3, short_timeouts);
    let client = servers[0].client().to_async().with_timeout(PATIENCE);
    let executor = executor();
    executor.block_on(client.propose(0)).unwrap();

    // The leader appends commands, and cannot tell what becomes of them.
    elect(&servers[0]);
    network.cut_off(NodeId(1));
    let tasks = Vec::from_iter((0..TASKS).map(|_| {
        let client = client.clone();
        executor.spawn(async move { client.propose(1).await.unwrap().0 })
    }));
    eventually("the end of the leadership", || {
        (!servers[0].status().unwrap().is_leader()).then_some(())
    });
    // A request that is made later ends later.
    servers[0].client().without_retries().query(()).unwrap_err();
    network.reconnect(NodeId(1));

    let sums = tasks
        .into_iter()
        .map(|task| executor.block_on(task).unwrap());
    assert_eq!(BTreeSet::from_iter(sums), BTreeSet::from_iter(1..=TASKS));
    assert_eq!(executor.block_on(client.query(())), Ok((TASKS, TASKS + 1)));
}

/// The queue of a server has room for 8,192 calls.
#[test]
fn a_burst_of_dropped_futures_takes_effect_in_order() {
    const COMMANDS: u64 = 20_000;
    let network = Network::new().unwrap();
    let servers = led(&network, 1, |_| {});
    let client = servers[0].client().to_async().with_timeout(PATIENCE);
    for _ in 1..COMMANDS {
        drop(client.propose(1));
    }
    assert_eq!(client.propose(1).wait(), Ok((COMMANDS, COMMANDS)));
}

#[test]
fn an_evicted_session_is_replaced() {
    let network = Network::new().unwrap();
    let servers = led(&network, 2, |options| options.sessions_max = 1);
    for (times, server) in (1..=6).zip(servers.iter().cycle()) {
        assert_eq!(server.client().propose(1), Ok((times, times)));
    }
}

#[test]
fn all_clients_of_a_node_share_a_session_that_ends_when_it_is_idle() {
    let network = Network::new().unwrap();
    let servers = led(&network, 1, short_timeouts);
    let server = &servers[0];
    server.client().without_retries().propose(0).unwrap();
    let last = || server.status().unwrap().last_index;
    let before = last();

    let replies = [(); 5].map(|()| server.client().to_async().propose(1));
    for reply in replies {
        reply.wait().unwrap();
    }
    eventually("the end of the session", || {
        (last() == before + 1 + 5 + 1).then_some(())
    });
    assert_eq!(server.client().propose(1), Ok((6, 7)));
}

#[test]
fn requests_fail_at_once_at_a_node_that_needs_its_operator() {
    let network = Network::new().unwrap();
    let disk = Network::init_joiner(NodeId(1)).unwrap();
    let server = network.start(network_options(), disk, Counter::default());
    let server = server.unwrap();
    let client = server.client().with_timeout(Duration::MAX);
    let waits = Some(ClientError::NoCluster { node: NodeId(1) });
    assert_eq!(client.propose(1).err(), waits);
    assert_eq!(client.query(()).err(), waits);

    drop(server);
    assert_eq!(client.propose(1).err(), Some(ClientError::Stopped));
    assert_eq!(client.read_barrier().err(), Some(ClientError::Stopped));
}

/// Neither its command nor its query can be cloned.
struct Gated {
    entered: Sender<()>,
    released: Receiver<()>,
}

#[derive(Serialize, Deserialize)]
struct Waits(bool);

impl SimpleMachine for Gated {
    type Command = Waits;
    type Query = Waits;
    type Reply = ();
    type Image = ();

    fn apply(&mut self, entry: Applied<Waits>) {
        if entry.command.0 {
            self.entered.send(()).unwrap();
            let _ = self.released.recv();
        }
    }
    fn query(&self, _: &Waits) {}
    fn image(&self) {}
    fn restore(&mut self, (): ()) {}
}

/// A server alone, whose state machine waits at a command until `release` is dropped.
struct Alone {
    release: Sender<()>,
    has_entered: Receiver<()>,
    server: Server<Simple<Gated>>,
    _folder: TempDir,
}

impl Alone {
    fn start(adjust: fn(&mut Options)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let peers = [(NodeId(1), format!("127.0.0.1:{}", free_port()))];
        let mut options = ServerOptions::with_peers(NodeId(1), folder.path(), peers);
        options.log = server_options(folder.path(), options.listen).log;
        // No attempt ends during the test.
        options.node.request_timeout = Span::from_secs(3_600);
        adjust(&mut options.node);
        let (entered, has_entered) = channel();
        let (release, released) = channel();
        let server = Server::start(options, Simple(Gated { entered, released })).unwrap();
        // The first attempts at this query come before the cluster exists.
        server.client().query(Waits(false)).unwrap();
        Self {
            release,
            has_entered,
            server,
            _folder: folder,
        }
    }

    /// Returns when the state machine waits.
    fn hold(&self) -> Pending<()> {
        let client = self.server.client().to_async().without_retries();
        let held = client.propose(Waits(true));
        self.has_entered.recv().unwrap();
        held
    }
}

/// Regression: the timeout was checked only between attempts, which last up to the request timeout.
#[test]
fn each_request_ends_at_its_deadline_while_the_state_machine_hangs() {
    let alone = Alone::start(|_| {});
    let server = &alone.server;
    server.client().propose(Waits(false)).unwrap();
    let hanging = alone.hold();

    let client = server.client().with_timeout(Duration::from_millis(200));
    let timed_out = Some(ClientError::TimedOut);
    assert_eq!(client.query(Waits(false)).err(), timed_out);
    assert_eq!(client.query_stale(Waits(false)).err(), timed_out);
    let barrier = executor().block_on(client.to_async().read_barrier());
    assert_eq!(barrier.err(), timed_out);
    assert_eq!(
        client.propose(Waits(false)),
        Err(RequestError::Unknown.into())
    );
    drop(alone.release);
    hanging.wait().unwrap();
}

/// Regression: the call ended early with `SessionExpired`, which must not be repeated.
#[test]
fn a_command_goes_on_after_a_slow_refusal_of_its_session() {
    let alone = Alone::start(|options| options.sessions_max = 1);
    let client = alone.server.client();
    client.propose(Waits(false)).unwrap();
    // This evicts the session of the node.
    client.register().unwrap();
    let _held = alone.hold();
    let client = client.with_timeout(Duration::from_secs(6));
    let pending = client.to_async().propose(Waits(false));
    let hasty = client.with_timeout(Duration::from_millis(2_100));
    hasty.query(Waits(false)).unwrap_err();
    drop(alone.release);
    assert_eq!(pending.wait(), Ok(()));
}

/// Regression: those beyond the limit of waiting queries failed at once.
#[test]
fn stale_queries_that_find_no_room_are_repeated() {
    let alone = Alone::start(|_| {});
    let _held = alone.hold();
    let client = alone.server.client().to_async().with_timeout(PATIENCE);
    let queries = Vec::from_iter((0..5_000).map(|_| client.query_stale(Waits(false))));
    // The server has seen them all when it answers this.
    alone.server.status().unwrap();
    drop(alone.release);
    for query in queries {
        query.wait().unwrap();
    }
}

#[test]
fn a_query_that_the_node_has_refused_is_repeated() {
    let network = Network::new().unwrap();
    let servers = led(&network, 3, short_timeouts);
    servers[0].client().propose(3).unwrap();
    network.cut_off(NodeId(3));
    let client = servers[2].client().with_timeout(PATIENCE);
    let pending = client.to_async().query_with_position(());
    // A request that is made later ends later.
    client.without_retries().query(()).unwrap_err();
    network.reconnect(NodeId(3));
    assert_eq!(pending.wait().unwrap().0, (3, 1));
}

/// Regression: the new replica refused requests until it was a member.
#[cfg(feature = "tls")]
#[test]
fn a_command_at_the_target_of_a_move_waits_until_it_is_a_member() {
    use raft_core::GroupId;

    use crate::host_remote::fixture::{Hosts, ids};

    let hosts = Hosts::start(2, false);
    let admin = hosts.hosts[0].admin();
    for group in (0..4).map(GroupId) {
        hosts.create(group.0, &[1]);
        let first = hosts.hosts[0].client(group).unwrap();
        eventually("the leadership", || first.campaign().ok());
        first.propose(1).unwrap();
        thread::scope(|scope| {
            let moving = scope.spawn(|| admin.set_group_hosts(group, &ids([1, 2])).unwrap());
            let second = loop {
                let is_over = moving.is_finished();
                match hosts.hosts[1].client(group) {
                    Ok(client) => break client,
                    Err(error) => assert!(!is_over, "{error}"),
                }
                thread::yield_now();
            };
            assert_eq!(second.propose(2), Ok(vec![1, 2]));
        });
    }
}

#[cfg(feature = "tls")]
#[test]
fn a_host_serves_a_burst_and_then_ends_its_sessions() {
    use raft_core::GroupId;

    use crate::host_remote::fixture::Hosts;

    const COMMANDS: usize = 200;
    let hosts = Hosts::start_with(1, false, |options| short_timeouts(&mut options.node));
    hosts.create(1, &[1]);
    let client = hosts.hosts[0].client(GroupId(1)).unwrap().to_async();
    let replies = Vec::from_iter((0..COMMANDS).map(|_| client.propose(7)));
    let lengths = replies.into_iter().map(|reply| reply.wait().unwrap().len());
    assert_eq!(
        BTreeSet::from_iter(lengths),
        BTreeSet::from_iter(1..=COMMANDS)
    );
    let last = || hosts.hosts[0].groups().next().unwrap().last_index;
    let after_burst = last();
    eventually("the end of a session", || {
        (last() > after_burst).then_some(())
    });
    assert_eq!(client.propose(7).wait().unwrap().len(), COMMANDS + 1);
}
