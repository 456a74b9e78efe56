//! Containment of a state that differs from that of a majority of the voters.
//!
//! The node still stores entries and votes, because its log is right. It takes no snapshots, so that a restart can
//! rebuild the state from an earlier one. A restart also forgets the verdict, so the other members remind the node of it,
//! and the node asks for comparisons until one finds its state equal.
//!
//! Invariant: a state that is known to be wrong reaches nobody, neither by a reply nor by a snapshot.

use crate::event::Input;
use crate::message::{Body, Envelope, Session};
use crate::types::Index;

use super::{Output, Replica, RequestError, StateMachine};

impl<S: StateMachine> Replica<S> {
    /// Returns whether the state of this replica is known to be wrong: a [comparison](Replica::compare_states) found that
    /// it differs from that of a majority of the voters. This lasts until the state is replaced by the snapshot of another
    /// node, or is found equal again.
    ///
    /// The replica then refuses commands, queries and snapshots, and hands leadership over. The driver must not pass on
    /// what it reads itself, with [`Replica::query_stale`] or [`Replica::machine`].
    #[must_use]
    pub const fn is_wrong(&self) -> bool {
        self.is_wrong
    }

    /// Acts on a change of the verdict about this replica.
    pub(super) fn follow_verdict(&mut self) {
        let own = self.node.identity().member;
        let comparison = self.comparison.as_ref();
        let is_wrong = comparison.is_some_and(|comparison| comparison.verdicts.contains_key(&own));
        if core::mem::replace(&mut self.is_wrong, is_wrong) == is_wrong {
            return;
        }
        self.tell(Input::StateJudged { is_wrong });
        if is_wrong {
            self.snapshots
                .refuse_callers(super::SnapshotRefusal::WrongState);
        } else if let Some(id) = self
            .node
            .latest_snapshot()
            .filter(|_| self.snapshots.restoring.is_none())
        {
            // It may have been taken while the state was wrong, before that was known.
            self.snapshot_damaged(self.now, id);
        }
    }

    /// Ends the verdict about this replica, because the snapshot of another node replaces its state.
    pub(super) fn state_replaced(&mut self, index: Index) {
        if let Some(comparison) = &mut self.comparison {
            comparison.replace(self.node.identity().member, index);
            self.follow_verdict();
        }
    }

    /// Reminds the sender of a message that its state is wrong: after each restart, and then once in an election timeout.
    #[inline]
    pub(super) fn remind(&mut self, envelope: &Envelope) {
        let (from, now) = (envelope.from.member, self.now);
        if let Some(comparison) = &mut self.comparison
            && let Some(verdict) = comparison.verdicts.get_mut(&from)
            && (verdict.boot != envelope.boot || verdict.again <= now)
        {
            (verdict.boot, verdict.again) = (envelope.boot, now + self.options.election_timeout);
            let index = verdict.divergence.index;
            self.node
                .say(from, Session::default(), Body::StateWrong { index });
        }
    }

    /// Asks the leader for an early comparison, once in a request timeout. The state may be right again.
    pub(super) fn ask_for_comparison(&mut self) {
        let (own, now) = (self.node.identity().member, self.now);
        if let Some(comparison) = &mut self.comparison
            && let Some(verdict) = comparison.verdicts.get_mut(&own)
            && let Some(leader) = self.node.leader().filter(|_| verdict.again <= now)
        {
            verdict.again = now + self.options.request_timeout;
            let index = verdict.divergence.index;
            if leader == own {
                comparison.hasten();
            } else {
                self.node
                    .say(leader, Session::default(), Body::CompareStates { index });
            }
        }
    }

    /// Removes the replies to requests that were accepted before the verdict. Commands among them have taken effect.
    pub(super) fn withhold_replies(outputs: &mut [Output<S>]) {
        for output in outputs {
            if let Output::Reply {
                result: result @ Ok(_),
                ..
            } = output
            {
                *result = Err(RequestError::Unknown);
            }
        }
    }
}
