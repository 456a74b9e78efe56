//! Requests to replicas that hang, behind ports that answer.

use raft_core::remote::{AdminRequest, Task, TaskError, Work};
use raft_core::{Span, Term};

use super::network::{Network, query};

/// Checks that a burst of queries leaves a hanging node in about the client's patience.
fn check_failover(queries: usize, bytes: usize) {
    let mut network = Network::new(2, 1 << 20);
    network.hosts[1].replies.insert(0, (Span(0), 1));
    for _ in 0..queries {
        network.ask(0, query(bytes));
    }
    network.run_for(Span::from_millis(4_000));
    assert_eq!(network.results.values().flatten().count(), queries);
}

#[test]
fn queries_leave_a_node_that_hangs() {
    check_failover(100, 1);
}

/// The port stopped reading for lack of memory, so no withdrawal arrived. Its signs of life kept the requests from the healthy
/// nodes until their timeout.
#[test]
fn queries_leave_a_node_that_hangs_with_its_memory_full() {
    check_failover(60, 10_000);
    check_failover(10, 100_000);
}

/// After one large reply, the replies that a stuck group might give took all memory, and no other group was served.
#[test]
fn the_expected_replies_of_a_stuck_group_do_not_stop_other_groups() {
    let mut network = Network::new(1, 256 << 20);
    network.hosts[0].replies.insert(0, (Span(0), 1 << 20));
    let large = network.ask(0, Task::order(None, AdminRequest::Status));
    network.wait_for(large).unwrap();
    for _ in 0..300 {
        network.ask(1, Task::position());
    }
    network.run_for(Span::from_millis(1_500));
    for _ in 0..3 {
        let healthy = network.ask(0, query(1));
        network.run_for(Span::from_millis(100));
        assert!(matches!(network.results.get(&healthy), Some(Ok(_))));
    }
}

/// The restart of a node that a query had stopped sent this query to the next node.
#[test]
fn a_query_that_was_found_hanging_is_not_repeated_when_its_link_ends() {
    let mut network = Network::new(3, 1 << 20);
    let request = network.ask(0, query(1));
    network.run_for(Span::from_millis(100));
    let hanging = std::mem::take(&mut network.hosts[0].unanswered);
    Work::while_executing(&hanging, || network.run_for(Span::from_millis(10_000)));
    network.reset_links();
    let error = network.wait_for(request).unwrap_err();
    assert!(network.hosts.iter().all(|host| host.unanswered.is_empty()));
    assert!(
        matches!(&error, TaskError::Refused(why) if why.contains("executing this request")),
        "{error}"
    );
}

/// A stale read waited behind a query that needed a leader, and then failed with it.
#[test]
fn a_stale_read_passes_queries_that_wait_for_a_leader() {
    let mut network = Network::new(1, 1 << 20);
    network.ask(0, query(1));
    network.ask(0, query(1));
    network.run_for(Span::from_millis(100));
    network.hosts[0].replies.insert(0, (Span(0), 1));
    let stale = [(); 3].map(|()| network.ask(0, Task::query_stale(&())));
    network.run_for(Span::from_millis(100));
    for request in stale {
        assert!(matches!(network.results.get(&request), Some(Ok(_))));
    }
}

/// After one large reply, only 17 queries began in each 50 ms, and a healthy group waited two seconds behind the stuck ones.
#[test]
fn a_query_soon_passes_those_of_many_stuck_groups() {
    let mut network = Network::new(1, 256 << 20);
    network.hosts[0].replies.insert(0, (Span(0), 1 << 20));
    let large = network.ask(0, query(1));
    network.wait_for(large).unwrap();
    network.hosts[0].replies.insert(0, (Span(0), 1));
    for group in 1..1_000 {
        network.ask(group, query(1));
    }
    let healthy = network.ask(0, query(1));
    network.run_for(Span::from_millis(400));
    assert!(matches!(network.results.get(&healthy), Some(Ok(_))));
}

/// A small query waited until a slow link had carried all large replies of another group.
#[test]
fn the_replies_of_one_group_leave_a_slow_link_to_others() {
    let mut network = Network::new(1, 256 << 20);
    network.step_bytes = 2_000;
    network.hosts[0]
        .replies
        .extend([(0, (Span(0), 200_000)), (1, (Span(0), 1))]);
    for _ in 0..20 {
        network.ask(0, query(1));
    }
    network.run_for(Span::from_millis(500));
    let small = network.ask(1, query(1));
    network.wait_for(small).unwrap();
    assert!(
        network.results.len() <= 7,
        "{} replies",
        network.results.len()
    );
}

/// A proxy took the whole request at once. The client heard nothing while it arrived, and began again at the next node.
#[test]
fn a_slow_upload_behind_a_buffer_is_not_given_up() {
    let mut network = Network::new(1, 256 << 20);
    network.upload_bytes = Some(1_000);
    network.hosts[0].replies.insert(0, (Span(0), 1));
    let large = network.ask(0, query(1_000_000));
    network.wait_for(large).unwrap();
    assert_eq!(network.client.retries(), 0);
}

/// An order whose reply could not be read ended as `Refused`, which told the administrator that it had no effect.
#[test]
fn an_order_with_an_unreadable_reply_has_taken_effect() {
    let mut network = Network::new(1, 1 << 20);
    network.hosts[0].replies.insert(0, (Span(0), 0));
    let mut error_of = |order| {
        let request = network.ask(0, Task::order(None, order));
        let mut reply = network.wait_for(request).unwrap();
        reply.take_value::<Term>().unwrap_err()
    };
    let changing = error_of(AdminRequest::Transfer(None));
    assert!(matches!(changing, TaskError::ReplyLost(_)), "{changing}");
    let reading = error_of(AdminRequest::Status);
    assert!(matches!(reading, TaskError::Refused(_)), "{reading}");
}
