//! Containment of a state that differs from that of a majority of the voters.
//!
//! The node still stores entries and votes, because its log is right. It takes no snapshots, so that a restart can
//! rebuild the state from an earlier one. A restart may forget the verdict, so the other members remind the node of it,
//! and the node asks for comparisons until one finds its state equal. A reminder may be late or lost, so they also withhold
//! what the node needs to pass its state on: read indexes, entries for its commands, leadership, and offers of its snapshot.
//! If all members have forgotten it, the leader's first comparison finds the difference again.
//!
//! Invariant: a state that is known to be wrong reaches nobody, neither by a reply nor by a snapshot.

use alloc::vec::Vec;

use crate::event::Input;
use crate::message::{Body, Envelope, Session};
use crate::primitives::{Index, Member};

use crate::replica::apply::failure::withhold;
use crate::replica::{Output, Replica, RequestError, StateMachine};

/// The pre-votes of a wrong member that are ignored in each of its boots. Later ones count, because it may be the only
/// node that can win. It has had as many reminders by then.
const IGNORED_PRE_VOTES_MAX: u8 = 3;

impl<S: StateMachine> Replica<S> {
    /// Returns whether the state of this replica is known to be wrong: a [comparison](crate::replica::ReplicaOptions::compare_interval) found that
    /// it differs from that of a majority of the voters. This lasts until the state is replaced by the snapshot of another
    /// node, or is found equal again.
    ///
    /// The replica then refuses commands, queries and snapshots, and hands leadership over. [`Replica::query_stale`]
    /// and [`Replica::machine`] fail, too.
    #[must_use]
    pub const fn is_wrong(&self) -> bool {
        self.is_wrong
    }

    /// Acts on a change of the verdicts.
    pub(super) fn follow_verdict(&mut self) {
        let own = self.node.identity().member;
        let judged = self
            .comparison
            .iter()
            .flat_map(|comparison| comparison.verdicts.keys());
        let peers: Vec<Member> = judged.copied().filter(|member| *member != own).collect();
        if peers != self.node.health().wrong_peers() {
            self.node.note_wrong_peers(peers);
        }
        let is_wrong = self.has_verdict(own);
        if core::mem::replace(&mut self.is_wrong, is_wrong) == is_wrong {
            return;
        }
        self.tell(Input::StateJudged { is_wrong });
        self.forget_events();
        if is_wrong {
            self.snapshots.discard();
        } else if let Some(id) = self.node.snapshots().latest()
            && self.snapshots.restoring().is_none()
        {
            // It may have been taken while the state was wrong, before that was known.
            self.snapshot_damaged(self.now, id);
        }
    }

    /// Ends the verdict about this replica, because the snapshot of another node replaces its state.
    pub(crate) fn state_replaced(&mut self, index: Index) {
        if let Some(comparison) = &mut self.comparison {
            comparison.replace(self.node.identity().member, index);
            self.follow_verdict();
        }
    }

    /// Returns whether the state of a member is known to be wrong.
    pub(crate) fn has_verdict(&self, member: Member) -> bool {
        let comparison = self.comparison.as_ref();
        comparison.is_some_and(|comparison| comparison.verdicts.contains_key(&member))
    }

    /// Begins a comparison soon if a member answers this leader, and nothing is known of its state.
    #[inline]
    pub(crate) fn compare_unseen_member(&mut self, envelope: &Envelope) {
        let from = envelope.from.member;
        if let Some(comparison) = &mut self.comparison
            && matches!(
                envelope.body,
                Body::HeartbeatReply { .. } | Body::DiskReport { .. }
            )
            && self.node.status().configuration.contains(from)
        {
            comparison.hasten_for(from, self.now, self.options.request_timeout);
        }
    }

    /// Returns whether to ignore a message, because its sender is wrong and may not know that.
    #[inline]
    pub(crate) fn ignores_wrong_member(&mut self, envelope: &Envelope) -> bool {
        let Some(comparison) = &mut self.comparison else {
            return false;
        };
        let Some(verdict) = comparison.verdicts.get_mut(&envelope.from.member) else {
            return false;
        };
        if verdict.boot != envelope.boot {
            verdict.boot = envelope.boot;
            verdict.again = self.now;
            verdict.ignored_pre_votes = 0;
        }
        let is_early_pre_vote = matches!(envelope.body, Body::RequestPreVote { .. })
            && verdict.ignored_pre_votes < IGNORED_PRE_VOTES_MAX;
        verdict.ignored_pre_votes += u8::from(is_early_pre_vote);
        // Proposals get no refusal, because a copy of the message may have been accepted before.
        let is_request = matches!(
            envelope.body,
            Body::ForwardRead { .. }
                | Body::ForwardProposals { .. }
                | Body::RequestLeadership { .. }
        );
        if is_request || is_early_pre_vote {
            verdict.again = self.now;
            // The member may be right again, and this replica may have missed the comparison that showed it.
            comparison.hasten();
        }
        is_request || is_early_pre_vote
    }

    /// Reminds wrong members of their verdict, once in an election timeout. If this replica is wrong, asks the leader for an
    /// early comparison once in a request timeout, because its state may be right again.
    pub(super) fn repeat_verdicts(&mut self) {
        let comparison = self.comparison.as_mut();
        let Some(comparison) = comparison.filter(|comparison| !comparison.verdicts.is_empty())
        else {
            return;
        };
        let own = self.node.identity().member;
        let now = self.now;
        let verdicts = &mut comparison.verdicts;
        let configuration = self.node.status().configuration;
        verdicts.retain(|member, _| *member == own || configuration.contains(*member));
        let mut hastens = false;
        for (member, verdict) in verdicts
            .iter_mut()
            .filter(|(_, verdict)| verdict.again <= now)
        {
            let index = verdict.divergence.index;
            let session = Session::default();
            if *member != own {
                verdict.again = now + self.options.election_timeout;
                self.node.say(*member, session, Body::StateWrong { index });
            } else if let Some(leader) = self.node.leader() {
                verdict.again = now + self.options.request_timeout;
                hastens = leader == own;
                if !hastens {
                    self.node
                        .say(leader, session, Body::CompareStates { index });
                }
            }
        }
        if hastens {
            comparison.hasten();
        }
    }

    /// Removes the replies to requests that were accepted before the verdict. Commands among them have taken effect.
    pub(crate) fn withhold_replies(outputs: &mut [Output<S>]) {
        withhold(outputs, |result| {
            matches!(result, Ok(_) | Err(RequestError::SessionExpired))
        });
    }
}
