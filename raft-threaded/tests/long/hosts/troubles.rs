//! The list of troubles of a hosted replica, and what the host makes of it.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use raft_core::replica::Described;
use raft_core::{GroupId, NodeId};
use raft_threaded::{Force, HealthIssue};

use super::Hosts;
use crate::support::eventually;

/// Lets a snapshot of group 0 on host 1 fail, and returns its trouble.
fn fail_snapshot(hosts: &Hosts) -> HealthIssue {
    // No session: its end is a later entry, and a new replica is loading until that is applied.
    let client = hosts.client(1, 0).without_retries();
    eventually("a write", || client.propose(Described(1)).ok());
    hosts.probes[&1].has_no_image.store(true, Ordering::SeqCst);
    hosts.client(1, 0).snapshot().unwrap_err();
    let trouble = hosts.group(1, 0).trouble.unwrap();
    let has_cause =
        matches!(&trouble, HealthIssue::SnapshotsFail(cause) if cause.contains("no image today"));
    assert!(has_cause, "{trouble}");
    trouble
}

/// Watches a replica for longer than a host keeps the state for its clients. `Host::groups` does not count as a use.
fn expect_while_idle(hosts: &Hosts, troubles: &[HealthIssue]) {
    #[expect(clippy::disallowed_methods, reason = "the check holds at any time")]
    let start = Instant::now();
    eventually("an idle replica", || {
        assert_eq!(hosts.group(1, 0).troubles, troubles);
        (start.elapsed() > Duration::from_millis(2_500)).then_some(())
    });
}

/// Regression: the replica had no trouble and no metric while its log grew, and forgot the cause after an idle second.
#[test]
fn a_replica_shows_why_its_snapshots_fail_until_one_succeeds() {
    let mut hosts = Hosts::new(1);
    let port = crate::support::free_port();
    #[cfg(feature = "metrics")]
    {
        hosts.options.get_mut(&1).unwrap().metrics = Some(([127, 0, 0, 1], port).into());
    }
    let hosts = hosts.with_groups(1);
    let trouble = fail_snapshot(&hosts);
    expect_while_idle(&hosts, &[trouble]);
    let cause = hosts.client(1, 0).status().unwrap().snapshot_failure;
    assert!(cause.unwrap().contains("no image today"));
    let status = hosts.host(1).status().unwrap();
    assert_eq!((status.failing_snapshots, status.unavailable), (1, 0));
    #[cfg(feature = "metrics")]
    {
        let (_, metrics) = crate::support::get(port, "/metrics").unwrap();
        assert!(metrics.contains("\nraft_failing_snapshot_replicas 1\n"));
        let (_, ready) = crate::support::get(port, "/ready").unwrap();
        assert_eq!(ready, "ok, but 1 of 1 replicas are in trouble\n");
    }

    hosts.probes[&1].has_no_image.store(false, Ordering::SeqCst);
    hosts.client(1, 0).snapshot().unwrap();
    assert_eq!(hosts.group(1, 0).troubles, []);
}

#[test]
fn a_new_replica_does_not_inherit_the_failure_of_a_deleted_one() {
    let hosts = Hosts::new(1).with_groups(1);
    let trouble = fail_snapshot(&hosts);
    expect_while_idle(&hosts, &[trouble]);
    hosts.host(1).delete(GroupId(0), Force::Yes).unwrap();
    hosts.host(1).create(GroupId(0), &[NodeId(1)]).unwrap();
    assert_eq!(hosts.client(1, 0).status().unwrap().snapshot_failure, None);
}
