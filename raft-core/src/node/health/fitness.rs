//! A follower's part in the choice of a leader: reports of its fitness, and requests for
//! leadership.
//!
//! Invariant: a follower that is as its leader assumes sends nothing, and keeps no state.

use serde::{Deserialize, Serialize};

use crate::primitives::{Span, Time};

use super::own_health::HANDOVER_TIMEOUTS;

/// Reports of its priority after which a follower goes idle without a confirmation. A leader of
/// priority 0 cannot confirm a higher one, and a learner would keep its group awake for ever.
const REPORTS_MAX: u8 = 20;

/// The part of a follower's suitability as a leader that only the follower knows.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct Fitness {
    pub(in crate::node) priority: u32,
    /// Whether its state machine keeps up with the log and is not known to be wrong, and its disk
    /// is not known to be slow.
    pub(in crate::node) is_healthy: bool,
}

impl Fitness {
    /// Returns what a leader of this priority assumes without a report.
    pub(super) const fn assumed(priority: u32) -> Self {
        Self {
            priority,
            is_healthy: true,
        }
    }
}

/// The state of a follower that differs from its leader's assumption, or has a higher priority.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct FitnessReports {
    /// The last report, while the leader's heartbeats say something else.
    sent: Option<SentReport>,
    /// The earliest time to ask for leadership; `None` unless this node has a higher priority.
    ask_after: Option<Time>,
    /// Time of the last heartbeat, if this node has a higher priority; 0 if there was none.
    heard: Time,
}

#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct SentReport {
    fitness: Fitness,
    /// When it was last sent.
    at: Time,
    /// How often it was sent in a row.
    times: u8,
}

/// The decision of a follower at a heartbeat of a leader with a lower priority.
#[derive(Clone, Copy, Debug)]
pub(super) enum LeadershipRequest {
    Send,
    Wait,
    /// A gap between two heartbeats may be a pause of this process, which would make it a bad
    /// leader.
    HoldBack,
}

impl FitnessReports {
    pub(in crate::node) const NONE: Self = Self {
        sent: None,
        ask_after: None,
        heard: Time(0),
    };

    /// Returns whether no field has an effect any more.
    pub(in crate::node) const fn is_unused(&self) -> bool {
        let Self {
            sent,
            ask_after,
            // It only matters while this node wants to ask for leadership.
            heard: _,
        } = self;
        sent.is_none() && ask_after.is_none()
    }

    /// Returns whether the follower needs further heartbeats. It repeats its report, and asks for
    /// leadership, only in reply to them.
    #[inline]
    pub(in crate::node) fn needs_heartbeats(&self, is_voter: impl FnOnce() -> bool) -> bool {
        let repeats = |sent: SentReport| !sent.fitness.is_healthy || sent.times < REPORTS_MAX;
        self.sent.is_some_and(repeats) || (self.ask_after.is_some() && is_voter())
    }

    /// Returns whether to report the `own` fitness now, and remembers the report. `assumed` is the
    /// fitness that the leader assumes, as far as this follower knows. A report that differs from
    /// it is repeated once in each `interval`.
    pub(super) fn take_due_report(
        &mut self,
        own: Fitness,
        assumed: Fitness,
        now: Time,
        interval: Span,
    ) -> bool {
        if own == assumed {
            // Nothing has to be repeated. But the leader may still rely on another report, which
            // has to be withdrawn once.
            return self.sent.take().is_some_and(|last| last.fitness != own);
        }
        let same = self.sent.filter(|last| last.fitness == own);
        if same.is_some_and(|same| now < same.at + interval) {
            return false;
        }
        self.sent = Some(SentReport {
            fitness: own,
            at: now,
            times: same.map_or(1, |same| same.times.saturating_add(1)),
        });
        true
    }

    /// Records a heartbeat of a leader whose priority is not lower.
    pub(super) const fn accept_leader(&mut self) {
        self.ask_after = None;
    }

    /// Records a heartbeat of a leader with a lower priority. `is_ready` tells whether this node
    /// would be a good leader now.
    pub(super) fn outrank_leader(
        &mut self,
        is_ready: bool,
        now: Time,
        election_timeout: Span,
    ) -> LeadershipRequest {
        let last_heard = core::mem::replace(&mut self.heard, now);
        if last_heard > Time(0) && now >= last_heard + election_timeout {
            return LeadershipRequest::HoldBack;
        }
        // The first request also waits for a pause, so that a node that cannot lead does not take
        // over again and again.
        let next = now + election_timeout.times(HANDOVER_TIMEOUTS);
        let ask_after = *self.ask_after.get_or_insert(next);
        if !is_ready || now < ask_after {
            return LeadershipRequest::Wait;
        }
        self.ask_after = Some(next);
        LeadershipRequest::Send
    }
}
