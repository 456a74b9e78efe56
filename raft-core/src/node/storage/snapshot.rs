//! Snapshots: taking, installing and offering them, and compaction of the entries that they contain
//! (§7).
//!
//! Read first: Figure 13, "InstallSnapshot RPC". Replicas transfer the parts of a snapshot; this
//! module handles only its effects on the log. `offers.rs` and `compaction.rs` make the decisions.
//!
//! Invariant: a snapshot is acknowledged, offered and restored only once its mark is durable (S62).
//! Only one whose entries are durable in the log may be restored sooner. An installed snapshot
//! replaces log and membership as a whole (S60).

use crate::action::{Action, CompactLog, HaltReason, Refusal};
use crate::log::raft_log::RaftLog;
use crate::message::{Body, Envelope};
use crate::node::messages::number_limits::leaps;
use crate::node::peers::ProgressState;
use crate::node::reports::leader_change::LeaderChangeReason;
use crate::node::{Node, Role};
use crate::primitives::{EntryId, Index, Member, SnapshotTicket, Time};
use crate::snapshot::SnapshotMeta;

use super::offers::{self, DueOffer};
use super::snapshot_state::Snapshots;

/// Highest accepted index of a snapshot. No log gets so long, and higher indexes stay free to count
/// on.
const INDEX_MAX: Index = Index(u64::MAX >> 1);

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

impl LogPosition {
    /// Returns the position of a snapshot's last entry. A different committed entry at that index
    /// halts the node (S59).
    fn of(id: EntryId, log: &RaftLog) -> Result<Self, HaltReason> {
        let committed = id.index <= log.commit_index;
        match log.checked_term(id)? {
            Some(_) | None if committed => Ok(Self::Committed),
            // The same entry implies the same log up to it (Log Matching).
            Some(term) if term == id.term => Ok(Self::InLog),
            Some(_) | None => Ok(Self::Beyond),
        }
    }
}

impl Node {
    pub(crate) fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    /// Returns the metadata for a snapshot of the state machine at `applied`; `None` if that is not
    /// committed, or not newer than the latest snapshot.
    ///
    /// The configuration is the latest one at or below `applied`. It is committed, unlike later
    /// ones in the log (S61).
    #[must_use]
    pub fn snapshot_meta(&self, applied: Index) -> Option<SnapshotMeta> {
        let latest = self.snapshots.latest().map_or(Index(0), |id| id.index);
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
        self.snapshots.make_mut().note_latest(snapshot.id);
        self.persistence.snapshot_taken(snapshot);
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
        match LogPosition::of(id, &self.log) {
            Err(reason) => self.halt(reason),
            Ok(LogPosition::Committed | LogPosition::InLog) => self.skip_to(id.index),
            Ok(LogPosition::Beyond) => {
                if !self.snapshots.make_mut().accepts_offer(id, source.node) {
                    return;
                }
                self.fetch_snapshot(id, source);
            }
        }
    }

    /// Asks the driver for a snapshot that contains this entry.
    pub(in crate::node) fn fetch_snapshot(&mut self, at_least: EntryId, source: Member) {
        let ticket = SnapshotTicket(self.counters.get_or_insert_default().next_ticket(self.boot));
        let snapshots = self.snapshots.make_mut();
        snapshots.begin_fetch(ticket, at_least, source.node);
        self.outbox.push(Action::ReceiveSnapshot {
            ticket,
            at_least,
            source,
        });
    }

    pub(in crate::node) fn on_snapshot_failed(&mut self, ticket: SnapshotTicket) {
        if let Some(snapshots) = self.snapshots.existing_mut() {
            snapshots.fail_fetch(ticket);
        }
    }

    pub(in crate::node) fn on_snapshot_received(
        &mut self,
        ticket: SnapshotTicket,
        snapshot: SnapshotMeta,
    ) {
        let snapshots = self.snapshots.existing_mut();
        let Some(at_least) = snapshots.and_then(|snapshots| snapshots.complete_fetch(ticket))
        else {
            return;
        };
        let end = snapshot.id.index;
        let configured = snapshot.configured.index;
        let leaps = leaps(self.hard_state.term, snapshot.term.max(snapshot.id.term));
        if end < at_least.index || end > INDEX_MAX || configured > end || leaps {
            return;
        }
        let replacement = self.cold.restores.wanted_replacement();
        let is_replacement = replacement.is_some_and(|wanted| wanted.index <= end);
        // The log may have grown during the transfer.
        match LogPosition::of(snapshot.id, &self.log) {
            Err(reason) => self.halt(reason),
            Ok(LogPosition::Committed | LogPosition::InLog) if is_replacement => {
                self.enter_term_of(&snapshot);
                self.commit_to(end);
                // The log has its entries and stays, as if this node had taken the snapshot.
                self.snapshots.make_mut().note_latest(snapshot.id);
                self.persistence.snapshot_taken(snapshot.clone());
                self.cold.make_mut().restores.schedule(snapshot);
            }
            Ok(LogPosition::Committed) => {}
            Ok(LogPosition::InLog) => {
                self.enter_term_of(&snapshot);
                self.skip_to(snapshot.id.index);
            }
            Ok(LogPosition::Beyond) => {
                self.enter_term_of(&snapshot);
                // A leader has every entry that was committed in earlier terms, and created those
                // of its own (§5.4.3). So no correct cluster has a snapshot beyond its log.
                if !self.role.is_leader() {
                    self.install(snapshot);
                }
            }
        }
    }

    /// Marks the entries up to `index`, which the log already has, as committed. Nothing is fetched
    /// or installed (S58).
    fn skip_to(&mut self, index: Index) {
        self.commit_to(index);
        if let Some(follower) = self.role.as_follower_mut() {
            follower.has_offered(index);
        }
    }

    /// Enters the term of the snapshot, by which its entries were committed. A leader of an earlier
    /// term may lack them and have different ones, so this node stops following it.
    fn enter_term_of(&mut self, snapshot: &SnapshotMeta) {
        let term = snapshot.term.max(snapshot.id.term);
        if term > self.hard_state.term {
            self.note_leader_lost(LeaderChangeReason::LaterTerm(None));
            self.become_follower(term, None);
        }
    }

    /// Replaces the whole log with the snapshot. Entries that were not committed may differ from
    /// those of the cluster, so they are discarded, too.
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
        self.snapshots.make_mut().note_latest(id);
        self.join();
        assert!(
            id.index > self.apply.handed,
            "the state machine never goes back"
        );
        let cold = self.cold.make_mut();
        cold.restores.schedule(snapshot);
        if let Some(reading) = cold.reading.take() {
            cold.log_reads.remove(&reading);
        }
        if let Some(follower) = self.role.as_follower_mut() {
            follower.truncated(committed.next());
            follower.has_offered(id.index);
        }
        self.configuration_changed();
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

    /// Offers the latest snapshot to peers that need compacted entries, or asks the driver for one.
    #[cold]
    pub(in crate::node) fn offer_snapshots(&mut self) {
        // The peers of an idle leader that need a snapshot are behind links that are down.
        let Some(view) = self
            .leader_view()
            .filter(|_| self.heartbeat_needed() != Time::NEVER)
        else {
            return;
        };
        let Some(latest) = self.snapshots.durable() else {
            let first = offers::waiting_peers(view).next();
            if let Some((peer, _)) = first
                && self.snapshots.latest().is_none()
                && self.snapshot_meta(self.apply.applied).is_some()
            {
                let timeout = self.options.catch_up_timeout;
                let action = self.snapshots.make_mut().demand(peer, self.now, timeout);
                self.outbox.extend(action);
            }
            return;
        };
        for DueOffer { to, id, source } in offers::due(view, latest, self.cold.health.wrong_peers())
        {
            if let Some(peer) = self.role.peer_mut(to) {
                peer.offered(id, self.now);
                let session = peer.session;
                self.send(to, session, Body::InstallSnapshot { id, source });
            }
        }
    }

    /// Compacts as much of the log as possible, because the disk has no space for more of it.
    pub(crate) fn make_room(&mut self) {
        let applied = self.apply.applied;
        if self.log.base().index < applied {
            self.snapshots.make_mut().compaction.note_scarcity(applied);
        }
    }

    /// Compacts the log if that is worthwhile.
    #[inline(always)]
    pub(in crate::node) fn begin_compact(&mut self) {
        // Many groups never have a snapshot.
        let Some(snapshots) = self.snapshots.existing() else {
            return;
        };
        let Some(snapshot) = snapshots.durable() else {
            return;
        };
        // During a restore, the state machine has applied nothing. One that keeps failing may need
        // the space of the entries in its snapshot.
        let failing = self.cold.restores.failing().map_or(Index(0), |id| id.index);
        let end = snapshot.index.min(self.apply.applied.max(failing));
        let compaction = &snapshots.compaction;
        if let Some(base) = compaction.next_base(&self.log, end, &self.options, self.leader_view())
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
        self.snapshots.make_mut().compaction.note_compacted(base);
        self.log.compact(base);
        self.outbox.push(Action::CompactLog(compact));
    }
}
