//! Leaders whose heartbeats or pulses arrive, while commands are lost or find no space.
//!
//! - A follower whose request has no answer withholds its claim for a moment. An idle leader then
//!   wakes, and finds out whether it is heard.
//! - After proposals without an answer, a follower sends a gap probe. If that arrives and the
//!   message before has not, the leader knows of a loss. A leader that is only slow gets both.
//! - A leader sees from the replies to heartbeats that its appends were lost, or that disks are
//!   full.
//!
//! Invariant: a leader gives way for lost messages only if a majority of the voters has such
//! losses. One member cannot tell whose link is at fault, so it never deposes a healthy leader.

use serde::{Deserialize, Serialize};

use crate::action::HandOverReason;
use crate::collections::lazy_box::Initial;
use crate::membership::configuration::Configuration;
use crate::node::peers::{ByMember, LeaderView, is_majority};
use crate::node::reports::leader_change::TransferCause;
use crate::node::storage::full_disks::LogTooLong;
use crate::primitives::{Member, Span, Time};

/// Reports of lost proposals in a row after which a member counts as cut off. Each one is for
/// another message, or another repetition of it.
const REPORTS_MIN: u8 = 3;

/// Request timeouts for which a report counts. A client may wait for the end of one request before
/// it sends the next.
const REPORT_REQUEST_TIMEOUTS: u64 = 2;

/// Election timeouts for which a leader repeats appends in vain before it steps down.
const FRUITLESS_TIMEOUTS: u64 = 4;

/// The trouble for which a leader may give way. Few leaders ever have any.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Obstacles {
    /// Since when too few voters have had space for its first entry and those before it.
    too_long_since: Option<Time>,
    /// Since when the appends to a majority have been lost.
    losing_since: Option<Time>,
    lost_proposals: Option<ByMember<LostProposals>>,
}

/// A member's reports of lost proposals since its last proposal that arrived.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
struct LostProposals {
    reports: u8,
    /// Until when they count.
    until: Time,
}

/// The trouble that keeps a leader from committing at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Symptoms {
    log_too_long: Option<LogTooLong>,
    /// Whether a majority gets heartbeats and misses appends, and could elect another leader.
    loses_appends: bool,
}

/// The decision to step down. A transfer is not possible, because its target would need the
/// entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct StepDown {
    pub(super) cause: TransferCause,
    /// Whether to leave the next elections to others. With the longest log, this node would be
    /// likely to win again.
    pub(super) abstains: bool,
}

impl Symptoms {
    /// Examines a leader, whose own disk may be full.
    pub(super) fn of(view: LeaderView<'_>, is_full: bool) -> Self {
        Self {
            log_too_long: LogTooLong::find(view, is_full),
            loses_appends: !view.log.is_all_committed()
                && view.is_majority_of_peers(|peer| peer.misses_appends)
                && view.is_majority_of_peers(|peer| view.has_answered(peer)),
        }
    }

    pub(super) const fn any(self) -> bool {
        self.log_too_long.is_some() || self.loses_appends
    }
}

impl Initial for Obstacles {
    const INITIAL: &'static Self = &Self {
        too_long_since: None,
        losing_since: None,
        lost_proposals: None,
    };
}

impl Obstacles {
    /// Records the symptoms at a tick, and decides whether they have lasted long enough.
    pub(super) fn observe(
        &mut self,
        symptoms: Symptoms,
        now: Time,
        election_timeout: Span,
    ) -> Option<StepDown> {
        let since = |earlier: Option<Time>| earlier.unwrap_or(now);
        self.too_long_since = symptoms.log_too_long.map(|_| since(self.too_long_since));
        self.losing_since = symptoms.loses_appends.then(|| since(self.losing_since));

        // The logs may still find space.
        if let Some(log) = symptoms.log_too_long
            && now >= since(self.too_long_since) + election_timeout
            && (log.can_be_replaced || log.can_drop)
        {
            return Some(StepDown {
                cause: TransferCause::HandOver(HandOverReason::DiskFull),
                abstains: log.can_be_replaced,
            });
        }
        // The appends are repeated meanwhile, and a short loss must not cost an election.
        let is_overdue = now >= self.losing_since? + election_timeout.times(FRUITLESS_TIMEOUTS);
        is_overdue.then_some(StepDown {
            cause: TransferCause::LostMessages,
            abstains: true,
        })
    }

    /// Records that the last proposals of a member did not arrive. The count starts again if its
    /// earlier reports have expired.
    pub(in crate::node) fn note_lost_proposals(
        &mut self,
        member: Member,
        now: Time,
        request_timeout: Span,
    ) {
        let by_member = self.lost_proposals.get_or_insert_default();
        let lost = by_member.get_or_insert(member, LostProposals::default());
        let earlier = if now < lost.until { lost.reports } else { 0 };
        lost.reports = earlier.saturating_add(1);
        lost.until = now + request_timeout.times(REPORT_REQUEST_TIMEOUTS);
    }

    pub(in crate::node) fn note_arrived_proposals(&mut self, member: Member) {
        if let Some(by_member) = &mut self.lost_proposals {
            by_member.remove(member);
        }
        // The explorer compares states by their hashes, so "no losses" has one form.
        self.lost_proposals
            .take_if(|by_member| by_member.is_empty());
    }

    /// Returns whether the leader does not get the proposals of a majority of the voters.
    pub(in crate::node) fn misses_proposals(
        &self,
        configuration: &Configuration,
        now: Time,
    ) -> bool {
        let Some(by_member) = &self.lost_proposals else {
            return false;
        };
        is_majority(configuration, |voter| {
            let lost = by_member.get(voter);
            lost.is_some_and(|lost| lost.reports >= REPORTS_MIN && now < lost.until)
        })
    }
}
