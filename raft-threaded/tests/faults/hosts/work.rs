//! The work that goes on during all faults: clients at every host, and operators who move replicas.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_core::{GroupId, NodeId};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use super::history::{History, Kind};
use super::process::Process;
use super::program::{Answer, Order};

/// The hosts, and what is known of them.
pub(super) struct Cluster {
    pub(super) groups: u64,
    pub(super) processes: BTreeMap<NodeId, Process>,
    pub(super) history: History,
    /// The hosts of each group, after its latest complete move.
    pub(super) placement: Mutex<BTreeMap<GroupId, Vec<NodeId>>>,
    /// The number of replicas that were moved to another host.
    pub(super) moved: AtomicU64,
    /// The number of replicas that were deleted, and attached again on the same host.
    pub(super) replaced: AtomicU64,
    pub(super) stop: AtomicBool,
}

impl Cluster {
    /// Starts the threads of clients and operators. They run until `stop` is set.
    pub(super) fn start_work(self: &Arc<Self>, burst: u64, operators: u64) -> Vec<JoinHandle<()>> {
        let mut threads = Vec::new();
        for node in self.processes.keys().copied() {
            let cluster = Arc::clone(self);
            threads.push(thread::Builder::new().spawn(move || cluster.load(node, burst)));
        }
        for operator in 0..operators {
            let cluster = Arc::clone(self);
            threads
                .push(thread::Builder::new().spawn(move || cluster.operate(operator, operators)));
        }
        threads.into_iter().map(Result::unwrap).collect()
    }

    /// Draws a group. Some are so busy that they take snapshots, and some so quiet that the cleaner has to copy them.
    fn draw_group(&self, random: &mut ChaCha8Rng) -> GroupId {
        let among = match random.next_u64() % 8 {
            0..=2 => self.groups / 10,
            3..=6 => self.groups / 2,
            _ => self.groups,
        };
        GroupId(1 + random.next_u64() % among)
    }

    /// Sends operations to a host, also for groups of which it has no replica, or a removed or incomplete one.
    fn load(&self, node: NodeId, burst: u64) {
        let (process, mut random) = (&self.processes[&node], ChaCha8Rng::seed_from_u64(node.0));
        while !self.stop.load(Ordering::Relaxed) {
            for _ in 0..burst {
                let is_read = random.next_u64() % 5 < 2;
                let kind = if is_read { Kind::Read } else { Kind::Append };
                let group = self.draw_group(&mut random);
                self.history.begin(process, group, kind);
            }
            // A slow host gets less, but never nothing: a paused leader must get reads after its successor's writes.
            let waiting = process.waiting() as u64;
            thread::park_timeout(Duration::from_millis(10 + waiting / burst));
        }
    }

    /// Moves replicas one after the other. Each operator has its own groups.
    fn operate(&self, operator: u64, operators: u64) {
        let mut random = ChaCha8Rng::seed_from_u64(u64::MAX - operator);
        let mut to_same_host = operator.is_multiple_of(2);
        while !self.stop.load(Ordering::Relaxed) {
            let group = self.draw_group(&mut random);
            if group.0 % operators == operator {
                self.move_replica(group, random.next_u32() as usize, to_same_host);
                to_same_host = !to_same_host;
                thread::park_timeout(Duration::from_millis(50));
            }
        }
    }

    /// Moves one of the replicas of a group to the host that has none, or replaces it with a new one on its own host.
    fn move_replica(&self, group: GroupId, draw: usize, to_same_host: bool) {
        let mut hosts = self.placement.lock().unwrap()[&group].clone();
        let mut all = self.processes.keys().copied();
        let spare = all.find(|node| !hosts.contains(node)).unwrap();
        let from = hosts.remove(draw % 3);
        let member = &self.processes[&hosts[draw / 3 % 2]];
        let remove = || {
            self.insist(member, &Order::Detach(group, from));
            self.insist(&self.processes[&from], &Order::Delete(group));
        };
        if to_same_host {
            remove();
            self.insist(member, &Order::Attach(group, from));
            hosts.push(from);
            self.replaced.fetch_add(1, Ordering::Relaxed);
        } else {
            self.insist(member, &Order::Attach(group, spare));
            remove();
            hosts.push(spare);
            self.moved.fetch_add(1, Ordering::Relaxed);
        }
        hosts.sort_unstable();
        self.placement.lock().unwrap().insert(group, hosts);
    }

    /// Repeats an order until it succeeds. Each fault may interrupt it, so the time limit begins after the last one.
    fn insist(&self, process: &Process, order: &Order) {
        while !self.stop.load(Ordering::Relaxed) {
            if matches!(process.ask(order), Answer::Done) {
                return;
            }
            thread::park_timeout(Duration::from_millis(50));
        }
        process.insist(order);
    }
}
