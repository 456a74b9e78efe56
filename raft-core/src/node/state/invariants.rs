//! Checks of the state changes that an event causes, enabled by `Options::check_invariants`.

use crate::node::{Node, Role};
use crate::types::{HardState, Index};

/// State before an event, which the state after it is compared with.
#[derive(Clone, Copy, Debug, Hash)]
pub(in crate::node) struct Checkpoint {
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
        let before = self.checkpoint();
        work(self);
        self.check_against(&before);
    }

    pub(in crate::node) fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            hard_state: *self.hard_state,
            commit_index: self.log.commit_index,
            base: self.log.base().index,
            handed: self.apply.handed,
            led_to: self.leads().map(|_| self.log.last().index),
            has_leader: self.leader().is_some(),
        }
    }

    /// # Panics
    ///
    /// Panics if this node broke a rule of Figure 2.
    pub(in crate::node) fn check_against(&self, before: &Checkpoint) {
        if self.cold.halted.is_some() {
            return;
        }
        let old = before.hard_state;
        let new = *self.hard_state;
        if self.is_blank() {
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
            self.log.commit_index >= before.commit_index,
            "the commit index never decreases"
        );
        assert!(
            self.log.commit_index <= self.log.last().index,
            "committed entries are in the log"
        );
        assert!(
            self.log.last().term <= new.term,
            "no entry has a term above the current one"
        );
        assert!(
            self.apply.handed <= self.applicable().max(before.handed),
            "applied entries are committed and durable on this node"
        );
        assert!(
            self.leader().is_some()
                || !before.has_leader
                || self.diagnostics.knows_why_leader_is_lost(),
            "a node that has lost its leader knows why"
        );
        assert!(
            !self.is_known_voter || self.log.configuration().is_voter(self.me()),
            "a node that is known to be a voter is one"
        );
        self.check_snapshots(before);
        if let (Role::Leader(leader), Some(last)) = (&*self.role, before.led_to) {
            assert!(
                new.term > old.term || self.log.last().index >= last,
                "a leader only appends to its log"
            );
            assert!(
                leader
                    .peers
                    .values()
                    .all(|peer| peer.match_index <= self.log.last().index),
                "no peer has more of the leader's log than the leader"
            );
            assert!(
                leader.stays_voter == self.log.configuration().voters.contains(&self.me()),
                "a leader knows whether it is a voter"
            );
            let durable = self.log.durable();
            assert!(
                self.stored_by_majority(leader)
                    == self
                        .leader_view()
                        .and_then(|view| view.of_majority(durable, |peer| peer.match_index)),
                "a leader counts only the copies of voters"
            );
        }
    }

    fn check_snapshots(&self, before: &Checkpoint) {
        let base = self.log.base().index;
        assert!(base >= before.base, "the start of the log never moves back");
        let snapshot = self.snapshots.latest().map_or(Index(0), |id| id.index);
        assert!(
            base <= snapshot && snapshot <= self.log.commit_index,
            "a snapshot of committed entries covers the compacted ones"
        );
        let durable = self.snapshots.durable().map_or(Index(0), |id| id.index);
        assert!(
            durable <= snapshot && (self.log.durable() < base || durable >= base),
            "entries that are not in the durable log are in a durable snapshot"
        );
        assert!(
            self.restoring().is_some() || self.apply.applied >= base,
            "entries that are not applied yet are in the log"
        );
    }
}
