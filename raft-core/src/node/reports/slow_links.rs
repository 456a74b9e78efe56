//! The peers that answer a leader's heartbeats late.
//!
//! A leader cannot tell whether another one would have better links, so it only reports them.
//!
//! Invariant: nothing here affects consensus.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::collections::lazy_box::Initial;
use crate::node::peers::{LeaderView, is_majority};
use crate::primitives::{Member, Span, Time};

/// The election timeouts for which all answers of a peer must be late.
const LASTING_TIMEOUTS: u64 = 8;
/// The election timeouts for which a late answer counts. A host may pause its heartbeats for eight.
const MEMORY_TIMEOUTS: u64 = 16;

/// The peers whose latest answer was late.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::node) struct SlowLinks(Vec<LatePeer>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct LatePeer {
    member: Member,
    /// The time of the first late answer in a row.
    since: Time,
    is_lasting: bool,
    /// Until when the last one counts.
    until: Time,
}

impl Initial for SlowLinks {
    const INITIAL: &'static Self = &Self(Vec::new());
}

impl SlowLinks {
    /// Returns whether an answer is late. `begun` is the start of its round, unless that is too long
    /// ago to be known.
    pub(in crate::node) fn is_late(begun: Option<Time>, now: Time, election_timeout: Span) -> bool {
        begun.is_none_or(|begun| now - begun >= Span(election_timeout.0 / 2))
    }

    /// Records an answer to a heartbeat.
    pub(in crate::node) fn note_answer(
        &mut self,
        member: Member,
        is_late: bool,
        now: Time,
        election_timeout: Span,
    ) {
        let place = self.0.iter().position(|peer| peer.member == member);
        let earlier = place.map(|place| self.0.swap_remove(place));
        if is_late {
            let earlier = earlier.filter(|earlier| now < earlier.until);
            let since = earlier.map_or(now, |earlier| earlier.since);
            self.0.push(LatePeer {
                member,
                since,
                is_lasting: now >= since + election_timeout.times(LASTING_TIMEOUTS),
                until: now + election_timeout.times(MEMORY_TIMEOUTS),
            });
        }
    }

    /// Drops the answers that no longer count, and returns whether none is left.
    pub(super) fn expire(&mut self, now: Time) -> bool {
        self.0.retain(|peer| now < peer.until);
        self.0.is_empty()
    }

    /// Returns whether the leader has no majority without a peer that keeps answering late.
    pub(super) fn delay_commits(&self, view: LeaderView<'_>, now: Time) -> bool {
        let is_slow = |member| {
            let mut late = self.0.iter();
            late.any(|peer| peer.member == member && peer.is_lasting && now < peer.until)
        };
        let is_live = |member| view.peer(member).is_none_or(|peer| view.is_live(peer));
        let configuration = view.log.configuration();
        is_majority(configuration, |member| is_live(member) || is_slow(member))
            && !is_majority(configuration, |member| is_live(member) && !is_slow(member))
    }
}
