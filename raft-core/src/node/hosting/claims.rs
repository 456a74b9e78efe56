//! Claims, which replace the heartbeats of an idle group on hosts with many groups.
//!
//! Read first: `groups/protocol/link.rs`, which carries them. A leader claims to lead each of its peers. A follower claims to follow
//! once its leader's claim is in force, so a leader stops its heartbeats only for followers that have no election timer.
//!
//! A claim is *in force* from the `Input::Link` with which the host reports it. `is_claimed` says so of the leader's claim. The
//! host reports a leader's own claim to it too, so on a leader the flag means that it takes part in claims.
//!
//! Invariant: claims affect timers, the refusal of votes, stepping down, the choice of a successor and the entries in
//! memory. No commit, read, promise or change of membership depends on them.

use crate::event::LinkState;
use crate::message::DiskHealth;
use crate::node::follower::Follower;
use crate::node::{Node, Role};
use crate::quorum::Tally;
use crate::types::{Boot, Member, Span, Term, Time};

/// Heartbeats without a reply after which a leader withdraws its claim: pulses may arrive although messages do not.
pub(in crate::node) const UNANSWERED_MAX: u8 = 20;

/// The number of variants of [`LinkState`].
const LINK_STATES: u64 = 3;

/// A member with which a node exchanges claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Partner {
    pub(crate) member: Member,
    pub(crate) term: Term,
    /// The only boot of the member whose claim counts, if the node relies on the state of one.
    pub(crate) boot: Option<Boot>,
    /// The last state of the link that the node was given.
    pub(crate) link: LinkState,
    /// Whether the node makes its own claim.
    pub(crate) claims: bool,
}

/// A summary of the partners of a node that makes all of its claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SteadyClaims {
    /// The boots of a leader's peers only grow, so their sum changes with any of them.
    boots: u64,
    /// The states of their links, as the digits of a number with the base [`LINK_STATES`].
    links: u64,
}

impl Node {
    /// Returns the leader of the current term, which may be this node, followed by the peers of a leader.
    ///
    /// A group with leases has none, because a lease needs fresh promises.
    #[inline]
    pub(crate) fn partners(&self) -> impl Iterator<Item = Partner> {
        let term = self.hard_state.term;
        let takes_part = self.options.lease_promise == Span(0) && !self.is_stopped;

        let leader = self.leader().filter(|_| takes_part).map(|member| Partner {
            member,
            term,
            boot: None,
            link: if self.is_claimed {
                LinkState::Claimed
            } else {
                LinkState::Up
            },
            claims: match &*self.role {
                Role::Follower(follower) => self.needs_no_heartbeats(follower),
                Role::Leader(_) | Role::PreCandidate(_) | Role::Candidate(_) => false,
            },
        });

        let leadership = self.role.as_leader().filter(|_| takes_part);
        let peers = leadership
            .into_iter()
            .flat_map(|leader| leader.peers.iter());
        let peers = peers.map(move |(member, peer)| Partner {
            member,
            term,
            // The leader's knowledge of the peer's log holds only for this boot.
            boot: Some(peer.boot.unwrap_or_default()),
            link: peer.link,
            claims: peer.unanswered < UNANSWERED_MAX,
        });
        leader.into_iter().chain(peers)
    }

    /// Returns a summary if this node makes all of its claims. The host compares it after each drain, and skips the comparison
    /// of the partners while it stays the same. They then change only with an `Observation`, which the host notices anyway.
    #[inline]
    pub(crate) fn steady_claims(&self) -> Option<SteadyClaims> {
        let mut boots = 0_u64;
        let mut links = 0_u64;
        match &*self.role {
            // A follower has no peers, so its summary is always the same.
            Role::Follower(follower) if self.needs_no_heartbeats(follower) => {}
            Role::Leader(leader) if self.is_claimed && leader.departures.is_empty() => {
                for peer in leader.peers.values() {
                    if peer.unanswered >= UNANSWERED_MAX {
                        // The leader has withdrawn its claim on this peer.
                        return None;
                    }
                    boots = boots.wrapping_add(peer.boot.unwrap_or_default().0);
                    links = links
                        .wrapping_mul(LINK_STATES)
                        .wrapping_add(peer.link as u64);
                }
            }
            Role::Follower(_) | Role::Leader(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                return None;
            }
        }
        Some(SteadyClaims { boots, links })
    }

    /// Returns whether a follower has nothing to learn from a heartbeat, and nothing to say in a reply. It makes its claim
    /// exactly then.
    #[inline]
    fn needs_no_heartbeats(&self, follower: &Follower) -> bool {
        let is_voter = || self.log.configuration().voters.contains(&self.me());
        // Only heartbeats find out that a state machine hangs.
        let may_hang = self.apply.applied < self.applicable()
            && self.now >= follower.contact + self.options.election_timeout;

        // A follower claims only in return for the leader's claim.
        self.is_claimed
            && !may_hang
            && !follower.cold.fitness.needs_heartbeats(is_voter)
            // Held requests wait for the next message of the leader.
            && !self.cold.vacancy.holds_requests()
            // The leader has to wake, and find out whether its messages arrive.
            && !self.cold.outgoing.is_overdue()
            // The leader learns of an unhealthy disk or state machine from the replies.
            && self.is_fit()
    }

    /// Returns whether the disk and the state machine of this node are healthy.
    #[inline]
    pub(super) fn is_fit(&self) -> bool {
        self.disk_health() == DiskHealth::Healthy && self.cold.health.is_machine_sound()
    }

    /// Takes the new state of the link to a partner in `term`. `heard` is the last time at which the link was known to work.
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
        let now = self.now;
        let heard = heard.min(now);

        if self.leader() == Some(member) {
            self.end_claim(heard);
            self.is_claimed = link == LinkState::Claimed;
        } else if let Some(peer) = self.role.peer_mut(member) {
            peer.set_link(link, heard);
        }

        // A change of a link ends any pause between heartbeats.
        if let Some(leader) = self.role.as_leader_mut() {
            leader.heartbeat_sent = Time::NEVER;
        }
        self.wake_unless_idle(now);
    }

    /// Ends the claim of the leader, which was in force until `heard`. The election timeout runs from then.
    pub(in crate::node) fn end_claim(&mut self, heard: Time) {
        let was_claimed = core::mem::take(&mut self.is_claimed);
        if was_claimed && let Some(follower) = self.role.as_follower_mut() {
            follower.contact = follower.contact.max(heard);
            follower.deadline = follower.deadline.max(heard + self.timeout);
        }
    }

    /// Returns when the timer of the role expires: that for the next heartbeat, or for the next election.
    pub(in crate::node) fn role_deadline(&self) -> Time {
        match &*self.role {
            // The leader's claim stands for its heartbeats.
            Role::Follower(_) if self.is_claimed => Time::NEVER,
            Role::Follower(follower) => follower.deadline,
            Role::PreCandidate(campaign) | Role::Candidate(campaign) => campaign.deadline,
            Role::Leader(leader) => leader.heartbeat_due,
        }
    }

    /// Returns whether claims stand for the heartbeats by which this node would know that its state is up to date. The replica
    /// does not count as cut off meanwhile.
    pub(crate) fn is_kept_current(&self) -> bool {
        let has_majority = !self.role.is_leader() || self.has_claims_of_a_majority();
        self.is_claimed && has_majority && self.freshness.awaits().is_none()
    }

    /// Returns whether this leader and the peers that claim to follow it are a majority.
    fn has_claims_of_a_majority(&self) -> bool {
        let has_claim = |member| match self.role.peer(member) {
            Some(peer) => peer.link == LinkState::Claimed,
            None => member == self.me(),
        };
        self.log
            .configuration()
            .tally(|voter| Some(has_claim(voter)))
            == Tally::Won
    }

    /// Evicts from memory the entries that are applied and that every peer has. It is called at each drain while `is_claimed`.
    /// With the tails of thousands of groups in memory, each new entry would take a page that is in no cache.
    #[inline]
    pub(in crate::node) fn evict_unneeded(&mut self) {
        // An entry can only be read again once it is on the disk.
        let mut unneeded = self.apply.applied.min(self.log.durable());
        if !self.log.in_memory(unneeded) {
            return;
        }
        if let Some(leader) = self.role.as_leader() {
            for peer in leader.peers.values() {
                unneeded = unneeded.min(peer.match_index);
            }
        }
        self.log.evict_before(unneeded.next());
    }
}
