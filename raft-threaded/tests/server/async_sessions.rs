//! Sessions that many tasks share.

use std::collections::BTreeSet;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use raft_core::replica::{SESSION_WINDOW, Serde};
use raft_core::{NodeId, Span};
use raft_threaded::{AsyncSession, ClientError, Network, Retry, Server};
use tokio::runtime::{Builder, Runtime};

use crate::support::{Counter, elect, eventually, network_options, sum};

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a cluster whose first node leads.
fn start(
    network: &Network,
    nodes: u64,
    adjust: fn(&mut raft_core::Options),
) -> Vec<Server<Counter>> {
    let disks = Network::init(&Vec::from_iter((1..=nodes).map(NodeId))).unwrap();
    let mut options = network_options();
    adjust(&mut options.node);
    let start = |disk| network.start(options, disk, Counter::default()).unwrap();
    let servers = Vec::from_iter(disks.into_iter().map(start));
    elect(&servers[0]);
    servers
}

/// Returns an executor without timers.
fn executor() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(2)
        .build()
        .unwrap()
}

/// Returns the number of sessions that a session has open.
fn open(session: &AsyncSession<Counter>) -> usize {
    format!("{session:?}").matches("SessionId").count()
}

#[test]
fn commands_of_many_tasks_take_effect_once_although_outcomes_are_lost() {
    const TASKS: u64 = 100;
    let network = Network::new().unwrap();
    let servers = start(&network, 3, |options| {
        options.set_election_timeout(Span::from_millis(250));
        options.request_timeout = Span::from_millis(1_000);
    });
    let session = servers[0].client().to_async().session(PATIENCE);
    let executor = executor();
    executor.block_on(session.propose(&Serde(0))).unwrap();

    // The leader appends commands, and cannot tell what becomes of them.
    let status = || servers[0].status().unwrap();
    elect(&servers[0]);
    network.cut_off(NodeId(1));
    let tasks = Vec::from_iter((0..TASKS).map(|_| {
        let session = session.clone();
        executor.spawn(async move { session.propose(&Serde(1)).await.unwrap().0 })
    }));
    eventually("the end of the leadership", || {
        (!status().is_leader()).then_some(())
    });
    // A request that is made later ends later.
    servers[0].client().query(()).unwrap_err();
    network.reconnect(NodeId(1));

    let sums = BTreeSet::from_iter(
        tasks
            .into_iter()
            .map(|task| executor.block_on(task).unwrap()),
    );
    assert_eq!(sums, BTreeSet::from_iter(1..=TASKS));
    assert_eq!(
        executor.block_on(session.query(&())),
        Ok((TASKS, TASKS + 1))
    );
    let needed = TASKS.div_ceil(SESSION_WINDOW);
    assert!(
        (1..=needed + 1).contains(&(open(&session) as u64)),
        "{session:?}"
    );
}

#[test]
fn dropped_futures_keep_no_place_in_a_session() {
    let network = Network::new().unwrap();
    let servers = start(&network, 1, |_| {});
    let session = servers[0].client().to_async().session(PATIENCE);
    let executor = executor();
    let poll_and_drop = || {
        let command = pin!(session.propose(&Serde(1)));
        drop(command.poll(&mut Context::from_waker(Waker::noop())));
    };
    // The first one is dropped while the session opens.
    poll_and_drop();
    executor.block_on(session.propose(&Serde(0))).unwrap();
    let (before, _) = sum(&servers[0].client());
    for _ in 0..3 * SESSION_WINDOW {
        poll_and_drop();
    }
    let (after, _) = executor.block_on(session.propose(&Serde(0))).unwrap();
    assert_eq!(after - before, 3 * SESSION_WINDOW);
    assert_eq!(open(&session), 1, "{session:?}");
}

#[test]
fn an_evicted_session_is_replaced() {
    let network = Network::new().unwrap();
    let servers = start(&network, 1, |options| options.sessions_max = 1);
    let client = servers[0].client().to_async();
    let sessions = [client.session(PATIENCE), client.session(PATIENCE)];
    let executor = executor();
    for (times, session) in (1..=6).zip(sessions.iter().cycle()) {
        assert_eq!(
            executor.block_on(session.propose(&Serde(1))),
            Ok((times, times))
        );
        assert_eq!(open(session), 1, "{session:?}");
    }
}

/// After a burst and an idle hour, a command tried each expired session in turn, with growing
/// pauses. It failed with `SessionExpired` on a healthy cluster.
#[test]
fn a_command_does_not_try_each_ended_session_of_an_earlier_burst() {
    const SESSIONS: usize = 200;
    let network = Network::new().unwrap();
    let servers = start(&network, 1, |options| {
        options.sessions_max = SESSIONS.try_into().unwrap();
    });
    let client = servers[0].client();
    // The pauses between that many attempts would take longer.
    let session = client.to_async().session(Duration::from_secs(15));
    let command = Serde(0);
    let mut burst = Vec::new();
    while open(&session) < SESSIONS {
        for _ in 0..=SESSION_WINDOW {
            let mut future = Box::pin(session.propose(&command));
            let context = &mut Context::from_waker(Waker::noop());
            drop(future.as_mut().poll(context));
            burst.push(future);
        }
        client.propose(Serde(0)).unwrap();
    }
    drop(burst);

    for _ in 0..SESSIONS {
        client.register().unwrap();
    }
    let reply = executor().block_on(session.propose(&Serde(1)));
    assert_eq!(reply.map(|(sum, _)| sum), Ok(1));
    assert_eq!(open(&session), 1, "{session:?}");
}

#[test]
fn a_command_that_gets_no_place_in_a_new_session_ends_with_its_timeout() {
    let network = Network::new().unwrap();
    let servers = start(&network, 1, |_| {});
    let client = servers[0].client();
    let command = Serde(1);
    // A round proves nothing if the server answers a request before its first poll.
    eventually("a command without a place", || {
        let session = client.to_async().session(Duration::ZERO);
        let begin = || {
            let mut future = Box::pin(session.propose(&command));
            let context = &mut Context::from_waker(Waker::noop());
            future.as_mut().poll(context).is_pending().then_some(future)
        };
        let late = begin()?;
        client.propose(Serde(0)).ok()?;
        let _others: Vec<_> = (0..SESSION_WINDOW).map(|_| begin()).collect();
        (executor().block_on(late) == Err(ClientError::Overloaded)).then_some(())
    });
}

#[test]
fn requests_end_with_the_timeout_or_the_server() {
    let network = Network::new().unwrap();
    // A node that belongs to no cluster refuses requests at once.
    let disk = Network::init_joiner(NodeId(1)).unwrap();
    let server = network.start(network_options(), disk, Counter::default());
    let server = server.unwrap();
    let client = server.client().to_async();
    let executor = executor();
    let session = client.session(Duration::from_millis(30));
    let error = executor.block_on(session.propose(&Serde(1))).unwrap_err();
    assert_eq!(error.retry(), Retry::Safe, "{error}");

    server.shutdown().unwrap();
    let session = client.session(PATIENCE);
    let stopped = Some(ClientError::Stopped);
    assert_eq!(executor.block_on(session.propose(&Serde(1))).err(), stopped);
    assert_eq!(executor.block_on(session.read_barrier()).err(), stopped);
}
