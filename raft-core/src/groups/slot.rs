//! The table of a host's replicas, and the state that the host keeps beside each.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

use crate::event::{Event, Input};
use crate::message::Envelope;
use crate::node::Partner;
use crate::replica::{Replica, SnapshotBackoff, SnapshotJob, StateMachine};
use crate::types::{GroupId, Member, Time};

use super::ReplicaId;
use super::budget::Usage;
use super::campaigns::Campaigner;
use super::membership::Changes;
use super::stores::Caller;

/// The position of a replica in the table. It is used again, so the removal of a replica clears every reference to it.
pub(super) type Place = usize;

pub(super) struct Slot<S: StateMachine> {
    pub(super) id: ReplicaId,
    pub(super) replica: Replica<S>,
    pub(super) backoff: SnapshotBackoff,
    /// The partners of the replica at the last exchange of claims.
    pub(super) partners: Vec<Partner>,
    /// Whether a link or a claim has changed since.
    pub(super) has_news: bool,
    /// Its part of the host's usage.
    pub(super) usage: Usage,
    pub(super) is_throttled: bool,
    pub(super) is_uncommitted_limited: bool,
    /// Whether it has or awaits the permit to take a snapshot, and that to receive one.
    pub(super) wants_to_take: bool,
    pub(super) wants_to_receive: bool,
    /// When it has to return the permit to take a snapshot, unless it has an image. Its state machine may hang.
    pub(super) permit_ends: Time,
    /// The job with an image that waits for a new permit.
    pub(super) late_image: Option<Box<SnapshotJob<S::Image>>>,
    /// The latest offer of a snapshot, while it waits for a permit.
    pub(super) offer: Option<Box<Envelope>>,
    /// The earliest deadline of the replica and its helpers at the last drain.
    pub(super) deadline: Time,
    pub(super) campaigner: Campaigner,
    /// When to free its buffers, unless it gets another input.
    pub(super) idle_at: Time,
    /// The host that waits for the identity of the store.
    pub(super) caller: Option<Caller>,
    pub(super) changes: Option<Box<Changes>>,
}

impl<S: StateMachine> Slot<S> {
    pub(super) fn new(id: ReplicaId, mut replica: Replica<S>) -> Self {
        replica.bar_snapshots(true);
        Self {
            id,
            backoff: SnapshotBackoff::new(replica.node().options()),
            replica,
            partners: Vec::new(),
            has_news: false,
            usage: Usage::default(),
            is_throttled: false,
            is_uncommitted_limited: false,
            wants_to_take: false,
            wants_to_receive: false,
            late_image: None,
            permit_ends: Time::NEVER,
            offer: None,
            deadline: Time::NEVER,
            campaigner: Campaigner::default(),
            idle_at: Time::NEVER,
            caller: None,
            changes: None,
        }
    }

    pub(super) fn member(&self) -> Member {
        self.replica.identity().member
    }

    pub(super) fn give(&mut self, at: Time, input: Input) {
        self.replica.handle(Event { at, input });
    }

    pub(super) fn next_deadline(&self) -> Time {
        let changes = self.changes.as_ref().and_then(|it| it.next_deadline());
        let time = |deadline: Option<Time>| deadline.unwrap_or(Time::NEVER);
        let helpers = time(changes).min(time(self.backoff.next_deadline()));
        time(self.replica.next_deadline()).min(helpers.min(self.permit_ends))
    }
}

pub(super) struct Slots<S: StateMachine> {
    slots: Vec<Option<Box<Slot<S>>>>,
    free: Vec<Place>,
    /// In ascending order.
    groups: Vec<(GroupId, Place)>,
    /// A likely place for the low bits of each group id, which saves most inputs a search. Its length is a power of two.
    hints: Vec<Place>,
}

impl<S: StateMachine> Default for Slots<S> {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            groups: Vec::new(),
            hints: Vec::from([0]),
        }
    }
}

impl<S: StateMachine> Slots<S> {
    pub(super) const fn len(&self) -> usize {
        self.groups.len()
    }

    pub(super) fn of_group(&self, group: GroupId) -> Option<Place> {
        let hint = self.hints[self.hint_of(group)];
        if matches!(self.slots.get(hint), Some(Some(slot)) if slot.id.group == group) {
            return Some(hint);
        }
        let found = self.groups.binary_search_by_key(&group, |it| it.0);
        found.ok().map(|at| self.groups[at].1)
    }

    pub(super) fn of(&self, id: ReplicaId) -> Option<Place> {
        let place = self.of_group(id.group);
        place.filter(|place| self[*place].id == id)
    }

    pub(super) fn places(&self) -> impl Iterator<Item = Place> {
        self.groups.iter().map(|(_, place)| *place)
    }

    /// Returns the groups from this id on, in ascending order.
    pub(super) fn groups_from(&self, from: GroupId) -> impl Iterator<Item = GroupId> {
        let first = self.groups.partition_point(|(group, _)| *group < from);
        self.groups[first..].iter().map(|(group, _)| *group)
    }

    pub(super) fn get_mut(&mut self, place: Place) -> Option<&mut Slot<S>> {
        self.slots.get_mut(place)?.as_deref_mut()
    }

    /// Adds the replica of a group that has none.
    pub(super) fn insert(&mut self, slot: Slot<S>) -> Place {
        let place = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        let at = self.groups.partition_point(|it| it.0 < slot.id.group);
        self.groups.insert(at, (slot.id.group, place));
        self.slots[place] = Some(Box::new(slot));
        let mut unhinted = at..at + 1;
        if self.groups.len() > self.hints.len() {
            self.hints.resize(2 * self.hints.len(), 0);
            unhinted = 0..self.groups.len();
        }
        for &(group, place) in &self.groups[unhinted] {
            let hint = self.hint_of(group);
            self.hints[hint] = place;
        }
        place
    }

    #[expect(clippy::cast_possible_truncation, reason = "only the low bits count")]
    const fn hint_of(&self, group: GroupId) -> usize {
        group.0 as usize & (self.hints.len() - 1)
    }

    pub(super) fn remove(&mut self, place: Place) {
        self.groups.retain(|it| it.1 != place);
        self.slots[place] = None;
        self.free.push(place);
    }
}

impl<S: StateMachine> Index<Place> for Slots<S> {
    type Output = Slot<S>;

    fn index(&self, place: Place) -> &Slot<S> {
        let slot = self.slots[place].as_deref();
        slot.unwrap_or_else(|| unreachable!("nothing refers to a removed replica"))
    }
}

impl<S: StateMachine> IndexMut<Place> for Slots<S> {
    fn index_mut(&mut self, place: Place) -> &mut Slot<S> {
        let slot = self.slots[place].as_deref_mut();
        slot.unwrap_or_else(|| unreachable!("nothing refers to a removed replica"))
    }
}
