//! The limits on the number, the size and the memory of requests.

use raft_core::remote::PortOutput;
use raft_core::remote::internal::Budget;
use raft_core::{ClusterId, Time};

use super::driver::Driver;
use super::wire;

const LARGE_BYTES: usize = 100_000;

/// Returns a port whose memory is too small for two large requests.
fn small_port() -> Driver {
    Driver::new(|options| {
        options.request_bytes_max = LARGE_BYTES as u64;
        options.memory_bytes_max = 170_000;
    })
}

#[test]
fn a_request_beyond_the_limit_of_its_group_waits_for_an_answer() {
    let mut driver = Driver::new(|options| {
        options.host_cluster = Some(ClusterId(1));
        options.requests_max = 2;
    });
    let link = driver.connect();
    for (id, group) in [(1, 7), (2, 7), (3, 8), (4, 7)] {
        driver.send(link, id, &wire::in_group(group, &wire::command(1)));
    }
    let works = driver.take_works();
    assert_eq!(works.len(), 3);

    driver.reply(&works[2], 1);
    assert!(driver.take_works().is_empty());
    driver.reply(&works[0], 1);
    assert_eq!(driver.take_works().len(), 1);
}

#[test]
fn answered_requests_do_not_count_as_waiting_bytes() {
    let mut driver = Driver::new(|options| options.waiting_bytes_max = 10_000);
    let link = driver.connect();
    driver.send(link, 1, &wire::command(1));
    let _unanswered = driver.take_work();
    for id in 2..10 {
        driver.send(link, id, &wire::command(4_000));
        let work = driver.take_work();
        driver.reply(&work, 1);
    }
    assert_eq!(driver.read(link).len(), 8);
}

#[test]
fn a_host_takes_a_command_of_exactly_the_largest_size() {
    let mut driver = Driver::new(|options| {
        options.host_cluster = Some(ClusterId(1));
        options.request_bytes_max = LARGE_BYTES as u64;
    });
    let link = driver.connect();
    driver.send(link, 1, &wire::in_group(7, &wire::command(LARGE_BYTES)));
    assert!(driver.take_work().is_write());
}

#[test]
fn a_request_occupies_memory_from_its_first_bytes_until_its_answer_is_read() {
    let mut driver = small_port();
    let link = driver.connect();
    let frame = wire::request(1, &wire::command(LARGE_BYTES));
    for part in [&frame[..100], &frame[100..]] {
        driver.upload(link, part);
        assert_eq!(driver.port.memory_bytes() / 1_000, 100);
    }

    let work = driver.take_work();
    driver.reply(&work, 1);
    driver.read(link);
    assert_eq!(driver.port.memory_bytes(), 0);
}

/// A client may occupy only as much as stays free for others, and its earlier requests count.
#[test]
fn a_large_request_waits_until_it_fits_beside_the_earlier_ones_of_its_client() {
    let mut driver = Driver::new(|options| {
        options.request_bytes_max = LARGE_BYTES as u64;
        options.memory_bytes_max = 250_000;
    });
    let link = driver.connect();
    driver.send(link, 1, &wire::command(LARGE_BYTES));
    let first = driver.take_work();
    let frame = wire::request(2, &wire::command(LARGE_BYTES));
    let rest = driver.upload(link, &frame);
    assert!(!rest.is_empty());

    driver.reply(&first, 1);
    assert!(driver.upload(link, rest).is_empty());
    assert_eq!(driver.take_works().len(), 1);
}

/// Returns whether a client is refused that sends all but `missing` bytes of a large request, while another waits for its memory.
fn loses_its_memory(missing: usize) -> bool {
    let mut driver = small_port();
    let first = driver.connect();
    let second = driver.connect();
    let frame = wire::request(1, &wire::command(LARGE_BYTES));
    driver.upload(first, &frame[..frame.len() - missing]);
    assert!(!driver.upload(second, &frame).is_empty());
    driver.run_for(10_000);
    let is_refusal =
        |output: &PortOutput| matches!(output, PortOutput::Refused(link, _) if *link == first);
    driver.outputs.iter().any(is_refusal)
}

#[test]
fn a_stalled_upload_loses_its_memory_to_another_client() {
    assert!(loses_its_memory(1));
}

#[test]
fn a_client_that_waits_for_the_server_keeps_its_memory() {
    assert!(!loses_its_memory(0));
}

#[test]
fn a_budget_schedules_a_check_only_when_it_is_exceeded() {
    let mut budget = Budget::new(100);
    let mut counted = 0;
    budget.count(&mut counted, 100, false, Time(0));
    assert_eq!(budget.next_check(), None);
    budget.count(&mut counted, 101, false, Time(0));
    assert!(budget.next_check().is_some());
}
