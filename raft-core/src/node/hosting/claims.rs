//! Claims, which replace the heartbeats of an idle group on hosts with many groups.
//!
//! Read first: `groups/protocol/link.rs`, which carries them. A leader claims to lead each of its
//! peers. A follower claims to follow once its leader's claim is in force, so a leader stops its
//! heartbeats only for followers that have no election timer.
//!
//! A claim is *in force* from the `Input::Link` with which the host reports it. The host reports a
//! leader's own claim to it too, which means that the leader takes part in claims.
//!
//! Invariant: claims affect timers, the refusal of votes, stepping down, the choice of a successor
//! and the entries in memory. No commit, read, promise or change of membership depends on them.

use serde::{Deserialize, Serialize};

use crate::event::LinkState;
use crate::node::peers::{ByMember, LeaderView, Progress};
use crate::primitives::{Boot, Index, Member, Term};

/// The number of variants of [`LinkState`].
const LINK_STATES: u64 = 3;

/// Whether the claim of the current term's leader is in force, even if this node is that leader.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct LeaderClaim(bool);

impl LeaderClaim {
    #[inline]
    pub(in crate::node) const fn is_in_force(self) -> bool {
        self.0
    }

    /// Takes the state of the link to the leader.
    pub(super) fn note_link(&mut self, link: LinkState) {
        self.0 = link == LinkState::Claimed;
    }

    /// Ends the claim, and returns whether it was in force.
    pub(in crate::node) fn end(&mut self) -> bool {
        core::mem::take(&mut self.0)
    }
}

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

/// The facts from which a host learns the claims of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claims<'a> {
    pub(super) term: Term,
    /// False after a halt, and in a group with leases, because a lease needs fresh promises.
    pub(super) takes_part: bool,
    /// The leader of the term, which may be this node.
    pub(super) leader: Option<Member>,
    pub(super) leader_claim: LeaderClaim,
    /// Whether this node is a follower that needs no heartbeats. It makes its claim exactly then.
    pub(super) claims_to_follow: bool,
    /// The peers of a leader.
    pub(super) peers: Option<&'a ByMember<Progress>>,
    /// Whether some of them are about to be dropped.
    pub(super) has_departures: bool,
}

impl<'a> Claims<'a> {
    /// Returns the leader, followed by the peers of a leader.
    #[inline]
    pub(crate) fn partners(self) -> impl Iterator<Item = Partner> + 'a {
        let term = self.term;
        let leader = self.leader.filter(|_| self.takes_part);
        let leader = leader.map(|member| Partner {
            member,
            term,
            boot: None,
            link: if self.leader_claim.is_in_force() {
                LinkState::Claimed
            } else {
                LinkState::Up
            },
            claims: self.claims_to_follow,
        });

        let peers = self.peers.filter(|_| self.takes_part);
        let peers = peers.into_iter().flat_map(ByMember::iter);
        let peers = peers.map(move |(member, peer)| Partner {
            member,
            term,
            // The leader's knowledge of the peer's log holds only for this boot.
            boot: Some(peer.boot.unwrap_or_default()),
            link: peer.link,
            claims: !peer.pace.is_silent(),
        });
        leader.into_iter().chain(peers)
    }

    /// Returns a summary if the node makes all of its claims. The host compares it after each
    /// drain, and skips the comparison of the partners while it stays the same. They then change
    /// only with an `Observation`, which the host notices anyway.
    #[inline]
    pub(crate) fn steady(self) -> Option<SteadyClaims> {
        let mut summary = SteadyClaims { boots: 0, links: 0 };
        let Some(peers) = self.peers else {
            return self.claims_to_follow.then_some(summary);
        };
        if !self.leader_claim.is_in_force() || self.has_departures {
            return None;
        }
        for peer in peers.values() {
            if peer.pace.is_silent() {
                // The leader has withdrawn its claim on this peer.
                return None;
            }
            summary.boots = summary.boots.wrapping_add(peer.boot.unwrap_or_default().0);
            summary.links = summary
                .links
                .wrapping_mul(LINK_STATES)
                .wrapping_add(peer.link as u64);
        }
        Some(summary)
    }
}

/// Returns whether a leader and the peers that claim to follow it are a majority.
pub(super) fn has_claims_of_a_majority(view: LeaderView<'_>) -> bool {
    view.is_majority_with_leader(|peer| peer.link == LinkState::Claimed)
}

/// Returns the last entry of those up to `applied` that every peer has.
#[inline]
pub(super) fn unneeded_by_peers(peers: &ByMember<Progress>, applied: Index) -> Index {
    let matched = peers.values().map(|peer| peer.match_index);
    matched.fold(applied, Index::min)
}
