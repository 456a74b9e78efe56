//! Claims, which replace the heartbeats of an idle group on hosts with many groups.
//!
//! Read first: `groups/link.rs`, which carries them. A leader claims to lead each of its peers. A follower claims to follow
//! once its leader's claim is in force, so a leader stops its heartbeats only for followers that have no election timer.
//!
//! Invariant: claims affect timers, the refusal of votes, stepping down, the choice of a successor and the entries in
//! memory. No commit, read, promise or change of membership depends on them.

use crate::event::LinkState;
use crate::message::DiskHealth;
use crate::node::parts::heartbeat_pace::Need;
use crate::node::parts::progress::Progress;
use crate::quorum::Tally;
use crate::types::{Boot, Index, Member, Span, Term, Time};

use super::follower::Follower;
use super::{Node, Role};

/// Heartbeats without a reply after which a leader withdraws its claim: pulses may arrive although messages do not.
const UNANSWERED_MAX: u8 = 20;

/// Election timeouts between the heartbeats of a group that is idle apart from a sick member.
const SICK_TIMEOUTS: u64 = 8;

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

impl Node {
    /// Returns the leader of the current term, which may be this node, followed by the peers of a leader.
    ///
    /// A group with leases has none, because a lease needs fresh promises.
    #[inline]
    pub(crate) fn partners(&self) -> impl Iterator<Item = Partner> {
        let term = self.hard_state.term;
        let takes_part = self.options.lease_promise == Span(0) && !self.is_over;
        let leader = self.leader().filter(|_| takes_part).map(|member| Partner {
            member,
            term,
            boot: None,
            link: if self.is_claimed {
                LinkState::Claimed
            } else {
                LinkState::Up
            },
            claims: matches!(&self.role, Role::Follower(it) if self.needs_no_heartbeats(it)),
        });
        let peers = self.role.as_leader().filter(|_| takes_part);
        let peers = peers.into_iter().flat_map(|leader| leader.peers.iter());
        leader
            .into_iter()
            .chain(peers.map(move |(member, peer)| Partner {
                member,
                term,
                boot: Some(peer.boot.unwrap_or_default()),
                link: peer.link,
                claims: peer.unanswered < UNANSWERED_MAX,
            }))
    }

    /// Returns whether a follower has nothing to learn from a heartbeat, and nothing to say in a reply.
    fn needs_no_heartbeats(&self, follower: &Follower) -> bool {
        let is_voter = || self.configuration().voters.contains(&self.me());
        let aside = follower.aside.as_deref();
        let wants_to_lead = aside.is_some_and(|it| it.ask_after.is_some() && is_voter());
        let reported = aside.and_then(|aside| aside.reported);
        // Only heartbeats find out that a state machine hangs.
        let may_hang = self.apply.applied < self.applicable()
            && self.now >= follower.contact + self.options.election_timeout;
        self.is_claimed
            && !may_hang
            && !wants_to_lead
            && reported.is_none_or(|report| !report.needs_heartbeats())
            && !self.rare().vacancy.holds_requests()
            && !self.rare().outgoing.is_overdue()
            && self.is_fit()
    }

    fn is_fit(&self) -> bool {
        self.disk_health() == DiskHealth::Healthy && self.is_machine_sound()
    }

    pub(super) fn on_link(&mut self, member: Member, term: Term, link: LinkState, heard: Time) {
        if term != self.hard_state.term || self.options.lease_promise > Span(0) {
            return;
        }
        let (now, heard) = (self.now, heard.min(self.now));
        if self.leader() == Some(member) {
            self.end_claim(heard);
            self.is_claimed = link == LinkState::Claimed;
        } else if let Some(peer) = self.role.peer_mut(member) {
            peer.set_link(link, heard);
        }
        if let Role::Leader(leader) = &mut self.role {
            leader.heartbeat_sent = Time::NEVER;
        }
        self.wake_unless_idle(now);
    }

    /// Ends the claim of the leader, which was in force until `heard`. The election timeout runs from then.
    pub(super) fn end_claim(&mut self, heard: Time) {
        if core::mem::take(&mut self.is_claimed)
            && let Role::Follower(follower) = &mut self.role
        {
            follower.contact = follower.contact.max(heard);
            follower.deadline = follower.deadline.max(heard + self.timeout);
        }
    }

    /// Returns when the timer of the role expires: that for the next heartbeat, or for the next election.
    pub(super) const fn role_deadline(&self) -> Time {
        match &self.role {
            Role::Follower(_) if self.is_claimed => Time::NEVER,
            Role::Follower(follower) => follower.deadline,
            Role::PreCandidate(campaign) | Role::Candidate(campaign) => campaign.deadline,
            Role::Leader(leader) => leader.heartbeat_due,
        }
    }

    /// Returns whether claims stand for the heartbeats by which this node would know that its state is up to date.
    pub(crate) fn is_kept_current(&self) -> bool {
        let has_majority = self.leads().is_none() || self.has_claims_of_a_majority();
        self.is_claimed && has_majority && self.freshness.awaits().is_none()
    }

    fn has_claims_of_a_majority(&self) -> bool {
        let has_claim = |member| match self.peer(member) {
            Some(peer) => peer.link == LinkState::Claimed,
            None => member == self.me(),
        };
        self.configuration().tally(|it| Some(has_claim(it))) == Tally::Won
    }

    /// Returns whether this node leads, and a heartbeat would carry nothing that claims do not.
    pub(super) fn is_idle(&self) -> bool {
        self.heartbeat_needed() == Time::NEVER
    }

    /// Returns from when this leader needs its next heartbeats: now, never while it is idle, or later if only a sick minority
    /// needs them. Otherwise one sick host would keep thousands of groups busy on the healthy ones.
    pub(super) fn heartbeat_needed(&self) -> Time {
        let Some(leader) = self.role.as_leader().filter(|_| self.is_claimed) else {
            return self.now;
        };
        let last = self.log.last().index;
        let is_done = self.applicable() == last && leader.settled.1 == last;
        let is_at_rest = is_done
            && !leader.has_tickets()
            && leader.departures.is_empty()
            && leader.stays_voter
            && self.is_fit()
            && !self.misses_proposals()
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
        let is_settled = |member| match self.peer(member) {
            Some(peer) => peer.link == LinkState::Claimed && peer.is_settled(),
            None => member == self.me(),
        };
        self.configuration()
            .tally(|member| Some(is_settled(member)))
            == Tally::Won
    }

    /// Returns for how long a peer of an otherwise idle group can do without heartbeats; `None` if it needs none.
    fn heartbeat_pause(&self, member: Member, peer: &Progress) -> Option<Span> {
        let is_quiet = match peer.link {
            LinkState::Down => !self.has_answered(peer),
            LinkState::Up => false,
            LinkState::Claimed => peer.is_settled(),
        };
        if is_quiet {
            return None;
        }
        let longest = self.options.election_timeout.times(SICK_TIMEOUTS);
        if peer.unanswered >= UNANSWERED_MAX
            || peer.takes_nothing()
            || !self.is_healthy(member, peer)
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
    pub(super) fn send_regular_heartbeats(&mut self) {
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
            Some(self.peer(member).is_none_or(|peer| {
                peer.has_claimed_since(recently) && peer.unanswered < UNANSWERED_MAX
            }))
        };
        let is_secure = self.configuration().tally(has_claimed) == Tally::Won;
        // Changes and transfers need to know who has answered recently, and new reads wait for this very round.
        let needs_all = self.role.as_leader().is_some_and(|leader| {
            leader.has_changes() || leader.transfer.is_some() || leader.reads.needs_round()
        });
        // A prompt peer then still answers within each election timeout.
        let patience = u8::try_from(timeout.0 / interval.0 * 2 / 3).unwrap_or(u8::MAX);
        let last = self.log.last().index;
        let is_all_committed = self.commit_index == last;
        let is_news = self
            .role
            .as_leader()
            .is_some_and(|leader| leader.settled.1 < last);
        self.send_heartbeats(|peer, round| {
            // The first entry has just restarted the peer's timer, and pulses are carrying the claims.
            let awaits_claim = round.0 < patience.into() && peer.link == LinkState::Up;
            if needs_all || (!is_secure && !awaits_claim) {
                peer.pace.expire();
            }
            let need = if awaits_claim || (peer.is_settled() && !is_news) {
                Need::Check
            } else if is_all_committed && peer.match_index == last {
                Need::Last
            } else if now < peer.last_contact + interval {
                Need::Busy
            } else {
                Need::Check
            };
            peer.pace.admits(round, need, patience)
        });
    }

    /// Evicts the entries that are applied and that every peer has. With the tails of thousands of groups in memory, each new
    /// entry would take a page that is in no cache.
    #[inline(never)]
    pub(super) fn evict_unneeded(&mut self) {
        let peers = self
            .role
            .as_leader()
            .into_iter()
            .flat_map(|it| it.peers.values());
        let applied = self.apply.applied.min(self.log.durable());
        let unneeded = peers.map(|peer| peer.match_index).fold(applied, Index::min);
        self.log.leave_memory(unneeded.next());
    }

    /// Restarts the heartbeats at `due` if they have stopped and are needed. Every drain calls it, so no reason is missed.
    #[inline]
    pub(super) fn wake_unless_idle(&mut self, due: Time) {
        let regular = self.now + self.options.heartbeat_interval;
        if matches!(&self.role, Role::Leader(leader) if leader.heartbeat_due > regular) {
            let needed = self.heartbeat_needed().max(due);
            if let Role::Leader(leader) = &mut self.role {
                leader.heartbeat_due = leader.heartbeat_due.min(needed);
            }
        }
    }
}
