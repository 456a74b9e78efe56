//! The procedures of an administrator while the hosts have different versions.

use raft_core::{GroupId, NodeId};
use raft_threaded::{AdminError, Password, RemoteHosts, RemoteOptions};

use super::program::{ADMIN_PASSWORD, Machine, PATIENCE};
use crate::support::eventually;

/// A group that no host has.
const UNKNOWN: GroupId = GroupId(u64::MAX - 1);

/// Makes each call through each host. Beside a release without procedures, all of them have to name that as their cause.
pub(super) fn check(machines: &[Machine], group: GroupId, has_old_hosts: bool) {
    let all = Vec::from_iter(machines.iter().map(|machine| machine.node));
    for machine in machines {
        let mut options = RemoteOptions::new([machine.clients.to_string()]);
        options.password = Password::new(ADMIN_PASSWORD);
        options.timeout = PATIENCE;
        options.follows_members = false;
        let hosts = RemoteHosts::new(options.clone()).unwrap();
        let admin = hosts.admin();
        let folder = machine.data.with_extension("backup");
        if !has_old_hosts {
            eventually("a call that changes nothing", || {
                admin.set_group_hosts(group, &all).ok()
            });
            // A backup is read at the leader of each group, so it needs the ports of all hosts.
            options.nodes = Vec::from_iter(machines.iter().map(|host| host.clients.to_string()));
            let hosts = RemoteHosts::new(options).unwrap();
            eventually("a backup of all groups", || {
                let result = hosts.backup_all(&folder, |_| {});
                result.inspect_err(|error| println!("{error}")).ok()
            });
            assert!(folder.join(format!("{group}.backup")).exists());
            std::fs::remove_dir_all(&folder).unwrap();
            continue;
        }
        let results: [Result<(), AdminError>; 9] = [
            admin.list().map(drop),
            admin.group(group).map(drop),
            admin.set_group_hosts(group, &all[1..]),
            admin.remove_group(UNKNOWN),
            admin.drain(NodeId(1), &all, |_| {}).map(drop),
            admin.replace(NodeId(1), NodeId(1), [], |_| {}).map(drop),
            admin.balance_leaders().map(drop),
            admin.check_stop(NodeId(1)),
            hosts.backup_all(&folder, |_| {}).map(drop),
        ];
        for (call, result) in results.iter().enumerate() {
            let has_reason = result
                .as_ref()
                .is_err_and(|error| error.to_string().contains("runs an earlier release"));
            assert!(
                has_reason,
                "call {call} at host {}: {result:?}",
                machine.node
            );
        }
    }
}
