//! The reasons why a replica needs attention, as far as it can tell by itself.
//!
//! Invariant: the list is computed from the present state. Only the age of a [`Gap`] is stored for
//! it, and asking changes nothing.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::membership_state::MembershipState;
use crate::action::{HaltReason, Lag, Rejection};
use crate::message::DiskHealth;
use crate::node::peers::ProgressState;
use crate::node::{Status, is_loading};
use crate::primitives::{Index, NodeId, Span, Time};
use crate::replica::{Replica, StateMachine};

/// The election timeouts for which a follower waits for one entry before that is a trouble.
const GAP_TIMEOUTS: u64 = 4;

/// The next entry that a follower needs, and since when heartbeats have shown that it is missing.
#[derive(Debug)]
pub(crate) struct Gap {
    index: Index,
    since: Time,
}

/// A reason why a replica needs attention: see [`Replica::troubles`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HealthIssue {
    /// It has halted. It then has no other trouble.
    Halted(HaltReason),
    /// Its state [differs from that of the majority](Replica::is_wrong).
    WrongState,
    /// A call of its state machine [does not return](Replica::is_hanging), or [its image](crate::replica::ReplicaInput::ImagePaused) writes nothing.
    MachineHangs,
    /// Its writes wait for space.
    DiskFull,
    /// A write to its log takes too long.
    DiskStalled,
    /// It is no member yet: it belongs to no cluster, or has not received the entry that adds it.
    Joining,
    /// It is not in the latest configuration, or another store of its node is taking its vote.
    Removed,
    /// It is a member, and knows no leader.
    NoLeader,
    /// Its disk has lost acknowledged entries up to this index, which the leader has to send again.
    Recovering(Index),
    /// It is receiving a snapshot.
    ReceivingSnapshot,
    /// The states of some members differ.
    StatesDiffer,
    /// An attempt to take a snapshot has failed, and none was taken or received since. Only the driver knows the cause.
    SnapshotsFail,
    /// It leads, and this member has not answered for an election timeout, lacks entries that it has to get again, or cannot
    /// store them.
    Lagging(NodeId),
    /// It hears its leader, but has waited for this entry for four election timeouts, or for the
    /// request timeout if that is shorter. It is listed only if no other trouble explains that.
    MissingEntry(Index),
    /// It [cannot serve](crate::Status::can_serve) yet, because its state machine restores a
    /// snapshot or applies a backlog of entries.
    Loading,
    /// An attempt to restore a snapshot has failed, and is repeated. Only
    /// the driver knows the cause.
    RestoreFails,
    /// It leads, and has no majority without voters whose answers have taken at least half an
    /// election timeout for eight of them. It still serves, so this is only a warning.
    SlowLinks,
    /// It joins as a voter or replaces one, and no committed configuration has made it one yet,
    /// apart from a joint one. Until then, no other node may go.
    NotVotingYet,
    /// The commands of its clients wait until the cluster has
    /// [this many voters](crate::Configuration::awaited_voters).
    AwaitsVoters(u32),
    /// This listed node belongs to another cluster, and the own one has no majority of the list. So
    /// it takes no writes, and its reads may lack those of the other cluster.
    SplitOff(NodeId),
}

impl<S: StateMachine> Replica<S> {
    /// Returns all reasons why this replica needs attention, the most serious first. A driver adds what only it knows, such
    /// as the state of its connections. `silence_max` is that of [`MembershipState::of`].
    #[must_use]
    pub fn troubles(&self, now: Time, silence_max: Span) -> Vec<HealthIssue> {
        let status = self.status();
        if let Some(reason) = status.halted {
            // The rest of its state no longer changes, so it says nothing about the present.
            return Vec::from([HealthIssue::Halted(reason)]);
        }
        let disk = match status.disk {
            DiskHealth::Full => Some(HealthIssue::DiskFull),
            DiskHealth::Stalled => Some(HealthIssue::DiskStalled),
            DiskHealth::Healthy => None,
        };
        let membership = match MembershipState::of(&status, now, silence_max) {
            MembershipState::Waiting | MembershipState::Joining => Some(HealthIssue::Joining),
            MembershipState::Outside | MembershipState::RemovedBy(_) => Some(HealthIssue::Removed),
            MembershipState::Member if status.leader.is_none() => Some(HealthIssue::NoLeader),
            MembershipState::Member if status.is_being_replaced() => Some(HealthIssue::Removed),
            MembershipState::Member => None,
        };
        let is_hanging = self.is_hanging() && !self.is_restoring_in_time();
        let loading = if self.snapshots.has_restore_failed() {
            Some(HealthIssue::RestoreFails)
        } else {
            // After a start, a follower applies its log only once the leader has confirmed it. That
            // never happens if its answers do not reach the leader.
            let is_stuck =
                self.why_behind() == Some(Lag::MissingEntries) && self.overdue_entry(now).is_some();
            let is_explained = is_hanging || self.is_wrong() || is_stuck;
            (is_loading(&self.node) && !is_explained).then_some(HealthIssue::Loading)
        };
        let of_service = [
            self.is_wrong().then_some(HealthIssue::WrongState),
            (is_hanging || self.image_hangs()).then_some(HealthIssue::MachineHangs),
            disk,
            loading,
            membership,
            status.recovering.map(HealthIssue::Recovering),
            self.receiving().map(|_| HealthIssue::ReceivingSnapshot),
        ];
        let mut troubles: Vec<HealthIssue> = of_service.into_iter().flatten().collect();
        if troubles.is_empty() {
            troubles.extend(self.overdue_entry(now).map(HealthIssue::MissingEntry));
        }
        if membership.is_none() && status.awaits_vote(now) {
            troubles.push(HealthIssue::NotVotingYet);
        }
        let wait = self.node.why_writes_wait();
        if let Some(Rejection::AwaitsVoters { needed, .. }) = wait {
            troubles.push(HealthIssue::AwaitsVoters(needed));
        } else if let Some(Rejection::OtherCluster(node)) = wait {
            troubles.push(HealthIssue::SplitOff(node));
        }
        let others = [
            self.divergence().map(|_| HealthIssue::StatesDiffer),
            self.snapshots
                .has_failed()
                .then_some(HealthIssue::SnapshotsFail),
            status.has_slow_links(now).then_some(HealthIssue::SlowLinks),
        ];
        troubles.extend(others.into_iter().flatten());
        for node in lagging(&status, self.options.election_timeout) {
            // A node that is being replaced is a member twice.
            if !troubles.contains(&HealthIssue::Lagging(node)) {
                troubles.push(HealthIssue::Lagging(node));
            }
        }
        troubles
    }

    /// Returns why the state lacks entries that are known to be committed, if it does.
    pub(crate) fn why_behind(&self) -> Option<Lag> {
        let status = self.status();
        if self.snapshots.has_restore_failed() {
            Some(Lag::RestoreFails)
        } else if self.transfer.ticket().is_some() {
            Some(Lag::ReceivingSnapshot)
        } else if status.restoring.is_some() {
            Some(Lag::LoadingSnapshot)
        } else if status.last_applied < status.commit_index.min(status.durable) {
            Some(Lag::Applying)
        } else if status.durable < status.last.index {
            Some(Lag::Storing)
        } else {
            // Without a leader, no entries are to be expected.
            status
                .leader
                .and(status.awaits)
                .map(|_| Lag::MissingEntries)
        }
    }

    /// Notes which entry is missing after a heartbeat. Its time starts again with any progress.
    pub(crate) fn note_gap(&mut self) {
        let missing = self.node.first_missing();
        if missing != self.gap.as_ref().map(|gap| gap.index) {
            let since = self.now;
            self.gap = missing.map(|index| Box::new(Gap { index, since }));
        }
    }

    /// Returns the entry for which this follower has waited too long, if any.
    fn overdue_entry(&self, now: Time) -> Option<Index> {
        let gap = self.gap.as_ref()?;
        let timeout = self.options.election_timeout.times(GAP_TIMEOUTS);
        let is_overdue = gap.since + timeout.min(self.options.request_timeout) <= now;
        let is_missing = self.node.first_missing() == Some(gap.index);
        (is_missing && is_overdue).then_some(gap.index)
    }
}

/// Returns the peers of a leader that do not keep up.
fn lagging(status: &Status<'_>, election_timeout: Span) -> impl Iterator<Item = NodeId> {
    let peers = status.contacts().zip(status.replication());
    peers.filter_map(move |((peer, contact, disk), (_, state))| {
        // An idle leader gets no inputs, so its contacts are measured against the time of the last one.
        let is_silent = contact + election_timeout <= status.at();
        let keeps_up = disk == DiskHealth::Healthy && state == ProgressState::Replicate;
        // A leader goes on for a while to tell a former member of its removal.
        (status.configuration.contains(peer) && (is_silent || !keeps_up)).then_some(peer.node)
    })
}
