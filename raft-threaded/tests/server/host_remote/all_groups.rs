//! One client of all groups: `RemoteHosts`. `long` has the tests with more load.

use super::fixture::{Hosts, Lists, PATIENCE, push, watch};
use crate::support::{eventually, next_number};
use raft_core::replica::Described;
use raft_core::{GroupId, Span};
use raft_threaded::{Force, RemoteError, RemoteHosts};

/// No timeout ends an attempt, so a request that waited behind those of the stuck group would fail at any machine speed.
#[test]
fn one_client_serves_other_groups_while_a_host_holds_the_requests_of_one() {
    let mut hosts = Hosts::start_with(2, false, |options| {
        options.set_election_timeout(Span::from_secs(600));
    });
    hosts.options.patience = 10 * PATIENCE;
    hosts.options.nodes.truncate(1);
    hosts.options.follows_members = false;
    // A question can be lost while the hosts connect, and these timeouts leave no time to repeat it.
    for host in &hosts.hosts {
        eventually("a link", || host.status()?.links.pop()?.is_up.then_some(()));
    }
    hosts.create(1, &[1, 2]);
    hosts.create(2, &[1]);
    for group in [1, 2] {
        let client = hosts.hosts[0].client(GroupId(group)).unwrap();
        eventually("a leader", || client.campaign().ok());
    }
    let remote = RemoteHosts::new(hosts.options.clone()).unwrap();
    let stuck: Lists = remote.group(GroupId(1)).with_timeout(10 * PATIENCE);
    let other: Lists = remote.group(GroupId(2));
    push(&stuck, 0);
    push(&other, 0);

    hosts.stop_last();
    let retries = stuck.retries();
    let queries = Vec::from_iter((0..3_000).map(|_| stuck.to_async().query(&Described(()))));
    let mut numbers = watch(&other);
    assert_eq!(push(&other, 1), [0, 1]);
    assert_eq!(other.query(&Described(())).unwrap(), [0, 1]);
    assert_eq!(next_number(&mut numbers), 1);
    assert_eq!(stuck.retries(), retries, "no attempt has made room");

    hosts.hosts[0].delete(GroupId(1), Force::Yes).unwrap();
    for query in queries {
        assert!(matches!(query.wait(), Err(RemoteError::Refused(_))));
    }
}

#[test]
fn one_client_is_refused_only_for_the_group_that_no_host_has() {
    let hosts = Hosts::start(1, false);
    hosts.create(1, &[1]);
    let error = RemoteHosts::new(hosts.options(1)).unwrap_err();
    assert!(error.to_string().contains("unset `RemoteOptions::group`"));

    let remote = RemoteHosts::new(hosts.options.clone()).unwrap();
    let later: Lists = remote.group(GroupId(9));
    // This request opens the connection.
    let refused = later.to_async().propose(&Described(1));
    assert_eq!(push(&remote.group(GroupId(1)), 2), [2]);
    let error = refused.wait().unwrap_err();
    assert!(
        matches!(&error, RemoteError::Refused(why) if why.contains("group 9")),
        "{error}"
    );
    hosts.create(9, &[1]);
    assert_eq!(push(&later, 3), [3]);
}
