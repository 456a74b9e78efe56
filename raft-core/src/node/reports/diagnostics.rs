//! Facts that a node keeps only for its operators: refusals, changes of leader, full disks and
//! slow links.
//!
//! Invariant: nothing here affects consensus, so none of it is part of a node's hash.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::action::Refusal;
use crate::collections::lazy_box::{Initial, LazyBox};
use crate::primitives::{Index, Member, NodeId, Span, Term, Time};

use super::leader_change::{LeaderChange, LeaderChangeReason};
use super::refused::Refused;
use super::slow_links::SlowLinks;

/// How long the refusal of a proposal shows that the leader's disk is full. Clients usually try
/// again within this time.
const LEADER_FULL_KNOWN: Span = Span::from_millis(10_000);

/// Election timeouts for which a delay of a leader can explain that another node has taken over.
const DELAY_TIMEOUTS: u64 = 4;

/// Election timeouts for which the report of a full disk counts. Its node repeats it in each.
const FULL_DISK_TIMEOUTS: u64 = 4;

/// The facts for operators. Idle nodes have none.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::node) struct Diagnostics {
    refused: Option<Box<Refused>>,
    /// The last change of leader, once the new leader is known.
    leader_change: Option<Box<LeaderChange>>,
    /// The change in progress, while no new leader is known.
    leader_lost: Option<Box<LeaderChange>>,
    leader_full: Option<Box<LeaderFull>>,
    delay: Option<Box<Delay>>,
    /// Members that have reported a full disk, and until when that counts.
    full_disks: Vec<(Member, Time)>,
    pub(in crate::node) slow_links: LazyBox<SlowLinks>,
}

/// The last proposal that the leader refused because its disk is full.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct LeaderFull {
    until: Time,
    /// The last entry of this node at that time. A later one shows that the leader has space again.
    last: Index,
}

/// The last late timer of this leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Delay {
    late: Span,
    /// Until when it can be the reason for the next change of leader.
    until: Time,
}

impl Initial for Diagnostics {
    const INITIAL: &'static Self = &Self {
        refused: None,
        leader_change: None,
        leader_lost: None,
        leader_full: None,
        delay: None,
        full_disks: Vec::new(),
        slow_links: LazyBox::new(),
    };
}

impl Diagnostics {
    pub(super) fn refused(&self) -> &Refused {
        self.refused
            .as_deref()
            .unwrap_or(const { &Refused::none() })
    }

    /// Counts a refused message, and returns whether it is the first with this cause.
    pub(in crate::node) fn count_refusal(&mut self, refusal: Refusal) -> bool {
        self.refused.get_or_insert_default().count(refusal) == 1
    }

    pub(in crate::node) fn count_stale_completion(&mut self) {
        self.refused.get_or_insert_default().stale_completions += 1;
    }

    /// Returns the change of leader in progress, or else the last one.
    pub(super) fn leader_change(&self) -> Option<&LeaderChange> {
        self.leader_lost
            .as_deref()
            .or(self.leader_change.as_deref())
    }

    pub(in crate::node) const fn knows_why_leader_is_lost(&self) -> bool {
        self.leader_lost.is_some()
    }

    /// Records the loss of the leader. Of several reasons the first one counts: the others follow
    /// from it.
    pub(super) fn note_leader_lost(&mut self, change: LeaderChange) {
        self.leader_lost.get_or_insert_with(|| Box::new(change));
    }

    /// Completes the change in progress. A leader that was only out of reach is no change.
    pub(super) fn note_leader(&mut self, leader: NodeId, term: Term) {
        if let Some(mut lost) = self.leader_lost.take()
            && (lost.from, lost.term) != (leader, term)
        {
            lost.to = Some(leader);
            lost.term = term;
            self.leader_change = Some(lost);
        }
    }

    pub(super) fn note_delay(&mut self, late: Span, now: Time, election_timeout: Span) {
        let until = now + election_timeout.times(DELAY_TIMEOUTS);
        self.delay = Some(Box::new(Delay { late, until }));
    }

    pub(super) fn recent_delay(&self, now: Time) -> Option<LeaderChangeReason> {
        let delay = self.delay.as_deref().filter(|delay| now < delay.until)?;
        Some(LeaderChangeReason::Delayed(delay.late))
    }

    /// Records that the leader refused a proposal because its disk is full. This node's log ends at
    /// `last`.
    pub(in crate::node) fn note_leader_full(&mut self, now: Time, last: Index) {
        let until = now + LEADER_FULL_KNOWN;
        self.leader_full = Some(Box::new(LeaderFull { until, last }));
    }

    pub(super) fn is_leader_full(&self, now: Time, last: Index) -> bool {
        self.leader_full
            .as_ref()
            .is_some_and(|full| now < full.until && last <= full.last)
    }

    /// Records a member's report of its disk, which replaces its last one.
    pub(in crate::node) fn note_disk(
        &mut self,
        from: Member,
        is_full: bool,
        now: Time,
        election_timeout: Span,
    ) {
        // Expired reports of others are dropped on this occasion.
        self.full_disks
            .retain(|(member, until)| *member != from && now < *until);
        if is_full {
            let until = now + election_timeout.times(FULL_DISK_TIMEOUTS);
            self.full_disks.push((from, until));
        }
    }

    pub(super) fn full_disks(&self) -> &[(Member, Time)] {
        &self.full_disks
    }

    /// Forgets old delays and full disks, and returns whether nothing is left.
    pub(in crate::node) fn expire(&mut self, now: Time) -> bool {
        let Self {
            refused,
            leader_change,
            leader_lost,
            leader_full,
            delay,
            full_disks,
            slow_links,
        } = self;
        delay.take_if(|delay| delay.until <= now);
        leader_full.take_if(|full| full.until <= now);
        full_disks.retain(|(_, until)| now < *until);
        slow_links.free_if(|links| links.expire(now));

        slow_links.existing().is_none()
            && refused.is_none()
            && leader_change.is_none()
            && leader_lost.is_none()
            && leader_full.is_none()
            && delay.is_none()
            && full_disks.is_empty()
    }
}
