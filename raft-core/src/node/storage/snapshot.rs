//! Snapshots: taking, installing and offering them, and compaction of the entries that they contain (§7).
//!
//! Read first: Figure 13, "InstallSnapshot RPC". Replicas transfer the parts of a snapshot; this module handles only
//! its effects on the log.
//!
//! Invariant: a snapshot is acknowledged, offered and restored only once its mark is durable (S62), and only entries
//! that it contains are compacted. An installed snapshot replaces log and membership as a whole (S60). A slow or absent
//! peer delays compaction by at most `Options::compact_wait_bytes_max`, or by the size of a snapshot if that is larger.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::action::{Action, Alert, CompactLog, HaltReason, Refusal};
use crate::entry::OVERHEAD_BYTES;
use crate::message::{Body, DiskHealth, Envelope};
use crate::node::parts::progress::{Offer, ProgressState};
use crate::node::reports::leader_change::LeaderChangeReason;
use crate::node::{Node, Role};
use crate::snapshot::SnapshotMeta;
use crate::types::{EntryId, Index, Member, NodeId, ReadTicket, SnapshotTicket, Time};

/// Highest accepted index of a snapshot. No log gets so long, and higher indexes stay free to count on.
const INDEX_MAX: Index = Index(u64::MAX >> 1);

/// Election timeouts of silence after which compaction does not wait for a peer.
const SILENT_TIMEOUTS: u64 = 4;

/// Step size of compaction while peers still need some of the entries.
const STEP_BYTES: u64 = 1 << 20;

/// Approximate size of an entry on the disk without its payload.
const RECORD_BYTES: u64 = 16;

/// State of snapshots; a young group has none.
#[derive(Clone, Copy, Debug, Hash, Default, Serialize, Deserialize)]
pub(in crate::node) struct Snapshots {
    /// The latest snapshot, whether or not its mark is durable.
    pub(in crate::node) latest: Option<EntryId>,
    /// The latest snapshot whose mark is durable.
    pub(in crate::node) durable: Option<EntryId>,
    /// The snapshot that is being fetched.
    receiving: Option<Receiving>,
    /// The node from which the last fetch failed.
    failed: Option<NodeId>,
    /// When the snapshot that the driver was asked to take is overdue, or the alert about that is repeated.
    overdue: Option<Time>,
    /// Size of the last snapshot file that was transferred.
    pub(in crate::node) bytes: u64,
    /// The last applied entry when the disk had no space for more of the log. Until the log is compacted up to there,
    /// compaction keeps no entries for peers that may return.
    scarce_since: Option<Index>,
    /// Whether the log has asked for space again since then. Compaction then leaves slow peers behind.
    is_urgent: bool,
}

/// A snapshot that this node fetches.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Receiving {
    ticket: SnapshotTicket,
    at_least: EntryId,
    /// The node that it is fetched from.
    source: NodeId,
}

impl Snapshots {
    pub(in crate::node) fn restored(id: EntryId) -> Self {
        Self {
            latest: Some(id),
            durable: Some(id),
            ..Self::default()
        }
    }

    /// Returns whether the driver was asked to take a snapshot, and has not reported one.
    pub(in crate::node) const fn is_taking(&self) -> bool {
        self.overdue.is_some()
    }

    /// Returns whether the driver was asked to fetch a snapshot, and has not reported the result.
    pub(in crate::node) const fn is_receiving(&self) -> bool {
        self.receiving.is_some()
    }
}

/// Position of a snapshot's last entry relative to the log.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
enum LogPosition {
    /// Already committed (S58).
    Committed,
    /// In the log with all entries before it, but not known to be committed until now.
    InLog,
    /// Not in the log, which ends before it or has a different entry there.
    Beyond,
}

impl Node {
    pub(in crate::node) fn snapshots(&self) -> Snapshots {
        self.snapshots.as_deref().copied().unwrap_or_default()
    }

    /// Forgets the snapshot that is being fetched.
    pub(in crate::node) fn forget_receiving(&mut self) {
        if let Some(snapshots) = &mut self.snapshots {
            snapshots.receiving = None;
            snapshots.failed = None;
        }
    }

    /// Returns the metadata for a snapshot of the state machine at `applied`; `None` if that is not committed, or not
    /// newer than the latest snapshot.
    ///
    /// The configuration is the latest one at or below `applied`. It is committed, unlike later ones in the log (S61).
    #[must_use]
    pub fn snapshot_meta(&self, applied: Index) -> Option<SnapshotMeta> {
        let latest = self.snapshots().latest.map_or(Index(0), |id| id.index);
        if applied <= latest {
            return None;
        }
        self.describe_state(applied)
    }

    /// Does the same even if the latest snapshot has this state already.
    pub(crate) fn describe_state(&self, applied: Index) -> Option<SnapshotMeta> {
        if applied == Index(0) || applied > self.log.commit_index {
            return None;
        }
        let id = self.log.id(applied)?;
        let (configured, configuration) = self.log.configurations.at(applied);
        Some(SnapshotMeta {
            id,
            term: self.hard_state.term,
            configured,
            configuration: configuration.clone(),
        })
    }

    pub(in crate::node) fn on_snapshot_taken(&mut self, snapshot: SnapshotMeta) {
        let index = snapshot.id.index;
        // Ignore a snapshot of an older state, or of a different log.
        let own = index <= self.apply.applied
            && self.snapshot_meta(index).is_some_and(|own| {
                let term = snapshot.term.min(own.term);
                SnapshotMeta { term, ..own } == snapshot
            });
        if !own {
            return;
        }
        let snapshots = self.snapshots.get_or_insert_default();
        snapshots.latest = Some(snapshot.id);
        snapshots.overdue = None;
        self.persistence.snapshot_taken(snapshot);
    }

    /// Asks the driver once for a snapshot, because a peer needs one and there is none. Raises alerts while it takes long.
    fn ask_for_snapshot(&mut self, peer: Member) {
        let snapshots = self.snapshots();
        if snapshots.latest.is_some() || self.snapshot_meta(self.apply.applied).is_none() {
            return;
        }
        let action = match snapshots.overdue {
            None => Action::TakeSnapshot,
            Some(due) if due <= self.now => Action::Alert(Alert::SnapshotOverdue { peer }),
            Some(_) => return,
        };
        let overdue = self.now + self.options.catch_up_timeout;
        self.snapshots.get_or_insert_default().overdue = Some(overdue);
        self.outbox.push(action);
    }

    /// Handles the leader's offer of a snapshot. Its log starts after the end of this node's log.
    #[cold]
    pub(in crate::node) fn on_install_snapshot(
        &mut self,
        envelope: &Envelope,
        id: EntryId,
        source: Member,
    ) {
        if id.index == Index(0) || id.index > INDEX_MAX || id.term > envelope.term {
            self.refuse(envelope.from.member, Refusal::Malformed);
            return;
        }
        if let Some(follower) = self.role.as_follower_mut() {
            follower.offered(envelope.from.member, envelope.session, id.index);
        }
        match self.log_position_of(id) {
            Err(reason) => self.halt(reason),
            Ok(LogPosition::Committed | LogPosition::InLog) => self.skip_to(id.index),
            Ok(LogPosition::Beyond) => {
                let receiving = self.snapshots().receiving;
                if receiving.is_some_and(|awaited| awaited.at_least.index >= id.index) {
                    return;
                }
                // The leader names different sources in turn. Skip the one that failed last: if fetches time out at the
                // interval of the offers, this node would otherwise always ask the same source.
                if self.take_failed() == Some(source.node) {
                    return;
                }
                let counters = self.counters();
                counters.ticket += 1;
                let ticket = SnapshotTicket(counters.ticket);
                self.snapshots.get_or_insert_default().receiving = Some(Receiving {
                    ticket,
                    at_least: id,
                    source: source.node,
                });
                self.outbox.push(Action::ReceiveSnapshot {
                    ticket,
                    at_least: id,
                    source,
                });
            }
        }
    }

    pub(in crate::node) fn on_snapshot_failed(&mut self, ticket: SnapshotTicket) {
        // The leader repeats its offer, and another node may have the snapshot.
        if let Some(failed) = self.take_receiving(ticket) {
            self.snapshots.get_or_insert_default().failed = Some(failed.source);
        }
    }

    fn take_receiving(&mut self, ticket: SnapshotTicket) -> Option<Receiving> {
        let receiving = &mut self.snapshots.as_mut()?.receiving;
        receiving.take_if(|awaited| awaited.ticket == ticket)
    }

    /// Returns the node from which the last fetch failed.
    pub(crate) fn failed_source(&self) -> Option<NodeId> {
        self.snapshots().failed
    }

    fn take_failed(&mut self) -> Option<NodeId> {
        self.snapshots.as_mut()?.failed.take()
    }

    pub(in crate::node) fn on_snapshot_received(
        &mut self,
        ticket: SnapshotTicket,
        snapshot: SnapshotMeta,
    ) {
        let Some(awaited) = self.take_receiving(ticket) else {
            return;
        };
        let at_least = awaited.at_least;
        let end = snapshot.id.index;
        let configured = snapshot.configured.index;
        let leaps = self.leaps_to(snapshot.term.max(snapshot.id.term));
        if end < at_least.index || end > INDEX_MAX || configured > end || leaps {
            return;
        }
        // The log may have grown during the transfer.
        match self.log_position_of(snapshot.id) {
            Err(reason) => self.halt(reason),
            Ok(LogPosition::Committed) => {}
            Ok(LogPosition::InLog) => {
                self.enter_term_of(&snapshot);
                self.skip_to(snapshot.id.index);
            }
            Ok(LogPosition::Beyond) => {
                self.enter_term_of(&snapshot);
                // A leader has every entry that was committed in earlier terms, and created those of its own (§5.4.3).
                // So no correct cluster has a snapshot beyond its log.
                if !self.role.is_leader() {
                    self.install(snapshot);
                }
            }
        }
    }

    /// Returns the position of a snapshot's last entry relative to the log. A different committed entry at that index
    /// halts the node (S59).
    fn log_position_of(&self, id: EntryId) -> Result<LogPosition, HaltReason> {
        let committed = id.index <= self.log.commit_index;
        match self.log.checked_term(id)? {
            Some(_) | None if committed => Ok(LogPosition::Committed),
            // The same entry implies the same log up to it (Log Matching).
            Some(term) if term == id.term => Ok(LogPosition::InLog),
            Some(_) | None => Ok(LogPosition::Beyond),
        }
    }

    /// Marks the entries up to `index`, which the log already has, as committed. Nothing is fetched or installed (S58).
    fn skip_to(&mut self, index: Index) {
        self.commit_to(index);
        if let Some(follower) = self.role.as_follower_mut() {
            follower.has_offered(index);
        }
    }

    /// Enters the term of the snapshot, by which its entries were committed. A leader of an earlier term may lack them
    /// and have different ones, so this node stops following it.
    fn enter_term_of(&mut self, snapshot: &SnapshotMeta) {
        let term = snapshot.term.max(snapshot.id.term);
        if term > self.hard_state.term {
            self.lose_leader(LeaderChangeReason::LaterTerm(None));
            self.become_follower(term, None);
        }
    }

    /// Replaces the whole log with the snapshot. Entries that were not committed may differ from those of the cluster,
    /// so they are discarded, too.
    fn install(&mut self, snapshot: SnapshotMeta) {
        if !matches!(*self.role, Role::Follower(_)) {
            // A node does not campaign while its state machine is incomplete (S23).
            self.become_follower(self.hard_state.term, None);
        }
        // Only the old log shows the outcome of these proposals.
        self.resolve_decided();
        let id = snapshot.id;
        let committed = self.log.commit_index;
        self.log.install(&snapshot);
        self.persistence
            .snapshot_installed(snapshot.clone(), committed);
        let snapshots = self.snapshots.get_or_insert_default();
        snapshots.latest = Some(id);
        snapshots.overdue = None;
        self.join();
        assert!(
            id.index > self.apply.handed,
            "the state machine never goes back"
        );
        let cold = self.cold.make_mut();
        cold.restore = Some(snapshot.into());
        if let Some(reading) = cold.reading.take() {
            cold.log_reads.remove(&reading);
        }
        if let Some(follower) = self.role.as_follower_mut() {
            follower.truncated(committed.next());
            follower.has_offered(id.index);
        }
        self.configuration_changed();
    }

    /// Makes a blank store a member of the cluster whose snapshot it installs, as soon as the snapshot is durable.
    fn join(&mut self) {
        if !self.is_blank() {
            return;
        }
        self.identity.cluster = self.cluster();
        if let Some(cold) = self.cold.existing_mut() {
            cold.joining = None;
        }
        self.persistence.identity_changed(self.identity);
    }

    /// Handles the reply of a peer with a blank store, which cannot append entries.
    pub(in crate::node) fn on_blank(&mut self, member: Member) {
        // A peer with acknowledged entries is probed only if it may have lost them.
        if let Some(peer) = self.role.peer(member)
            && peer.state == ProgressState::Paused
            && peer.match_index > Index(0)
        {
            self.peer_lacks(member, peer.match_index, Index(1));
        }
        if let Some(peer) = self.role.peer_mut(member)
            // Otherwise the reply may be late, because the peer has entries.
            && peer.match_index == Index(0)
            && peer.state != ProgressState::Snapshot
        {
            peer.needs_snapshot();
        }
    }

    /// Offers a snapshot to a peer, because the entries that were being read for it are compacted.
    pub(super) fn on_compacted_for(&mut self, member: Member, ticket: ReadTicket) {
        if let Some(peer) = self.role.peer_mut(member)
            && peer.reading == Some(ticket)
        {
            peer.needs_snapshot();
        }
    }

    /// Offers the latest snapshot to peers that need compacted entries, and repeats the offer with every heartbeat
    /// until they have it. This includes outgoing voters, whose votes still count (S64).
    #[cold]
    pub(in crate::node) fn offer_snapshots(&mut self) {
        // The peers of an idle leader that need a snapshot are behind links that are down.
        let Some(leader) = self.role.as_leader().filter(|_| !self.is_idle()) else {
            return;
        };
        let waiting = leader.peers.iter();
        let waiting = waiting.filter(|(_, peer)| peer.state == ProgressState::Snapshot);
        let waiting = waiting.filter(|(_, peer)| peer.offer.is_none() || !peer.pace.holds_back());
        let waiting: Vec<(Member, Option<Offer>)> = waiting
            .map(|(member, peer)| (member, peer.offer.as_deref().copied()))
            .collect();
        let Some(latest) = self.snapshots().durable else {
            if let Some((peer, _)) = waiting.first() {
                self.ask_for_snapshot(*peer);
            }
            return;
        };
        for (member, offer) in waiting {
            // Offer the same snapshot again, so that the parts already fetched stay useful, unless the log starts after
            // it.
            let offer = offer.filter(|offer| offer.id.index >= self.log.base().index);
            let due =
                offer.is_none_or(|offer| self.now >= offer.at + self.options.heartbeat_interval);
            if due {
                let id = offer.map_or(latest, |offer| offer.id);
                self.offer_snapshot(member, id);
            }
        }
    }

    /// Returns the other peers that have every entry up to `index`, and are likely to answer.
    fn holders(&self, except: Member, index: Index) -> Vec<Member> {
        let peers = self
            .role
            .as_leader()
            .into_iter()
            .flat_map(|leader| leader.peers.iter());
        let holders = peers.filter(|(member, peer)| {
            let can_serve = self.has_answered(peer) && peer.disk != DiskHealth::Stalled;
            *member != except && peer.match_index >= index && can_serve
        });
        holders.map(|(member, _)| member).collect()
    }

    fn offer_snapshot(&mut self, member: Member, id: EntryId) {
        let holders = self.holders(member, id.index);
        let me = self.me();
        let now = self.now;
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };

        let Some(peer) = leader.peers.get_mut(member) else {
            return;
        };
        peer.offered(id, now);
        let session = peer.session;
        let turn = turn_of(peer.offer.as_ref().map_or(1, |offer| offer.times));
        // Other nodes with these entries may have a snapshot, too. Half of the offers name one of them, in case this
        // leader cannot serve its own.
        let others = holders.len() as u64;
        let source = (turn.is_multiple_of(2) && others > 0)
            .then(|| holders.into_iter().nth(position(turn / 2, others)))
            .flatten()
            .filter(|source| !self.wrong_peers().contains(source))
            .unwrap_or(me);
        self.send(member, session, Body::InstallSnapshot { id, source });
    }

    /// Returns the last entry that is not needed by the peers for which compaction waits; `None` if it waits for none.
    fn not_needed_by_peers(&self, is_urgent: bool) -> Option<Index> {
        let leader = self.role.as_leader()?;
        let timeout = self.options.election_timeout.times(SILENT_TIMEOUTS);
        let awaited = leader.peers.values().filter(|peer| {
            let is_storing =
                peer.disk == DiskHealth::Healthy && self.now - peer.contact(self.now) <= timeout;
            // It may lack only the last entries of the former leader, and have no space for a snapshot.
            let is_new = peer.awaits(leader.noop) && self.now - leader.elected <= timeout;
            is_new || (is_storing && !is_urgent)
        });
        let has = awaited.filter_map(|peer| match peer.state {
            ProgressState::Probe | ProgressState::Paused | ProgressState::Replicate => {
                Some(peer.match_index)
            }
            ProgressState::Snapshot => peer.offer.as_ref().map(|offer| offer.id.index),
        });
        has.min()
    }

    /// Compacts as much of the log as possible, because the disk has no space for more of it.
    pub(crate) fn make_room(&mut self) {
        let applied = self.apply.applied;
        if self.log.base().index < applied {
            let snapshots = self.snapshots.get_or_insert_default();
            snapshots.is_urgent = snapshots.scarce_since.replace(applied).is_some();
        }
    }

    /// Compacts the log if that is worthwhile.
    #[inline(always)]
    pub(in crate::node) fn begin_compact(&mut self) {
        // Many groups never have a snapshot.
        if self.snapshots.is_some()
            && let Some(base) = self.compactable()
        {
            self.compact_to(base);
        }
    }

    #[cold]
    fn compact_to(&mut self, base: Index) {
        let Some(id) = self.log.id(base) else {
            return;
        };
        let (configured, configuration) = self.log.configurations.at(base);
        let compact = CompactLog {
            base: id,
            configured,
            configuration: configuration.clone(),
        };
        if let Some(snapshots) = &mut self.snapshots {
            snapshots.scarce_since.take_if(|since| *since <= base);
        }
        self.log.compact(base);
        self.outbox.push(Action::CompactLog(compact));
    }

    /// Returns the last entry to compact, if there is any.
    fn compactable(&self) -> Option<Index> {
        let snapshots = self.snapshots();
        let snapshot = snapshots.durable?;
        let is_scarce = snapshots.scarce_since.is_some();
        let usual = self.options.compact_keep_bytes;
        let keep = if is_scarce { 0 } else { usual };
        let sizes = self.log.sizes();
        let base = self.log.base().index;
        // During a restore, the state machine has applied nothing.
        let end = snapshot.index.min(self.apply.applied);
        let goal = sizes.behind(end, keep);
        // No limit below exceeds this one, so most drains end here.
        if goal <= base {
            return None;
        }
        let wait = if is_scarce {
            usual
        } else {
            let wait = self.options.compact_wait_bytes_max;
            wait.max(self.bytes_like_a_snapshot(base, end))
        };
        let forced = sizes.behind(end, wait);
        let spared = self
            .not_needed_by_peers(is_scarce && snapshots.is_urgent)
            .map_or(goal, |free| goal.min(free));
        let to = spared.max(forced);
        let worth = to == goal || to == forced || sizes.between(base, to) >= STEP_BYTES;
        (to > base && worth).then_some(to)
    }

    /// Returns how many bytes of entries, as quotas count them, take as much disk space as a snapshot. A follower that
    /// fetches a snapshot faster than the cluster writes as much can continue from the log, so one snapshot is enough.
    pub(in crate::node) fn bytes_like_a_snapshot(&self, from: Index, to: Index) -> u64 {
        let overhead = (to.0 - from.0) * OVERHEAD_BYTES;
        // The sizes of a short log are unknown, so count at least the overhead.
        let counters = self.log.sizes().between(from, to).max(overhead);
        let entries = to.0 - from.0;
        let payload = counters - overhead;
        let on_disk = u128::from(payload + entries * RECORD_BYTES).max(1);
        let wanted = u128::from(self.snapshots().bytes) * u128::from(counters) / on_disk;
        u64::try_from(wanted).unwrap_or(u64::MAX)
    }
}

/// Returns the position of an offer in the rotation of sources. `times` counts the offers to a peer from 1.
///
/// A peer ignores offers during a fetch. If its fetches fail after a constant time, a strict rotation could name the
/// same useless sources whenever it is ready. So the rotation jumps to an irregular position after some offers.
const fn turn_of(times: u64) -> u64 {
    const OFFERS_BETWEEN_JUMPS: u64 = 8;
    // 2^64 divided by the golden ratio. The high bits of its products with squares are evenly spread.
    const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
    let jumps = (times - 1) / OFFERS_BETWEEN_JUMPS;
    times + (jumps.wrapping_mul(jumps).wrapping_mul(SPREAD) >> 48)
}

/// Returns the item, out of `count`, whose turn it is.
fn position(turn: u64, count: u64) -> usize {
    usize::try_from(turn % count).unwrap_or(0)
}
