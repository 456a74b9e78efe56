//! When a failed request is sent again: one set of rules for all clients.
//!
//! Read first: dissertation §6.3.
//!
//! Invariant: after an attempt with an unknown outcome, a command is sent again only in its session, and no refusal of
//! a later attempt is reported as the outcome.

use crate::replica::RequestError;
use crate::{Rejection, Span, Time};

/// The meaning of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// The attempt had no effect. The same node may execute the request later.
    NotDone,
    /// The attempt had no effect, and will have none at this node until its settings or its membership change.
    NotHere,
    /// The attempt may have taken effect, or may still do so.
    Unknown,
    /// The same, and there is no other server to ask.
    Stopped,
    /// The attempt had no effect, because the session has ended.
    SessionEnded,
    /// An attempt took effect, and its reply is not available.
    ReplyLost,
    /// The attempt had no effect, and would have none at any node.
    Refused,
}

impl Failure {
    /// Returns what the error of a replica says about an attempt.
    #[must_use]
    pub const fn of(error: &RequestError) -> Self {
        match error {
            RequestError::Rejected(Rejection::WrongState) => Self::NotHere,
            RequestError::Rejected(Rejection::TooLarge { .. } | Rejection::OtherTerm { .. })
            | RequestError::Unreadable
            | RequestError::Panicked
            | RequestError::VersionNotAgreed { .. }
            | RequestError::SequencePassed { .. } => Self::Refused,
            RequestError::Rejected(_)
            | RequestError::Superseded(_)
            | RequestError::WindowFull { .. } => Self::NotDone,
            RequestError::Unknown => Self::Unknown,
            RequestError::ReplyLost(_) => Self::ReplyLost,
            RequestError::SessionExpired => Self::SessionEnded,
        }
    }

    /// Returns whether the attempt may or may not have taken effect.
    #[must_use]
    pub const fn is_in_doubt(self) -> bool {
        matches!(self, Self::Unknown | Self::Stopped)
    }
}

/// The pause after the first round, in which all nodes were tried. It doubles with each further round.
const PAUSE_MIN: Span = Span::from_millis(2);
/// The limit for that doubling, so that a request notices soon when the cluster is available again.
const PAUSE_MAX: Span = Span::from_millis(200);

/// The attempts at one request.
#[derive(Debug)]
pub struct Attempts {
    /// The number of nodes that can be asked, at least 1.
    pub(super) nodes: usize,
    until: Time,
    /// Whether the request can take effect, so that its outcome matters.
    has_effect: bool,
    /// Whether an earlier attempt may have taken effect.
    is_in_doubt: bool,
    /// The number of failed attempts.
    tried: usize,
    /// The number of latest attempts that ended with [`Failure::NotHere`].
    not_here: usize,
    /// The mean pause after the present round.
    pause: Span,
}

/// The next step after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Ask the next node after this pause. After [`Failure::SessionEnded`], use another session.
    Again(Span),
    /// Report the error of the attempt: another one would fail, too. The request had no effect, unless that error is
    /// [`Failure::ReplyLost`].
    Fail,
    /// Report that the request had no effect in time.
    NotDone,
    /// Report that the outcome is unknown.
    Unknown,
}

impl Attempts {
    /// Attempts at a command until a time, at any of a number of nodes.
    pub const fn at_command(nodes: usize, until: Time) -> Self {
        Self {
            nodes: if nodes == 0 { 1 } else { nodes },
            until,
            has_effect: true,
            is_in_doubt: false,
            tried: 0,
            not_here: 0,
            pause: PAUSE_MIN,
        }
    }

    /// Attempts at a request that can be repeated without harm: a query, or the opening of a session.
    pub const fn at_query(nodes: usize, until: Time) -> Self {
        Self {
            has_effect: false,
            ..Self::at_command(nodes, until)
        }
    }

    /// Returns the time after which no attempt begins.
    pub const fn until(&self) -> Time {
        self.until
    }

    /// Moves that time forward, unless it is earlier already.
    pub(super) fn end_by(&mut self, deadline: Time) {
        self.until = self.until.min(deadline);
    }

    /// Returns whether an attempt that has failed may have taken effect.
    pub(super) const fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Records a failed attempt, and decides what to do next. `random` varies the pause.
    pub fn failed(&mut self, failure: Failure, now: Time, random: u64) -> Next {
        if failure == Failure::NotHere {
            self.not_here += 1;
        } else {
            self.not_here = 0;
        }
        if self.has_effect && failure.is_in_doubt() {
            self.is_in_doubt = true;
        }

        let is_hopeless = match failure {
            Failure::NotDone | Failure::Unknown => false,
            // One wrong address must not fail the request, but all nodes in a row have now refused it.
            Failure::NotHere => self.not_here >= self.nodes,
            // A command that cannot have taken effect may use another session. Otherwise it could be applied twice.
            Failure::SessionEnded => self.is_in_doubt,
            // The request took effect, which also settles any doubt about earlier attempts.
            Failure::ReplyLost => return Next::Fail,
            Failure::Stopped | Failure::Refused => true,
        };

        let pause = self.next_pause(random);
        if !is_hopeless && now + pause < self.until {
            Next::Again(pause)
        } else if self.is_in_doubt {
            // The refusal of this attempt says nothing about an earlier one.
            Next::Unknown
        } else if is_hopeless {
            Next::Fail
        } else {
            Next::NotDone
        }
    }

    /// Returns the pause before the next attempt: none until all nodes were tried, then longer each time.
    fn next_pause(&mut self, random: u64) -> Span {
        self.tried += 1;
        if !self.tried.is_multiple_of(self.nodes) {
            return Span(0);
        }
        let pause = self.pause;
        self.pause = Span((pause.0 * 2).min(PAUSE_MAX.0));

        // The result lies between 0.5 and 1.5 times the pause, which keeps clients from returning all together.
        let thousandths = random % 1_000;
        Span(pause.0 / 2 + pause.0 * thousandths / 1_000)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    const LATE: Time = Time(u64::MAX);

    /// Returns the next step after each of these failures.
    fn after_each(mut attempts: Attempts, failures: &[Failure]) -> Vec<&'static str> {
        let next = |failure: &Failure| match attempts.failed(*failure, Time(0), 0) {
            Next::Again(Span(0)) => "at once",
            Next::Again(_) => "later",
            Next::Fail => "failed",
            Next::NotDone => "not done",
            Next::Unknown => "unknown",
        };
        failures.iter().map(next).collect()
    }

    fn command(nodes: usize, failures: &[Failure]) -> Vec<&'static str> {
        after_each(Attempts::at_command(nodes, LATE), failures)
    }

    #[test]
    fn all_nodes_are_tried_before_a_pause() {
        let failures = [Failure::NotDone; 6];
        let expected = ["at once", "at once", "later", "at once", "at once", "later"];
        assert_eq!(command(3, &failures), expected);
        assert_eq!(command(1, &failures[..2]), ["later", "later"]);
    }

    /// A refusal says nothing about an earlier attempt at another node.
    #[test]
    fn a_refusal_after_an_unknown_outcome_leaves_it_unknown() {
        use Failure::{NotDone, NotHere, Refused, ReplyLost, SessionEnded, Stopped, Unknown};
        for (failures, expected) in [
            (&[Refused][..], "failed"),
            (&[NotDone, Refused], "failed"),
            (&[Unknown, Refused], "unknown"),
            (&[Unknown, NotDone, Refused], "unknown"),
            (&[SessionEnded], "later"),
            (&[Unknown, SessionEnded], "unknown"),
            (&[Unknown, ReplyLost], "failed"),
            (&[Stopped], "unknown"),
            (&[NotHere], "failed"),
            (&[Unknown, NotHere], "unknown"),
        ] {
            let last = command(1, failures).pop();
            assert_eq!(last, Some(expected), "{failures:?}");
        }
        let query = Attempts::at_query(1, LATE);
        assert_eq!(after_each(query, &[Unknown, Refused]), ["later", "failed"]);
    }

    /// One wrong address among several must not fail requests; only wrong ones must not keep the caller waiting.
    #[test]
    fn a_request_fails_early_if_every_address_is_wrong() {
        use Failure::{NotDone, NotHere};
        let again = ["at once", "later", "at once"];
        assert_eq!(command(2, &[NotHere, NotDone, NotHere]), again);
        assert_eq!(command(2, &[NotHere, NotHere]), ["at once", "failed"]);
    }

    #[test]
    fn no_attempt_begins_after_the_time_limit() {
        let end = Time(1_000_000_000);
        let mut attempts = Attempts::at_command(2, end);
        let next = attempts.failed(Failure::NotDone, Time(0), 0);
        assert!(matches!(next, Next::Again(_)), "{next:?}");
        // The other node may have done it later, so the wrong one does not decide.
        assert_eq!(attempts.failed(Failure::NotHere, end, 0), Next::NotDone);
        assert_eq!(attempts.failed(Failure::Unknown, end, 0), Next::Unknown);
    }

    #[test]
    fn pauses_double_up_to_a_limit_and_vary_by_half_of_their_mean() {
        for (random, thousandths) in [(0, 500), (500, 1_000), (999, 1_499), (1_000, 500)] {
            let mut attempts = Attempts::at_command(1, LATE);
            for mean_millis in [2, 4, 8, 16, 32, 64, 128, 200, 200] {
                let pause = Span(Span::from_millis(mean_millis).0 * thousandths / 1_000);
                let next = attempts.failed(Failure::NotDone, Time(0), random);
                assert_eq!(next, Next::Again(pause), "{random}");
            }
        }
    }
}
