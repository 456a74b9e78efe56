//! Another cluster takes over the address of a host that has stopped, or the id of a group.

use std::time::Duration;

use raft_core::replica::{Described, Filter};
use raft_core::{ClusterId, GroupId, NodeId};
use raft_threaded::{Force, Password, RemoteAdmin, RemoteError, RemoteHosts};

use super::fixture::{CLUSTER, Hosts, Lists, push};
use crate::support::eventually;

const OTHER: ClusterId = ClusterId(8);

/// Stops the second of two hosts, and gives its address to host 2 of another cluster, which has the
/// groups 1 and 3.
fn take_over(ours: &mut Hosts) -> Hosts {
    let other = Hosts::start_in(OTHER, 2, false, |_| {});
    other.create(1, &[1, 2]);
    other.create(3, &[1, 2]);
    ours.stop_last();
    let port = ours.settings[1].1.clone();
    other.hosts[1].serve_clients(port).unwrap();
    other
}

/// Repeats a call until it fails because of the other cluster. It must never succeed.
fn check_refusal<T: std::fmt::Debug>(call: impl Fn() -> Result<T, String>) {
    let cause = format!("found one of cluster {OTHER}");
    eventually("the cause", || {
        call().unwrap_err().contains(&cause).then_some(())
    });
}

/// The other cluster acknowledged the writes, which the client's own never got.
#[test]
fn writes_stay_in_their_cluster_at_given_and_learned_addresses() {
    for given in [1, 2] {
        let mut ours = Hosts::start(2, false);
        ours.hosts[1]
            .create(GroupId(1), &[ours.hosts[1].id()])
            .unwrap();
        ours.create(3, &[1]);
        let remote = ours.administrator(given);
        let used: Lists = remote.group(GroupId(1));
        eventually("the second host", || used.query(&Described(())).ok());
        push(&used, 1);

        let other = take_over(&mut ours);
        let used = used.with_timeout(Duration::from_millis(200));
        // A new group with an odd id begins at the second host.
        assert_eq!(push(&remote.group(GroupId(3)), 3), [3]);
        // The first host may have stopped naming the address, so the cause varies.
        assert!(used.propose(&Described(2)).is_err());
        for group in [1, 3] {
            assert_eq!(other.client(group).query(&Described(())), Ok(vec![]));
        }
    }
}

/// `remove_group` deleted the other cluster's group.
#[test]
fn a_new_administrator_who_names_the_cluster_leaves_another_one_alone() {
    let mut ours = Hosts::start(2, false);
    let other = take_over(&mut ours);
    let mut options = ours.options.clone();
    options.nodes.remove(0);
    options.host_cluster = Some(CLUSTER);
    options.password = Some(Password::from_secret("admin").unwrap());
    options.timeout = Duration::from_millis(200);
    let of_servers = Lists::new(options.clone());
    assert!(matches!(of_servers, Err(RemoteError::Refused(_))));

    let remote = RemoteHosts::new(options).unwrap();
    let folder = ours.folder.path().join("backup");
    check_refusal(|| {
        remote
            .admin()
            .remove_group(GroupId(1))
            .map_err(|error| error.to_string())
    });
    check_refusal(|| {
        remote
            .backup_all(&folder, |_| {})
            .map_err(|error| error.to_string())
    });
    assert_eq!(push(&other.client(1), 1), [1]);
}

/// A group was created again behind an open connection, and its former clients went on in the new one.
#[test]
fn clients_stay_with_their_group_but_a_backup_of_all_groups_has_the_present_one() {
    let hosts = Hosts::start(1, false);
    let group = GroupId(1);
    hosts.create(1, &[1]);
    let remote = hosts.administrator(1);
    push(&remote.group(group), 1);
    let reader = hosts.client(1);
    let start = reader.position().unwrap();
    let mut options = hosts.options(1);
    options.password = Some(Password::from_secret("admin").unwrap());
    let admin = RemoteAdmin::new(options).unwrap();
    admin.status(NodeId(1)).unwrap();

    hosts.hosts[0].delete(group, Force::Yes).unwrap();
    hosts.create(1, &[1]);
    let new = hosts.client(1);
    assert_eq!(push(&new, 7), [7]);
    let folder = hosts.folder.path().join("backup");
    assert_eq!(remote.backup_all(&folder, |_| {}).unwrap().finished, 1);
    let folder = hosts.folder.path().join("stale");
    assert_eq!(
        remote.backup_all_stale(&folder, |_| {}).unwrap().finished,
        1
    );

    let writer: Lists = remote.group(group);
    let mut watch = reader.watch::<Described<u64>>(start, Filter::ALL);
    let errors = [
        writer.propose(&Described(2)).unwrap_err().to_string(),
        reader.query(&Described(())).unwrap_err().to_string(),
        reader.query_stale(&Described(())).unwrap_err().to_string(),
        watch.wait().unwrap_err().to_string(),
        admin.status(NodeId(1)).unwrap_err().to_string(),
    ];
    let (own, other) = (start.cluster, new.position().unwrap().cluster);
    for error in errors {
        let cause = format!("cluster {own}, found one of cluster {other}");
        assert!(error.contains(&cause), "{error}");
    }
    assert_eq!(new.query(&Described(())), Ok(vec![7]));
}
