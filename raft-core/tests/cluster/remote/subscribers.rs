//! Subscribers at nodes that lack their events, and on links that are full.

use raft_core::Span;
use raft_core::remote::{Reply, Subscriber, Task};
use raft_core::replica::{Batch, Filter, WatchRefusal};

use super::network::{Network, position, query};

const LARGE_BYTES: usize = 50_000;

fn poll() -> Task {
    Subscriber::new(position(0), Filter::ALL).poll()
}

fn batch_of(reply: Reply) -> Result<Batch, WatchRefusal> {
    Subscriber::new(position(0), Filter::ALL)
        .advance(reply)
        .unwrap()
}

/// Returns a host with a large event, on a link that carries about five of them in a second.
fn slow_network() -> Network {
    let mut network = Network::new(1, 256 << 10);
    network.step_bytes = 2_503;
    network.hosts[0].emit(1, LARGE_BYTES);
    network
}

/// Returns the reply to a task for group 1, while ten other requests at a time keep the link full.
fn reply_beside(network: &mut Network, task: Task, load: &Task) -> Reply {
    for _ in 0..10 {
        network.ask(0, load.clone());
    }
    network.run_for(Span::from_millis(500));
    let request = network.ask(1, task);
    loop {
        network.step();
        while let Some((ended, result)) = network.results.pop_first() {
            if ended == request {
                return result.unwrap();
            }
            network.ask(0, load.clone());
        }
    }
}

#[test]
fn a_subscriber_gets_events_beside_large_replies() {
    let mut network = slow_network();
    network.hosts[0].replies.insert(0, (Span(0), LARGE_BYTES));
    let reply = reply_beside(&mut network, poll(), &query(1));
    assert_eq!(batch_of(reply).unwrap().events.len(), 1);
}

#[test]
fn a_subscriber_leaves_a_node_that_is_cut_off_and_one_that_restored_a_snapshot() {
    let mut network = Network::new(3, 1 << 20);
    // The first poll ends as soon as the port knows the roster.
    let first = network.ask(0, poll());
    network.wait_for(first).unwrap();
    let request = network.ask(0, poll());
    network.run_for(Span::from_millis(100));
    network.hosts[0].replicas.has_leader = false;
    network.hosts[1].replicas.events.forget(position(1));
    network.hosts[2].emit(1, 1);
    let batch = batch_of(network.wait_for(request).unwrap());
    assert_eq!(batch.unwrap().events.len(), 1);
}

#[test]
fn a_subscriber_learns_that_its_events_were_dropped_while_it_waited_for_room() {
    let mut network = slow_network();
    let requests = [(); 10].map(|()| network.ask(0, poll()));
    network.run_for(Span::from_millis(200));
    network.hosts[0].replicas.events.forget(position(1));
    let batch = batch_of(network.wait_for(requests[9]).unwrap());
    assert!(matches!(batch, Err(WatchRefusal::Behind { .. })));
}

/// The port did not follow a group whose poll waited for room. It then told the subscriber that the healthy node had no leader.
#[test]
fn a_poll_that_waits_long_for_room_gets_its_events() {
    let mut network = slow_network();
    for request in Vec::from_iter((0..40).map(|group| network.ask(group, poll()))) {
        let batch = batch_of(network.wait_for(request).unwrap());
        assert_eq!(batch.unwrap().events.len(), 1);
    }
    assert_eq!(network.client.retries(), 0);
}

/// Other answers filled the output while the query ran. Its reply was dropped each time, until the timeout.
#[test]
fn a_query_is_answered_beside_requests_that_keep_the_output_full() {
    for load in [poll(), query(1)] {
        for (millis, bytes) in [(10, 1), (10, 20_000), (300, 20_000)] {
            let mut network = slow_network();
            let replies = &mut network.hosts[0].replies;
            replies.insert(0, (Span(0), LARGE_BYTES));
            replies.insert(1, (Span::from_millis(millis), bytes));
            let reply = reply_beside(&mut network, query(1), &load);
            assert_eq!(reply.into_bytes().len(), bytes);
        }
    }
}
