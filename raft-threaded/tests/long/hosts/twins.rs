//! One id, two groups.

use raft_core::groups::GroupsError;
use raft_core::{GroupId, NodeId};
use raft_threaded::{AdminError, Force, HealthIssue};

use super::Hosts;
use crate::support::eventually;

const GROUP: GroupId = GroupId(0);

/// Returns two hosts. The group was created on host 1, has the sum 5, and has moved to host 2.
fn with_a_moved_group() -> Hosts {
    let hosts = Hosts::new(2).with_groups(0);
    hosts.host(1).create(GROUP, &[NodeId(1)]).unwrap();
    hosts.add(1, 0, 5);
    eventually("the attachment", || {
        hosts.host(1).attach(GROUP, NodeId(2)).ok()
    });
    eventually("the removal", || {
        // An attempt with an unknown outcome may have succeeded, so only the deletion counts.
        let _ = hosts.host(2).detach(GROUP, NodeId(1));
        hosts.host(1).delete(GROUP, Force::No).ok()
    });
    hosts
}

/// Regression: both made a second group with the same id, from which clients read.
#[test]
fn neither_a_repeated_creation_nor_a_restore_makes_a_twin_of_a_group_that_has_moved() {
    let mut hosts = with_a_moved_group();
    let backup = hosts.folder.path().join("backup");
    assert_eq!(hosts.sum(2, 0), 5);
    hosts.client(2, 0).backup(&backup).unwrap();
    hosts.stop(1);
    hosts.start(1);
    let host = hosts.host(1);
    for result in [
        host.create(GROUP, &[NodeId(1)]),
        host.restore(GROUP, &backup),
    ] {
        let Err(AdminError::Group(GroupsError::OtherCluster { host, .. })) = result else {
            panic!("expected a refusal, found {result:?}");
        };
        assert_eq!(host, NodeId(2));
    }
    assert_eq!(host.groups().count(), 0);
}

#[test]
fn a_twin_that_was_created_while_a_host_was_down_is_trouble_until_it_is_deleted() {
    let mut hosts = with_a_moved_group();
    let options = hosts.options.get_mut(&1).unwrap();
    options.groups.requires_all_answers = false;
    hosts.stop(1);
    hosts.start(1);
    hosts.stop(2);
    hosts.host(1).create(GROUP, &[NodeId(1)]).unwrap();
    hosts.start(2);
    for (host, other) in [(1, 2), (2, 1)] {
        let expected = Some(HealthIssue::Twin(NodeId(other)));
        eventually("the trouble", || {
            (hosts.group(host, 0).trouble == expected).then_some(())
        });
    }
    hosts.host(1).delete(GROUP, Force::Yes).unwrap();
    eventually("its end", || {
        hosts.group(2, 0).trouble.is_none().then_some(())
    });
    assert_eq!(hosts.sum(2, 0), 5);
}

/// The host has the store and lists the group, but answered that the id is free. Clients of the twin read 0 instead of 5.
#[test]
fn a_store_whose_replica_did_not_start_keeps_its_id() {
    let mut hosts = with_a_moved_group();
    assert_eq!(hosts.sum(2, 0), 5);
    let refuses = &hosts.probes[&2].refuses;
    refuses.store(true, std::sync::atomic::Ordering::SeqCst);
    for host in [1, 2] {
        hosts.stop(host);
        hosts.start(host);
    }
    assert!(hosts.group(2, 0).trouble.is_some());
    let result = hosts.host(1).create(GROUP, &[NodeId(1)]);
    assert!(result.is_err(), "a twin has the sum {}", hosts.sum(1, 0));
    hosts.host(2).delete(GROUP, Force::Yes).unwrap();
    assert_eq!(hosts.host(1).create(GROUP, &[NodeId(1)]), Ok(()));
}
