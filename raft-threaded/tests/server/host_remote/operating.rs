//! The procedures of an administrator in another process. `long` has the longer ones.

use super::fixture::{Hosts, ids, push};
use crate::support::{eventually, kill_host};
use raft_core::groups::ProcedureError;
use raft_core::{ClusterId, GroupId, NodeId};
use raft_threaded::{AdminError, RemoteError, RemoteHosts, init_host};
use std::fs;
use std::time::Duration;

#[test]
fn procedures_need_the_password_of_the_administrator() {
    let hosts = Hosts::start(1, true);
    hosts.create(1, &[1]);
    let refused = RemoteHosts::new(hosts.options.clone())
        .unwrap()
        .admin()
        .remove_group(GroupId(1));
    assert!(
        matches!(refused, Err(AdminError::Remote(RemoteError::Refused(_)))),
        "{refused:?}"
    );
    assert!(hosts.hosts[0].admin().group(GroupId(1)).unwrap().is_some());
}

/// The hosts stopped in the middle of a call. Its error said that nothing was done, and that nothing would be.
#[test]
fn a_call_that_loses_its_hosts_has_an_unknown_outcome() {
    let mut hosts = Hosts::start(2, false);
    hosts.create(1, &[1]);
    // The drain cannot end without its target.
    hosts.stop_last();
    hosts.options.timeout = Duration::from_millis(200);
    let admin = hosts.administrator(1).admin();
    // On a busy machine, a request may time out before the call reports any progress.
    let result = eventually("a call that is under way", || {
        let result = admin.drain(NodeId(1), &ids([2]), |_| hosts.hosts.clear());
        hosts.hosts.is_empty().then_some(result)
    });
    assert!(
        matches!(result, Err(AdminError::Remote(RemoteError::Unknown { .. }))),
        "{result:?}"
    );
}

#[test]
fn a_host_is_replaced_under_its_own_id() {
    let mut hosts = Hosts::start(3, false);
    let remote = hosts.fill(3);
    let admin = remote.admin();
    hosts.stop_last();
    let data = &hosts.settings[2].0.data;
    fs::remove_dir_all(data).unwrap();
    init_host(NodeId(3), ClusterId(7), data).unwrap();
    hosts.start_last();
    let Err(AdminError::Incomplete(report)) = admin.check_stop(NodeId(1)) else {
        panic!("host 1 may stop, although host 3 has no replicas");
    };
    assert_eq!(
        report.unfinished,
        [0, 1, 2].map(|group| (GroupId(group), ProcedureError::Unfit(NodeId(3))))
    );

    assert_eq!(
        admin
            .replace(NodeId(3), NodeId(3), [], |_| {})
            .unwrap()
            .finished,
        3
    );
    admin.check_stop(NodeId(1)).unwrap();
    kill_host(hosts.hosts.remove(0));
    assert_eq!(push(&remote.group(GroupId(2)), 9), [2, 9]);
}
