//! `Node`: one member of a consensus group, as a function from events to actions.
//!
//! Read first: Figure 2 of the paper, then the four files that implement it.
//!
//! | file | rules of Figure 2 |
//! | --- | --- |
//! | `step.rs` | all servers: adopt a later term, reject a stale leader; the order of a drain |
//! | `election.rs` | candidates and RequestVote |
//! | `replication.rs` | leaders: heartbeats, sending AppendEntries, and the commit rule |
//! | `follower.rs` | followers: receiving AppendEntries |
//!
//! The state on which safety rests changes in three files. All others have only read access to it.
//!
//! | file | has all changes of |
//! | --- | --- |
//! | `state/hard_state.rs` | the term and the vote |
//! | `state/role.rs` | the role |
//! | `state/log.rs` | the log and the commit index |
//!
//! The folders support and extend these rules.
//!
//! | folder | concern |
//! | --- | --- |
//! | `storage/` | persisting, applying and snapshots; full disks and rollbacks |
//! | `requests/` | proposals, ReadIndex and leases; forwarding to the leader |
//! | `membership/` | joining, joint consensus, and upgrades |
//! | `health/` | leadership transfer, and the choice of a healthy leader |
//! | `hosting/` | the calls of replicas; idle groups, and other support for hosts |
//! | `reports/` | status, fencing tokens, and the reasons for changes of leader |
//! | `state/` | the three files above; restoring, saving and checking a node |
//! | `peers/` | what a leader knows of each peer: progress, appends in flight, lease promises |
//! | `messages/` | limits on the numbers in messages, and their memory |
//!
//! A *session* is the token by which a node tells the replies of a present exchange from late ones
//! ([`Session`](crate::Session)). A *blank* store is empty, and belongs to no cluster yet.
//!
//! `inline(always)` marks the path of a command. Without it, a busy host runs 7 % more
//! instructions: see "Optimisations" in the benchmarks of hosts.
//!
//! An extension is a type with private fields that does not know `Node`. It gets facts, such as the
//! log or a `LeaderView`, and returns a decision, which a method of `Node` carries out. The header
//! of each folder lists these pairs.

mod election;
mod follower;
mod health;
mod hosting;
mod membership;
pub(crate) mod messages;
pub(crate) mod peers;
mod replication;
mod reports;
mod requests;
mod state;
mod step;
mod storage;
#[cfg(test)]
pub(crate) mod tests;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use self::peers::{ByMember, LeaderView, Progress, Promise};
use self::requests::freshness::Freshness;
use self::requests::proposal_queue::ProposalQueue;
use self::storage::pending_writes::Persistence;
use crate::action::{Action, HaltReason, RoleKind, TransferRefusal};
use crate::collections::lazy_box::LazyBox;
use crate::collections::pending_ids::PendingIds;
use crate::error::RestoreError;
use crate::log::Log;
use crate::log::raft_log::RaftLog;
use crate::options::Options;
use crate::primitives::{Boot, Identity, Index, Member, Span, Time};

use self::election::Campaign;
pub(crate) use self::follower::Acknowledgement;
use self::follower::Follower;
pub(crate) use self::health::handover::wants_to_hand_over;
use self::health::own_health::SkippedElections;
pub(crate) use self::health::readiness::is_loading;
pub(crate) use self::health::successors::Ranking;
pub(crate) use self::hosting::campaigns::Candidacy;
use self::hosting::claims::LeaderClaim;
pub(crate) use self::hosting::claims::{Partner, SteadyClaims};
pub(crate) use self::hosting::forecast::Forecast;
pub(crate) use self::hosting::prefetch;
pub(crate) use self::hosting::replica::{NodeUsage, Notice, unanswered_after};
use self::membership::upgrade::AgreedRecords;
use self::reports::diagnostics::Diagnostics;
pub use self::reports::leader_change::{LeaderChange, LeaderChangeReason, TransferCause};
pub use self::reports::leadership::Leadership;
pub use self::reports::pending::PendingAction;
pub use self::reports::refused::Refused;
pub use self::reports::status::Status;
use self::requests::proposals::Appended;
use self::state::cold::{ColdState, Counters};
use self::state::hard_state::CurrentHardState;
use self::state::leader::Leader;
use self::state::log::CurrentLog;
pub use self::state::restored::Restored;
use self::state::role::CurrentRole;
use self::storage::apply::ApplyLane;
use self::storage::disk_state::DiskState;
use self::storage::snapshot_state::Snapshots;

/// One member of a consensus group.
///
/// A pure state machine: it owns no clock, socket, file or thread, and never blocks. Pass events to
/// it and carry out its actions; the crate documentation shows the loop.
#[derive(Clone, Debug)]
// The fields of appends, replies and writes come first, up to `log`, so that they share few cache
// lines.
#[repr(C)]
pub struct Node {
    options: Arc<Options>,
    now: Time,
    /// Whether the node has halted or its store is being wiped. Nothing else is done then.
    is_stopped: bool,
    claim: LeaderClaim,
    /// Whether a drain has found this node to be a voter in the latest configuration. Later drains
    /// need not read that.
    is_known_voter: bool,
    disk: DiskState,
    skipped_elections: SkippedElections,
    agreed_records: AgreedRecords,
    cold: LazyBox<ColdState>,
    snapshots: LazyBox<Snapshots>,
    outbox: Vec<Action>,
    apply: ApplyLane,
    persistence: Persistence,
    appended: Appended,
    role: CurrentRole,
    identity: Identity,
    boot: Boot,
    /// Latest boot number seen of each member. Other nodes are not recorded, so that memory stays
    /// bounded.
    boots: ByMember<Boot>,
    /// The jittered election timeout in use, before late ballots lengthen it.
    timeout: Span,
    hard_state: CurrentHardState,
    /// Bounds on the age of the applied state.
    freshness: Freshness,
    log: CurrentLog,
    /// Number of the latest election timer; each number gives a different jitter.
    attempt: u64,
    /// The random number of this start.
    seed: Seed,
    /// Promises to leaders neither to vote nor to campaign, on which their leases rely.
    promise: Promise,
    counters: Option<Box<Counters>>,
    diagnostics: LazyBox<Diagnostics>,
    pending_ids: Option<Box<PendingIds>>,
}

/// Packed, so that it does not raise the alignment of a node.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
#[repr(Rust, packed(8))]
struct Seed(u128);

/// Role of a node in its term, with the state that only this role has.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
enum Role {
    Follower(Follower),
    PreCandidate(Campaign),
    Candidate(Campaign),
    /// Boxed, because most nodes of a process with many groups are followers.
    Leader(Box<Leader>),
}

impl Role {
    const fn kind(&self) -> RoleKind {
        match self {
            Self::Follower(_) => RoleKind::Follower,
            Self::PreCandidate(_) => RoleKind::PreCandidate,
            Self::Candidate(_) => RoleKind::Candidate,
            Self::Leader(_) => RoleKind::Leader,
        }
    }

    #[inline]
    const fn is_leader(&self) -> bool {
        matches!(self, Self::Leader(_))
    }

    #[inline]
    const fn as_follower(&self) -> Option<&Follower> {
        match self {
            Self::Follower(follower) => Some(follower),
            Self::PreCandidate(_) | Self::Candidate(_) | Self::Leader(_) => None,
        }
    }

    /// Returns when the timer of the role expires: that for the next heartbeat, or for the next
    /// election.
    const fn deadline(&self, claim: LeaderClaim) -> Time {
        match self {
            // The leader's claim stands for its heartbeats.
            Self::Follower(_) if claim.is_in_force() => Time::NEVER,
            Self::Follower(follower) => follower.deadline,
            Self::PreCandidate(campaign) | Self::Candidate(campaign) => campaign.deadline,
            Self::Leader(leader) => leader.heartbeat_due,
        }
    }

    /// Returns a leader's view of a peer.
    fn peer(&self, member: Member) -> Option<&Progress> {
        self.as_leader()?.peers.get(member)
    }

    #[inline]
    const fn as_leader(&self) -> Option<&Leader> {
        match self {
            Self::Leader(leader) => Some(leader),
            Self::Follower(_) | Self::PreCandidate(_) | Self::Candidate(_) => None,
        }
    }
}

/// A pending read of the log on disk.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct LogRead {
    reader: LogReader,
    from: Index,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
enum LogReader {
    Peer(Member),
    Apply,
}

impl Node {
    /// Creates a node from the contents of its store. It starts as a follower without a known
    /// leader. Many groups can share one `Arc` of options.
    ///
    /// `seed` is a new random number at each start. It varies the election timeouts, and it tells
    /// the replies to this start's requests from those to an earlier start's. The store cannot
    /// supply it, because a disk that was rolled back would supply the same number again.
    ///
    /// # Errors
    ///
    /// Returns an error if an option is out of range or the restored parts contradict each other.
    pub fn new(
        at: Time,
        options: impl Into<Arc<Options>>,
        restored: Restored,
        seed: u128,
    ) -> Result<Self, RestoreError> {
        Self::with(at, options.into(), restored, seed)
    }

    fn with(
        at: Time,
        options: Arc<Options>,
        restored: Restored,
        seed: u128,
    ) -> Result<Self, RestoreError> {
        options.validate()?;
        let last = restored.terms.last();
        let (begins, configurations) = restored.check()?;
        // The stored commit index may be out of date (S11), or mark a loss above the log.
        let commit_index = restored.hard_state.commit.clamp(begins, last.index);
        let entries = Log::new(restored.terms, restored.tail);
        let mut node = Self {
            timeout: options.election_timeout,
            options,
            identity: restored.identity,
            boot: restored.boot,
            now: at,
            hard_state: CurrentHardState::restored(restored.hard_state),
            role: CurrentRole::at_start(at),
            attempt: restored.boot.first_number(),
            seed: Seed(seed),
            skipped_elections: SkippedElections::default(),
            log: CurrentLog::restored(entries, commit_index, configurations),
            persistence: Persistence::new(last.index),
            promise: Promise::restored(at, restored.hard_state.promised),
            freshness: Freshness::default(),
            snapshots: LazyBox::new(),
            apply: ApplyLane::default(),
            appended: ProposalQueue::new(),
            counters: None,
            cold: LazyBox::new(),
            diagnostics: LazyBox::new(),
            agreed_records: AgreedRecords::NO_REPLICA,
            pending_ids: None,
            boots: ByMember::default(),
            disk: DiskState::default(),
            claim: LeaderClaim::default(),
            is_stopped: false,
            is_known_voter: false,
            outbox: Vec::new(),
        };
        if let Some(snapshot) = restored.snapshot {
            node.snapshots.make_mut().note_latest(snapshot.id);
            node.snapshots.make_mut().note_durable(snapshot.id);
            // The state machine starts empty and is restored from the snapshot.
            node.cold.make_mut().restores.schedule(snapshot);
        }
        node.restore_loss();
        node.role = CurrentRole::at_start(node.draw_election_deadline());
        Ok(node)
    }

    /// Returns the seed that the node was started with.
    #[must_use]
    pub const fn seed(&self) -> u128 {
        self.seed.0
    }

    /// Returns when to pass the next `Input::Tick` if no other event comes first; `None` after a
    /// halt.
    #[must_use]
    #[inline]
    pub fn next_deadline(&self) -> Option<Time> {
        if self.is_stopped {
            return None;
        }
        let mut next = self.role.deadline(self.claim);
        // Each of these is set only while something is pending.
        let mut sooner = |deadline: Option<Time>| next = next.min(deadline.unwrap_or(next));
        sooner(self.role.transfer_deadline());
        sooner(self.disk.stall_deadline(&self.persistence, &self.options));
        sooner(self.appended.deadline());
        if let Some(cold) = self.cold.existing() {
            sooner(cold.next_deadline(self.now, self.role.is_leader()));
        }
        Some(next)
    }

    fn on_tick(&mut self) {
        if self.now >= self.role.deadline(self.claim) {
            match self.leads() {
                Some(_) => self.on_leader_tick(),
                None => self.on_election_timeout(true),
            }
        }
        if self
            .role
            .transfer_deadline()
            .is_some_and(|due| due <= self.now)
        {
            self.abort_transfer(TransferRefusal::TimedOut);
        }
        self.check_fitness();
        self.report_full_disk();
        self.expire_requests();
        self.repeat_controls();
        self.ask_overdue_reads();
        self.check_forwarded();
    }

    /// Halts the node. Every pending request gets its outcome first.
    #[cold]
    fn halt(&mut self, reason: HaltReason) {
        if self.cold.halted.is_some() {
            return;
        }
        self.drop_leader(LeaderChangeReason::Left);
        self.fail_requests();
        self.is_stopped = true;
        self.cold.make_mut().halted = Some(Box::new(reason));
        self.outbox.retain(|action| {
            matches!(
                action,
                Action::Resolve { .. } | Action::Alert(_) | Action::Observed(_)
            )
        });
        if let HaltReason::CommittedConflict { .. } = reason {
            self.persist_commit_index();
        }
        self.outbox.push(Action::Halt(reason));
    }

    #[inline]
    fn me(&self) -> Member {
        self.identity.member
    }

    /// Returns the leader of the current term if it is known; it may be this node.
    #[inline]
    pub(crate) fn leader(&self) -> Option<Member> {
        match &*self.role {
            Role::Follower(follower) => follower.leader,
            Role::Leader(_) => Some(self.me()),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns the facts of a leader; `None` in another role.
    #[inline(always)]
    fn leader_view(&self) -> Option<LeaderView<'_>> {
        let leader = self.role.as_leader()?;
        Some(LeaderView {
            me: self.me(),
            term: self.hard_state.term,
            now: self.now,
            options: &self.options,
            log: &self.log,
            peers: &leader.peers,
            noop: leader.noop,
            elected: leader.elected,
            contact_stretch: leader.contact_stretch,
            rounds: &leader.rounds,
            heartbeat_commits: leader.heartbeat_commits,
        })
    }

    /// Returns the log, for the replica and the host.
    #[inline]
    pub(crate) fn log(&self) -> &RaftLog {
        &self.log
    }
}
