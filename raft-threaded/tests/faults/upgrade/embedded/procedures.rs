//! The procedures of an administrator while the hosts have different versions.

use raft_core::GroupId;
use raft_threaded::{Password, RemoteHosts, RemoteOptions};

use super::program::{ADMIN_PASSWORD, Machine, PATIENCE};
use crate::support::eventually;

/// Runs a procedure and a backup of all groups through each host.
pub(super) fn check(machines: &[Machine], group: GroupId) {
    let all = Vec::from_iter(machines.iter().map(|machine| machine.node));
    for machine in machines {
        let mut options = RemoteOptions::new([machine.clients.to_string()]);
        options.password = Some(Password::from_secret(ADMIN_PASSWORD).unwrap());
        options.timeout = PATIENCE;
        options.follows_members = false;
        let hosts = RemoteHosts::new(options.clone()).unwrap();
        let admin = hosts.admin();
        let folder = machine.data.with_extension("backup");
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
    }
}
