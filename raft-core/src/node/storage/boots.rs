//! The boots of other members: messages of an earlier boot are refused, unless the sender's disk went back in time.
//!
//! Invariant: the numbers of forwarded messages are forgotten only after a rollback. No delay, reordering or repetition of
//! messages looks like one.

use crate::action::Refusal;
use crate::message::{Body, Envelope};
use crate::node::step::NUMBER_MAX;
use crate::node::{Node, Role};
use crate::types::Boot;

impl Node {
    /// Checks a message with another boot than the `known` one of its sender, and records that boot if it counts.
    #[cold]
    pub(in crate::node) fn check_boot(
        &mut self,
        envelope: &Envelope,
        known: Option<Boot>,
    ) -> Result<(), Refusal> {
        let from = envelope.from.member;
        if envelope.boot.0 > NUMBER_MAX {
            return Err(Refusal::Malformed);
        }
        if known.is_some_and(|known| envelope.boot < known) {
            if envelope.body.survives_restart() {
                return Ok(());
            }
            if self.proves_rollback(envelope) {
                self.counters().forget(from);
            } else if !self.may_follow_rollback(envelope) {
                return Err(Refusal::EarlierBoot);
            }
        }
        // Record the boots of members only: any node may ask for a vote (S21), but memory is bounded.
        if self.log.configuration().contains(from) {
            *self.boots.get_or_insert(from, Boot(0)) = envelope.boot;
            if let Some(leader) = self.role.as_leader_mut() {
                leader.round_of_new_boot = leader.round;
            }
        }
        Ok(())
    }

    /// Returns whether a message with an earlier boot number is certainly newer than the latest boot seen. It has to answer a
    /// round that began after that boot was seen, because the process before a boot cannot know such a round. The round also
    /// has to follow the peer's last answer, so that a copy of a store does not displace the original while that runs.
    fn proves_rollback(&self, envelope: &Envelope) -> bool {
        let (Body::HeartbeatReply { round, .. }, Role::Leader(leader)) =
            (&envelope.body, &*self.role)
        else {
            return false;
        };
        let peer = leader.peers.get(envelope.from.member);
        let Some(peer) = peer.filter(|peer| peer.session == envelope.session) else {
            return false;
        };
        let begun = leader.rounds.begun_at(*round);
        *round > leader.round_of_new_boot && begun.is_some_and(|begun| begun > peer.last_contact)
    }

    /// Returns whether a message with an earlier boot number has to be heard, because a rolled-back sender could not reach
    /// this node otherwise: it has a term that is new here, or leads the term of a node without a leader. The message may
    /// also be a late one, so it proves nothing.
    fn may_follow_rollback(&self, envelope: &Envelope) -> bool {
        let leads = envelope.body.is_from_leader() && envelope.term == self.hard_state.term;
        envelope.term > self.hard_state.term || (leads && self.leader().is_none())
    }
}
