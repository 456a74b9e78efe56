//! Leaders whose heartbeats or pulses arrive, while commands do not.
//!
//! - A follower whose request has no answer withholds its claim for a moment. An idle leader then wakes, and finds out whether
//!   it is heard.
//! - After proposals without an answer, a follower sends a message without any. If that arrives and the one before has not, the
//!   leader knows of a loss. A leader that is only slow gets both.
//! - A leader sees from the replies to heartbeats that its appends were lost.
//!
//! Invariant: a leader gives way only if a majority of the voters has such losses with it. One member cannot tell whose link is
//! at fault, so an unhealthy one never deposes a healthy leader.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::message::Body;
use crate::node::Node;
use crate::node::reports::leader_change::{LeaderChangeReason, TransferCause};
use crate::quorum::Tally;
use crate::types::{Member, Span, Time};

/// Reports of lost proposals in a row after which a member counts as cut off. There is at most one in an election timeout.
const REPORTS_MIN: u8 = 3;

/// Request timeouts for which a report counts. A client may wait for the end of one request before it sends the next.
const REPORT_REQUEST_TIMEOUTS: u64 = 2;

/// Election timeouts for which a leader repeats appends in vain before it steps down.
const FRUITLESS_TIMEOUTS: u64 = 4;

/// A member's reports of lost proposals since its last proposal that arrived.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct LostProposals {
    reports: u8,
    /// Until when they count.
    until: Time,
}

impl LostProposals {
    /// Counts a report, which keeps all of them valid for `ttl`. The count starts again if the earlier ones have expired.
    fn add_report(&mut self, now: Time, ttl: Span) {
        let earlier = if now < self.until { self.reports } else { 0 };
        self.reports = earlier.saturating_add(1);
        self.until = now + ttl;
    }

    /// Returns whether the member has reported enough recent losses to count as cut off.
    fn is_cut_off(&self, now: Time) -> bool {
        self.reports >= REPORTS_MIN && now < self.until
    }
}

impl Node {
    /// Looks for forwarded requests without an answer, if that is due. If there are any, and the latest proposals have no answer
    /// either, it sends the leader an empty message with the next number. The leader notices the gap if the proposals were lost.
    pub(in crate::node) fn check_forwarded(&mut self) {
        let next_check = self.cold.outgoing.next_check();
        if next_check.is_none_or(|due| self.now < due) {
            return;
        }

        let now = self.now;
        let term = self.hard_state.term;
        let timeout = self.options.overdue_after();
        let latest_number = self.counters().proposals;
        let outgoing = &mut self.cold.make_mut().outgoing;
        // The check also decides whether this node withholds its claim.
        let is_overdue = outgoing.check(now, term, timeout);

        if is_overdue && let Some(leader) = outgoing.receiver_of_proposals(latest_number, term) {
            self.counters().proposals += 1;
            let session = self.session_of(latest_number + 1);
            let commands = Vec::new();
            self.send(leader, session, Body::ForwardProposals { commands });
        }
    }

    /// Records that the last proposals of a member did not arrive at this leader.
    #[cold]
    pub(in crate::node) fn note_lost_proposals(&mut self, member: Member) {
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        let by_member = &mut leader.health_issues.get_or_insert_default().lost_proposals;
        let lost = by_member.get_or_insert(member, LostProposals::default());
        let ttl = self.options.request_timeout.times(REPORT_REQUEST_TIMEOUTS);
        lost.add_report(self.now, ttl);
    }

    /// Returns whether this node leads, and does not get the proposals of a majority of the voters.
    pub(in crate::node) fn misses_proposals(&self) -> bool {
        let leader = self.role.as_leader();
        let Some(health_issues) = leader.and_then(|leader| leader.health_issues.as_ref()) else {
            return false;
        };
        let is_cut_off = |voter| {
            let lost = health_issues.lost_proposals.get(voter);
            lost.is_some_and(|lost| lost.is_cut_off(self.now))
        };
        self.log
            .configuration()
            .tally(|voter| Some(is_cut_off(voter)))
            == Tally::Won
    }

    /// Steps down if appends keep getting lost, and the others can elect a leader. Returns whether it did. A transfer is not
    /// possible, because its target would need the entries.
    pub(in crate::node) fn step_down_for_better_links(&mut self) -> bool {
        let is_stuck =
            self.are_appends_lost() && self.can_be_replaced_by(self.log.configuration(), |_| true);
        let Some(leader) = self.role.as_leader_mut() else {
            return false;
        };
        if !is_stuck {
            if let Some(health_issues) = &mut leader.health_issues {
                health_issues.losing_since = None;
            }
            return false;
        }

        // The appends are repeated meanwhile, and a short loss must not cost an election.
        let health_issues = leader.health_issues.get_or_insert_default();
        let since = *health_issues.losing_since.get_or_insert(self.now);
        if self.now < since + self.options.election_timeout.times(FRUITLESS_TIMEOUTS) {
            return false;
        }

        // With the longest log, it would be likely to win again.
        self.abstain();
        self.drop_leader(LeaderChangeReason::Transferred(TransferCause::LostMessages));
        true
    }

    /// Returns whether entries wait for their commit, while a majority of the voters gets heartbeats and misses appends.
    fn are_appends_lost(&self) -> bool {
        let misses = |voter| {
            self.role
                .peer(voter)
                .is_some_and(|peer| peer.misses_appends)
        };
        self.log.commit_index < self.log.last().index
            && self.log.configuration().tally(|voter| Some(misses(voter))) == Tally::Won
    }
}
