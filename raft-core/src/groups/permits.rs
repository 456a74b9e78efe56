//! The permits to take and to receive snapshots.
//!
//! Invariant: a hanging state machine or a silent source keeps a permit only for a bounded time. Slow state machines leave one
//! permit to the others, unless there is only one.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::event::Input;
use crate::message::{Body, Envelope};
use crate::replica::{SnapshotJob, StateMachine};
use crate::types::{Member, NodeId, Time};

use super::slot::{Place, Slot};
use super::{Groups, GroupsOutput};

/// The most holders for each permit, including those whose images pause. A pause may be the computation of a large image, so
/// without a limit, a busy processor would cause more and more of them.
const HOLDERS_PER_PERMIT: usize = 4;

/// A limited number of permits. Replicas get them in the order of their requests, but first those whose source has none.
#[derive(Debug)]
pub(super) struct Permits {
    most: usize,
    held: Vec<Request>,
    waiting: VecDeque<Request>,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    place: Place,
    /// The host that the snapshot comes from.
    source: NodeId,
    /// Whether the state machine has slow calls, for which the snapshot may have to wait.
    is_slow: bool,
    /// Whether its image writes nothing at present. Another replica may use the permit meanwhile.
    is_paused: bool,
}

impl Permits {
    pub(super) const fn new(most: u32) -> Self {
        Self {
            most: most as usize,
            held: Vec::new(),
            waiting: VecDeque::new(),
        }
    }

    pub(super) fn is_held(&self, place: Place) -> bool {
        self.holders().any(|holder| holder == place)
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = Place> {
        self.held.iter().map(|request| request.place)
    }

    /// Adds the request of a replica, or ends it if there is no source. Returns the replica that gets a permit because of that.
    fn set_wanted(&mut self, place: Place, source: Option<NodeId>, is_slow: bool) -> Option<Place> {
        match source {
            Some(source) => self.waiting.push_back(Request {
                place,
                source,
                is_slow,
                is_paused: false,
            }),
            None if self.is_held(place) => self.held.retain(|other| other.place != place),
            None => self.waiting.retain(|other| other.place != place),
        }
        self.grant_next()
    }

    /// Records whether the image of a holder pauses. Returns the replica that gets a permit because of that.
    fn set_paused(&mut self, place: Place, is_paused: bool) -> Option<Place> {
        let holder = self.held.iter_mut().find(|held| held.place == place)?;
        let was_paused = core::mem::replace(&mut holder.is_paused, is_paused);
        if is_paused && !was_paused {
            self.grant_next()
        } else {
            None
        }
    }

    fn grant_next(&mut self) -> Option<Place> {
        let working = || self.held.iter().filter(|held| !held.is_paused);
        if working().count() >= self.most
            || self.held.len() >= self.most.saturating_mul(HOLDERS_PER_PERMIT)
        {
            return None;
        }
        let slow = working().filter(|held| held.is_slow).count();
        let is_allowed = |request: &Request| !request.is_slow || slow == 0 || slow + 1 < self.most;
        // The fetches from a slow source last longest, so it would soon have all permits.
        let is_unserved = |request: &Request| {
            is_allowed(request) && self.held.iter().all(|held| held.source != request.source)
        };
        let position = self.waiting.iter().position(is_unserved);
        let position = position.or_else(|| self.waiting.iter().position(is_allowed))?;
        let next = self.waiting.remove(position)?;
        self.held.push(next);
        Some(next.place)
    }

    fn is_held_as_quick(&self, place: Place) -> bool {
        self.held
            .iter()
            .any(|held| held.place == place && !held.is_slow)
    }
}

impl<S: StateMachine> Slot<S> {
    /// Keeps an offer until there is a permit. The leader names itself and others in turn, but only it is known to reach this
    /// host, so its own snapshot is tried first.
    pub(super) fn keep_offer(&mut self, offer: Box<Envelope>) {
        let leader = offer.from.member;
        let has_failed = self.replica.node().failed_source() == Some(leader.node);
        let is_preferred = |offer: &Envelope| (source_of(offer) == Some(leader)) != has_failed;
        let stays = |kept: &Envelope| {
            kept.session == offer.session && is_preferred(kept) && !is_preferred(&offer)
        };
        if !self.offer.as_deref().is_some_and(stays) {
            self.offer = Some(offer);
        }
    }

    /// Returns the member whose snapshot the replica fetches, or waits to fetch.
    #[inline]
    pub(super) fn source(&self) -> Option<Member> {
        self.offer
            .as_deref()
            .and_then(source_of)
            .or_else(|| self.replica.fetch_source())
    }
}

const fn source_of(offer: &Envelope) -> Option<Member> {
    if let Body::InstallSnapshot { source, .. } = offer.body {
        Some(source)
    } else {
        None
    }
}

impl<S: StateMachine> Groups<S> {
    /// Records whether a replica wants to take a snapshot, and from whom it wants to receive one.
    #[inline(always)]
    pub(super) fn set_permits(&mut self, place: Place, takes: bool, source: Option<Member>) {
        let slot = &mut self.slots[place];
        let received = core::mem::replace(&mut slot.wants_to_receive, source.is_some());
        if core::mem::replace(&mut slot.wants_to_take, takes) != takes {
            self.set_taking(place, takes);
        }
        if received != source.is_some()
            && let Some(next) =
                self.receiving
                    .set_wanted(place, source.map(|source| source.node), false)
        {
            self.schedule.mark_ready(next);
        }
    }

    /// Notes that a call of a state machine is slow. If its replica has a permit, it waits again, among the slow ones.
    #[cold]
    pub(super) fn note_slow_call(&mut self, place: Place) {
        let slot = &mut self.slots[place];
        slot.slow_until = self.now + slot.replica.node().options().request_timeout;
        if self.taking.is_held_as_quick(place) {
            self.set_taking(place, false);
            self.set_taking(place, true);
        }
    }

    #[cold]
    fn set_taking(&mut self, place: Place, takes: bool) {
        let slot = &mut self.slots[place];
        slot.replica.bar_snapshots(true);
        slot.permit_ends = Time::NEVER;
        let is_slow = self.now < slot.slow_until;
        let source = takes.then_some(self.node);
        let next = self.taking.set_wanted(place, source, is_slow);
        self.allow_snapshot(next);
    }

    /// Lets another replica take a snapshot while the image of this one pauses.
    #[cold]
    pub(super) fn follow_image(&mut self, place: Place) {
        let is_paused = self.slots[place].replica.is_image_paused();
        let next = self.taking.set_paused(place, is_paused);
        self.allow_snapshot(next);
    }

    fn allow_snapshot(&mut self, next: Option<Place>) {
        if let Some(next) = next {
            let slot = &mut self.slots[next];
            slot.replica.bar_snapshots(false);
            slot.permit_ends = self.now + slot.replica.node().options().request_timeout;
            self.schedule.mark_ready(next);
        }
    }

    /// Passes on the job that writes an image. One whose task has outlasted its permit waits for a new one.
    #[cold]
    pub(super) fn write_image(&mut self, place: Place, job: SnapshotJob<S::Image>) {
        let slot = &mut self.slots[place];
        // The driver gets the image of a replica that has halted at once: dropping it here would run the program's code.
        if self.taking.is_held(place) || !slot.replica.is_taking() {
            slot.permit_ends = Time::NEVER;
            self.outbox.push(GroupsOutput::Snapshot(slot.id, job));
        } else {
            slot.late_image = Some(Box::new(job));
        }
    }

    /// Lets a replica with a permit fetch its snapshot, unless the link to its source is down and others wait.
    #[cold]
    pub(super) fn use_receiving_permit(&mut self, place: Place) {
        if !self.receiving.is_held(place) {
            return;
        }
        let slot = &mut self.slots[place];
        let is_down = |source: &Member| {
            self.links
                .get(&source.node)
                .is_some_and(|link| !link.is_up())
        };
        let lost = slot
            .source()
            .filter(|source| is_down(source) && !self.receiving.waiting.is_empty());
        let offer = slot.offer.take();
        if let Some(source) = lost {
            slot.replica.lose_source(source);
        } else if let Some(offer) = offer {
            slot.give(self.now, Input::Receive(offer));
        }
    }
}
