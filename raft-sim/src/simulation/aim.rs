//! Aimed faults: requests and slow writes during a change of leadership.
//!
//! Invariant: only normal behaviour of clients and disks is aimed, so all invariants still hold. Disks are slow
//! only during the faulty part of a run.

use raft_core::{NodeId, Span, Time};

use super::agenda::Act;
use super::run::Run;
use crate::workload::machine::Machine;

/// The number of requests to each of the two nodes.
const REQUESTS: u64 = 4;
/// The factor by which the new leader's disk is slowed down.
const SLOWER: u64 = 20;

/// The last observed leader, and the number of elections until then.
#[derive(Debug, Default)]
pub(super) struct Aim {
    elections: u64,
    leader: Option<NodeId>,
}

impl<S: Machine + 'static> Run<S> {
    /// After a change of leadership, sends requests to both leaders while older messages are in transit and the new
    /// leader's disk is slow.
    pub(super) fn aim(&mut self) {
        let elections = self.cluster.world.counts.elections;
        if elections == self.aim.elections {
            return;
        }
        let leader = self.cluster.leader();
        let before = core::mem::replace(&mut self.aim, Aim { elections, leader });
        if !self.plan.aims() || self.cluster.world.is_hosted() {
            return;
        }
        let network = &self.plan.network;
        let window = 2 * network.delay_max + network.sync_max;
        let now = self.cluster.now();
        for node in [before.leader, leader].into_iter().flatten() {
            for part in 0..REQUESTS {
                self.last_op += 1;
                let at = now + Span(part * window / REQUESTS);
                self.agenda.insert(at, Act::AskAt(node, self.last_op));
            }
        }
        // Not while the cluster heals: each leader would transfer leadership because of its slow disk.
        if let Some(leader) = leader.filter(|_| now < Time(self.plan.time.0)) {
            self.cluster.set_slow_disk(leader, SLOWER);
            self.agenda.insert(now + Span(window), Act::Hasten(leader));
        }
    }
}
