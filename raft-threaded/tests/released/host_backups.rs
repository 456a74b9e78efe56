//! The folder of `backup_all`: its list of groups with their hosts, and a file for each group.

use std::fs;
use std::path::Path;

use raft_core::{ClusterId, GroupId};
use raft_threaded::{ClientPort, Password, RemoteHosts, RemoteOptions};

use super::hosts::{self, CLUSTER, HOSTS, PATIENCE, TextHost, add, create, texts};
use super::support::eventually;

const ON_BOTH: GroupId = GroupId(1);
/// The second host is a learner. The id is too large for many readers of JSON.
const WITH_LEARNER: GroupId = GroupId(u64::MAX - 1);
/// It has no commands, and only the first host has it.
const EMPTY: GroupId = GroupId(0);

/// Starts empty hosts, and returns them with an administrator once they are linked.
fn start(data: &Path, cluster: ClusterId) -> ([TextHost; 2], RemoteHosts) {
    hosts::init(data, cluster);
    let hosts = hosts::start(data, |_, _| {});
    let mut port = ClientPort::new(([127, 0, 0, 1], 0).into());
    port.admin_password = Some(Password::from_secret("admin").unwrap());
    let serve = |host: &TextHost| host.serve_clients(port.clone()).unwrap().to_string();
    let mut options = RemoteOptions::new(hosts.iter().map(serve));
    options.password = Some(Password::from_secret("admin").unwrap());
    options.timeout = PATIENCE;
    let remote = RemoteHosts::new(options).unwrap();
    eventually("both hosts to answer", || {
        (remote.admin().list().ok()?.answered.len() == HOSTS.len()).then_some(())
    });
    (hosts, remote)
}

pub(super) fn write(folder: &Path) {
    let data = tempfile::tempdir().unwrap();
    let (hosts, remote) = start(data.path(), CLUSTER);
    add(&create(&hosts, ON_BOTH, &HOSTS), "größer");
    create(&hosts, EMPTY, &HOSTS[..1]);
    let with_learner = create(&hosts, WITH_LEARNER, &HOSTS);
    eventually("a learner", || with_learner.demote(HOSTS[1]).ok());
    add(&with_learner, "first");
    add(&with_learner, "second");
    eventually("the backup", || remote.backup_all(folder, |_| {}).ok());
    assert_eq!(fs::read_dir(folder).unwrap().count(), 4);
}

pub(super) fn check(folder: &Path) {
    let data = tempfile::tempdir().unwrap();
    let (hosts, remote) = start(data.path(), CLUSTER);
    remote
        .restore_all(folder, |_, former| former, |_| {})
        .unwrap();
    assert!(texts(&hosts[0], EMPTY).is_empty());
    for host in &hosts {
        assert_eq!(texts(host, ON_BOTH), ["größer"]);
        assert_eq!(texts(host, WITH_LEARNER), ["first", "second"]);
    }
    let members = hosts[0]
        .groups()
        .map(|status| (status.group, status.voters, status.learners));
    let expected = [
        (EMPTY, vec![HOSTS[0]], vec![]),
        (ON_BOTH, HOSTS.to_vec(), vec![]),
        (WITH_LEARNER, vec![HOSTS[0]], vec![HOSTS[1]]),
    ];
    assert_eq!(Vec::from_iter(members), expected);
}

/// Writes a folder in which the file of one group is missing.
pub(super) fn write_interrupted(folder: &Path) {
    write(folder);
    fs::remove_file(folder.join(format!("{}.backup", EMPTY.0))).unwrap();
}

/// Checks that the backup is continued neither with other hosts, nor with another group of the
/// same id. Only the ids of clusters in its list tell them apart.
pub(super) fn check_interrupted(folder: &Path) {
    let refusal = |cluster: ClusterId| {
        let data = tempfile::tempdir().unwrap();
        let (hosts, remote) = start(data.path(), cluster);
        add(&create(&hosts, ON_BOTH, &HOSTS), "another life");
        format!("{:?}", remote.backup_all(folder, |_| {}).unwrap_err())
    };
    let at_other_hosts = refusal(ClusterId(CLUSTER.0 + 1));
    let is_foreign = at_other_hosts.contains("another cluster of hosts");
    assert!(is_foreign, "{at_other_hosts}");
    let at_own_hosts = refusal(CLUSTER);
    assert!(at_own_hosts.contains("created again"), "{at_own_hosts}");
}
