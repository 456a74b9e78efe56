//! Remote calls while the cluster lives: hosts are closed, dead or just started, and groups change.

use std::time::Duration;

use raft_core::groups::{GroupsError, ProcedureError};
use raft_core::replica::Described;
use raft_core::{GroupId, NodeId};
use raft_threaded::{AdminError, RemoteClient};

use super::fixture::{Hosts, Lists, ids, push};

#[test]
fn a_host_stays_closed_across_a_restart_until_it_is_opened() {
    let mut hosts = Hosts::start(4, false);
    let remote = hosts.fill(1);
    let backup = hosts.folder.path().join("one.backup");
    hosts.hosts[0]
        .client(GroupId(0))
        .unwrap()
        .backup(&backup)
        .unwrap();
    remote.set_closed(NodeId(4), true).unwrap();
    hosts.stop_last();
    hosts.start_last();

    let closed = &hosts.hosts[3];
    assert!(closed.status().unwrap().closed);
    let refusal = Err(AdminError::Group(GroupsError::Closed(NodeId(4))));
    assert_eq!(hosts.hosts[0].create(GroupId(8), &ids([4])), refusal);
    assert_eq!(closed.restore(GroupId(9), &backup), refusal);
    let drained = remote.admin().drain(NodeId(1), &ids([4]), |_| {});
    let expected = [(GroupId(0), ProcedureError::Closed(NodeId(4)))];
    assert!(
        matches!(&drained, Err(AdminError::Incomplete(report)) if report.unfinished == expected),
        "{drained:?}"
    );

    closed.set_closed(false).unwrap();
    hosts.stop_last();
    hosts.start_last();
    remote.admin().drain(NodeId(1), &ids([4]), |_| {}).unwrap();
}

/// A callback that waited, for example for the status of a dead host, kept the polls from the host.
/// That gave the call up after ten seconds.
#[test]
fn a_call_goes_on_while_its_callback_waits_or_asks_other_hosts() {
    let hosts = Hosts::start(4, false);
    let remote = hosts.fill(120);
    let mut totals = Vec::new();
    let drained = remote.admin().drain(NodeId(1), &ids([4]), |report| {
        remote.status(NodeId(totals.len() as u64 % 4 + 1)).unwrap();
        if totals.is_empty() {
            crossbeam_channel::after(Duration::from_secs(12))
                .recv()
                .unwrap();
        }
        totals.push(report.total);
    });
    assert_eq!(drained.unwrap().finished, 120);
    assert!(
        !totals.is_empty() && totals.iter().all(|total| [0, 120].contains(total)),
        "{totals:?}"
    );
}

/// One removed tenant made the folder impossible to finish.
#[test]
fn a_backup_follows_the_groups_that_are_removed_moved_or_created_again() {
    const GROUPS: u64 = 150;
    let hosts = Hosts::start(4, false);
    let remote = hosts.fill(GROUPS);
    let [removed, moved, recreated] = [1, 2, 3].map(|back| GroupId(GROUPS - back));
    let admin = remote.admin();
    let folder = hosts.folder.path().join("backup");
    // The workers cannot reach the last groups before these calls have begun to change them.
    let mut is_first = true;
    let saved = remote.backup_all(&folder, |_| {
        if std::mem::take(&mut is_first) {
            let gone = raft_core::groups::Procedure::Remove([removed, recreated].into());
            admin.run(gone, |_| {}).unwrap();
            admin.set_group_hosts(moved, &ids([4])).unwrap();
            admin.create_all([(recreated, ids([4]))]).unwrap();
            push(&hosts.client(recreated.0), 7);
        }
    });
    let saved = saved.unwrap();

    let all = (0..GROUPS).map(GroupId).collect();
    admin
        .run(raft_core::groups::Procedure::Remove(all), |_| {})
        .unwrap();
    let restored = remote
        .restore_all(&folder, |_, former| former, |_| {})
        .unwrap();
    assert_eq!(restored.finished, saved.finished);
    assert!(saved.finished as u64 >= GROUPS - 2);
    assert_eq!(push(&hosts.client(moved.0), 1), [moved.0 % 100, 1]);
}

#[test]
fn a_repeated_backup_leaves_out_a_group_that_was_removed_since() {
    let hosts = Hosts::start(3, false);
    let remote = hosts.fill(3);
    let folder = hosts.folder.path().join("backup");
    remote.backup_all(&folder, |_| {}).unwrap();
    // As after an interrupted call.
    for group in [1, 2] {
        std::fs::remove_file(folder.join(format!("{group}.backup"))).unwrap();
        remote.admin().remove_group(GroupId(group)).unwrap();
    }
    hosts.create(2, &[1]);
    push(&hosts.client(2), 9);
    assert_eq!(remote.backup_all(&folder, |_| {}).unwrap().total, 2);

    for group in [0, 2] {
        remote.admin().remove_group(GroupId(group)).unwrap();
    }
    assert_eq!(
        remote
            .restore_all(&folder, |_, former| former, |_| {})
            .unwrap()
            .total,
        2
    );
    assert_eq!(push(&hosts.client(2), 1), [9, 1]);
}

#[test]
fn a_backup_is_not_completed_with_the_groups_of_another_cluster() {
    let hosts = Hosts::start(3, false);
    let folder = hosts.folder.path().join("backup");
    hosts.fill(2).backup_all(&folder, |_| {}).unwrap();
    std::fs::remove_file(folder.join("1.backup")).unwrap();

    let others = Hosts::start_in(raft_core::ClusterId(8), 3, false, |_| {});
    let refused = others.fill(2).backup_all(&folder, |_| {}).unwrap_err();
    assert!(
        refused.to_string().contains("another cluster of hosts"),
        "{refused}"
    );
    assert!(!folder.join("1.backup").exists());
}

/// Its client got a final refusal, because the host had not learned the other ports yet.
#[test]
fn a_host_that_has_just_started_does_not_deny_a_group() {
    let mut hosts = Hosts::start(4, false);
    hosts.fill(1);
    hosts.stop_last();
    hosts.start_last();
    let mut options = hosts.options(0);
    options.nodes.drain(..3);
    let client: Lists = RemoteClient::new(options).unwrap();
    assert_eq!(client.query(&Described(())), Ok(vec![0]));
}
