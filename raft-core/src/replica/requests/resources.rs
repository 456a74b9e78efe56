//! The memory and the requests of a replica, for a host that shares them among many.

use alloc::collections::BTreeMap;

use crate::event::{Event, Input};
use crate::node::Node;
use crate::primitives::Time;
use crate::record::RecordedNode;
use crate::replica::{Replica, StateMachine};

use super::arena::Arena;

/// Frees the node that an empty map keeps.
pub(super) fn shrink<K, V>(map: &mut BTreeMap<K, V>) {
    if map.is_empty() {
        *map = BTreeMap::new();
    }
}

impl<S: StateMachine> Replica<S> {
    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) const fn recorded_node(&mut self) -> &mut RecordedNode {
        &mut self.node
    }

    pub(crate) fn set_election_timer(&mut self, due: Time) {
        self.node.set_election_timer(due);
    }

    pub(crate) fn limit_uncommitted(&mut self, is_limited: bool) {
        self.node.limit_uncommitted(is_limited);
    }

    /// Counts a new request, unless the host has no room for it.
    #[inline]
    pub(crate) const fn is_within_budget(&mut self) -> bool {
        let Some(left) = self.allowance.checked_sub(1) else {
            return false;
        };
        self.allowance = left;
        true
    }

    /// Returns the number of requests that wait for the state machine.
    pub(crate) fn requests_for_machine(&self) -> usize {
        self.deadlines.len() + self.held.commands()
    }

    /// Frees all memory that an idle replica does not need.
    pub(crate) fn release_memory(&mut self, at: Time) {
        let input = Input::ReleaseMemory;
        self.handle(Event { at, input });
        self.requests.arena = Arena::default();
        self.spare_answers = None;
        self.waiting.shrink_to_fit();
        self.held.shrink_to_fit();
        self.requests.pending_ids.shrink_to_fit();
        self.reads.shrink_to_fit();
        self.snapshots.shrink_to_fit();
        shrink(&mut self.requests.asked);
        shrink(&mut self.requests.in_sessions);
        self.deadlines.shrink_to_fit();
        for outputs in [
            &mut self.requests.refused,
            &mut self.begun,
            &mut self.results,
        ] {
            outputs.shrink_to_fit();
        }
    }
}
