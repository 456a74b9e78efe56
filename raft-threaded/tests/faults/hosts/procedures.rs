//! A host is drained and another one replaced under load, while the caller and the hosts are killed.
//!
//! The caller is a process of its own, which uses the client ports. Each kill waits for progress, so it meets the call on any machine.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering;

use raft_core::groups::Procedure;
use raft_core::{ClusterId, GroupId, NodeId};
use raft_threaded::{Password, RemoteHosts, RemoteOptions, init_host};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use super::process::{Process, poll};
use super::program::{self, ADMIN_PASSWORD};
use super::{Scale, Stage};

/// The variable with the ports and the procedure of a caller.
const CALL: &str = "RAFT_HOST_CALL";
/// The calls without a kill after which a procedure has to be done.
const CALLS_MAX: u32 = 3;

fn administrator(ports: Vec<String>) -> RemoteHosts {
    let mut options = RemoteOptions::new(ports);
    options.password = Some(Password::from_secret(ADMIN_PASSWORD).unwrap());
    RemoteHosts::new(options).unwrap()
}

/// Runs a procedure if this process is a caller, and returns whether it is.
fn call() -> bool {
    let Ok(call) = std::env::var(CALL) else {
        return false;
    };
    let (ports, procedure) = serde_json::from_str(&call).unwrap();
    if let Err(error) = administrator(ports).admin().run(procedure, |_| {}) {
        eprintln!("a call has failed: {error}");
        std::process::exit(1);
    }
    true
}

/// A process that is killed when this value is dropped.
struct Caller(Child);

impl Drop for Caller {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Stage {
    fn ports(&self) -> Vec<String> {
        self.processes().map(Process::client_port).collect()
    }

    fn start_caller(&self, procedure: &Procedure) -> Caller {
        let child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--nocapture",
                "--exact",
                std::thread::current().name().unwrap(),
            ])
            .env(
                CALL,
                serde_json::to_string(&(self.ports(), procedure)).unwrap(),
            )
            .stdout(Stdio::null())
            .spawn();
        Caller(child.unwrap())
    }

    /// Repeats a procedure that gives all groups to a host. A kill follows whenever that host has some more replicas.
    fn interrupt_and_repeat(
        &self,
        procedure: &Procedure,
        receiver: NodeId,
        kills: u64,
        random: &mut ChaCha8Rng,
    ) {
        let (begun, share) = (
            self.cluster.history.now(),
            self.cluster.groups / (kills + 1),
        );
        let mut caller = self.start_caller(procedure);
        for kill in 0..kills {
            let wanted = kill * share + 1 + random.next_u64() % share;
            // Each replica has its own time limit, so that the speed of the machine does not decide.
            let mut replicas = 0;
            while replicas < wanted {
                replicas = poll("a further replica", || {
                    if caller.0.try_wait().unwrap().is_some() {
                        caller = self.start_caller(procedure);
                    }
                    let found = self.cluster.processes[&receiver].replicas().len() as u64;
                    (found > replicas).then_some(found)
                });
            }
            if kill % 2 == 0 {
                drop(caller);
                caller = self.start_caller(procedure);
            } else {
                let victim = &self.cluster.processes[&NodeId(1 + random.next_u64() % 4)];
                victim.kill();
                victim.start();
            }
        }
        let mut calls = 1;
        while !caller.0.wait().unwrap().success() {
            calls += 1;
            assert!(calls <= CALLS_MAX, "{procedure:?} does not succeed");
            caller = self.start_caller(procedure);
        }
        let millis = (self.cluster.history.now() - begun) / 1_000;
        println!("{procedure:?}: {kills} kills, {calls} calls after them, {millis} ms");
    }

    fn clusters(&self) -> BTreeMap<GroupId, ClusterId> {
        let listed = administrator(self.ports()).admin().list().unwrap();
        listed
            .groups
            .iter()
            .map(|info| (info.group, info.cluster))
            .collect()
    }
}

#[test]
fn a_host_is_drained_and_another_replaced_while_the_caller_and_the_hosts_are_killed() {
    if program::serve() || call() {
        return;
    }
    let _processor = crate::processor::reserve();
    let mut scale = Scale::chosen();
    // A move needs a steady leader, also beside other tests. No fault here has to outlast an election timeout.
    scale.election_millis = 1_000;
    let stage = Stage::new(&scale);
    let cluster = &stage.cluster;
    stage.write_to_all_groups();
    let clusters = stage.clusters();
    let threads = cluster.start_work(scale.burst, 0);
    let seed = cluster.history.now();
    println!("seed {seed}");
    let random = &mut ChaCha8Rng::seed_from_u64(seed);
    let [drained, lost, _, spare] = [1, 2, 3, 4].map(NodeId);

    let drain = Procedure::Drain {
        from: drained,
        to: vec![spare],
    };
    stage.interrupt_and_repeat(&drain, spare, scale.kills, random);
    assert!(cluster.processes[&drained].replicas().is_empty());

    let process = &cluster.processes[&lost];
    process.kill();
    fs::remove_dir_all(process.data()).unwrap();
    init_host(lost, ClusterId(1), process.data()).unwrap();
    process.start();
    let replace = Procedure::Replace {
        old: lost,
        new: lost,
        wanted: BTreeMap::new(),
    };
    stage.interrupt_and_repeat(&replace, lost, scale.kills, random);

    cluster.stop.store(true, Ordering::Relaxed);
    for thread in threads {
        thread.join().expect("clients do not fail");
    }
    stage.wait_for_answers();
    for hosts in cluster.placement.lock().unwrap().values_mut() {
        *hosts = [2, 3, 4].map(NodeId).to_vec();
    }
    stage.wait_for_rest();
    assert_eq!(stage.clusters(), clusters);
    stage.write_to_all_groups();
    stage.read_all_replicas();
    stage.processes().for_each(Process::kill);
    let seen = cluster.history.seen();
    println!("{} groups: {seen}", scale.groups);
    seen.judge(stage.folder.path());
}
