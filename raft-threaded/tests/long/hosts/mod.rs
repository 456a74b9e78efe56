//! `Host`: many groups in one process.

mod direct_calls;
mod evidence;
mod leases;
mod limits;
mod read_errors;
mod space;
mod troubles;
mod twins;
mod verdicts;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use raft_core::groups::GroupsError;
use raft_core::replica::{Applied, Described, Filter, Outbox, Simple, SimpleMachine};
use raft_core::wal::InspectedFile;
use raft_core::{ClusterId, GroupId, NodeId, RoleKind, Span};
use raft_threaded::{
    AdminError, Client, ClientError, Force, GroupStatus, HealthIssue, Host, HostOptions,
    InitialMember, Joiner, MemberRole, Server, ServerOptions, init, init_host, inspect_host,
};
use tempfile::TempDir;

use crate::support::{eventually, free_port, kill_host};

const PATIENCE: Duration = Duration::from_secs(60);
const ALL: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// Commands with which the state machines on host 1 wait for the gate, and panic.
const HANG: u64 = 1_000;
const PANIC: u64 = 2_000;
/// A query that panics.
const BAD: bool = true;

/// The switches that a test shares with the state machines of one host.
#[derive(Default)]
struct Probe {
    gate: Mutex<()>,
    is_faulty: AtomicBool,
    refuses: AtomicBool,
    has_no_image: AtomicBool,
    dropped: AtomicU64,
}

struct Sum(u64, Outbox, Arc<Probe>);

impl SimpleMachine for Sum {
    type Command = u64;
    type Query = bool;
    type Reply = u64;
    type Image = u64;

    fn apply(&mut self, Applied { command, .. }: Applied<u64>) -> u64 {
        if self.2.is_faulty.load(Ordering::SeqCst) {
            assert!(command != PANIC, "a planned panic");
            drop((command == HANG).then(|| self.2.gate.lock()));
        }
        self.0 += command;
        self.1.emit("sum", &Described(self.0));
        self.0
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.1)
    }

    fn query(&self, is_bad: &bool) -> u64 {
        assert!(!is_bad, "a bad query");
        self.0
    }

    fn image(&self) -> u64 {
        assert!(
            !self.2.has_no_image.load(Ordering::SeqCst),
            "no image today"
        );
        self.0
    }

    fn restore(&mut self, image: u64) {
        self.0 = image;
    }
}

impl Drop for Sum {
    fn drop(&mut self) {
        self.2.dropped.fetch_add(1, Ordering::SeqCst);
    }
}

type Sums = Host<Simple<Sum>>;

struct Hosts {
    running: BTreeMap<u64, Sums>,
    options: BTreeMap<u64, HostOptions>,
    probes: BTreeMap<u64, Arc<Probe>>,
    folder: TempDir,
}

impl Hosts {
    fn new(count: u64) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let addresses: Vec<_> = (1..=count)
            .map(|id| (NodeId(id), format!("127.0.0.1:{}", free_port())))
            .collect();
        let options = addresses.iter().map(|(node, address)| {
            let data = folder.path().join(node.to_string());
            init_host(*node, ClusterId(7), &data).unwrap();
            let mut options = HostOptions::new(data, address.parse().unwrap(), addresses.clone());
            options.log.segment_bytes = 1 << 20;
            options.node.request_timeout = Span::from_millis(2_000);
            (node.0, options)
        });
        Self {
            running: BTreeMap::new(),
            options: options.collect(),
            probes: (1..=count).map(|id| (id, Arc::default())).collect(),
            folder,
        }
    }

    /// Starts all hosts, and creates so many groups on the first three.
    fn with_groups(mut self, groups: u64) -> Self {
        for id in 1..=self.options.len() as u64 {
            self.start(id);
        }
        let hosts = &ALL[..self.options.len().min(3)];
        self.host(1)
            .create_all((0..groups).map(|group| (GroupId(group), hosts.to_vec())))
            .unwrap();
        self
    }

    fn start(&mut self, id: u64) {
        let probe = Arc::clone(&self.probes[&id]);
        let machine = move |_| {
            let is_wanted = !probe.refuses.load(Ordering::SeqCst);
            is_wanted.then(|| Simple(Sum(0, Outbox::default(), Arc::clone(&probe))))
        };
        self.running
            .insert(id, Host::start(self.options[&id].clone(), machine).unwrap());
    }

    fn stop(&mut self, id: u64) {
        kill_host(self.running.remove(&id).unwrap());
    }

    fn host(&self, id: u64) -> &Sums {
        &self.running[&id]
    }

    fn client(&self, id: u64, group: u64) -> Client<Simple<Sum>> {
        self.host(id).client(GroupId(group)).unwrap()
    }

    fn add(&self, id: u64, group: u64, amount: u64) -> u64 {
        let client = self.client(id, group).with_timeout(PATIENCE);
        client.propose(Described(amount)).unwrap()
    }

    fn sum(&self, id: u64, group: u64) -> u64 {
        eventually("a sum", || {
            self.client(id, group).query(Described(false)).ok()
        })
    }

    fn group(&self, id: u64, group: u64) -> GroupStatus {
        self.host(id)
            .groups()
            .find(|status| status.group == GroupId(group))
            .unwrap()
    }

    fn await_trouble(&self, id: u64, group: u64, trouble: &HealthIssue) {
        eventually(&trouble.to_string(), || {
            self.group(id, group)
                .trouble
                .filter(|found| found == trouble)
        });
    }

    fn await_health(&self) {
        let is_healthy = |host: &Sums| host.status().unwrap().troubled == 0;
        eventually("healthy hosts", || {
            self.running.values().all(is_healthy).then_some(())
        });
    }

    fn let_lead(&self, id: u64, group: u64) {
        eventually("the leader", || {
            let _ = self.client(id, group).campaign();
            (self.group(id, group).role == RoleKind::Leader).then_some(())
        });
    }

    fn replace(&self, at: u64, group: u64, old: u64, new: u64) {
        let (host, group) = (self.host(at), GroupId(group));
        eventually("the removal", || {
            let _ = host.detach(group, NodeId(old));
            (!self.group(at, group.0).voters.contains(&NodeId(old))).then_some(())
        });
        if self.host(old).client(group).is_ok() {
            self.host(old).delete(group, Force::Yes).unwrap();
        }
        eventually("the attachment", || host.attach(group, NodeId(new)).ok());
    }
}

#[test]
fn groups_keep_their_own_states_across_a_restart_of_all_hosts() {
    let mut hosts = Hosts::new(3).with_groups(20);
    for group in 0..20 {
        assert_eq!(hosts.add(1 + group % 3, group, group + 1), group + 1);
    }
    hosts.sum(2, 3);
    hosts.client(2, 3).snapshot().unwrap();
    (1..=3).for_each(|id| hosts.stop(id));
    (1..=3).for_each(|id| hosts.start(id));
    for group in 0..20 {
        assert_eq!(hosts.sum(2, group), group + 1);
    }
    hosts.host(3).create(GroupId(5), &ALL).unwrap();
    assert_eq!(hosts.sum(3, 5), 6, "a repeated creation changes nothing");
}

#[test]
fn idle_groups_send_and_sync_nothing_and_count_as_healthy() {
    let hosts = Hosts::new(3).with_groups(30);
    hosts.await_health();
    let work = || {
        let status = hosts.running.values().map(|host| host.status().unwrap());
        Vec::from_iter(status.map(|status| (status.group_messages, status.log_syncs)))
    };
    // Longer than the silence after which a member counts as lagging.
    eventually("a silence", || {
        let before = work();
        let (_open, never) = mpsc::channel::<()>();
        let _ = never.recv_timeout(Duration::from_millis(2_200));
        let troubled = hosts
            .running
            .values()
            .flat_map(Host::groups)
            .any(|status| status.trouble.is_some());
        (work() == before && !troubled).then_some(())
    });
    let leader = hosts.group(1, 0).leader.unwrap();
    assert_eq!(
        hosts
            .client(leader.0, 0)
            .status()
            .unwrap()
            .failures_tolerated,
        Some(1)
    );
}

#[test]
fn writes_of_many_groups_share_their_syncs() {
    let hosts = Hosts::new(1).with_groups(100);
    hosts.await_health();
    (0..100).for_each(|group| assert_eq!(hosts.sum(1, group), 0));
    let before = hosts.host(1).status().unwrap();
    // A callback submits all commands within one turn.
    let (replies, replied) = mpsc::channel();
    let clients: Vec<_> = (0..100).map(|group| hosts.client(1, group)).collect();
    let submit_all = move |_| {
        for client in clients {
            let replies = replies.clone();
            client
                .submit(Described(1), move |reply| replies.send(reply).unwrap())
                .unwrap();
        }
    };
    hosts.client(1, 0).submit(Described(0), submit_all).unwrap();
    assert_eq!(replied.iter().filter(|reply| *reply == Ok(1)).count(), 100);
    let syncs = hosts.host(1).status().unwrap().log_syncs - before.log_syncs;
    assert!(syncs <= 4, "{syncs} syncs");
}

#[test]
fn a_replica_moves_to_a_new_host_and_its_old_client_stops() {
    let hosts = Hosts::new(4).with_groups(2);
    hosts.add(1, 0, 5);
    let (group, old) = (GroupId(0), hosts.client(1, 0));
    old.snapshot().unwrap();
    let member = AdminError::Group(GroupsError::StillAMember(group));
    assert_eq!(hosts.host(1).delete(group, Force::No), Err(member));
    assert_eq!(
        hosts.add(1, 0, 1),
        6,
        "a refused deletion leaves the state machine"
    );
    eventually("the attachment", || {
        hosts.host(2).attach(group, NodeId(4)).ok()
    });
    hosts.let_lead(2, 0);
    eventually("the removal", || {
        hosts.host(2).detach(group, NodeId(1)).ok()
    });
    hosts.await_trouble(1, 0, &HealthIssue::Removed);
    eventually("the deletion", || {
        hosts.host(1).delete(group, Force::No).ok()
    });
    assert_eq!(hosts.probes[&1].dropped.load(Ordering::SeqCst), 1);
    assert!(!hosts.options[&1].data.join("snapshots/0").exists());
    assert_eq!(
        hosts.host(1).client(group).unwrap_err(),
        AdminError::NoReplica(group)
    );
    assert_eq!(hosts.add(4, 0, 1), 7);

    eventually("the return", || hosts.host(4).attach(group, NodeId(1)).ok());
    assert_eq!(hosts.sum(1, 0), 7);
    assert_eq!(old.propose(Described(1)), Err(ClientError::Stopped));
}

#[test]
fn a_lost_host_is_replaced_step_by_step() {
    // Only the leader knows it, and on a busy machine that may be either host.
    let await_lagging = |hosts: &Hosts| {
        let lagging = Some(HealthIssue::Lagging(NodeId(3)));
        eventually("a leader that misses host 3", || {
            [1, 2]
                .into_iter()
                .find(|id| hosts.group(*id, 0).trouble == lagging)
        });
    };
    let mut hosts = Hosts::new(3).with_groups(4);
    (0..4).for_each(|group| assert_eq!(hosts.add(1, group, 9), 9));
    hosts.stop(3);
    await_lagging(&hosts);
    let link = eventually("a lost link", || {
        hosts
            .host(1)
            .status()
            .unwrap()
            .links
            .pop()
            .filter(|link| !link.is_up)
    });
    assert_eq!(link.host, NodeId(3));
    std::fs::remove_dir_all(&hosts.options[&3].data).unwrap();
    init_host(NodeId(3), ClusterId(7), &hosts.options[&3].data).unwrap();
    hosts.start(3);
    // The link is up again, and only the silence of the member shows that its store is gone.
    eventually("the link", || {
        hosts
            .host(1)
            .status()
            .unwrap()
            .links
            .pop()
            .filter(|link| link.is_up)
    });
    await_lagging(&hosts);
    (0..4).for_each(|group| hosts.replace(1, group, 3, 3));
    hosts.await_health();
    hosts.stop(1);
    (0..4).for_each(|group| assert_eq!(hosts.add(3, group, 1), 10));
}

#[test]
fn state_machines_that_hang_stop_no_other_group() {
    let hosts = Hosts::new(1).with_groups(6);
    let probe = &hosts.probes[&1];
    probe.is_faulty.store(true, Ordering::SeqCst);
    let gate = probe.gate.lock().unwrap();
    for group in 0..5 {
        hosts.sum(1, group);
        hosts
            .client(1, group)
            .submit(Described(HANG), drop)
            .unwrap();
    }
    (0..5).for_each(|group| hosts.await_trouble(1, group, &HealthIssue::MachineHangs));
    assert_eq!(hosts.add(1, 5, 1), 1);
    hosts.host(1).delete(GroupId(0), Force::Yes).unwrap();
    drop(gate);
    assert_eq!(hosts.sum(1, 1), HANG);
    hosts.await_health();
}

#[test]
fn a_panic_halts_one_replica_which_can_be_recorded_and_replaced() {
    let hosts = Hosts::new(3).with_groups(2);
    hosts.let_lead(1, 0);
    let error = eventually("a panic", || {
        match hosts.client(1, 0).query(Described(BAD)) {
            Err(ClientError::Panicked(panic)) => Some(panic),
            _ => None,
        }
    });
    assert_eq!(error.message, "a bad query");

    let file = hosts.folder.path().join("recording");
    let unrecorded = hosts.host(1).save_recording(GroupId(0), &file);
    assert!(
        matches!(unrecorded, Err(AdminError::Recording(_))),
        "{unrecorded:?}"
    );
    hosts.host(1).record(GroupId(0), 1 << 20).unwrap();
    hosts.probes[&1].is_faulty.store(true, Ordering::SeqCst);
    assert_eq!(hosts.add(2, 0, PANIC), PANIC);
    let trouble = eventually("a halt", || {
        hosts
            .group(1, 0)
            .trouble
            .filter(|trouble| matches!(trouble, HealthIssue::Halted(_)))
    });
    assert!(trouble.to_string().contains("a planned panic"), "{trouble}");
    assert_eq!(hosts.host(1).status().unwrap().halted, 1);
    assert_eq!(
        hosts.client(1, 0).propose(Described(1)),
        Err(ClientError::Stopped)
    );
    assert_eq!(hosts.add(1, 1, 1), 1);
    hosts.host(1).save_recording(GroupId(0), &file).unwrap();
    assert!(std::fs::metadata(file).unwrap().len() > 0);

    hosts.probes[&1].is_faulty.store(false, Ordering::SeqCst);
    hosts.replace(2, 0, 1, 1);
    assert_eq!(hosts.sum(1, 0), PANIC);
}

#[test]
fn a_store_without_a_state_machine_is_refused_or_halted() {
    let mut hosts = Hosts::new(1).with_groups(2);
    hosts.add(1, 1, 4);
    hosts.probes[&1].refuses.store(true, Ordering::SeqCst);
    let refused = AdminError::Group(GroupsError::Refused(NodeId(1)));
    assert_eq!(
        hosts.host(1).create(GroupId(2), &ALL[..1]),
        Err(refused.clone())
    );
    hosts.stop(1);
    hosts.start(1);
    let status = hosts.host(1).status().unwrap();
    assert_eq!((status.replicas, status.halted), (2, 2));
    hosts.probes[&1].refuses.store(false, Ordering::SeqCst);
    assert_eq!(
        hosts.host(1).create(GroupId(1), &ALL[..1]),
        Err(refused),
        "its store must not be replaced"
    );
    hosts.host(1).delete(GroupId(0), Force::No).unwrap_err();
    hosts.host(1).delete(GroupId(0), Force::Yes).unwrap();
    hosts.stop(1);
    hosts.start(1);
    assert_eq!(hosts.host(1).groups().count(), 1);
    assert_eq!(hosts.sum(1, 1), 4);
}

#[test]
fn a_backup_of_a_group_is_restored_as_another_one() {
    let mut hosts = Hosts::new(3).with_groups(1);
    hosts.add(1, 0, 8);
    let (file, group) = (hosts.folder.path().join("backup"), GroupId(9));
    hosts.client(1, 0).backup(&file).unwrap();
    let occupied = AdminError::Group(GroupsError::Occupied(GroupId(0)));
    assert_eq!(hosts.host(2).restore(GroupId(0), &file), Err(occupied));
    let missing = hosts
        .host(2)
        .restore(group, &file.with_extension("missing"));
    assert!(
        matches!(missing, Err(AdminError::Store { .. })),
        "{missing:?}"
    );
    hosts.host(2).restore(group, &file).unwrap();
    hosts.stop(2);
    hosts.start(2);
    eventually("the attachment", || {
        hosts.host(2).attach(group, NodeId(3)).ok()
    });
    assert_eq!(hosts.add(3, 9, 1), 9);
    assert_eq!(hosts.sum(3, 0), 8);
}

#[test]
fn events_and_leadership_are_those_of_one_group() {
    let hosts = Hosts::new(3).with_groups(2);
    let client = hosts.client(2, 1);
    let position = eventually("a position", || client.position().ok());
    let mut sums = client.watch::<Described<u64>>(position, Filter::ALL);
    hosts.add(1, 0, 3);
    hosts.add(1, 1, 4);
    assert_eq!(sums.wait_timeout(PATIENCE).unwrap().unwrap().value.0, 4);

    let mut events = hosts.host(2).leadership(GroupId(1)).unwrap();
    hosts.let_lead(2, 1);
    while events.wait().unwrap().token.is_none() {}
    hosts.client(2, 1).reset(Force::Yes).unwrap();
    assert_eq!(events.token(), None);
    while events.wait().is_some() {}
}

#[cfg(feature = "tls")]
#[test]
fn hosts_work_over_tls() {
    let mut hosts = Hosts::new(3);
    let authority = crate::support::Authority::new(hosts.folder.path(), "hosts");
    for (id, options) in &mut hosts.options {
        options.tls = Some(authority.certify(&options.data, &[&format!("raft-node-{id}")]));
    }
    let hosts = hosts.with_groups(1);
    assert_eq!(hosts.add(2, 0, 1), 1);
    assert!(hosts.host(1).status().unwrap().certificates.is_some());
}

#[test]
fn mistakes_get_errors_with_their_causes() {
    let mut hosts = Hosts::new(2);
    let start = |options| Sums::start(options, |_| None).unwrap_err().to_string();
    let mut options = hosts.options[&1].clone();
    options.data = hosts.folder.path().join("missing");
    assert!(start(options.clone()).contains("`init_host`"));
    let (node, data, address) = (NodeId(1), options.data.clone(), "127.0.0.1:1".to_string());
    init(&[InitialMember {
        node,
        data,
        address: address.clone(),
    }])
    .unwrap();
    assert!(start(options.clone()).contains("format"));
    let machine = Simple(Sum(0, Outbox::default(), Arc::default()));
    let server = Server::start(
        ServerOptions::new(&hosts.options[&1].data, options.listen),
        machine,
    );
    assert!(server.unwrap_err().to_string().contains("format"));
    options.hosts.insert(NodeId(2), "no address".to_string());
    assert!(start(options).contains("'no address' of host 2"));

    let other = &hosts.options[&2].data;
    std::fs::remove_dir_all(other).unwrap();
    init_host(NodeId(2), ClusterId(8), other).unwrap();
    // The host of the other cluster counts as silent.
    let options = hosts.options.get_mut(&1).unwrap();
    options.groups.requires_all_answers = false;
    (1..=2).for_each(|id| hosts.start(id));
    eventually("the cause", || {
        let trouble = hosts.host(1).status().unwrap().links.pop()?.trouble?;
        trouble.contains("the hosts of cluster").then_some(())
    });
    let unknown = AdminError::Group(GroupsError::UnknownHost(NodeId(3)));
    assert_eq!(hosts.host(1).create(GroupId(0), &ALL), Err(unknown));
    hosts.host(1).create(GroupId(0), &ALL[..1]).unwrap();
    let joiner = Joiner {
        node: NodeId(2),
        address,
        part: MemberRole::Voter,
    };
    let error = hosts.client(1, 0).attach(vec![joiner]).unwrap_err();
    assert!(error.to_string().contains("`Host::attach`"), "{error}");
}

#[test]
fn a_damaged_snapshot_is_found_by_verify_and_halts_only_its_replica() {
    let mut hosts = Hosts::new(1);
    hosts.options.get_mut(&1).unwrap().log.segment_bytes = 64 << 10;
    let mut hosts = hosts.with_groups(1);
    hosts.add(1, 0, 2);
    let backup = hosts.folder.path().join("backup");
    hosts.client(1, 0).backup(&backup).unwrap();
    // The log of a restored group begins after its snapshot.
    hosts.host(1).restore(GroupId(1), &backup).unwrap();
    hosts.stop(1);
    let data = hosts.options[&1].data.clone();
    let damaged_groups = || {
        let mut groups = Vec::new();
        let inspection = inspect_host(&data, |inspected| {
            if let InspectedFile::Snapshot(snapshot) = inspected.file
                && snapshot.damage.is_some()
            {
                groups.extend(inspected.groups.into_iter().flatten());
            }
        });
        inspection.unwrap();
        groups
    };
    assert_eq!(damaged_groups(), []);

    let mut files = std::fs::read_dir(data.join("snapshots/1")).unwrap();
    let snapshot = files.next().unwrap().unwrap().path();
    assert!(files.next().is_none());
    let mut bytes = std::fs::read(&snapshot).unwrap();
    bytes[20] ^= 1;
    std::fs::write(snapshot, bytes).unwrap();
    assert_eq!(damaged_groups(), [GroupId(1)]);
    hosts.start(1);
    eventually("a halt", || {
        hosts
            .group(1, 1)
            .trouble
            .filter(|trouble| matches!(trouble, HealthIssue::Halted(_)))
    });
    assert_eq!(hosts.sum(1, 0), 2);
}
