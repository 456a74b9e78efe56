//! Carries out many transfers of leadership, a few at a time.
//!
//! A procedure about leadership works in *passes*: it takes an inventory of the hosts, queues the transfers that follow from
//! it, and polls them until all have ended (`leadership.rs`).

use alloc::vec::Vec;

use crate::collections::IdMap;
use crate::groups::protocol::messages::Order;
use crate::primitives::{GroupId, NodeId, Time};

use super::context::Context;
use super::inventory::Leader;

/// The most open transfers. Commands wait during each, and it fails after an election timeout in the queues of a busy host.
const WINDOW: usize = 64;
/// Link timeouts after which the order or its answer counts as lost. The transfer itself has one.
const WAIT_TIMEOUTS: u64 = 2;

/// A planned transfer of the leadership of a group from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) group: GroupId,
    pub(super) from: NodeId,
    /// `None` leaves the choice to the leader.
    pub(super) to: Option<NodeId>,
}

/// The transfers of one pass. Their results are not kept, because the next inventory shows them.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    waiting: Vec<Unsent>,
    /// The calls without an answer, each with its deadline.
    open: IdMap<u64, Time>,
}

/// The order for a transfer, while it waits for room in the window.
#[derive(Debug)]
struct Unsent {
    call: u64,
    leader: NodeId,
    order: Order,
}

impl Transfers {
    /// Queues the order for a transfer. It names the store and the term of `leader`, so a later leader ignores it.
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
        self.waiting.push(Unsent {
            call,
            leader: transfer.from,
            order,
        });
    }

    /// Frees the place of a transfer that has succeeded or failed. The calls of other procedures have no effect.
    pub(super) fn on_ended(&mut self, call: u64) {
        self.open.remove(&call);
    }

    /// Sends the orders that have room in the window, and returns whether all transfers have ended.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> bool {
        // An order without an answer is not repeated. The next pass plans it again if it is still needed.
        let now = context.now;
        self.open.retain(|_, deadline| now < *deadline);

        let deadline = now + context.link_timeouts(WAIT_TIMEOUTS);
        while self.open.len() < WINDOW
            && let Some(unsent) = self.waiting.pop()
        {
            self.open.insert(unsent.call, deadline);
            context.send(unsent.leader, unsent.order);
        }

        match self.open.values().min() {
            Some(earliest) => context.is_due_or_schedule(*earliest),
            None => true,
        }
    }
}
