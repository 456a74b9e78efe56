//! The number of queries that run at once, and the withdrawal of requests.

use raft_core::remote::{Failure, LinkId, PortInput, Response};
use raft_core::{ClusterId, Span};

use super::driver::Driver;
use super::wire;

/// The unread answers from which queries wait.
const ROOM_BYTES: usize = 20_000;
const LARGE_BYTES: usize = 30_000;

/// The results of a withdrawal.
const RELEASED: u8 = 0;
const DELAYED: u8 = 2;

/// Withdraws a request if the port has had it for this time, and returns the result.
fn withdraw(driver: &mut Driver, link: LinkId, id: u64, millis: u64) -> u8 {
    driver.send(link, id, &wire::withdrawal(Span::from_millis(millis)));
    let answers = driver.read(link);
    let result = answers.iter().find(|answer| answer.kind == wire::WITHDRAWN);
    result.expect("a withdrawal is answered at once").fields[0]
}

#[test]
fn the_window_of_queries_doubles_in_each_round() {
    let mut driver = Driver::new(|_| {});
    let link = driver.connect();
    for id in 1..=15 {
        driver.send(link, id, &wire::query());
    }
    for expected in [1, 2, 4, 8] {
        let works = driver.take_works();
        assert_eq!(works.len(), expected);
        for work in &works {
            driver.reply(work, 1);
        }
    }
}

/// Regression: queries at a node that was cut off timed out one after another.
#[test]
fn queued_queries_fail_with_the_one_before_them() {
    let mut driver = Driver::new(|_| {});
    let link = driver.connect();
    for id in 1..=5 {
        driver.send(link, id, &wire::query());
    }
    let first = driver.take_work();
    let response = Response::failed(Failure::NotDone, "no leader");
    driver.handle(PortInput::Done(first.id(), response));
    let kinds = Vec::from_iter(driver.read(link).iter().map(|answer| answer.kind));
    assert_eq!(kinds, [wire::NOT_DONE; 5]);
    assert!(driver.take_works().is_empty());
}

#[test]
fn queries_reserve_their_whole_replies_again_after_the_output_was_full() {
    let mut driver = Driver::new(|options| {
        options.host_cluster = Some(ClusterId(1));
        options.waiting_bytes_max = ROOM_BYTES;
    });
    let link = driver.connect();
    driver.send(link, 1, &wire::in_group(1, &wire::query()));
    let first = driver.take_work();
    driver.reply(&first, LARGE_BYTES);
    driver.read(link);

    // The expected reply of one query takes all room. When its group does not answer, the next ones reserve a quarter each.
    for id in 2..=10 {
        driver.send(link, id, &wire::in_group(id, &wire::query()));
    }
    let _stuck = driver.take_work();
    driver.run_for(50);
    let works = driver.take_works();
    assert_eq!(works.len(), 3);

    driver.reply(&works[0], LARGE_BYTES);
    for work in &works[1..] {
        let response = Response::failed(Failure::Refused, "an invalid query");
        driver.handle(PortInput::Done(work.id(), response));
    }
    assert!(driver.take_works().is_empty());
    driver.read(link);
    assert_eq!(driver.take_works().len(), 1);
}

#[test]
fn a_request_is_released_once_it_has_the_age_that_the_withdrawal_names() {
    let mut driver = Driver::new(|_| {});
    let link = driver.connect();
    driver.send(link, 1, &wire::query());
    driver.run_for(99);
    assert_eq!(withdraw(&mut driver, link, 1, 100), DELAYED);
    driver.run_for(1);
    assert_eq!(withdraw(&mut driver, link, 1, 100), RELEASED);
}

#[test]
fn the_age_of_a_queued_query_counts_from_when_its_client_has_caught_up() {
    let mut driver = Driver::new(|options| options.waiting_bytes_max = ROOM_BYTES);
    let link = driver.connect();
    for id in 1..=3 {
        driver.send(link, id, &wire::query());
    }
    let first = driver.take_work();
    driver.reply(&first, LARGE_BYTES);
    driver.run_for(500);
    driver.read(link);
    let _second = driver.take_work();

    driver.run_for(299);
    assert_eq!(withdraw(&mut driver, link, 3, 300), DELAYED);
    driver.run_for(1);
    assert_eq!(withdraw(&mut driver, link, 3, 300), RELEASED);
}
