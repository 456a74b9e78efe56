//! Faults that are injected into the cluster.

use std::thread;
use std::time::Duration;

use crate::disks::{Failing, Refusing};
use crate::proxies::{Link, Links};
use crate::support::{Cluster, Node, eventually, order, skip_for_lack_of};

/// A fault of nodes, disks or links, or a change by an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    LeaderKilled,
    LeaderSilent,
    FollowerKilled,
    LeaderStandsStill,
    LeadersDiskFull,
    RollingRestart,
    LeaderCannotSync,
    LeaderDeaf,
    AllKilled,
    SlowLinks,
    LeaderCutOff,
    LeadershipMoved,
    VoterChanged,
    KilledAfterSnapshot,
}

impl Fault {
    pub(crate) const ALL: &[Self] = &[
        Self::LeaderKilled,
        Self::LeaderSilent,
        Self::FollowerKilled,
        Self::LeaderStandsStill,
        Self::LeadersDiskFull,
        Self::RollingRestart,
        Self::LeaderCannotSync,
        Self::LeaderDeaf,
        Self::AllKilled,
        Self::SlowLinks,
        Self::LeaderCutOff,
        Self::LeadershipMoved,
        Self::VoterChanged,
        Self::KilledAfterSnapshot,
    ];
}

/// Duration of a fault, longer than an election.
const LASTS: Duration = Duration::from_millis(1_500);

/// A cluster whose nodes are connected through [`Links`].
pub(crate) struct Stage {
    cluster: Cluster,
    links: Links,
    disks_fail: bool,
}

impl Stage {
    pub(crate) fn new(count: u64) -> Self {
        let links = Links::default();
        let cluster = links.cluster(count);
        let mut stage = Self {
            cluster,
            links,
            disks_fail: false,
        };
        stage.wait_until_whole();
        let process = stage.cluster.nodes[0].process();
        stage.disks_fail = Failing::new(process, Refusing::Writes).is_some();
        if !stage.disks_fail {
            skip_for_lack_of("strace", "it is missing or may not attach: no disk fails");
        }
        stage.wait_until_whole();
        stage
    }

    pub(crate) fn client_addresses(&self) -> Vec<String> {
        self.cluster.nodes.iter().map(Node::to).collect()
    }

    /// Waits until every node knows the leader, so that the next fault hits a complete cluster.
    fn wait_until_whole(&self) {
        for node in &self.cluster.nodes {
            eventually("the node to know its leader", || {
                let leader = node.status("leader")?;
                (leader != "null").then_some(())
            });
        }
    }

    /// Returns whether the fault can be injected on this machine.
    pub(crate) const fn can_suffer(&self, fault: Fault) -> bool {
        self.disks_fail || !matches!(fault, Fault::LeadersDiskFull | Fault::LeaderCannotSync)
    }

    fn restart(&mut self, place: usize) {
        self.cluster.nodes[place].kill();
        thread::park_timeout(LASTS);
        self.cluster.nodes[place].start();
    }

    /// Disturbs the links to and from a node for a while.
    fn trouble(&self, place: usize, to: Option<Link>, from: Option<Link>) {
        let node = self.cluster.nodes[place].id;
        for other in self.cluster.nodes.iter().map(|other| other.id) {
            if let Some(link) = to {
                self.links.set(other, node, link);
            }
            if let Some(link) = from {
                self.links.set(node, other, link);
            }
        }
        thread::park_timeout(LASTS);
        self.links.heal();
    }

    /// Injects a fault, repairs it, and waits until the cluster is complete.
    pub(crate) fn inflict(&mut self, fault: Fault) {
        let leader = self.cluster.wait_for_leader();
        let follower = (leader + 1) % self.cluster.nodes.len();
        match fault {
            Fault::LeaderKilled => self.restart(leader),
            Fault::FollowerKilled => self.restart(follower),
            Fault::AllKilled => {
                self.cluster.nodes.iter_mut().for_each(Node::kill);
                self.cluster.nodes.iter_mut().for_each(Node::start);
            }
            Fault::LeaderStandsStill => {
                self.cluster.nodes[leader].pause();
                thread::park_timeout(LASTS);
                self.cluster.nodes[leader].resume();
            }
            Fault::LeadersDiskFull => {
                let node = &self.cluster.nodes[leader];
                let full = Failing::new(node.process(), Refusing::Writes);
                eventually("the node to find its disk full", || {
                    (node.status("disk")? == "full").then_some(())
                });
                thread::park_timeout(LASTS);
                drop(full);
            }
            Fault::LeaderCannotSync => {
                let node = &mut self.cluster.nodes[leader];
                let failing = Failing::new(node.process(), Refusing::Syncs);
                // A node that cannot sync stops with an error.
                assert!(!node.end().success());
                drop(failing);
                node.start();
            }
            Fault::RollingRestart => {
                for place in 0..self.cluster.nodes.len() {
                    self.cluster.nodes[place].stop();
                    self.cluster.nodes[place].start();
                    // As recommended to operators: restart the next node only after this one is back.
                    self.wait_until_whole();
                }
            }
            Fault::LeaderSilent => {
                self.trouble(leader, Some(Link::Silent), Some(Link::Silent));
            }
            Fault::LeaderCutOff => {
                self.trouble(leader, Some(Link::Broken), Some(Link::Broken));
            }
            Fault::LeaderDeaf => self.trouble(leader, Some(Link::Silent), None),
            Fault::SlowLinks => {
                let late = Link::Late(Duration::from_millis(20));
                self.trouble(leader, Some(late), Some(late));
            }
            Fault::LeadershipMoved => {
                // The transfer may be refused or fail, in which case the leader stays.
                order(&["transfer", "--to", &self.cluster.nodes[leader].to()]);
            }
            Fault::VoterChanged => {
                let id = self.cluster.nodes[follower].id.to_string();
                for verb in ["demote", "promote"] {
                    eventually("the change", || {
                        let to = self.cluster.nodes[self.cluster.wait_for_leader()].to();
                        let changed = order(&[verb, "--to", &to, &id]);
                        let is_done = changed.success || changed.err.contains("already");
                        is_done.then_some(())
                    });
                }
            }
            Fault::KilledAfterSnapshot => {
                order(&["snapshot", "--to", &self.cluster.nodes[follower].to()]);
                self.restart(follower);
            }
        }
        self.wait_until_whole();
    }
}
