//! State that idle nodes do not have, in one box, so that a process can run many idle groups.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::action::HaltReason;
use crate::collections::VecMap;
use crate::collections::lazy_box::{Initial, LazyBox};
use crate::node::health::own_health::OwnHealth;
use crate::node::health::readiness::OpenQuestion;
use crate::node::membership::departures::ReportedRemoval;
use crate::node::membership::guards::Guarded;
use crate::node::membership::identity::{Emptying, Solo};
use crate::node::membership::joining::Joining;
use crate::node::membership::upgrade::Upgrade;
use crate::node::peers::VoteWait;
use crate::node::reports::status::ReportedRole;
use crate::node::requests::incoming::Incoming;
use crate::node::requests::leader_wait::LeaderWait;
use crate::node::requests::numbers::Numbers;
use crate::node::requests::outgoing::Outgoing;
use crate::node::requests::proposal_queue::ProposalQueue;
use crate::node::requests::table::Table;
use crate::node::storage::full_disks::FullDisk;
use crate::node::storage::restores::Restores;
use crate::node::storage::rollback::Rollback;
use crate::node::{LogRead, Node, Role};
use crate::primitives::{Boot, ReadTicket, Time};

/// Rarely used state, boxed to keep idle nodes small.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct ColdState {
    /// The last reported term, role and leader, once they may have changed.
    pub(in crate::node) reported_role: Option<ReportedRole>,
    /// Requests without an outcome, apart from proposals with a log position.
    pub(in crate::node) table: Table,
    /// Requests that wait for a leader, and messages to one that have no reply yet.
    pub(in crate::node) outgoing: Outgoing,
    pub(in crate::node) leader_wait: LeaderWait,
    pub(in crate::node) vote_wait: LazyBox<VoteWait>,
    /// Pending reads of the log on disk, for a peer or for `Apply`.
    pub(in crate::node) log_reads: VecMap<ReadTicket, LogRead>,
    /// The pending read for `Apply`.
    pub(in crate::node) reading: Option<ReadTicket>,
    pub(in crate::node) restores: Restores,
    pub(in crate::node) joining: Joining,
    pub(in crate::node) guarded: LazyBox<Guarded>,
    /// Pending requests to become a cluster of one.
    pub(in crate::node) solo: LazyBox<Vec<Solo>>,
    /// The pending request to wipe the store.
    pub(in crate::node) emptying: Option<Box<Emptying>>,
    pub(in crate::node) reported_removal: ReportedRemoval,
    pub(in crate::node) rollback: Rollback,
    pub(in crate::node) health: OwnHealth,
    pub(in crate::node) question: Option<Box<OpenQuestion>>,
    pub(in crate::node) full_disk: FullDisk,
    /// Whether the uncommitted entries of this node have used up its share of the host's memory.
    pub(in crate::node) is_uncommitted_limited: bool,
    pub(in crate::node) upgrade: Upgrade,
    pub(in crate::node) halted: Option<Box<HaltReason>>,
}

impl Initial for ColdState {
    const INITIAL: &'static Self = &Self::empty();
}

impl ColdState {
    /// Returns the state of a node without the box.
    const fn empty() -> Self {
        Self {
            reported_role: None,
            table: Table::new(),
            outgoing: Outgoing::new(),
            leader_wait: LeaderWait::NONE,
            vote_wait: LazyBox::new(),
            log_reads: VecMap::new(),
            reading: None,
            restores: Restores::NONE,
            joining: Joining::NONE,
            guarded: LazyBox::new(),
            solo: LazyBox::new(),
            emptying: None,
            reported_removal: ReportedRemoval::NONE,
            rollback: Rollback::NONE,
            health: OwnHealth::SOUND,
            question: None,
            full_disk: FullDisk::NONE,
            is_uncommitted_limited: false,
            upgrade: Upgrade::NONE,
            halted: None,
        }
    }

    /// Returns whether a drain has to look at this state: to report a new role, to recover lost
    /// entries, to become a cluster of one, to answer its leader, or to forward requests.
    pub(in crate::node) fn has_work(&self) -> bool {
        self.reported_role.is_some()
            || self.rollback.is_recovering()
            || !self.solo.is_empty()
            || self.question.is_some()
            || self.outgoing.has_unsent()
    }

    /// Returns the next time at which this state needs a tick.
    pub(in crate::node) fn next_deadline(&self, now: Time, leads: bool) -> Option<Time> {
        // Once `leader_wait` has ended, queued requests wait for a drain, not for a leader.
        let awaits_leader = !leads && self.outgoing.has_unsent();
        let deadlines = [
            self.full_disk.next_report(),
            self.table.next_deadline(),
            self.outgoing.next_deadline(),
            self.leader_wait.deadline(now).filter(|_| awaits_leader),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns whether no field has an effect any more, so that the box can be dropped.
    fn is_empty(&self, now: Time) -> bool {
        let Self {
            reported_role,
            table,
            // Each of its requests is open in `table`, or needs no outcome any more.
            outgoing: _,
            leader_wait,
            // Its content is not hashed, so only `free_boxes` looks at it.
            vote_wait: _,
            log_reads,
            // That read is also in `log_reads`.
            reading: _,
            restores,
            joining,
            guarded,
            solo,
            emptying,
            reported_removal,
            rollback,
            health,
            question,
            full_disk,
            is_uncommitted_limited,
            upgrade,
            halted,
        } = self;
        reported_role.is_none()
            && table.is_empty()
            && leader_wait.is_over(now)
            && log_reads.is_empty()
            && restores.pending().is_none()
            && *joining == Joining::NONE
            && guarded.is_unused(now)
            && solo.is_empty()
            && emptying.is_none()
            && *reported_removal == ReportedRemoval::NONE
            && !rollback.is_recovering()
            && health.is_unused(now)
            && question.is_none()
            && *full_disk == FullDisk::NONE
            && !is_uncommitted_limited
            && upgrade.is_unused()
            && halted.is_none()
    }
}

/// The numbers that a node has used or accepted. Unlike the [`ColdState`], their box is never
/// freed, so that no number is used twice and no forwarded message is accepted twice.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Counters {
    pub(in crate::node) numbers: Numbers,
    pub(in crate::node) incoming: Incoming,
    tickets: u64,
}

impl Counters {
    /// Returns the number for a read of the log or a fetch of a snapshot. No other boot uses it.
    pub(in crate::node) const fn next_ticket(&mut self, boot: Boot) -> u64 {
        self.tickets += 1;
        boot.first_number() + self.tickets
    }
}

/// Neither an empty box nor the reports for operators affect the behavior of a node, so they are
/// not hashed.
impl Hash for Node {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            options,
            identity,
            boot,
            now,
            hard_state,
            role,
            attempt,
            seed,
            skipped_elections,
            timeout,
            log,
            persistence,
            promise,
            freshness,
            apply,
            appended,
            snapshots: _,
            counters,
            cold,
            diagnostics: _,
            // The requests themselves are hashed.
            pending_ids: _,
            boots,
            disk,
            claim,
            is_stopped,
            is_known_voter: _,
            outbox,
            agreed_records,
        } = self;
        (options, seed, identity, boot, now, hard_state, role).hash(state);
        (attempt, skipped_elections, timeout, log, persistence).hash(state);
        (promise, freshness, apply, counters).hash(state);
        (boots, disk, claim, is_stopped, outbox, agreed_records).hash(state);
        let cold = cold.existing().filter(|cold| !cold.is_empty(*now));
        (self.snapshots(), appended, cold).hash(state);
    }
}

impl Node {
    /// Frees all memory that an idle node does not need.
    pub(in crate::node) fn release_memory(&mut self) {
        self.log.release();
        self.free_boxes();
        self.free_buffers();
        if let Some(counters) = &mut self.counters {
            counters.incoming.release_memory();
        }
        // Another field may keep the box, while the buffers for requests are not needed.
        if let Some(cold) = self.cold.existing_mut()
            && cold.table.is_empty()
        {
            cold.table.shrink_to_fit();
            cold.outgoing.shrink_to_fit();
        }
    }

    /// Frees memory that is not needed any more. Heartbeats call this, because they are rare
    /// compared with events that allocate.
    pub(in crate::node) fn free_unused_memory(&mut self) {
        self.free_boxes();
        // A host frees the buffers once the group is idle. Its busy groups would allocate them
        // again at once.
        if !self.claim.is_in_force() {
            self.free_buffers();
        }
    }

    /// Drops the rarely used state and the reports for operators, if they have no effect any more.
    fn free_boxes(&mut self) {
        let now = self.now;
        // The next table would use the numbers of tickets again. A leader may still have some, even
        // of closed requests.
        let has_tickets = matches!(&*self.role, Role::Leader(leader) if leader.has_tickets());
        self.cold.free_if(|cold| {
            !has_tickets && cold.is_empty(now) && cold.vote_wait.existing().is_none()
        });
        self.diagnostics
            .free_if(|diagnostics| diagnostics.expire(now));
    }

    /// Frees the empty buffers of the log, the writes, the proposals and the role.
    fn free_buffers(&mut self) {
        self.pending_ids.take_if(|pending| pending.is_empty());
        self.log.shrink_to_fit();
        self.persistence.shrink_to_fit();
        if self.appended.len() == 0 {
            self.appended = ProposalQueue::new();
        }
        if let Some(follower) = self.role.as_follower_mut() {
            follower.shrink_to_fit();
        }
        if let Some(leader) = self.role.as_leader_mut() {
            leader.shrink_to_fit();
        }
    }
}
