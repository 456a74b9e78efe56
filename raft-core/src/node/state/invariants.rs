//! Checks of the state changes that an event causes, enabled by `Options::check_invariants`.

use crate::node::{Node, Role};
use crate::primitives::{HardState, Index};

/// State before an event, which the state after it is compared with.
#[derive(Clone, Copy, Debug, Hash)]
pub(in crate::node) struct StateBefore {
    hard_state: HardState,
    commit_index: Index,
    base: Index,
    handed: Index,
    led_to: Option<Index>,
    has_leader: bool,
}

impl Node {
    /// Runs `work`. If checks are enabled, compares the state before and after it.
    #[inline(always)]
    pub(in crate::node) fn checked(&mut self, work: impl FnOnce(&mut Self)) {
        if self.options.check_invariants {
            self.run_and_check(work);
        } else {
            work(self);
        }
    }

    #[cold]
    #[inline(never)]
    fn run_and_check(&mut self, work: impl FnOnce(&mut Self)) {
        let before = StateBefore::of(self);
        work(self);
        before.check(self);
    }
}

impl StateBefore {
    pub(in crate::node) fn of(node: &Node) -> Self {
        Self {
            hard_state: *node.hard_state,
            commit_index: node.log.commit_index,
            base: node.log.base().index,
            handed: node.apply.handed,
            led_to: node.leads().map(|_| node.log.last().index),
            has_leader: node.leader().is_some(),
        }
    }

    /// # Panics
    ///
    /// Panics if the node broke a rule of Figure 2.
    pub(in crate::node) fn check(&self, node: &Node) {
        if node.cold.halted.is_some() {
            return;
        }
        let old = self.hard_state;
        let new = *node.hard_state;
        if node.identity.is_blank() {
            // A blank store takes the term of the cluster that it joins, which may be lower.
            return;
        }
        assert!(new.term >= old.term, "the current term never decreases");
        assert!(
            new.term > old.term || old.voted_for.is_none() || new.voted_for == old.voted_for,
            "a vote never changes within a term"
        );
        assert!(
            new.promised >= old.promised,
            "the longest promise never decreases"
        );
        assert!(
            node.log.commit_index >= self.commit_index,
            "the commit index never decreases"
        );
        assert!(
            node.log.commit_index <= node.log.last().index,
            "committed entries are in the log"
        );
        assert!(
            node.log.last().term <= new.term,
            "no entry has a term above the current one"
        );
        assert!(
            node.apply.handed <= node.applicable().max(self.handed),
            "applied entries are committed and durable on the node"
        );
        assert!(
            node.leader().is_some()
                || !self.has_leader
                || node.diagnostics.knows_why_leader_is_lost(),
            "a node that has lost its leader knows why"
        );
        assert!(
            !node.is_known_voter || node.log.configuration().is_voter(node.me()),
            "a node that is known to be a voter is one"
        );
        self.check_snapshots(node);
        self.check_leader(node);
    }

    fn check_leader(&self, node: &Node) {
        if let (Role::Leader(leader), Some(last)) = (&*node.role, self.led_to) {
            assert!(
                node.hard_state.term > self.hard_state.term || node.log.last().index >= last,
                "a leader only appends to its log"
            );
            assert!(
                leader
                    .peers
                    .values()
                    .all(|peer| peer.match_index <= node.log.last().index),
                "no peer has more of the leader's log than the leader"
            );
            assert!(
                leader.stays_voter == node.log.configuration().voters.contains(&node.me()),
                "a leader knows whether it is a voter"
            );
            let durable = node.log.durable();
            assert!(
                leader.stored_by_majority(&node.log, node.me())
                    == node
                        .leader_view()
                        .and_then(|view| view.of_majority(durable, |peer| peer.match_index)),
                "a leader counts only the copies of voters"
            );
        }
    }

    fn check_snapshots(&self, node: &Node) {
        let base = node.log.base().index;
        assert!(base >= self.base, "the start of the log never moves back");
        let snapshot = node.snapshots.latest().map_or(Index(0), |id| id.index);
        assert!(
            base <= snapshot && snapshot <= node.log.commit_index,
            "a snapshot of committed entries covers the compacted ones"
        );
        let durable = node.snapshots.durable().map_or(Index(0), |id| id.index);
        assert!(
            durable <= snapshot && (node.log.durable() < base || durable >= base),
            "entries that are not in the durable log are in a durable snapshot"
        );
        assert!(
            node.cold.restores.pending().is_some() || node.apply.applied >= base,
            "entries that are not applied yet are in the log"
        );
    }
}
