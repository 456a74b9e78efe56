//! Lease reads on a host whose driving thread was paused.

use std::sync::mpsc;

use raft_core::replica::Described;
use raft_core::{Consistency, Span};

use super::{Hosts, PATIENCE};
use crate::support::eventually;

#[test]
fn a_read_that_arrives_during_a_pause_does_not_use_the_lease_from_before() {
    let mut hosts = Hosts::new(3);
    for options in hosts.options.values_mut() {
        options.node.lease_promise = Span::from_millis(200);
    }
    let hosts = hosts.with_groups(1);
    let old = eventually("a leader", || hosts.group(1, 0).leader).0;
    let client = hosts.client(old, 0);
    // This round of heartbeats also renews the lease.
    hosts.sum(old, 0);
    let (pauses, paused) = mpsc::channel();
    let (resume, resumed) = mpsc::channel::<()>();
    let pause = move |_| {
        pauses.send(()).unwrap();
        let _ = resumed.recv();
    };
    client.submit(Described(0), pause).unwrap();
    paused.recv_timeout(PATIENCE).unwrap();

    assert_eq!(hosts.add(old % 3 + 1, 0, 1), 1);
    let read = client
        .to_async()
        .query_with(Consistency::Lease, Described(false));
    drop(resume);
    assert_ne!(read.wait(), Ok(0));
}
