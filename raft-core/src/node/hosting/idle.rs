//! Idle groups: carries out the decisions on claims and on pauses between heartbeats.
//!
//! Read first: `claims.rs` and `heartbeats.rs`, which make them.

use crate::event::LinkState;
use crate::message::DiskHealth;
use crate::node::Node;
use crate::node::follower::Follower;
use crate::primitives::{Member, Span, Term, Time};

use super::claims::{Claims, has_claims_of_a_majority, unneeded_by_peers};
use super::heartbeats::{PacedRound, pause_rounds};

impl Node {
    #[inline]
    pub(crate) fn claims(&self) -> Claims<'_> {
        let leader = self.role.as_leader();
        let follower = self.role.as_follower();
        Claims {
            term: self.hard_state.term,
            takes_part: self.options.lease_promise == Span(0) && !self.is_stopped,
            leader: self.leader(),
            leader_claim: self.claim,
            claims_to_follow: follower.is_some_and(|follower| self.needs_no_heartbeats(follower)),
            peers: leader.map(|leader| &leader.peers),
            has_departures: leader.is_some_and(|leader| !leader.departures.is_empty()),
        }
    }

    /// Returns whether a follower has nothing to learn from a heartbeat, and nothing to say in a
    /// reply.
    #[inline]
    fn needs_no_heartbeats(&self, follower: &Follower) -> bool {
        let is_voter = || self.log.configuration().voters.contains(&self.me());
        // Only heartbeats find out that a state machine hangs.
        let may_hang = self.apply.applied < self.applicable()
            && self.now >= follower.contact + self.options.election_timeout;
        let cold_needs_none = self.cold.existing().is_none_or(|cold| {
            // Held requests wait for the next message of the leader.
            !cold.leader_wait.holds_requests()
                // The leader has to wake, and find out whether its messages arrive.
                && !cold.outgoing.is_overdue()
                && cold.health.is_machine_sound()
        });

        // A follower claims only in return for the leader's claim.
        self.claim.is_in_force()
            && !may_hang
            && follower.cold.existing().is_none_or(|cold| !cold.fitness.needs_heartbeats(is_voter))
            && cold_needs_none
            // The leader learns of an unhealthy disk or state machine from the replies.
            && self.disk_health() == DiskHealth::Healthy
    }

    /// Takes the new state of the link to a partner in `term`. `heard` is the last time at which
    /// the link was known to work.
    pub(in crate::node) fn on_link(
        &mut self,
        member: Member,
        term: Term,
        link: LinkState,
        heard: Time,
    ) {
        // A claim holds for one term, and a group with leases has none.
        if term != self.hard_state.term || self.options.lease_promise > Span(0) {
            return;
        }
        let heard = heard.min(self.now);
        if self.leader() == Some(member) {
            self.end_claim(heard);
            self.claim.note_link(link);
        } else if let Some(peer) = self.role.peer_mut(member) {
            peer.set_link(link, heard);
        }
        if let Some(leader) = self.role.as_leader_mut() {
            leader.heartbeat_schedule.interrupt();
        }
        self.wake_unless_idle(self.now);
    }

    /// Ends the claim of the leader, which was in force until `heard`. The election timeout runs
    /// from then.
    pub(in crate::node) fn end_claim(&mut self, heard: Time) {
        if self.claim.end()
            && let Some(follower) = self.role.as_follower_mut()
        {
            follower.contact = follower.contact.max(heard);
            follower.deadline = follower.deadline.max(heard + self.timeout);
        }
    }

    /// Returns whether claims stand for the heartbeats by which this node would know that its state
    /// is up to date. The replica does not count as cut off meanwhile.
    pub(crate) fn is_kept_current(&self) -> bool {
        self.claim.is_in_force()
            && self.leader_view().is_none_or(has_claims_of_a_majority)
            && self.freshness.awaits().is_none()
    }

    /// Returns whether this node leads with claims, so that its peers may learn of a commit late.
    pub(crate) fn may_defer_notices(&self) -> bool {
        self.claim.is_in_force() && self.role.is_leader()
    }

    /// Tells a peer the commit index at once. For the leader itself, the next round tells all peers.
    pub(in crate::node) fn on_commit_awaited(&mut self, member: Member) {
        if member != self.me() {
            self.role.notify_on_commit(member, self.log.commit_index);
        } else if let Some(leader) = self.role.as_leader_mut() {
            leader.heartbeat_schedule.interrupt();
        }
    }

    /// Returns from when this leader needs its next heartbeats. It is idle if that is never.
    pub(in crate::node) fn heartbeat_needed(&self) -> Time {
        let (Some(leader), Some(view)) = (self.role.as_leader(), self.leader_view()) else {
            return self.now;
        };
        let last = self.log.last().index;
        let is_at_rest = self.claim.is_in_force()
            && self.applicable() == last
            && !leader.has_tickets()
            && leader.departures.is_empty()
            && leader.stays_voter
            && self.disk_health() == DiskHealth::Healthy
            && self.cold.health.is_machine_sound()
            && !leader
                .obstacles
                .misses_proposals(self.log.configuration(), self.now);
        if !is_at_rest {
            return self.now;
        }
        let schedule = &leader.heartbeat_schedule;
        let notice = schedule.commit_notice_due(view);
        if notice <= self.now {
            return self.now;
        }
        notice.min(schedule.needed_from(view, &leader.successors))
    }

    /// Postpones or stops the heartbeats if claims can replace them. Returns whether it did.
    pub(in crate::node) fn pause_if_idle(&mut self) -> bool {
        let needed = self.heartbeat_needed();
        let Some(leader) = self.role.as_leader_mut().filter(|_| needed > self.now) else {
            return false;
        };
        leader.heartbeat_due = needed;
        pause_rounds(&mut leader.peers);
        true
    }

    /// Returns the pace of a regular round; `None` without claims, when every peer gets it.
    pub(in crate::node) fn paced_round(&self) -> Option<PacedRound> {
        let leader = self.role.as_leader().filter(|_| self.claim.is_in_force())?;
        // Changes and transfers need to know who has answered recently, and new reads wait for this
        // very round.
        let needs_all =
            leader.has_changes() || leader.transfer.is_some() || leader.reads.needs_round();
        Some(PacedRound::plan(self.leader_view()?, needs_all))
    }

    /// Restarts the heartbeats at `due` if they have stopped and are needed. Every drain calls it,
    /// so no reason is missed.
    #[inline]
    pub(in crate::node) fn wake_unless_idle(&mut self, due: Time) {
        let regular = self.now + self.options.heartbeat_interval;
        if self
            .role
            .as_leader()
            .is_some_and(|leader| leader.heartbeat_due > regular)
        {
            let needed = self.heartbeat_needed().max(due);
            if let Some(leader) = self.role.as_leader_mut() {
                leader.heartbeat_due = leader.heartbeat_due.min(needed);
            }
        }
    }

    /// Sends heartbeats if a peer looks for a leader although the link to its host is down. Its
    /// messages arrive, but the pulses do not, so an idle leader would never tell it of itself.
    pub(in crate::node) fn wake_for_unlinked(&mut self, member: Member) {
        let peer = self.role.peer_mut(member);
        if peer.is_some_and(|peer| peer.link == LinkState::Down) {
            self.send_heartbeats(None);
        }
    }

    /// Evicts from memory the entries that are applied and that every peer has. Each drain calls it
    /// while the claim is in force. With the tails of thousands of groups in memory, each new entry
    /// would take a page that is in no cache.
    #[inline]
    pub(in crate::node) fn evict_unneeded(&mut self) {
        // An entry can only be read again once it is on the disk.
        let mut unneeded = self.apply.applied.min(self.log.durable());
        if !self.log.in_memory(unneeded) {
            return;
        }
        if let Some(leader) = self.role.as_leader() {
            unneeded = unneeded_by_peers(&leader.peers, unneeded);
        }
        self.log.evict_before(unneeded.next());
    }
}
