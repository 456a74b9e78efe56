//! Finds out whether the disks of idle hosts still work.
//!
//! An idle replica writes nothing, so it counts itself as healthy while its disk stalls. A
//! procedure that relies on such replicas sends a *probe* first. The host then lets one replica
//! write its hard state again, and answers once that is durable.
//!
//! Invariant: a host has at most one write for probes under way, however many procedures ask.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::event::Input;
use crate::groups::protocol::messages::Order;
use crate::groups::replicas::stores::Caller;
use crate::groups::{Groups, ReplicaId};
use crate::message::DiskHealth;
use crate::primitives::{ClusterId, NodeId, Time};
use crate::replica::{Replica, StateMachine};

use super::context::Context;

/// Link timeouts for the order, the write and the answer. A write that takes one counts as stalled.
const WAIT_TIMEOUTS: u64 = 2;
/// The most callers that wait for one write. The oldest ones have long given up.
const CALLERS_MAX: usize = 256;

/// The probes of one procedure.
#[derive(Debug)]
pub(super) struct Probes {
    call: u64,
    /// The hosts that were asked, and have not answered.
    awaited: BTreeSet<NodeId>,
    /// The hosts that could not be asked, because their links were down.
    unreached: Vec<NodeId>,
    deadline: Time,
}

/// The write of this host that answers probes.
#[derive(Debug)]
pub(super) struct ProbeWrite {
    replica: ReplicaId,
    callers: Vec<Caller>,
}

impl Probes {
    /// Sends a probe to each of these hosts.
    pub(super) fn send(context: &mut Context<'_>, hosts: &[NodeId]) -> Self {
        let mut probes = Self {
            call: context.new_call(),
            awaited: BTreeSet::new(),
            unreached: Vec::new(),
            deadline: context.now + context.link_timeouts(WAIT_TIMEOUTS),
        };
        for &host in hosts {
            if !context.reaches(host) {
                probes.unreached.push(host);
            } else {
                probes.awaited.insert(host);
                context.send(host, Order::ProbeDisk { call: probes.call });
            }
        }
        probes
    }

    /// Handles an answer, which may belong to another order.
    pub(super) fn on_ended(&mut self, host: NodeId, call: u64) {
        if call == self.call {
            self.awaited.remove(&host);
        }
    }

    /// Returns the hosts whose disks are not known to work, once no answer is worth waiting for.
    pub(super) fn poll(&self, context: &mut Context<'_>) -> Option<Vec<NodeId>> {
        let is_over = self.awaited.is_empty() || context.is_due_or_schedule(self.deadline);
        is_over.then(|| {
            self.awaited
                .iter()
                .chain(&self.unreached)
                .copied()
                .collect()
        })
    }
}

impl<S: StateMachine> Groups<S> {
    /// Begins the write for a probe, unless one is under way.
    pub(super) fn on_probe_order(&mut self, caller: Caller) {
        if let Some(write) = &mut self.procedures.probe_write {
            if write.callers.len() == CALLERS_MAX {
                write.callers.remove(0);
            }
            return write.callers.push(caller);
        }

        let is_usable = |slot_index: &_| can_probe(&self.slots[*slot_index].replica);
        let Some(slot_index) = self.slots.slot_indexes().find(is_usable) else {
            // No replica here counts itself as healthy, so none has to be refuted.
            return self.answer_order(caller, Ok(()));
        };
        self.admit(slot_index);
        let slot = &mut self.slots[slot_index];
        slot.give(self.now, Input::RewriteHardState);
        self.procedures.probe_write = Some(ProbeWrite {
            replica: slot.id,
            callers: Vec::from([caller]),
        });
    }

    /// Answers the probes once their write is durable. If its replica can no longer tell, another
    /// one writes. Each drain calls it while a write is under way.
    #[cold]
    pub(in crate::groups) fn follow_disk_probe(&mut self) {
        let Some(write) = self.procedures.probe_write.take() else {
            return;
        };
        match self
            .replica(write.replica)
            .filter(|replica| can_probe(replica))
        {
            Some(replica) if replica.node().is_hard_state_durable() => {
                for caller in write.callers {
                    self.answer_order(caller, Ok(()));
                }
            }
            Some(_) => self.procedures.probe_write = Some(write),
            None => {
                for caller in write.callers {
                    self.on_probe_order(caller);
                }
            }
        }
    }
}

/// Returns whether the writes of a replica wait for nothing but the disk.
fn can_probe<S: StateMachine>(replica: &Replica<S>) -> bool {
    let status = replica.status();
    status.halted.is_none()
        && status.disk != DiskHealth::Full
        && status.identity.cluster != ClusterId::NONE
}
