//! The state that only a leader has. It is dropped when the leader steps down.
//!
//! Read first: Figure 2, "Volatile state on leaders", which is `Leader::peers`. Most other fields
//! belong to extensions.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use crate::collections::lazy_box::LazyBox;
use crate::log::raft_log::RaftLog;
use crate::node::health::disk_lag::DiskLag;
use crate::node::health::obstacles::Obstacles;
use crate::node::health::successors::Successors;
use crate::node::health::transfer::{Leaving, Transfer};
use crate::node::hosting::heartbeats::HeartbeatSchedule;
use crate::node::membership::changes::Change;
use crate::node::membership::departures::Departures;
use crate::node::messages::spare_envelopes::SpareEnvelopes;
use crate::node::peers::{ByMember, HeartbeatCommits, Progress, Rounds, Stretch};
use crate::node::requests::incoming::HeldForwards;
use crate::node::requests::read_queue::ReadQueue;
use crate::node::requests::staleness::LogAtRound;
use crate::node::requests::table::Ticket;
use crate::node::storage::boots::BootWatch;
use crate::primitives::{Index, Round, Span, Time};

/// State that only a leader has.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
// The fields that each drain reads come first, up to `held`, so that they share few cache lines.
#[repr(C)]
pub(in crate::node) struct Leader {
    pub(in crate::node) peers: ByMember<Progress>,
    /// Whether this node is a voter in the latest configuration, and stays one after a joint phase.
    pub(in crate::node) stays_voter: bool,
    /// Whether all members are voters, outside of a joint phase.
    pub(in crate::node) has_only_voters: bool,
    /// Whether the disks of too many voters are full, apart from this leader's own.
    pub(in crate::node) lacks_space: bool,
    /// Lengthens the waits for answers after a slow election, until a majority answers in time.
    pub(in crate::node) contact_stretch: Stretch,
    /// Never, while claims replace the heartbeats.
    pub(in crate::node) heartbeat_due: Time,
    /// First entry of this leadership. Until it is committed, the leader may not know which earlier
    /// entries are.
    pub(in crate::node) noop: Index,
    /// Bytes of uncommitted entries of this leadership (S56).
    pub(in crate::node) uncommitted_bytes: u64,
    /// The membership change or the agreement in progress.
    pub(in crate::node) change: Option<Box<Change>>,
    /// The leadership transfer in progress.
    pub(in crate::node) transfer: Option<Box<Transfer>>,
    pub(in crate::node) departures: Departures,
    #[serde(skip)]
    pub(in crate::node) spares: SpareEnvelopes,
    pub(in crate::node) reads: ReadQueue<Ticket>,
    /// Forwarded proposals that wait for the end of a leadership transfer.
    pub(in crate::node) held: LazyBox<HeldForwards>,
    /// Latest round of heartbeats.
    pub(in crate::node) round: Round,
    pub(in crate::node) boot_watch: BootWatch,
    pub(in crate::node) heartbeat_schedule: HeartbeatSchedule,
    pub(in crate::node) log_at_round: LogAtRound,
    pub(in crate::node) elected: Time,
    /// Start times of rounds, and whether heartbeats ask for promises.
    pub(in crate::node) rounds: Rounds,
    pub(in crate::node) heartbeat_commits: HeartbeatCommits,
    pub(in crate::node) successors: Successors,
    pub(in crate::node) obstacles: LazyBox<Obstacles>,
    pub(in crate::node) disk_lag: DiskLag,
    /// Set once this leader is not a voter any more, until it steps down.
    pub(in crate::node) leaving: Option<Box<Leaving>>,
}

impl Leader {
    pub(in crate::node) fn new(now: Time, heartbeat_interval: Span, noop: Index) -> Self {
        Self {
            stays_voter: true,
            heartbeat_due: now + heartbeat_interval,
            noop,
            elected: now,
            rounds: Rounds::new(),
            ..Self::default()
        }
    }

    /// Returns whether the membership changes, or proposals wait for the end of a transfer.
    pub(in crate::node) fn has_changes(&self) -> bool {
        self.change.is_some() || !self.stays_voter || !self.held.is_empty()
    }

    /// Returns whether this node and its peers are exactly the voters.
    pub(in crate::node) const fn are_peers_the_voters(&self) -> bool {
        self.has_only_voters && self.departures.is_empty()
    }

    /// Takes the entries up to `index`, which are about to be committed, out of the quota for
    /// uncommitted bytes.
    #[inline(always)]
    pub(in crate::node) fn release_quota(&mut self, log: &RaftLog, index: Index) {
        if index == log.last().index {
            self.uncommitted_bytes = 0;
        } else {
            let own = log.commit_index.max(self.noop).next();
            // No-ops do not count towards the quota, but `bytes` may include some.
            self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(log.bytes(own, index));
        }
    }

    pub(in crate::node) fn has_tickets(&self) -> bool {
        !self.reads.is_empty() || self.change.is_some() || self.transfer.is_some()
    }

    /// Frees memory that no pending read, proposal or append needs.
    pub(in crate::node) fn shrink_to_fit(&mut self) {
        self.spares = SpareEnvelopes::default();
        if self.reads.is_empty() {
            self.reads = ReadQueue::default();
        }
        self.held.free_if(|held| held.is_empty());
        for peer in self.peers.values_mut() {
            peer.inflight.shrink_to_fit();
        }
    }
}
