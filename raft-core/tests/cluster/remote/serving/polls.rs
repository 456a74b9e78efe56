//! The time and the memory of polls that have no news.

use raft_core::remote::Subscriber;
use raft_core::replica::Filter;
use raft_core::{GroupId, Span};

use super::super::network::Network;
use super::driver::{Driver, START};
use super::wire;

#[test]
fn a_port_wakes_up_to_answer_a_poll_at_the_end_of_its_wait() {
    let mut driver = Driver::new(|_| {});
    let link = driver.connect();
    driver.send(link, 1, &wire::poll(START, Span::from_millis(200), 1));
    // A poll ends up to a quarter early.
    driver.run_for(149);
    assert!(driver.port.unsent(link).is_empty());
    driver.run_for(51);
    let answers = driver.read(link);
    assert_eq!(answers.len(), 1);
    assert_eq!(answers[0].kind, wire::REPLY);
}

#[test]
fn the_wait_of_a_poll_does_not_count_for_its_timeout() {
    let mut network = Network::new(1, 1 << 20);
    let poll = Subscriber::new(START, Filter::ALL).poll();
    // The first poll ends as soon as the port knows the roster.
    let first = network.ask(0, poll.clone());
    network.wait_for(first).unwrap();

    let asked = network.now;
    let timeout = Span::from_millis(200);
    let second = network.client.ask(asked, Some(GroupId(0)), poll, timeout);
    network.wait_for(second).unwrap();
    assert!(network.now > asked + timeout);
}

#[test]
fn the_polls_of_a_client_occupy_at_most_half_as_much_memory_as_stays_free() {
    const KEY_BYTES: usize = 4_000;
    let mut driver = Driver::new(|options| {
        options.request_bytes_max = 10_000;
        options.memory_bytes_max = 120_000;
    });
    let link = driver.connect();
    let poll = wire::poll(START, Span::from_millis(10_000), KEY_BYTES);
    for id in 1..=12 {
        driver.send(link, id, &poll);
    }

    // The tenth poll is the first that exceeds a third of the memory.
    let answers = driver.read(link);
    let failed = Vec::from_iter(answers.iter().map(|answer| answer.id));
    assert_eq!(failed, [11, 12]);
    assert!(answers.iter().all(|answer| answer.kind == wire::NOT_DONE));
}
