//! The decision where a node that does not lead sends its requests, and how long they wait.
//!
//! Invariant: no request waits for a leader longer than an election timeout after the last one was
//! lost, because its caller can ask another node.

use serde::{Deserialize, Serialize};

use crate::primitives::{Member, Span, Time};

use super::outgoing::Kind;

/// The wait for a new leader.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct LeaderWait {
    /// End of the wait. Later requests are refused.
    until: Time,
    /// Whether the leader returned proposals because it stepped down, or is unreachable. It is sent
    /// no more until its next message arrives.
    proposals_returned: bool,
    /// The same for reads, which it also returns if it has too many.
    reads_returned: bool,
}

/// The way of requests from a node that does not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    To(Member),
    /// The leader was lost recently, and a new one is expected.
    Wait,
    Refuse,
}

impl LeaderWait {
    pub(in crate::node) const NONE: Self = Self {
        until: Time(0),
        proposals_returned: false,
        reads_returned: false,
    };

    /// Returns whether this state has no effect any more.
    pub(in crate::node) fn is_over(self, now: Time) -> bool {
        let Self {
            until,
            proposals_returned,
            reads_returned,
        } = self;
        until <= now && !proposals_returned && !reads_returned
    }

    /// Returns whether requests are held back until the next message of the leader.
    pub(in crate::node) const fn holds_requests(self) -> bool {
        self.proposals_returned || self.reads_returned
    }

    /// Returns when the wait ends, unless it has.
    pub(in crate::node) fn deadline(self, now: Time) -> Option<Time> {
        (now < self.until).then_some(self.until)
    }

    /// Returns the way of a member's requests, if it knows this leader.
    pub(super) fn route(self, kind: Kind, leader: Option<Member>, now: Time) -> Route {
        let is_held = match kind {
            Kind::Proposals => self.proposals_returned,
            Kind::Reads => self.reads_returned,
            Kind::Control => false,
        };
        match leader {
            Some(leader) if !is_held => Route::To(leader),
            Some(_) | None if now < self.until => Route::Wait,
            Some(_) | None => Route::Refuse,
        }
    }

    /// Starts the wait.
    pub(super) fn begin(&mut self, now: Time, election_timeout: Span) {
        self.until = now + election_timeout;
    }

    /// Starts the wait, and holds requests of one kind back from the present leader.
    pub(super) fn hold_back(&mut self, kind: Kind, now: Time, election_timeout: Span) {
        self.begin(now, election_timeout);
        self.proposals_returned |= kind == Kind::Proposals;
        self.reads_returned |= kind == Kind::Reads;
    }

    /// Allows requests to the leader again, after a message from it or an election.
    pub(in crate::node) const fn release(&mut self) {
        self.proposals_returned = false;
        self.reads_returned = false;
    }
}
