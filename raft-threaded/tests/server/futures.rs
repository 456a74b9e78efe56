//! Requests that tasks await, on an executor of the program.

use std::net::SocketAddr;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use raft_core::NodeId;
use raft_core::replica::{Processors, Serde};
use raft_threaded::{
    AsyncClient, ClientError, ClientPort, InitialMember, Network, NetworkOptions, RemoteClient,
    RemoteOptions, Retry, Server, ServerOptions, init,
};
use tokio::runtime::{Builder, Runtime};

use crate::support::{Counter, add, eventually, free_port, sum};

fn executors() -> [Runtime; 2] {
    let mut several = Builder::new_multi_thread();
    [
        Builder::new_current_thread().build().unwrap(),
        several.worker_threads(2).build().unwrap(),
    ]
}

/// Starts a cluster of one node without sockets. The server runs until both are dropped.
fn alone() -> (Network, Server<Counter>) {
    let network = Network::new().unwrap();
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let (options, machine) = (NetworkOptions::default(), Counter::default());
    let server = network.start(options, disk, machine).unwrap();
    add(&server.client(), 0);
    (network, server)
}

#[test]
fn remote_clients_work_with_any_async_executor() {
    let (_network, server) = alone();
    let port = ClientPort::new(SocketAddr::from(([127, 0, 0, 1], 0)));
    let address = server.serve_clients(port).unwrap().to_string();
    let blocking = RemoteClient::<Counter>::new(RemoteOptions::new([address])).unwrap();
    let client = blocking.to_async();
    for (round, executor) in (1..).zip(executors()) {
        let sum = executor.block_on(async {
            let tasks = (0..100).map(|_| {
                let client = client.clone();
                tokio::spawn(async move {
                    // Forgets the answer, not the command.
                    drop(client.propose(&Serde(1)));
                    client.propose(&Serde(1)).await.unwrap();
                })
            });
            for task in tasks.collect::<Vec<_>>() {
                task.await.unwrap();
            }
            client.query(&()).await.unwrap().0
        });
        assert!((round * 200 - 100..=round * 200).contains(&sum), "{sum}");
        eventually("the forgotten commands", || {
            (blocking.query(&()).unwrap().0 == round * 200).then_some(())
        });
    }
    let mut options = RemoteOptions::new([format!("127.0.0.1:{}", free_port())]);
    options.timeout = Duration::ZERO;
    let client = RemoteClient::<Counter>::new(options).unwrap().to_async();
    let [executor, _] = executors();
    let error = executor.block_on(client.propose(&Serde(1))).unwrap_err();
    assert_eq!(error.retry(), Retry::Safe, "{error}");
}

/// Returns the sum after a hundred tasks have each added one ten times.
async fn add_from_tasks(client: AsyncClient<Counter>) -> u64 {
    let tasks = (0..100).map(|_| {
        let client = client.clone();
        tokio::spawn(async move {
            for _ in 0..10 {
                client.propose(Serde(1)).await.unwrap();
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.unwrap();
    }
    client.query(()).await.unwrap().0
}

#[test]
fn local_clients_work_with_any_async_executor() {
    let folder = tempfile::tempdir().unwrap();
    let port = free_port();
    let seat = InitialMember {
        node: NodeId(1),
        data: folder.path().join("node-1"),
        address: format!("127.0.0.1:{port}"),
    };
    init(std::slice::from_ref(&seat)).unwrap();
    let listen = SocketAddr::from(([127, 0, 0, 1], port));
    let options = ServerOptions::new(seat.data, listen);
    let with_files = Server::start(options, Counter::default()).unwrap();
    add(&with_files.client(), 0);
    let (_network, in_memory) = alone();
    for server in [&with_files, &in_memory] {
        for (round, executor) in (1..).zip(executors()) {
            let client = server.client().to_async();
            assert_eq!(executor.block_on(add_from_tasks(client)), round * 1_000);
        }
    }
}

#[test]
fn every_request_can_be_awaited() {
    let (_network, server) = alone();
    let client = server.client().to_async();
    let [executor, _] = executors();
    executor.block_on(async {
        let session = client.register().await.unwrap();
        let mut session = raft_core::replica::ClientSession::new(session);
        let serial = session.begin().unwrap();
        let first = client.propose_in(serial, Serde(5)).await.unwrap();
        assert_eq!(client.propose_in(serial, Serde(5)).await, Ok(first));
        assert_eq!(client.query_stale(()).await.unwrap().reply, first);
        assert!(client.status().await.unwrap().is_leader());
        assert!(client.promote(NodeId(9)).await.is_err());
        let snapshot = client.snapshot().await.unwrap();
        assert_eq!(client.snapshot().await, Ok(snapshot));
    });
}

#[test]
fn a_dropped_future_does_not_cancel_its_request() {
    let (_network, server) = alone();
    let (client, blocking) = (server.client().to_async(), server.client());
    drop(client.propose(Serde(1)));
    // Polled once, as by a timeout that has already expired.
    let mut polled = Box::pin(client.propose(Serde(1)));
    let mut context = Context::from_waker(Waker::noop());
    // The thread of the network may have answered already.
    let first = polled.as_mut().poll(&mut context);
    assert!(matches!(first, Poll::Pending | Poll::Ready(Ok(_))));
    drop(polled);
    let applied = || (sum(&blocking).0 == 2).then_some(());
    eventually("both commands", applied);
}

#[test]
fn a_future_ends_when_the_server_stops() {
    let (_network, server) = alone();
    let client = server.client().to_async();
    let pending = client.propose(Serde(1));
    server.shutdown().unwrap();
    let [executor, _] = executors();
    let outcomes = executor.block_on(async { (pending.await, client.propose(Serde(1)).await) });
    assert_eq!(outcomes.0.map(drop), Ok(()));
    assert_eq!(outcomes.1, Err(ClientError::Closed));
    assert_eq!(client.query(()).wait(), Err(ClientError::Closed));
}

#[test]
fn processors_can_be_called_from_async_tasks() {
    let add = |sum: &mut i64, number: i64| -> Result<i64, ()> {
        *sum += number;
        Ok(*sum)
    };
    let network = Network::new().unwrap();
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let processors = Processors::new(0).with("add", add);
    let server = network.start(NetworkOptions::default(), disk, processors);
    let server = server.unwrap();
    let called = || server.client().enqueue::<_, i64, ()>("add", 1).ok();
    assert_eq!(eventually("a leader", called), Ok(1));
    let client = server.client().to_async();
    let [_, executor] = executors();
    let sum = executor.spawn(async move { client.enqueue::<_, i64, ()>("add", 2).await });
    assert_eq!(executor.block_on(sum).unwrap(), Ok(Ok(3)));
}
