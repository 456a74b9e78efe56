//! The schedule of regular heartbeats: when a leader with claims needs them, and which peers get them.
//!
//! Read first: `claims.rs`, and `parts/heartbeat_pace.rs` for the pace of one peer.
//!
//! Invariant: a leader without claims sends every round to every peer.

use crate::event::LinkState;
use crate::node::parts::heartbeat_pace::Need;
use crate::node::parts::progress::Progress;
use crate::node::{Node, Role};
use crate::quorum::Tally;
use crate::types::{Member, Span, Time};

use super::claims::UNANSWERED_MAX;

/// Election timeouts between the heartbeats of a group that is idle apart from an unhealthy member.
const UNHEALTHY_TIMEOUTS: u64 = 8;

impl Node {
    /// Returns whether this node leads, and a heartbeat would carry nothing that claims do not.
    pub(in crate::node) fn is_idle(&self) -> bool {
        self.heartbeat_needed() == Time::NEVER
    }

    /// Returns from when this leader needs its next heartbeats: now, never while it is idle, or later if only an unhealthy minority
    /// needs them. Otherwise one unhealthy host would keep thousands of groups busy on the healthy ones.
    pub(in crate::node) fn heartbeat_needed(&self) -> Time {
        let Some(leader) = self.role.as_leader().filter(|_| self.is_claimed) else {
            return self.now;
        };
        let last = self.log.last().index;
        let committed_at_heartbeat = leader.heartbeat_commits.latest;
        let is_done = self.applicable() == last && committed_at_heartbeat == last;
        let is_at_rest = is_done
            && !leader.has_tickets()
            && leader.departures.is_empty()
            && leader.stays_voter
            && self.is_fit()
            && !leader
                .obstacles
                .misses_proposals(self.log.configuration(), self.now)
            && self.has_settled_majority();
        if !is_at_rest {
            return self.now;
        }
        let pauses = leader
            .peers
            .iter()
            .filter_map(|(member, peer)| self.heartbeat_pause(member, peer));
        match pauses.min() {
            Some(_) if leader.heartbeat_sent == Time::NEVER => self.now,
            Some(pause) => leader.heartbeat_sent + pause,
            None => Time::NEVER,
        }
    }

    fn has_settled_majority(&self) -> bool {
        let is_settled = |member| match self.role.peer(member) {
            Some(peer) => peer.link == LinkState::Claimed && peer.is_settled(),
            None => member == self.me(),
        };
        self.log
            .configuration()
            .tally(|member| Some(is_settled(member)))
            == Tally::Won
    }

    /// Returns for how long a peer of an otherwise idle group can do without heartbeats; `None` if it needs none.
    fn heartbeat_pause(&self, member: Member, peer: &Progress) -> Option<Span> {
        let is_quiet = match peer.link {
            LinkState::Down => !self
                .leader_view()
                .is_some_and(|view| view.has_answered(peer)),
            LinkState::Up => false,
            LinkState::Claimed => peer.is_settled(),
        };
        if is_quiet {
            return None;
        }
        let longest = self.options.election_timeout.times(UNHEALTHY_TIMEOUTS);
        if peer.unanswered >= UNANSWERED_MAX
            || peer.takes_nothing()
            || peer.disk != crate::message::DiskHealth::Healthy
            || self.role.as_leader().is_some_and(|leader| {
                !leader
                    .successors
                    .fitness_of(member, peer, self.now, &self.options)
                    .is_healthy
            })
        {
            return Some(longest);
        }
        // Its host keeps an offer until it has a permit, which may take minutes.
        let offers = peer
            .offer
            .as_ref()
            .filter(|_| peer.link == LinkState::Claimed)
            .map_or(0, |offer| offer.times);
        Some(
            self.options
                .heartbeat_interval
                .times(offers.saturating_mul(offers))
                .min(longest),
        )
    }

    /// Sends a regular round of heartbeats. While claims secure the leadership, each peer gets them at its own pace.
    pub(in crate::node) fn send_regular_heartbeats(&mut self) {
        if !self.is_claimed {
            self.broadcast_heartbeat();
            return;
        }
        let now = self.now;
        let interval = self.options.heartbeat_interval;
        let timeout = self.options.election_timeout;
        // A follower withdraws its claim for a moment to wake its leader.
        let recently = Time(now.0.saturating_sub(timeout.0));
        // The few paced heartbeats may have been lost by chance, so all are sent once a needed peer has its timer again.
        let has_claimed = |member| {
            Some(self.role.peer(member).is_none_or(|peer| {
                peer.has_claimed_since(recently) && peer.unanswered < UNANSWERED_MAX
            }))
        };
        let is_secure = self.log.configuration().tally(has_claimed) == Tally::Won;
        // Changes and transfers need to know who has answered recently, and new reads wait for this very round.
        let needs_all = self.role.as_leader().is_some_and(|leader| {
            leader.has_changes() || leader.transfer.is_some() || leader.reads.needs_round()
        });
        // A prompt peer then still answers within each election timeout.
        let rounds_min = u8::try_from(timeout.0 / interval.0 * 2 / 3).unwrap_or(u8::MAX);
        let last = self.log.last().index;
        let is_all_committed = self.log.commit_index == last;
        // The commit index at the last regular heartbeats.
        let settled = self
            .role
            .as_leader()
            .map_or(last, |leader| leader.heartbeat_commits.latest);
        let has_new_entries = settled < last;
        // After a single request, a group becomes idle as soon as it can.
        let is_streaming = settled.next() < last;
        self.send_heartbeats(|peer, round| {
            // The first entry has just restarted the peer's timer, and pulses are carrying the claims.
            let awaits_claim = round.0 < rounds_min.into() && peer.link == LinkState::Up;
            if needs_all || (!is_secure && !awaits_claim) {
                peer.pace.expire();
            }
            let has_all = is_all_committed && peer.match_index == last;
            // After a recent acknowledgement, the next append is likely to carry the commit index. A peer with appends in flight is busy for
            // as long as it acknowledges any, however long their round trip is.
            let recent = if has_all {
                Span(interval.0 / 2)
            } else {
                interval
            };
            let is_busy =
                is_streaming && now < peer.last_contact + recent && peer.is_in_good_order();
            let need = if awaits_claim || (peer.is_settled() && !has_new_entries) {
                Need::Check
            } else if is_busy {
                Need::Busy
            } else if has_all {
                Need::Last
            } else {
                Need::Check
            };
            peer.pace.admits(round, need, rounds_min)
        });
    }

    /// Restarts the heartbeats at `due` if they have stopped and are needed. Every drain calls it, so no reason is missed.
    #[inline]
    pub(in crate::node) fn wake_unless_idle(&mut self, due: Time) {
        let regular = self.now + self.options.heartbeat_interval;
        if matches!(&*self.role, Role::Leader(leader) if leader.heartbeat_due > regular) {
            let needed = self.heartbeat_needed().max(due);
            if let Some(leader) = self.role.as_leader_mut() {
                leader.heartbeat_due = leader.heartbeat_due.min(needed);
            }
        }
    }
}
