//! Commands submitted without waiting, each of which has exactly one outcome.

use std::sync::mpsc;
use std::thread;

use raft_core::NodeId;
use raft_core::replica::Serde;
use raft_threaded::{Client, ClientError, Network, Server, StopError};

use crate::support::{Counter, add, elect, eventually, leader, network_options, sum};

const THREE: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// A command at which the counter panics.
const UNBEARABLE: u64 = 1_000;

fn start_all(network: &Network, nodes: &[NodeId]) -> Vec<Server<Counter>> {
    let disks = Network::init(nodes).unwrap();
    let started = disks.into_iter().map(|disk| {
        let (options, machine) = (network_options(), Counter::default());
        network.start(options, disk, machine).unwrap()
    });
    let servers = Vec::from_iter(started);
    elect(&servers[0]);
    servers
}

#[test]
fn one_thread_gets_a_reply_for_each_of_many_commands() {
    let network = Network::new().unwrap();
    let servers = start_all(&network, &THREE);
    add(&servers[0].client(), 0);
    let leader = leader(&servers);
    for server in [&servers[leader], &servers[(leader + 1) % 3]] {
        let mut queue = server.client().queue();
        assert_eq!(queue.wait(), None, "no command is outstanding");
        for token in 0..1_000 {
            queue.submit(token, Serde(1)).unwrap();
        }
        let mut tokens: Vec<u64> = std::iter::from_fn(|| queue.wait())
            .map(|(token, reply)| reply.map(|_| token).unwrap())
            .collect();
        tokens.sort_unstable();
        assert!(tokens.into_iter().eq(0..1_000));
    }
    assert_eq!(sum(&servers[leader].client()), (2_000, 2_001));
}

#[test]
fn submitted_commands_are_executed_without_a_wait() {
    let network = Network::new().unwrap();
    let servers = start_all(&network, &[NodeId(1)]);
    let client = servers[0].client();
    add(&client, 1);
    let (replies, replied) = mpsc::channel();
    client
        .submit(Serde(2), move |reply| replies.send(reply).unwrap())
        .unwrap();
    assert_eq!(replied.recv().unwrap(), Ok((3, 2)));
    assert!(replied.recv().is_err(), "there is one reply");
    let mut queue = client.queue();
    queue.submit(7, Serde(3)).unwrap();
    queue.flush();
    let seen = || (sum(&client) == (6, 3)).then_some(());
    eventually("the command to be applied", seen);
    assert_eq!(queue.wait(), Some((7, Ok((6, 3)))));
    queue.submit(8, Serde(4)).unwrap();
    drop(queue);
    eventually("the last one", || (sum(&client) == (10, 4)).then_some(()));
}

#[test]
fn waiting_callers_get_an_error_when_the_server_stops() {
    let network = Network::new().unwrap();
    let servers = start_all(&network, &THREE);
    add(&servers[0].client(), 1);
    let leader = leader(&servers);
    let client = servers[leader].client();
    network.cut_off(THREE[leader]);
    let (replies, replied) = mpsc::channel();
    let called = replies.clone();
    client
        .submit(Serde(2), move |reply| called.send(reply).unwrap())
        .unwrap();
    let mut queue = client.queue();
    queue.submit(1, Serde(2)).unwrap();
    drop(servers);
    assert!(replied.recv().unwrap().is_err(), "the command is lost");
    assert!(matches!(queue.wait(), Some((1, Err(_)))));
    let late = client.submit(Serde(2), move |reply| replies.send(reply).unwrap());
    assert_eq!(late, Err(ClientError::Stopped));
    assert!(replied.recv().is_err(), "a refused command has no reply");
    assert_eq!(queue.submit(2, Serde(2)), Err(ClientError::Stopped));
    assert_eq!(queue.wait(), None);
}

/// Blocks the server's thread in a callback until the result is dropped, so that new commands stay in the inbox.
fn hold(client: &Client<Counter>) -> mpsc::Sender<()> {
    let (held, holding) = mpsc::channel::<()>();
    let (begins, begun) = mpsc::channel();
    let done = move |_| {
        begins.send(()).unwrap();
        assert!(holding.recv().is_err(), "expected only the drop");
    };
    client.submit(Serde(0), done).unwrap();
    begun.recv().unwrap();
    held
}

/// Regression: commands that were in the inbox when the server ended never had an outcome, because existing clients
/// keep the inbox alive. Callers waited forever.
#[test]
fn submitted_requests_end_when_the_state_machine_panics() {
    let network = Network::new().unwrap();
    let servers = start_all(&network, &[NodeId(1)]);
    let client = servers[0].client();
    add(&client, 1);
    let held = hold(&client);
    let mut queue = client.queue();
    queue.submit(0, Serde(UNBEARABLE)).unwrap();
    // More commands than the server takes from its inbox at a time.
    for token in 1..=5_000 {
        queue.submit(token, Serde(1)).unwrap();
    }
    drop(held);
    let waiting = thread::Builder::new()
        .spawn(move || {
            let outcomes = std::iter::from_fn(|| queue.wait());
            outcomes
                .filter(|(_, outcome)| outcome == &Err(ClientError::Stopped))
                .count()
        })
        .unwrap();
    eventually("all outcomes", || waiting.is_finished().then_some(()));
    assert_eq!(waiting.join().unwrap(), 5_001);
}

#[test]
fn requests_submitted_during_a_shutdown_have_an_outcome() {
    let network = Network::new().unwrap();
    for _ in 0..8 {
        let server = start_all(&network, &[NodeId(1)]).remove(0);
        let client = server.client();
        add(&client, 1);
        let (told, outcomes) = mpsc::channel();
        let submits = client.clone();
        let submitting = thread::Builder::new()
            .spawn(move || {
                let mut taken = 0;
                loop {
                    let told = told.clone();
                    match submits.submit(Serde(0), move |reply| told.send(reply).unwrap()) {
                        Ok(()) => taken += 1,
                        Err(ClientError::Overloaded) => thread::yield_now(),
                        Err(error) => {
                            assert_eq!(error, ClientError::Closed);
                            return taken;
                        }
                    }
                }
            })
            .unwrap();
        server.shutdown().unwrap();
        let taken: usize = submitting.join().unwrap();
        let mut told = 0;
        eventually("an outcome of each", || {
            told += outcomes.try_iter().count();
            (told >= taken).then_some(())
        });
        assert!(outcomes.recv().is_err(), "there is one for each");
        drop(client);
    }
}

/// Regression: a callback that panicked while the server was ending aborted the process.
#[test]
fn a_panic_in_a_callback_does_not_stop_the_server() {
    let network = Network::new().unwrap();
    let server = start_all(&network, &[NodeId(1)]).remove(0);
    let client = server.client();
    add(&client, 1);
    let (called, calls) = mpsc::channel();
    client
        .submit(Serde(2), move |reply| {
            called.send(reply).unwrap();
            panic!("panic of a callback");
        })
        .unwrap();
    assert_eq!(calls.recv().unwrap(), Ok((3, 2)));
    assert_eq!(client.propose(Serde(3)), Ok((6, 3)), "the server continues");
    let held = hold(&client);
    for command in [UNBEARABLE, 1, 1] {
        let reckless = |reply: Result<(u64, u64), ClientError>| assert_ne!(reply.unwrap().0, 0);
        client.submit(Serde(command), reckless).unwrap();
    }
    drop(held);
    assert!(matches!(server.wait(), Err(StopError::Machine(_))));
    let other = start_all(&network, &[NodeId(2)]).remove(0);
    assert_eq!(sum(&other.client()), (0, 0));
}
