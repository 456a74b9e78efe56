//! Remote clients while nodes are down or cut off.

#![cfg(feature = "tls")]

use std::time::Duration;

use raft_core::NodeId;
use raft_core::replica::{Described, Filter};
use raft_threaded::{RemoteError, WatchError};

use crate::host_remote::fixture::Hosts;
use crate::ledgers::Ledgers;
use crate::support::{LedgerClient, Numbers, append, eventually, kill_host, network_options};

const SHORT: Duration = Duration::from_millis(200);

/// Returns a client of node 1 with little patience, and without a timeout.
fn impatient(cluster: &Ledgers) -> LedgerClient {
    let mut options = cluster.options(1);
    options.patience = SHORT;
    options.timeout = Duration::MAX;
    LedgerClient::new(options).unwrap()
}

/// The node answered, so the client read its old state for as long as the partition lasted.
#[test]
fn stale_reads_leave_a_node_that_is_cut_off() {
    let cluster = Ledgers::with_short_timeout(3);
    let client = impatient(&cluster);
    client.query(&Described(())).unwrap();
    cluster.network.cut_off(NodeId(1));
    cluster.remote(2).propose(&append("", 1)).unwrap();
    eventually("the new state", || {
        (client.query_stale(&Described(())).unwrap().reply == [1]).then_some(())
    });
}

/// The subscriber waited for the dead member until its timeout, without a sign that its copy was old.
#[test]
fn a_gap_is_reported_while_a_member_is_down() {
    let mut cluster = Ledgers::with_event_bytes(network_options(), &[0; 3]);
    let client = impatient(&cluster);
    let start = client.position().unwrap();
    cluster.servers.remove(&3);
    client.propose(&append("", 1)).unwrap();
    let mut numbers: Numbers = client.watch(start, Filter::ALL);
    let result = numbers.wait_timeout(Duration::from_secs(60));
    assert!(matches!(result, Err(WatchError::Gap(_))), "{result:?}");
}

/// The error named only a host that never had a replica.
#[test]
fn a_client_of_hosts_names_the_missing_leader() {
    let mut hosts = Hosts::start(3, false);
    hosts.create(7, &[1, 2]);
    let client = hosts.client(7);
    client.position().unwrap();
    kill_host(hosts.hosts.remove(1));
    eventually("an error that names the leader", || {
        let error = client
            .with_timeout(SHORT)
            .query(&Described(()))
            .unwrap_err()
            .to_string();
        assert!(!error.contains("no replica"), "{error}");
        (error.contains("leader") || error.contains("majority")).then_some(())
    });
}

/// Requests that met a restart of the only host failed at once, because its replica "was deleted, or has halted".
#[test]
fn a_host_that_stops_refuses_no_request_for_good() {
    let mut hosts = Hosts::start(1, false);
    hosts.create(7, &[1]);
    let client = hosts.client(7);
    client.propose(&Described(0)).unwrap();
    let start = client.position().unwrap();
    let client = client.with_timeout(SHORT).to_async();
    let mut numbers: Numbers = client.watch(start, Filter::key("quiet"));
    assert_eq!(numbers.wait_timeout(Duration::ZERO), Ok(None));
    let writes = [(); 100].map(|()| client.propose(&Described(1)));
    kill_host(hosts.hosts.remove(0));
    for error in writes.into_iter().filter_map(|write| write.wait().err()) {
        assert!(!matches!(error, RemoteError::Refused(_)), "{error}");
        assert!(!error.to_string().contains("halted"), "{error}");
    }
    let event = numbers.wait();
    assert!(
        matches!(event, Err(WatchError::Unavailable(_))),
        "{event:?}"
    );
}
