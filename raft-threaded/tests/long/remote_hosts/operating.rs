//! The procedures of an administrator in another process: `HostAdmin`, and the backup of all groups.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crossbeam_channel::unbounded;
use raft_core::groups::{GroupHosts, GroupInfo, ProcedureError};
use raft_core::replica::{Described, Simple};
use raft_core::{GroupId, NodeId};
use raft_threaded::{
    AdminError, Force, HostAdmin, Password, RemoteAdmin, RemoteError, RemoteHosts,
};

use super::fixture::{Hosts, List, PATIENCE, ids, push, start_host};
use crate::support::sizes::sized;
use crate::support::{eventually, free_port, kill_host};

fn numbers(remote: &RemoteHosts, group: u64) -> Vec<u64> {
    remote
        .group::<Simple<List>>(GroupId(group))
        .query(&Described(()))
        .unwrap()
}

fn list(admin: &HostAdmin) -> Vec<GroupInfo> {
    eventually("a leader in each group", || {
        let groups = admin.list().unwrap().groups;
        groups
            .iter()
            .all(|info| info.leader.is_some())
            .then_some(groups)
    })
}

#[test]
fn a_client_of_a_drained_host_follows_its_groups() {
    let (deletions, deleted) = unbounded();
    let hosts = Hosts::start_with(4, true, |options| {
        let (deletions, data) = (deletions.clone(), options.data.clone());
        options.on_deleted(move |group| deletions.send((data.clone(), group.0)).unwrap());
    });
    hosts.fill(4);
    let remote = hosts.administrator(1);
    let admin = remote.admin();
    let report = admin.drain(NodeId(1), &ids([4]), |_| {}).unwrap();
    assert_eq!((report.total, report.finished), (4, 4));
    for info in list(&admin) {
        assert_eq!(
            (info.hosts.voters, info.stores),
            (ids([2, 3, 4]), ids([2, 3, 4]))
        );
        assert_eq!(numbers(&remote, info.group.0), [info.group.0]);
    }
    let mut deleted = Vec::from_iter(deleted.try_iter());
    deleted.sort();
    assert_eq!(
        deleted,
        [0, 1, 2, 3].map(|group| (hosts.settings[0].0.data.clone(), group))
    );

    admin.set_group_hosts(GroupId(1), &ids([1])).unwrap();
    let info = admin.group(GroupId(1)).unwrap().unwrap();
    assert_eq!((info.stores, info.leader), (ids([1]), Some(NodeId(1))));
    admin.remove_group(GroupId(1)).unwrap();
    assert_eq!(admin.group(GroupId(1)), Ok(None));
}

/// The hosts stopped after they had restored a group. The error of the restore said that nothing was done.
#[test]
fn a_restore_that_loses_its_hosts_has_an_unknown_outcome() {
    let mut hosts = Hosts::start(1, false);
    hosts.create(1, &[1]);
    let folder = hosts.folder.path().join("backup");
    let patient = hosts.administrator(1);
    list(&patient.admin());
    patient.backup_all(&folder, |_| {}).unwrap();
    patient.admin().remove_group(GroupId(1)).unwrap();

    hosts.options.timeout = Duration::from_millis(200);
    let remote = hosts.administrator(1);
    // On a busy machine, a request may time out before the call reports any progress.
    let result = eventually("a restore that is under way", || {
        let result = remote.restore_all(&folder, |_, former| former, |_| hosts.hosts.clear());
        hosts.hosts.is_empty().then_some(result)
    });
    assert!(
        matches!(result, Err(AdminError::Remote(RemoteError::Unknown { .. }))),
        "{result:?}"
    );
}

#[test]
fn an_interrupted_replacement_is_noticed() {
    let mut hosts = Hosts::with_short_timeout(4);
    hosts.fill(3);
    kill_host(hosts.hosts.remove(2));
    let admin = hosts.hosts[0].admin();
    // A program has crashed between these steps of a replacement by hand.
    eventually("two voters", || {
        let _ = hosts.hosts[0].detach(GroupId(1), NodeId(3));
        (admin.group(GroupId(1)).unwrap()?.hosts.voters == ids([1, 2])).then_some(())
    });
    let wanted = (0..3).map(|group| (GroupId(group), ids([1, 2, 4])));
    admin.replace(NodeId(3), NodeId(4), wanted, |_| {}).unwrap();
    let voters = list(&admin).into_iter().map(|info| info.hosts.voters);
    assert_eq!(Vec::from_iter(voters), vec![ids([1, 2, 4]); 3]);
}

/// Returns the term of each group, and whether a host leads it.
fn terms(hosts: &Hosts, place: usize) -> BTreeMap<GroupId, (u64, bool)> {
    let host = &hosts.hosts[place];
    let own = Some(NodeId(place as u64 + 1));
    host.groups()
        .map(|status| (status.group, (status.term.0, status.leader == own)))
        .collect()
}

/// Stops the load also if a check fails.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn a_rolling_restart_fails_no_request_and_causes_no_election_by_timeout() {
    // `RAFT_ROLLING_GROUPS` sets another number.
    let groups =
        std::env::var("RAFT_ROLLING_GROUPS").map_or(sized(6, 30), |text| text.parse().unwrap());
    let mut hosts = Hosts::start(3, false);
    let remote = hosts.fill(groups);
    let admin = remote.admin();
    let (is_over, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                let client = |group| remote.group::<Simple<List>>(GroupId(group)).to_async();
                let replies =
                    Vec::from_iter((0..groups).map(|group| client(group).propose(&Described(0))));
                let length = rounds.load(Ordering::SeqCst) + 2;
                for reply in replies {
                    assert_eq!(
                        reply.wait().unwrap().len() as u64,
                        length,
                        "each command is applied once"
                    );
                }
                rounds.fetch_add(1, Ordering::SeqCst);
                thread::park_timeout(PATIENCE / 1_000);
            }
        });
        let _stop_load = SetOnDrop(&is_over);
        for (place, node) in ids([1, 2, 3]).into_iter().enumerate() {
            eventually("a host that may stop", || admin.check_stop(node).ok());
            let before = terms(&hosts, place);
            let report = remote.stop(node, PATIENCE).unwrap();
            assert!(report.is_complete(), "{report}");
            hosts.hosts.remove(place).wait().unwrap();

            let since = rounds.load(Ordering::SeqCst);
            eventually("writes without the host", || {
                (rounds.load(Ordering::SeqCst) >= since + 2).then_some(())
            });
            // The host led nothing when it stopped, so a transfer has begun each new term.
            let expected = before
                .iter()
                .map(|(group, (term, led))| (*group, term + u64::from(*led)));
            let found = terms(&hosts, 0)
                .into_iter()
                .map(|(group, (term, _))| (group, term));
            assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
            let (options, port) = &hosts.settings[place];
            hosts.hosts.insert(place, start_host(node, options, port));
        }
        admin.balance_leaders().unwrap();
    });
    let listed = list(&admin);
    let led = ids([1, 2, 3]).into_iter().map(|host| {
        listed
            .iter()
            .filter(|info| info.leader == Some(host))
            .count() as u64
    });
    let led = Vec::from_iter(led);
    assert!(
        led.iter()
            .all(|count| (groups / 3..=groups.div_ceil(3)).contains(count)),
        "{led:?}"
    );
    println!("{groups} groups, {rounds:?} writes in each, leaders: {led:?}");
}

#[test]
fn all_groups_are_restored_from_a_backup_that_was_interrupted() {
    let hosts = Hosts::start(4, false);
    let remote = hosts.fill(3);
    let (admin, folder) = (remote.admin(), hosts.folder.path().join("backup"));
    assert_eq!(remote.backup_all(&folder, |_| {}).unwrap().finished, 3);
    let again = remote.backup_all(&folder, |_| {});
    assert!(matches!(again, Err(AdminError::Folder { .. })), "{again:?}");
    fs::remove_file(folder.join("1.backup")).unwrap();
    remote.backup_all(&folder, |_| {}).unwrap();
    push(&remote.group(GroupId(0)), 9);

    let restore = || {
        remote.restore_all(
            &folder,
            |_, _| GroupHosts::of_voters(ids([2, 3, 4])),
            |_| {},
        )
    };
    (1..3).for_each(|group| admin.remove_group(GroupId(group)).unwrap());
    let Err(AdminError::Groups(failed)) = restore() else {
        panic!("a live group was restored");
    };
    assert!(
        matches!(&failed[..], [(GroupId(0), cause)] if cause.contains("exists")),
        "{failed:?}"
    );
    let fresh = hosts.administrator(4);
    push(&fresh.group(GroupId(1)), 9);
    admin.remove_group(GroupId(0)).unwrap();
    restore().unwrap();
    assert_eq!(
        [0, 1, 2].map(|group| numbers(&fresh, group)),
        [vec![0], vec![1, 9], vec![2]]
    );
    assert!(
        list(&admin)
            .iter()
            .all(|info| info.stores == ids([2, 3, 4]))
    );

    admin.set_group_hosts(GroupId(2), &ids([1, 2, 3])).unwrap();
    restore().unwrap();
    assert_eq!(list(&admin)[2].stores, ids([1, 2, 3]), "a later move stays");
    admin.remove_group(GroupId(0)).unwrap();
    let unknown = remote.restore_all(&folder, |_, _| GroupHosts::of_voters(ids([1, 9])), |_| {});
    assert_eq!(unknown, Err(ProcedureError::UnknownHost(NodeId(9)).into()));
    assert_eq!(admin.group(GroupId(0)), Ok(None));
}

/// Regression: the repetition kept the file of a removed group, and succeeded. The backup lacked all writes of the new group.
#[test]
fn a_repeated_backup_names_a_group_that_was_created_again() {
    let hosts = Hosts::start(1, false);
    hosts.create(1, &[1]);
    hosts.create(2, &[1]);
    let remote = hosts.administrator(1);
    for list_name in ["groups.json", "groups.partial.json"] {
        let folder = hosts.folder.path().join(format!("backup-{list_name}"));
        list(&remote.admin());
        remote.backup_all(&folder, |_| {}).unwrap();
        // An interrupted call leaves the same state.
        fs::remove_file(folder.join("2.backup")).unwrap();
        fs::rename(folder.join("groups.json"), folder.join(list_name)).unwrap();
        let former = fs::read(folder.join("1.backup")).unwrap();

        remote.admin().remove_group(GroupId(1)).unwrap();
        hosts.create(1, &[1]);
        let repeated = remote.backup_all(&folder, |_| {});
        let Err(AdminError::Groups(failed)) = &repeated else {
            panic!("{list_name}: {repeated:?}");
        };
        assert!(
            matches!(&failed[..], [(GroupId(1), cause)] if cause.contains("created again")),
            "{failed:?}"
        );
        assert_eq!(fs::read(folder.join("1.backup")).unwrap(), former);
    }
}

#[test]
fn a_backup_without_a_host_counts_only_once_it_is_repeated_with_that_host() {
    let mut hosts = Hosts::with_short_timeout(2);
    hosts.create(1, &[1]);
    hosts.create(2, &[2]);
    let remote = hosts.administrator(1);
    list(&remote.admin());
    hosts.stop_last();
    let folder = hosts.folder.path().join("backup");
    let first = remote.backup_all(&folder, |_| {});
    assert!(matches!(first, Err(AdminError::Incomplete(_))), "{first:?}");
    let refused = remote
        .restore_all(&folder, |_, former| former, |_| {})
        .unwrap_err();
    assert!(refused.to_string().contains("may lack groups"), "{refused}");
    hosts.start_last();
    list(&remote.admin());
    assert_eq!(remote.backup_all(&folder, |_| {}).unwrap().finished, 2);
    assert!(folder.join("2.backup").exists());
}

#[test]
fn a_partial_backup_keeps_the_groups_of_a_host_that_is_lost_later() {
    let mut hosts = Hosts::with_short_timeout(3);
    hosts.create(1, &[1]);
    hosts.create(2, &[2]);
    let remote = hosts.administrator(1);
    list(&remote.admin());
    let folder = hosts.folder.path().join("backup");
    hosts.stop_last();
    let first = remote.backup_all(&folder, |_| {});
    assert!(matches!(first, Err(AdminError::Incomplete(_))), "{first:?}");
    hosts.stop_last();
    let second = remote.backup_all(&folder, |_| {});
    assert!(
        matches!(&second, Err(AdminError::Groups(failed)) if failed[0].0 == GroupId(2)),
        "{second:?}"
    );
    fs::rename(
        folder.join("groups.partial.json"),
        folder.join("groups.json"),
    )
    .unwrap();

    let others = Hosts::start(1, false);
    let remote = others.administrator(1);
    let restored = remote.restore_all(&folder, |_, _| GroupHosts::of_voters(ids([1])), |_| {});
    assert_eq!(restored.unwrap().finished, 2);
}

#[test]
fn a_repeated_restore_gives_a_group_with_one_voter_its_other_hosts() {
    let hosts = Hosts::start(3, false);
    let remote = hosts.fill(1);
    let folder = hosts.folder.path().join("backup");
    remote.backup_all(&folder, |_| {}).unwrap();
    remote.admin().remove_group(GroupId(0)).unwrap();
    // An interrupted restore leaves the same state.
    let alone = |_, _| GroupHosts::of_voters(ids([2]));
    remote.restore_all(&folder, alone, |_| {}).unwrap();
    remote
        .restore_all(&folder, |_, former| former, |_| {})
        .unwrap();
    assert_eq!(list(&remote.admin())[0].hosts.voters, ids([1, 2, 3]));
}

#[test]
fn a_client_learns_the_new_port_of_a_host_that_it_was_given() {
    let mut hosts = Hosts::start(2, false);
    let remote = hosts.administrator(2);
    for host in ids([1, 2]) {
        remote.status(host).unwrap();
    }
    hosts.stop_last();
    let port = &mut hosts.settings[1].1;
    port.listen.set_port(free_port());
    // It also has to take a backup that is larger than its largest request.
    port.request_bytes_max = 2_000;
    hosts.start_last();
    remote.status(NodeId(2)).unwrap();

    hosts.create(1, &[2]);
    let client = hosts.hosts[1]
        .client(GroupId(1))
        .unwrap()
        .with_timeout(PATIENCE);
    for _ in 0..250 {
        client.propose(Described(u64::MAX)).unwrap();
    }
    let folder = hosts.folder.path().join("backup");
    remote.backup_all(&folder, |_| {}).unwrap();
    assert!(fs::metadata(folder.join("1.backup")).unwrap().len() > 2_000);
    remote.admin().remove_group(GroupId(1)).unwrap();
    remote
        .restore_all(&folder, |_, former| former, |_| {})
        .unwrap();
    assert_eq!(numbers(&hosts.administrator(1), 1).len(), 250);
}

/// The guide asked for the most recent replica, and no status showed which that is.
#[test]
fn a_group_without_a_majority_continues_at_the_replica_with_the_highest_last_entry() {
    let hosts = Hosts::start(4, false);
    let group = GroupId(1);
    hosts.create(1, &[1, 2, 3, 4]);
    push(&hosts.client(1), 5);
    let cluster = hosts.client(1).position().unwrap().cluster;
    let (survivors, lost) = hosts.hosts.split_at(2);
    for host in lost {
        host.delete(group, Force::Yes).unwrap();
    }

    let mut options = hosts.options(1);
    options.password = Some(Password::from_secret("admin").unwrap());
    let admin = RemoteAdmin::new(options).unwrap();
    let mut ranked = Vec::from_iter(survivors);
    ranked.sort_by_cached_key(|host| {
        eventually("equal local and remote statuses", || {
            let local = host.groups().next()?;
            let remote = admin.status(host.id()).unwrap();
            let last = (remote.last_term, remote.last_index);
            (last == (local.last_term, local.last_index)).then_some(last)
        })
    });
    let chosen = ranked[1].client(group).unwrap();
    chosen.solo(cluster, Force::Yes).unwrap();
    assert_eq!(
        eventually("the data", || chosen.query(Described(())).ok()),
        [5]
    );

    ranked[0].delete(group, Force::Yes).unwrap();
    eventually("the new members", || {
        ranked[1]
            .admin()
            .set_group_hosts(group, &ids([1, 2, 3]))
            .ok()
    });
    assert_eq!(push(&hosts.client(1), 6), [5, 6]);
}
