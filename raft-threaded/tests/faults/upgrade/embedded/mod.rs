//! Rolling upgrades and downgrades of embedded servers and of hosts, under the load of remote clients of both versions.
//!
//! Read first: [`program`], which every process runs. Its clients write, read, watch and administer, and no call may fail.

mod all_groups;
mod process;
mod program;

use std::collections::BTreeMap;
use std::path::PathBuf;

use raft_core::{GroupId, NodeId};
use tempfile::TempDir;

use self::all_groups::AllGroups;
use self::process::{Process, Version};
use self::program::{LOCAL_COUNTER, Machine, Order, Role, Settings};
use super::{released, sequence};
use crate::support::{Promise, eventually, free_port};

/// The group with the load. A server has only this one.
const BUSY: GroupId = GroupId(1);
/// The number of groups of the hosts. All but [`BUSY`] are idle between the steps.
const GROUPS: u64 = 12;
/// A group that is created, restored and deleted while the hosts have different versions.
const TEMPORARY: GroupId = GroupId(GROUPS + 1);
/// The node that is killed instead of stopped, so that the other version finds a log that was not closed.
const KILLED: usize = 1;

/// Returns the version before the upgrade.
fn old_version() -> Version {
    match released() {
        None => Version::Current,
        Some(folder) => Version::Released(folder.join("embedded")),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Servers,
    Hosts,
}

/// Three servers or hosts, and a client of each version.
struct Cluster {
    kind: Kind,
    machines: Vec<Machine>,
    /// The client at each place raises the counter of [`counter_of`].
    clients: Vec<Process>,
    /// A further client of hosts, in the process of the test.
    all_groups: Option<AllGroups>,
    nodes: Vec<Process>,
    /// The value of [`LOCAL_COUNTER`] in each group.
    added: BTreeMap<GroupId, u64>,
    folder: TempDir,
}

const fn counter_of(client: usize) -> u64 {
    LOCAL_COUNTER + 1 + client as u64
}

impl Cluster {
    fn start(kind: Kind, old: &Version) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let machines = (1..=3).map(|node| Machine {
            node: NodeId(node),
            data: folder.path().join(format!("node-{node}")),
            peers: ([127, 0, 0, 1], free_port()).into(),
            clients: ([127, 0, 0, 1], free_port()).into(),
        });
        let mut cluster = Self {
            kind,
            machines: machines.collect(),
            clients: Vec::new(),
            all_groups: None,
            nodes: Vec::new(),
            added: BTreeMap::new(),
            folder,
        };
        for place in 0..3 {
            cluster.nodes.push(cluster.start_node(place, old));
        }
        if kind == Kind::Hosts {
            for group in cluster.groups() {
                cluster.nodes[0].repeat(&Order::Create(group));
            }
            cluster.all_groups = Some(AllGroups::new(&cluster.machines));
        }
        cluster.add_to_all_groups(0);
        for (place, version) in [old, &Version::Current].into_iter().enumerate() {
            let role = Role::Client {
                group: (kind == Kind::Hosts).then_some(BUSY),
                counter: counter_of(place),
            };
            let name = format!("client-{}", place + 1);
            let client = cluster.start_process(&name, version, role);
            cluster.clients.push(client);
        }
        cluster
    }

    fn groups(&self) -> Vec<GroupId> {
        match self.kind {
            Kind::Servers => vec![BUSY],
            Kind::Hosts => (1..=GROUPS).map(GroupId).collect(),
        }
    }

    fn start_process(&self, name: &str, version: &Version, role: Role) -> Process {
        let machines = self.machines.clone();
        let log = self.folder.path().join(format!("{name}.log"));
        Process::start(version, &Settings { machines, role }, log)
    }

    fn start_node(&self, place: usize, version: &Version) -> Process {
        let role = match self.kind {
            Kind::Servers => Role::Server(place),
            Kind::Hosts => Role::Host(place),
        };
        self.start_process(&format!("node-{}", place + 1), version, role)
    }

    /// Writes through a node, and checks that the group has all earlier such writes, once each.
    fn add(&mut self, place: usize, group: GroupId) {
        let expected = self.added.entry(group).or_default();
        *expected += 1;
        let found = self.nodes[place].order(&Order::Add(group));
        assert_eq!(found, *expected, "group {group} at node {}", place + 1);
    }

    fn add_to_all_groups(&mut self, place: usize) {
        for group in self.groups() {
            self.add(place, group);
        }
        let groups = self.groups();
        if let Some(client) = &mut self.all_groups {
            client.check(&groups);
        }
    }

    /// Waits until each client has begun and finished a round.
    fn wait_for_progress(&mut self) {
        for client in &mut self.clients {
            let before = client.order(&Order::CountRounds);
            eventually("two rounds of a client", || {
                (client.order(&Order::CountRounds) > before + 1).then_some(())
            });
        }
    }

    fn wait_until_healthy(&mut self) {
        for node in &mut self.nodes {
            node.repeat(&Order::CheckHealth);
        }
    }

    fn replace(&mut self, place: usize, version: &Version) {
        println!("node {} becomes {version:?}", place + 1);
        if place == KILLED {
            self.nodes[place].kill();
        } else {
            self.nodes[place].stop();
        }
        // The others go on, so that the node has to catch up.
        self.wait_for_progress();
        self.nodes[place] = self.start_node(place, version);
        self.add_to_all_groups(place);
        self.wait_until_healthy();
        self.wait_for_progress();
        if self.kind == Kind::Hosts {
            eventually("the host to clean the log that it has found", || {
                self.wait_for_progress();
                (self.nodes[place].order(&Order::CountCopiedBytes) > 0).then_some(())
            });
        }
    }

    /// Lets one node lead all groups, while a node of the other version follows it.
    fn work_together(&mut self, leader: usize, follower: usize) {
        for group in self.groups() {
            self.nodes[leader].repeat(&Order::Lead(group));
        }
        self.add_to_all_groups(follower);
        self.wait_for_progress();
        if self.kind == Kind::Hosts {
            self.move_replica(leader, follower);
            self.create_group(leader, follower);
        }
        for client in 0..self.clients.len() {
            self.administer(client, leader, follower);
        }
    }

    /// Replaces the follower's replica of the busy group. The new one gets a snapshot from the other version.
    fn move_replica(&mut self, leader: usize, follower: usize) {
        let node = self.machines[follower].node;
        self.nodes[leader].repeat(&Order::Detach(BUSY, node));
        self.nodes[follower].repeat(&Order::DeleteRemoved(BUSY));
        self.wait_for_progress();
        self.nodes[leader].repeat(&Order::Attach(BUSY, node));
        self.add(follower, BUSY);
        self.wait_for_progress();
    }

    fn create_group(&mut self, creator: usize, other: usize) {
        self.nodes[creator].repeat(&Order::Create(TEMPORARY));
        self.add(other, TEMPORARY);
        for node in &mut self.nodes {
            node.order(&Order::Delete(TEMPORARY));
        }
        self.added.remove(&TEMPORARY);
    }

    /// Lets a client transfer leadership to a node and save its backup. A host of the other version restores the backup.
    fn administer(&mut self, client: usize, place: usize, other: usize) {
        let node = self.machines[place].node;
        let backup: PathBuf = self.folder.path().join("backup");
        // A transfer that times out may still take effect, and its repetition would be refused.
        eventually("a transfer of leadership", || {
            self.nodes[other].repeat(&Order::Lead(BUSY));
            self.clients[client].ask(&Order::Transfer(node)).ok()
        });
        self.clients[client].repeat(&Order::Backup(node, backup.clone()));
        if self.kind == Kind::Hosts {
            let host = &mut self.nodes[other];
            host.order(&Order::Restore(TEMPORARY, backup.clone()));
            let restored = host.order(&Order::Read(TEMPORARY, LOCAL_COUNTER));
            assert_eq!(restored, self.added[&BUSY], "the restored group");
            host.order(&Order::Delete(TEMPORARY));
        }
        std::fs::remove_file(backup).unwrap();
    }

    /// Lets the client of each version run admin jobs at a host of each version.
    fn run_jobs(&mut self) {
        let folder = self.folder.path().join("backups");
        for client in &mut self.clients {
            for machine in &self.machines[..2] {
                let listed = client.repeat(&Order::RunJobs(machine.node, folder.clone()));
                assert_eq!(listed, GROUPS);
                assert!(folder.join(format!("{BUSY}.backup")).exists());
                std::fs::remove_dir_all(&folder).unwrap();
            }
        }
    }

    /// Ends the load, and checks that every node has all acknowledged writes, once each.
    fn finish(mut self) {
        let mut expected = Vec::new();
        for (place, client) in self.clients.iter_mut().enumerate() {
            let value = client.order(&Order::Finish);
            println!("client {} has written {value} times", place + 1);
            expected.push((BUSY, counter_of(place), value));
        }
        for (group, value) in &self.added {
            expected.push((*group, LOCAL_COUNTER, *value));
        }
        for node in &mut self.nodes {
            for (group, counter, value) in &expected {
                let found = node.order(&Order::Read(*group, *counter));
                assert_eq!(found, *value, "counter {counter} of group {group}");
            }
        }
    }
}

fn upgrade_and_downgrade(kind: Kind) {
    if program::run() {
        return;
    }
    let old = old_version();
    let mut cluster = Cluster::start(kind, &old);
    for version in &sequence(old, Version::Current)[1..] {
        cluster.replace(0, version);
        if kind == Kind::Hosts {
            cluster.run_jobs();
        }
        cluster.work_together(0, 1);
        cluster.work_together(1, 0);
        cluster.replace(1, version);
        cluster.replace(2, version);
    }
    cluster.finish();
}

#[test]
fn servers_are_upgraded_and_downgraded_under_clients_of_both_versions() {
    let _promise = Promise(
        "servers of the released version and of this one form one cluster, and remote clients of either version write, \
         read, watch and administer there. A new kind of call or answer needs a new minor version of the protocol."
            .to_string(),
    );
    let _processor = crate::processor::share();
    upgrade_and_downgrade(Kind::Servers);
}

#[test]
fn hosts_are_upgraded_and_downgraded_under_clients_of_both_versions() {
    let _promise = Promise(
        "hosts of the released version and of this one run groups together, each opens the other's shared log and \
         backups, and remote clients of either version work there. A new kind of record or packet may be used only once \
         every host knows it."
            .to_string(),
    );
    let _processor = crate::processor::share();
    upgrade_and_downgrade(Kind::Hosts);
}
