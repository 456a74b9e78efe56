//! Requests to replicas that hang, behind ports that answer.

use raft_core::Span;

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
