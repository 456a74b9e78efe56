//! The leader's view of one peer's log (Figure 2, "volatile state on leaders"), and where the next
//! append begins after a mismatch.
//!
//! Invariant: `next_index` lies above `match_index` (S52), and `match_index` never decreases within
//! a session (S50).

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use super::heartbeat_pace::HeartbeatPace;
use super::inflight::Inflight;
use crate::event::LinkState;
use crate::message::{DiskHealth, Session};
use crate::primitives::{Boot, EntryId, Index, ReadTicket, Round, Time};

/// The probes in a row that may be lost by chance, without a smaller limit for the next one.
const CHANCE_LOSSES: u8 = 2;
/// Each further loss divides the limits by 2 to the power of this.
const LOSS_SHIFT: u8 = 8;
/// The count at which every limit is down to a single entry.
const LOSSES_MAX: u8 = CHANCE_LOSSES + 4;
/// The bytes for each heartbeat that a peer gets while it stores none of them. A larger entry is
/// repeated less often.
const FRUITLESS_BYTES: u64 = 16 << 10;
/// The most heartbeats between two repetitions.
const SKIPPED_MAX: u8 = 40;

/// The mode in which a leader sends to a peer.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProgressState {
    /// The leader does not know where the logs agree. It sends one append to find out.
    Probe,
    /// The probe was sent. The leader sends nothing until it is answered or lost.
    Paused,
    /// The logs agree up to the last entry sent. Appends are pipelined.
    Replicate,
    /// The leader's log no longer has the entries that the peer needs. The leader offers a snapshot
    /// until the peer has it.
    Snapshot,
}

/// A snapshot that was offered to a peer.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    /// The last entry in the snapshot. The log after it is kept for the peer.
    pub(crate) id: EntryId,
    /// The time of the last offer.
    pub(crate) at: Time,
    /// The number of offers.
    pub(crate) times: u64,
    /// The last time at which the peer requested a new part from this leader.
    pub(crate) fetched: Time,
}

/// Acknowledgements of a peer in earlier sessions with the same leader.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, Serialize, Deserialize)]
struct Earlier {
    /// The last acknowledged entry when this session began. If the peer reports in this session
    /// that it lacks the entry, its disk lost durable data.
    matched: Index,
    /// The last entry that the peer acknowledged and lost.
    lost: Index,
}

/// The leader's view of one peer.
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
// The fields that appends and their replies use come first, up to `reading`, so that they share few
// cache lines.
#[repr(C)]
pub(crate) struct Progress {
    pub(crate) match_index: Index,
    pub(crate) next_index: Index,
    /// The latest commit index sent to the peer.
    pub(crate) commit_sent: Index,
    /// The commit index that the peer waits for, because of a request that it forwarded.
    pub(crate) commit_wanted: Index,
    pub(crate) state: ProgressState,
    /// The number of probes with entries that the peer did not take. Each probe that it takes, and
    /// each heartbeat that shows no loss, takes one off.
    losses: u8,
    /// The answers to heartbeats that have shown the loss of the outstanding probe.
    skipped: u8,
    /// Whether the last probe was lost although the peer had nothing else to write, and it has
    /// stored nothing since.
    pub(crate) misses_appends: bool,
    pub(crate) link: LinkState,
    /// Whether the peer's answer to the latest regular heartbeats shows that it knows the whole log
    /// to be committed.
    knows_commit: bool,
    /// Whether the peer has reported that it lacks entries that it had acknowledged. The report may
    /// be a late answer.
    pub(crate) forgot: bool,
    /// The state of the peer's disk in its last answer to a heartbeat.
    pub(crate) disk: DiskHealth,
    /// The boot of the peer in its last answer.
    pub(crate) boot: Option<Boot>,
    /// The time of the last message from the peer in this leadership.
    pub(crate) last_contact: Time,
    /// The session that replies must have.
    pub(crate) session: Session,
    pub(crate) inflight: Inflight,
    /// The pending read of entries for the peer from disk.
    pub(crate) reading: Option<ReadTicket>,
    /// The last entry in the outstanding probe, and the probe's size.
    probe: (Index, u64),
    /// The last time at which a claim of the peer that has ended was in force.
    claimed: Time,
    /// The latest round that the peer answered.
    pub(crate) round: Round,
    /// The start of that round.
    pub(crate) confirmed: Option<Time>,
    /// The end of the peer's lease promise, by this leader's clock.
    pub(crate) promised_until: Time,
    /// The first unanswered heartbeat, and the last entry sent before it.
    asked: Option<(Round, Index)>,
    /// The acknowledgements of earlier sessions, if there were any.
    earlier: Option<Box<Earlier>>,
    /// The offered snapshot, in the state `Snapshot`.
    pub(crate) offer: Option<Box<Offer>>,
    pub(crate) pace: HeartbeatPace,
}

impl Progress {
    pub(crate) fn new(session: Session, next_index: Index, now: Time) -> Self {
        assert!(next_index > Index(0), "the first entry has index 1");
        Self {
            session,
            state: ProgressState::Probe,
            match_index: Index(0),
            next_index,
            inflight: Inflight::default(),
            probe: (Index(0), 0),
            losses: 0,
            skipped: 0,
            misses_appends: false,
            last_contact: now,
            claimed: Time(0),
            link: LinkState::Up,
            knows_commit: false,
            pace: HeartbeatPace::default(),
            boot: None,
            round: Round(0),
            confirmed: None,
            promised_until: Time(0),
            asked: None,
            disk: DiskHealth::Healthy,
            earlier: None,
            forgot: false,
            commit_sent: Index(0),
            commit_wanted: Index(0),
            reading: None,
            offer: None,
        }
    }

    /// Returns the part of a limit in bytes that applies to this peer. One that answers but takes
    /// no entries would otherwise get its whole backlog with every heartbeat.
    pub(crate) const fn share_of(&self, bytes_max: u64) -> u64 {
        bytes_max >> (self.losses.saturating_sub(CHANCE_LOSSES) * LOSS_SHIFT)
    }

    /// Returns whether the peer does not even take single entries.
    pub(crate) const fn takes_nothing(&self) -> bool {
        self.losses == LOSSES_MAX
            && matches!(self.state, ProgressState::Probe | ProgressState::Paused)
    }

    /// Returns whether the entry at `index` has yet to be sent to the peer, and can be sent from
    /// the log.
    pub(crate) fn awaits(&self, index: Index) -> bool {
        self.next_index <= index
            && self.state != ProgressState::Snapshot
            && self.link != LinkState::Down
    }

    /// Records the state of the peer's disk, and returns whether it has changed. It may have been
    /// the cause of losses.
    pub(crate) fn set_disk(&mut self, disk: DiskHealth) -> bool {
        let has_changed = core::mem::replace(&mut self.disk, disk) != disk;
        if has_changed {
            self.losses = 0;
        }
        has_changed
    }

    /// Records that the probe was not taken, and returns whether to repeat it now.
    fn lose_probe(&mut self, received: Index) -> bool {
        let bytes = self.probe.1;
        if bytes == 0 {
            return true;
        }
        // A peer also drops entries while too many others wait for its disk.
        self.misses_appends = self.disk == DiskHealth::Healthy && received <= self.match_index;
        self.skipped = self.skipped.saturating_add(1);
        let is_paid =
            u64::from(self.skipped) * FRUITLESS_BYTES >= bytes || self.skipped >= SKIPPED_MAX;
        if self.losses == LOSSES_MAX && !is_paid {
            return false;
        }
        self.skipped = 0;
        self.losses = LOSSES_MAX.min(self.losses + 1);
        true
    }

    /// Returns whether an append with entries may be sent now.
    #[inline]
    pub(crate) fn may_send(&self, appends_max: u32, bytes_max: u64) -> bool {
        match self.state {
            ProgressState::Probe => true,
            ProgressState::Paused | ProgressState::Snapshot => false,
            ProgressState::Replicate => !self.inflight.is_full(appends_max, bytes_max),
        }
    }

    /// Returns whether there is nothing to send: the peer was sent the whole log, and the commit
    /// index that it waits for, as far as it is committed.
    #[inline]
    pub(crate) fn has_all(&self, last: Index, commit: Index) -> bool {
        self.state == ProgressState::Replicate
            && self.next_index > last
            && self.commit_sent >= self.commit_wanted.min(commit)
    }

    /// Records an append whose last entry is `last`. `bytes` is zero if the append has no entries.
    #[inline(always)]
    pub(crate) fn sent(&mut self, last: Index, bytes: u64, commit: Index) {
        self.commit_sent = self.commit_sent.max(commit);
        match self.state {
            ProgressState::Probe => {
                self.state = ProgressState::Paused;
                self.probe = (last, bytes);
                self.asked = None;
            }
            ProgressState::Paused | ProgressState::Snapshot => {}
            ProgressState::Replicate => {
                if bytes > 0 {
                    self.inflight.sent(last, bytes);
                    self.next_index = last.next();
                }
            }
        }
        self.check();
    }

    /// Records that the peer's log is durable and agrees with the leader's up to `matched`.
    #[inline(always)]
    pub(crate) fn acknowledged(&mut self, matched: Index) {
        if matched > self.match_index {
            self.match_index = matched;
            self.misses_appends = false;
            self.next_index = self.next_index.max(matched.next());
            self.inflight.acknowledged(matched);
        }
        // An answer below `match_index` may be a late one, and proves nothing.
        let goes_on = match self.state {
            ProgressState::Probe | ProgressState::Paused => true,
            ProgressState::Replicate => false,
            // Entries before the end of the offered snapshot may no longer be in the log.
            ProgressState::Snapshot => self
                .offer
                .as_ref()
                .is_some_and(|offer| matched >= offer.id.index),
        };
        if matched >= self.match_index && goes_on {
            self.forgot = false;
            let (last, bytes) = self.probe;
            let accepted = self.state == ProgressState::Paused && last > matched;
            self.replicate_from(matched.next());
            if accepted {
                // The rest of the probe is not durable at the peer yet. If it was lost, the answer
                // to the next heartbeat shows it.
                self.sent(last, bytes, self.commit_sent);
            }
        }
        self.check();
    }

    /// Records that the peer lacks the entry at `previous`. The logs may agree just before `next`.
    /// Late answers are ignored.
    pub(crate) fn rejected(&mut self, previous: Index, next: Index) {
        let probing = match self.state {
            ProgressState::Probe | ProgressState::Paused => true,
            ProgressState::Replicate => false,
            // This is the answer to an earlier append.
            ProgressState::Snapshot => return,
        };
        // The peer acknowledged this entry. So the answer is late, or the peer's disk lost durable
        // data (S50).
        let stale = previous <= self.match_index || (probing && previous.next() != self.next_index);
        if !stale {
            self.probe_from(next.min(previous));
        }
    }

    /// Records the answer to a heartbeat: the peer's log agrees with the leader's up to `received`,
    /// durable or not.
    pub(crate) fn heard(&mut self, round: Round, received: Index) {
        self.round = self.round.max(round);
        self.pace.answered(round);
        let answered = self.asked.filter(|(asked, _)| round >= *asked);
        if answered.is_some() {
            self.asked = None;
        }
        let verified = received > Index(0) && received >= self.match_index;
        match (self.state, answered) {
            // Everything sent before that heartbeat has arrived or is lost.
            (ProgressState::Replicate, Some((_, sent))) if received < sent => {
                self.probe_from(received.next());
            }
            (ProgressState::Replicate, Some(_)) => self.losses = self.losses.saturating_sub(1),
            (ProgressState::Replicate | ProgressState::Snapshot, _) => {}
            (ProgressState::Paused, _) if verified && received >= self.probe.0 => {
                self.replicate_from(received.next());
            }
            // The heartbeat was sent after the probe, and the peer lacks the probe's entries.
            (ProgressState::Paused, Some(_)) if !self.lose_probe(received) => {}
            (ProgressState::Paused, Some(_)) if verified => self.probe_from(received.next()),
            (ProgressState::Paused, Some(_)) => self.state = ProgressState::Probe,
            (ProgressState::Paused, None) => {}
            // Keep a pending read from disk, unless the answer shows that other entries are needed.
            (ProgressState::Probe, _) if verified && self.next_index != received.next() => {
                self.probe_from(received.next());
            }
            (ProgressState::Probe, _) => {}
        }
        self.check();
    }

    /// Records that a peer with a full disk has the log up to `received`. It acknowledges nothing,
    /// but may apply from memory, and limits that memory itself. The leader's log begins after
    /// `base`.
    pub(crate) fn keeps_in_memory(&mut self, received: Index, base: Index) {
        self.inflight.acknowledged(received);
        // Heartbeats tell it no commit index above what it has acknowledged, and an append with it
        // may have been lost.
        self.commit_sent = self.commit_sent.min(self.match_index);
        self.commit_wanted = self.commit_wanted.max(received);
        // A probe goes back to the last acknowledged entry, which may be compacted. A snapshot
        // would have no space.
        if self.state == ProgressState::Snapshot && received >= self.next_index.max(base) {
            self.replicate_from(received.next());
        }
    }

    /// Records a regular heartbeat. The earliest unanswered one is kept, so that lost messages are
    /// detected even if answers take longer than the heartbeat interval.
    pub(crate) fn ask(&mut self, round: Round) {
        self.asked
            .get_or_insert((round, self.next_index.previous()));
    }

    /// Records the commit index of a regular heartbeat, before [`Progress::ask`]. The one before it
    /// had `earlier`.
    pub(crate) fn note_heartbeat_commit(&mut self, commit: Index, earlier: Index) {
        // The answer to an earlier heartbeat is enough only if that said the same.
        let is_proof = self.asked.is_none() || (self.knows_commit && commit == earlier);
        self.knows_commit =
            self.link == LinkState::Claimed && self.match_index == commit && is_proof;
    }

    /// Returns whether the peer's claim is in force, or was after this time.
    pub(crate) fn has_claimed_since(&self, since: Time) -> bool {
        self.link == LinkState::Claimed || (self.link == LinkState::Up && self.claimed > since)
    }

    /// Records a regular round with its commit index, whether or not the peer got it. The one
    /// before it had `earlier`.
    pub(crate) fn end_round(&mut self, round: Round, commit: Index, earlier: Index) {
        if self.pace.has_skipped() {
            self.knows_commit &= commit == earlier;
        } else {
            self.note_heartbeat_commit(commit, earlier);
            self.ask(round);
        }
    }

    /// Returns whether the peer needs no heartbeats while the commit index stays that of the last
    /// one.
    pub(crate) fn is_settled(&self) -> bool {
        self.knows_commit
            && self.asked.is_none()
            && self.state == ProgressState::Replicate
            && self.disk == DiskHealth::Healthy
    }

    /// Returns whether the peer takes appends, and has no trouble whose end only heartbeats would
    /// show.
    pub(crate) fn is_in_good_order(&self) -> bool {
        self.link == LinkState::Claimed
            && self.state == ProgressState::Replicate
            && self.disk == DiskHealth::Healthy
            && self.losses == 0
    }

    /// Records a new state of the link, which worked until `heard`.
    pub(crate) fn set_link(&mut self, link: LinkState, heard: Time) {
        if self.link == LinkState::Down {
            self.pace.restart();
        }
        if core::mem::replace(&mut self.link, link) == LinkState::Claimed {
            self.claimed = heard;
        }
        self.knows_commit = false;
    }

    /// Returns the time of the last contact with the peer, by a message or by its claim.
    pub(crate) fn contact(&self, now: Time) -> Time {
        match self.link {
            LinkState::Claimed => now,
            LinkState::Down | LinkState::Up => self.last_contact.max(self.claimed),
        }
    }

    /// Switches to snapshots: the log no longer has the entries that the peer needs, or the peer's
    /// store is empty.
    pub(crate) fn needs_snapshot(&mut self) {
        self.go_on_from(self.next_index);
        self.state = ProgressState::Snapshot;
        self.misses_appends = false;
        self.reading = None;
        self.offer = None;
    }

    /// Returns the number of the next offer of a snapshot, from 1 on.
    pub(crate) fn next_offer_number(&self) -> u64 {
        self.offer.as_ref().map_or(0, |offer| offer.times) + 1
    }

    /// Records that a snapshot was offered to the peer.
    pub(crate) fn offered(&mut self, id: EntryId, now: Time) {
        assert!(
            self.state == ProgressState::Snapshot,
            "a snapshot is offered to a peer that needs one"
        );
        let before = self.offer.as_deref();
        self.offer = Some(Box::new(Offer {
            id,
            at: now,
            times: self.next_offer_number(),
            fetched: before.map_or(Time(0), |offer| offer.fetched),
        }));
    }

    /// Restarts with a probe at `next`, or after the last acknowledged entry if that is later.
    pub(crate) fn probe_from(&mut self, next: Index) {
        self.state = ProgressState::Probe;
        self.go_on_from(next);
        self.check();
    }

    /// Starts pipelining at `next`, because the logs agree before it.
    fn replicate_from(&mut self, next: Index) {
        // Otherwise losses by chance would add up to the smallest limits.
        let (last, bytes) = self.probe;
        if self.state == ProgressState::Paused && bytes > 0 && last < next {
            self.losses = self.losses.saturating_sub(1);
        }
        self.state = ProgressState::Replicate;
        self.go_on_from(next);
        self.misses_appends = false;
    }

    fn go_on_from(&mut self, next: Index) {
        let next = next.max(self.match_index.next());
        if next != self.next_index {
            // The entries being read from disk are no longer needed.
            self.reading = None;
        }
        self.next_index = next;
        self.inflight.reset();
        self.asked = None;
        self.knows_commit = false;
        self.offer = None;
    }

    /// Records an answer of the peer. If the peer has restarted, it lost all entries that were not
    /// durable, and late answers of its earlier boot prove nothing.
    #[inline]
    pub(crate) fn heard_at(&mut self, now: Time, boot: Boot) {
        self.last_contact = now;
        let before = self.boot.replace(boot);
        if before.is_some_and(|before| before != boot) {
            self.begin_session();
        }
    }

    /// Begins a new session, so that answers to earlier messages are ignored.
    pub(crate) fn begin_session(&mut self) {
        self.session.counter += 1;
        self.earlier.get_or_insert_default().matched = self.match_index;
        self.probe_from(self.match_index.next());
    }

    /// Returns whether a new session is needed, to distinguish lost entries from a late answer.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.forgot && !self.has_lost(self.match_index)
    }

    /// Returns whether the peer certainly lost the entry at `lacks`, if it reported in this session
    /// that it lacks it.
    pub(crate) fn has_lost(&self, lacks: Index) -> bool {
        let before = self
            .earlier
            .as_ref()
            .map_or(Index(0), |earlier| earlier.matched);
        lacks <= before
    }

    /// Returns the last entry that the peer ever acknowledged to this leader.
    pub(crate) fn acknowledged_ever(&self) -> Index {
        let lost = self
            .earlier
            .as_ref()
            .map_or(Index(0), |earlier| earlier.lost);
        self.match_index.max(lost)
    }

    /// Records that the peer lost entries that it had acknowledged before this session. The logs
    /// may agree just before `next`.
    pub(crate) fn lost(&mut self, next: Index) {
        let lost = self.acknowledged_ever();
        self.earlier = Some(Box::new(Earlier {
            matched: Index(0),
            lost,
        }));
        self.match_index = Index(0);
        self.probe_from(next);
    }

    #[inline]
    fn check(&self) {
        assert!(
            self.next_index > self.match_index,
            "the next entry to send lies above what the peer has"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    properties! {
        /// S50, S52: for every sequence of events, `match_index` never decreases, and `next_index`
        /// stays above it. The assertions in `Progress` check the rest.
        fn match_index_never_decreases_and_next_index_stays_above_it(steps: Vec<(u8, u8, u8)>) -> bool {
            let last = Index(40);
            let mut peer = Progress::new(Session::default(), Index(20), Time(0));
            let mut round = 0;
            for (kind, one, other) in steps {
                let before = peer.match_index;
                let one = Index((one % 41).into());
                let other = Index((other % 41).into());
                match kind % 8 {
                    0 if peer.may_send(4, 1_000) && peer.next_index <= last => {
                        let end = last.min(Index(peer.next_index.0 + 3));
                        peer.sent(end, 100, Index(0));
                    }
                    1 => peer.acknowledged(one),
                    2 => peer.rejected(one, other),
                    3 => { round += 1; peer.ask(Round(round)); }
                    4 => peer.heard(Round(other.0.min(round)), one.max(other)),
                    5 => peer.needs_snapshot(),
                    6 if peer.state == ProgressState::Snapshot => {
                        peer.offered(EntryId::of(1, one.0), Time(0));
                    }
                    _ => peer.probe_from(one.next()),
                }
                assert!(peer.match_index >= before && peer.next_index > peer.match_index);
            }
            peer.state != ProgressState::Replicate || peer.inflight.appends() <= 40
        }
    }

    fn probed(next: u64) -> Progress {
        Progress::new(Session::default(), Index(next), Time(0))
    }

    #[test]
    fn has_all_requires_the_last_entry_and_the_wanted_commit_index() {
        let last = Index(9);
        let commit = Index(8);
        let has_all = |peer: &Progress| peer.has_all(last, commit);
        let mut peer = probed(10);
        assert!(!has_all(&peer), "where the logs agree is not known");
        peer.acknowledged(Index(8));
        assert!(!has_all(&peer), "it lacks an entry");
        peer.sent(last, 100, Index(7));
        assert!(has_all(&peer));
        peer.commit_wanted = Index(8);
        assert!(!has_all(&peer), "it waits for a commit");
        peer.sent(last, 0, commit);
        assert!(has_all(&peer));
        peer.commit_wanted = Index(20);
        assert!(has_all(&peer), "what it waits for is not committed");
    }

    /// S52: the answer to a heartbeat shows from where on to send.
    #[test]
    fn a_probe_continues_where_a_heartbeat_reply_shows_agreement() {
        for sent in [false, true] {
            for (received, next) in [(0, 20), (10, 11)] {
                let mut peer = probed(20);
                if sent {
                    peer.sent(Index(24), 100, Index(0));
                }
                peer.ask(Round(1));
                peer.heard(Round(1), Index(received));
                assert_eq!(
                    (peer.state, peer.next_index),
                    (ProgressState::Probe, Index(next)),
                    "a probe was sent: {sent}, received up to {received}"
                );
            }
        }
    }

    #[test]
    #[should_panic(expected = "the next entry to send lies above what the peer has")]
    fn sending_entries_that_the_peer_has_panics() {
        let mut peer = probed(20);
        peer.match_index = Index(20);
        peer.sent(Index(24), 100, Index(0));
    }
}
