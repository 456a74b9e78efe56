//! Serving snapshots to other nodes: which peer reads which snapshot, and how long that snapshot is kept.
//!
//! Invariant: the number of parts being read is limited, for each peer and in total. A peer repeats requests that are
//! not answered.

use crate::collections::VecMap;
use crate::options::{CHUNKS_MAX, Options};
use crate::primitives::{EntryId, Index, Member, Time};

use super::rate::Flow;

/// Limit for the number of peers that fetch at the same time; others have to wait.
const PEERS_MAX: usize = 64;

/// The snapshots that other nodes fetch from this one.
#[derive(Clone, Debug, Default)]
pub(super) struct Serving {
    peers: VecMap<Member, Peer>,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    /// The snapshot that the peer fetches.
    id: EntryId,
    /// The peer counts as fetching until this time.
    until: Time,
    /// The highest offset that the peer has requested.
    furthest: Option<u64>,
    /// Number of parts that are being read for the peer.
    reading: u32,
}

/// A request from a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub(super) from: Member,
    pub(super) id: Option<EntryId>,
    pub(super) at_least: Index,
}

/// How to handle a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Served {
    /// Read a part of this snapshot.
    Read(EntryId),
    /// Reply that there is no snapshot that is new enough.
    Missing,
    /// Ignore the request, because too many parts are being read. The peer repeats it.
    Busy,
}

impl Peer {
    fn fetches(&self, now: Time) -> bool {
        self.until > now || self.reading > 0
    }
}

impl Serving {
    #[inline]
    pub(super) fn is_in_use(&self, now: Time) -> bool {
        !self.peers.is_empty() && self.peers.values().any(|peer| peer.until > now)
    }

    pub(super) fn ask(
        &mut self,
        now: Time,
        asked: Asked,
        latest: Option<EntryId>,
        options: &Options,
    ) -> Served {
        let id = asked.id.or(latest);
        let Some(id) = id.filter(|id| id.index >= asked.at_least) else {
            return Served::Missing;
        };
        self.peers.retain(|_, peer| peer.fetches(now));
        let known = self.peers.contains_key(&asked.from);
        if !known && self.peers.len() >= PEERS_MAX {
            return Served::Busy;
        }
        // The peer may have to wait before it requests the next part.
        let until = now
            + options.request_timeout.max(Flow::longest(options))
            + options.time_to_fetch_part();
        let new_peer = Peer {
            id,
            until,
            furthest: None,
            reading: 0,
        };
        let peer = self.peers.get_or_insert(asked.from, new_peer);
        // The peer's own limit may be higher than this node's, and each request that is dropped
        // costs it a timeout.
        if peer.reading >= CHUNKS_MAX {
            return Served::Busy;
        }
        if peer.id != id {
            peer.furthest = None;
        }
        peer.id = id;
        peer.until = until;
        peer.reading += 1;
        Served::Read(id)
    }

    /// Returns whether a peer that was just served makes progress: it requests a higher offset than before.
    pub(super) fn gets_on(&mut self, to: Member, offset: u64) -> bool {
        let Some(peer) = self.peers.get_mut(&to) else {
            return false;
        };
        let gets_on = Some(offset) > peer.furthest;
        peer.furthest = peer.furthest.max(Some(offset));
        gets_on
    }

    /// Records that reading a part for a peer has ended. Returns false if the peer is not fetching any more.
    pub(super) fn read(&mut self, to: Member) -> bool {
        let Some(peer) = self.peers.get_mut(&to) else {
            return false;
        };
        peer.reading = peer.reading.saturating_sub(1);
        true
    }

    /// Records that a peer was told that this snapshot is not available.
    pub(super) fn gave_up(&mut self, to: Member, id: EntryId) {
        if let Some(peer) = self.peers.get_mut(&to)
            && peer.id == id
        {
            peer.until = Time(0);
        }
    }

    /// Ends the fetches of other snapshots than the latest, and returns whether there were any. A peer that asks again learns
    /// that its snapshot is gone.
    pub(super) fn give_way(&mut self, now: Time, latest: Option<EntryId>) -> bool {
        let has_ended = self.in_use(now).any(|id| Some(id) != latest);
        self.peers.retain(|_, peer| Some(peer.id) == latest);
        has_ended
    }

    /// Returns the snapshots that peers are fetching.
    pub(super) fn in_use(&self, now: Time) -> impl Iterator<Item = EntryId> + '_ {
        let peers = self.peers.values();
        let fetching = peers.filter(move |peer| peer.fetches(now));
        fetching.map(|peer| peer.id)
    }

    /// Returns when the next peer that fetches an old snapshot counts as gone.
    pub(super) fn next_deadline(&self, now: Time, latest: Option<EntryId>) -> Option<Time> {
        let peers = self.peers.values();
        let others = peers.filter(|peer| Some(peer.id) != latest && peer.until > now);
        others.map(|peer| peer.until).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::Span;
    use alloc::vec::Vec;

    const LATEST: EntryId = id(5);

    const fn id(index: u64) -> EntryId {
        EntryId::of(1, index)
    }

    fn options() -> Options {
        Options {
            election_timeout: Span(1),
            request_timeout: Span(100),
            snapshot_chunks_max: 4,
            ..Options::default()
        }
    }

    fn request(from: u64, id: Option<EntryId>) -> Asked {
        let from = Member::of(from);
        let at_least = Index(1);
        Asked { from, id, at_least }
    }

    impl Serving {
        /// Handles a peer's request for a part of this snapshot, or of the latest one.
        fn asked(&mut self, now: u64, from: u64, id: Option<EntryId>) -> Served {
            self.ask(Time(now), request(from, id), Some(LATEST), &options())
        }

        fn used(&self, now: u64) -> Vec<EntryId> {
            self.in_use(Time(now)).collect()
        }
    }

    #[test]
    fn a_snapshot_stays_in_use_during_a_read_and_briefly_afterwards() {
        let mut serving = Serving::default();
        assert_eq!(serving.asked(0, 2, None), Served::Read(LATEST));
        assert_eq!(serving.used(1_000), [LATEST], "the disk is slow");
        serving.read(Member::of(2));
        assert_eq!(serving.used(99), [LATEST]);
        assert_eq!(serving.used(100), []);
    }

    /// Otherwise a slow follower would find its snapshot removed before each part, and start again with the next one.
    #[test]
    fn a_snapshot_is_kept_for_a_rate_limited_peer() {
        let options = Options {
            election_timeout: Span(10),
            snapshot_chunk_bytes: 1_000,
            snapshot_bytes_per_timeout: 20,
            ..options()
        };
        let mut serving = Serving::default();
        serving.ask(Time(0), request(2, None), Some(LATEST), &options);
        serving.read(Member::of(2));
        assert_eq!(serving.used(659), [LATEST]);
        assert_eq!(serving.used(660), []);
    }

    #[test]
    fn the_number_of_parallel_reads_per_peer_is_limited() {
        let mut serving = Serving::default();
        for _ in 0..CHUNKS_MAX {
            assert_eq!(serving.asked(0, 2, None), Served::Read(LATEST));
        }
        assert_eq!(serving.asked(0, 2, None), Served::Busy);
        assert_eq!(serving.asked(0, 3, None), Served::Read(LATEST));
        serving.read(Member::of(2));
        assert_eq!(serving.asked(0, 2, None), Served::Read(LATEST));
    }

    #[test]
    fn new_peers_wait_while_the_maximum_is_being_served() {
        let mut serving = Serving::default();
        for peer in 0..PEERS_MAX as u64 {
            assert_eq!(serving.asked(peer, peer, None), Served::Read(LATEST));
            serving.read(Member::of(peer));
        }
        assert_eq!(serving.asked(99, 1_000, None), Served::Busy);
        assert_eq!(serving.asked(99, 1, None), Served::Read(LATEST));
        // The first peer was silent for too long.
        assert_eq!(serving.asked(100, 1_000, None), Served::Read(LATEST));
    }

    #[test]
    fn only_later_parts_and_new_snapshots_count_as_progress() {
        let mut serving = Serving::default();
        for (snapshot, offset, expected) in [
            (4, 0, true),
            (4, 0, false),
            (4, 10, true),
            (4, 10, false),
            (5, 0, true),
        ] {
            serving.asked(0, 2, Some(id(snapshot)));
            serving.read(Member::of(2));
            let gets_on = serving.gets_on(Member::of(2), offset);
            assert_eq!(gets_on, expected, "snapshot {snapshot}, offset {offset}");
        }
    }

    #[test]
    fn a_snapshot_refused_to_a_peer_is_not_kept_for_it() {
        let mut serving = Serving::default();
        serving.asked(0, 2, Some(id(4)));
        serving.read(Member::of(2));
        serving.gave_up(Member::of(2), id(3));
        assert_eq!(serving.used(1), [id(4)], "that was another one");
        serving.gave_up(Member::of(2), id(4));
        assert_eq!(serving.used(1), []);
    }

    /// Regression: the snapshot of a dead receiver kept a disk full, and deletions failed.
    #[test]
    fn only_old_snapshots_give_way() {
        let mut serving = Serving::default();
        serving.asked(0, 2, Some(id(4)));
        serving.asked(0, 3, None);
        assert!(serving.give_way(Time(1), Some(LATEST)));
        assert_eq!(serving.used(1), [LATEST]);
        assert!(!serving.read(Member::of(2)), "its part is not sent");
        assert!(!serving.give_way(Time(1), Some(LATEST)));
    }

    #[test]
    fn an_old_snapshot_has_the_deadline_of_its_last_reader() {
        let mut serving = Serving::default();
        serving.asked(0, 2, None);
        let deadline = |serving: &Serving, now| serving.next_deadline(Time(now), Some(LATEST));
        assert_eq!(deadline(&serving, 1), None, "the latest one stays anyway");
        serving.asked(10, 3, Some(id(4)));
        assert_eq!(deadline(&serving, 20), Some(Time(110)));
        assert_eq!(deadline(&serving, 110), None);
    }
}
