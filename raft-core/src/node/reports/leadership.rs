//! Leadership for programs that act only on the leader: when this node may act, and with which
//! fencing token.
//!
//! The role alone does not tell. A new leader has not applied all commands that earlier leaders
//! acknowledged, and a leader that lost contact does not know of its successor. So a leader has a
//! token only once its state machine has applied an entry of its term (S37), and loses it when its
//! lease ends (S39) or when it tells another node to take over (S40).
//!
//! Invariant: with leases, at most one node has a token at any time.

use crate::action::RoleKind;
use crate::node::Node;
use crate::primitives::{Member, Span, Term, Time};

/// A node's view of the leadership of its cluster at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leadership {
    /// The node's term.
    pub term: Term,
    /// The node's role in that term.
    pub role: RoleKind,
    /// The leader of that term, if the node knows it. It may be the node itself.
    pub leader: Option<Member>,
    /// The fencing token, if the node leads and its state machine has applied everything that
    /// earlier leaders acknowledged, and is not known to be wrong. It is the term: each leader has
    /// a greater one than all leaders before it, also
    /// [across a recovery](Term::after_recovery).
    pub token: Option<Term>,
}

impl Leadership {
    /// Returns the next state to report to a program that was told `known` last, or `None` if it is
    /// up to date.
    ///
    /// Changes that the program did not fetch in time are skipped, so nothing has to be queued. But
    /// between two tokens there is always a state without one.
    #[must_use]
    pub fn report_after(self, known: Option<Self>) -> Option<Self> {
        let had = known.and_then(|known| known.token);
        let token = self.token.filter(|_| had.is_none() || had == self.token);
        let next = Self { token, ..self };
        (known != Some(next)).then_some(next)
    }
}

impl Node {
    /// Returns this node's view of the leadership at a time, which may be later than its last
    /// event.
    #[must_use]
    pub fn leadership(&self, at: Time) -> Leadership {
        let at = self.now.max(at);
        let until = self.leads_until();
        let leads = until.is_some_and(|until| at < until);
        Leadership {
            term: self.hard_state.term,
            role: self.role.kind(),
            leader: self.leader(),
            token: leads.then_some(self.hard_state.term),
        }
    }

    /// Returns the time at which [`Leadership::token`] ends unless followers extend the lease, or
    /// `None` if there is no token. Without leases, this is the end of time: the node then learns
    /// only from others that it no longer leads.
    #[must_use]
    pub fn leads_until(&self) -> Option<Time> {
        let leader = self.role.as_leader()?;
        if self.apply.applied < leader.noop
            || self.cold.health.is_wrong()
            || !leader.rounds.may_ask(self.log.commit_index)
        {
            None
        } else if self.options.lease_promise == Span(0) {
            Some(Time(u64::MAX))
        } else {
            self.leader_view()?.lease_end()
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// Returns one of a few states, so that equal ones are frequent.
    fn state(number: u8) -> Leadership {
        let term = Term(u64::from(number / 2) % 4);
        let leads = number.is_multiple_of(2);
        Leadership {
            term,
            role: RoleKind::Leader,
            leader: None,
            token: leads.then_some(term),
        }
    }

    properties! {
        fn a_leadership_token_is_withdrawn_before_the_next_is_reported(changes: Vec<(u8, u8)>) -> bool {
            let mut known = None;
            changes.into_iter().all(|(number, fetches)| {
                let current = state(number);
                let mut in_order = true;
                for _ in 0..fetches % 4 {
                    let Some(next) = current.report_after(known) else {
                        return in_order && known == Some(current);
                    };
                    let had = known.and_then(|known| known.token);
                    in_order &= known != Some(next) && (had.is_none() || next.token.is_none() || had == next.token);
                    known = Some(next);
                }
                // Two reports are always enough.
                in_order && (fetches % 4 < 2 || known == Some(current))
            })
        }
    }
}
