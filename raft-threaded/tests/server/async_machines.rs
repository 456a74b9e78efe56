//! State machines that call async code with `Handle::block_on`, and the threads on which that panics.

use std::time::Duration;

use raft_core::replica::{Applied, Durable, Serde, StateMachine};
use raft_core::{Bytes, ClusterId, GroupId, NodeId};
use raft_threaded::{
    Host, HostOptions, InitialMember, Network, Server, StartError, StopError, init, init_host,
};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::spawn_blocking;

use crate::support::{elect, eventually, free_port, network_options, server_options};

const NESTED: &str = "Cannot start a runtime from within a runtime";

/// Doubles numbers on the runtime.
struct Doubler(Handle);

impl StateMachine for Doubler {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<()>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        let double = self.0.spawn(async move { entry.command.0 * 2 });
        self.0.block_on(double).unwrap()
    }

    fn query(&self, (): &()) -> u64 {
        0
    }

    fn image(&self) -> Serde<()> {
        Serde(())
    }

    fn restore(&mut self, _: Serde<()>) {}

    fn durable(&self) -> Option<Durable> {
        self.0.block_on(async { Some(Durable::default()) })
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

fn runtime() -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).build().unwrap()
}

#[test]
fn a_server_may_block_on_a_runtime_if_it_is_started_outside_of_async_code() {
    let folder = tempfile::tempdir().unwrap();
    let seat = InitialMember {
        node: NodeId(1),
        data: folder.path().join("node"),
        address: format!("127.0.0.1:{}", free_port()),
    };
    init(std::slice::from_ref(&seat)).unwrap();
    let runtime = runtime();
    let handle = runtime.handle().clone();
    let options = server_options(&seat.data, seat.address.parse().unwrap());
    let start = move || Server::start(options.clone(), Doubler(handle.clone()));

    let Err(StartError::Machine(failure)) = runtime.block_on(async { start() }) else {
        panic!("expected a panic of the state machine");
    };
    assert_eq!(failure.method, "StateMachine::durable");
    assert!(failure.message.contains(NESTED), "{failure}");

    let server = runtime.block_on(async { spawn_blocking(start).await.unwrap().unwrap() });
    elect(&server);
    let client = server.client().to_async();
    assert_eq!(runtime.block_on(client.propose(Serde(21))), Ok(42));
}

#[test]
fn a_host_may_block_on_a_runtime_if_it_is_started_outside_of_async_code() {
    const GROUP: GroupId = GroupId(1);
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("host");
    init_host(NodeId(1), ClusterId(7), &data).unwrap();
    let runtime = runtime();
    let start = || {
        let mut options = HostOptions::new(&data, "127.0.0.1:0".parse().unwrap(), []);
        options.log.segment_bytes = 1 << 20;
        let handle = runtime.handle().clone();
        Host::start(options, move |_| Some(Doubler(handle.clone()))).unwrap()
    };

    let host = start();
    host.create(GROUP, &[NodeId(1)]).unwrap();
    let client = host.client(GROUP).unwrap().to_async();
    let patient = client.with_timeout(Duration::from_secs(60));
    assert_eq!(runtime.block_on(patient.propose(Serde(21))), Ok(42));
    host.shutdown().unwrap();

    let host = runtime.block_on(async { start() });
    let trouble = eventually("a halt", || host.groups().next()?.trouble);
    assert!(trouble.to_string().contains(NESTED), "{trouble}");
}

#[test]
fn in_a_network_the_task_that_awaits_a_reply_may_run_apply() {
    let runtime = runtime();
    let network = Network::new().unwrap();
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let machine = Doubler(runtime.handle().clone());
    let server = network.start(network_options(), disk, machine).unwrap();
    elect(&server);
    assert_eq!(server.client().propose(Serde(21)), Ok(42));

    // The thread of the network may get there first.
    let client = server.client().to_async();
    eventually("a panic", || {
        runtime.block_on(client.propose(Serde(1))).err()
    });
    let Err(StopError::Machine(failure)) = server.wait() else {
        panic!("expected a panic of the state machine");
    };
    assert_eq!(failure.method, "StateMachine::apply");
    assert!(failure.message.contains(NESTED), "{failure}");
}
