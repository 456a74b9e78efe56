//! Creations and backups while hosts are silent, added or forgotten.

use std::fs;

use raft_core::groups::GroupsError;
use raft_core::replica::{Described, Simple};
use raft_core::{GroupId, NodeId, Span};
use raft_threaded::{AdminError, Host, RemoteHosts, init_first_host};

use super::fixture::{Hosts, List, PATIENCE, ids, push, start_host, start_single_host};
use crate::support::eventually;

fn linked(host: &Host<Simple<List>>) -> Vec<NodeId> {
    Vec::from_iter(host.status().unwrap().links.iter().map(|link| link.host))
}

/// Starts the first host, whose place in the list is free, with its present settings.
fn start_first(hosts: &mut Hosts) {
    let (options, port) = &hosts.settings[0];
    hosts.hosts.insert(0, start_host(NodeId(1), options, port));
}

/// Replaces the groups by those of a backup, and returns the numbers in group 1.
fn restored(remote: &RemoteHosts, folder: &std::path::Path) -> Vec<u64> {
    for info in remote.admin().list().unwrap().groups {
        remote.admin().remove_group(info.group).unwrap();
    }
    let on_first = |_, _| raft_core::groups::GroupHosts::of_voters(ids([1]));
    remote.restore_all(folder, on_first, |_| {}).unwrap();
    let client = remote.group::<Simple<List>>(GroupId(1));
    client.query(&Described(())).unwrap()
}

/// Regression: while the only host of a group restarted, `create` made a second group with its id.
#[test]
fn no_group_is_created_or_restored_until_a_silent_host_is_forgotten() {
    let mut hosts = Hosts::with_short_timeout(2);
    hosts.create(7, &[2]);
    push(&hosts.client(7), 5);
    let backup = hosts.folder.path().join("backup");
    let client = hosts.hosts[1].client(GroupId(7)).unwrap();
    eventually("a backup", || client.backup(&backup).ok());
    hosts.hosts.clear();
    hosts.settings[0].0.groups.call_timeout = Span::from_millis(1_000);
    start_first(&mut hosts);

    let first = &hosts.hosts[0];
    let refusal = Err(AdminError::Group(GroupsError::NotSurveyed(NodeId(2))));
    assert_eq!(first.create(GroupId(7), &ids([1])), refusal);
    assert_eq!(first.restore(GroupId(7), &backup), refusal);
    let own = (NodeId(1), hosts.settings[0].0.listen.to_string());
    first.set_hosts([own]).unwrap();
    assert_eq!(first.restore(GroupId(7), &backup), Ok(()));
}

/// Regression: a host that restarted with its earlier list had forgotten the added one. While that
/// was down, `backup_all` reported success without its groups.
#[test]
fn a_backup_misses_an_added_host_also_after_a_restart_with_the_old_list() {
    let mut hosts = Hosts::with_short_timeout(2);
    hosts.create(2, &[2]);
    hosts.hosts.clear();
    hosts.settings[0].0.hosts.remove(&NodeId(2));
    start_first(&mut hosts);

    let folder = hosts.folder.path().join("backup");
    let remote = hosts.administrator(1);
    let result = remote.backup_all(&folder, |_| {});
    let Err(AdminError::Incomplete(report)) = &result else {
        panic!("expected a silent host, found {result:?}");
    };
    assert_eq!(report.silent, [NodeId(2)].into());
    assert!(!folder.join("groups.json").exists());

    hosts.start_last();
    eventually("the backup", || remote.backup_all(&folder, |_| {}).ok());
    assert!(folder.join("2.backup").exists());
}

#[test]
fn a_forgotten_host_stays_so_with_the_old_options_and_on_a_host_that_was_down() {
    let mut hosts = Hosts::with_short_timeout(3);
    hosts.stop_last();
    hosts.stop_last();
    let mut list = hosts.settings[0].0.hosts.clone();
    list.remove(&NodeId(3));
    hosts.hosts[0].set_hosts(list).unwrap();
    hosts.hosts.clear();

    hosts.start_last();
    assert_eq!(linked(&hosts.hosts[0]), ids([2]));
    hosts.start_last();
    eventually("the news", || {
        (linked(&hosts.hosts[1]) == ids([1])).then_some(())
    });

    // The second host has stored what it has learned.
    hosts.hosts.clear();
    let (options, port) = &hosts.settings[1];
    assert_eq!(linked(&start_host(NodeId(2), options, port)), ids([1]));
}

#[test]
fn a_damaged_list_of_hosts_is_refused_with_advice() {
    let mut hosts = Hosts::start(1, false);
    hosts.stop_last();
    let options = &hosts.settings[0].0;
    let file = options.data.join("hosts.json");
    let text = fs::read_to_string(&file).unwrap();
    let expected =
        r#"{"format":1,"roster":{"1":{"changes":0,"is_forgotten":false}},"addresses":{"1":"#;
    assert!(text.starts_with(expected), "{text}");

    fs::write(&file, &text[..20]).unwrap();
    let error = start_single_host(options).unwrap_err().to_string();
    assert!(error.contains("remove that file"), "{error}");
    fs::remove_file(&file).unwrap();
    start_single_host(options).unwrap();
}

/// Regression: the repetition kept the files of the first call, and succeeded without the writes and
/// the groups since.
#[test]
fn a_repeated_backup_has_the_writes_and_groups_since_the_first_call() {
    let hosts = Hosts::start(1, false);
    let remote = hosts.administrator(1);
    for group in [1, 2] {
        hosts.create(group, &[1]);
        push(&remote.group(GroupId(group)), 5);
    }
    let folder = hosts.folder.path().join("backup");
    remote.backup_all(&folder, |_| {}).unwrap();
    // As after an interrupted call.
    fs::remove_file(folder.join("2.backup")).unwrap();

    push(&remote.group(GroupId(1)), 6);
    hosts.create(3, &[1]);
    push(&remote.group(GroupId(3)), 7);
    assert_eq!(remote.backup_all(&folder, |_| {}).unwrap().finished, 3);
    assert_eq!(restored(&hosts.administrator(1), &folder), [5, 6]);
}

#[test]
fn only_a_stale_backup_saves_a_group_that_has_lost_its_majority() {
    let mut hosts = Hosts::with_short_timeout(2);
    hosts.create(1, &[1, 2]);
    let client = hosts.hosts[0]
        .client(GroupId(1))
        .unwrap()
        .with_timeout(PATIENCE);
    client.propose(Described(5)).unwrap();
    // A query waits until this replica has applied the command.
    client.query(Described(())).unwrap();
    hosts.stop_last();
    eventually("no leader", || {
        hosts.hosts[0]
            .groups()
            .next()
            .filter(|group| group.leader.is_none())
    });

    let folder = hosts.folder.path().join("backup");
    let remote = hosts.administrator(1);
    let refused = remote.backup_all(&folder, |_| {});
    assert!(matches!(refused, Err(AdminError::Groups(_))), "{refused:?}");
    let report = remote.backup_all_stale(&folder, |_| {}).unwrap();
    assert_eq!((report.finished, report.silent), (1, [NodeId(2)].into()));

    let others = Hosts::start(1, false);
    assert_eq!(restored(&others.administrator(1), &folder), [5]);
}

/// Regression: the backup succeeded with the writes of only one of the two groups.
#[test]
fn a_backup_fails_for_a_group_with_a_twin() {
    let mut hosts = Hosts::with_short_timeout(2);
    hosts.create(1, &[2]);
    hosts.hosts.clear();
    hosts.settings[0].0.groups.requires_all_answers = false;
    hosts.start_last();
    hosts.create(1, &[1]);
    hosts.start_last();

    let remote = hosts.administrator(1);
    eventually("both hosts", || {
        remote
            .admin()
            .list()
            .ok()
            .filter(|list| list.silent.is_empty())
    });
    let folder = hosts.folder.path().join("backup");
    let error = remote.backup_all(&folder, |_| {}).unwrap_err().to_string();
    assert!(error.contains("different groups with this id"), "{error}");
}

/// Regression: the sample gave every cluster the same id. So a host that was started at the address
/// of another cluster's host was taken for that one.
#[test]
fn each_first_host_begins_a_cluster_that_others_refuse() {
    let mut hosts = Hosts::with_short_timeout(2);
    hosts.hosts.clear();
    let clusters = [1, 2].map(|id| {
        let data = &hosts.settings[id - 1].0.data;
        fs::remove_dir_all(data).unwrap();
        init_first_host(NodeId(id as u64), data).unwrap()
    });
    hosts.start_last();
    hosts.start_last();
    for (host, cluster) in hosts.hosts.iter().zip(clusters) {
        let status = eventually("a refusal", || {
            host.status().filter(|status| status.dropped_messages > 0)
        });
        assert_eq!((status.cluster, status.links[0].is_up), (cluster, false));
    }
}
