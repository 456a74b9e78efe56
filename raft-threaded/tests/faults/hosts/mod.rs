//! Hosts with many groups, in processes that are killed, paused, cut off and short of disk space, while replicas move.
//!
//! Three hosts begin with all groups, and a fourth receives replicas. Clients append and read at every host. No acknowledged
//! write may be lost, and the history of each group must be linearizable. If a check fails, the folder with the data, the
//! logs of the hosts and the history is kept.
//!
//! By default, 100 groups suffer each fault once. 1,000 groups suffer them for a minute with `RAFT_HOST_SECONDS=60 cargo test
//! --release -p raft-threaded --test faults hosts:: -- --nocapture`.

mod faults;
mod history;
mod procedures;
mod process;
mod program;
mod work;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use raft_core::{ClusterId, GroupId, NodeId};
use raft_threaded::init_host;
use tempfile::TempDir;

use self::faults::{Fault, Strike};
use self::history::{History, Kind};
use self::process::{LastWords, Process, poll};
use self::program::{Order, Settings, Status};
use self::work::Cluster;
use crate::proxies::Links;
use crate::support::{eventually, free_port, skip_for_lack_of};

/// The size of a run.
struct Scale {
    groups: u64,
    segment_bytes: u64,
    log_bytes_max: u64,
    /// The election timeout. If a busy machine delays pulses or syncs for longer, all groups hold elections again and again.
    election_millis: u64,
    /// The operations that each host gets in 10 ms, while it keeps up.
    burst: u64,
    /// The number of replicas that are moved at the same time.
    operators: u64,
    /// The number of kills during each procedure.
    kills: u64,
    /// The time for which faults are repeated.
    seconds: u64,
}

impl Scale {
    fn chosen() -> Self {
        match std::env::var("RAFT_HOST_SECONDS") {
            Ok(seconds) => Self {
                groups: 1_000,
                segment_bytes: 1 << 20,
                log_bytes_max: 16 << 20,
                election_millis: 1_000,
                burst: 12,
                operators: 20,
                kills: 12,
                seconds: seconds.parse().expect("a number of seconds"),
            },
            Err(_) => Self {
                groups: 100,
                segment_bytes: 128 << 10,
                log_bytes_max: 768 << 10,
                election_millis: 400,
                burst: 2,
                operators: 5,
                kills: 2,
                seconds: 0,
            },
        }
    }
}

/// The owner of the processes and their folders.
struct Stage {
    cluster: Arc<Cluster>,
    links: Links,
    folder: TempDir,
}

impl Drop for Stage {
    fn drop(&mut self) {
        self.cluster.stop.store(true, Ordering::Relaxed);
        for process in self.cluster.processes.values() {
            process.end();
        }
        self.links.heal();
        if thread::panicking() {
            self.folder.disable_cleanup(true);
            eprintln!("data and logs are in {}", self.folder.path().display());
        }
    }
}

impl Stage {
    /// Starts four hosts that are connected through [`Links`], and creates the groups on the first three.
    fn new(scale: &Scale) -> Self {
        let (folder, links) = (tempfile::tempdir().unwrap(), Links::default());
        let ports = [1, 2, 3, 4].map(|node| (NodeId(node), free_port()));
        let hosts = ports.map(|(node, port)| {
            let door = links.door(node.0, port);
            (node, format!("127.0.0.1:{door}"))
        });
        let processes = ports.map(|(node, port)| {
            let settings = Settings {
                data: folder.path().join(format!("host-{node}")),
                port,
                client_port: free_port(),
                hosts: hosts.to_vec(),
                segment_bytes: scale.segment_bytes,
                log_bytes_max: scale.log_bytes_max,
                election_millis: scale.election_millis,
            };
            init_host(node, ClusterId(1), &settings.data).unwrap();
            (node, Process::new(node, settings))
        });
        let first = [1, 2, 3].map(NodeId);
        let placement = (1..=scale.groups).map(|group| (GroupId(group), first.to_vec()));
        let cluster = Arc::new(Cluster {
            groups: scale.groups,
            processes: processes.into(),
            history: History::new(),
            placement: Mutex::new(placement.clone().collect()),
            moved: AtomicU64::new(0),
            replaced: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        });
        let stage = Self {
            cluster,
            links,
            folder,
        };
        stage.processes().for_each(Process::start);
        stage.cluster.processes[&first[0]].insist(&Order::Create(placement.collect()));
        stage
    }

    fn processes(&self) -> impl Iterator<Item = &Process> {
        self.cluster.processes.values()
    }

    fn placement(&self) -> BTreeMap<GroupId, Vec<NodeId>> {
        self.cluster.placement.lock().unwrap().clone()
    }

    /// Returns the sum of a counter over all hosts and their starts.
    fn total(&self, counter: impl Fn(&Status) -> u64) -> u64 {
        self.processes()
            .map(|process| process.total(&counter))
            .sum()
    }

    /// Gives every group an acknowledged write that is invoked from now on.
    fn write_to_all_groups(&self) {
        let (history, placement) = (&self.cluster.history, self.placement());
        let since = history.now();
        eventually("a write in every group", || {
            let written = history.seen().written.clone();
            let mut missing = placement.clone();
            missing.retain(|group, _| written.get(group) < Some(&since));
            for (group, hosts) in &missing {
                history.begin(&self.cluster.processes[&hosts[0]], *group, Kind::Append);
            }
            self.wait_for_answers();
            missing.is_empty().then_some(())
        });
    }

    /// Reads all keys at every replica.
    fn read_all_replicas(&self) {
        let (history, placement) = (&self.cluster.history, self.placement());
        eventually("a read at every replica", || {
            let read = history.seen().read_all.clone();
            let mut is_complete = true;
            for (group, hosts) in &placement {
                for host in hosts
                    .iter()
                    .filter(|host| !read.contains_key(&(*group, **host)))
                {
                    history.begin(&self.cluster.processes[host], *group, Kind::ReadAll);
                    is_complete = false;
                }
            }
            self.wait_for_answers();
            is_complete.then_some(())
        });
    }

    fn wait_for_answers(&self) {
        eventually("an answer to each request", || {
            self.processes()
                .all(|process| process.waiting() == 0)
                .then_some(())
        });
    }

    /// Injects each fault once, and goes on until the time is over. Returns how often each was injected.
    fn inflict_faults(&self, scale: &Scale) -> BTreeMap<Fault, u64> {
        let history = &self.cluster.history;
        let end = history.now() + scale.seconds * 1_000_000;
        let mut counts = BTreeMap::new();
        for round in 0.. {
            // Later faults outlast the timeouts of requests and disks.
            let lasts = Duration::from_millis([0, 2_500, 700][round % 3]);
            for fault in Fault::ALL {
                if round > 0 && history.now() >= end {
                    return counts;
                }
                let begun = history.now();
                if Strike::new(&self.cluster, &self.links, lasts).inflict(fault) {
                    *counts.entry(fault).or_default() += 1;
                } else {
                    assert_eq!(scale.seconds, 0, "the long run needs strace");
                    skip_for_lack_of("strace", "it is missing or may not attach: no disk fails");
                }
                let repaired = history.now();
                self.wait_for_progress();
                let [from, to, served] =
                    [begun, repaired, history.now()].map(|micros| micros / 1_000);
                println!(
                    "{fault:?} from {from} to {to} ms; all links up and clients served at {served} ms"
                );
            }
        }
        unreachable!("the rounds do not end")
    }

    /// Waits until all links are up, and there are as many new writes and reads as groups.
    fn wait_for_progress(&self) {
        for process in self.processes() {
            poll("all links to be up", || {
                (process.status().linked.len() == 3).then_some(())
            });
        }
        let served = || {
            let seen = self.cluster.history.seen();
            [
                seen.total(|tally| tally.writes),
                seen.total(|tally| tally.reads),
            ]
        };
        let wanted = served().map(|count| count + self.cluster.groups);
        eventually("clients to be served", || {
            let [writes, reads] = served();
            (writes >= wanted[0] && reads >= wanted[1]).then_some(())
        });
    }

    /// Waits until the run has had everything besides the faults that it is meant to test.
    fn wait_for_coverage(&self) {
        let cluster = &self.cluster;
        let wait = |what, count: &dyn Fn() -> u64| {
            poll(what, || {
                self.processes().for_each(|process| drop(process.status()));
                (count() > 0).then_some(())
            });
        };
        wait("a move", &|| cluster.moved.load(Ordering::Relaxed));
        wait("a replacement", &|| {
            cluster.replaced.load(Ordering::Relaxed)
        });
        wait("a copy by the cleaner", &|| {
            self.total(|status| status.copied_bytes)
        });
        wait("a snapshot", &|| self.total(|status| status.images));
        wait("a restored snapshot", &|| {
            self.total(|status| status.restores)
        });
        for node in cluster.processes.keys() {
            wait("a write and a read at each host", &|| {
                let tally = cluster.history.tally(*node);
                tally.writes.min(tally.reads)
            });
        }
    }

    /// Returns the first reason why the groups are not at rest, with a leader and the replicas of their placement.
    fn unrest(&self) -> Option<String> {
        let replicas = self
            .processes()
            .map(|process| (process.node, process.replicas()));
        let replicas: BTreeMap<_, _> = replicas.collect();
        for (group, hosts) in self.placement() {
            let found = replicas.iter();
            let found = found.filter_map(|(node, all)| Some((*node, all.get(&group)?)));
            let found: BTreeMap<_, _> = found.collect();
            let leader = found.iter().find(|(_, replica)| replica.leads);
            let agree = leader.is_some_and(|(node, leader)| {
                found.values().all(|replica| {
                    (replica.leader, replica.applied) == (Some(*node), leader.applied)
                        && replica.voters.len() == hosts.len()
                        && replica.voters.iter().all(|voter| hosts.contains(voter))
                        && replica.learners.is_empty()
                        && replica.trouble.is_none()
                })
            });
            if !agree || !found.keys().eq(&hosts) {
                return Some(format!("group {group} on {hosts:?}: {found:#?}"));
            }
        }
        let mut statuses = self
            .processes()
            .map(|process| (process.node, process.status()));
        let troubled = statuses.find(|(_, status)| status.troubled > 0);
        troubled.map(|(node, status)| format!("host {node}: {status:?}"))
    }

    fn wait_for_rest(&self) {
        let mut last = LastWords::default();
        poll("all groups to have a leader and no trouble", || {
            let Some(reason) = self.unrest() else {
                return Some(());
            };
            last.0 = reason;
            None
        });
    }
}

#[test]
fn many_groups_keep_every_acknowledged_write_under_faults_and_moves() {
    if program::serve() {
        return;
    }
    let _processor = crate::processor::reserve();
    let scale = Scale::chosen();
    let stage = Stage::new(&scale);
    let cluster = &stage.cluster;
    stage.write_to_all_groups();
    let threads = cluster.start_work(scale.burst, scale.operators);
    let faults = stage.inflict_faults(&scale);
    stage.wait_for_coverage();
    cluster.stop.store(true, Ordering::Relaxed);
    for thread in threads {
        thread.join().expect("clients and operators do not fail");
    }
    stage.wait_for_answers();
    println!("moves complete at {} ms", cluster.history.now() / 1_000);
    // Requests would wake a group that has missed the end of a fault, so this comes first.
    stage.wait_for_rest();
    println!("all groups at rest at {} ms", cluster.history.now() / 1_000);
    stage.write_to_all_groups();
    stage.read_all_replicas();
    stage.processes().for_each(Process::kill);

    let seen = cluster.history.seen();
    println!("{} groups: {seen}\nfaults: {faults:?}", scale.groups);
    println!(
        "{:?} replicas moved, {:?} replaced; at least {} snapshots taken, {} restored, {} bytes copied by the cleaner",
        cluster.moved,
        cluster.replaced,
        stage.total(|status| status.images),
        stage.total(|status| status.restores),
        stage.total(|status| status.copied_bytes),
    );
    seen.judge(stage.folder.path());
    seen.judge_with_a_lost_write();
    println!("history checked at {} ms", cluster.history.now() / 1_000);
}
