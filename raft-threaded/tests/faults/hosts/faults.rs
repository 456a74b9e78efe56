//! The faults of hosts. Each lasts until its effect was seen, so none can pass unnoticed on a slow machine.

use std::thread;
use std::time::Duration;

use raft_core::{GroupId, NodeId};
use rustix::process::Signal;

use super::process::{Process, poll};
use super::work::Cluster;
use crate::disks::{Failing, Refusing};
use crate::proxies::{Link, Links};
use crate::support::eventually;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Killed,
    Paused,
    /// Nothing reaches the host.
    Deaf,
    DiskFull,
    /// The connections of the host are closed.
    CutOff,
    /// Nothing leaves the host.
    Mute,
    AllKilled,
}

impl Fault {
    pub(super) const ALL: [Self; 7] = [
        Self::Killed,
        Self::Paused,
        Self::Deaf,
        Self::DiskFull,
        Self::CutOff,
        Self::Mute,
        Self::AllKilled,
    ];
}

/// One fault of one host.
pub(super) struct Strike<'a> {
    cluster: &'a Cluster,
    links: &'a Links,
    victim: &'a Process,
    /// The groups that the victim led before.
    led: Vec<GroupId>,
    /// The time for which the fault goes on after its effect was seen.
    lasts: Duration,
}

impl<'a> Strike<'a> {
    /// Aims at the host that leads the most groups.
    pub(super) fn new(cluster: &'a Cluster, links: &'a Links, lasts: Duration) -> Self {
        let (victim, led) = poll("a host that leads its share of the groups", || {
            let hosts = cluster
                .processes
                .values()
                .map(|process| (process, led_by(process)));
            let most = hosts.max_by_key(|(_, led)| led.len());
            most.filter(|(_, led)| led.len() as u64 >= cluster.groups / 5)
        });
        Self {
            cluster,
            links,
            victim,
            led,
            lasts,
        }
    }

    /// Injects a fault and repairs it. Returns false if this machine cannot inject it.
    pub(super) fn inflict(&self, fault: Fault) -> bool {
        match fault {
            Fault::Killed => {
                let boot = self.victim.status().boot;
                self.victim.kill();
                self.wait_for_failover();
                self.victim.start();
                assert!(self.victim.status().boot > boot);
            }
            Fault::Paused => {
                self.victim.signal(Signal::STOP);
                self.wait_for_failover();
                self.victim.signal(Signal::CONT);
            }
            Fault::Deaf => self.cut(Some(Link::Silent), None),
            Fault::Mute => self.cut(None, Some(Link::Silent)),
            Fault::CutOff => self.cut(Some(Link::Broken), Some(Link::Broken)),
            Fault::DiskFull => return self.fill_disk(),
            Fault::AllKilled => {
                let all = self.cluster.processes.values();
                // No host outlives another one long enough to react.
                all.clone().for_each(|process| process.signal(Signal::STOP));
                all.clone().for_each(Process::kill);
                all.for_each(Process::start);
            }
        }
        true
    }

    fn others(&self) -> impl Iterator<Item = &Process> {
        let all = self.cluster.processes.values();
        all.filter(|other| other.node != self.victim.node)
    }

    fn cut(&self, to: Option<Link>, from: Option<Link>) {
        let NodeId(victim) = self.victim.node;
        for NodeId(other) in self.others().map(|other| other.node) {
            if let Some(link) = to {
                self.links.set(other, victim, link);
            }
            if let Some(link) = from {
                self.links.set(victim, other, link);
            }
        }
        self.wait_for_failover();
        self.links.heal();
    }

    fn fill_disk(&self) -> bool {
        let refusals = || self.cluster.history.tally(self.victim.node).full;
        let before = refusals();
        let Some(_full) = Failing::new(self.victim.id(), Refusing::Writes) else {
            return false;
        };
        // The limit of the log also causes refusals, but then the log goes on with votes and compactions.
        let mut syncs = None;
        poll("many replicas to find the disk full, and refusals", || {
            let status = self.victim.status();
            let has_stopped = syncs.replace(status.syncs) == Some(status.syncs);
            let are_full = status.full as u64 >= self.cluster.groups / 4;
            (has_stopped && are_full && refusals() > before).then_some(())
        });
        self.wait_for_writes();
        true
    }

    /// Waits until the other hosts have lost their links to the victim, and have taken over.
    fn wait_for_failover(&self) {
        for other in self.others() {
            poll("the link to go down", || {
                (!other.status().linked.contains(&self.victim.node)).then_some(())
            });
        }
        self.wait_for_writes();
    }

    /// Waits until a quarter of the victim's groups have acknowledged a new write, and then lets the fault go on. Not all
    /// of them can: a group has only two voters while a replica is replaced.
    fn wait_for_writes(&self) {
        let history = &self.cluster.history;
        let since = history.now();
        eventually("writes in the groups that the victim led", || {
            let seen = history.seen();
            let is_written = |group: &&GroupId| seen.written.get(group) > Some(&since);
            (self.led.iter().filter(is_written).count() >= self.led.len() / 4).then_some(())
        });
        thread::park_timeout(self.lasts);
    }
}

fn led_by(process: &Process) -> Vec<GroupId> {
    let led = process
        .replicas()
        .into_iter()
        .filter(|(_, replica)| replica.leads);
    led.map(|(group, _)| group).collect()
}
