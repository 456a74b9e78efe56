//! Leaders whose heartbeats or pulses arrive, while commands do not.
//!
//! - A follower whose request has no answer withholds its claim for a moment. An idle leader then wakes, and finds out whether
//!   it is heard.
//! - After proposals without an answer, a follower sends a message without any. If that arrives and the one before has not, the
//!   leader knows of a loss. A leader that is only slow gets both.
//! - A leader sees from the replies to heartbeats that its appends were lost.
//!
//! Invariant: a leader gives way only if a majority of the voters has such losses with it. One member cannot tell whose link is
//! at fault, so a sick one never deposes a healthy leader.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::message::Body;
use crate::quorum::Tally;
use crate::types::{Member, Time};

use super::leader_change::{LeaderChangeReason, TransferCause};
use super::{Node, Role};

/// Reports of lost proposals in a row after which a member counts as cut off. There is at most one in an election timeout.
const REPORTS_MIN: u8 = 3;

/// Election timeouts for which a leader repeats appends in vain before it steps down.
const FRUITLESS_TIMEOUTS: u64 = 4;

/// A member's reports of lost proposals since its last proposal that arrived.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct LostProposals {
    reports: u8,
    /// Until when they count.
    until: Time,
}

impl Node {
    /// Looks for forwarded requests without an answer, if that is due.
    pub(super) fn check_forwarded(&mut self) {
        if self
            .rare()
            .outgoing
            .next_check()
            .is_none_or(|due| self.now < due)
        {
            return;
        }
        let now = self.now;
        let term = self.hard_state.term;
        let patience = self.options.overdue_after();
        let latest = self.counted().proposals;
        let outgoing = &mut self.rare_mut().outgoing;
        if outgoing.check(now, term, patience)
            && let Some(leader) = outgoing.receiver_of_proposals(latest, term)
        {
            self.counted().proposals += 1;
            let commands = Vec::new();
            self.send(
                leader,
                self.session_of(latest + 1),
                Body::ForwardProposals { commands },
            );
        }
    }

    /// Records that the last proposals of a member did not arrive.
    #[cold]
    pub(super) fn note_lost_proposals(&mut self, member: Member) {
        if let Role::Leader(leader) = &mut self.role {
            let lost = leader
                .obstacles
                .get_or_insert_default()
                .lost_proposals
                .get_or_insert(member, LostProposals::default());
            let earlier = if self.now < lost.until {
                lost.reports
            } else {
                0
            };
            lost.reports = earlier.saturating_add(1);
            // A client may wait for the end of one request before it sends the next.
            lost.until = self.now + self.options.request_timeout.times(2);
        }
    }

    /// Returns whether this node leads, and does not get the proposals of too many voters.
    pub(super) fn misses_proposals(&self) -> bool {
        let Some(obstacles) = self
            .role
            .as_leader()
            .and_then(|leader| leader.obstacles.as_ref())
        else {
            return false;
        };
        let is_cut_off =
            |lost: &LostProposals| lost.reports >= REPORTS_MIN && self.now < lost.until;
        let complains = |member| Some(obstacles.lost_proposals.get(member).is_some_and(is_cut_off));
        self.configuration().tally(complains) == Tally::Won
    }

    /// Steps down if appends keep getting lost, and the others can elect a leader. Returns whether it did. A transfer is not
    /// possible, because its target would need the entries.
    pub(super) fn make_way_for_better_links(&mut self) -> bool {
        let is_stuck = self.are_appends_lost() && self.can_be_replaced();
        let Role::Leader(leader) = &mut self.role else {
            return false;
        };
        if !is_stuck {
            if let Some(obstacles) = &mut leader.obstacles {
                obstacles.losing_since = None;
            }
            return false;
        }
        let since = *leader
            .obstacles
            .get_or_insert_default()
            .losing_since
            .get_or_insert(self.now);
        if self.now < since + self.options.election_timeout.times(FRUITLESS_TIMEOUTS) {
            return false;
        }
        // With the longest log, it would be likely to win again.
        self.abstain();
        self.drop_leader(LeaderChangeReason::Transferred(TransferCause::LostMessages));
        true
    }

    fn are_appends_lost(&self) -> bool {
        let misses = |member| Some(self.peer(member).is_some_and(|peer| peer.misses_appends));
        self.commit_index < self.log.last().index
            && self.configuration().tally(misses) == Tally::Won
    }
}
