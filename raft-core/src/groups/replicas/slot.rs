//! The table of a host's replicas, and the state that the host keeps beside each.
//!
//! Read first: `turns/serve.rs`, which explains short and full turns. A *partner* of a replica is a member with which it exchanges
//! claims: the leader, and for a leader also its peers.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::collections::group_map::GroupMap;
pub(in crate::groups) use crate::collections::group_map::SlotIndex;
use crate::event::{Event, Input};
use crate::groups::ReplicaId;
use crate::groups::campaigns::admission::Campaigner;
use crate::message::Envelope;
use crate::node::{Partner, SteadyClaims};
use crate::primitives::{Member, Time};
use crate::replica::{Replica, SnapshotJob, StateMachine, Task};

use super::budget::Usage;
use super::membership::Changes;
use super::stores::Caller;

/// A replica, and the state that its host keeps for it.
// The fields of a short turn come first, up to `replica`, so that they share few cache lines.
#[repr(C, align(64))]
pub(in crate::groups) struct Slot<S: StateMachine> {
    pub(in crate::groups) id: ReplicaId,
    /// Whether its next turn has to do everything: see [`serve`](crate::groups::turns::serve).
    pub(in crate::groups) needs_full_turn: bool,
    /// Whether inputs may wait in its [`mailbox`](super::mailbox).
    pub(in crate::groups) has_open_mailbox: bool,
    /// Whether a link or a partner's claim has changed since the last exchange of claims.
    pub(in crate::groups) has_link_changes: bool,
    /// Whether it refuses entries, because it has used up its share of the budget for entries that are not durable.
    pub(in crate::groups) is_throttled: bool,
    /// Whether it refuses commands as a leader, because it has used up its share of the budget for uncommitted entries.
    pub(in crate::groups) is_uncommitted_limited: bool,
    /// Whether it has or awaits the permit to take a snapshot.
    pub(in crate::groups) wants_to_take: bool,
    /// Whether it has or awaits the permit to receive a snapshot.
    pub(in crate::groups) wants_to_receive: bool,
    /// Whether its store had not answered a job of the fetch in time, at the end of its last turn.
    pub(in crate::groups) is_fetch_paused: bool,
    /// The result of [`Slot::next_deadline`] at the end of its last turn.
    pub(in crate::groups) deadline: Time,
    /// When to free its buffers, unless it gets another input.
    pub(in crate::groups) idle_at: Time,
    /// A summary of `partners`, which saves most turns the comparison.
    pub(in crate::groups) steady_claims: Option<SteadyClaims>,
    /// Its part of the host's usage.
    pub(in crate::groups) usage: Usage,
    pub(in crate::groups) replica: Replica<S>,
    /// Its part of the [budget for events](super::event_budget).
    pub(in crate::groups) borrowed_event_bytes: usize,
    /// The partners of the replica at the last exchange of claims.
    pub(in crate::groups) partners: Vec<Partner>,
    /// When it has to return the permit to take a snapshot, unless it has an image. Its state machine may hang.
    pub(in crate::groups) permit_ends: Time,
    /// Until when its state machine counts as slow for that permit.
    pub(in crate::groups) slow_until: Time,
    /// The job with an image that waits for a new permit.
    pub(in crate::groups) late_image: Option<Box<SnapshotJob<S::Image>>>,
    /// The latest offer of a snapshot, while it waits for a permit.
    pub(in crate::groups) offer: Option<Box<Envelope>>,
    /// Its part in the admission of campaigns.
    pub(in crate::groups) campaigner: Campaigner,
    /// The host that waits for the identity of the store, after its `Prepare` or `Bootstrap`. A later one replaces it.
    pub(in crate::groups) caller: Option<Caller>,
    /// The changes of membership and the transfers that the host has requested at it.
    pub(in crate::groups) changes: Option<Box<Changes>>,
}

impl<S: StateMachine> Slot<S> {
    /// Creates the slot of a replica, whose first turn is a full one.
    pub(in crate::groups) fn new(id: ReplicaId, mut replica: Replica<S>) -> Self {
        // On a host, a replica takes a snapshot only with a permit.
        replica.bar_snapshots(true);
        Self {
            id,
            replica,
            partners: Vec::new(),
            has_link_changes: false,
            steady_claims: None,
            needs_full_turn: true,
            has_open_mailbox: false,
            usage: Usage::default(),
            borrowed_event_bytes: 0,
            is_throttled: false,
            is_uncommitted_limited: false,
            wants_to_take: false,
            wants_to_receive: false,
            is_fetch_paused: false,
            late_image: None,
            permit_ends: Time::NEVER,
            slow_until: Time(0),
            offer: None,
            deadline: Time::NEVER,
            campaigner: Campaigner::default(),
            idle_at: Time::NEVER,
            caller: None,
            changes: None,
        }
    }

    /// Returns the node and the store of the replica.
    pub(in crate::groups) fn member(&self) -> Member {
        self.replica.identity().member
    }

    /// Takes the calls of the state machine that are due, as a task for the driver. Most turns have none.
    #[inline(always)]
    pub(in crate::groups) fn take_due_task(&mut self) -> Option<Task<S>> {
        if self.replica.has_calls() {
            self.replica.take_task()
        } else {
            None
        }
    }

    /// Returns when it needs a turn without an input.
    #[inline]
    pub(in crate::groups) fn due(&self) -> Time {
        self.deadline.min(self.idle_at)
    }

    /// Passes an input to the replica, and makes its next turn a full one. It does not queue the replica for that turn.
    pub(in crate::groups) fn give(&mut self, at: Time, input: Input) {
        self.needs_full_turn = true;
        self.replica.handle(Event { at, input });
    }

    /// Returns whether the host has any work for it that only a full turn does. At the end of a full turn, the result becomes
    /// `needs_full_turn`.
    pub(in crate::groups) fn has_host_work(&self) -> bool {
        let Self {
            // These fields stand for no work.
            id: _,
            needs_full_turn: _,
            borrowed_event_bytes: _,
            has_open_mailbox: _,
            deadline: _,
            idle_at: _,
            steady_claims: _,
            usage: _,
            replica: _,
            is_fetch_paused: _,
            partners: _,
            slow_until: _,
            // These do.
            has_link_changes,
            is_throttled,
            is_uncommitted_limited,
            wants_to_take,
            wants_to_receive,
            permit_ends,
            late_image,
            offer,
            campaigner,
            caller,
            changes,
        } = self;
        let is_limited = *is_throttled || *is_uncommitted_limited;
        let uses_permit = *wants_to_take
            || *wants_to_receive
            || *permit_ends != Time::NEVER
            || late_image.is_some()
            || offer.is_some();
        *has_link_changes
            || is_limited
            || uses_permit
            || campaigner.is_active()
            || caller.is_some()
            || changes.is_some()
    }

    /// Returns whether the partners of the replica are the same as at the last exchange of claims.
    pub(in crate::groups) fn are_partners_unchanged(&self) -> bool {
        let present = self.replica.node().claims().partners();
        present.eq(self.partners.iter().copied())
    }

    /// Returns the earliest deadline of the replica, its changes of membership, its delayed reports and its permits.
    pub(in crate::groups) fn next_deadline(&self) -> Time {
        let changes = self.changes.as_deref().and_then(Changes::next_deadline);
        let changes = changes.unwrap_or(Time::NEVER);
        let replica = self.replica.next_deadline().unwrap_or(Time::NEVER);
        let store = if self.wants_to_receive && !self.is_fetch_paused {
            self.replica.fetch_store_due()
        } else {
            Time::NEVER
        };
        let permits = self.permit_ends.min(store);
        replica.min(changes).min(permits)
    }
}

/// The slots of a host, by group or by index.
pub(in crate::groups) type Slots<S> = GroupMap<Slot<S>>;

impl<S: StateMachine> Slots<S> {
    /// Returns the slot of exactly this replica. Another store or another boot of the same group does not count.
    #[inline]
    pub(in crate::groups) fn of_replica(&self, id: ReplicaId) -> Option<SlotIndex> {
        let slot_index = self.of_group(id.group);
        slot_index.filter(|slot_index| self[*slot_index].id == id)
    }
}
