//! Messages of an earlier boot: they are refused, unless the sender's disk went back in time.
//!
//! Invariant: the numbers of forwarded messages are forgotten only after a rollback. No delay,
//! reordering or repetition of messages looks like one.

use serde::{Deserialize, Serialize};

use crate::message::{Body, Envelope};
use crate::node::peers::{ByMember, Progress, Rounds};
use crate::primitives::{Round, Term};

/// A leader's means to tell a member that was rolled back from its late messages.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct BootWatch {
    /// The latest round at the time when the boot of a member last changed.
    round_of_new_boot: Round,
}

impl BootWatch {
    pub(super) const fn note_new_boot(&mut self, round: Round) {
        self.round_of_new_boot = round;
    }

    /// Returns whether a message with an earlier boot number is certainly newer than the latest
    /// boot seen. It has to answer a round that began after that boot was seen, because the process
    /// before a boot cannot know such a round. The round also has to follow the peer's last answer,
    /// so that a copy of a store does not displace the original while that runs.
    pub(super) fn proves_rollback(
        &self,
        envelope: &Envelope,
        peers: &ByMember<Progress>,
        rounds: &Rounds,
    ) -> bool {
        let Body::HeartbeatReply { round, .. } = envelope.body else {
            return false;
        };
        let peer = peers.get(envelope.from.member);
        let Some(peer) = peer.filter(|peer| peer.session == envelope.session) else {
            return false;
        };
        let begun = rounds.begun_at(round);
        round > self.round_of_new_boot && begun.is_some_and(|begun| begun > peer.last_contact)
    }
}

/// Returns whether a message with an earlier boot number has to be heard, because a rolled-back
/// sender could not reach this node otherwise: it has a term that is new here, or leads the term of
/// a node without a leader. The message may also be a late one, so it proves nothing.
pub(super) fn may_follow_rollback(envelope: &Envelope, term: Term, has_leader: bool) -> bool {
    let leads = envelope.body.is_from_leader() && envelope.term == term;
    envelope.term > term || (leads && !has_leader)
}
