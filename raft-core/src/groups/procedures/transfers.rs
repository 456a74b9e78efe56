//! Carries out many transfers of leadership, a few at a time.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::types::{GroupId, NodeId, Time};

use super::context::Context;
use super::inventory::Leader;
use super::messages::Order;

/// The most open transfers. Commands wait during each, and it fails after an election timeout in the queues of a busy host.
const WINDOW: usize = 64;
/// Link timeouts after which the order or its answer counts as lost. The transfer itself has one.
const PATIENCE_TIMEOUTS: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) group: GroupId,
    pub(super) from: NodeId,
    /// `None` leaves the choice to the leader.
    pub(super) to: Option<NodeId>,
}

/// The next inventory shows their results.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    waiting: Vec<(u64, NodeId, Order)>,
    /// The calls without an answer, each with its deadline.
    open: BTreeMap<u64, Time>,
}

impl Transfers {
    pub(super) fn push(
        &mut self,
        context: &mut Context<'_>,
        transfer: Transfer,
        leader: Leader<'_>,
    ) {
        let Some(store) = leader.view.store else {
            return;
        };
        let call = context.new_call();
        let order = Order::Transfer {
            call,
            group: transfer.group,
            leader: store.id,
            term: leader.leading.term,
            to: transfer.to,
        };
        self.waiting.push((call, transfer.from, order));
    }

    pub(super) fn on_ended(&mut self, call: u64) {
        self.open.remove(&call);
    }

    /// Sends the orders that have room, and returns whether all have ended.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> bool {
        let now = context.now;
        self.open.retain(|_, deadline| now < *deadline);
        while self.open.len() < WINDOW
            && let Some((call, host, order)) = self.waiting.pop()
        {
            self.open
                .insert(call, now + context.timeouts(PATIENCE_TIMEOUTS));
            context.send(host, order);
        }
        let first = self.open.values().min();
        first.is_none_or(|deadline| context.has_reached(*deadline))
    }
}
