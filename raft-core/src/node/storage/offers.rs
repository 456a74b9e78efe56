//! A leader's offers of snapshots: which peer is offered which snapshot, when, and from which
//! source.
//!
//! Invariant: a peer that needs compacted entries gets offers until it has a snapshot. That
//! includes outgoing voters, whose votes still count (S64).

use alloc::vec::Vec;

use crate::message::DiskHealth;
use crate::node::peers::{LeaderView, Progress, ProgressState};
use crate::primitives::{EntryId, Index, Member};

/// An offer to send now.
#[derive(Clone, Copy, Debug)]
pub(super) struct DueOffer {
    pub(super) to: Member,
    pub(super) id: EntryId,
    /// The member from which the peer is to fetch the snapshot.
    pub(super) source: Member,
}

/// Returns the peers that need a snapshot, apart from slow ones that have an offer already.
pub(super) fn waiting_peers(view: LeaderView<'_>) -> impl Iterator<Item = (Member, &Progress)> {
    view.peers.iter().filter(|(_, peer)| {
        peer.state == ProgressState::Snapshot && (peer.offer.is_none() || !peer.pace.holds_back())
    })
}

/// Returns the offers to send now: first ones, and repetitions after a heartbeat interval. `latest`
/// is the leader's snapshot. None of the `wrong_peers` becomes a source.
pub(super) fn due(view: LeaderView<'_>, latest: EntryId, wrong_peers: &[Member]) -> Vec<DueOffer> {
    let mut due = Vec::new();
    for (to, peer) in waiting_peers(view) {
        let before = peer.offer.as_deref();
        // Offer the same snapshot again, so that the parts already fetched stay useful, unless the
        // log starts after it.
        let usable = before.filter(|offer| offer.id.index >= view.log.base().index);
        if usable.is_some_and(|offer| view.now < offer.at + view.options.heartbeat_interval) {
            continue;
        }
        let id = usable.map_or(latest, |offer| offer.id);
        let other = other_source(view, to, id.index, peer.next_offer_number());
        let source = other.filter(|source| !wrong_peers.contains(source));
        due.push(DueOffer {
            to,
            id,
            source: source.unwrap_or(view.me),
        });
    }
    due
}

/// Returns the source for the offer with this number, unless it is the leader's turn.
///
/// Other nodes with the entries up to `index` may have a snapshot, too. Half of the offers name one
/// of them, in case the leader cannot serve its own.
fn other_source(view: LeaderView<'_>, to: Member, index: Index, times: u64) -> Option<Member> {
    let holders = view.peers.iter().filter(|(member, peer)| {
        let can_serve = view.has_answered(peer) && peer.disk != DiskHealth::Stalled;
        *member != to && peer.match_index >= index && can_serve
    });
    let holders: Vec<Member> = holders.map(|(member, _)| member).collect();
    let turn = turn_of(times);
    if holders.is_empty() || !turn.is_multiple_of(2) {
        return None;
    }
    let position = usize::try_from(turn / 2 % holders.len() as u64).ok()?;
    holders.get(position).copied()
}

/// Returns the position of an offer in the rotation of sources. `times` counts the offers to a peer
/// from 1.
///
/// A peer ignores offers during a fetch. If its fetches fail after a constant time, a strict
/// rotation could name the same useless sources whenever it is ready. So the rotation jumps to an
/// irregular position after some offers.
const fn turn_of(times: u64) -> u64 {
    const OFFERS_BETWEEN_JUMPS: u64 = 8;
    // 2^64 divided by the golden ratio. The high bits of its products with squares are evenly
    // spread.
    const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
    let jumps = (times - 1) / OFFERS_BETWEEN_JUMPS;
    times + (jumps.wrapping_mul(jumps).wrapping_mul(SPREAD) >> 48)
}
